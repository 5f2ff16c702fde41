//! The limits of the mesh. None is zero, none is infinite.

use std::time::Duration;

/// The limits of what a node accepts, keeps and waits for.
///
/// The defaults suit a service cluster on one site. All sizes are in bytes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// The largest encoded argument list or reply that is sent or accepted: 16 MiB.
    pub max_body: usize,
    /// The time that a peer has to prove that it belongs to the realm, from its first packet to its
    /// proof: 5 s.
    pub admission_timeout: Duration,
    /// The number of peers that may be in admission at once: 256. Above it new connections are
    /// refused. Above half of it new peers must first prove their address.
    pub max_admissions: usize,
    /// The time that a dial may take, including the proof: 3 s.
    pub dial_timeout: Duration,
    /// A connection without any traffic for this time is closed: 30 s.
    pub idle_timeout: Duration,
    /// The number of connections that are kept even if no calls use them: 128. A connection takes
    /// some 70 KiB. A new connection costs some 10 KiB on the wire and 2 ms of CPU time. In a cluster
    /// that is larger than this limit, membership opens connections until there are half as many, and
    /// then one in half a minute. Above the limit, the connections that have had no calls for the
    /// longest time are closed, as soon as that time reaches
    /// [`unused_connection_time`](Self::unused_connection_time), and opened again when they are
    /// needed. Connections with calls count towards the limit, but are never closed because of it.
    pub kept_connections: usize,
    /// The time without calls in either direction after which a connection may be closed because
    /// there are too many: 20 s, and at least 3 s. A value below the duration of a suspicion, some
    /// ten seconds, closes the connection on which a wrongly suspected node is asked whether it is
    /// alive.
    pub unused_connection_time: Duration,
    /// The number of calls of one peer that may run or wait here at once: 8192.
    pub max_calls_per_peer: usize,
    /// The number of nodes that a cluster may have: 16 384.
    pub max_members: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_body: 16 << 20,
            admission_timeout: Duration::from_secs(5),
            max_admissions: 256,
            dial_timeout: Duration::from_secs(3),
            idle_timeout: Duration::from_secs(30),
            kept_connections: 128,
            unused_connection_time: Duration::from_secs(20),
            max_calls_per_peer: 8192,
            max_members: 16_384,
        }
    }
}

/// The number of largest replies that may wait to be sent to one peer. A peer that requests more
/// and does not read them is disconnected.
pub(crate) const UNSENT_REPLIES: usize = 64;

/// The number of TCP connections that a relay accepts.
pub(crate) const TUNNELS: usize = 4096;
/// The bytes of datagrams that wait for one TCP connection: 512 KiB.
pub(crate) const TUNNEL_QUEUE: usize = 512 << 10;
/// The same before its node is admitted, and while the connection is congested: 16 KiB.
pub(crate) const SHORT_TUNNEL_QUEUE: usize = 16 << 10;
/// The number of reads of all TCP connections that wait for QUIC. Each has 24 KiB at most.
pub(crate) const TUNNEL_READS: usize = 64;
/// The longest datagram on a TCP connection: 8 KiB.
pub(crate) const TUNNEL_DATAGRAM: u16 = 8 << 10;
/// The most bytes of the HTTP request or response with which a TCP connection begins: 8 KiB.
pub(crate) const TUNNEL_HEAD: usize = 8 << 10;

/// A body of up to this length is always sent on the lane: 32 KiB.
pub(crate) const LANE_THRESHOLD: usize = 32 << 10;
/// A longer body is always sent on its own stream, so that it does not delay short ones: 96 KiB.
pub(crate) const LANE_BODY: usize = 96 << 10;
/// The longest frame that is accepted on a lane: 128 KiB. Directory records are sent there, and are
/// longer than any call that is.
pub(crate) const LANE_FRAME: usize = 128 << 10;
/// The most bytes that a frame has in addition to its body, for headers and a few fields.
pub(crate) const FRAME_OVERHEAD: usize = 20 << 10;
const _: () = assert!(LANE_BODY + FRAME_OVERHEAD <= LANE_FRAME);
/// The longest digest or member table, in bytes: those of 16 384 nodes, 4 MiB.
pub(crate) const DIRECTORY_BODY: usize = 4 << 20;
/// Callers wait while the lane has more unsent bytes than this, in addition to the batch that is
/// being written: 1 MiB.
pub(crate) const LANE_HIGH_WATER: usize = 1 << 20;
/// A peer does not read if its lane has more unsent bytes than this, in addition to the batch that
/// is being written: 64 MiB.
pub(crate) const LANE_CAPACITY: usize = 64 << 20;
/// The number of bodies on their own streams that one peer may have in transfer: 64.
pub(crate) const BODY_STREAMS: u32 = 64;
/// The number of streams for bodies that a peer may open until its first one arrives: 4. QUIC keeps
/// memory for each stream that it allows.
pub(crate) const FIRST_BODY_STREAMS: u32 = 4;
/// The number of calls with streams that a node has to another one at once: 512.
pub const STREAMING_CALLS: u32 = 512;
/// The bytes of items that a sender may send before any was read: 16 KiB.
pub(crate) const ITEM_WINDOW: u64 = 16 << 10;
/// The most bytes of items that a sender may be ahead of a quick reader: 4 MiB.
pub(crate) const MAX_ITEM_WINDOW: u64 = 4 << 20;
/// The bytes by which the windows of all readers of a connection may grow together: 8 MiB. With the
/// first window of each stream, two thirds of [`ADMITTED_WINDOW`] are used, and the rest is left for
/// other messages.
pub(crate) const ITEM_WINDOW_BUDGET: u64 = 8 << 20;
/// The time without progress after which the transfer of a body on its own stream is aborted: 30 s.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The bytes that a peer may have this node buffer before it is admitted: 16 KiB.
pub(crate) const UNADMITTED_WINDOW: u32 = 16 << 10;
/// The bytes that an admitted peer may have this node buffer, per connection: 24 MiB.
pub(crate) const ADMITTED_WINDOW: u32 = 24 << 20;
/// The largest datagram that is sent. It fits into the smallest packet size of QUIC.
pub(crate) const DATAGRAM: usize = 1100;
/// The number of times that the deadline of one call may be extended: 1000.
pub const MAX_EXTENSIONS: u32 = 1000;
/// The most bytes that a node sends as the reason of a denial: 4 KiB. The rest of a longer reason
/// is left out.
pub const MAX_DENIED_BYTES: usize = 4 << 10;
/// The longest remaining time, and the longest total extension of a deadline, that is accepted in a
/// request of a peer: 24 h.
pub(crate) const MAX_TIME_LEFT: Duration = Duration::from_secs(24 * 3600);
/// The number of hidden nodes that may be connected to one node: 256.
pub(crate) const HIDDEN_PEERS: usize = 256;
/// The number of seeds of one node: 1024.
pub(crate) const SEEDS: usize = 1024;
/// The longest seed file, in bytes: 256 KiB.
pub(crate) const SEED_FILE: u64 = 256 << 10;
/// The number of hosts that are looked up for one seed among those that DNS returns, and the number
/// of addresses of one seed that are dialled: 64.
pub(crate) const MAX_SEED_ADDRS: usize = 64;
/// The number of seeds and local nodes that are dialled at once: 64.
pub(crate) const MAX_CONCURRENT_ATTEMPTS: usize = 64;
