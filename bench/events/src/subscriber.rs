//! A subscriber process.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use harness::args::Args;
use harness::{Failure, orders};
use tokio::runtime::Runtime;

use crate::candidates::{Connection, Publisher, Subscriber, Topic, with_connection};
use crate::payload::Payloads;
use crate::workload::Traffic;

/// Counters of the events that a subscriber has received. Only one task writes them.
#[derive(Debug, Default)]
struct Received {
    /// The sequence number of the first event.
    first: AtomicU64,
    /// Events with a higher sequence number than all earlier events.
    in_order: AtomicU64,
    /// All other events.
    out_of_order: AtomicU64,
}

/// `subscribe CANDIDATE TRAFFIC BYTES ADDRESS`: receives events until stdin is closed. For
/// round-trip traffic, replies to each event with an event of `BYTES` bytes.
///
/// The `count` command returns the first sequence number, the counts of in-order and out-of-order
/// events, and the time in seconds.
///
/// # Errors
/// The candidate fails to start, or stdout is closed.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let id = args.next().ok_or("missing the candidate")?;
    let traffic = args.next().ok_or("missing the traffic pattern")?.parse()?;
    let bytes = args.number("the event size")?;
    let addr = args.next().ok_or("missing the publisher address")?;
    let runtime = Runtime::new()?;
    with_connection!(id.as_str(), C => {
        let connection = runtime.block_on(C::join(&addr))?;
        let events = runtime.block_on(connection.subscriber(Topic::Ticks))?;
        let received = Arc::new(Received::default());
        let mut task = match traffic {
            Traffic::Stream => runtime.spawn(count(events, received.clone())),
            Traffic::RoundTrips => {
                let answers = runtime.block_on(connection.publisher(Topic::Answers, traffic))?;
                runtime.spawn(answer(events, answers, Payloads::new(bytes), received.clone()))
            }
        };
        let began = Instant::now();
        orders::ready(&addr, &[])?;
        orders::carry_out(|order, _| match order {
            "count" => {
                // The task exits only on error.
                if task.is_finished() {
                    runtime.block_on(&mut task)??;
                }
                Ok(received.numbers(began))
            }
            other => Err(format!("unknown command `{other}`").into()),
        })?;
        drop(connection);
        runtime.shutdown_background();
        Ok(())
    })
}

impl Received {
    fn numbers(&self, began: Instant) -> Vec<f64> {
        let all = [&self.first, &self.in_order, &self.out_of_order];
        let mut numbers: Vec<_> = all.map(|one| one.load(Ordering::Relaxed) as f64).to_vec();
        numbers.push(began.elapsed().as_secs_f64());
        numbers
    }
}

/// Counts events until receiving fails.
async fn count(mut events: impl Subscriber, received: Arc<Received>) -> Result<(), Failure> {
    let first = events.next().await?;
    received.first.store(first, Ordering::Relaxed);
    let (mut highest, mut in_order, mut out_of_order) = (first, 1, 0);
    loop {
        received.in_order.store(in_order, Ordering::Relaxed);
        let number = events.next().await?;
        if number > highest {
            highest = number;
            in_order += 1;
        } else {
            out_of_order += 1;
            received.out_of_order.store(out_of_order, Ordering::Relaxed);
        }
    }
}

/// Replies to each event with an event that has the same sequence number.
async fn answer(
    mut events: impl Subscriber,
    mut answers: impl Publisher,
    mut payloads: Payloads,
    received: Arc<Received>,
) -> Result<(), Failure> {
    loop {
        let number = events.next().await?;
        answers.publish(payloads.create(number)).await?;
        received.in_order.fetch_add(1, Ordering::Relaxed);
    }
}
