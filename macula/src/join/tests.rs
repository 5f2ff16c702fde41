//! Tests joining through DNS names and seed files, on an in-memory network in virtual time.

mod isolation;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::seeds::table::FakeResolver;
use crate::builder::MeshBuilder;
use crate::identity::{Cookie, NodeId};
use crate::membership::{Member, MembershipInput, MembershipMachine, MembershipOutput};
use crate::{Limits, MemoryNetwork, Mesh};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);
/// Timeout for an expected event. Only a failing test reaches it.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 9443))
}

struct Site {
    network: MemoryNetwork,
    names: Arc<FakeResolver>,
}

impl Site {
    fn new(names: FakeResolver) -> Self {
        Self { network: MemoryNetwork::new(1), names: Arc::new(names) }
    }

    fn at(&self, addr: SocketAddr) -> MeshBuilder {
        let cookie = Cookie::new(&b"of a test"[..]).unwrap();
        let name = format!("n{addr}");
        let mut builder = MeshBuilder::new(name).realm("test").cookie(cookie);
        builder.settings.resolver = self.names.clone();
        builder.memory(self.network.clone(), addr)
    }

    fn node(&self, host: u8) -> MeshBuilder {
        self.at(addr(host))
    }

    async fn start(&self, host: u8, seeds: &[&str]) -> Mesh {
        seeds.iter().fold(self.node(host), |node, seed| node.seed(*seed)).start().await.unwrap()
    }

    /// Starts a node that stops waiting for unresponsive seeds after 10 s.
    async fn start_impatient(&self, host: u8, seeds: &[&str]) -> Mesh {
        let node = self.node(host).bootstrap_timeout(10 * SECOND);
        seeds.iter().fold(node, |node, seed| node.seed(*seed)).start().await.unwrap()
    }

    /// Partitions the hosts in `these` from the hosts in `those`.
    fn cut(&self, these: &[u8], those: &[u8]) {
        for (one, other) in these.iter().flat_map(|one| those.iter().map(move |other| (one, other)))
        {
            self.network.partition(addr(*one), addr(*other));
        }
    }
}

fn size(mesh: &Mesh) -> usize {
    mesh.view().nodes().len()
}

/// Waits until each node sees `count` nodes, and returns the elapsed time.
async fn reach(nodes: &[&Mesh], count: usize) -> Duration {
    let began = Instant::now();
    for node in nodes {
        let mut news = node.watch_view();
        let wait = async {
            while size(node) != count {
                news.changed().await.unwrap();
            }
        };
        let reached = timeout(TEST_TIMEOUT, wait).await;
        assert!(reached.is_ok(), "{node:?} knows {} nodes, expected {count}", size(node));
    }
    began.elapsed()
}

fn dials(mesh: &Mesh) -> u64 {
    mesh.traffic().dials
}

fn tried(mesh: &Mesh) -> Vec<(String, String)> {
    let tried = mesh.joining().borrow().tried.clone();
    tried.into_iter().map(|tried| (tried.target, tried.outcome)).collect()
}

/// CL-1: a node connects to each host in the records of `name@host`, although these hosts do not
/// know each other.
#[tokio::test(start_paused = true)]
async fn a_name_at_a_host_connects_to_each_host_of_its_service() {
    let site = Site::new(
        FakeResolver::default()
            .srv("_users._udp.site", 2, 0, 9443, "b.site")
            .srv("_users._udp.site", 1, 0, 9443, "a.site")
            .srv("_users._udp.site", 0, 0, 9443, "down.site")
            .host("a.site", &["10.0.0.1"])
            .host("b.site", &["10.0.0.2"])
            .host("down.site", &["10.0.0.99"]),
    );
    let (a, b) = (site.start(1, &[]).await, site.start(2, &[]).await);
    let began = Instant::now();
    let c = site.start(3, &["users@site"]).await;
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
    assert_eq!(size(&c), 2, "joins the first host that responds");
    assert!(c.view().nodes().iter().any(|node| node.id == a.id()));
    reach(&[&a, &b, &c], 3).await;
}

/// CL-2: a bare host resolves to the SRV records of the mesh. CL-3: without any, it resolves to the
/// host's addresses.
#[tokio::test(start_paused = true)]
async fn host_alone_is_dialled_by_srv_records_or_else_by_address() {
    let site = Site::new(
        FakeResolver::default()
            .srv("_macula._udp.site", 1, 1, 9443, "a.site")
            .host("a.site", &["10.0.0.1"])
            .host("plain", &["10.0.0.1"]),
    );
    let a = site.start(1, &[]).await;
    let (b, c) = (site.start(2, &["site"]).await, site.start(3, &["plain"]).await);
    reach(&[&a, &b, &c], 3).await;
}

#[tokio::test(start_paused = true)]
async fn unresponsive_address_does_not_delay_the_others() {
    let down = ["10.0.0.97", "10.0.0.98", "2001:db8::99", "10.0.0.1"];
    let site = Site::new(FakeResolver::default().host("site", &down));
    let a = site.start(1, &[]).await;
    let began = Instant::now();
    let b = site.start(2, &["site:9443"]).await;
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
    reach(&[&a, &b], 2).await;

    site.names.set("down", &down[..3]);
    let alone = site.node(3).seed("down").join_timeout(10 * SECOND).start().await.unwrap();
    let [(target, outcome)] = &tried(&alone)[..] else { panic!("{:?}", tried(&alone)) };
    assert_eq!(target, "down");
    for addr in ["10.0.0.97:9443: timed out after 3s", "[2001:db8::99]:9443: "] {
        assert!(outcome.contains(addr), "{outcome}");
    }
}

#[tokio::test(start_paused = true)]
async fn name_is_looked_up_at_each_attempt() {
    let site = Site::new(FakeResolver::default());
    let a = site.start(1, &[]).await;
    let b = site.node(2).seed("site:9443").join_timeout(SECOND).start().await.unwrap();
    assert!(!b.has_joined());
    let not_found = "cannot resolve the host name: `site`: Name or service not known";
    assert_eq!(tried(&b), [("site:9443".to_owned(), not_found.to_owned())]);
    tokio::time::sleep(600 * SECOND).await;
    assert_eq!(b.incidents()[0].cause, Some(crate::IncidentCause::UnresolvedName));
    // Ten minutes of retries, with a backoff that grows to between 8 s and 15 s.
    let asked = site.names.query_count("site");
    assert!((40..90).contains(&asked), "{asked}");
    site.names.set("site", &["10.0.0.1"]);
    assert!(reach(&[&a, &b], 2).await < 20 * SECOND);
    tokio::time::sleep(SECOND).await;
    assert!(b.has_joined() && tried(&b).is_empty());

    // The host moves to another address, and the other node finds it there.
    a.abort();
    site.names.set("site", &["10.0.0.5"]);
    let moved = site.start(5, &[]).await;
    reach(&[&moved, &b], 2).await;
}

/// A headless Service that lists three pods.
fn pods() -> Site {
    Site::new(FakeResolver::default().host("pods", &["10.0.0.1", "10.0.0.2", "10.0.0.3"]))
}

#[tokio::test(start_paused = true)]
async fn node_among_unresponsive_seeds_runs_standalone_and_merges_later() {
    for seeds in [&["pods:9443"][..], &["10.0.0.1:9443", "10.0.0.2:9443", "unknown:9443"]] {
        let site = pods();
        let node = site.start_impatient(1, seeds).await;
        assert!(!node.has_joined());
        let mut joining = node.joining();
        timeout(7 * SECOND, joining.wait_for(|joining| joining.joined)).await.unwrap().unwrap();
        assert!(node.has_joined() && node.is_standalone());
        assert_eq!(node.refresh(SECOND).await, [node.id()], "the view is not known to be complete");

        // This node has no seeds, so the first one must dial.
        let late = site.start(2, &[]).await;
        timeout(20 * SECOND, joining.wait_for(|_| !node.is_standalone())).await.unwrap().unwrap();
        reach(&[&node, &late], 2).await;
    }
}

/// A thread may read the view, and be preempted until the node has joined.
#[tokio::test(start_paused = true)]
async fn view_from_before_the_join_is_not_synced() {
    let site = pods();
    let node = site.start_impatient(1, &["pods:9443"]).await;
    let alone = node.view();
    assert!(alone.is_complete() && !node.is_synced(&alone));
    timeout(TEST_TIMEOUT, node.joining().wait_for(|it| it.joined)).await.unwrap().unwrap();
    let standalone = node.view();
    assert!(node.is_synced(&standalone));

    let peer = site.start(2, &[]).await;
    reach(&[&node, &peer], 2).await;
    tokio::time::sleep(SECOND).await;
    assert!(node.is_synced(&node.view()));
    assert!(!node.is_synced(&alone) && !node.is_synced(&standalone));
}

/// Starts host 1 of five seeds, and then host 2 and a client that knows only host 1.
async fn provisional_cluster() -> (Site, [Mesh; 3]) {
    let pods = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.5"];
    let site = Site::new(FakeResolver::default().host("pods", &pods));
    let nodes = start_provisional(&site, &["pods:9443"]).await;
    (site, nodes)
}

async fn start_provisional(site: &Site, seeds: &[&str]) -> [Mesh; 3] {
    let first = site.start_impatient(1, seeds).await;
    timeout(TEST_TIMEOUT, first.joining().wait_for(|it| it.joined)).await.unwrap().unwrap();
    let client = site.start_impatient(9, &["10.0.0.1:9443"]).await;
    let second = site.start_impatient(2, seeds).await;
    let nodes = [first, second, client];
    tokio::time::sleep(60 * SECOND).await;
    for node in &nodes {
        assert!(size(node) == 3 && !node.is_standalone() && node.is_provisional(), "{node:?}");
    }
    nodes
}

async fn until_confirmed(nodes: &[Mesh]) {
    for node in nodes {
        let mut joining = node.joining();
        let confirmed = joining.wait_for(|_| !node.is_provisional());
        timeout(TEST_TIMEOUT, confirmed).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_of_a_standalone_node_is_provisional_until_it_has_most_seeds() {
    let (site, nodes) = provisional_cluster().await;
    let tool = site.node(10).hidden(true).seed("10.0.0.9:9443").start().await.unwrap();
    tokio::time::sleep(2 * SECOND).await;
    assert!(tool.is_provisional());

    let third = site.start(3, &["pods:9443"]).await;
    until_confirmed(&nodes).await;
    until_confirmed(std::slice::from_ref(&third)).await;
    third.abort();
    reach(&[&nodes[0], &tool], 3).await;
    assert!(nodes.iter().chain([&tool]).all(|node| !node.is_provisional()));
}

#[tokio::test(start_paused = true)]
async fn provisional_cluster_is_an_incident_until_it_is_confirmed() {
    let is_reported = |node: &Mesh| {
        let mut ongoing = node.incidents().into_iter().filter(|it| it.last <= SECOND);
        ongoing.any(|it| it.kind == crate::IncidentKind::Provisional)
    };
    let (site, nodes) = provisional_cluster().await;
    assert!(nodes.iter().all(is_reported));

    let _third = site.start(3, &["pods:9443"]).await;
    until_confirmed(&nodes).await;
    tokio::time::sleep(2 * SECOND).await;
    assert!(!nodes.iter().any(is_reported));
}

#[tokio::test(start_paused = true)]
async fn provisional_cluster_is_confirmed_when_the_retired_seeds_are_removed() {
    let (site, nodes) = provisional_cluster().await;
    site.names.set("pods", &["10.0.0.1", "10.0.0.2"]);
    until_confirmed(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn provisional_cluster_is_confirmed_when_its_other_seeds_stay_down() {
    let seeds = ["10.0.0.1:9443", "10.0.0.2:9443", "gone-3:9443", "gone-4:9443", "gone-5:9443"];
    let nodes = start_provisional(&pods(), &seeds).await;
    tokio::time::sleep(65 * SECOND).await;
    assert!(nodes.iter().all(|node| !node.is_provisional()));
}

#[tokio::test(start_paused = true)]
async fn provisional_cluster_stays_so_while_its_other_seeds_are_unresponsive() {
    let (_site, nodes) = provisional_cluster().await;
    tokio::time::sleep(300 * SECOND).await;
    assert!(nodes.iter().all(|node| node.is_provisional() && node.is_isolated()));
}

#[tokio::test(start_paused = true)]
async fn node_without_other_members_stays_provisional() {
    let site = pods();
    let node = site.start_impatient(1, &["10.0.0.1:9443", "10.0.0.2:9443"]).await;
    tokio::time::sleep(300 * SECOND).await;
    assert!(node.is_standalone() && node.is_provisional());
}

#[tokio::test(start_paused = true)]
async fn provisional_cluster_is_confirmed_when_it_meets_a_confirmed_one() {
    let (site, nodes) = provisional_cluster().await;
    site.cut(&[1, 2, 9], &[7, 8]);
    let founder = site.start(7, &[]).await;
    let other = site.start(8, &["10.0.0.7:9443", "10.0.0.1:9443"]).await;
    site.network.heal();
    until_confirmed(&nodes).await;
    assert!(!founder.is_provisional() && !other.is_provisional());
}

#[tokio::test(start_paused = true)]
async fn node_keeps_waiting_if_it_is_no_seed_or_has_no_bootstrap_timeout() {
    for (host, wait) in [(9, Duration::ZERO), (1, Duration::MAX)] {
        let site = pods();
        let node = site.node(host).seed("pods:9443").bootstrap_timeout(wait).start().await.unwrap();
        tokio::time::sleep(30 * SECOND).await;
        assert!(!node.has_joined() && !node.is_standalone());
    }
}

#[tokio::test(start_paused = true)]
async fn node_keeps_waiting_while_a_seed_rejects_it() {
    let site = pods();
    let cookie = Cookie::new(&b"of another test"[..]).unwrap();
    let rejecting = site.node(3).cookie(cookie).start().await.unwrap();
    let node = site.start_impatient(1, &["pods:9443"]).await;
    tokio::time::sleep(20 * SECOND).await;
    assert!(!node.has_joined());
    rejecting.abort();
    timeout(30 * SECOND, node.joining().wait_for(|joining| joining.joined)).await.unwrap().unwrap();
}

/// CL-5: members are not dialled again. Unreachable seeds and unknown names are not errors. Seeds
/// are optional.
#[tokio::test(start_paused = true)]
async fn members_are_not_dialled_again_and_unreachable_seeds_are_no_error() {
    let site =
        Site::new(FakeResolver::default().host("site", &["10.0.0.1", "10.0.0.2", "10.0.0.3"]));
    let a = site.start(1, &[]).await;
    assert!(a.has_joined());
    let b = site.start(2, &["10.0.0.1:9443"]).await;
    let seeds =
        ["10.0.0.1:9443", "10.0.0.1", "10.0.0.2:9443", "site", "site:9443", "10.0.0.3:9443"];
    let c = site.start(3, &seeds).await;
    reach(&[&a, &b, &c], 3).await;
    // By the second round, each name is known to include one of the node's own addresses.
    tokio::time::sleep(60 * SECOND).await;
    let (before, asked) = (dials(&c), site.names.query_count("site"));
    tokio::time::sleep(600 * SECOND).await;
    assert_eq!(dials(&c), before);
    // There are two seeds with that name, and each is looked up every 15 to 30 s.
    let asked = site.names.query_count("site") - asked;
    assert!((38..=82).contains(&asked), "{asked}");
    assert!(tried(&c).is_empty(), "{:?}", tried(&c));

    let limits = Limits { dial_timeout: SECOND / 2, ..Limits::default() };
    let d = site.node(4).limits(limits).seed("10.0.0.99:9443").seed("nowhere").seed("site");
    let d = d.start().await.unwrap();
    reach(&[&a, &b, &c, &d], 4).await;
    tokio::time::sleep(5 * SECOND).await;
    let tried = tried(&d);
    let targets: Vec<_> = tried.iter().map(|(target, _)| target.as_str()).collect();
    assert_eq!(targets, ["10.0.0.99:9443", "nowhere"], "{tried:?}");
}

/// CL-4: two halves of a cluster merge when a seed name resolves to members of both. The halves do
/// not know each other, as after a partition that outlasted the retention of lost members.
#[tokio::test(start_paused = true)]
async fn partitions_without_shared_members_merge_through_a_name() {
    let all = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4"];
    let site = Site::new(FakeResolver::default().host("site", &all));
    site.cut(&[1, 2], &[3, 4]);
    let [a, b] = [site.start(1, &["site"]).await, site.start(2, &["site"]).await];
    let [c, d] = [site.start(3, &["site"]).await, site.start(4, &["site"]).await];
    let nodes = [&a, &b, &c, &d];
    reach(&nodes, 2).await;
    tokio::time::sleep(HOUR / 12).await;
    assert_eq!(nodes.map(size), [2; 4]);
    // A partially unreachable seed is not a join failure.
    assert!(nodes.iter().all(|node| tried(node).is_empty()));
    site.network.heal();
    let took = reach(&nodes, 4).await;
    assert!(took < 60 * SECOND, "{took:?}");
    tokio::time::sleep(60 * SECOND).await;
    assert_eq!(nodes.map(size), [4; 4]);
}

/// A join attempt continues when a known member answers at an address that it does not advertise,
/// because the node at the next address may not have joined the cluster.
#[tokio::test(start_paused = true)]
async fn join_attempt_continues_to_the_next_address_when_a_known_member_answers() {
    let site = Site::new(FakeResolver::default());
    let a = site.node(1).advertise(addr(9)).start().await.unwrap();
    let c = site.start(3, &[]).await;
    let b = site.start(2, &["10.0.0.1:9443", "site"]).await;
    reach(&[&a, &b], 2).await;
    site.names.set("site", &["10.0.0.1", "10.0.0.3"]);
    let took = reach(&[&b, &c], 3).await;
    assert!(took < 10 * SECOND, "{took:?}");
}

/// CL-4 and its limit: nodes that do not know each other and have no seeds remain alone until seeds
/// are added.
#[tokio::test(start_paused = true)]
async fn seed_file_changes_apply_while_the_node_runs() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("seeds");
    fs::write(&path, "").unwrap();
    let site = Site::new(FakeResolver::default());
    let a = site.start(1, &[]).await;
    let b = site.node(2).seed_file(&path).start().await.unwrap();
    assert!(b.has_joined(), "a node without seeds counts as joined");
    tokio::time::sleep(HOUR / 4).await;
    assert_eq!((size(&a), size(&b)), (1, 1), "neither node has a seed");
    write(&path, "# of a test\n10.0.0.1:9443\n");
    assert!(reach(&[&a, &b], 2).await < 10 * SECOND);

    // An invalid file changes nothing.
    write(&path, "10.0.0.");
    tokio::time::sleep(10 * SECOND).await;
    site.cut(&[1], &[2]);
    reach(&[&a, &b], 1).await;
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(tried(&b).len(), 1);
    // A removed seed is not dialled any more.
    write(&path, "");
    tokio::time::sleep(10 * SECOND).await;
    assert_eq!(tried(&b), []);
}

/// Partitioned clusters need seeds, because lost members are contacted for one day only.
#[tokio::test(start_paused = true)]
async fn lost_member_is_contacted_for_about_a_day() {
    let member = |n: u8| Member { id: NodeId::from_bytes([n; 32]), addr: addr(n), generation: 1 };
    let mut machine = MembershipMachine::new(member(1), 1, 100);
    let (mut down, mut sought) = (None, None);
    let began = Instant::now();
    let mut now = began;
    let mut inputs = vec![MembershipInput::Alive(member(2))];
    while now - began < 30 * HOUR {
        let mut news = Vec::new();
        machine.handle_timers(now, &|_| true);
        for input in inputs.drain(..) {
            machine.handle_input(input, now, &mut |event| news.push(event));
        }
        machine.flush(now, &mut |event| news.push(event));
        for event in news {
            match event {
                MembershipOutput::Down(_) => down = Some(now),
                MembershipOutput::Redial(_) => sought = Some(now),
                MembershipOutput::Verify { claimed, .. } => {
                    inputs.push(MembershipInput::Verified(claimed, true));
                }
                _ => {}
            }
        }
        match machine.due() {
            _ if !inputs.is_empty() => {}
            Some(due) => now = due,
            None => break,
        }
    }
    let lasted = sought.unwrap() - down.unwrap();
    assert!((23 * HOUR..25 * HOUR).contains(&lasted), "{lasted:?}");
}

/// Replaces a file atomically.
fn write(path: &Path, content: &str) {
    let new = path.with_extension("new");
    fs::write(&new, content).unwrap();
    fs::rename(new, path).unwrap();
}

#[tokio::test(start_paused = true)]
async fn missing_or_invalid_seed_file_prevents_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("seeds");
    let site = Site::new(FakeResolver::default());
    let start = || async { site.node(1).seed_file(&path).start().await.unwrap_err().to_string() };
    assert!(start().await.starts_with("cannot read the seed file"));
    fs::write(&path, "a\nb:0\n").unwrap();
    let error = start().await;
    assert!(error.contains("seeds:2: invalid seed `b:0`: expected"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn seeds_and_nodes_may_have_addresses_of_ipv6() {
    let at = |host: u16| SocketAddr::from(([0xfd00, 0, 0, 0, 0, 0, 0, host], 9443));
    let site = Site::new(FakeResolver::default().host("site", &["fd00::99", "fd00::2"]));
    let a = site.at(at(1)).start().await.unwrap();
    let b = site.at(at(2)).seed("[fd00::1]:9443").start().await.unwrap();
    let c = site.at(at(3)).seed("site").start().await.unwrap();
    reach(&[&a, &b, &c], 3).await;
}

/// Uses real sockets. By default a node listens on an address that its seeds can reach.
#[tokio::test]
#[ignore = "needs IPv6 on loopback"]
async fn default_listen_address_has_the_ip_family_of_a_loopback_seed() {
    let cookie = Cookie::generate();
    let node = |name: &str| {
        let node = MeshBuilder::new(name).realm("test").cookie(cookie.clone());
        node.local_discovery(false).seeds_from_env(false)
    };
    let here = SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], 0));
    let a = node("a").listen(here).start().await.unwrap();
    let b = node("b").seed(a.addr().to_string()).start().await.unwrap();
    assert!(b.addr().is_ipv6() && b.addr().ip().is_loopback(), "{}", b.addr());
    // The wildcard address covers both families.
    let all = SocketAddr::from(([0; 8], 0));
    let c = node("c").listen(all).seed(a.addr().to_string()).start().await.unwrap();
    let d = node("d").seed(format!("127.0.0.1:{}", c.addr().port())).start().await.unwrap();
    assert!(d.addr().is_ipv4(), "{}", d.addr());
    let met = async {
        while size(&b) < 3 || d.refusals().len() + size(&d) < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(30), met).await.unwrap();
    for node in [a, b, c, d] {
        node.abort();
    }
}
