//! Events that processes publish and log, and the invariants that their logs must satisfy.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nebula::pubsub::{Missed, PublishError, Received, Subscription};
use nebula::{Node, event};
use serde::{Deserialize, Serialize};

/// A numbered event for all subscribers.
#[event]
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Tick {
    /// The start time of the publishing process, in nanoseconds.
    pub started: u64,
    /// The sequence number, from zero in each process.
    pub number: u64,
}

/// An event for one worker.
#[event]
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Order {
    /// As for [`Tick`].
    pub started: u64,
    /// As for [`Tick`].
    pub number: u64,
}

/// An append-only log shared by several tasks. Each line is written in one system call, so that the
/// line survives SIGKILL.
#[derive(Clone, Debug)]
pub struct EventLog(Arc<File>);

impl EventLog {
    /// Creates the log of this process, which started at `started`. A restarted node gets a new
    /// log.
    ///
    /// # Errors
    /// The directory or the file cannot be created.
    pub fn begin(dir: &Path, name: &str, started: u64) -> io::Result<Self> {
        let dir = dir.join("events");
        fs::create_dir_all(&dir)?;
        File::create_new(dir.join(format!("{name}.{started}"))).map(|file| Self(Arc::new(file)))
    }

    fn write(&self, line: &str) {
        (&*self.0).write_all(format!("{line}\n").as_bytes()).expect("cannot write the log");
    }

    /// Publishes an order to the workers of a group, and logs the reported outcome.
    pub async fn publish_order(&self, node: &Node, order: Order, timeout: Duration) {
        let Order { started, number } = order;
        let published = node.publish(order).acknowledged().timeout(timeout).await;
        self.write(&match published {
            Ok(published) if published.groups == 1 => format!("done {started} {number}"),
            Ok(_) => format!("unpublished {started} {number}"),
            Err(PublishError::NotReceived(missing)) if !missing[0].is_certain() => {
                format!("unknown {started} {number}")
            }
            Err(_) => format!("unpublished {started} {number}"),
        });
    }

    /// Publishes an event to all subscribers, and logs how many acknowledged it.
    pub async fn publish_tick(&self, node: &Node, tick: Tick, timeout: Duration) {
        let Tick { started, number } = tick;
        let published = node.publish(tick).acknowledged().timeout(timeout).await;
        self.write(&match published {
            Ok(published) => format!("acked {started} {number} {}", published.nodes),
            Err(error) => format!("unacked {started} {number} {error}"),
        });
    }

    /// Handles orders as a worker, and logs them.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn work(&self, node: &Node) -> nebula::Result<()> {
        let log = self.clone();
        let work = move |order: Received<Order>| {
            log.write(&format!("worked {} {}", order.started, order.number));
            std::future::ready(())
        };
        node.subscribe::<Order>().group("workers").concurrency(4).each(work).await?;
        Ok(())
    }

    /// Logs all events and losses, until the node stops.
    pub async fn read(self, mut ticks: Subscription<Tick>) {
        while let Some(tick) = ticks.next().await {
            self.write(&match tick {
                Ok(tick) => {
                    let publisher = &Received::publisher(&tick).id;
                    format!("tick {publisher} {} {}", tick.started, tick.number)
                }
                Err(missed) => {
                    let Missed { publisher, count, reason, .. } = missed;
                    format!("missed {} {count} {reason:?}", publisher.id)
                }
            });
        }
    }
}

/// Totals from the logs.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct EventCounts {
    /// Events that subscribers received.
    pub received: u64,
    /// Events that were reported to subscribers as missed.
    pub missed: u64,
    /// Events that not all subscribers acknowledged, because a subscriber was about to leave.
    pub untold: u64,
    /// Orders that a worker handled.
    pub worked: u64,
    /// Orders whose outcome is unknown to the publisher.
    pub unknown: u64,
}

/// The last event that a subscriber received from one publisher.
#[derive(Clone, Copy, Debug, Default)]
struct LastTick {
    started: u64,
    number: u64,
    /// The number of events missed since then.
    missed: u64,
}

/// Reads the logs of all processes, and counts what they contain.
///
/// # Panics
/// If a subscriber received an event twice or out of order, or had an unreported gap between two
/// events; if a subscriber acknowledged an event but did not receive it; if an order was handled
/// twice; or if a publisher got an incorrect outcome.
pub fn check_event_logs(dir: &Path) -> EventCounts {
    let mut counts = EventCounts::default();
    let (mut orders, mut worked) = (BTreeMap::new(), BTreeMap::<_, u32>::new());
    let (mut told, mut received) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
    for entry in fs::read_dir(dir.join("events")).expect("cannot list the event logs") {
        let path = entry.expect("a file").path();
        let name = path.display();
        let text = fs::read_to_string(&path).expect("text");
        let mut last = BTreeMap::<&str, LastTick>::new();
        // A last line without a newline is a torn write.
        for line in text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            let words: Vec<_> = line.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().expect("a number");
            match words[0] {
                "tick" => {
                    counts.received += 1;
                    let (started, number) = (number(2), number(3));
                    *received.entry((started, number)).or_default() += 1;
                    if let Some(last) = last.get(words[1]).filter(|last| last.started == started) {
                        assert!(number > last.number, "{name}: {line} after {last:?}");
                        let gap = number - last.number - 1;
                        assert_eq!(gap, last.missed, "{name}: {line} after {last:?}");
                    }
                    last.insert(words[1], LastTick { started, number, missed: 0 });
                }
                "missed" => {
                    counts.missed += number(2);
                    last.entry(words[1]).or_default().missed += number(2);
                }
                "acked" => drop(told.insert((number(1), number(2)), number(3))),
                "unacked" => counts.untold += 1,
                "worked" => *worked.entry((number(1), number(2))).or_default() += 1,
                "done" | "unpublished" | "unknown" => {
                    orders.insert((number(1), number(2)), words[0].to_owned());
                }
                other => panic!("{name}: {other}"),
            }
        }
    }
    for (tick, nodes) in &told {
        let received = received.get(tick).copied().unwrap_or_default();
        assert!(received >= *nodes, "{tick:?}: only {received} of {nodes} subscribers received it");
    }
    assert!(worked.values().all(|times| *times == 1), "an order was handled twice");
    counts.worked = worked.len() as u64;
    for (order, outcome) in &orders {
        match &**outcome {
            "done" => assert!(worked.contains_key(order), "{order:?} was not handled"),
            "unpublished" => assert!(!worked.contains_key(order), "{order:?} was handled"),
            _ => counts.unknown += 1,
        }
    }
    counts
}

/// The rate at which the publisher with this name publishes ticks.
pub fn ticks_per_second(publisher: &str) -> u64 {
    if publisher.ends_with("fast") { test_support::by_profile(1000, 1000, 10_000) } else { 1000 }
}
