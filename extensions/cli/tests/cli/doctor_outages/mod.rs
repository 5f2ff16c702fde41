//! Injects a series of failures into one cluster of real processes on four machines. `doctor` must
//! report each within a minute, and its advice must help.
//!
//! | machine | nodes |
//! |---|---|
//! | `r` | `db-1`, `web-1`, `relay-1`, and the operator |
//! | `r2` | `db-2`, `db-3` |
//! | `a`, `b`, each behind a NAT | `till-1`, `till-2` |

#![cfg(target_os = "linux")]

mod application;
mod failing_calls;
mod machines;
mod node;

use std::time::{Duration, Instant};
use std::{env, thread};

use test_support::{assert_rerun_passed, by_profile, require, rerun_args, wide_network};

use self::machines::{MINUTE, Machines, has, sh};

/// The test re-executes itself: as the `operator` inside the network, and from there as each
/// `node`.
const PART: &str = "OUTAGES_PART";
const NODES: usize = 7;

#[test]
#[ignore = "needs root, iproute2, nftables and faketime"]
fn doctor_names_each_failure_and_its_remedy_when_one_follows_the_other() {
    match env::var(PART).as_deref() {
        Ok("node") => node::run(env::var("NAME").unwrap()).unwrap(),
        Ok(_) => cause_outages(),
        Err(_) => start_network(),
    }
}

fn start_network() {
    require("faketime");
    let mut network = wide_network(["hard", "hard"], r#""$@""#);
    assert_rerun_passed(&network.args(rerun_args()).env(PART, "operator").output().unwrap());
}

fn cause_outages() {
    let mut all = Machines::new();
    let votes = ["db-1", "db-2", "db-3"].map(|name| all.path(&format!("votes-{name}")));
    sh(&format!("mkdir {0} && mount -t tmpfs -o size=80m none {0}", votes[2]));
    let port = ("NODE__LISTEN", "0.0.0.0:9443");
    all.start_node("r", "db-1", &[("JOBS", "users,billing"), ("VOTES", &votes[0]), port]);
    all.start_relay();
    all.start_node("r2", "db-2", &[("JOBS", "users,billing"), ("VOTES", &votes[1]), port]);
    all.start_node("r2", "db-3", &[("JOBS", "orders"), ("VOTES", &votes[2])]);
    all.start_node("r", "web-1", &[("JOBS", "calls")]);
    for (machine, name) in [("a", "till-1"), ("b", "till-2")] {
        let key = all.path(&format!("{name}.key"));
        all.start_node(machine, name, &[("JOBS", "users"), ("NODE__IDENTITY", &key)]);
    }
    all.expect_health(NODES);
    all.expect("nodes", 0, &["db-2…up…10.99.0.2:9443…r2", "till-1…up…relay"]);

    watch_while_busy(&all);
    lose_nodes(&mut all);
    cut_network(&mut all);
    break_voters(&mut all, &votes);
    set_up_wrongly(&mut all);
    let history = ["db-3…was lost", "rejected a node", "joined"];
    all.expect("history", 0, &history);
    sh(&format!("umount -l {}", votes[2]));
}

fn watch_while_busy(all: &Machines) {
    let seconds = by_profile(10, 10, 600);
    let until = Instant::now() + Duration::from_secs(seconds);
    for _ in 0..2 * thread::available_parallelism().unwrap().get() {
        thread::spawn(move || while Instant::now() < until {});
    }
    let machines = ["r", "r2", "a"].iter().cycle().take_while(|_| Instant::now() < until);
    let checks = machines.inspect(|machine| {
        let (status, printed) = all.nebula(machine, "doctor");
        assert!(status == 0 && !printed.contains('✗'), "on {machine}: {printed}");
    });
    println!("== no problem in {} checks of {seconds} s on a busy machine", checks.count());
}

fn lose_nodes(all: &mut Machines) {
    all.end("db-3", "KILL");
    let lost = "✗ lost: db-3 on r2 (10.99.0.2) was lost…with Orders…→…restart it";
    all.expect_problem("killed", "r", &[lost, "✗ services: `Orders` has no node"]);
    all.expect("nodes", 0, &["db-3…lost…10.99.0.2", "db-3 served Orders"]);
    all.expect("why Orders.place", 4, &["its last provider was db-3"]);

    all.end("db-2", "KILL");
    let voters = "✗ voters: locks are unavailable…db-2 is missing; db-3 is missing…→ restart the \
        missing";
    all.expect_problem("two of three voters killed", "r", &[voters, "✗ services: `Billing`"]);
    all.expect("locks", 4, &["2 of 3 voters are needed"]);
    all.start_again("db-2");
    all.start_again("db-3");
    all.expect_health(NODES);

    // Other nodes still expect the old key at this address.
    assert!(!all.log("db-2").contains("peer rejected"), "{}", all.log("db-2"));

    all.signal("db-2", "STOP");
    all.expect_problem("frozen", "r", &["✗…db-2 on r2 (10.99.0.2)…→…frozen"]);
    all.signal("db-2", "CONT");
    all.expect_health(NODES);

    all.start_node("r", "shopper", &[("JOBS", "flood")]);
    let overload = "✗ overload: `Orders.place` is overloaded on db-3…→…`max_concurrent`";
    all.expect_problem("overloaded", "r", &[overload]);
    all.end("shopper", "TERM");
    all.expect("history Orders", 0, &["`Orders.place` is overloaded"]);
    all.expect_health(NODES);
}

fn cut_network(all: &mut Machines) {
    sh("ip -n wan link set to-r2 nomaster");
    let lost = "✗ lost: db-2, db-3 on r2 (10.99.0.2) were lost…→…down or partitioned";
    all.expect_problem("machine partitioned", "r", &[lost]);
    let lost = "✗ lost: db-1, relay-1… on r (10.99.0.1) were lost…→…down or partitioned";
    all.expect_problem("machine partitioned, seen from there", "r2", &[lost]);
    sh("ip -n wan link set to-r2 master bridge");
    all.expect_health(NODES);

    all.end("relay-1", "KILL");
    let lost = "✗ lost: relay-1 on r…with a relay";
    all.expect_problem("only relay killed", "r", &[lost, "✗…till-1, till-2…→ start a relay"]);
    all.start_again("relay-1");
    all.expect_health(NODES);
}

fn break_voters(all: &mut Machines, votes: &[String; 3]) {
    sh(&format!("cat /dev/zero >{}/filler 2>/dev/null || true", votes[2]));
    let stopped = "✗ voters: db-3 has stopped voting…disk is full…→ free disk space…restart db-3";
    all.expect_problem("disk of a voter full", "r", &[stopped]);
    thread::sleep(Duration::from_secs(5));
    assert!(all.log("db-3").matches("ERROR").count() < 10, "{}", all.log("db-3"));
    sh(&format!("rm {}/filler", votes[2]));
    all.end("db-3", "TERM");
    all.start_again("db-3");
    all.expect_health(NODES);

    all.end("db-2", "KILL");
    sh(&format!("rm -r {}", votes[1]));
    all.start_again("db-2");
    let lost = "✗ voters: db-2 has lost its data directory…→ run `nebula voters replace db-2 db-2`";
    all.expect_problem("voter has lost its data directory", "r", &[lost]);
    all.expect("voters replace db-2 db-2", 0, &["leads"]);
    all.expect_health(NODES);

    for (name, dir) in [("db-2", &votes[1]), ("db-3", &votes[2])] {
        all.end(name, "KILL");
        sh(&format!("rm -r {dir}/*"));
    }
    all.expect_problem("two voters permanently lost", "r", &["is missing…`nebula voters recover`"]);
    all.expect("voters", 1, &["db-2…missing"]);
    all.expect(
        "voters recover",
        2,
        &["db-1 would continue without db-2, db-3", "releases all locks"],
    );
    all.expect("voters recover --force", 0, &["db-1…leads"]);
    all.expect("lock backup --timeout 30 -- echo done", 0, &["done"]);
    // The recovered state is persisted on disk.
    all.end("db-1", "KILL");
    ["db-1", "db-2", "db-3"].iter().for_each(|name| all.start_again(name));
    all.wait_for_doctor("new voters wait", "r", MINUTE, |_, printed| {
        has(printed, &["✓ voters: 1 of 1", "`nebula voters add db-2`", "`nebula voters add db-3`"])
    });
    all.expect("voters add db-2 db-3", 0, &["leads"]);
    all.expect_health(NODES);
}

/// Most of these problems are still reported for a minute after they end, so all of them show up
/// together.
fn set_up_wrongly(all: &mut Machines) {
    let (runtime, seed) = ("MACULA_RUNTIME_DIR", "MACULA_SEEDS");
    let key = all.path("twin.key");
    sh(&format!("cp {} {key}", all.path("till-1.key")));
    all.start_node("r2", "twin", &[("NODE__IDENTITY", &key)]);
    let same = "✗ keys…has the same node key as…→…a unique key";
    all.expect_problem("two nodes with one key", "r", &[same]);
    all.end("twin", "TERM");

    all.start_node("r2", "stranger", &[("MACULA_COOKIE", "the cookie of another cluster")]);
    let refused = "✗ cookies…rejected a node at 10.99.0.2…cluster secret…→ give that node";
    all.expect_problem("wrong cookie", "r", &[refused]);
    all.end("stranger", "TERM");

    all.start_node("b", "tester", &[("NODE__REALM", "staging")]);
    all.expect_problem("wrong realm", "r", &["✗ cookies…rejected a node at 10.99.0.12…realm"]);
    all.end("tester", "TERM");

    // Use the router of `a` as a host on which no other node runs.
    all.start_node("na", "hermit", &[(seed, "10.99.0.1:9999"), (runtime, &all.path("hermit"))]);
    let silent = "✗ seeds: no seed of hermit responds; 10.99.0.1:9999…→ correct or remove the seed";
    all.expect_problem("wrong seed", "na", &[silent]);
    all.end("hermit", "TERM");

    all.start_node("r2", "early", &[("FAKETIME", "+10m")]);
    let ahead = "✗ clocks: the clock of early on r2 (10.99.0.2) is 10 min ahead…→…NTP";
    all.expect_problem("clock ahead", "r", &[ahead]);
    all.end("early", "TERM");

    all.start_node("r2", "namesake", &[("NAME", "web-1")]);
    let places =
        ["✗ names: 2 nodes are named web-1…→…unique name", "names…on r2", "names…10.99.0.1"];
    all.expect_problem("two nodes with one name", "r", &places);
    all.end("namesake", "TERM");
    all.expect_health(NODES);

    all.end("till-2", "KILL");
    all.expect_problem("node permanently lost", "r", &["✗ lost: till-2…`nebula forget till-2`"]);
    all.expect("forget till-2", 0, &["till-2 is forgotten"]);
    all.expect_health(NODES - 1);
}
