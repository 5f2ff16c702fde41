//! A rolling upgrade of five processes to another release while they receive calls. No call fails,
//! and no value changes.

use e2e::{Orders, Site};

const NAMES: [&str; 5] = ["s1", "s2", "s3", "s4", "s5"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_call_fails_or_changes_its_values_when_five_processes_get_another_release() {
    let dir = tempfile::tempdir().unwrap();
    let site = Site::new(dir.path(), env!("CARGO_BIN_EXE_e2e")).subcommand("node");
    let mut servers = Vec::new();
    for name in NAMES {
        servers.push(site.serve_release("old", name, e2e::home()).await);
    }
    let node = site.node("client").start().await.unwrap();
    site.sees(&node, &NAMES).await;

    let orders = Orders::start(&node, 2);
    orders.more(100).await;
    assert_eq!(orders.placed()[1], 0, "no server has the new release yet");
    let mut upgraded = Vec::new();
    for server in servers {
        let (name, addr) = (server.name().to_owned(), server.addr());
        assert!(server.terminate().await.success());
        orders.more(100).await;
        let server = site.serve_release("new", &name, addr).await;
        site.reaches(&node, &server).await;
        upgraded.push(server);
        orders.more(100).await;
    }
    let [old, _] = orders.placed();
    orders.more(100).await;
    assert_eq!(orders.placed()[0], old, "no server has the old release any more");
    orders.stop().await;
}
