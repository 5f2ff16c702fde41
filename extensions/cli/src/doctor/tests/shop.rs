//! A shop in virtual time, with a fault for each of the [outages](super::postmortems).
//!
//! `web` calls `Checkout` on `shop`. That calls `Pricing` on `price`, which calls `Rates` on `rates`.
//! It then writes to a majority of `Ledger` on `db-1` to `db-3`, and invalidates three caches.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use futures_util::StreamExt as _;
use nebula::extend::diagnostics::IncidentKind;
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula::stream;
use nebula::testing::{Cluster, TestNode, TestNodeBuilder};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use test_support::TestCa;
use tokio::time::sleep;

use super::application::SECOND;
use super::quorums::repeat;

const MAX_BODY: usize = 256 << 10;

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Fault {
    #[default]
    None,
    HungReplica,
    NewVariant,
    NoConnection,
    WedgedBackend,
    CallBack,
    NewMethod,
    FullDisk,
    LargeReply,
    PoisonPill,
    FullDiskOfOneVote,
    BlockedThread,
    DescriptorLeak,
}

#[service(global, timeout = "2s", max_concurrent = 4)]
trait Checkout {
    #[api]
    async fn buy(&self) -> Result<(), Status>;
    #[api]
    async fn discount(&self);
}

#[service(global, max_concurrent = 8)]
pub(super) trait Pricing {
    #[api(idempotent)]
    async fn quote(&self) -> Result<String, Status>;
    #[api]
    async fn watch(&self) -> impl Stream<Item = ()>;
}

#[service(global, name = "Pricing")]
trait NewPricing {
    #[api(idempotent)]
    async fn offer(&self);
}

#[service(global, max_concurrent = 2)]
pub(super) trait Rates {
    #[api(idempotent)]
    async fn get(&self) -> Result<(), Status>;
    #[api(timeout = "600s")]
    async fn scan(&self);
}

#[service(global, timeout = "1s")]
trait Ledger {
    #[api(idempotent)]
    async fn write(&self) -> Result<(), Status>;
}

#[derive(Clone, Deserialize, Serialize)]
enum Stale {
    Item,
    Category,
}

#[service(global)]
trait Cache {
    #[api(idempotent)]
    async fn invalidate(&self, what: Stale);
}

mod old {
    use super::{App, Deserialize, Serialize, service};

    #[derive(Clone, Deserialize, Serialize)]
    pub(super) enum Stale {
        Item,
    }

    #[service(global)]
    pub(super) trait Cache {
        #[api(idempotent)]
        async fn invalidate(&self, what: Stale);
    }

    impl Cache for App {
        async fn invalidate(&self, _: Stale) {}
    }
}

#[derive(Clone)]
struct App {
    node: Node,
    fault: Arc<Mutex<Fault>>,
    quotes: Arc<AtomicU32>,
}

impl App {
    fn has(&self, fault: Fault) -> bool {
        *self.fault.lock() == fault
    }
}

impl Checkout for App {
    async fn buy(&self) -> Result<(), Status> {
        if self.has(Fault::NewMethod) {
            NewPricingClient::new(&self.node).offer().await?;
        }
        PricingClient::new(&self.node).quote().await?;
        let ledger = LedgerClient::new(&self.node);
        if self.has(Fault::FullDisk) {
            ledger.write().quorum(at_least(3)).await?;
        } else {
            ledger.write().quorum(majority()).await?;
        }
        let stale = if self.has(Fault::NewVariant) { Stale::Category } else { Stale::Item };
        let replies = CacheClient::new(&self.node).invalidate(stale).all().await?;
        replies
            .is_complete()
            .then_some(())
            .ok_or_else(|| Status::internal_error("a cache is stale"))
    }

    async fn discount(&self) {}
}

impl Pricing for App {
    async fn quote(&self) -> Result<String, Status> {
        let is_poisoned = self.quotes.fetch_add(1, Relaxed).is_multiple_of(3);
        assert!(!(is_poisoned && self.has(Fault::PoisonPill)), "negative quantity");
        // A test can neither block virtual time nor use up the descriptors that all tests share, so
        // the handler records the incident that its node would.
        if self.has(Fault::BlockedThread) {
            self.node.mesh().note_incident(IncidentKind::HeldThread, "Pricing.quote", "4000 ms");
            sleep(4 * SECOND).await;
        }
        if self.has(Fault::DescriptorLeak) {
            let error = "Too many open files (os error 24)";
            let detail = format!("cannot read `shop.cookie`: {error}; set MACULA_COOKIE");
            self.node.mesh().note_incident(IncidentKind::ReloadFailed, "cluster secret", &detail);
            return Err(Status::internal_error(error));
        }
        RatesClient::new(&self.node).get().await?;
        Ok("9".repeat(if self.has(Fault::LargeReply) { 2 * MAX_BODY } else { 1 }))
    }

    async fn watch(&self) -> impl Stream<Item = ()> {
        stream::iter(0..).then(|_| sleep(2 * SECOND))
    }
}

impl Rates for App {
    async fn get(&self) -> Result<(), Status> {
        sleep(SECOND / 100).await;
        let fault = *self.fault.lock();
        match fault {
            Fault::NoConnection => Err(Status::new("pool", 503, "no database connection")),
            Fault::WedgedBackend => pending().await,
            Fault::CallBack => Ok(CheckoutClient::new(&self.node).discount().await?),
            _ => Ok(()),
        }
    }

    async fn scan(&self) {
        sleep(500 * SECOND).await;
    }
}

impl Ledger for App {
    async fn write(&self) -> Result<(), Status> {
        let fault = *self.fault.lock();
        match (fault, self.node.name()) {
            (Fault::HungReplica, "db-2") => pending().await,
            (Fault::FullDisk | Fault::FullDiskOfOneVote, "db-2") => {
                Err(Status::new("disk", 507, "no space left on device"))
            }
            _ => Ok(()),
        }
    }
}

impl Cache for App {
    async fn invalidate(&self, _: Stale) {}
}

pub(super) struct Shop {
    pub(super) cluster: Cluster,
    nodes: Vec<TestNode>,
    fault: Arc<Mutex<Fault>>,
    /// Whether each purchase has succeeded, as `web` saw it.
    pub(super) purchases: Arc<Mutex<Vec<bool>>>,
    authority: Option<(TestCa, TempDir)>,
}

impl Shop {
    /// Starts the nodes, and four concurrent purchases per second.
    pub(super) async fn start(has_policy: bool) -> Self {
        let mut shop = Self {
            cluster: Cluster::new(1),
            nodes: Vec::new(),
            fault: Arc::default(),
            purchases: Arc::default(),
            authority: has_policy.then(|| (TestCa::new(), TempDir::new().unwrap())),
        };
        let names = "db-1 db-2 db-3 cache-1 cache-2 cache-3 rates price shop web operator";
        for name in names.split(' ') {
            shop.add(name).await;
        }
        shop.cluster.settle().await;
        for _ in 0..4 {
            let (checkout, purchases) =
                (CheckoutClient::new(shop.node("web")), shop.purchases.clone());
            repeat(SECOND, move || {
                let (checkout, purchases) = (checkout.clone(), purchases.clone());
                async move {
                    let has_succeeded = checkout.buy().await.is_ok();
                    purchases.lock().push(has_succeeded);
                }
            });
        }
        shop
    }

    pub(super) async fn add(&mut self, name: &str) {
        let (fault, quotes) = (self.fault.clone(), Arc::<AtomicU32>::default());
        let app = move |node: &Node| App {
            node: node.clone(),
            fault: fault.clone(),
            quotes: quotes.clone(),
        };
        let node = self.builder(name);
        let node = match name {
            "shop" => node.serve_with::<CheckoutClient, _>(app),
            "price" => node.serve_with::<PricingClient, _>(app),
            "rates" => node.serve_with::<RatesClient, _>(app),
            "cache-1" | "cache-3" => {
                node.with(|it| it.replicas(3)).serve_with::<CacheClient, _>(app)
            }
            "cache-2" => node.with(|it| it.replicas(3)).serve_with::<old::CacheClient, _>(app),
            "web" | "operator" | "report" => node,
            _ => node.with(|it| it.replicas(3)).serve_with::<LedgerClient, _>(app),
        };
        self.nodes.push(node.start().await);
    }

    fn builder(&mut self, name: &str) -> TestNodeBuilder {
        let mut limits = macula::Limits::default();
        limits.max_body = MAX_BODY;
        let node = self.cluster.node(name).with(|it| it.limits(limits));
        let Some((authority, dir)) = &self.authority else { return node };
        let dir = dir.path().join(name);
        authority.issue(&dir, &format!("testing/member/{name}"));
        std::fs::write(dir.join("policy.toml"), policy("shop")).unwrap();
        node.with(|it| it.certs(dir).allow_cookie(false))
    }

    pub(super) fn node(&self, name: &str) -> &TestNode {
        self.nodes.iter().find(|node| node.name() == name).unwrap()
    }

    pub(super) fn inject(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }

    /// Lets only the node of this name call `Pricing`.
    pub(super) fn grant_pricing_to(&self, name: &str) {
        let (_, dir) = self.authority.as_ref().unwrap();
        for node in &self.nodes {
            std::fs::write(dir.path().join(node.name()).join("policy.toml"), policy(name)).unwrap();
        }
    }
}

fn policy(caller: &str) -> String {
    format!(
        "mode = 'deny'\n[services.Pricing]\ncall = ['allow @{caller}', 'deny *']\n\
         [services.'*']\nserve = ['allow *']\ncall = ['allow *']\n"
    )
}
