//! Options for scripts, as flags and as environment variables.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::common::{TestCluster, visits};
use crate::output;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The sorted values of `key` in the rows that a command prints, with `NEBULA_LIVE` set to `live`.
async fn listed(cluster: &TestCluster, args: &[&str], live: &str, key: &str) -> Vec<String> {
    let mut nebula = cluster.nebula();
    nebula.env("NEBULA_LIVE", live);
    let rows: Vec<Value> = serde_json::from_slice(&output(nebula, args).await.stdout).unwrap();
    let mut values = Vec::from_iter(rows.iter().map(|row| row[key].as_str().unwrap().to_owned()));
    values.sort();
    values
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn live_omits_a_lost_node_and_its_service() {
    let cluster = TestCluster::start(&format!("cli-live-{}", std::process::id())).await;
    let lost = cluster.join("web-1").await;
    lost.serve(visits()).await.unwrap();
    cluster.node.wait_for_services(["Visits"], WAIT_TIMEOUT).await.unwrap();
    lost.mesh().abort();
    let is_listed_as_lost = async {
        while listed(&cluster, &["nodes"], "", "state").await != ["lost", "up"] {
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(WAIT_TIMEOUT, is_listed_as_lost).await.unwrap();

    for (command, key, live, all) in [
        ("nodes", "name", ["db-1"], ["db-1", "web-1"]),
        ("services", "service", ["Users"], ["Users", "Visits"]),
    ] {
        assert_eq!(listed(&cluster, &[command], "0", key).await, all);
        assert_eq!(listed(&cluster, &[command, "--live"], "", key).await, live);
        assert_eq!(listed(&cluster, &[command], "1", key).await, live);
        assert_eq!(listed(&cluster, &[command, "--all"], "1", key).await, all);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_compresses_unless_its_variable_is_set() {
    let cluster = TestCluster::start(&format!("cli-gzip-{}", std::process::id())).await;
    for (value, is_compressed) in [("0", true), ("1", false)] {
        let mut nebula = cluster.nebula();
        nebula.args(["gateway", "--listen=127.0.0.1:0", "--expose=Users.find"]);
        nebula.env("NEBULA_NO_COMPRESSION", value).stderr(Stdio::piped());
        let get_document = move || {
            let mut gateway = nebula.spawn().unwrap();
            let mut lines = BufReader::new(gateway.stderr.take().unwrap()).lines();
            let address = lines.find_map(|line| {
                Some(line.unwrap().split_once("is at http://")?.1.split(',').next()?.to_owned())
            });
            let response = address.map(|address| get(&address, "/openapi.json"));
            gateway.kill().unwrap();
            gateway.wait().unwrap();
            response.expect("the gateway has not started")
        };
        let response = spawn_blocking(get_document).await.unwrap().unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert_eq!(response.contains("content-encoding: gzip"), is_compressed, "{response}");
    }
}

fn get(address: &str, path: &str) -> std::io::Result<String> {
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let headers = format!("host: {address}\r\naccept-encoding: gzip\r\nconnection: close");
    connection.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
    let mut response = Vec::new();
    connection.read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}
