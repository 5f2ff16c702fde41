//! The lifetimes of values in a service and in the registry of its node.

use nebula::registry::Registered;
use nebula::registry::Registry;
use nebula::server::Extensions;
use nebula::{Node, Service};

use crate::services::fixture::{Notes, Plain, Site, Sums, SumsClient};

fn registry_of(node: &Node) -> Registry {
    node.extensions().get::<Registry>().unwrap().as_ref().clone()
}

/// Counts its starts and its calls in a registry domain.
struct Counted(Registry);

impl Counted {
    fn new(registry: &Registry) -> Self {
        registry.domain("sums").put_new("lives", 0_i64);
        registry.domain("sums").increment("lives", 1).unwrap();
        Self(registry.clone())
    }
}

impl Sums for Counted {
    async fn add(&self, left: f64, right: f64) -> f64 {
        self.0.domain("sums").increment("calls", 1).unwrap();
        left + right
    }

    async fn divide(&self, _: f64, _: f64) -> Result<f64, String> {
        Err("not implemented".into())
    }

    async fn wait(&self) -> u32 {
        std::future::pending().await
    }

    async fn fail(&self) -> u32 {
        let _mine = self.0.register("of a call", ()).unwrap();
        panic!("on purpose")
    }

    async fn whoami(&self) -> nebula::nodes::NodeId {
        nebula::nodes::NodeId::from_bytes([0; 32])
    }
}

fn number(node: &Node, key: &str) -> Option<i64> {
    registry_of(node).domain("sums").get(key).map(|number| *number)
}

/// KV.2, KV.4: a name stays registered until its guard is dropped, and a domain lives as long as
/// the node. Neither is visible to other nodes.
#[tokio::test(start_paused = true)]
async fn registry_domain_outlives_its_services() {
    let mut site = Site::new();
    let (here, there) = (site.node("here").await, site.node("there").await);
    registry_of(&here).domain("sums").put("calls", 0_i64);

    for life in 1..=3 {
        let service = here.serve(Service::new(Counted::new(&registry_of(&here)))).await.unwrap();
        assert_eq!(number(&here, "lives"), Some(life));
        let leader: Registered<&str> = registry_of(&here).register("leader", "ada").unwrap();
        service.extensions().insert(leader);
        assert_eq!(registry_of(&here).get::<&str>("leader").as_deref(), Some(&"ada"));
        let sums = SumsClient::new(&here);
        sums.add(1.0, 2.0).await.unwrap();
        assert_eq!(number(&here, "calls"), Some(life));
        // A value held by a call is dropped with it, even if it panics.
        assert!(sums.fail().await.is_err());
        assert!(!registry_of(&here).contains("of a call"));

        service.deactivate("for a test").await.unwrap();
        assert!(registry_of(&here).contains("leader"));
        service.stop().await.unwrap();
        assert!(!registry_of(&here).contains("leader"), "life {life}");
    }

    assert!(!registry_of(&there).domain("sums").contains("lives"));
    let registry = registry_of(&here);
    here.shutdown().await.unwrap();
    assert!(!registry.domain("sums").contains("lives"));
    there.shutdown().await.unwrap();
}

/// Shutdown clears the registry, so a node stored in its own registry is still dropped.
#[tokio::test(start_paused = true)]
async fn node_in_its_own_registry_is_dropped_after_the_shutdown() {
    let node = Site::new().node("alone").await;
    let witness = std::sync::Arc::new(());
    registry_of(&node).domain("nodes").put("self", (node.clone(), witness.clone()));
    node.shutdown().await.unwrap();
    drop(node);
    assert_eq!(std::sync::Arc::strong_count(&witness), 1);
}

/// KV.1: extensions of a service survive a pause and a restart, and are dropped with the service.
#[tokio::test(start_paused = true)]
async fn extensions_live_as_long_as_the_service() {
    #[derive(Debug, PartialEq)]
    struct Hits(u32);
    let node = Site::new().node("alone").await;
    let service = node.serve(Service::new(Plain(Notes::default(), node.id()))).await.unwrap();
    let hits = |extensions: &Extensions| extensions.get::<Hits>().map(|hits| hits.0);

    assert_eq!(hits(service.extensions()), None);
    assert_eq!(service.extensions().get_or_insert_with(|| Hits(1)).0, 1);
    assert_eq!(service.extensions().get_or_insert_with(|| Hits(2)).0, 1);
    assert_eq!(service.extensions().insert(Hits(3)).as_deref(), Some(&Hits(1)));
    service.pause("for a test").await.unwrap();
    assert_eq!(hits(service.extensions()), Some(3));
    service.deactivate("for a test").await.unwrap();
    assert_eq!(hits(service.extensions()), Some(3));
    service.activate("for a test").await.unwrap();
    assert_eq!(service.extensions().remove::<Hits>().as_deref(), Some(&Hits(3)));
    assert_eq!(service.extensions().remove::<Hits>(), None);

    service.extensions().insert(Hits(4));
    service.stop().await.unwrap();
    assert_eq!(hits(service.extensions()), None);
    node.shutdown().await.unwrap();
}
