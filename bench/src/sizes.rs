//! The last table of `-- grow`: the duration of an operation at three input sizes, and its growth
//! factor for a tenfold input. All nodes run in this process, on an in-memory network.

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use harness::Failure;
use macula::MemoryNetwork;
use nebula::shared::{Key, Map, Presence};
use nebula::{Node, Service, api, event, service};
use nebula_voter::Voter;
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;
use tokio::sync::Semaphore;

const ROOM: Key<Presence<String, u64>> = Key::new("room");
const MAP: Key<Map<u64, u64>> = Key::new("map");
/// The number of nodes, each of which registers all periodic jobs.
const JOB_NODES: usize = 12;

type Measured = Result<Duration, Failure>;

/// An operation. Its last input size is ten times the first.
struct Row {
    name: &'static str,
    sizes: [usize; 3],
    measure: fn(usize) -> Measured,
}

const ROWS: [Row; 8] = [
    Row { name: "nodes start one by one", sizes: [5, 20, 50], measure: start_nodes },
    Row {
        name: "services start one by one",
        sizes: [25, 100, 250],
        measure: |count| start_services(count, false),
    },
    Row {
        name: "services start, and are announced together",
        sizes: [25, 100, 250],
        measure: |count| start_services(count, true),
    },
    Row { name: "groups start one by one", sizes: [25, 100, 250], measure: start_groups },
    Row {
        name: "entries of one `Presence` key are added and removed",
        sizes: [20_000, 60_000, 200_000],
        measure: visit_room,
    },
    Row {
        name: "entries that a new node fetches: the slowest read on either node",
        sizes: [50_000, 150_000, 500_000],
        measure: read_during_fetch,
    },
    Row {
        name: "entries of a `Presence`, each with a new watcher",
        sizes: [300, 1000, 3000],
        measure: begin_watches,
    },
    Row {
        name: "periodic jobs on each of 12 nodes: all run, and a lock is handed over",
        sizes: [95, 300, 950],
        measure: run_jobs,
    },
];

/// Measures each size `rounds` times, and returns a table of the minimum times.
///
/// # Errors
/// A node fails to start, or rejects the operation.
pub fn table(rounds: usize) -> Result<String, Failure> {
    let mut text = format!(
        "**Tenfold input size**, best of {rounds} runs.\n\n\
         | operation | sizes | ms | growth |\n|---|---:|---:|---:|\n"
    );
    for Row { name, sizes, measure } in ROWS {
        let mut millis = [f64::INFINITY; 3];
        for _ in 0..rounds {
            for (shortest, size) in millis.iter_mut().zip(sizes) {
                *shortest = shortest.min(measure(size)?.as_secs_f64() * 1000.0);
            }
        }
        let ([small, middle, large], [first, second, third]) = (sizes, millis);
        let growth = third / first;
        let _ = writeln!(
            text,
            "| {name} | {small}, {middle}, {large} | {first:.2}, {second:.2}, {third:.2} | {growth:.1} × |"
        );
    }
    text.push('\n');
    Ok(text)
}

/// Runs on one thread with a paused clock, so that the wall-clock time excludes timer waits.
fn without_waits(work: impl Future<Output = Measured>) -> Measured {
    Builder::new_current_thread().enable_all().start_paused(true).build()?.block_on(work)
}

/// A cluster in which each node has all earlier nodes as seeds, as in `nebula::testing`.
struct Cluster {
    network: MemoryNetwork,
    nodes: Vec<Node>,
}

impl Cluster {
    fn new() -> Self {
        Self { network: MemoryNetwork::new(1), nodes: Vec::new() }
    }

    async fn start(&mut self) -> Result<Node, Failure> {
        let number = u8::try_from(self.nodes.len() + 1)?;
        let addr = SocketAddr::from(([10, 0, 0, number], 7000));
        let builder = Node::builder(format!("n{number}")).cookie("benchmark secret");
        let builder = builder.memory(self.network.clone(), addr);
        let seeds = self.nodes.iter().map(|node| node.mesh().addr().to_string());
        let node = seeds.fold(builder, |builder, seed| builder.seed(seed)).start().await?;
        self.nodes.push(node.clone());
        Ok(node)
    }
}

fn start_nodes(nodes: usize) -> Measured {
    without_waits(async {
        let (mut cluster, began) = (Cluster::new(), Instant::now());
        for _ in 0..nodes {
            cluster.start().await?;
        }
        Ok(began.elapsed())
    })
}

#[service(global)]
trait Numbered {
    #[api]
    async fn ping(&self);
}

struct Idle;

impl Numbered for Idle {
    async fn ping(&self) {}
}

fn start_services(services: usize, together: bool) -> Measured {
    without_waits(async {
        let mut cluster = Cluster::new();
        let (node, _other) = (cluster.start().await?, cluster.start().await?);
        let began = Instant::now();
        // Batches the announcements, as the node builder does for its services.
        let held = together.then(|| node.mesh().hold_services());
        for number in 0..services {
            node.serve(Service::new(Idle).name(format!("s{number}"))).await?;
        }
        drop(held);
        node.cluster().refresh(Duration::from_secs(10)).await;
        Ok(began.elapsed())
    })
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Order {
    id: u64,
}

fn start_groups(groups: usize) -> Measured {
    without_waits(async {
        let mut cluster = Cluster::new();
        let (node, _other) = (cluster.start().await?, cluster.start().await?);
        let began = Instant::now();
        for number in 0..groups {
            node.subscribe::<Order>().group(format!("g{number}")).each(async |_| {}).await?;
        }
        Ok(began.elapsed())
    })
}

fn visit_room(visitors: usize) -> Measured {
    without_waits(async {
        let room = Cluster::new().start().await?.shared(ROOM);
        let began = Instant::now();
        let entries = (0..visitors as u64).map(|visitor| room.track("lobby", visitor));
        drop(entries.collect::<Result<Vec<_>, _>>()?);
        Ok(began.elapsed())
    })
}

fn read_during_fetch(entries: usize) -> Measured {
    without_waits(async {
        let mut cluster = Cluster::new();
        let old = cluster.start().await?.shared(MAP);
        old.synced().await?;
        for entry in 0..entries as u64 {
            old.insert(entry, entry)?;
        }
        let new = cluster.start().await?.shared(MAP);
        let (maps, is_done) = ([old, new.clone()], Arc::new(AtomicBool::new(false)));
        let reader = std::thread::spawn({
            let is_done = Arc::clone(&is_done);
            move || {
                let mut slowest = Duration::ZERO;
                for map in maps.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    let began = Instant::now();
                    std::hint::black_box(map.get(7));
                    slowest = slowest.max(began.elapsed());
                    std::thread::sleep(Duration::from_micros(100));
                }
                slowest
            }
        });
        let synced = new.synced().await;
        is_done.store(true, Ordering::Relaxed);
        synced?;
        reader.join().map_err(|_| "the reader panicked".into())
    })
}

fn begin_watches(visitors: usize) -> Measured {
    without_waits(async {
        let room = Cluster::new().start().await?.shared(ROOM);
        let began = Instant::now();
        let entries = (0..visitors as u64).map(|visitor| room.track(visitor.to_string(), visitor));
        let _entries = entries.collect::<Result<Vec<_>, _>>()?;
        let _watches: Vec<_> = (0..visitors).map(|_| room.watch()).collect();
        Ok(began.elapsed())
    })
}

fn run_jobs(jobs: usize) -> Measured {
    without_waits(async {
        let mut cluster = Cluster::new();
        let first = cluster.start().await?;
        let _voter = Voter::in_memory().start_on(&first).await?;
        for _ in 1..JOB_NODES {
            cluster.start().await?;
        }
        let held = first.lock("invoices").await?;
        let (began, runs) = (Instant::now(), Arc::new(Semaphore::new(0)));
        for node in &cluster.nodes {
            for job in 0..jobs {
                let runs = Arc::clone(&runs);
                node.every(format!("job-{job}"), Duration::from_secs(3600), move |_| {
                    runs.add_permits(1);
                    async {}
                });
            }
        }
        drop(runs.acquire_many(u32::try_from(jobs)?).await?);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let give_back = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            held.release().await;
        };
        let (next, ()) = tokio::join!(cluster.nodes[1].lock("invoices").into_future(), give_back);
        drop(next?);
        Ok(began.elapsed())
    })
}
