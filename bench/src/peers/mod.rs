//! The RPC libraries under test, each of which echoes a payload from another process. Each is used
//! as its documentation recommends, over loopback, on tokio's default runtime.

pub mod connects;
pub mod irpc;
pub mod keyed;
pub mod macula;
pub mod mux;
pub mod nats;
pub mod nebula;
pub mod quic;
pub mod quinn_mux;
pub mod quinn_streams;
pub mod ractor;
pub mod tarpc;
pub mod tls_mux;
pub mod tonic;

use std::time::Duration;

use bytes::Bytes;
use harness::Failure;

use crate::load::Times;

/// A client of one library under test; clones share its connection.
pub trait Peer: Clone + Send + Sync + 'static {
    /// Starts a server in this process. The server stops when the returned value is dropped.
    fn serve(place: ServerOptions) -> impl Future<Output = Result<Served, Failure>> + Send;

    /// Connects to a server, with one connection for all callers.
    fn connect(addr: &str) -> impl Future<Output = Result<Self, Failure>> + Send;

    /// Makes one call, which returns the payload.
    fn echo(&self, payload: Bytes) -> impl Future<Output = Result<Bytes, Failure>> + Send;

    /// Closes the connection.
    fn close(self) -> impl Future<Output = ()> + Send {
        async move { drop(self) }
    }

    /// Opens new connections sequentially for `lasts`, and makes one call on each.
    fn connects(
        &self,
        addr: &str,
        lasts: Duration,
    ) -> impl Future<Output = Result<Times, Failure>> + Send {
        connects::fresh::<Self>(addr, lasts)
    }
}

/// The settings of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The number of nodes in this process, for candidates with nodes.
    pub nodes: usize,
    /// The address of a node to join, for candidates with nodes.
    pub seed: Option<String>,
    /// The number of services on each `macula` node. The benchmark calls the last method of the
    /// last service.
    pub services: usize,
    /// The number of methods of each service.
    pub methods: usize,
}

/// A running server.
pub struct Served {
    /// The address, without spaces.
    pub addr: String,
    /// PIDs of the server's helper processes.
    pub helpers: Vec<u32>,
    /// Values that must live as long as the server.
    pub kept: Box<dyn std::any::Any + Send>,
}

impl Served {
    /// Creates a server without helper processes.
    pub fn at(addr: impl ToString, kept: impl std::any::Any + Send) -> Self {
        Self { addr: addr.to_string(), helpers: Vec::new(), kept: Box::new(kept) }
    }
}

/// Describes a system under test.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The name on the command line.
    pub id: &'static str,
    /// The name in tables.
    pub name: &'static str,
    /// The transport.
    pub over: &'static str,
    /// Whether one process can have many clients.
    pub many: bool,
    /// The largest supported body.
    pub largest: usize,
    /// Whether each client is a node that all others discover.
    pub nodes: bool,
    /// Whether the candidate only runs if it is selected by name.
    pub extra: bool,
}

const ANY: usize = usize::MAX;

/// All candidates, with the baseline first.
pub const CANDIDATES: &[Candidate] = &[
    candidate("quinn", "raw quinn, one stream", "QUIC, mutual TLS", true, ANY),
    candidate("quinn-streams", "raw quinn, a stream per call", "QUIC, mutual TLS", true, ANY),
    node("nebula", "nebula, typed"),
    extra(node("nebula-thread", "nebula, I/O on threads")),
    extra(node("nebula-served", "nebula, I/O of the server on a thread")),
    node("macula", "macula, untyped"),
    candidate("tls", "raw TLS, one stream", "TCP, mutual TLS", true, ANY),
    candidate("tarpc", "tarpc", "TCP, plain", true, ANY),
    candidate("tonic", "tonic (gRPC)", "TCP, plain", true, ANY),
    candidate("irpc", "irpc", "QUIC (noq), mutual TLS", true, ANY),
    // The broker's default configuration rejects larger payloads.
    candidate("nats", "NATS, through its broker", "TCP, plain", true, 1 << 20),
    // ractor has one `NodeServer` per process, with one connection to each remote `NodeServer`.
    candidate("ractor", "ractor_cluster", "TCP, plain", false, ANY),
];

const fn candidate(
    id: &'static str,
    name: &'static str,
    over: &'static str,
    many: bool,
    largest: usize,
) -> Candidate {
    Candidate { id, name, over, many, largest, nodes: false, extra: false }
}

const fn extra(candidate: Candidate) -> Candidate {
    Candidate { extra: true, ..candidate }
}

const fn node(id: &'static str, name: &'static str) -> Candidate {
    Candidate { nodes: true, ..candidate(id, name, "QUIC, mutual TLS", true, ANY) }
}

/// Runs a block with the type of the candidate that has this id.
macro_rules! with_peer {
    ($id:expr, $peer:ident => $body:block) => {
        match $id {
            "quinn" => {
                type $peer = $crate::peers::quinn_mux::QuinnMux;
                $body
            }
            "quinn-streams" => {
                type $peer = $crate::peers::quinn_streams::QuinnStreams;
                $body
            }
            "nebula" => {
                type $peer = $crate::peers::nebula::Nebula;
                $body
            }
            "nebula-thread" => {
                type $peer = $crate::peers::nebula::NebulaOnThread<true>;
                $body
            }
            "nebula-served" => {
                type $peer = $crate::peers::nebula::NebulaOnThread<false>;
                $body
            }
            // Always calls the same server, even if there are several.
            "nebula-one" => {
                type $peer = $crate::compare::fanout::One;
                $body
            }
            "keyed" => {
                type $peer = $crate::peers::keyed::Keys<true, 10_000>;
                $body
            }
            "keyed-one" => {
                type $peer = $crate::peers::keyed::Keys<true, 1>;
                $body
            }
            "sticky" => {
                type $peer = $crate::peers::keyed::Keys<false, 10_000>;
                $body
            }
            "macula" => {
                type $peer = $crate::peers::macula::Macula;
                $body
            }
            "tls" => {
                type $peer = $crate::peers::tls_mux::TlsMux;
                $body
            }
            "tarpc" => {
                type $peer = $crate::peers::tarpc::Tarpc;
                $body
            }
            "tonic" => {
                type $peer = $crate::peers::tonic::Tonic;
                $body
            }
            "irpc" => {
                type $peer = $crate::peers::irpc::Irpc;
                $body
            }
            "nats" => {
                type $peer = $crate::peers::nats::Nats;
                $body
            }
            "ractor" => {
                type $peer = $crate::peers::ractor::Ractor;
                $body
            }
            other => Err(format!("unknown candidate `{other}`").into()),
        }
    };
}
pub(crate) use with_peer;
