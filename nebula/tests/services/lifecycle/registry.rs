//! The lifetimes of values in a service and in the registry of its node.

use std::sync::Arc;

use nebula::registry::Registry;
use nebula::server::Extensions;
use nebula::{Node, Service};

use crate::services::fixture::{Notes, Plain, Site};

fn registry_of(node: &Node) -> Arc<Registry> {
    node.extensions().get().unwrap()
}

/// KV.2: a name stays registered until its guard is dropped, and other nodes do not see it.
#[tokio::test(start_paused = true)]
async fn name_in_the_extensions_of_a_service_is_released_when_it_stops() {
    let mut site = Site::new();
    let (here, there) = (site.node("here").await, site.node("there").await);
    let leader = |node| registry_of(node).get::<&str>("leader").map(|leader| *leader);

    for _ in 0..3 {
        let service = here.serve(Plain::new()).await.unwrap();
        service.extensions().insert(registry_of(&here).register("leader", "ada").unwrap());
        service.deactivate("for a test").await.unwrap();
        assert_eq!((leader(&here), leader(&there)), (Some("ada"), None));
        service.stop().await.unwrap();
        assert_eq!(leader(&here), None);
    }
}

/// Shutdown clears the extensions, so a node stored in its own registry is still dropped.
#[tokio::test(start_paused = true)]
async fn node_in_its_own_registry_is_dropped_after_the_shutdown() {
    let node = Site::new().node("alone").await;
    let witness = Arc::new(());
    let guard = registry_of(&node).register("self", (node.clone(), witness.clone())).unwrap();
    node.extensions().insert(guard);
    node.shutdown().await.unwrap();
    drop(node);
    assert_eq!(Arc::strong_count(&witness), 1);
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
