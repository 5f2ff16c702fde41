//! Random schedules of hub restarts, partitions, redeployments, offline devices and clones.
//!
//! `SIM_SEEDS` sets their number and `SEED` the first. A seed replays exactly, and `RUST_LOG`
//! shows the logs of the nodes. Name targets in it, because a plain `debug` changes the run.

mod backlogs;
mod faults;
mod oracle;

use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::time::Duration;

use nebula::Node;
use nebula::testing::TestNode;
use rand::prelude::*;
use test_support::env_number;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use self::backlogs::{Attachments, Backlogs, watch_attachments};
use self::oracle::{Entry, Publication};
use super::*;

const STEPS: usize = 5;
const LEAVES: usize = 2;
/// Members, and a device that was offline, have reconnected after this time.
const RECOVERY_TIME: Duration = Duration::from_secs(70);
/// All hubs know of a member's subscription after this time.
const ANNOUNCE_TIME: Duration = Duration::from_secs(6);

/// A burst takes the worker longer than a hub takes to shut down.
const BURST: usize = 16;
const WORK_TIME: Duration = Duration::from_secs(1);

type Inbox = Arc<Mutex<Vec<Entry>>>;

async fn record<E: Numbered>(node: &Node) -> Inbox {
    let mut events = node.subscribe::<E>().await.unwrap();
    let inbox = Inbox::default();
    let entries = Arc::clone(&inbox);
    tokio::spawn(async move {
        while let Some(next) = events.next().await {
            entries.lock().unwrap().push((Instant::now(), next.map(|it| it.number())));
        }
    });
    inbox
}

struct Backend {
    node: TestNode,
    run: u64,
    readings: Inbox,
    subscribed_at: Instant,
}

struct Terminal {
    node: Node,
    commands: Inbox,
    configs: Inbox,
    /// Each was published as a command and as a configuration.
    published: Vec<Publication>,
    is_offline: bool,
    attachments: Attachments,
    /// Since when a complete result must include it.
    expected_at: Arc<Mutex<Option<Instant>>>,
}

impl Terminal {
    async fn new(node: Node, expected_at: Option<Instant>) -> Self {
        Self {
            commands: record::<Command>(&node).await,
            configs: record::<Config>(&node).await,
            attachments: watch_attachments(node.clone()),
            node,
            published: Vec::new(),
            is_offline: false,
            expected_at: Arc::new(Mutex::new(expected_at)),
        }
    }
}

/// The time from a partition until all members have met again.
#[derive(Default)]
struct Split {
    first_number: u64,
    /// The bits of the members on one side, hubs first. Zero once the network has healed.
    side: u32,
    stopped_runs: Vec<u64>,
    /// A hub has stopped, or one side has had none.
    has_lacked_hub: bool,
}

struct World {
    rng: StdRng,
    fleet: Fleet,
    backends: Vec<Backend>,
    terminals: Vec<Terminal>,
    readings: Vec<Publication>,
    handled: Arc<Mutex<BTreeSet<u64>>>,
    /// The readings that the group must get, unless they were in a backlog that a hub dropped.
    owed: BTreeSet<u64>,
    backlogs: Backlogs,
    split: Option<Split>,
    may_lack_history: bool,
    next_number: u64,
    checks: JoinSet<Result<(), String>>,
    began: Instant,
    trace: Vec<String>,
}

impl World {
    async fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: StdRng::seed_from_u64(seed),
            fleet: Fleet::new(seed),
            backends: Vec::new(),
            terminals: Vec::new(),
            readings: Vec::new(),
            handled: Arc::default(),
            owed: BTreeSet::new(),
            backlogs: Backlogs::default(),
            split: None,
            may_lack_history: false,
            next_number: 0,
            checks: JoinSet::new(),
            began: Instant::now(),
            trace: Vec::new(),
        };
        world.fleet.cluster.constant_samples();
        for _ in 0..*[1, 2, 2, 2].choose(&mut world.rng).unwrap() {
            world.fleet.add_hub(|hub| hub).await;
        }
        for hub in &world.fleet.hubs {
            world.backlogs.add_hub(hub.id());
        }
        for index in 0..world.rng.random_range(1..=2) {
            let node = world.fleet.node("member", &format!("web-{index}"), "ops").start().await;
            let backend = world.start_backend(node).await;
            world.backends.push(backend);
        }
        sleep(ANNOUNCE_TIME).await;
        for index in 0..LEAVES {
            world.fleet.add_leaf().await;
            let leaf = Node::clone(&world.fleet.leaves[index]);
            world.terminals.push(Terminal::new(leaf, Some(Instant::now())).await);
        }
        if world.rng.random_ratio(1, 5) {
            world.add_clones().await;
        }
        // A device learns of the group with its first event.
        for index in 0..world.terminals.len() {
            world.upload(index).await;
        }
        sleep(SECOND).await;
        world
    }

    async fn start_backend(&mut self, node: TestNode) -> Backend {
        let readings = record::<Reading>(&node).await;
        // Only one has a worker, so that a subscriber may be all that a publisher reaches.
        if node.name() == "web-0" {
            let handled = Arc::clone(&self.handled);
            let worker = node.subscribe::<Reading>().group("database").each(move |reading| {
                handled.lock().unwrap().insert(reading.1);
                sleep(WORK_TIME)
            });
            worker.await.unwrap();
            self.backlogs.workers.insert(node.id());
        }
        Backend { node, run: self.rng.random(), readings, subscribed_at: Instant::now() }
    }

    fn note(&mut self, what: String) {
        replay::tick_wall_clock();
        tracing::info!(target: "schedule", at = ?self.began.elapsed(), what);
        self.trace.push(format!("{:.1?} {what}", self.began.elapsed()));
    }

    fn members(&self) -> Vec<&TestNode> {
        self.fleet.hubs.iter().chain(self.backends.iter().map(|it| &it.node)).collect()
    }

    fn have_members_met(&self) -> bool {
        let members = self.members();
        let sees_all = |node: &&TestNode| {
            let nodes = node.nodes();
            members.iter().all(|it| nodes.get(it.id()).is_some_and(|it| it.connected()))
        };
        members.iter().all(sees_all)
    }

    fn publication(&mut self, node: &Node, run: u64) -> Publication {
        let number = self.next_number;
        self.next_number += 1;
        self.note(format!("  {} publishes {number}", node.name()));
        Publication {
            number,
            at: Instant::now(),
            publisher: node.id(),
            run,
            may_be_stranded: false,
        }
    }

    async fn upload(&mut self, index: usize) {
        let leaf = self.terminals[index].node.clone();
        let event = self.publication(&leaf, index as u64);
        let number = event.number;
        self.readings.push(event);
        self.owed.extend(Some(number).filter(|it| !it.is_multiple_of(3)));
        let handled = Arc::clone(&self.handled);
        self.checks.spawn(async move {
            let publish = leaf.publish(Reading(String::new(), number)).timeout(3600 * SECOND);
            if !number.is_multiple_of(3) {
                publish.await.unwrap();
            } else if publish.acknowledged_by("database").await.is_ok()
                && !handled.lock().unwrap().contains(&number)
            {
                return Err(format!("no worker has handled the acknowledged event {number}"));
            }
            Ok(())
        });
        sleep(ms(1)).await;
    }

    /// Publishes in both directions, lets some time pass, and calls all devices.
    async fn work(&mut self) {
        let backend = self.backends.choose(&mut self.rng).unwrap();
        let web = backend.node.clone();
        let event = self.publication(&web, backend.run);
        let index = self.rng.random_range(0..self.terminals.len());
        let name = self.terminals[index].node.name().to_owned();
        web.publish(Command(name.clone(), event.number)).await.unwrap();
        web.publish(Config(name.clone(), event.number)).await.unwrap();
        for terminal in self.terminals.iter_mut().filter(|it| it.node.name() == name) {
            terminal.published.push(event.clone());
        }
        self.upload(index).await;

        let have_met = self.have_members_met();
        let pause = *[1, 1, 3, 3, 10, 25].choose(&mut self.rng).unwrap();
        // Rarely for longer than hubs keep events.
        let pause = if self.rng.random_ratio(1, 100) { 310 } else { pause };
        sleep(pause * SECOND).await;
        self.split.take_if(|split| split.side == 0 && have_met && pause >= 10);

        let expected = Vec::from_iter(self.terminals.iter().map(|it| Arc::clone(&it.expected_at)));
        let began = self.began;
        self.checks.spawn(async move {
            let called_at = Instant::now();
            let Ok(replies) = TillClient::new(&web).name().all().await else { return Ok(()) };
            let online =
                expected.iter().filter(|it| it.lock().unwrap().is_some_and(|at| at <= called_at));
            if replies.is_complete() && replies.len() < online.count() {
                return Err(format!(
                    "the call of {} at {:.1?} is falsely complete",
                    web.name(),
                    called_at - began
                ));
            }
            Ok(())
        });
        sleep(ms(20)).await;
        self.sample_backlogs().await;
    }

    fn verdict(&self) -> Result<(), String> {
        let show = |error, received: &[Entry]| {
            let entries = received.iter().map(|(at, it)| {
                format!(
                    "{:.1?} {:?}",
                    *at - self.began,
                    it.as_ref().map_err(|it| (&it.publisher.name, it.count, it.reason))
                )
            });
            format!("{error}: {}", Vec::from_iter(entries).join(", "))
        };
        for Terminal { commands, configs, published, .. } in &self.terminals {
            let commands = commands.lock().unwrap();
            oracle::delivered_or_reported(published, &commands, self.began)
                .and(oracle::no_false_notice(published, &commands, self.may_lack_history))
                .map_err(|it| show(it, &commands))?;
            let configs = configs.lock().unwrap();
            let Some(newest) = published.last() else { continue };
            let is_running = self.backends.iter().any(|it| it.run == newest.run);
            oracle::ends_on_newest(newest, is_running, &configs)
                .and(oracle::no_false_notice(published, &configs, self.may_lack_history))
                .map_err(|it| show(it, &configs))?;
        }
        for Backend { node, readings, subscribed_at, .. } in &self.backends {
            let readings = readings.lock().unwrap();
            oracle::delivered_or_reported(
                &self.readings,
                &readings,
                *subscribed_at + ANNOUNCE_TIME,
            )
            .map_err(|it| show(format!("on {}, {it}", node.name()), &readings))?;
        }
        let lost = &self.owed - &self.handled.lock().unwrap();
        oracle::lost_only_with_backlogs(&lost, &self.backlogs.dropped)
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + 3 * RECOVERY_TIME;
        while !condition() && Instant::now() < deadline {
            sleep(SECOND).await;
        }
    }

    async fn run(&mut self) -> Result<(), String> {
        for _ in 0..STEPS {
            self.inject_fault().await;
            self.work().await;
        }
        self.note("heal".into());
        self.fleet.cluster.heal();
        self.wait_until(|| self.have_members_met()).await;
        // A member may learn of a gap only from the device's next event.
        for index in 0..self.terminals.len() {
            self.upload(index).await;
        }
        while let Some(check) = self.checks.join_next().await {
            check.unwrap()?;
        }
        self.wait_until(|| self.verdict().is_ok()).await;
        // For duplicates and stale values.
        sleep(3 * SECOND).await;
        self.verdict()
    }
}

fn run_schedule(seed: u64) -> Result<(), String> {
    if let Ok(filter) = std::env::var("RUST_LOG") {
        let logs = tracing_subscriber::fmt::layer().without_time();
        tracing_subscriber::registry().with(logs).with(filter.parse::<Targets>().unwrap()).init();
    }
    run_paused(async {
        let mut world = World::new(seed).await;
        let result = world.run().await;
        let nodes = world.members().into_iter().chain(&world.fleet.leaves);
        nodes.for_each(|it| world.fleet.cluster.kill(it));
        world.terminals[LEAVES..].iter().for_each(|it| it.node.mesh().abort());
        result.map_err(|it| format!("{it}\n{}", world.trace.join("\n")))
    })
}

#[test]
fn every_event_is_delivered_or_reported_and_no_result_is_falsely_complete() {
    test_support::isolate!();
    let first = env_number("SEED");
    let count = env_number("SIM_SEEDS").or(first.map(|_| 1)).unwrap_or(by_profile(2, 6, 1000));
    // Other entropy gives the same schedule other races.
    let salt = env_number("SALT").unwrap_or(0) << 32;
    let fails = |&seed: &u64| {
        catch_unwind(|| replay::run(seed ^ salt, || run_schedule(seed)))
            .unwrap_or_else(|_| Err("the run has panicked".into()))
            .inspect_err(|it| println!("SEED={seed}: {it}"))
            .is_err()
    };
    let failed = Vec::from_iter((first.unwrap_or(0)..).take(count as usize).filter(fails));
    assert!(failed.is_empty(), "these seeds have failed: {failed:?}");
}
