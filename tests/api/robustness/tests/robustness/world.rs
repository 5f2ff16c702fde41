//! The cluster in which each row runs, and its services.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::Cookie;
use macula::rpc::admission::Gate;
use macula::rpc::{self, DeadlineBudget, Handler, HandlerFuture, Request};
use macula::{Mesh, Settings};
use nebula::extend::events::{ObserverGuard, OpaqueEvent, OpaqueEvents};
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::stream::{self, StreamExt as _};
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Children, NodeBuilder, Service, event};
use nebula_federation::{Bridge, BridgeBuilder};
use nebula_jobs::CurrentJob;
use nebula_voter::{RunningVoter, Voter};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
/// How long a stopped node may hold its port: QUIC drains an interrupted handshake for 3 s.
pub(crate) const PORT_RELEASE_TIME: Duration = Duration::from_millis(3500);
/// The wire id of the method of [`World::serve_untyped`].
const UNTYPED_METHOD: u64 = 7;

#[service(global)]
pub(crate) trait Shop {
    /// Takes `millis` milliseconds, and returns them.
    #[api(idempotent)]
    async fn work(&self, millis: u64) -> u64;
    /// Streams the numbers below `count`, one every 10 ms.
    #[api(idempotent)]
    async fn count(&self, count: u64) -> impl Stream<Item = u64>;
    #[api]
    async fn sum(&self, numbers: Incoming<u64>) -> u64;
    #[api]
    async fn extend(&self, cx: &Context, by: Duration) -> Result<Duration, String>;
    #[api(idempotent)]
    async fn snooze(&self, cx: &Context, delay: Duration);
    #[api(idempotent)]
    async fn fail(&self) -> Result<(), String>;
}

/// Each running handler holds a clone.
#[derive(Clone, Default)]
pub(crate) struct Store(Arc<()>);

impl Shop for Store {
    async fn work(&self, millis: u64) -> u64 {
        let _running = self.clone();
        sleep(ms(millis)).await;
        millis
    }

    async fn count(&self, count: u64) -> impl Stream<Item = u64> {
        let running = self.clone();
        stream::iter(0..count).then(move |number| {
            let _running = &running;
            async move {
                sleep(ms(10)).await;
                number
            }
        })
    }

    /// Drops a pending read every millisecond.
    async fn sum(&self, mut numbers: Incoming<u64>) -> u64 {
        let (_running, mut sum) = (self.clone(), 0);
        loop {
            if let Ok(Some(number)) = tokio::time::timeout(ms(1), numbers.next()).await {
                sum += number;
            }
            match tokio::time::timeout(ms(1), numbers.try_next()).await {
                Ok(Ok(Some(number))) => sum += number,
                Ok(_) => return sum,
                Err(_) => {}
            }
        }
    }

    async fn extend(&self, cx: &Context, by: Duration) -> Result<Duration, String> {
        cx.extend(by).map_err(|error| error.to_string())
    }

    async fn snooze(&self, cx: &Context, delay: Duration) {
        let job = CurrentJob::from_context(cx).unwrap();
        job.snooze(delay);
    }

    async fn fail(&self) -> Result<(), String> {
        Err("sold out".to_owned())
    }
}

#[service(global, keyed)]
pub(crate) trait Visits {
    #[api]
    async fn visit(&mut self) -> u64;
}

#[derive(Default)]
pub(crate) struct Page(u64);

impl Page {
    pub(crate) async fn tick(&mut self) {
        self.0 += 1;
    }
}

impl Visits for Page {
    async fn visit(&mut self) -> u64 {
        sleep(ms(10)).await;
        self.0 += 1;
        self.0
    }
}

pub(crate) fn pages() -> Service {
    Service::keyed(|_: String| async { nebula::Result::<_>::Ok(Page::default()) })
}

#[event]
#[derive(Debug, serde::Deserialize, serde::Serialize)]
pub(crate) struct Sold(pub(crate) u64);

/// A plugin whose hooks take 100 ms, with a task that runs while the plugin is started.
pub(crate) struct Slow;

#[nebula::plugin]
impl Plugin for Slow {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        sleep(ms(100)).await;
        Ok(Children::new().child("task", nebula::Restart::OnFailure, |stop| stop.cancelled_owned()))
    }

    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        sleep(ms(100)).await;
        Ok(())
    }
}

/// The node `db` serves [`Shop`], and the node `web` calls it.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) db: TestNode,
    pub(crate) web: TestNode,
    pub(crate) shop: ShopClient,
    store: Store,
    /// Further nodes, which are shut down at the end.
    nodes: Vec<Node>,
}

impl World {
    pub(crate) async fn start(mut cluster: Cluster) -> Self {
        cluster.everywhere().delay(ms(1));
        let store = Store::default();
        let db = cluster.node("db").serve(store.clone()).start().await;
        let web = cluster.node("web").start().await;
        web.wait_for_services(["Shop"], MINUTE).await.unwrap();
        Self { cluster, shop: ShopClient::new(&web), db, web, store, nodes: Vec::new() }
    }

    /// Publishes `Sold(1)` on `db`, and returns it as `events` observes it.
    pub(crate) async fn observe_sale(&self, events: &OpaqueEvents) -> (OpaqueEvent, ObserverGuard) {
        let (sender, mut batches) = tokio::sync::mpsc::unbounded_channel();
        let guard = events.observe(move |batch| drop(sender.send(batch.clone()))).await.unwrap();
        self.db.publish(Sold(1)).await.unwrap();
        loop {
            if let Some(event) = batches.recv().await.unwrap().events.pop() {
                return (event, guard);
            }
        }
    }

    /// Checks that the nodes are idle and can shut down, and that no port or task outlives them.
    pub(crate) async fn close(self) {
        let metrics = Handle::current().metrics();
        let parks = metrics.worker_park_count(0);
        sleep(SECOND).await;
        let parks = metrics.worker_park_count(0) - parks;
        assert!(parks < 900, "the idle nodes woke up {parks} times in a second");
        self.cluster.repair();
        for node in self.nodes.iter().chain([&*self.web, &*self.db]) {
            node.shutdown().await.unwrap();
        }
        let (network, addresses) =
            (self.cluster.network().clone(), [&self.web, &self.db].map(|node| node.local_addr()));
        drop(self);
        sleep(PORT_RELEASE_TIME).await;
        for address in addresses {
            let mut settings = Settings::new("successor");
            settings.trust.cookie = Some(Cookie::new(cookie("other")).unwrap());
            settings.memory = Some(network.clone());
            settings.listen = Some(address);
            let mesh = Mesh::start(settings, Vec::new()).await;
            mesh.expect("a stopped node holds its port").abort();
        }
        sleep(5 * MINUTE).await;
        assert_eq!(metrics.num_alive_tasks(), 0, "tasks outlive their nodes");
    }

    /// The number of handlers that are running on `db`.
    pub(crate) fn running(&self) -> usize {
        // The world and the service hold one clone each.
        Arc::strong_count(&self.store.0).saturating_sub(2)
    }

    /// Shuts `node` down at the end.
    pub(crate) fn keep(&mut self, node: impl Into<Node>) -> Node {
        let node = node.into();
        self.nodes.push(node.clone());
        node
    }

    /// A node with the address [`address(number)`](address), which joins the cluster.
    pub(crate) fn builder(&self, number: u8) -> NodeBuilder {
        self.lone_builder("testing", number).seed(self.db.local_addr().to_string())
    }

    /// A node of this realm, without seeds.
    pub(crate) fn lone_builder(&self, realm: &str, number: u8) -> NodeBuilder {
        let builder = Node::builder(format!("extra-{number}")).realm(realm).cookie(cookie(realm));
        builder.memory(self.cluster.network().clone(), address(number))
    }

    /// Like [`builder`](Self::builder), for a mesh.
    pub(crate) fn mesh_settings(&self, number: u8) -> Settings {
        let mut settings = Settings::new(format!("extra-{number}"));
        settings.realm = "testing".into();
        settings.trust.cookie = Some(Cookie::new(cookie("testing")).unwrap());
        settings.memory = Some(self.cluster.network().clone());
        settings.listen = Some(address(number));
        settings.seeds.push(self.db.local_addr().to_string());
        settings
    }

    /// A bridge of the cluster, at the addresses 1 and 2, that exports [`Shop`] and [`Sold`].
    pub(crate) fn bridge(&self) -> BridgeBuilder {
        let outer =
            self.lone_builder("world", 2).serve(Service::new(Store::default()).plugin(Slow));
        Bridge::builder("hq", self.builder(1), outer).export(["Shop"]).export_events(["Sold"])
    }

    /// Starts this node as a hub that serves [`Ping`], and a leaf that serves [`Till`].
    pub(crate) async fn fleet(&mut self, hub: NodeBuilder) -> nebula::Result<(Node, Node)> {
        let hub = hub.tag("nebula.hub").serve(Service::new(Tiny).open_to_leaves());
        let hub = self.keep(hub.start().await?);
        self.web.wait_for_services(["Ping"], MINUTE).await?;
        let leaf = self.keep(self.builder(2).serve(Device).start().await?);
        sleep(SECOND).await;
        Ok((hub, leaf))
    }

    /// Makes `db` the only voter.
    pub(crate) async fn voter(&self) -> RunningVoter {
        let voter = Voter::in_memory().start_on(&self.db).await.unwrap();
        voter.ready(MINUTE).await.unwrap();
        voter
    }

    /// Serves a method on `db` that never replies, and returns a request for it.
    pub(crate) fn serve_untyped(&self, gate: Arc<Gate>) -> Request {
        let method = rpc::Method::new("hang", UNTYPED_METHOD, [0; 8], gate);
        let service = rpc::Service::new("Untyped", [method], Arc::new(Hang));
        self.db.mesh().serve(service).unwrap();
        Request {
            method: UNTYPED_METHOD,
            key: [0; 8],
            body: bytes::Bytes::new(),
            headers: rpc::Headers::new(),
            term: DeadlineBudget::fixed(Instant::now() + SECOND),
            moved: None,
            sent: None,
            leave_if_silent: false,
            is_paced: false,
        }
    }
}

struct Hang;

impl Handler for Hang {
    fn handle(&self, call: rpc::Incoming) -> HandlerFuture {
        Box::pin(async move {
            let _call = call;
            std::future::pending().await
        })
    }
}

pub(crate) fn address(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 1, 0, number], 7000))
}

/// The realm `testing` has the cluster secret of [`Cluster`].
fn cookie(realm: &str) -> String {
    if realm == "testing" { "of a cluster in a test".to_owned() } else { format!("{realm:-<32}") }
}

/// Waits until the condition holds. Panics after a virtual minute.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + MINUTE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(ms(50)).await;
    }
}

#[service(global)]
pub(crate) trait Ping {
    #[api]
    async fn ping(&self);
}

/// A service that takes little space in the node's record.
pub(crate) struct Tiny;

impl Ping for Tiny {
    async fn ping(&self) {}
}

#[service(leaves)]
pub(crate) trait Till {
    /// Takes a second.
    #[api(idempotent)]
    async fn print(&self);
}

struct Device;

impl Till for Device {
    async fn print(&self) {
        sleep(SECOND).await;
    }
}
