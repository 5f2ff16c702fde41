//! Runs examples as they are deployed: as PID 1 of a container, and behind a load balancer.

#![cfg(target_os = "linux")]

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use test_support::nginx::{Nginx, reserve_address};
use test_support::process::{Signal, signal};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UdpSocket, UnixDatagram};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// A timeout that expires only if the test is failing.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const COOKIE: &str = "test cluster secret";

/// Builds a command whose process connects only to nodes of the same test.
fn program(path: &str, home: &Path) -> Command {
    let mut command = Command::new(path);
    command
        .env("MACULA_RUNTIME_DIR", home.join("run"))
        .env("MACULA_CONFIG_DIR", home.join("config"))
        .env("MACULA_COOKIE", COOKIE)
        .env_remove("MACULA_SEEDS")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command
}

#[tokio::test]
#[ignore = "needs user namespaces"]
async fn pid_1_shuts_down_on_a_signal_during_startup() {
    const CONTAINER: [&str; 4] = ["--map-root-user", "--pid", "--fork", "--kill-child"];
    let made = Command::new("unshare").args(CONTAINER).arg("true").output().await.unwrap();
    assert!(made.status.success(), "cannot create a PID namespace: {made:?}");
    let check = async |path: &str, args: &[&str], stop: Signal| {
        let home = tempfile::tempdir().unwrap();
        // Startup waits for this seed, which never responds.
        let seed = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut command = program("unshare", home.path());
        command.args(CONTAINER).arg(path).args(args).env("PROBES", "127.0.0.1:0");
        command.env("MACULA_SEEDS", seed.local_addr().unwrap().to_string());
        let container = command.spawn().unwrap();
        timeout(WAIT_TIMEOUT, seed.recv(&mut [0; 2048])).await.unwrap().unwrap();
        let outer = container.id().unwrap();
        let first = std::fs::read_to_string(format!("/proc/{outer}/task/{outer}/children"));
        signal(first.unwrap().trim().parse().unwrap(), stop);
        let ended = timeout(WAIT_TIMEOUT, container.wait_with_output()).await;
        let ended = ended.expect("the process ignored the signal").unwrap();
        assert_eq!(ended.status.code(), Some(0), "{path}: {ended:?}");
    };
    tokio::join!(
        check(env!("CARGO_BIN_EXE_server"), &[], Signal::TERM),
        check(env!("CARGO_BIN_EXE_live"), &["0"], Signal::INT),
    );
}

#[tokio::test]
async fn server_notifies_systemd_when_it_is_ready() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    let mut command = program(env!("CARGO_BIN_EXE_server"), home.path());
    let _server = command.env("PROBES", "127.0.0.1:0").env("NOTIFY_SOCKET", path).spawn().unwrap();
    let mut message = [0; 64];
    let length = timeout(WAIT_TIMEOUT, systemd.recv(&mut message)).await.unwrap().unwrap();
    assert_eq!(&message[..length], b"READY=1");
}

async fn probe(at: SocketAddr, path: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(at).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

#[tokio::test]
async fn store_is_live_but_not_ready_until_it_has_caught_up() {
    let home = tempfile::tempdir().unwrap();
    let topology = home.path().join("nodes.toml");
    std::fs::write(&topology, "[nodes]\na = ['store']\nb = ['store']\nc = ['store']\n").unwrap();
    let (at, _reservation) = reserve_address();
    let mut command = program(env!("CARGO_BIN_EXE_store"), home.path());
    command.env("HOSTNAME", "a").env("NODE__TOPOLOGY", topology).env("RUST_LOG", "info");
    command.env("DATA", home.path().join("data")).env("PROBES", at.to_string());
    let mut store = command.spawn().unwrap();
    let mut log = BufReader::new(store.stdout.take().unwrap()).lines();
    let first_attempt = async {
        while !log.next_line().await.unwrap().unwrap().contains("has not caught up yet") {}
    };
    timeout(WAIT_TIMEOUT, first_attempt).await.unwrap();

    for (path, status) in [("/live", "200"), ("/metrics", "200"), ("/ready", "503")] {
        let response = probe(at, path).await.unwrap();
        assert_eq!(response.split(' ').nth(1), Some(status), "{path}: {response}");
    }
    signal(store.id().unwrap(), Signal::TERM);
    assert_eq!(timeout(WAIT_TIMEOUT, store.wait()).await.unwrap().unwrap().code(), Some(0));
}

/// Starts an example, and waits until it serves.
async fn start(path: &str, home: &Path, at: SocketAddr) -> Child {
    let mut child = program(path, home).arg(at.port().to_string()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    while !timeout(WAIT_TIMEOUT, lines.next_line())
        .await
        .unwrap()
        .unwrap()
        .unwrap()
        .starts_with("open")
    {}
    child
}

/// Restarts two processes of an example in turn, while clients send this `POST`, which nginx does
/// not retry.
async fn restart_under_load(name: &str, path: &str, home: &Path, (target, body): (&str, &str)) {
    let reserved = [(); 2].map(|()| reserve_address());
    let addresses = reserved.each_ref().map(|(at, _)| *at);
    let nginx = Arc::new(Nginx::start(name, &addresses).await);
    let mut servers =
        [start(path, home, addresses[0]).await, start(path, home, addresses[1]).await];
    let request = format!(
        "POST {target} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut clients = JoinSet::new();
    for _ in 0..4 {
        let (nginx, request) = (Arc::clone(&nginx), request.clone());
        clients.spawn(async move {
            loop {
                let response = nginx.exchange(&request).await;
                if !response.starts_with("HTTP/1.1 200 ") {
                    return response;
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
    }
    let restarts = async {
        for (server, at) in servers.iter_mut().zip(addresses) {
            // Lets nginx's 10 s exclusion of the first server expire before the second restart.
            sleep(Duration::from_secs(if at == addresses[0] { 1 } else { 12 })).await;
            signal(server.id().unwrap(), Signal::TERM);
            assert_eq!(server.wait().await.unwrap().code(), Some(0));
            while nginx.failures(at) == 0 {
                sleep(Duration::from_millis(50)).await;
            }
            *server = start(path, home, at).await;
        }
    };
    tokio::select! {
        lost = clients.join_next() => panic!("a request was lost: {lost:?}\n{}", nginx.log()),
        ended = timeout(3 * WAIT_TIMEOUT, restarts) => ended.unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs nginx"]
async fn live_example_loses_no_request_when_it_is_restarted_behind_a_load_balancer() {
    let home = tempfile::tempdir().unwrap();
    let request = ("/events", r#"{"text":"tea"}"#);
    restart_under_load("live", env!("CARGO_BIN_EXE_live"), home.path(), request).await;
}
