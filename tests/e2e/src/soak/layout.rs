//! The processes of the soak test, their directories, and the timing that they share.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// Makes all calls. Never restarts.
pub const CLIENT: &str = "client";
/// A server and Raft voter that persists shared state. Never restarts.
pub const ANCHOR: &str = "anchor";
/// A server that never restarts, and the only process with the [`ALLOCATOR_SETTINGS`].
pub const CONTROL: &str = "control";
/// Servers that restart. They use a TCP link, only QUIC, and a Unix link. The last one has a new
/// identity at each start.
pub const WEBS: [&str; 3] = ["web-1", "web-2", "web-3"];
pub const SERVERS: [&str; 5] = [ANCHOR, CONTROL, WEBS[0], WEBS[1], WEBS[2]];
pub const VOTERS: [&str; 3] = [ANCHOR, WEBS[0], WEBS[1]];
/// The bridge of the client's cluster. Never restarts.
pub const BRIDGE: &str = "bridge";
/// The only bridge of the remote cluster, so its restarts are outages.
pub const FAR_BRIDGE: &str = "far-bridge";
/// The server of the remote cluster.
pub const FAR_SERVER: &str = "far-server";
pub const HUBS: [&str; 2] = [ANCHOR, WEBS[0]];
/// The process with all leaves. It restarts, or they would all end up on the anchor.
pub const LEAVES: &str = "leaves";
pub const LEAF_COUNT: u64 = 20;
/// The number of keys that the anchor publishes in the DHT.
pub const FILE_COUNT: u64 = 1000;
/// The processes whose resources are measured.
pub const MEASURED: [&str; 4] = [ANCHOR, CLIENT, BRIDGE, CONTROL];

pub const LOCAL_REALM: &str = "shop";
pub const FAR_REALM: &str = "hq";
pub const OUTER_REALM: &str = "world";

/// The schedule of faults repeats with this period.
pub const CYCLE: Duration = Duration::from_secs(60);
/// The part of a cycle in which the client overloads a method.
pub const OVERLOAD: std::ops::Range<Duration> = Duration::from_secs(17)..Duration::from_secs(20);
/// The part of a cycle with bulk calls, which open links. The links close in the remainder.
pub const BULK_TIME: Duration = Duration::from_secs(40);

/// The settings of glibc's allocator that the deployment guide recommends.
pub const ALLOCATOR_SETTINGS: [(&str, &str); 3] = [
    ("GLIBC_TUNABLES", "glibc.malloc.tcache_count=0"),
    ("MALLOC_ARENA_MAX", "1"),
    ("MALLOC_MMAP_THRESHOLD_", "131072"),
];

/// The variable with the URL of the jobs' database.
pub const DATABASE_VARIABLE: &str = "SOAK_DATABASE";
/// The variable with the start of the first cycle, as [`crate::monotonic_us`].
pub const START_VARIABLE: &str = "SOAK_START";

/// The variable with the address of the anchor.
pub const SEED_VARIABLE: &str = "SOAK_SEED";

pub fn leaf_name(number: u64) -> String {
    format!("till-{}", number % LEAF_COUNT)
}

/// The certificates and the policy of a node in the client's cluster.
pub fn certs_dir(dir: &Path, name: &str) -> PathBuf {
    dir.join("certs").join(name)
}

/// The directory with everything that a node stores.
pub fn data_dir(dir: &Path, name: &str) -> PathBuf {
    dir.join("data").join(name)
}

/// The directory of a voter, within its [`data_dir`].
pub const VOTES_DIR: &str = "votes";

/// The directory for local discovery, which all nodes share.
pub fn runtime_dir(dir: &Path) -> PathBuf {
    dir.join("run")
}

pub fn log_file(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}
