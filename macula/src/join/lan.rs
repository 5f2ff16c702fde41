//! LAN discovery of the realm's nodes over multicast DNS (RFC 6762 and 6763): [`LanDiscovery`].
//!
//! A node announces its listening port and a realm marker: a keyed hash that only holders of the
//! cluster secret can verify, or a hash of the realm name if the node has only certificates. The
//! marker rotates daily. A discovered node is only a seed, and must still pass admission.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::SystemTime;

use mdns_sd::{ResolvedService, ServiceDaemon, ServiceEvent, ServiceInfo};
use nebula_util::discard::Discard as _;

use nebula_util::sync::Mutex;

const SERVICE: &str = "_macula._udp.local.";
/// The TXT record key of the realm marker.
const MARKER_KEY: &str = "m";
/// Maximum number of discovered nodes, and of addresses per node.
const MAX_NODES: usize = 64;
const MAX_ADDRS: usize = 4;
const SECONDS_PER_DAY: u64 = 24 * 3600;

/// The realm's nodes on the LAN, by announcement name.
type FoundNodes = Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>;

/// Returns the realm's markers on a day. The first is announced, and all are accepted.
pub(crate) type Markers = Arc<dyn Fn(u64) -> Vec<String> + Send + Sync>;

/// Announces this node on the LAN and discovers others, until dropped.
pub(crate) struct LanDiscovery {
    daemon: ServiceDaemon,
    markers: Markers,
    port: u16,
    /// This node's random mDNS instance name.
    name: String,
    /// The marker that is being announced.
    announced_marker: Option<String>,
    found: FoundNodes,
}

impl LanDiscovery {
    /// Announces this node, which listens on `port`.
    ///
    /// # Errors
    /// The reason why multicast DNS cannot be used here.
    pub(crate) fn start(markers: Markers, port: u16) -> Result<Self, String> {
        let daemon = ServiceDaemon::new().map_err(|error| error.to_string())?;
        let events = daemon.browse(SERVICE).map_err(|error| error.to_string())?;
        let found = FoundNodes::default();
        let name = format!("{:016x}", rand::random::<u64>());
        let nodes = Arc::clone(&found);
        let instance_name = name.clone();
        let task_markers = Arc::clone(&markers);
        // The task exits with the daemon.
        tokio::spawn(async move {
            while let Ok(event) = events.recv_async().await {
                match event {
                    ServiceEvent::ServiceResolved(node)
                        if !node.fullname.starts_with(&instance_name) =>
                    {
                        let addrs = addrs_of(&node, &task_markers);
                        let mut nodes = nodes.lock();
                        if addrs.is_empty() {
                            nodes.remove(&node.fullname);
                        } else if nodes.len() < MAX_NODES || nodes.contains_key(&node.fullname) {
                            nodes.insert(node.fullname.clone(), addrs);
                        }
                    }
                    ServiceEvent::ServiceRemoved(_, name) => drop(nodes.lock().remove(&name)),
                    _ => {}
                }
            }
        });
        Ok(Self { daemon, markers, port, name, announced_marker: None, found })
    }

    /// Returns the addresses of the discovered nodes. Re-announces this node when its marker changes.
    pub(crate) fn addrs(&mut self) -> Vec<SocketAddr> {
        let marker = (self.markers)(today()).into_iter().next();
        if self.announced_marker != marker {
            self.announced_marker = marker;
            if let Err(error) = self.announce() {
                tracing::warn!(
                    target: "macula::join::lan",
                    %error,
                    "cannot announce this node on the LAN"
                );
            }
        }
        self.found.lock().values().flatten().copied().collect()
    }

    fn announce(&self) -> Result<(), mdns_sd::Error> {
        let host = format!("{}.local.", self.name);
        let marker = self.announced_marker.as_deref().unwrap_or_default();
        let info = ServiceInfo::new(
            SERVICE,
            &self.name,
            &host,
            (),
            self.port,
            &[(MARKER_KEY, marker)][..],
        )?;
        self.daemon.register(info.enable_addr_auto())
    }
}

impl Drop for LanDiscovery {
    fn drop(&mut self) {
        // The daemon sends an mDNS goodbye, unless it has already stopped.
        self.daemon
            .unregister(&format!("{}.{SERVICE}", self.name))
            .discard("the daemon may have stopped");
        self.daemon.shutdown().discard("the daemon may have stopped");
    }
}

impl std::fmt::Debug for LanDiscovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LanDiscovery").field("found", &self.found).finish_non_exhaustive()
    }
}

fn today() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    now.as_secs() / SECONDS_PER_DAY
}

/// Returns the addresses of an announced node, if it belongs to the realm.
fn addrs_of(node: &ResolvedService, markers: &Markers) -> Vec<SocketAddr> {
    let marker = node.txt_properties.get_property_val_str(MARKER_KEY).unwrap_or_default();
    // Allow for clock skew.
    let today = today();
    let mut accepted = (today.saturating_sub(1)..=today + 1).flat_map(|day| markers(day));
    if !accepted.any(|accepted| accepted == marker) {
        return Vec::new();
    }
    let is_usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        // A link-local address is useless without its interface.
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let ips = node.addresses.iter().map(mdns_sd::ScopedIp::to_ip_addr).filter(is_usable);
    let mut addrs: Vec<_> = ips.map(|ip| SocketAddr::new(ip, node.port)).collect();
    addrs.sort();
    addrs.truncate(MAX_ADDRS);
    addrs
}
