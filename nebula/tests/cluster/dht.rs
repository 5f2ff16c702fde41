//! The distributed hash table, on in-memory clusters.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use macula::{IncidentKind, Limits};
use nebula::dht::{DhtError, Publication, Record};
use nebula::prelude::*;
use nebula::testing::{self, Cluster, TestNode};
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);
const KEYS_PER_NODE: usize = 12;

#[service(global)]
trait Files {
    #[api(idempotent)]
    async fn host(&self) -> String;
}

struct Disk(String);

impl Files for Disk {
    async fn host(&self) -> String {
        self.0.clone()
    }
}

async fn start<const N: usize>(cluster: &mut Cluster, prefix: &str) -> [TestNode; N] {
    let mut nodes = Vec::new();
    for name in (0..N).map(|n| format!("{prefix}{n}")) {
        nodes.push(cluster.node(&name).serve(Disk(name)).start().await);
    }
    cluster.settle().await;
    nodes.try_into().unwrap()
}

fn keys(nodes: &[TestNode]) -> impl Iterator<Item = (&TestNode, String)> {
    nodes.iter().flat_map(|it| (0..KEYS_PER_NODE).map(move |n| (it, format!("{}/{n}", it.name()))))
}

async fn publish_keys(nodes: &[TestNode]) -> Vec<Publication> {
    let publications = keys(nodes).map(|(node, key)| node.dht().publish(key).unwrap()).collect();
    for node in nodes {
        node.dht().flush().await.unwrap();
    }
    publications
}

async fn names(node: &Node, key: &str) -> Vec<String> {
    let providers = node.dht().lookup_fresh(key).await.unwrap();
    let mut names = Vec::from_iter(providers.iter().map(|provider| provider.name.clone()));
    names.sort();
    names
}

async fn assert_found(from: &Node, publishers: &[TestNode]) {
    let check = async |(node, key): (&TestNode, String)| {
        assert_eq!(names(from, &key).await, [node.name()], "{key}");
    };
    join_all(keys(publishers).map(check)).await;
}

fn requests(nodes: &[TestNode]) -> u64 {
    nodes.iter().map(|node| node.mesh().all_served_calls(|name| name == "nebula.dht").ended).sum()
}

/// Each lookup takes one request. A round of renewals may coincide with them.
async fn assert_repaired(from: &Node, participants: &[TestNode]) {
    let before = requests(participants);
    let rounds = 10;
    for _ in 0..rounds {
        assert_found(from, participants).await;
    }
    let lookups = (rounds * keys(participants).count()) as u64;
    let sent = requests(participants) - before;
    assert!((lookups..=lookups * 11 / 10).contains(&sent), "{sent} requests for {lookups} lookups");
}

#[test]
fn published_record_is_found_until_it_is_removed() {
    testing::run(1, async |mut cluster| {
        let [a, b, web] = start(&mut cluster, "n").await;
        cluster.everywhere().delay(SECOND / 100);
        assert!(names(&web, "file").await.is_empty());
        let first = a.dht().publish(Record::new("file").metadata("v1")).unwrap();
        a.dht().flush().await.unwrap();
        let found = web.dht().lookup("file").await.unwrap();
        assert!(found.is_complete());
        assert_eq!((found.len(), found[0].node, &*found[0].metadata), (1, a.id(), &b"v1"[..]));

        let second = b.dht().publish("file").unwrap();
        b.dht().flush().await.unwrap();
        assert_eq!(names(&web, "file").await, ["n0", "n1"]);
        for (node, publication, rest) in [(a, first, &["n1"][..]), (b, second, &[])] {
            drop(publication);
            node.dht().flush().await.unwrap();
            assert_eq!(names(&web, "file").await, rest);
        }
    });
}

#[test]
fn newest_publication_of_a_key_applies_and_is_visible_locally_without_a_flush() {
    testing::run(1, async |mut cluster| {
        let dht = cluster.node("solo").start().await.dht();
        let publish = |metadata| dht.publish(Record::new("user").metadata(metadata)).unwrap();
        let [phone, tablet, laptop] = ["phone", "tablet", "laptop"].map(publish);
        for (expected, publication) in [("laptop", phone), ("laptop", laptop), ("tablet", tablet)] {
            let found = dht.lookup("user").await.unwrap();
            assert_eq!((found.len(), &*found[0].metadata), (1, expected.as_bytes()));
            drop(publication);
        }
        assert!(dht.lookup("user").await.unwrap().is_empty());
    });
}

#[test]
fn hidden_node_looks_up_providers_and_calls_them_with_failover() {
    testing::run(1, async |mut cluster| {
        let nodes: [_; 4] = start(&mut cluster, "n").await;
        let _held = [2, 3].map(|n| nodes[n].dht().publish("file").unwrap());
        sleep(SECOND).await;
        let tool = cluster.node("tool").with(|it| it.hidden(true)).start().await;
        assert_eq!(tool.dht().publish("file").unwrap_err(), DhtError::Hidden);
        let providers = tool.dht().lookup("file").await.unwrap();
        assert_eq!(providers.len(), 2);
        let files = FilesClient::new(&tool);
        assert_eq!(files.host().to(providers[1].node).await.unwrap(), providers[1].name);
        for provider in &providers {
            assert_eq!(files.host().among(&providers).await.unwrap(), provider.name);
            cluster.kill(nodes.iter().find(|node| node.id() == provider.node).unwrap());
        }
    });
}

#[test]
fn cached_answer_lasts_until_it_expires_is_refreshed_or_loses_a_provider() {
    testing::run(1, async |mut cluster| {
        let [web, db] = start(&mut cluster, "n").await;
        let count = async |key| web.dht().lookup(key).await.unwrap().len();
        let removed = ["a", "b"].map(|key| db.dht().publish(key).unwrap());
        let _kept = db.dht().publish("c").unwrap();
        db.dht().flush().await.unwrap();
        assert_eq!([count("a").await, count("b").await], [1, 1]);
        drop(removed);
        sleep(9 * SECOND).await;
        web.dht().lookup_fresh("a").await.unwrap();
        assert_eq!([count("a").await, count("b").await], [0, 1]);
        sleep(SECOND).await;
        assert_eq!([count("b").await, count("c").await], [0, 1]);
        cluster.shutdown(&db).await.unwrap();
        assert_eq!(count("c").await, 0);
        assert_eq!(db.dht().publish("d").unwrap_err(), DhtError::NodeStopped);
        assert_eq!(db.dht().flush().await, Err(DhtError::NodeStopped));
        assert_eq!(db.dht().lookup("c").await, Err(DhtError::NodeStopped));
    });
}

#[test]
fn record_is_renewed_until_its_publisher_crashes_and_then_expires() {
    testing::run(1, async |mut cluster| {
        let [web, nodes @ ..] = start::<3>(&mut cluster, "n").await;
        let _held = publish_keys(&nodes).await;
        let _short = nodes[1].dht().publish(Record::new("short").ttl(SECOND)).unwrap();
        sleep(13 * SECOND).await;
        cluster.kill(&nodes[1]);
        let replica = nodes[0].dht();
        assert_eq!(replica.lookup("short").await.unwrap().len(), 1);
        sleep(SECOND).await;
        let error = replica.lookup("short").await.unwrap_err();
        assert_matches!(&error, DhtError::Unavailable(why) if why.starts_with("n2: "), "{error}");
        cluster.settle().await;
        assert!(names(&web, "short").await.is_empty());
    });
}

#[test]
fn live_records_are_found_while_a_third_of_the_nodes_crash() {
    testing::run(1, async |mut cluster| {
        let [web, nodes @ ..] = start::<10>(&mut cluster, "n").await;
        let _held = publish_keys(&nodes).await;
        let (live, crashed) = nodes.split_at(6);
        crashed.iter().for_each(|node| cluster.kill(node));
        let crashed_at = Instant::now();
        let probe = async |n| {
            sleep(n * SECOND / 2).await;
            assert_found(&web, live).await;
        };
        let check_repair = async {
            cluster.settle().await;
            println!("detected after {:?}", crashed_at.elapsed());
            sleep(SECOND).await;
        };
        tokio::join!(join_all((0..20).map(probe)), check_repair);
        assert_repaired(&web, live).await;
        for (_, key) in keys(crashed) {
            assert!(names(&web, &key).await.is_empty());
        }
    });
}

#[test]
fn new_node_does_not_wait_for_the_dial_to_each_crashed_owner() {
    // With one crash, every key has a live owner. With three, some have none.
    for (crashes, limit) in [(1, SECOND / 2), (3, 7 * SECOND / 2)] {
        testing::run(1, async |mut cluster| {
            let nodes: [_; 5] = start(&mut cluster, "n").await;
            let _held = publish_keys(&nodes).await;
            let (live, crashed) = nodes.split_at(nodes.len() - crashes);
            crashed.iter().for_each(|node| cluster.pause(node));
            let tool = cluster.node("tool").with(|it| it.hidden(true)).start().await;
            let began = Instant::now();
            assert_found(&tool, live).await;
            assert!(began.elapsed() < limit, "{crashes} crashes: {:?}", began.elapsed());
        });
    }
}

#[test]
fn records_are_found_while_the_participants_double() {
    testing::run(1, async |mut cluster| {
        let [web, old @ ..] = start::<5>(&mut cluster, "old").await;
        cluster.everywhere().delay(SECOND / 100).jitter(SECOND / 100);
        let _held = publish_keys(&old).await;
        let new: [_; 4] = start(&mut cluster, "new").await;
        let probe = async |n| {
            sleep(n * SECOND / 200).await;
            assert_found(&web, &old).await;
        };
        let _held = tokio::join!(publish_keys(&new), join_all((0..20).map(probe)));
        sleep(SECOND).await;
        assert_repaired(&web, &[old, new].concat()).await;
    });
}

#[test]
fn each_side_of_a_partition_has_its_own_records_and_the_table_converges() {
    testing::run(1, async |mut cluster| {
        let [web, nodes @ ..] = start::<5>(&mut cluster, "n").await;
        let [a, b, c, d] = &nodes;
        let removed = c.dht().publish("removed").unwrap();
        let _held = publish_keys(&nodes).await;
        cluster.partition(&[&web, a, b], &[c, d]);
        drop(removed);
        let _added = [a, d].map(|node| node.dht().publish("added").unwrap());
        sleep(30 * SECOND).await;
        assert_eq!([names(b, "added").await, names(c, "added").await], [["n1"], ["n4"]]);
        cluster.heal();
        cluster.settle().await;
        sleep(10 * SECOND).await;
        assert_repaired(&web, &nodes).await;
        assert_eq!(names(&web, "added").await, ["n1", "n4"]);
        assert!(names(&web, "removed").await.is_empty());
    });
}

#[test]
fn restarted_node_loses_its_records_and_gets_its_replicas_back() {
    testing::run(1, async |mut cluster| {
        let [web, mut nodes @ ..] = start::<4>(&mut cluster, "n").await;
        let _lost = nodes[2].dht().publish("lost").unwrap();
        let _held = publish_keys(&nodes).await;
        cluster.kill(&nodes[2]);
        nodes[2] = cluster.restart(&nodes[2]).await;
        let _held = publish_keys(&nodes[2..]).await;
        sleep(2 * SECOND).await;
        assert_repaired(&web, &nodes).await;
        assert!(names(&web, "lost").await.is_empty());
    });
}

/// Such a member does not serve `nebula.dht`.
#[test]
fn member_that_never_publishes_gets_no_service_task_or_request() {
    testing::run(1, async |mut cluster| {
        let [bystander, nodes @ ..] = start::<3>(&mut cluster, "n").await;
        sleep(30 * SECOND).await;
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        let before = tasks();
        assert!(names(&bystander, "key").await.is_empty());
        bystander.dht().flush().await.unwrap();
        assert!(tasks() <= before);
        let before = tasks();
        let _held =
            Vec::from_iter((0..500).map(|n| nodes[0].dht().publish(n.to_string()).unwrap()));
        assert_eq!(tasks(), before + 1);
        let _held = publish_keys(&nodes).await;
        sleep(10 * SECOND).await;
        assert!(requests(&nodes) < 20, "records are sent in batches");
        assert_repaired(&bystander, &nodes).await;
        assert!(bystander.mesh().served_calls().iter().all(|it| it.service != "nebula.dht"));
        assert_eq!(bystander.mesh().all_served_calls(|_| true).ended, 0);
    });
}

#[test]
fn failing_replication_is_reported_and_lookups_query_the_publisher() {
    testing::run(1, async |mut cluster| {
        let db = cluster.node("db").start().await;
        let mut limits = Limits::default();
        limits.max_body = 1000;
        let small = cluster.node("small").with(|it| it.limits(limits)).start().await;
        let _held = small.dht().publish("small").unwrap();
        small.dht().flush().await.unwrap();
        let large = ["a", "b"].map(|key| db.dht().publish(Record::new(key).metadata([0; 512])));
        assert_eq!(
            db.dht().flush().await.unwrap_err().to_string(),
            "cannot replicate DHT records to small: arguments exceed the limit of 1000 bytes"
        );
        let is_reported = || {
            let mut ongoing = db.mesh().incidents().into_iter().filter(|it| it.last <= SECOND);
            ongoing.any(|it| it.kind == IncidentKind::DhtNotReplicated && it.subject == "small")
        };
        assert!(is_reported());
        assert_eq!(names(&small, "a").await, ["db"]);
        drop(large);
        db.dht().flush().await.unwrap();
        sleep(2 * SECOND).await;
        assert!(!is_reported());
    });
}

#[test]
fn node_that_has_not_joined_does_not_report_absence() {
    testing::run(1, async |mut cluster| {
        let _db = cluster.node("db").start().await;
        cluster.everywhere().loss(1.0);
        let web = cluster.node("web").start().await;
        assert_matches!(web.dht().lookup("key").await, Err(DhtError::Unavailable(_)));
    });
}

#[test]
fn records_beyond_the_limits_are_rejected() {
    testing::run(1, async |mut cluster| {
        let dht = cluster.node("solo").start().await.dht();
        for (record, error) in [
            (Record::new(""), DhtError::KeyLength(0)),
            (Record::new("k".repeat(513)), DhtError::KeyLength(513)),
            (Record::new("nebula.leaf"), DhtError::ReservedKey),
            (Record::new("k").metadata([0; 513]), DhtError::MetadataLength(513)),
            (Record::new("k").ttl(SECOND / 2), DhtError::Ttl(SECOND / 2)),
        ] {
            assert_eq!(dht.publish(record).unwrap_err(), error);
        }
        assert_eq!(dht.lookup("").await, Err(DhtError::KeyLength(0)));
        let mut held = Vec::from_iter((0..131_072).map(|_| dht.publish("k").unwrap()));
        assert_eq!(dht.publish("k").unwrap_err(), DhtError::TooManyRecords);
        held.pop();
        assert!(dht.publish(Record::new("k".repeat(512)).metadata([0; 512])).is_ok());
    });
}
