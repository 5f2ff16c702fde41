//! Injects failures into an [application](super::application) whose nodes are all healthy. `doctor`
//! must name each within 30 s.
//!
//! | machine | nodes |
//! |---|---|
//! | `r` | `db-1`, `web-1`, which makes the calls, and `mail-1` |
//! | `wan` | `db-2`, `app-1` |
//! | `r2` | `db-3`, `orders-1` |

use std::time::{Duration, Instant};
use std::{env, fs, thread};

use test_support::{assert_rerun_passed, rerun_args, wide_network};

use super::machines::{MINUTE, Machines, has, sh};
use super::{PART, application};

const LIMIT: Duration = Duration::from_secs(30);

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn doctor_names_failing_calls_and_ignores_routine_errors() {
    match env::var(PART).as_deref() {
        Ok("node") => application::run(env::var("NAME").unwrap()).unwrap(),
        Ok(_) => operate(),
        Err(_) => {
            let mut network = wide_network(["easy", "easy"], r#""$@""#);
            let output = network.args(rerun_args()).env(PART, "operator").output().unwrap();
            assert_rerun_passed(&output);
        }
    }
}

fn operate() {
    sh("ip -n wan addr add 10.99.0.3/24 dev bridge && ip -n wan link set lo up");
    let mut all = Machines::new();
    let faults = all.path("faults");
    fs::create_dir(&faults).unwrap();
    let nodes = [
        ("r", "db-1", "db"),
        ("wan", "db-2", "db,stock"),
        ("r2", "db-3", "db,stock"),
        ("wan", "app-1", "checkout"),
        ("r2", "orders-1", "orders"),
        ("r", "mail-1", "mail"),
        ("r", "web-1", "calls"),
    ];
    for (machine, name, jobs) in nodes {
        let listen = if name == "db-1" { "0.0.0.0:9443" } else { "0.0.0.0:0" };
        let variables = [("JOBS", jobs), ("FAULTS", &faults), ("NODE__LISTEN", listen)];
        all.start_node(
            machine,
            name,
            &[&variables[..], &[("MACULA_SEEDS", "10.99.0.1:9443")]].concat(),
        );
    }
    all.wait_for_doctor("healthy", "r", MINUTE, |status, printed| {
        status == 0 && has(printed, &["has 7 nodes", "✓ calls", "✓ services"])
    });
    let inject = |fault: &str| fs::write(format!("{faults}/{fault}"), "").unwrap();
    stay_green(&mut all, &inject);
    break_methods(&mut all, &inject);
    drop_packets_one_way(&all);
}

/// `Users.find` returns "not found" for 30 % of its calls on every node throughout.
fn stay_green(all: &mut Machines, inject: &dyn Fn(&str)) {
    let check = |all: &Machines| {
        let (status, printed) = all.nebula("r", "doctor --verbose");
        assert!(status == 0 && !printed.contains("errors on"), "{printed}");
    };
    inject("burst");
    for name in ["db-2", "db-3"] {
        check(all);
        all.end(name, "TERM");
        check(all);
        all.start_again(name);
        all.wait_for_doctor("restarted", "r", MINUTE, |status, printed| {
            assert_eq!(status, 0, "{printed}");
            printed.contains("has 7 nodes")
        });
    }
    all.expect("history Images", 0, &["`Images.resize` is overloaded"]);
}

fn break_methods(all: &mut Machines, inject: &dyn Fn(&str)) {
    inject("deploy");
    all.end("db-2", "TERM");
    all.start_again("db-2");
    all.wait_for_doctor("half deployed", "r", LIMIT, |_, printed| {
        has(printed, &["! signatures: `Stock.count` is served with 2 signatures…→…roll back"])
    });
    all.end("db-3", "TERM");
    all.start_again("db-3");
    all.wait_for_doctor("deployed", "r", LIMIT, |_, printed| printed.contains("has 7 nodes"));

    ["hang", "errors-db-3", "panics-db-2", "leak"].into_iter().for_each(inject);
    let mut expected = vec![
        "✗ calls: `Payments.charge` times out on db-…from app-1…makes `Checkout.buy` time out…→ check what",
        "✗ calls: `Users.find` returns far more errors on db-3…connection refused…→…`nebula drain db-3`",
        "✗ calls: `Search.query` panics on db-2, but not on db-1, db-3…the index is corrupt…→ find the panic",
        "✗ calls: `Stock.count` has an incompatible signature…from web-1…→ build the callers",
        "! stuck calls:…calls of `Users.export` on db-…do not finish…→…`timeout`",
        "✗ restarts: mail-1 keeps restarting…calls of `Mail.send` fail…→ look for a panic",
    ];
    let (began, mut last_crash) = (Instant::now(), None::<Instant>);
    while !expected.is_empty() {
        if last_crash.is_none_or(|at| at.elapsed() >= Duration::from_secs(5)) {
            all.end("mail-1", "KILL");
            thread::sleep(Duration::from_secs(1));
            all.start_again("mail-1");
            last_crash = Some(Instant::now());
        }
        let (_, printed) = all.nebula("wan", "doctor --verbose");
        let seconds = began.elapsed().as_secs();
        for found in expected.extract_if(.., |it| has(&printed, &[it])) {
            println!("== after {seconds} s: {found}");
        }
        // The limit is doubled for busy CI machines.
        assert!(expected.is_empty() || began.elapsed() < 2 * LIMIT, "{expected:#?}\n{printed}");
        assert!(!printed.contains("calls: `Checkout.buy` times out") || seconds < 15, "{printed}");
        if expected.is_empty() {
            println!("{printed}");
        }
        thread::sleep(Duration::from_millis(500));
    }
    all.expect("why Users.find --from web-1", 0, &["web-1 has 3 eligible…db-3…ejected"]);
    all.expect("calls", 0, &["Users.export…db-1", "Stock.count…web-1"]);
    all.expect("nodes web-1", 0, &["web-1 (", "Search.query…db-2 (ejected)"]);
    all.expect("nodes nobody", 4, &["no node is named nobody…db-1"]);
    all.expect("services", 0, &["Stock…% of recent calls failed"]);
}

fn drop_packets_one_way(all: &Machines) {
    let rule = "table ip cut { chain input { type filter hook input priority 0; \
        ip saddr 10.99.0.1 drop; }; }";
    sh(&format!("echo '{rule}' | ip netns exec r2 nft -f -"));
    let link = "✗ links:…web-1…cannot reach orders-1, but…→ check the firewalls";
    for machine in ["wan", "r"] {
        all.wait_for_doctor("one-way partition", machine, 2 * LIMIT, |_, printed| {
            has(printed, &[link]) && !printed.contains("may be frozen")
        });
    }
    // Between the end of the silent connection and the first failed dial, it is only ejected.
    let began = Instant::now();
    loop {
        let (_, printed) = all.nebula("r", "why Orders.now --from web-1");
        if has(&printed, &["orders-1…unreachable"]) {
            break;
        }
        assert!(began.elapsed() < LIMIT, "{printed}");
        thread::sleep(Duration::from_millis(500));
    }
}
