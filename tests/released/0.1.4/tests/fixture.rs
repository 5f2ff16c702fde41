//! Replicas in a simulated cluster, and probes that run under each behaviour version.

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use nebula::BehaviorVersion::{V0_1_2, V0_1_3, V0_1_4};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, run};
use nebula::{NodeBuilder, Share};
use released_70dcba00::{CatalogClient, Replica};
use tower_service::Service as _;

/// Runs the probe without a version, and under 0.1.2, 0.1.3 and 0.1.4. The first two must agree.
#[track_caller]
pub fn assert_by_version<T: PartialEq + std::fmt::Debug>(
    [old, middle, new]: [T; 3],
    probe: impl AsyncFn(Cluster) -> T,
) {
    assert_eq!(run(1, async |cluster| probe(cluster).await), old, "without a version");
    for (version, expected) in [(V0_1_2, old), (V0_1_3, middle), (V0_1_4, new)] {
        let found = run(1, async |mut cluster| {
            cluster.behavior_version(version);
            probe(cluster).await
        });
        assert_eq!(found, expected, "under {version}");
    }
}

/// Runs a simulation whose nodes have the version 0.1.4.
pub fn run_0_1_4(test: impl AsyncFnOnce(Cluster)) {
    run(1, async |mut cluster| {
        cluster.behavior_version(V0_1_4);
        test(cluster).await;
    });
}

/// Starts replicas of `Catalog`. Each has the tag `db`, and the first letter of its name as a tag.
pub async fn start_replicas(
    cluster: &mut Cluster,
    names: &[&str],
    configure: impl Fn(NodeBuilder) -> NodeBuilder,
) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for name in names {
        let node = cluster.node(*name).tags(["db", &name[..1]]).with(&configure);
        nodes.push(node.serve(Replica(name.to_string())).start().await);
    }
    cluster.settle().await;
    nodes
}

/// Clients with each option that a stored call keeps, and the file that has a call of each.
pub fn routed_clients(node: &Node) -> Vec<(String, CatalogClient)> {
    let catalog = CatalogClient::new(node);
    let mut clients = vec![("calls/prefer.cbor".into(), catalog.with(|it| it.prefer(sel!(&c))))];
    for key in 0..4 {
        let share = Share::new(sel!(&b), 0.5).unwrap();
        let shared = catalog.with(|it| it.share(share).share_key(key));
        let sticky = catalog.with(|it| it.policy(Policy::sticky(key)));
        clients.push((format!("calls/share-{key}.cbor"), shared));
        clients.push((format!("calls/sticky-{key}.cbor"), sticky));
    }
    clients
}

pub async fn get(mut router: Router, path: &str, headers: &[(&str, &str)]) -> Response<Body> {
    let request = headers.iter().fold(Request::get(path), |it, (key, text)| it.header(*key, *text));
    router.call(request.body(Body::empty()).unwrap()).await.unwrap()
}
