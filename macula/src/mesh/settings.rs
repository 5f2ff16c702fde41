//! The settings of a node, which [`Mesh::start`](crate::Mesh::start) validates and applies.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::base::local::NodeKind;
use super::base::reach::{Reach, RelayLimits};
use crate::identity::SecretKey;
use crate::identity::realm::DEFAULT_REALM;
use crate::io::Io;
use crate::join::seeds::resolve::{NameResolver, SystemResolver};
use crate::limits::Limits;
use crate::transport::MemoryNetwork;
use crate::trust::access::MethodAccessFn;
use crate::trust::files::sources::TrustSettings;

/// The settings of a node. [`new`](Self::new) returns the defaults.
///
/// ```
/// let mut settings = macula::Settings::new("db-1");
/// settings.realm = "shop".into();
/// settings.seeds.push("10.0.0.1:9443".into());
/// ```
#[derive(Clone, Debug)]
pub struct Settings {
    /// The name by which operators and selectors refer to the node: `name` or `name@host`. It need
    /// not be unique.
    pub name: String,
    /// The tags, by which selectors can choose the node.
    pub tags: Vec<String>,
    /// The realm. Nodes of different realms never connect. The default is `default`.
    pub realm: String,
    /// Whether the node is a member of the cluster, which is the default.
    pub kind: NodeKind,
    /// The source of the identity key. By default, each start creates a new key and so a new id.
    pub identity: KeySource,
    /// The cluster secrets and certificates.
    pub trust: TrustSettings,
    /// Who may call the methods of the built-in services of the library above this crate.
    pub method_access: MethodAccessFn,
    /// The directory of cluster secret files, overriding the user's default directory.
    pub config_dir: Option<PathBuf>,
    /// The address to listen on. Port 0 selects a port that is free for both UDP and TCP.
    ///
    /// By default the node listens on `127.0.0.1:0`, or on `[::1]:0` if all its seeds are IPv6
    /// addresses on this machine. It listens on all addresses if a seed is on another machine, or
    /// if there are seed files, which may later contain such a seed.
    ///
    /// `[::]` is dual-stack, or IPv4 only on a system without IPv6. `0.0.0.0` means all IPv4
    /// addresses, and such a node cannot reach IPv6-only nodes.
    ///
    /// A [hidden](NodeKind::Hidden) node also listens on all addresses by default.
    pub listen: Option<SocketAddr>,
    /// The address that other nodes dial, if it differs from the listen address.
    ///
    /// A node advertises one address on all networks. If it listens on all addresses, the default
    /// is the source address of the route to its seeds or, without seeds, of its default route.
    /// That is a loopback address if `listen` is set and the first seed is one, or if there is no
    /// such route. The node then logs a warning, because other machines cannot dial it.
    ///
    /// The node checks these routes every second. If the default address is no longer the source
    /// address of any of them, nor of a route to another member, the node announces a new address.
    /// Calls in flight may then fail.
    ///
    /// Setting an address declares the node reachable there, so it needs no relay.
    pub advertise: Option<SocketAddr>,
    /// An in-memory network that replaces UDP. The listen address and the seeds must be on it. The
    /// runtime directory and `MACULA_SEEDS` are then not used. Needs the feature `testing`.
    pub memory: Option<MemoryNetwork>,
    /// The seeds, through which the node joins:
    ///
    /// | form | what is dialled |
    /// |---|---|
    /// | `10.0.0.1:9443`, `[::1]:9443` | that address; without a port, at [`DEFAULT_PORT`] |
    /// | `host:port` | the IPv4 and IPv6 addresses of the host |
    /// | `host` | the hosts and ports of the DNS records `_macula._udp.host` (SRV); if there are none, the host at [`DEFAULT_PORT`] |
    /// | `name@host` | like `host`, but uses the SRV records `_name._udp.host` |
    ///
    /// Names are resolved at each attempt. For as long as the node runs, it retries every seed that
    /// does not resolve to a known member. SRV records are used only with the feature `dns`.
    ///
    /// [`DEFAULT_PORT`]: crate::DEFAULT_PORT
    ///
    /// # Retries
    ///
    /// SRV targets are tried by priority and weight. An unresponsive seed is retried with a backoff
    /// of up to 15 s. The sides of a healed partition merge if it lasted less than a day, or if a
    /// node has a seed on the other side.
    pub seeds: Vec<String>,
    /// Files with more seeds, one per line in the forms of [`seeds`](Self::seeds). A `#` starts
    /// a comment. A file may be at most 256 KiB, and a node may have at most 1024 seeds in total.
    ///
    /// Startup fails if the file cannot be read or a line is not a seed. After that, the file is
    /// reloaded every five seconds, so it may change while the node runs. If a reload finds it
    /// invalid, the previous seeds are kept and a warning is logged. Unless the
    /// [listen](Self::listen) address is configured, a node with a seed file listens on all
    /// addresses, regardless of what the file contains at startup.
    pub seed_files: Vec<PathBuf>,
    /// Whether the seeds in the environment variable `MACULA_SEEDS`, separated by commas or
    /// whitespace, are added at startup. The default is true.
    pub seeds_from_env: bool,
    /// Whether nodes of the same realm, machine and user find each other without
    /// configuration. The default is true.
    pub local_discovery: bool,
    /// The directory for local discovery, overriding the user's default directory.
    pub runtime_dir: Option<PathBuf>,
    /// Whether the realm's nodes on the same LAN discover each other by multicast DNS, without
    /// seeds. The default is false. If enabled, the node listens on all addresses unless the
    /// [listen](Self::listen) address is configured.
    #[cfg(feature = "lan")]
    pub lan: bool,
    /// How long `start` waits for the first peer. On timeout `start` returns, and the node
    /// keeps retrying. The default is 5 s.
    ///
    /// The first node of a cluster waits for the full timeout if it has seeds other than itself.
    pub join_timeout: Duration,
    /// How long a node that is one of its own seeds waits for the others. The default is 10 s,
    /// and `Duration::MAX` waits indefinitely. Each address is tried at least once.
    ///
    /// The node then runs [standalone](crate::Mesh::is_standalone): it counts as joined, keeps
    /// dialling, and merges with the others when they respond. It keeps waiting while a seed
    /// rejects its credentials, so that a rollout with a wrong cluster secret stops at the first
    /// node. The default applies only if the other seeds are known to be down; set a timeout to also
    /// start an [isolated](crate::Mesh::is_isolated) node.
    ///
    /// The nodes that join a standalone node are [provisional](crate::Mesh::is_provisional) until
    /// they have found more than half of their seeds, for at most two minutes.
    pub bootstrap_timeout: Option<Duration>,
    /// The hash of the topology that this node uses to count quorums.
    pub topology: Option<[u8; 8]>,
    /// The resource limits and timeouts.
    pub limits: Limits,
    /// Where the node runs its I/O. The default is the runtime that starts the node.
    pub io: Io,
    /// How other nodes reach this node. The default is [`Reach::Auto`], unless the node
    /// listens on loopback only or uses an in-memory network.
    pub reach: Option<Reach>,
    /// Makes this node a relay for nodes behind a NAT. Every node of the realm must be able to
    /// reach it, so configure the [listen](Self::listen) address, and the address to
    /// [advertise](Self::advertise) if that differs.
    ///
    /// A node stays connected to one or two relays, which tell it whether it is behind a NAT. The
    /// first call to such a node is relayed. Within a second, both nodes switch to a direct path,
    /// by hole punching or on their LAN, and they fall back to the relay if that path fails.
    ///
    /// # Timing
    ///
    /// Some NATs allow no direct path, such as those of two mobile networks. The nodes then retry
    /// after 5 s and back off, to every 5 minutes while there are no calls. Any other node is also
    /// dialled through relays if it does not respond within 200 ms, so with up to 10 ms of latency
    /// to the relays, its first call takes at most half a second.
    ///
    /// If the only relay crashes and restarts promptly, relayed calls resume within about 4 s, even
    /// if it has a new key.
    pub relay: Option<RelayLimits>,
    /// Where a [relay](Self::relay) also listens on TCP, for nodes in networks that
    /// block UDP. The port accepts TLS, and plain HTTP from an ingress that terminates TLS.
    ///
    /// Those nodes need no configuration: when a seed or relay does not respond over UDP, they try
    /// port 443 of its host, the seed's port, and the port that the relay announces. A relay
    /// accepts up to 4096 connections.
    ///
    /// Startup fails with [`BindTcp`](crate::StartError::BindTcp) if the port is in use or not permitted.
    ///
    /// # Tunnels
    ///
    /// A node cannot know whether a seed is a relay, so while no relay responds, it tries TCP for
    /// any seed that is unresponsive for 0.5 s. A node that listens on loopback never does. On TCP,
    /// a node dials its peers through relays immediately, but still connects directly on its LAN.
    /// It retries UDP with a backoff from 1 s to 30 s, and logs each switch. Calls in flight finish
    /// over TCP. A closed tunnel is reopened, which delays calls but fails none.
    ///
    /// The outer TLS layer only gets through firewalls: the QUIC connection inside authenticates
    /// and encrypts as over UDP.
    ///
    /// # Proxies
    ///
    /// A node reads `https_proxy`, `all_proxy` and `no_proxy`, in either case. `no_proxy` lists
    /// domains, addresses and networks such as `10.0.0.0/8`. The node sends `CONNECT` for the
    /// seed's host name, even if its own lookup fails or takes more than 0.5 s. It also uses that
    /// name as SNI and `Host`.
    ///
    /// If the proxy fails, or takes more than a second, the node also connects directly. It logs
    /// `cannot connect through the HTTP proxy`, which `nebula doctor` shows for five minutes.
    pub relay_tcp: Option<SocketAddr>,
    /// Whether the node also accepts connections over TCP, at the number of its UDP port. The
    /// default is false. If all nodes do, they form a cluster without UDP and without relays.
    ///
    /// Peers [tunnel](Self::relay_tcp) to the node when UDP fails for 0.5 s, and return to UDP when
    /// it works. A hidden node needs no setting. List the nodes' network in `no_proxy` if a proxy
    /// is set.
    ///
    /// The node must be reachable at its advertised address, because it does not detect a NAT. It
    /// opens no [TCP links](Self::tcp_links), which need the same port. Each tunnel takes a file
    /// descriptor, and a crash behind a tunnel is detected only by timeouts.
    ///
    /// Startup fails with [`BindTcp`](crate::StartError::BindTcp) if the port is in use or not permitted.
    pub tcp_fallback: bool,
    /// Whether calls with a busy, nearby peer may move from QUIC to TLS over TCP, which takes
    /// less CPU time. The default is true.
    ///
    /// A link opens at 100 calls or 256 KiB within a second, on a direct path with a round trip of
    /// at most 5 ms, and closes when it is idle. It uses the number of the node's UDP port. If that
    /// TCP port is taken or blocked, or if the link breaks, calls continue on QUIC: none fails,
    /// runs twice or changes its order.
    ///
    /// Both nodes must allow the link, and hidden nodes use none. A node listens on TCP only while
    /// it offers a link, for at most 2 s, and no call waits for that. A TCP reset delays calls by a
    /// round trip. A firewall that starts to drop TCP packets delays them by about 150 ms.
    ///
    /// An open link takes about 0.5 MiB for buffers, and retains up to about 2 MiB of
    /// unacknowledged messages. After messages of 16 KiB or more, it also pools up to 6 MiB. All of
    /// this is freed when the link closes.
    pub tcp_links: bool,
    /// Whether calls with a busy peer on the same Linux machine may move to a Unix socket,
    /// like those on a [TCP link](Self::tcp_links). The default is true.
    ///
    /// **A Unix link is not encrypted.** It connects only processes of the same user, after both
    /// have proved that they are the ends of the authenticated QUIC connection.
    ///
    /// The processes must share a network namespace. Otherwise, or with `false`, they use a TCP
    /// link.
    pub unix_links: bool,
    /// Whether the node connects only to the members that it needs. The default is false: a
    /// full mesh, in which any two members must be able to reach each other.
    ///
    /// The node dials its seeds, its relays, the members that it calls, and those given to
    /// [`keep_connected`](crate::Mesh::keep_connected). Its idle traffic depends only on the number of these neighbours,
    /// which suits a hub with many spokes. The node still lists all members and their records, but
    /// learns of the failure of a member that is no neighbour up to a minute late, and may lack its
    /// [fact](crate::Mesh::facts). A hidden node ignores this setting.
    pub partial_mesh: bool,
    pub(crate) resolver: Arc<dyn NameResolver>,
}

impl Settings {
    /// Returns the default settings of a node with this name.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            tags: Vec::new(),
            realm: DEFAULT_REALM.into(),
            kind: NodeKind::Member,
            identity: KeySource::Ephemeral,
            trust: TrustSettings::default(),
            method_access: |_, _| None,
            config_dir: None,
            listen: None,
            advertise: None,
            memory: None,
            seeds: Vec::new(),
            seed_files: Vec::new(),
            seeds_from_env: true,
            local_discovery: true,
            runtime_dir: None,
            #[cfg(feature = "lan")]
            lan: false,
            join_timeout: Duration::from_secs(5),
            bootstrap_timeout: None,
            topology: None,
            limits: Limits::default(),
            io: Io::default(),
            reach: None,
            relay: None,
            relay_tcp: None,
            tcp_fallback: false,
            tcp_links: true,
            unix_links: true,
            partial_mesh: false,
            resolver: Arc::new(SystemResolver::default()),
        }
    }

    pub(crate) fn is_hidden(&self) -> bool {
        self.kind != NodeKind::Member
    }
}

impl Default for Settings {
    /// The settings of a node whose name has yet to be set.
    fn default() -> Self {
        Self::new("")
    }
}

/// The source of a node's identity key.
///
/// The source also determines the node's first *generation*: a number that must rise with each
/// start, so that peers can tell this run from earlier runs with the same key. Without a key file,
/// it is the wall-clock time in milliseconds, so the clock must have advanced since the last start.
#[derive(Clone, Debug)]
pub enum KeySource {
    /// A new key at each start.
    Ephemeral,
    /// This key file, which the first start creates with mode 0600.
    File(PathBuf),
    /// The environment variable with this name: 64 hexadecimal digits, as in a key file.
    Variable(String),
    /// A key that the program holds.
    Key {
        /// The key.
        key: Box<SecretKey>,
        /// Replaces the current time. It must be much higher than that of every earlier run,
        /// because a node increases its generation when it learns that it was declared dead.
        generation: Option<u64>,
    },
}
