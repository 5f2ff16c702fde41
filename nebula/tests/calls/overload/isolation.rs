//! Under overload, load is shed from heavy callers, heavy methods and low-priority calls first.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use nebula::call::Stragglers;
use nebula::prelude::*;
use nebula::testing::{ms, run};
use nebula::{Priority, Service};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::fixture::*;

const SMALL: Shape = Shape { pool: 8, millis: 400, varies: true };

#[test]
fn quiet_caller_and_cheap_method_succeed_beside_five_times_the_capacity() {
    run(1, async |mut cluster| {
        let (nodes, _, web) = start(&mut cluster, 1, SMALL).await;
        let (heavy, quiet) = (StoreClient::new(&nodes[0]), StoreClient::new(&web));
        let pings = offer(3, 10.0, 60.0, || {
            let heavy = heavy.clone();
            async move { heavy.ping().await.is_ok() }
        });
        let (_, quiet, pings) = tokio::join!(
            offer(1, SMALL.capacity() * 5.0, 60.0, || query(&heavy)),
            offer(2, SMALL.capacity() * 0.15, 60.0, || query(&quiet)),
            pings,
        );
        assert!(quiet.success_rate(20.0) >= 0.99, "{}", quiet.success_rate(20.0));
        assert_eq!(pings.success_rate(0.0), 1.0);
    });
}

#[service(global, max_concurrent = 8)]
trait Limited {
    #[api]
    async fn export(&self);
    #[api(timeout = "1s")]
    async fn ping(&self);
}

struct Exporter;

impl Limited for Exporter {
    async fn export(&self) {
        sleep(ms(400)).await;
    }

    async fn ping(&self) {}
}

#[test]
fn fixed_limit_sheds_the_heavy_caller_and_the_heavy_method() {
    for is_ping in [false, true] {
        run(1, async |mut cluster| {
            let node = cluster.node("db").serve(Exporter).start().await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let call = |node: &Node, is_ping: bool| {
                let client = LimitedClient::new(node);
                async move { if is_ping { client.ping().await } else { client.export().await }.is_ok() }
            };
            let (_, light) = tokio::join!(
                offer(1, 100.0, 60.0, || call(&node, false)),
                offer(2, 3.0, 60.0, || call(if is_ping { &node } else { &web }, is_ping)),
            );
            assert!(light.success_rate(5.0) >= 0.99, "{is_ping}: {}", light.success_rate(5.0));
        });
    }
}

#[test]
fn quiet_tenant_succeeds_beside_a_noisy_tenant_of_the_same_node() {
    // The adaptive limit with local calls, and a fixed limit with remote calls.
    for (is_fixed, seconds) in [(false, 40.0), (true, 25.0)] {
        run(1, async |mut cluster| {
            let node = cluster.node("db").start().await;
            for service in [Service::new(Database::new(SMALL)), Service::new(Exporter)] {
                node.serve(service.fair_by_header("tenant")).await.unwrap();
            }
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let call = |tenant: &'static str| {
                let (store, limited) = (StoreClient::new(&node), LimitedClient::new(&web));
                async move {
                    if is_fixed {
                        limited.export().header("tenant", tenant).await.is_ok()
                    } else {
                        store.query().header("tenant", tenant).await.is_ok()
                    }
                }
            };
            let (noisy, quiet) = tokio::join!(
                offer(1, 60.0, seconds, || call("noisy")),
                offer(2, 3.0, seconds, || call("quiet")),
            );
            let rates = [noisy, quiet].map(|calls| calls.success_rate(seconds - 15.0));
            assert!(rates[0] < 0.5 && rates[1] >= 0.99, "fixed: {is_fixed}: {rates:?}");
        });
    }
}

#[test]
fn invalid_fairness_header_fails_the_start() {
    run(1, async |mut cluster| {
        let node = cluster.node("db").start().await;
        let error = node.serve(Service::new(Exporter).fair_by_header("Tenant")).await.unwrap_err();
        assert!(error.to_string().contains("cannot shed load by the header \"Tenant\""), "{error}");
    });
}

#[test]
fn hung_method_leaves_slots_of_its_service_and_of_its_connection() {
    for (is_local, hung) in [(true, 2100), (false, 100)] {
        run(1, async |mut cluster| {
            let database = Database::new(SMALL);
            database.set_fault(Some(Fault::Hung));
            let node = cluster.node("db").with(|node| {
                let mut limits = nebula::Limits::default();
                limits.max_calls_per_peer = 64;
                node.limits(limits)
            });
            let node = node.serve(database).start().await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let store = StoreClient::new(if is_local { &node } else { &web });
            let _hung = JoinSet::from_iter((0..hung).map(|_| query(&store)));
            sleep(ms(1000)).await;
            assert_matches!(store.query().await, Err(CallError::Overloaded { .. }));
            store.ping().await.unwrap();
        });
    }
}

#[test]
fn low_priority_is_shed_first() {
    run(1, async |mut cluster| {
        let (nodes, _, _web) = start(&mut cluster, 1, SMALL).await;
        let normal = StoreClient::new(&nodes[0]);
        let low = normal.with(|options| options.priority(Priority::Low));
        let (low, normal) = tokio::join!(
            offer(1, SMALL.capacity() * 2.0, 60.0, || query(&low)),
            offer(2, SMALL.capacity() * 0.3, 60.0, || query(&normal)),
        );
        let rates = [low.success_rate(25.0), normal.success_rate(25.0)];
        assert!(rates[0] < 0.4 && rates[1] >= 0.99, "{rates:?}");
    });
}

#[service(global)]
trait Chain {
    /// Returns the priority at each hop.
    #[api]
    async fn priorities(&self, cx: &Context, hops: u8) -> Vec<String>;
}

struct Hop(std::sync::OnceLock<ChainClient>);

impl Chain for Hop {
    async fn priorities(&self, cx: &Context, hops: u8) -> Vec<String> {
        let (next, own) = (self.0.get().unwrap(), cx.priority().to_string());
        if hops > 0 {
            return [vec![own], next.priorities(hops - 1).await.unwrap()].concat();
        }
        vec![own]
    }
}

#[test]
fn nested_calls_inherit_the_priority() {
    run(1, async |mut cluster| {
        let hops = [(); 2].map(|()| Arc::new(Hop(std::sync::OnceLock::new())));
        let a = cluster.node("a").tag("a").serve(hops[0].clone()).start().await;
        let b = cluster.node("b").tag("b").serve(hops[1].clone()).start().await;
        cluster.settle().await;
        hops[0].0.set(ChainClient::new(&a).with(|it| it.on(sel!(&b)))).unwrap();
        hops[1].0.set(ChainClient::new(&b)).unwrap();
        let chain = ChainClient::new(&a);
        assert_eq!(chain.priorities(2).await.unwrap(), ["normal"; 3]);
        assert_eq!(chain.priorities(2).priority(Priority::High).await.unwrap(), ["high"; 3]);
        let low = chain.with(|options| options.priority(Priority::Low));
        assert_eq!(low.priorities(1).await.unwrap(), ["low"; 2]);
        assert_eq!(low.priorities(1).priority(Priority::Normal).await.unwrap(), ["normal"; 2]);
    });
}

#[service(global)]
trait Replica {
    #[api(idempotent)]
    async fn write(&self);
}

struct Disk(u64, AtomicUsize);

impl Replica for Disk {
    async fn write(&self) {
        sleep(ms(self.0)).await;
        self.1.fetch_add(1, SeqCst);
    }
}

#[test]
fn quorum_lets_idempotent_stragglers_finish_and_first_cancels_them() {
    run(1, async |mut cluster| {
        let disks = [4, 20, 60].map(|millis| Arc::new(Disk(millis, AtomicUsize::new(0))));
        for disk in &disks {
            cluster.node(format!("replica-{}", disk.0)).serve(disk.clone()).start().await;
        }
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let replicas = ReplicaClient::new(&web);
        let writes = async || {
            sleep(ms(100)).await;
            disks.each_ref().map(|disk| disk.1.swap(0, SeqCst))
        };
        replicas.write().quorum(at_least(2)).await.unwrap();
        assert_eq!(writes().await, [1, 1, 1]);
        replicas.write().stragglers(Stragglers::Cancel).quorum(at_least(2)).await.unwrap();
        assert_eq!(writes().await, [1, 1, 0]);
        replicas.write().first().await.unwrap();
        assert_eq!(writes().await, [1, 0, 0]);
    });
}

#[service(global)]
trait Mailer {
    /// Stores a call of `send`, and runs it.
    #[api]
    async fn enqueue(&self, is_urgent: bool);
    #[api(idempotent)]
    async fn send(&self, cx: &Context);
}

#[derive(Default)]
struct Outbox {
    node: std::sync::OnceLock<Node>,
    sent: std::sync::Mutex<Vec<Priority>>,
}

impl Mailer for Outbox {
    async fn enqueue(&self, is_urgent: bool) {
        let node = self.node.get().unwrap();
        let mailer = MailerClient::new(node);
        let call = if is_urgent { mailer.send().priority(Priority::Normal) } else { mailer.send() };
        let stored = nebula::call::StoredCall::try_from(call).unwrap();
        stored.make(node, ms(1000)).await.unwrap();
    }

    async fn send(&self, cx: &Context) {
        self.sent.lock().unwrap().push(cx.priority());
    }
}

#[test]
fn stored_call_has_low_priority_unless_it_sets_another() {
    run(1, async |mut cluster| {
        let outbox = Arc::new(Outbox::default());
        let node = cluster.node("mail").serve(outbox.clone()).start().await;
        let mailer = MailerClient::new(outbox.node.get_or_init(|| Node::clone(&node)));
        for is_urgent in [false, true] {
            mailer.enqueue(is_urgent).priority(Priority::High).await.unwrap();
        }
        assert_eq!(*outbox.sent.lock().unwrap(), [Priority::Low, Priority::Normal]);
    });
}
