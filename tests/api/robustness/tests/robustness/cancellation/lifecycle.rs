//! Starting, changing and stopping nodes, services, bridges and the gateway.

use nebula::plugin::{Host, Plugin};
use nebula::plugins::Timeout;
use nebula::server::ServiceState;
use nebula::testing::{TestRealm, ms};
use nebula::{Children, Node, Service, ServiceHandle};
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::{Case, Cut, row};
use crate::world::{
    MINUTE, PORT_RELEASE_TIME, PingClient, SECOND, ShopClient, Slow, Store, Tiny, World, until,
};

/// A plugin whose start hook never returns.
struct Stuck;

#[nebula::plugin]
impl Plugin for Stuck {
    async fn start(&self, _: &Host) -> nebula::Result<Children> {
        std::future::pending().await
    }
}

fn slow_service() -> Service {
    Service::new(Store::default()).name("slow").plugin(Slow)
}

/// Waits until only `db` and `web` are left, and checks that the addresses 1 and 2 are free.
async fn assert_stopped(w: &World) {
    sleep(PORT_RELEASE_TIME).await;
    until("the node has left", || w.db.nodes().len() == 2).await;
    for number in [1, 2] {
        w.lone_builder("other", number).start().await.unwrap().shutdown().await.unwrap();
    }
}

/// Drops a change of a service, and waits for its effect.
async fn completes<T>(
    cut: &Cut,
    change: impl Future<Output = T>,
    what: &str,
    has_effect: impl Fn() -> bool,
) {
    assert!(!has_effect(), "already before the change: {what}");
    cut.run(change).await;
    until(what, has_effect).await;
}

fn limit_ms(service: &ServiceHandle) -> Option<u64> {
    Some(service.plugin_config::<nebula::plugins::TimeoutConfig>("timeout")?.limit_ms)
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Mesh::start", async |w, cut| {
            if let Some(mesh) = cut.run(macula::Mesh::start(w.mesh_settings(1), Vec::new())).await {
                mesh.unwrap().shutdown(SECOND).await;
            }
            assert_stopped(w).await;
        }),
        row("Mesh::shutdown", async |w, cut| {
            let mesh = macula::Mesh::start(w.mesh_settings(1), Vec::new()).await.unwrap();
            cut.run(mesh.shutdown(SECOND)).await;
            drop(mesh);
            assert_stopped(w).await;
        }),
        row("NodeBuilder::start", async |w, cut| {
            // Without seeds, the first polls reach the start of the services.
            for builder in [w.builder(1), w.lone_builder("other", 2)] {
                if let Some(node) = cut.run(builder.serve(slow_service()).start()).await {
                    node.unwrap().shutdown().await.unwrap();
                }
            }
            assert_stopped(w).await;
        }),
        row("NodeBuilder::start", async |w, cut| {
            let stuck = Service::new(Store::default()).name("stuck").plugin(Stuck);
            let builder = w.builder(1).serve(Tiny).serve(stuck.start_limit(20 * SECOND));
            assert!(cut.run(builder.start()).await.is_none());
            sleep(SECOND).await;
            PingClient::new(&w.web).ping().no_wait().await.unwrap_err();
            // The hook is not interrupted, so the port is held until the start limit.
            sleep(20 * SECOND).await;
            assert_stopped(w).await;
        }),
        row("Node::shutdown", async |w, cut| {
            let node = w.builder(1).serve(slow_service()).start().await.unwrap();
            cut.run(node.shutdown()).await;
            drop(node);
            assert_stopped(w).await;
        }),
        row("Node::run_until_signal Bridge::run_until_signal", async |w, cut| {
            cut.run(w.db.run_until_signal()).await;
            w.shop.work(1).await.unwrap();
            let bridge = w.bridge().start().await.unwrap();
            bridge.inner().mesh().drain();
            sleep(2 * SECOND).await;
            cut.run(bridge.run_until_signal()).await;
            drop(bridge);
            assert_stopped(w).await;
        }),
        row("BridgeBuilder::start", async |w, cut| {
            if let Some(bridge) = cut.run(w.bridge().start()).await {
                bridge.unwrap().shutdown().await.unwrap();
            }
            assert_stopped(w).await;
        }),
        row("Bridge::shutdown", async |w, cut| {
            let bridge = w.bridge().start().await.unwrap();
            cut.run(bridge.shutdown()).await;
            drop(bridge);
            assert_stopped(w).await;
        }),
        row(
            "TestNodeBuilder::start TestNodeBuilder::try_start Cluster::restart \
             Cluster::restart_as_new Cluster::shutdown",
            async |w, cut| {
                let mut builder = |name| w.cluster.node(name).serve_fresh(slow_service);
                let [first, second, third] = ["a", "b", "c"].map(&mut builder);
                let node = third.start().await;
                cut.run(w.cluster.shutdown(&node)).await;
                assert_stopped(w).await;
                let started = [
                    cut.run(first.start()).await,
                    cut.run(second.try_start()).await.map(Result::unwrap),
                    cut.run(w.cluster.restart(&node)).await,
                ];
                for node in started.iter().flatten() {
                    w.cluster.shutdown(node).await.unwrap();
                }
                sleep(PORT_RELEASE_TIME).await;
                cut.run(w.cluster.restart_as_new(&node)).await;
                w.cluster.shutdown(&node).await.unwrap();
                assert_stopped(w).await;
            },
        ),
        row("Node::serve", async |w, cut| {
            cut.run(w.db.serve(slow_service())).await;
            ShopClient::named(&w.web, "slow").unwrap().work(1).wait_for_provider().await.unwrap();
        }),
        row(
            "ServiceHandle::readiness ServiceHandle::activate \
             ServiceHandle::pause ServiceHandle::deactivate ServiceHandle::drain ServiceHandle::stop",
            async |w, cut| {
                let service = w.db.serve(slow_service()).await.unwrap();
                let is = |state| service.running() == state;
                cut.run(service.readiness()).await;
                completes(&cut, service.pause("test"), "it is paused", || is(ServiceState::Paused))
                    .await;
                let deactivate = service.deactivate("test");
                completes(&cut, deactivate, "it has stopped", || is(ServiceState::Stopped)).await;
                completes(&cut, service.activate("test"), "it runs", || service.accepts_calls())
                    .await;
                completes(&cut, service.drain(SECOND), "it drains", || !service.accepts_calls())
                    .await;
                let activate = service.activate("test");
                completes(&cut, activate, "it runs again", || service.accepts_calls()).await;
                completes(&cut, service.stop(), "it is gone", || w.db.service("slow").is_none())
                    .await;
            },
        ),
        row(
            "ServiceHandle::add_plugin ServiceHandle::add_plugin_with ServiceHandle::remove_plugin \
             ServiceHandle::replace_plugin ServiceHandle::restart_plugin ServiceHandle::reconfigure \
             ServiceHandle::reset_config",
            async |w, cut| {
                let service = w.db.service("Shop").unwrap();
                let has = |count| service.plugins().len() == count;
                let is = |limit| limit_ms(&service) == Some(limit);
                completes(&cut, service.add_plugin(Slow), "it is added", || has(1)).await;
                cut.run(service.restart_plugin("Slow")).await;
                cut.run(service.replace_plugin(Slow)).await;
                let add = service.add_plugin_with(Timeout::new(MINUTE), "limit_ms = 500");
                completes(&cut, add, "it is configured", || is(500)).await;
                let patch = service.reconfigure("plugins.timeout.limit_ms = 700");
                completes(&cut, patch, "it is reconfigured", || is(700)).await;
                completes(&cut, service.reset_config(), "it is reset", || is(500)).await;
                completes(&cut, service.remove_plugin("Slow"), "it is removed", || has(1)).await;
                w.shop.work(1).wait_for_provider().await.unwrap();
            },
        ),
        row("Watched::changed", async |w, cut| {
            #[derive(serde::Deserialize, serde::Serialize, PartialEq)]
            struct Settings {
                size: u8,
            }
            let service = Service::new(Tiny).name("watched").config(Settings { size: 1 });
            let service = w.db.serve(service).await.unwrap();
            let mut settings = service.watch_config::<Settings>().unwrap();

            let change = async {
                sleep(SECOND).await;
                service.reconfigure("size = 2").await.unwrap();
            };
            let ((), changed) = tokio::join!(change, cut.next(async || settings.changed().await));
            assert_eq!(changed.unwrap().size, 2);
        }),
        row("ClusterHandle::drain ClusterHandle::resume", async |w, cut| {
            // At full size, more services than one poll has the budget to change.
            for number in 0..test_support::by_profile(5, 150, 150) {
                let service = Service::new(Tiny).name(format!("tiny-{number}"));
                w.db.serve(service).await.unwrap();
            }
            let is_consistent = || {
                let services = w.db.local_services();
                services.iter().all(|service| service.accepts_calls() != w.db.is_drained())
            };
            for node in [&w.db, &w.web] {
                cut.run(node.cluster().drain(w.db.id(), SECOND)).await;
                sleep(SECOND).await;
                assert!(is_consistent(), "partly drained");
                cut.run(node.cluster().resume(w.db.id())).await;
                sleep(SECOND).await;
                assert!(is_consistent(), "partly resumed");
            }
        }),
        row("Serve", async |_, cut| {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let _client = std::net::TcpStream::connect(address).unwrap();
            // The world checks that the task of the open connection is gone.
            cut.run(nebula_gateway::serve(listener, axum::Router::new(), sleep(SECOND))).await;
        }),
    ]
}

#[tokio::test]
async fn node_releases_its_port_and_key_after_its_start_was_dropped() {
    let (realm, dir) = (TestRealm::new(), tempfile::tempdir().unwrap());
    let builder = || realm.node("db").identity(dir.path().join("key"));
    let (sender, address) = tokio::sync::oneshot::channel();
    let service = Service::build::<ShopClient, _>(|host| {
        sender.send(host.node().as_ref().map(Node::local_addr)).unwrap();
        Store::default()
    });
    let address = tokio::select! {
        biased;
        address = address => address.unwrap().unwrap(),
        _ = builder().serve(service.plugin(Slow)).start() => panic!("the start hook was skipped"),
    };
    let restarted = tokio::time::timeout(MINUTE, async {
        loop {
            match builder().listen(address).start().await {
                Ok(node) => return node,
                Err(_) => sleep(ms(20)).await,
            }
        }
    });
    restarted.await.unwrap().shutdown().await.unwrap();
}
