//! A producer or runner that compiles with every release: see `tests/released/build-jobs-node`.

use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use nebula::prelude::*;
use nebula_jobs::Jobs;

#[service(global)]
trait Work {
    #[api(idempotent)]
    async fn other(&self, name: String) -> Result<(), String>;
}

struct Worker(Sender<String>);

impl Work for Worker {
    async fn other(&self, name: String) -> Result<(), String> {
        self.0.send(format!("ran {name}")).unwrap();
        if name == "endless" {
            std::future::pending::<()>().await;
        }
        Ok(())
    }
}

/// Adds jobs if `name` contains `producer`, and otherwise runs them. Sends a line for each event.
pub(crate) async fn work(name: &str, url: &str, events: Sender<String>, stops: impl Fn() -> bool) {
    let address = std::net::SocketAddr::from(([10, 0, 0, 1], 1));
    let node =
        Node::builder(name).cookie("of a test").memory(macula::MemoryNetwork::new(1), address);
    let node = node.serve(Worker(events.clone())).start().await.unwrap();
    let work = WorkClient::new(&node);
    let is_producer = name.contains("producer");

    let began = Instant::now();
    let jobs = Jobs::connect(&node, url).poll_interval(Duration::from_millis(100)).await.unwrap();
    jobs.every("tick", Duration::from_secs(1), work.other("tick".into())).await.unwrap();
    if !is_producer {
        jobs.run().await.unwrap();
    }
    events.send(format!("started {}", began.elapsed().as_millis())).unwrap();

    for number in (0..u32::MAX).take_while(|_| !stops()) {
        if is_producer {
            let began = Instant::now();
            let job = format!("{name}/{number}");
            jobs.add(work.other(job.clone())).await.unwrap();
            events.send(format!("added {job} {}", began.elapsed().as_millis())).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    node.shutdown().await.unwrap();
}
