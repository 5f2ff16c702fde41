//! The pub/sub libraries under test. Each is configured as its documentation recommends for
//! lossless delivery.

pub mod nats;
#[cfg(feature = "nebula")]
pub mod nebula;
pub mod zenoh;

use bytes::Bytes;
use harness::Failure;

use crate::round_trips::RoundTrip;
use crate::workload::Traffic;

/// A process's connection to the other benchmark processes.
pub trait Connection: Sized + Send + Sync + 'static {
    /// Publishes events of one topic.
    type Publisher: Publisher;
    /// Receives the events of one topic.
    type Subscriber: Subscriber;

    /// Starts the host process, which the other processes connect to.
    fn host() -> impl Future<Output = Result<Hosted<Self>, Failure>> + Send;

    /// Connects this process to the host.
    fn join(addr: &str) -> impl Future<Output = Result<Self, Failure>> + Send;

    /// Creates a publisher for a topic.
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

    /// A client for 64 B calls to a service in another process, if the candidate supports RPC.
    fn calls(&self) -> Option<impl RoundTrip> {
        None::<NoCalls>
    }
}

/// Publishes events of one topic.
pub trait Publisher: Send + 'static {
    /// Publishes an event, waiting for capacity if necessary.
    fn publish(&mut self, payload: Bytes) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Waits until all events have left this process, if the library supports flushing.
    fn flush(&mut self) -> impl Future<Output = Result<(), Failure>> + Send {
        async { Ok(()) }
    }
}

/// Receives the events of one topic.
pub trait Subscriber: Send + 'static {
    /// Waits for the next event and returns its leading sequence number.
    fn next(&mut self) -> impl Future<Output = Result<u64, Failure>> + Send;
}

/// The host process.
pub struct Hosted<C> {
    /// The host's connection.
    pub connection: C,
    /// The address that other processes connect to. Contains no spaces.
    pub addr: String,
    /// PIDs of the host's helper processes.
    pub helpers: Vec<u32>,
}

/// The topics on which the benchmark publishes events.
#[derive(Clone, Copy, Debug)]
pub enum Topic {
    /// The events that are measured.
    Ticks,
    /// The replies to the measured events.
    Answers,
}

/// Placeholder for candidates without RPC.
enum NoCalls {}

impl RoundTrip for NoCalls {
    async fn run(&mut self) -> Result<(), Failure> {
        match *self {}
    }
}

/// Describes a system under test.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The name on the command line.
    pub id: &'static str,
    /// The name in tables, including the transport.
    pub name: &'static str,
    /// Whether the candidate also supports RPC.
    pub calls: bool,
}

/// All candidates in this build.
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
            other => Err(format!("unknown candidate `{other}`").into()),
        }
    };
}
pub(crate) use with_connection;
