//! Resource limits and timeouts of the mesh: the configurable [`Limits`], then the fixed ones.
//!
//! Terms:
//! - *Admission* is the handshake in which a peer proves that it belongs to the realm.
//! - The *lane* is the one stream that the small messages of a connection share.
//! - A *tunnel* carries QUIC datagrams over TCP, where UDP is blocked.
//! - A *hidden* node, such as the CLI, calls the cluster without being a member.
//! - A *leaf* is no member either, and attaches to a member that acts as its *hub*.

use std::time::Duration;

use nebula_util::wait::MAX_WAIT;
use tokio::sync::Semaphore;

/// A node's resource limits and timeouts.
///
/// The value after the colon in each field's description is its default. The defaults suit a
/// service cluster on one site. All sizes are in bytes. Timeouts are capped at one year. For
/// `admission_timeout`, `dial_timeout` and `max_members`, zero means the default.
///
/// For `max_body`, `max_calls_per_peer` and `max_admissions`, zero rejects everything, including
/// the CLI.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum size of an encoded argument list or reply, sent or received: 16 MiB.
    ///
    /// It also applies to each received stream item, but as at least 4 MiB. An oversized item of an
    /// input stream is a protocol error. Encoding stops at the limit, so an oversized value takes
    /// less than twice the limit in memory. A limit is capped at just under 4 GiB.
    pub max_body: usize,
    /// Timeout for a peer to prove that it belongs to the realm, counted from its first packet: 5
    /// s. For the sake of slow links, a hub gives six times as long to peers over TCP, and to up to
    /// `max_admissions` further handshakes.
    pub admission_timeout: Duration,
    /// Maximum number of concurrent admission handshakes: 256. Above the limit, new connections are
    /// rejected. Above half of it, new peers must first pass address validation. With zero, the
    /// node accepts no incoming connections.
    ///
    /// When this node resumes after a stall, the dials that its peers have abandoned meanwhile
    /// count too, so a limit of only a few per peer delays its rejoin by seconds.
    pub max_admissions: usize,
    /// Timeout for a dial, including the admission proof: 3 s. A leaf waits up to four times as
    /// long after failed dials or on a slow link, and longer for a node that has begun to answer.
    pub dial_timeout: Duration,
    /// Time without any traffic after which a connection is closed: 30 s, and at least three times
    /// [`acceptable_pause`](Self::acceptable_pause). Zero disables it.
    pub idle_timeout: Duration,
    /// How long a peer may be unresponsive before it is declared dead, in addition to the few
    /// seconds that failure detection takes: zero. Set it on all nodes, because either side of a
    /// connection can close it.
    ///
    /// Calls and streams survive a shorter pause of a process or of the network, within their own
    /// timeouts. The cost is that a crashed machine stays a member for this much longer. A graceful
    /// shutdown, and an exit that the peer's host reports, are still noticed immediately, and
    /// idempotent calls still fail over after half a second.
    ///
    /// The default lease of background jobs grows by this time. Actors and locks do not wait for a
    /// paused node.
    ///
    /// ```
    /// let mut limits = macula::Limits::default();
    /// limits.acceptable_pause = std::time::Duration::from_secs(30);
    /// ```
    pub acceptable_pause: Duration,
    /// The number of connections kept open even without calls: 128.
    ///
    /// A connection takes about 70 KiB. Opening one costs about 10 KiB on the wire and 2 ms of CPU
    /// time. In a cluster larger than this limit, the membership protocol opens connections freely
    /// up to half the limit, and then one every 30 s. Above the limit, the least recently used
    /// connections are closed once they have had no calls for
    /// [`unused_connection_time`](Self::unused_connection_time), and are reopened on demand.
    /// Connections with calls count towards the limit, but are never closed because of it.
    pub kept_connections: usize,
    /// Time without calls in either direction after which a surplus connection may be closed: 20 s,
    /// and at least 3 s. If the value is below the SWIM suspicion timeout (about ten seconds), the
    /// connection to a wrongly suspected node closes before that node can be pinged on it.
    pub unused_connection_time: Duration,
    /// Maximum number of running or queued calls from one peer: 8192. The last sixteenth of the
    /// limit is reserved for methods that have fewer calls than this sixteenth.
    pub max_calls_per_peer: usize,
    /// Maximum number of nodes in a cluster: 16 384. It can only be lowered. Further nodes are
    /// rejected, with a warning.
    pub max_members: usize,
    /// Maximum number of leaves that a hub attaches: 16 384, and at most 65 536. Further leaves
    /// are notified that the hub is full, and try other hubs.
    pub max_leaves: usize,
    /// The calls per second that a hub accepts from each leaf: 200. Each 16 KiB of
    /// arguments counts as another call, and bursts can use two seconds' worth. The same number of
    /// calls may be in flight. Further calls are rejected as overloaded; with zero, all are.
    ///
    /// Every 16 events count as a call too, and so does each acknowledgement. A leaf's events use
    /// the rate that its calls leave, or half of it if those need more, and a quarter of the burst.
    /// That also limits the backlog that a leaf can send within its grace period.
    pub leaf_calls_per_second: u32,
    /// The interval at which a hidden node fetches the members' metrics once it has made no call
    /// for a minute: 5 s. Otherwise it fetches them every second, which is also the shortest
    /// interval.
    pub idle_metrics_interval: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_body: 16 << 20,
            admission_timeout: Duration::from_secs(5),
            max_admissions: 256,
            dial_timeout: Duration::from_secs(3),
            idle_timeout: Duration::from_secs(30),
            acceptable_pause: Duration::ZERO,
            kept_connections: 128,
            unused_connection_time: Duration::from_secs(20),
            max_calls_per_peer: 8192,
            max_members: 16_384,
            max_leaves: 16_384,
            leaf_calls_per_second: 200,
            idle_metrics_interval: Duration::from_secs(5),
        }
    }
}

impl Limits {
    /// The length in bytes above which a received frame or stream item is rejected.
    pub(crate) fn max_frame(&self) -> usize {
        self.max_body.max(MAX_DIRECTORY_BODY_BYTES) + FRAME_OVERHEAD
    }

    /// Replaces zeros with which a node could not form a cluster by the defaults, and caps the
    /// limits so that no arithmetic on them overflows.
    pub(crate) fn checked(mut self) -> Self {
        let default = Self::default();
        replace_zero("admission_timeout", &mut self.admission_timeout, default.admission_timeout);
        replace_zero("dial_timeout", &mut self.dial_timeout, default.dial_timeout);
        replace_zero("max_members", &mut self.max_members, default.max_members);

        // QUIC reads zero as no timeout, but keep-alive pings need an interval.
        let idle_timeout = if self.idle_timeout.is_zero() { MAX_WAIT } else { self.idle_timeout };
        Self {
            max_body: self.max_body.min(MAX_BODY_BYTES).min(isize::MAX.unsigned_abs()),
            admission_timeout: self.admission_timeout.min(MAX_WAIT),
            max_admissions: self.max_admissions.min(Semaphore::MAX_PERMITS),
            dial_timeout: self.dial_timeout.min(MAX_WAIT),
            // A pause may begin just before the keep-alive ping, at two thirds of the timeout, so
            // the remaining third must cover the acceptable pause.
            idle_timeout: idle_timeout.max(self.acceptable_pause.saturating_mul(3)).min(MAX_WAIT),
            acceptable_pause: self.acceptable_pause.min(MAX_WAIT),
            unused_connection_time: self.unused_connection_time.min(MAX_WAIT),
            max_leaves: self.max_leaves.min(MAX_LEAVES),
            ..self
        }
    }
}

fn replace_zero<T: Default + PartialEq>(limit: &str, value: &mut T, default: T) {
    if *value == T::default() {
        tracing::warn!(target: "macula::mesh::start", limit, "limit is zero; using its default");
        *value = default;
    }
}

/// The highest value of [`Limits::max_leaves`].
const MAX_LEAVES: usize = 1 << 16;

/// The number of maximum-size replies that may be queued for one peer. A peer that requests more
/// without reading them is disconnected.
pub(crate) const MAX_UNSENT_REPLIES: usize = 64;

/// The multiple of the admission timeout that a hub grants to a handshake on a slow link.
pub(crate) const SLOW_ADMISSION_FACTOR: u32 = 6;

// Tunnels.

/// Maximum number of TCP connections to a relay.
pub(crate) const MAX_TUNNELS: usize = 4096;
/// Maximum bytes of datagrams queued for one TCP connection: 512 KiB.
pub(crate) const TUNNEL_QUEUE_BYTES: usize = 512 << 10;
/// The queue limit before the node is admitted, and while the connection is congested: 16 KiB.
pub(crate) const SHORT_TUNNEL_QUEUE_BYTES: usize = 16 << 10;
/// Maximum number of reads queued for QUIC across all TCP connections, each of at most 24 KiB.
pub(crate) const MAX_QUEUED_TUNNEL_READS: usize = 64;
/// Maximum size of a datagram on a TCP connection: 8 KiB.
pub(crate) const MAX_TUNNEL_DATAGRAM_BYTES: u16 = 8 << 10;
/// Maximum size of a WebSocket message on a TCP connection: 64 KiB.
pub(crate) const MAX_WEBSOCKET_MESSAGE_BYTES: usize = 64 << 10;
/// Maximum size of the HTTP request or response that opens a TCP connection: 8 KiB.
pub(crate) const MAX_HTTP_HEAD_BYTES: usize = 8 << 10;

// Messages on a connection. A large body gets a QUIC stream of its own, a *body stream*, or is sent
// in fragments on the lane.

/// A body of up to this length is always sent on the lane, the connection's shared stream: 32 KiB.
pub(crate) const LANE_THRESHOLD: usize = 32 << 10;
/// A body longer than this always uses its own stream, to avoid head-of-line blocking: 96 KiB.
pub(crate) const MAX_LANE_BODY_BYTES: usize = 96 << 10;
/// Maximum size of a frame received on a lane: 128 KiB. Lanes also carry directory records, which
/// can be larger than any call on a lane.
pub(crate) const MAX_LANE_FRAME_BYTES: usize = 128 << 10;
/// Maximum bytes of a frame beyond its body, for headers, fields and a few numbers.
pub(crate) const FRAME_OVERHEAD: usize = 26 << 10;
/// The largest body whose frame length fits into its 32-bit field.
const MAX_BODY_BYTES: usize = u32::MAX as usize - FRAME_OVERHEAD;
const _: () = assert!(MAX_LANE_BODY_BYTES + FRAME_OVERHEAD <= MAX_LANE_FRAME_BYTES);
/// Maximum bytes of a body or of items in one fragment on a lane: 96 KiB.
pub(crate) const MAX_FRAGMENT_BYTES: usize = MAX_LANE_BODY_BYTES;
/// Maximum number of large messages per direction whose fragments are interleaved on a lane: 16.
pub(crate) const BODY_SLOTS: u8 = 16;
/// Maximum size of a digest or member table: 4 MiB, enough for 16 384 nodes.
pub(crate) const MAX_DIRECTORY_BODY_BYTES: usize = 4 << 20;
/// Backpressure threshold: callers wait while the lane has more unsent bytes than this, excluding
/// the batch being written: 1 MiB.
pub(crate) const LANE_HIGH_WATER: usize = 1 << 20;
/// A peer is considered stalled if its lane has more unsent bytes than this, excluding the batch
/// being written: 64 MiB.
pub(crate) const LANE_CAPACITY: usize = 64 << 20;
/// Maximum number of in-flight body streams per peer: 64.
pub(crate) const MAX_BODY_STREAMS: u32 = 64;
/// Initial limit on a peer's body streams, which is raised when its first stream arrives: 4. QUIC
/// reserves memory for each stream that it allows.
pub(crate) const INITIAL_BODY_STREAMS: u32 = 4;

// Streaming calls and flow control.

/// Maximum number of concurrent streaming calls from one node to another: 512. Methods with few
/// streams can exceed it by a small reserve.
pub const STREAMING_CALLS: u32 = 512;
/// The size of the reserve beyond [`STREAMING_CALLS`]: 64.
pub(crate) const RESERVED_STREAMING_CALLS: u32 = 64;
/// Maximum number of streaming calls to one node in the slots of methods that declare their own
/// limit. These calls do not count towards [`STREAMING_CALLS`].
pub(crate) const MAX_DECLARED_STREAMING_CALLS: u32 = 1 << 16;
/// Initial flow-control window for stream items, in bytes: 16 KiB.
pub(crate) const ITEM_WINDOW: u64 = 16 << 10;
/// Maximum flow-control window for stream items, reached with a fast reader: 4 MiB.
pub(crate) const MAX_ITEM_WINDOW: u64 = 4 << 20;
/// Total window growth allowed across all readers of a connection: 8 MiB. Together with each
/// stream's initial window, this uses two thirds of [`ADMITTED_WINDOW`], leaving the rest for other
/// messages.
pub(crate) const ITEM_WINDOW_BUDGET: u64 = 8 << 20;
/// Time without progress after which a body stream is aborted: 30 s.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Receive window for a peer before admission: 16 KiB.
pub(crate) const UNADMITTED_WINDOW: u32 = 16 << 10;
/// Receive window for an admitted peer, per connection: 26 MiB.
pub(crate) const ADMITTED_WINDOW: u32 = 26 << 20;

// Datagrams and calls.

/// Maximum size of an outgoing datagram. It fits into QUIC's minimum packet size.
pub(crate) const MAX_DATAGRAM_BYTES: usize = 1100;
/// Maximum number of deadline extensions per call: 1000.
pub const MAX_EXTENSIONS: u32 = 1000;
/// Maximum size of the reason that a node sends with a denial: 4 KiB. A longer reason is truncated.
pub const MAX_DENIED_BYTES: usize = 4 << 10;
/// Maximum remaining time, and maximum total deadline extension, accepted in a peer's request:
/// 24 h.
pub(crate) const MAX_TIME_LEFT: Duration = Duration::from_secs(24 * 3600);

// Peers and seeds.

/// Maximum number of hidden nodes connected to one node: 256.
pub(crate) const MAX_HIDDEN_PEERS: usize = 256;
/// Maximum number of leaves connected to one node, excluding those attached to it as a hub: 1024.
pub(crate) const MAX_LEAF_PEERS: usize = 1024;
/// Maximum number of seeds per node: 1024.
pub(crate) const MAX_SEEDS: usize = 1024;
/// Maximum size of a seed file: 256 KiB.
pub(crate) const MAX_SEED_FILE_BYTES: u64 = 256 << 10;
/// Maximum number of SRV targets resolved, and of addresses dialled, per seed: 64.
pub(crate) const MAX_SEED_ADDRS: usize = 64;
/// Maximum number of seeds and local nodes dialled concurrently: 64.
pub(crate) const MAX_CONCURRENT_ATTEMPTS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_frame_fits_its_length_field() {
        let limits = Limits { max_body: usize::MAX, ..Limits::default() }.checked();
        assert!(u32::try_from(limits.max_frame()).is_ok());
    }
}
