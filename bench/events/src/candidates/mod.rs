//! The candidates: libraries for publish and subscribe. Each is used as its documentation
//! recommends for events that must not be lost.

pub mod nats;
#[cfg(feature = "nebula")]
pub mod nebula;
pub mod zenoh;

use bytes::Bytes;
use harness::Failure;

use crate::round_trips::RoundTrip;
use crate::workload::Traffic;

/// The connection of one process to the others.
pub trait Connection: Sized + Send + Sync + 'static {
    /// Publishes events of one topic.
    type Publisher: Publisher;
    /// Receives the events of one topic.
    type Subscriber: Subscriber;

    /// Starts the first process, which the others connect to.
    fn host() -> impl Future<Output = Result<Hosted<Self>, Failure>> + Send;

    /// Connects a further process.
    fn join(addr: &str) -> impl Future<Output = Result<Self, Failure>> + Send;

    /// Prepares to publish events of a topic.
    fn publisher(
        &self,
        topic: Topic,
        traffic: Traffic,
    ) -> impl Future<Output = Result<Self::Publisher, Failure>> + Send;

    /// Subscribes to a topic.
    fn subscriber(
        &self,
        topic: Topic,
    ) -> impl Future<Output = Result<Self::Subscriber, Failure>> + Send;

    /// Calls of 64 B to a service of another process, if the candidate has services.
    fn calls(&self) -> Option<impl RoundTrip> {
        None::<NoCalls>
    }
}

/// Publishes events of one topic.
pub trait Publisher: Send + 'static {
    /// Publishes an event, and waits while there is no room for it.
    fn publish(&mut self, payload: Bytes) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Waits until all events have left this process, if the library has a function for that.
    fn flush(&mut self) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Ok(()) }
    }
}

/// Receives the events of one topic.
pub trait Subscriber: Send + 'static {
    /// Waits for the next event and returns the number at its beginning.
    fn next(&mut self) -> impl Future<Output = Result<u64, Failure>> + Send;
}

/// The first process.
pub struct Hosted<C> {
    /// Its connection.
    pub connection: C,
    /// The address for the others, without spaces.
    pub addr: String,
    /// Other processes that belong to it.
    pub helpers: Vec<u32>,
}

/// The topics on which the benchmark publishes events.
#[derive(Clone, Copy, Debug)]
pub enum Topic {
    /// The events that are measured.
    Ticks,
    /// The answers to them.
    Answers,
}

/// For candidates without services.
enum NoCalls {}

impl RoundTrip for NoCalls {
    async fn run(&mut self) -> Result<(), Failure> {
        match *self {}
    }
}

/// The properties of a candidate.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// Its name on command lines.
    pub id: &'static str,
    /// Its name in tables, with its transport.
    pub name: &'static str,
    /// Whether it has calls too.
    pub calls: bool,
}

/// All candidates that were compiled.
pub const CANDIDATES: &[Candidate] = &[
    #[cfg(feature = "nebula")]
    Candidate { id: "nebula", name: "nebula (QUIC, mutual TLS)", calls: true },
    Candidate { id: "nats", name: "NATS (TCP, plain)", calls: false },
    Candidate { id: "zenoh", name: "zenoh (TCP, plain)", calls: false },
];

/// Runs a block with the type of the candidate that has this id.
macro_rules! with_connection {
    ($id:expr, $connection:ident => $body:block) => {
        match $id {
            #[cfg(feature = "nebula")]
            "nebula" => {
                type $connection = $crate::candidates::nebula::Nebula;
                $body
            }
            "nats" => {
                type $connection = $crate::candidates::nats::Nats;
                $body
            }
            "zenoh" => {
                type $connection = $crate::candidates::zenoh::Zenoh;
                $body
            }
            other => Err(format!("there is no candidate `{other}`").into()),
        }
    };
}
pub(crate) use with_connection;
