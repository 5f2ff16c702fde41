//! The settings by which a node finds other nodes and connects to them.

use std::net::SocketAddr;
use std::path::PathBuf;

use macula::{Io, Limits, Reach, RelayLimits};

use super::NodeBuilder;

impl NodeBuilder {
    /// Listens on this UDP address. Port 0 picks a port that is free for both UDP and TCP.
    ///
    /// By default, a node listens on a free port of the loopback interface. It listens on all
    /// interfaces if it has a seed on another machine or a seed file, uses `lan`, or is hidden.
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.settings.mesh.listen = Some(address);
        self
    }

    /// Sets the address that other nodes connect to, if it differs from the listen address.
    ///
    /// By default, the address follows the machine's. After a change, calls work again within 5 s
    /// if some connected peer has kept its address.
    pub fn advertise(mut self, address: SocketAddr) -> Self {
        self.settings.mesh.advertise = Some(address);
        self
    }

    /// Sets how other nodes reach this node. Defaults to [`Reach::Auto`], unless the node listens
    /// only locally or uses an in-memory network.
    pub fn reach(mut self, reach: Reach) -> Self {
        self.settings.mesh.reach = Some(reach);
        self
    }

    /// Makes this node a relay for nodes behind NATs and firewalls. All nodes of the realm must be
    /// able to reach it at the address that it [advertises](Self::advertise).
    ///
    /// ```no_run
    /// use nebula::Node;
    /// use nebula::nodes::RelayLimits;
    ///
    /// # async fn start() -> nebula::Result<()> {
    /// let relay = Node::builder("relay")
    ///     .listen("0.0.0.0:9443".parse()?)
    ///     .advertise("203.0.113.7:9443".parse()?)
    ///     .relay(RelayLimits::default())
    ///     .start()
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn relay(mut self, limits: RelayLimits) -> Self {
        self.settings.mesh.relay = Some(limits);
        self
    }

    /// Makes this node a [relay](Self::relay) that also listens on TCP, for nodes in networks that
    /// block UDP. The port accepts TLS, and plain HTTP from an ingress that terminates TLS.
    ///
    /// Those nodes need no configuration: when a seed or a relay does not respond over UDP, they
    /// try port 443 of its host, the seed's port, and the port that the relay announces. Startup
    /// fails if the port is in use or not permitted.
    ///
    /// If you test the port with a browser, or the `curl` of Windows or macOS, expect it to reject
    /// the relay's Ed25519 key. That error still shows that the port is open.
    ///
    /// ```no_run
    /// use nebula::Node;
    ///
    /// # async fn start() -> nebula::Result<()> {
    /// let relay = Node::builder("relay")
    ///     .listen("0.0.0.0:9443".parse()?)
    ///     .advertise("203.0.113.7:9443".parse()?)
    ///     .relay_tcp("0.0.0.0:443".parse()?)
    ///     .start()
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn relay_tcp(mut self, addr: SocketAddr) -> Self {
        self.settings.mesh.relay.get_or_insert_default();
        self.settings.mesh.relay_tcp = Some(addr);
        self
    }

    /// Sets whether the node also accepts connections over TCP, at the number of its UDP port. If
    /// all nodes do, they form a cluster without UDP and without relays. Defaults to `false`.
    ///
    /// The node then opens no [TCP links](Self::tcp_links), and fails to start if the port is taken.
    /// [`macula::Settings::tcp_fallback`] has the details.
    ///
    /// Loopback addresses are never tunnelled, and the CLI needs no setting.
    ///
    /// ```
    /// let replica = nebula::Node::builder("api").seed("nodes:9443").tcp_fallback(true);
    /// ```
    pub fn tcp_fallback(mut self, on: bool) -> Self {
        self.settings.mesh.tcp_fallback = on;
        self
    }

    /// Sets whether calls with a busy, nearby node may move from QUIC to TLS over TCP, which takes
    /// less CPU time. Defaults to `true`.
    ///
    /// The link uses the number of the node's UDP port. If that TCP port is taken or blocked, or if
    /// the link breaks, calls continue on QUIC: none fails, runs twice or changes its order.
    ///
    /// ```
    /// let quic_only = nebula::Node::builder("api").tcp_links(false).unix_links(false);
    /// ```
    pub fn tcp_links(mut self, on: bool) -> Self {
        self.settings.mesh.tcp_links = on;
        self
    }

    /// Sets whether calls with a busy node on the same Linux machine may move to a Unix socket,
    /// like those on a [TCP link](Self::tcp_links). Defaults to `true`.
    ///
    /// **A Unix link is not encrypted.** It connects only processes of the same user, after both
    /// have proved that they are the ends of the authenticated QUIC connection.
    pub fn unix_links(mut self, on: bool) -> Self {
        self.settings.mesh.unix_links = on;
        self
    }

    /// Sets whether the node is hidden, as in Erlang. Intended for tools and scripts. Defaults to
    /// `false`.
    ///
    /// A hidden node sees the cluster and calls its services, but no other node lists it, calls it,
    /// or logs when it joins or leaves.
    ///
    /// A hidden node exposes no services, so it cannot publish or subscribe to events, or use
    /// shared state. Services see it as a caller with the name and tags of its
    /// [certificate](Self::certs), or else without any. It does not generate a cluster secret, so
    /// the realm must already have one.
    ///
    /// A hidden node's view of the cluster lags by up to a second.
    ///
    /// ```no_run
    /// # use nebula::Node;
    /// # async fn example() -> nebula::Result<()> {
    /// let tool = Node::builder("report").hidden(true).start().await?;
    /// println!("the cluster has {} nodes", tool.nodes().len());
    /// tool.shutdown().await
    /// # }
    /// ```
    pub fn hidden(mut self, on: bool) -> Self {
        self.settings.hidden = on;
        self
    }

    /// Sets whether the node is a leaf of a [fleet](crate::guide::fleets), which keeps one
    /// connection to a hub and knows no other node. Passing a `#[service(leaves)]` contract to
    /// [`serve`](Self::serve) also makes the node a leaf, so set this only for a device that just
    /// calls, or that serves later.
    ///
    /// Such a node is [hidden](Self::hidden), and can call only services that are
    /// [open to leaves](crate::Service::open_to_leaves).
    ///
    /// # Choosing a hub
    ///
    /// - A leaf dials each connection from a new UDP port, so that a load balancer can choose
    ///   another hub. Behind a load balancer, do not give [`listen`](Self::listen) a fixed port,
    ///   because all dials would then use it.
    /// - Every 10 to 20 minutes, a leaf asks another member whether its hub was revoked.
    /// - A hub sends its leaves elsewhere if it has never joined the cluster, or has lost another
    ///   hub and most members. A leaf that finds no other hub in 30 s stays, and retries with a
    ///   backoff of up to an hour.
    ///
    /// # Limits
    ///
    /// - A hub disconnects a leaf that sends over 100 control messages per second, such as changes
    ///   of its services.
    /// - A leaf caches the providers of a method for 30 s. Unless the method is `idempotent`, it
    ///   keeps calling an unresponsive one until that is declared dead, or the cache expires.
    /// - Hubs limit concurrent handshakes, and leaves back off with jitter, up to 30 s.
    /// - Timeouts grow after failed dials, so a leaf can attach even with a 3 s round trip and 2
    ///   kB/s. Large events stall below 256 B/s per subscription or published type.
    ///
    /// # Examples
    ///
    /// ```
    /// let sensor = nebula::Node::builder("sensor-7").seed("hubs.example.org").via_hub(true);
    /// ```
    pub fn via_hub(mut self, on: bool) -> Self {
        self.settings.via_hub = on;
        self
    }

    /// Sets whether the node connects only to the members that it needs: see
    /// [`Settings::partial_mesh`](macula::Settings::partial_mesh). Defaults to `false`.
    ///
    /// Bridges set this for their outer node. It saves nothing on a node that uses events, shared
    /// state or keyed services, because these contact every member.
    pub fn partial_mesh(mut self, on: bool) -> Self {
        self.settings.mesh.partial_mesh = on;
        self
    }

    /// Adds a seed, an address through which the node joins the cluster: `10.0.0.1:9443`,
    /// `[::1]:9443`, `host:port`, `host` or `name@host`. See
    /// [`Settings::seeds`](macula::Settings::seeds) for the meaning of each form.
    ///
    /// A connection through a load balancer moves to the seed's own address after 3 s.
    pub fn seed(mut self, address: impl Into<String>) -> Self {
        self.settings.mesh.seeds.push(address.into());
        self
    }

    /// Adds the seeds in this file, one per line; a `#` starts a comment. The file may change while
    /// the node runs: see [`Settings::seed_files`](macula::Settings::seed_files).
    pub fn seed_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.mesh.seed_files.push(path.into());
        self
    }

    /// Sets whether to add the seeds in the environment variable `MACULA_SEEDS`, separated by
    /// commas or white space. Defaults to `true`. A node on an in-memory network never reads the
    /// variable.
    pub fn seeds_from_env(mut self, on: bool) -> Self {
        self.settings.mesh.seeds_from_env = on;
        self
    }

    /// Sets whether nodes of the same realm, user and machine discover each other without seeds,
    /// through the runtime directory. Defaults to `true`.
    pub fn local_discovery(mut self, on: bool) -> Self {
        self.settings.mesh.local_discovery = on;
        self
    }

    /// Sets the directory through which nodes on this machine find each other, instead of the
    /// default directory of the user.
    pub fn runtime_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.mesh.runtime_dir = Some(dir.into());
        self
    }

    /// Runs the node on an in-memory network at this address: with QUIC and TLS as usual, but
    /// without sockets. Seeds are addresses on that network.
    #[cfg(feature = "testing")]
    pub fn memory(mut self, network: macula::MemoryNetwork, addr: SocketAddr) -> Self {
        self.settings.mesh.memory = Some(network);
        self.settings.memory = Some(addr);
        self
    }

    /// Sets whether nodes of the realm on one LAN discover each other without seeds, by multicast
    /// DNS. Defaults to `false`. If enabled, the node listens on all addresses unless
    /// [`listen`](Self::listen) sets one.
    ///
    /// This needs the feature `lan`, and UDP port 5353.
    #[cfg(feature = "lan")]
    pub fn lan(mut self, on: bool) -> Self {
        self.settings.mesh.lan = on;
        self
    }

    /// Sets the node's size, count and time limits.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.settings.mesh.limits = limits;
        self
    }

    /// Sets where the node's I/O runs: on the runtime that starts the node (the default), or on a
    /// dedicated thread.
    pub fn io(mut self, io: Io) -> Self {
        self.settings.mesh.io = io;
        self
    }
}
