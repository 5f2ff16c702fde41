//! Nodes, what they know of each other, and a cluster in a test.

use std::time::Duration;

use futures_util::StreamExt;
use nebula::nodes::{
    DiscoveryWatch, IntoSelector, NodeFacts, NodeState, RouteCell, RouteMethod, Routes,
    SelectorFault, Sort, TopologyConflict, TopologyError, UnknownInSelector, UnknownPolicy, parse,
};
use nebula::prelude::*;
use nebula::testing::{self, Cluster, ms};
use nebula::{Io, NodeEvent, NodeId, NodeInfo, Nodes, Roles, Service, ServiceEvent};

use crate::calls::two;
use crate::contract::{Book, LedgerClient, cluster};

/// Every setting of a node.
#[tokio::test]
async fn a_node_with_everything_said() {
    let dir = tempfile::tempdir().unwrap();
    let seeds = dir.path().join("seeds");
    // Seeds that say nothing: sockets of this test, so that nobody else is dialled.
    let silent = [(), ()].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
    let silent_at = silent.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
    std::fs::write(&seeds, format!("{}  # says nothing\n", silent_at[0])).unwrap();
    let mut limits = macula::Limits::default();
    limits.max_body = 1 << 20;
    let here = "127.0.0.1:0".parse().unwrap();
    let node = Node::builder("db-1@h1")
        .tag("db")
        .tags(["eu"])
        .realm("compat-nodes")
        .cookie("of the programs of users")
        .identity(dir.path().join("node.key"))
        .listen(here)
        .seed(&silent_at[1])
        .seed_file(&seeds)
        .seeds_from_env(false)
        .local_discovery(false)
        .runtime_dir(dir.path())
        .limits(limits)
        .io(Io::Thread)
        .topology(cluster::topology())
        .default_timeout(ms(2000))
        .policy(Policy::LocalFirst)
        .random_seed(7)
        .max_extensions(5)
        .join_timeout(ms(50))
        .grace(ms(100))
        .roles(Roles::new(&[("db", true), ("web", true)]))
        .generic_on_mismatch(false)
        .service(Service::new::<LedgerClient>(Book))
        .start()
        .await
        .unwrap();
    let id: NodeId = node.id();
    assert_eq!(id.to_string().parse::<NodeId>().unwrap(), id);
    assert_eq!((node.name(), node.is_generic()), ("db-1@h1", false));
    assert!(node.local_addr().port() > 0 && node.mesh().id() == id);
    assert_eq!(node.topology().unwrap().len(), 3);
    node.reload_topology(cluster::topology()).unwrap();
    for TopologyConflict { node, ours, theirs } in node.topology_conflicts() {
        panic!("{node} {ours} {theirs}");
    }
    match Io::default() {
        Io::Shared | Io::Thread => {}
    }
    node.shutdown().await.unwrap();
    drop(silent);
}

#[tokio::test(start_paused = true)]
async fn who_is_there() {
    let mut cluster = Cluster::new(1);
    let [server, client] = two(&mut cluster).await;
    let nodes: Nodes = client.nodes();
    assert_eq!((nodes.len(), nodes.is_empty(), nodes.iter().len()), (2, false, 2));
    let info: NodeInfo = nodes.get(server.id()).unwrap();
    assert_eq!((info.name(), info.short_name(), info.host()), ("db-1@h1", "db-1", Some("h1")));
    assert!(
        info.has_tag("db")
            && info.matches(&sel!(&eu))
            && info.connected()
            && !info.draining()
            && !info.is_self()
    );
    assert_eq!((info.tags().len(), info.services().next()), (2, Some("ledger")));
    let _ = (info.last_seen(), info.load(), info.memory_permille(), info.cpu_permille());
    if let Some(runtime) = info.runtime() {
        let _ = (
            runtime.memory_used,
            runtime.memory_total,
            runtime.uptime,
            runtime.in_flight,
            &runtime.version,
        );
    }
    assert_eq!(nodes.matching(&sel!(&db)).count() + nodes.with_tag("web").count(), 2);
    assert!(nodes.by_name("web@h3").unwrap().is_self());
    for node in &nodes {
        let _: NodeInfo = node;
    }
    // For tests of closures.
    let mut facts = NodeFacts::new(server.id(), "x@h");
    (facts.connected, facts.load) = (false, Some(3));
    assert_eq!(Nodes::new(vec![NodeInfo::new(facts)]).connected().count(), 0);

    assert_eq!(client.services(), ["ledger"]);
    assert_eq!((client.instances("ledger").len(), client.nodes_serving("ledger").len()), (1, 1));
    assert_eq!(client.available_nodes("ledger", "look_up")[0].id, server.id());
    assert_eq!(client.configured_nodes("ledger", "look_up"), Vec::<String>::new());
    assert_eq!(client.why("ledger", "look_up").askable(), 1);
    let missing = client.wait_for_services(["ledger", "x"], Duration::ZERO).await.unwrap_err();
    assert_eq!(
        (missing.missing.len(), missing.stopped, missing.waited),
        (1, false, Duration::ZERO)
    );
    let mut services: DiscoveryWatch<Vec<String>> = client.watch_services();
    let mut instances = client.watch_instances("ledger");
    let mut serving = client.watch_nodes_serving("ledger");
    assert_eq!(services.changed().await.unwrap(), services.now());
    assert_eq!(
        (instances.changed().await.unwrap().len(), serving.changed().await.unwrap().len()),
        (1, 1)
    );

    let mut events = client.events();
    let mut stream = std::pin::pin!(server.events().into_stream());
    client.serve::<crate::contract::TitlesClient>(Empty).await.unwrap();
    cluster.shutdown(&server).await.unwrap();
    loop {
        match events.next().await.unwrap() {
            NodeEvent::Service(event) => {
                let ServiceEvent { service, old, new, at, .. } = event;
                let _ = (service, old.running, new.running, at);
            }
            NodeEvent::Up(id) => panic!("{id}"),
            NodeEvent::Down(id) => break assert_eq!(id, server.id()),
            NodeEvent::Missed(count) => panic!("{count}"),
            _ => {}
        }
    }
    while let Some(event) = stream.next().await {
        let _: NodeEvent = event;
    }
}

struct Empty;

impl crate::contract::Titles for Empty {
    async fn title(&self, _: u64) -> Result<String, crate::contract::Refused> {
        Ok(String::new())
    }
}

#[tokio::test(start_paused = true)]
async fn maps() {
    let mut cluster = Cluster::new(2);
    let [_server, client] = two(&mut cluster).await;
    let map: Routes = client.routes().sorted(Sort::Locality);
    assert_eq!(map.cell("ledger", "look_up", "db-1@h1"), Some(RouteCell::Available));
    assert!(map.joined() && !map.is_off_topology() && map.left_out() == (0, 0));
    assert!(
        map.nodes()
            .iter()
            .any(|node| node.state == NodeState::Itself && node.short_name() == "web")
    );
    assert_eq!(map.methods()[0].cells.len(), map.nodes().len());
    let json: serde_json::Value = serde_json::from_str(&map.to_json()).unwrap();
    assert!(json["methods"].is_array() && json["nodes"].is_array());
    assert!(!format!("{map} {}", map.coloured()).is_empty());
    assert!(client.watch_routes().next().await.is_some());
    let _ = client.configured_routes();
    let declared =
        Routes::configured(&cluster_topology(), [RouteMethod::new("a", "b").on(tag("db"))]);
    assert_eq!(declared.methods().len(), 1);
}

fn cluster_topology() -> Topology {
    cluster::topology()
}

/// Takes whatever means nodes.
fn meant(selector: impl IntoSelector) -> Selector {
    selector.into_selector()
}

#[test]
fn words_for_nodes() {
    for text in
        ["&db", "!&db", "@web-1", r#"@"web-1@host1""#, "&a &b", "&a | &b", "(&a | &b) !@c", "*"]
    {
        let selector: Selector = text.parse().unwrap();
        assert_eq!(parse(text).unwrap(), selector);
        assert_eq!(selector.to_string().parse::<Selector>().unwrap(), selector);
        assert_eq!(
            serde_json::from_str::<Selector>(&serde_json::to_string(&selector).unwrap()).unwrap(),
            selector
        );
    }
    assert_eq!(meant(tag("db")), meant(cluster::tags::DB));
    assert_eq!(meant(&tag("db")), meant(sel!(&db)));
    assert_eq!(Selector::any(), sel!(*));
    let wrong = "&db &".parse::<Selector>().unwrap_err();
    assert!(
        wrong.offset() > 0 && matches!(wrong.fault(), SelectorFault::NameExpected { sigil: '&' }),
        "{wrong:?}"
    );
    for policy in ["local_first", "round_robin", "random", "least_loaded", "closest"] {
        assert_eq!(policy.parse::<Policy>().unwrap().to_string(), policy);
    }
    assert!(matches!("x".parse::<Policy>(), Err(UnknownPolicy::Name(_))));

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("nodes.toml");
    std::fs::write(&file, include_str!("../../cluster.toml")).unwrap();
    let topology = Topology::from_file(&file).unwrap();
    assert_eq!(topology, Topology::from_toml(include_str!("../../cluster.toml")).unwrap());
    assert_eq!(
        (topology.names().count(), topology.contains("web@h3"), topology.is_empty()),
        (3, true, false)
    );
    assert_eq!(topology.tags_of("db-1@h1").unwrap().len(), 2);
    // What two releases must agree on, or a majority among them is refused.
    assert_eq!(topology.hash().to_string(), HASH);
    assert!(matches!(topology.check(&tag("x")), Err(UnknownInSelector::Tag { .. })));
    assert!(matches!(topology.node("web@h3", ["a"]), Err(TopologyError::Duplicate { .. })));
}

const HASH: &str = "1df7c07428a3d6be";

#[test]
fn a_cluster_in_a_test() {
    testing::run(3, async |mut cluster| {
        let db =
            cluster.node("db").tag("db").tags(["x"]).serve_as::<LedgerClient>(Book).start().await;
        let web =
            cluster.node("web").serve_fresh::<LedgerClient, _>(|| Book).try_start().await.unwrap();
        cluster
            .link(&db, &web)
            .loss(0.1)
            .delay(ms(20))
            .jitter(ms(1))
            .burst_loss(0.1, 2.0)
            .outages(0.01, ms(10));
        cluster.link(&db, &web).duplicate(0.1).reorder(0.1, ms(3)).bandwidth(100_000).clear();
        cluster.one_way(&db, &web).each(|faults| faults.delay(ms(1)));
        cluster.around(&db).clear();
        cluster.everywhere().clear();
        cluster.partition(&[&db], &[&web]);
        cluster.heal();
        cluster.cut(&db, &web);
        cluster.repair();
        cluster.pause(&db);
        cluster.resume(&db);
        cluster.clock_ahead(&db, ms(1));
        cluster.clock_behind(&db, ms(1));
        let db = cluster.restart(&db).await;
        let db = cluster.restart_as_new(&db).await;
        cluster.settle().await;
        assert!(cluster.is_running(&db) && cluster.seed() == 3);
        let _: &macula::MemoryNetwork = cluster.network();
        let node: Node = (&db).into();
        let _: &Node = db.as_ref();
        assert_eq!(node.id(), db.id());
        cluster.shutdown(&db).await.unwrap();
    });
}
