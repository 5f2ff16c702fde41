//! A node that publishes or subscribes to events: `events NAME ADDRESS DIRECTORY`, with the cluster
//! secret in `MACULA_COOKIE`. A node whose name begins with `publisher` publishes; the others
//! subscribe. A node whose name begins with `idle` never reads its events, and reports its heap
//! usage.
//!
//! Each node writes an [`EventLog`].

use std::error::Error;
use std::fs;
use std::io::{Write, stderr, stdout};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use e2e::event_log::ticks_per_second;
use e2e::event_log::{EventLog, Order, Tick};
use e2e::{Lifeline, heap_file, heap_kib};
use nebula::Node;
use nebula::pubsub::Subscription;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::HEAP;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: events NAME ADDRESS DIRECTORY".into());
    };
    let dir = Path::new(dir);
    let started = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_nanos() as u64;
    let log = EventLog::begin(dir, name, started)?;
    let node = Node::builder(name)
        .realm("test")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        .identity(dir.join(format!("{name}.key")))
        .start()
        .await?;
    if name.starts_with("idle") {
        let unread = node.subscribe::<Tick>().await?;
        tokio::spawn(write_heap(heap_file(dir, name), unread));
    } else if name.starts_with("publisher") {
        tokio::spawn(publish_ticks(node.clone(), started));
        tokio::spawn(publish_orders(node.clone(), started, log));
    } else {
        tokio::spawn(log.clone().read(node.subscribe::<Tick>().await?));
        log.work(&node).await?;
    }
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    lifeline.closed().await;
    node.shutdown().await?;
    Ok(())
}

/// Writes the heap usage every second. Holds the subscription without reading it.
async fn write_heap(file: PathBuf, _unread: Subscription<Tick>) {
    fs::create_dir_all(file.parent().expect("a parent directory"))
        .expect("cannot create the directory");
    loop {
        // The rename is atomic, so no reader sees a partial number. An error means that the
        // directory has been removed, and its readers are gone.
        let next = file.with_extension("next");
        let _ = fs::write(&next, heap_kib(&HEAP.stats()).to_string());
        let _ = fs::rename(&next, &file);
        sleep(Duration::from_secs(1)).await;
    }
}

/// Publishes numbered events at a steady rate.
async fn publish_ticks(node: Node, started: u64) {
    let rate = ticks_per_second(node.name());
    let mut period = interval(Duration::from_millis(10));
    period.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut number = 0;
    loop {
        period.tick().await;
        for _ in 0..rate / 100 {
            let published = node.publish(Tick { started, number }).await;
            published.expect("cannot publish");
            number += 1;
        }
    }
}

/// Publishes orders sequentially.
async fn publish_orders(node: Node, started: u64, log: EventLog) {
    for number in 0..u64::MAX {
        log.publish_order(&node, Order { started, number }, Duration::from_secs(5)).await;
        sleep(Duration::from_millis(5)).await;
    }
}
