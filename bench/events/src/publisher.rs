//! The publisher process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::args::Args;
use harness::{Failure, orders};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::candidates::{Connection, Hosted, Publisher, Subscriber, Topic, with_connection};
use crate::payload::Payloads;
use crate::round_trips::{self, RoundTrip};
use crate::workload::Traffic;

/// `publish CANDIDATE TRAFFIC BYTES`: runs a publisher that executes commands from stdin.
///
/// | command | action: reply |
/// |---|---|
/// | `one` | publishes one event: the number of events so far |
/// | `start` | starts a stream of events: empty |
/// | `count` | the number of events so far, and the time in seconds |
/// | `stop` | stops the stream: the number of events |
/// | `round-trips WARM-UP SLICE` | events with replies, durations in ms: [`round_trips::Measured`] |
/// | `calls WARM-UP SLICE` | the same for calls |
///
/// # Errors
/// The system under test fails to start, or stdout is closed.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let id = args.next().ok_or("missing the candidate")?;
    let traffic = args.next().ok_or("missing the traffic pattern")?.parse()?;
    let bytes = args.number("the event size")?;
    let runtime = Runtime::new()?;
    with_connection!(id.as_str(), C => {
        let Hosted { connection, addr, helpers } = runtime.block_on(C::host())?;
        let source = runtime.block_on(Source::<C>::new(&connection, traffic, bytes))?;
        let began = Instant::now();
        let mut process = Process { runtime, connection, began, state: State::Idle(source) };
        orders::ready(&addr, &helpers)?;
        orders::carry_out(|order, words| process.carry_out(order, words))?;
        // Terminates the helper processes, regardless of what the runtime's tasks are doing.
        drop(process.connection);
        process.runtime.shutdown_background();
        Ok(())
    })
}

struct Process<C: Connection> {
    runtime: Runtime,
    connection: C,
    began: Instant,
    state: State<C>,
}

enum State<C: Connection> {
    Idle(Source<C>),
    Streaming(Stream<C>),
    /// A command failed.
    Broken,
}

/// Publishes numbered events.
struct Source<C: Connection> {
    publisher: C::Publisher,
    payloads: Payloads,
    /// The number of events published, which is also the next sequence number.
    published: u64,
    /// The subscription to replies, for round trips.
    answers: Option<C::Subscriber>,
}

/// A task that publishes as fast as the system under test accepts events.
struct Stream<C: Connection> {
    progress: Arc<Progress>,
    task: JoinHandle<Result<Source<C>, Failure>>,
}

#[derive(Default)]
struct Progress {
    published: AtomicU64,
    stops: AtomicBool,
}

impl<C: Connection> Process<C> {
    fn carry_out(&mut self, order: &str, words: Args) -> Result<Vec<f64>, Failure> {
        match order {
            "one" => self.one(),
            "start" => self.start(),
            "count" => Ok(vec![self.count(), self.began.elapsed().as_secs_f64()]),
            "stop" => self.stop(),
            "round-trips" => self.round_trips(words),
            "calls" => {
                let calls = self.connection.calls().ok_or("this candidate does not support RPC")?;
                self.measure(calls, words).map(|(_, measured)| measured)
            }
            other => Err(format!("unknown command `{other}`").into()),
        }
    }

    /// Takes the source out of the idle state.
    fn source(&mut self) -> Result<Source<C>, Failure> {
        match std::mem::replace(&mut self.state, State::Broken) {
            State::Idle(source) => Ok(source),
            State::Streaming(_) | State::Broken => Err("the publisher is not idle".into()),
        }
    }

    fn one(&mut self) -> Result<Vec<f64>, Failure> {
        let mut source = self.source()?;
        self.runtime.block_on(source.publish())?;
        self.state = State::Idle(source);
        Ok(vec![self.count()])
    }

    fn start(&mut self) -> Result<Vec<f64>, Failure> {
        let source = self.source()?;
        let progress = Arc::new(Progress::default());
        progress.published.store(source.published, Ordering::Relaxed);
        let task = self.runtime.spawn(source.stream(progress.clone()));
        self.state = State::Streaming(Stream { progress, task });
        Ok(Vec::new())
    }

    fn count(&self) -> f64 {
        match &self.state {
            State::Idle(source) => source.published as f64,
            State::Streaming(stream) => stream.progress.published.load(Ordering::Relaxed) as f64,
            State::Broken => 0.0,
        }
    }

    fn stop(&mut self) -> Result<Vec<f64>, Failure> {
        let State::Streaming(stream) = std::mem::replace(&mut self.state, State::Broken) else {
            return Err("no stream is running".into());
        };
        stream.progress.stops.store(true, Ordering::Relaxed);
        self.state = State::Idle(self.runtime.block_on(stream.task)??);
        Ok(vec![self.count()])
    }

    fn round_trips(&mut self, words: Args) -> Result<Vec<f64>, Failure> {
        let source = self.source()?;
        let (source, measured) = self.measure(source, words)?;
        self.state = State::Idle(source);
        Ok(measured)
    }

    /// Measures in a spawned task, because a runtime task wakes up faster than this thread.
    fn measure<R: RoundTrip>(
        &self,
        mut round_trip: R,
        mut words: Args,
    ) -> Result<(R, Vec<f64>), Failure> {
        let warm_up = Duration::from_millis(words.number("the warm-up time")?);
        let slice = Duration::from_millis(words.number("the measurement time")?);
        let task = self.runtime.spawn(async move {
            let measured = round_trips::measure(&mut round_trip, warm_up, slice).await?;
            Ok::<_, Failure>((round_trip, measured))
        });
        let (round_trip, measured) = self.runtime.block_on(task)??;
        let count = measured.count as f64;
        Ok((round_trip, vec![count, measured.per_second, measured.p50, measured.p99]))
    }
}

impl<C: Connection> Source<C> {
    async fn new(connection: &C, traffic: Traffic, bytes: usize) -> Result<Self, Failure> {
        let publisher = connection.publisher(Topic::Ticks, traffic).await?;
        let answers = match traffic {
            Traffic::Stream => None,
            Traffic::RoundTrips => Some(connection.subscriber(Topic::Answers).await?),
        };
        Ok(Self { publisher, payloads: Payloads::new(bytes), published: 0, answers })
    }

    async fn publish(&mut self) -> Result<(), Failure> {
        let payload = self.payloads.create(self.published);
        self.published += 1;
        self.publisher.publish(payload).await
    }

    async fn stream(mut self, progress: Arc<Progress>) -> Result<Self, Failure> {
        while !progress.stops.load(Ordering::Relaxed) {
            self.publish().await?;
            progress.published.store(self.published, Ordering::Relaxed);
        }
        self.publisher.flush().await?;
        Ok(self)
    }
}

impl<C: Connection> RoundTrip for Source<C> {
    async fn run(&mut self) -> Result<(), Failure> {
        let number = self.published;
        self.publish().await?;
        let answers = self.answers.as_mut().ok_or("not subscribed to replies")?;
        // Late replies to earlier events arrive while the processes discover each other.
        while answers.next().await? != number {}
        Ok(())
    }
}
