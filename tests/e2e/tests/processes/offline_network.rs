//! Nodes on a machine without a route to the internet, in a network namespace that the test
//! creates.

use std::fs;
use std::process::Command;

/// Starts two servers. The second listens on the wildcard address and has the first as a seed, by
/// host name. It can learn its own reachable address only from that connection.
const SCRIPT: &str = r#"
ip link set lo up
ip addr add 10.1.0.1/24 dev lo
mount --bind "$DIR/hosts" /etc/hosts
(sleep 60 & echo $! >"$DIR/pid"; wait) | "$E2E" node s1 10.1.0.1:7001 "$DIR/1" >"$DIR/s1" &
until grep -q ready "$DIR/s1"; do sleep 0.05; done
MACULA_SEEDS=seed.test:7001 "$E2E" node s2 0.0.0.0:7002 "$DIR/2" </dev/null
kill "$(cat "$DIR/pid")"
wait
"#;

fn in_own_network(script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--net", "--mount", "sh", "-eu", "-c", script]);
    command
}

#[test]
#[ignore = "needs user namespaces and iproute2"]
fn node_announces_the_address_from_which_it_dials_when_its_seeds_have_names() {
    test_support::require("ip");
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("hosts"), "127.0.0.1 localhost\n10.1.0.1 seed.test\n").unwrap();
    let mut command = in_own_network(SCRIPT);
    command.env("DIR", dir.path()).env("E2E", env!("CARGO_BIN_EXE_e2e"));
    let output = command.env("MACULA_COOKIE", "the cookie of this test").output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(said.starts_with("ready 10.1.0.1:7002 "), "{output:?}");
}
