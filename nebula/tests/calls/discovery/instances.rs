//! The list of instances, their metadata, and waiting for services.

use std::time::SystemTime;

use nebula::Service;
use nebula::nodes::ServiceInstance;
use nebula::server::{DesiredState, ServiceState};
use nebula::testing::Cluster;
use tokio::time::Instant;

use crate::calls::discovery::fixture::{Lines, MS, SECOND, Store, ZERO, names};

/// DISC-1, DISC-4, DISC-6, DISC-8, DISC-12: events add and remove instances when a service starts,
/// pauses or stops, and when a node joins, leaves or crashes. DISC-7 requires remote instances to
/// be shuffled on each lookup. Here they are sorted by name, and the policy spreads the calls
/// instead.
#[tokio::test(start_paused = true)]
async fn instance_list_follows_services_and_nodes_that_start_and_stop() {
    let mut cluster = Cluster::new(1);
    let b = cluster.node("b").start().await;
    let a = cluster.node("a").start().await;
    cluster.settle().await;
    assert!(b.cluster().instances("Users").is_empty() && b.cluster().services().is_empty());

    let began = Instant::now();
    let of_a = a.serve(Service::new(Store::new("a"))).await.unwrap();
    b.wait_for_services(["Users"], SECOND).await.unwrap();
    assert!(began.elapsed() < 100 * MS, "DISC-1: {:?}", began.elapsed());
    assert_eq!(names(&b.cluster().instances("Users")), ["a"]);

    let _of_b = b.serve(Store::new("b")).await.unwrap();
    let _diary = b.serve(Lines::default()).await.unwrap();
    cluster.settle().await;
    assert_eq!(names(&b.cluster().instances("Users")), ["b", "a"], "DISC-6: local instance first");
    assert_eq!(names(&a.cluster().instances("Users")), ["a", "b"]);
    for _ in 0..10 {
        assert_eq!(names(&b.cluster().instances("Users")), ["b", "a"], "DISC-7");
    }
    assert_eq!(b.cluster().services(), ["Diary", "Users"], "DISC-8");
    assert_eq!(a.cluster().services(), ["Users"], "a non-global service is listed only locally");
    assert_eq!(names(&b.cluster().instances("Diary")), ["b"]);
    assert!(a.cluster().instances("Diary").is_empty());
    let instances = b.cluster().instances("Users");
    let serving =
        Vec::from_iter(instances.iter().filter_map(|instance| b.nodes().get(instance.node)));
    assert_eq!(serving.iter().map(|node| node.name()).collect::<Vec<_>>(), ["b", "a"]);
    assert!(serving[0].is_self() && !serving[1].is_self());

    let began = Instant::now();
    let late = cluster.node("late").start().await;
    late.wait_for_services(["Users"], SECOND).await.unwrap();
    assert!(began.elapsed() < SECOND, "DISC-12: {:?}", began.elapsed());
    assert_eq!(names(&late.cluster().instances("Users")), ["a", "b"]);

    of_a.pause("night").await.unwrap();
    cluster.settle().await;
    assert_eq!(names(&late.cluster().instances("Users")), ["b"]);
    assert_eq!(names(&a.cluster().instances("Users")), ["b"], "must not be listed locally either");
    of_a.activate("morning").await.unwrap();
    cluster.settle().await;
    assert_eq!(names(&late.cluster().instances("Users")), ["a", "b"]);
    of_a.stop().await.unwrap();
    cluster.settle().await;
    assert_eq!(names(&late.cluster().instances("Users")), ["b"]);
    assert_eq!(names(&a.cluster().instances("Users")), ["b"]);

    cluster.kill(&b);
    cluster.settle().await;
    assert!(late.cluster().instances("Users").is_empty(), "DISC-4");
    assert!(late.cluster().services().is_empty());

    let other = cluster.node("other").serve(Store::new("other")).start().await;
    cluster.settle().await;
    assert_eq!(names(&late.cluster().instances("Users")), ["other"]);
    cluster.shutdown(&other).await.unwrap();
    cluster.settle().await;
    assert!(late.cluster().instances("Users").is_empty(), "a departed node must not be listed");
}

/// Returns a local instance as remote nodes see it.
fn as_announced(mut here: ServiceInstance) -> ServiceInstance {
    (here.status, here.local) = (None, false);
    here
}

/// DISC-5, META-1 to META-3, META-5: the metadata of an instance, seen locally and remotely. The
/// plugins and the configuration that META-1 and META-4 require are available from the handle.
#[tokio::test(start_paused = true)]
async fn instance_has_the_same_metadata_on_all_nodes() {
    let mut cluster = Cluster::new(1);
    let db = cluster.node("db@h1").start().await;
    let web = cluster.node("web").start().await;
    let before = SystemTime::now();
    let service = db
        .serve(Service::new(Store::new("db")).version("1.4.0").metadata("zone", "eu-1"))
        .await
        .unwrap();
    cluster.settle().await;
    let there = web.cluster().instances("Users").remove(0);
    assert_eq!((there.service.as_str(), there.node), ("Users", db.id()));
    assert_eq!((there.node_name.as_str(), there.local), ("db@h1", false));
    assert_eq!(there.version, "1.4.0");
    assert_eq!(there.metadata, [("zone".to_owned(), "eu-1".to_owned())].into());
    assert_eq!((there.running(), there.status.is_none()), (ServiceState::Running, true));
    assert!(there.started <= SystemTime::now() && there.started + SECOND >= before);
    let methods: Vec<_> = there.methods.iter().map(|method| method.name.as_str()).collect();
    assert_eq!(methods, ["find", "put", "slow", "alone", "count", "fail", "whoami"]);
    assert_eq!(there.method("find").unwrap().key.to_string(), "7367000100000001");

    let here = service.info();
    let status = here.status.clone().unwrap();
    assert_eq!(
        (status.admin, status.running),
        (DesiredState::Active, ServiceState::Running),
        "META-5"
    );
    assert_eq!(&*status.reason, "start");
    assert!(status.since + SECOND >= before);
    // Except for the status, the local node reports the same as remote nodes.
    assert_eq!(as_announced(here.clone()), there);
    assert_eq!(db.cluster().instances("Users"), [here]);
    service.pause("night").await.unwrap();
    let paused = service.info();
    assert_eq!(
        (paused.running(), &*paused.status.unwrap().reason),
        (ServiceState::Paused, "night")
    );
    assert_eq!((paused.version.as_str(), paused.started), ("1.4.0", there.started));
}

/// META-2, META-3: default metadata. A service registered through the node builder has the same
/// metadata locally and remotely.
#[tokio::test(start_paused = true)]
async fn instance_without_metadata_has_defaults() {
    let mut cluster = Cluster::new(1);
    let db = cluster.node("db").serve(Store::new("db")).serve(Lines::default()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let there = web.cluster().instances("Users").remove(0);
    assert_eq!(there.version, "1.0.0", "the default is the contract's version");
    assert!(there.metadata.is_empty());
    let here = db.service("Users").unwrap().info();
    assert_eq!(as_announced(here), there);
    let diary = db.service("Diary").unwrap().info();
    assert!(diary.version.is_empty(), "META-3");
    assert!(
        web.cluster().instances("Diary").is_empty(),
        "META-2: only a `global` service is announced to other nodes"
    );
    assert!(web.cluster().instances("").is_empty() && web.cluster().instances("users").is_empty());
}

/// DISC-9: waiting for services. DISC-10, a default of ten tries, has no counterpart: there is a
/// timeout, and nothing is polled.
#[tokio::test(start_paused = true)]
async fn wait_for_services_returns_when_all_are_served_or_at_its_timeout() {
    let mut cluster = Cluster::new(1);
    let db = cluster.node("db").start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let none: [&str; 0] = [];
    web.wait_for_services(none, SECOND).await.unwrap();
    let began = Instant::now();
    let missing = web.wait_for_services(["Users", "Jobs"], 3 * SECOND).await.unwrap_err();
    assert_eq!((began.elapsed(), missing.waited), (3 * SECOND, 3 * SECOND));
    assert_eq!(missing.missing, ["Jobs", "Users"]);
    let began = Instant::now();
    let missing = web.wait_for_services(["Users"], ZERO).await.unwrap_err();
    assert_eq!((began.elapsed(), missing.missing.as_slice()), (ZERO, &["Users".into()][..]));
    assert!(missing.to_string().starts_with("no node serves `Users` after 0ns"), "{missing}");

    let waiting = web.clone();
    let waiting = tokio::spawn(async move {
        let began = Instant::now();
        waiting.wait_for_services(["Users"], std::time::Duration::MAX).await.unwrap();
        began.elapsed()
    });
    tokio::time::sleep(40 * SECOND).await;
    assert!(!waiting.is_finished());
    let service = db.serve(Store::new("db")).await.unwrap();
    let took = waiting.await.unwrap();
    assert!(took < 40 * SECOND + 100 * MS, "{took:?}");
    web.wait_for_services(["Users"], ZERO).await.unwrap();
    service.deactivate("move").await.unwrap();
    cluster.settle().await;
    assert!(web.wait_for_services(["Users"], ZERO).await.is_err());
    // A local-only service counts as available on its node.
    db.serve(Lines::default()).await.unwrap();
    db.wait_for_services(["Diary"], ZERO).await.unwrap();
}

/// A waiting caller receives an error immediately when its node stops.
#[tokio::test(start_paused = true)]
async fn wait_for_services_fails_when_the_local_node_stops() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("one").start().await;
    let waiting = node.clone();
    let waiting =
        tokio::spawn(async move { waiting.wait_for_services(["Users"], 3600 * SECOND).await });
    tokio::time::sleep(SECOND).await;
    let began = Instant::now();
    cluster.shutdown(&node).await.unwrap();
    let missing = waiting.await.unwrap().unwrap_err();
    assert_eq!((&missing.missing[..], missing.stopped), (&["Users".into()][..], true));
    assert!(began.elapsed() < 60 * SECOND, "{:?}", began.elapsed());
    assert!(missing.waited >= SECOND && missing.waited < 61 * SECOND, "{missing}");
    assert!(missing.to_string().ends_with("this node has been shut down"), "{missing}");
    let missing = node.wait_for_services(["Users"], SECOND).await.unwrap_err();
    assert_eq!((missing.waited, missing.stopped), (ZERO, true));
}

#[tokio::test(start_paused = true)]
async fn refreshed_node_knows_services_that_have_just_started() {
    let mut cluster = Cluster::new(8);
    let a = cluster.node("a").start().await;
    let b = cluster.node("b").start().await;
    cluster.settle().await;
    cluster.link(&a, &b).delay(20 * MS);
    b.serve(Service::new(Store::new("b"))).await.unwrap();
    assert!(a.cluster().instances("Users").is_empty());
    assert_eq!(a.cluster().refresh(SECOND).await, []);
    assert_eq!(names(&a.cluster().instances("Users")), ["b"]);
    cluster.partition(&[&a], &[&b]);
    let missing = a.cluster().refresh(SECOND).await;
    assert_eq!(missing.iter().map(|node| &*node.name).collect::<Vec<_>>(), ["b"]);
}
