//! The streaming libraries under test, each of which sends items to another process. Each is used
//! as its documentation recommends, over loopback, on tokio's default runtime.

#[path = "../../../../macula/src/transport/congestion.rs"]
mod congestion;
pub mod irpc;
pub mod nebula;
mod quic;
pub mod quinn;
pub mod tonic;

use bytes::Bytes;
use harness::Failure;

/// The receive window of a connection, in bytes. A stream's window is half as large.
const WINDOW: u32 = 24 << 20;

/// The items of a stream: `count` items of equal size.
#[derive(Clone, Copy, Debug)]
pub struct Items {
    /// The size of an item in bytes.
    pub size: u64,
    /// The number of items.
    pub count: u64,
}

impl Items {
    /// Creates one item.
    ///
    /// # Errors
    /// The item does not fit into memory.
    pub fn item(self) -> Result<Bytes, Failure> {
        Ok(vec![7; usize::try_from(self.size)?].into())
    }
}

/// A client of one candidate, with one connection.
pub trait Peer: Clone + Send + Sync + 'static {
    /// A stream that the server sends.
    type Reader: ReadItems;

    /// Starts a server in this process. The server stops when the returned value is dropped.
    fn serve() -> impl Future<Output = Result<Server, Failure>> + Send;

    /// Connects to a server.
    fn connect(addr: &str) -> impl Future<Output = Result<Self, Failure>> + Send;

    /// Requests a stream of items from the server.
    fn download(&self, items: Items) -> impl Future<Output = Result<Self::Reader, Failure>> + Send;

    /// Sends items to the server. Returns the number of bytes that the server received.
    fn upload(&self, _: Items) -> impl Future<Output = Result<u64, Failure>> + Send {
        std::future::ready(Err("uploads are not measured".into()))
    }

    /// Makes a small unary call.
    fn call(&self) -> impl Future<Output = Result<(), Failure>> + Send {
        std::future::ready(Err("calls are not measured".into()))
    }

    /// Closes the connection.
    fn close(self) -> impl Future<Output = Result<(), Failure>> + Send {
        drop(self);
        std::future::ready(Ok(()))
    }
}

/// Reads a stream.
pub trait ReadItems: Send + 'static {
    /// Waits for more data, and returns its size in bytes; zero at the end of the stream.
    fn read(&mut self) -> impl Future<Output = Result<usize, Failure>> + Send;
}

/// A running server.
pub struct Server {
    /// The address, without spaces.
    pub addr: String,
    /// Values that must live as long as the server.
    pub kept: Box<dyn std::any::Any + Send>,
}

impl Server {
    fn new(addr: impl ToString, kept: impl std::any::Any + Send) -> Self {
        Self { addr: addr.to_string(), kept: Box::new(kept) }
    }
}

/// Describes a system under test.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The name on the command line.
    pub id: &'static str,
    /// The name in tables.
    pub name: &'static str,
    /// Whether the connection is encrypted.
    pub is_encrypted: bool,
}

/// All candidates, with the baseline first.
pub const CANDIDATES: &[Candidate] = &[
    Candidate { id: "quinn", name: "raw quinn", is_encrypted: true },
    Candidate { id: "nebula", name: "nebula", is_encrypted: true },
    Candidate { id: "tonic", name: "tonic", is_encrypted: false },
    Candidate { id: "tonic-tls", name: "tonic, TLS", is_encrypted: true },
    Candidate { id: "irpc", name: "irpc", is_encrypted: true },
];

/// Finds a candidate by its command-line name.
///
/// # Errors
/// No candidate has this name.
pub fn find(id: &str) -> Result<&'static Candidate, Failure> {
    let found = CANDIDATES.iter().find(|candidate| candidate.id == id);
    let ids = || CANDIDATES.iter().map(|candidate| candidate.id).collect::<Vec<_>>().join(", ");
    found.ok_or_else(|| format!("unknown candidate `{id}`; use one of {}", ids()).into())
}

/// Runs a block with the type of the candidate that has this id.
macro_rules! with_peer {
    ($id:expr, $peer:ident => $body:expr) => {
        match $id {
            "quinn" => {
                type $peer = $crate::candidates::quinn::Quinn;
                $body
            }
            "nebula" => {
                type $peer = $crate::candidates::nebula::Nebula;
                $body
            }
            "tonic" => {
                type $peer = $crate::candidates::tonic::Tonic<false>;
                $body
            }
            "tonic-tls" => {
                type $peer = $crate::candidates::tonic::Tonic<true>;
                $body
            }
            "irpc" => {
                type $peer = $crate::candidates::irpc::Irpc;
                $body
            }
            other => Err(format!("unknown candidate `{other}`").into()),
        }
    };
}
pub(crate) use with_peer;
