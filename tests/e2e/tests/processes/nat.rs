//! NAT traversal: two machines with the same private address call each other from behind two NATs.
//! Needs Linux, root, iproute2 and nftables; `macula/tests/mesh/nat/mod.rs` simulates the same
//! scenarios without these requirements. The nightly profile repeats each case for the measurements
//! in tests/results.md.

use std::collections::BTreeMap;

use test_support::{by_profile, require, wide_network};

/// Starts a relay and a server, which exit with the script.
const START: &str = r#"
(exec ip netns exec r "$E2E" reach relay 10.99.0.1:9443) &
first=$!
on b "$E2E" reach serve "$SEEDS" &
sleep 1
"#;

/// The statistics that a caller has printed.
type CallStats = BTreeMap<String, String>;

/// Runs a script between two NATs of these kinds, and returns its caller's statistics.
fn run([a, b]: [&str; 2], seeds: &str, script: &str) -> CallStats {
    let script = format!("{START}\n{script}");
    let mut lines = run_script([a, b], seeds, &script);
    assert_eq!(lines.len(), 1, "{lines:?}");
    lines.remove(0)
}

/// Runs a script, and returns the statistics in each line that it prints.
fn run_script([a, b]: [&str; 2], seeds: &str, script: &str) -> Vec<CallStats> {
    let mut command = wide_network([a, b], script);
    command.env("E2E", env!("CARGO_BIN_EXE_e2e")).env("SEEDS", seeds);
    for proxy in ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY", "NO_PROXY"] {
        command.env_remove(proxy);
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8_lossy(&output.stdout);
    println!("{a} {b}: {}", printed.trim());
    let pairs = |line: &str| {
        let pairs = line.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    };
    printed.lines().map(pairs).collect()
}

fn runs() -> usize {
    by_profile(1, 1, 20)
}

/// The median of a measurement, in milliseconds.
fn median(figures: &[CallStats], name: &str) -> f64 {
    let mut values: Vec<f64> = figures.iter().filter_map(|run| run[name].parse().ok()).collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn machines_behind_nats_call_each_other_and_find_a_direct_path_if_possible() {
    for kinds in [["easy", "easy"], ["hard", "easy"], ["hard", "hard"]] {
        let call = r#"on a "$E2E" reach call "$SEEDS" 3"#;
        let figures: Vec<_> = (0..runs()).map(|_| run(kinds, "10.99.0.1:9443", call)).collect();
        let is_easy = kinds == ["easy", "easy"];
        for run in &figures {
            assert_eq!(run["failed"], "0", "{kinds:?}");
            assert_eq!(run["ends"], if is_easy { "direct" } else { "relayed" }, "{kinds:?}");
        }
        println!(
            "{kinds:?}, {} runs: first reply after {} ms, direct path after {} ms, 1 MiB round \
             trip: relayed {} ms, direct {} ms",
            figures.len(),
            median(&figures, "first"),
            median(&figures, "direct"),
            median(&figures, "relayed_mb"),
            median(&figures, "direct_mb"),
        );
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn calls_fall_back_to_the_relay_when_the_direct_path_is_blocked() {
    let cut = r#"
        (sleep 3
         on na nft add rule ip filter cut ip daddr 10.99.0.12 drop
         on nb nft add rule ip filter cut ip daddr 10.99.0.11 drop
         sleep 5
         on na nft flush chain ip filter cut
         on nb nft flush chain ip filter cut) &
        on a "$E2E" reach call "$SEEDS" 20
    "#;
    for _ in 0..runs() {
        let figures = run(["easy", "easy"], "10.99.0.1:9443", cut);
        assert_eq!((&*figures["failed"], &*figures["ends"]), ("0", "direct"));
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn calls_fail_over_to_another_relay_when_their_relay_is_killed() {
    let kill = r#"
        on r2 "$E2E" reach relay 10.99.0.2:9443 &
        sleep 1
        (sleep 4; kill -9 "$first"; sleep 1; ! kill -0 "$first" 2>/dev/null || echo "it lives") &
        on a "$E2E" reach call "$SEEDS" 12
    "#;
    for _ in 0..runs() {
        let figures = run(["hard", "hard"], "10.99.0.1:9443,10.99.0.2:9443", kill);
        assert_eq!((&*figures["failed"], &*figures["ends"]), ("0", "relayed"));
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn calls_arrive_when_their_relay_is_known_by_its_second_address() {
    let script = r#"
        on r ip addr add 10.99.0.3/24 dev wan
        (exec ip netns exec r "$E2E" reach relay 0.0.0.0:9443 10.99.0.3:9443) &
        sleep 1
        on b "$E2E" reach serve "$SEEDS" &
        sleep 1
        on a "$E2E" reach call "$SEEDS" 3
    "#;
    for _ in 0..runs() {
        let lines = run_script(["hard", "hard"], "10.99.0.3:9443", script);
        assert_eq!((&*lines[0]["failed"], &*lines[0]["ends"]), ("0", "relayed"), "{lines:?}");
    }
}

/// Blocks all outbound traffic from both networks except TCP to port 443.
const ONLY_TCP: &str = r#"
for nat in na nb; do
  on $nat nft add rule ip filter cut iifname lan tcp dport 443 accept
  on $nat nft add rule ip filter cut iifname lan "${VERDICT:-drop}"
done
"#;

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn tcp_only_machines_use_all_features_and_return_to_udp_when_unblocked() {
    let members = r#"
        on r "$E2E" reach tcp-relay 10.99.0.1:9443 0.0.0.0:443 &
        exec 3< <(on a "$E2E" reach member a b "$SEEDS" & on b "$E2E" reach member b a "$SEEDS")
        both() { for _ in a b; do read -r -t 90 -u 3 line; echo "$line"; done; }
        both
        for nat in na nb; do on $nat nft flush chain ip filter cut; done
        both
    "#;
    // Test both a firewall that silently drops packets and one that rejects them.
    for verdict in ["drop", "reject"] {
        let script = format!("VERDICT={verdict}\n{ONLY_TCP}{members}");
        let lines = run_script(["easy", "easy"], "10.99.0.1:9443", &script);
        let ways: Vec<_> = lines.iter().map(|line| [&*line["relay"], &*line["other"]]).collect();
        assert_eq!(ways, [["tcp", "relayed"], ["tcp", "relayed"], ["udp"; 2], ["udp"; 2]]);
        assert_ne!(lines[0]["token"], lines[1]["token"]);
    }
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn calls_continue_through_an_http_proxy_that_closes_each_connection() {
    let script = r#"
        on na nft add rule ip filter cut drop
        on a ip route del default
        on r "$E2E" reach tcp-relay 10.99.0.1:9443 0.0.0.0:443 &
        on na "$E2E" reach proxy 192.168.1.1:3128 10.99.0.1:443 &
        on b "$E2E" reach serve "$SEEDS" &
        sleep 1
        https_proxy=http://till:se%40cret@192.168.1.1:3128 no_proxy= \
            on a "$E2E" reach call relay.invalid:9443 7
    "#;
    let lines = run_script(["easy", "easy"], "10.99.0.1:9443", script);
    assert_eq!((&*lines[0]["failed"], &*lines[0]["ends"]), ("0", "relayed"), "{lines:?}");
}

#[test]
#[ignore = "needs root, iproute2, nftables, nginx and openssl"]
fn calls_arrive_when_nginx_has_port_443_of_the_relay() {
    require("nginx");
    require("openssl");
    // nginx terminates TLS, and encrypts again towards the relay.
    let location = "location = /macula { proxy_pass https://127.0.0.1:8443; \
        proxy_ssl_protocols TLSv1.3; proxy_http_version 1.1; \
        proxy_set_header Connection upgrade; proxy_set_header Upgrade $http_upgrade; }";
    let dir = tempfile::tempdir().unwrap();
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}} http {{ access_log off; server {{
         listen 443 ssl; ssl_protocols TLSv1.3; ssl_certificate cert; ssl_certificate_key key; {location} }} }}"
    );
    std::fs::write(dir.path().join("nginx.conf"), config).unwrap();
    let script = r#"
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=shop -keyout key -out cert 2>/dev/null
        on r nginx -e stderr -p "$PWD" -c nginx.conf &
        on r "$E2E" reach tcp-relay 10.99.0.1:9443 127.0.0.1:8443 &
        sleep 1
        on b "$E2E" reach serve "$SEEDS" &
        on a "$E2E" reach call "$SEEDS" 3
    "#;
    let script = format!("cd '{}'\n{ONLY_TCP}{script}", dir.path().display());
    let lines = run_script(["easy", "easy"], "10.99.0.1:9443", &script);
    assert_eq!((&*lines[0]["failed"], &*lines[0]["ends"]), ("0", "relayed"), "{lines:?}");
}

#[test]
#[ignore = "needs root, iproute2 and nftables"]
fn nodes_in_one_local_network_find_only_those_of_their_realm() {
    // The last node has a different cluster secret.
    let look = r#"
        on r "$E2E" reach lan "one cookie of this test" 5 &
        on r2 "$E2E" reach lan "one cookie of this test" 5 &
        on na "$E2E" reach lan "another cookie of this test" 5 &
        wait
    "#;
    for _ in 0..runs() {
        let lines = run_script(["easy", "easy"], "", look);
        let mut found: Vec<_> = lines.iter().map(|line| &*line["found"]).collect();
        found.sort_unstable();
        assert_eq!(found, ["0", "1", "1"]);
        assert!(lines.iter().all(|line| line["refused"] == "0"), "{lines:?}");
    }
}
