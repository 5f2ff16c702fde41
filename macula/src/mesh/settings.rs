//! [`MeshBuilder`]: the settings of a node. The setters only store their values, which `start.rs`
//! validates and applies. The setters for secrets and certificates are in `trust`.

mod trust;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nebula_util::opaque::Opaque;

use super::{Mesh, Reach, RelayLimits};
use crate::error::StartError;
use crate::identity::SecretKey;
use crate::identity::realm::DEFAULT_REALM;
use crate::io::Io;
use crate::join::resolve::{NameResolver, SystemResolver};
use crate::limits::Limits;
use crate::rpc::Service;
use crate::transport::MemoryNetwork;
use crate::trust::access::MethodAccessFn;
use crate::trust::sources::TrustSettings;

/// Configures a node before it starts.
#[derive(Debug)]
pub struct MeshBuilder {
    pub(crate) name: String,
    pub(crate) tags: Vec<String>,
    pub(crate) realm: String,
    pub(crate) trust: TrustSettings,
    pub(crate) method_access: MethodAccessFn,
    pub(crate) config_dir: Option<PathBuf>,
    pub(crate) identity: KeySource,
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) advertise: Option<SocketAddr>,
    /// The in-memory network that replaces UDP.
    pub(crate) memory: Option<MemoryNetwork>,
    pub(crate) seeds: Vec<String>,
    pub(crate) seed_files: Vec<PathBuf>,
    pub(crate) seeds_from_env: bool,
    pub(crate) resolver: Arc<dyn NameResolver>,
    pub(crate) local_discovery: bool,
    pub(crate) runtime_dir: Option<PathBuf>,
    pub(crate) join_timeout: Duration,
    /// `None` means the default. Only an explicit timeout ends the wait for unresponsive seeds.
    pub(crate) bootstrap_timeout: Option<Duration>,
    pub(crate) services: Vec<Service>,
    pub(crate) topology: Option<[u8; 8]>,
    pub(crate) limits: Limits,
    pub(crate) io: Io,
    /// `None` means that the default is chosen at the start; see [`Self::reach`].
    pub(crate) reach: Option<Reach>,
    /// `Some` if this node is a relay.
    pub(crate) relay: Option<RelayLimits>,
    pub(crate) relay_tcp: Option<SocketAddr>,
    pub(crate) tcp_fallback: bool,
    pub(crate) tcp_links: bool,
    pub(crate) unix_links: bool,
    pub(crate) hidden: bool,
    pub(crate) via_hub: bool,
    pub(crate) partial_mesh: bool,
    #[cfg(feature = "lan")]
    pub(crate) lan: bool,
}

/// The source of a node's identity key.
///
/// The source also determines the node's first *generation*: a number that must rise with each
/// start, so that peers can tell this run from earlier runs with the same key.
#[derive(Debug)]
pub(crate) enum KeySource {
    /// A new key at each start.
    Ephemeral,
    /// This key file, which the first start creates.
    File(PathBuf),
    /// The environment variable with this name.
    Variable(String),
    /// This key, with the generation if it is configured.
    Key(Box<SecretKey>, Option<u64>),
}

impl MeshBuilder {
    pub(crate) fn new(name: String) -> Self {
        Self {
            name,
            tags: Vec::new(),
            realm: DEFAULT_REALM.into(),
            trust: TrustSettings::default(),
            method_access: |_, _| None,
            config_dir: None,
            identity: KeySource::Ephemeral,
            listen: None,
            advertise: None,
            memory: None,
            seeds: Vec::new(),
            seed_files: Vec::new(),
            seeds_from_env: true,
            resolver: Arc::new(SystemResolver::default()),
            local_discovery: true,
            runtime_dir: None,
            join_timeout: Duration::from_secs(5),
            bootstrap_timeout: None,
            services: Vec::new(),
            topology: None,
            limits: Limits::default(),
            io: Io::default(),
            reach: None,
            relay: None,
            relay_tcp: None,
            tcp_fallback: false,
            tcp_links: true,
            unix_links: true,
            hidden: false,
            via_hub: false,
            partial_mesh: false,
            #[cfg(feature = "lan")]
            lan: false,
        }
    }

    /// Adds a tag. Selectors can choose nodes by their tags.
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Sets the realm. Nodes of different realms never connect. The default is `default`.
    pub fn realm(mut self, realm: impl Into<String>) -> Self {
        self.realm = realm.into();
        self
    }

    /// Sets the directory of cluster secret files, overriding the user's default directory.
    pub fn config_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.config_dir = Some(dir.into());
        self
    }

    /// Persists the node's identity key in this file, so that the node keeps its id across
    /// restarts. The first start creates the file with mode 0600. Without a file, each start
    /// creates a new id.
    pub fn identity_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.identity = KeySource::File(path.into());
        self
    }

    /// Reads the node's identity key from this environment variable: 64 hexadecimal digits, as in a
    /// key file. The node's generation is the current time, as for [`identity`](Self::identity).
    pub fn identity_from_env(mut self, variable: impl Into<String>) -> Self {
        self.identity = KeySource::Variable(variable.into());
        self
    }

    /// Uses this identity key. The node's *generation*, by which peers tell this run from earlier
    /// ones, is the wall-clock time in milliseconds, so the clock must have advanced since the last
    /// start with this key.
    pub fn identity(mut self, key: SecretKey) -> Self {
        self.identity = KeySource::Key(key.into(), None);
        self
    }

    /// Uses this identity key, with an explicit generation instead of the current time. The
    /// generation must be much higher than that of every earlier run, because a node increases its
    /// generation when it learns that it was declared dead.
    pub fn identity_in_life(mut self, key: SecretKey, generation: u64) -> Self {
        self.identity = KeySource::Key(key.into(), Some(generation));
        self
    }

    /// Sets the address to listen on. Port 0 selects a port that is free for both UDP and TCP.
    ///
    /// By default the node listens on `127.0.0.1:0`, or on `[::1]:0` if all its seeds are IPv6
    /// addresses on this machine. It listens on all addresses if a seed is on another machine, or
    /// if there are seed files, which may later contain such a seed.
    ///
    /// `[::]` is dual-stack, or IPv4 only on a system without IPv6. `0.0.0.0` means all IPv4
    /// addresses, and such a node cannot reach IPv6-only nodes.
    ///
    /// A [hidden](Self::hidden) node also listens on all addresses by default.
    pub fn listen(mut self, addr: SocketAddr) -> Self {
        self.listen = Some(addr);
        self
    }

    /// Sets the address that other nodes dial, if it differs from the listen address.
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
    pub fn advertise(mut self, addr: SocketAddr) -> Self {
        self.advertise = Some(addr);
        self
    }

    /// Uses an in-memory network instead of UDP. Seeds must be addresses on that network. The
    /// runtime directory and `MACULA_SEEDS` are not used.
    pub fn memory(mut self, network: MemoryNetwork, addr: SocketAddr) -> Self {
        self.memory = Some(network);
        self.listen = Some(addr);
        self.local_discovery = false;
        self
    }

    /// Adds a seed, through which the node joins:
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
    pub fn seed(mut self, seed: impl Into<String>) -> Self {
        self.seeds.push(seed.into());
        self
    }

    /// Adds the seeds in this file, one per line in the forms of [`seed`](Self::seed). A `#` starts
    /// a comment. The file may be at most 256 KiB, and a node may have at most 1024 seeds in total.
    ///
    /// Startup fails if the file cannot be read or a line is not a seed. After that, the file is
    /// reloaded every five seconds, so it may change while the node runs. If a reload finds it
    /// invalid, the previous seeds are kept and a warning is logged. Unless the
    /// [listen](Self::listen) address is configured, a node with a seed file listens on all
    /// addresses, regardless of what the file contains at startup.
    pub fn seed_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.seed_files.push(path.into());
        self
    }

    /// Sets whether the seeds in the environment variable `MACULA_SEEDS`, separated by commas or
    /// whitespace, are added at startup. The default is true.
    pub fn seeds_from_env(mut self, on: bool) -> Self {
        self.seeds_from_env = on;
        self
    }

    /// Sets whether nodes of the same realm, machine and user find each other without
    /// configuration. The default is true.
    pub fn local_discovery(mut self, on: bool) -> Self {
        self.local_discovery = on;
        self
    }

    /// Sets the directory for local discovery, overriding the user's default directory.
    pub fn runtime_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.runtime_dir = Some(dir.into());
        self
    }

    /// Sets how long `start` waits for the first peer. On timeout `start` returns, and the node
    /// keeps retrying. The default is 5 s.
    ///
    /// The first node of a cluster waits for the full timeout if it has seeds other than itself.
    pub fn join_timeout(mut self, timeout: Duration) -> Self {
        self.join_timeout = timeout;
        self
    }

    /// Sets how long a node that is one of its own seeds waits for the others. The default is 10 s,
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
    ///
    /// ```
    /// let node = macula::Mesh::builder("db-1").bootstrap_timeout(std::time::Duration::MAX);
    /// ```
    pub fn bootstrap_timeout(mut self, timeout: Duration) -> Self {
        self.bootstrap_timeout = Some(timeout);
        self
    }

    /// Adds a service that the node offers to the cluster.
    pub fn service(mut self, service: Service) -> Self {
        self.services.push(service);
        self
    }

    /// Sets the hash of the topology that this node uses to count quorums.
    pub fn topology(mut self, hash: [u8; 8]) -> Self {
        self.topology = Some(hash);
        self
    }

    /// Replaces the default limits.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets how other nodes reach this node. The default is [`Reach::Auto`], unless the node
    /// listens on loopback only or uses an in-memory network.
    pub fn reach(mut self, reach: Reach) -> Self {
        self.reach = Some(reach);
        self
    }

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
    pub fn relay(mut self, limits: RelayLimits) -> Self {
        self.relay = Some(limits);
        self
    }

    /// Makes this node a [relay](Self::relay) that also listens on TCP, for nodes in networks that
    /// block UDP. The port accepts TLS, and plain HTTP from an ingress that terminates TLS.
    ///
    /// Those nodes need no configuration: when a seed or relay does not respond over UDP, they try
    /// port 443 of its host, the seed's port, and the port that the relay announces. A relay
    /// accepts up to 4096 connections.
    ///
    /// Startup fails with [`StartError::BindTcp`] if the port is in use or not permitted.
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
    pub fn relay_tcp(mut self, addr: SocketAddr) -> Self {
        self.relay.get_or_insert_default();
        self.relay_tcp = Some(addr);
        self
    }

    /// Sets whether the node also accepts connections over TCP, at the number of its UDP port. The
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
    /// Startup fails with [`StartError::BindTcp`] if the port is in use or not permitted.
    ///
    /// ```
    /// let replica = macula::Mesh::builder("api").seed("nodes:9443").tcp_fallback(true);
    /// ```
    pub fn tcp_fallback(mut self, on: bool) -> Self {
        self.tcp_fallback = on;
        self
    }

    /// Sets whether calls with a busy, nearby peer may move from QUIC to TLS over TCP, which takes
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
    ///
    /// ```
    /// let quic_only = macula::Mesh::builder("api").tcp_links(false).unix_links(false);
    /// ```
    pub fn tcp_links(mut self, on: bool) -> Self {
        self.tcp_links = on;
        self
    }

    /// Sets whether calls with a busy peer on the same Linux machine may move to a Unix socket,
    /// like those on a [TCP link](Self::tcp_links). The default is true.
    ///
    /// **A Unix link is not encrypted.** It connects only processes of the same user, after both
    /// have proved that they are the ends of the authenticated QUIC connection.
    ///
    /// The processes must share a network namespace. Otherwise, or with `false`, they use a TCP
    /// link.
    pub fn unix_links(mut self, on: bool) -> Self {
        self.unix_links = on;
        self
    }

    /// Sets whether the node is hidden, which is meant for tools. The default is false.
    ///
    /// A hidden node observes and calls the cluster, but no node lists it, calls it, or logs its
    /// arrival and departure. It exposes no services, and creates neither a cluster secret nor a
    /// key file. It accepts no connections, and dials from the wildcard address, wherever its seeds
    /// are.
    pub fn hidden(mut self, on: bool) -> Self {
        self.hidden = on;
        self
    }

    /// Sets whether the node is a leaf that attaches to a hub. Not a stable API.
    #[doc(hidden)]
    pub fn via_hub(mut self, on: bool) -> Self {
        self.via_hub = on;
        self
    }

    /// Sets whether the node connects only to the members that it needs. The default is false: a
    /// full mesh, in which any two members must be able to reach each other.
    ///
    /// The node dials its seeds, its relays, the members that it calls, and those given to
    /// [`Mesh::keep_connected`]. Its idle traffic depends only on the number of these neighbours,
    /// which suits a hub with many spokes. The node still lists all members and their records, but
    /// learns of the failure of a member that is no neighbour up to a minute late, and may lack its
    /// [fact](Mesh::fact). A hidden node ignores this setting.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), macula::StartError> {
    /// let spoke = macula::Mesh::builder("spoke").seed("10.0.0.1:9443").partial_mesh(true);
    /// let spoke = spoke.start().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn partial_mesh(mut self, on: bool) -> Self {
        self.partial_mesh = on;
        self
    }

    /// Sets whether the realm's nodes on the same LAN discover each other by multicast DNS, without
    /// seeds. The default is false. If enabled, the node listens on all addresses unless the
    /// [listen](Self::listen) address is configured.
    #[cfg(feature = "lan")]
    pub fn lan(mut self, on: bool) -> Self {
        self.lan = on;
        self
    }

    /// Sets where the node runs its I/O. The default is the runtime that starts the node.
    pub fn io(mut self, io: Io) -> Self {
        self.io = io;
        self
    }

    /// Binds the socket, and joins the cluster if there is one.
    ///
    /// Resolves as soon as the node has found a peer or knows that there is none on this machine,
    /// and at the latest after [`join_timeout`](Self::join_timeout). In that case the node
    /// continues to dial its seeds.
    ///
    /// # Errors
    ///
    /// See [`StartError`]. Unresponsive seeds are not an error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future [aborts](Mesh::abort) the node.
    pub async fn start(self) -> Result<Mesh, StartError> {
        crate::start::start(self).await.map(|inner| Mesh(Arc::new(Opaque::new(inner))))
    }
}
