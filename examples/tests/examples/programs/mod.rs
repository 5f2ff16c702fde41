//! Runs the small examples and checks their output and exit status.

#![cfg(unix)]

mod auction;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream, UdpSocket};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use test_support::process::{Signal, signal};

/// A command that only connects to nodes of its own test.
fn program(path: &str, home: &Path) -> Command {
    let mut command = Command::new(path);
    command
        .env("MACULA_RUNTIME_DIR", home.join("run"))
        .env("MACULA_CONFIG_DIR", home.join("config"))
        .env("MACULA_COOKIE", "test cluster secret")
        .env("TMPDIR", home)
        .env_remove("MACULA_SEEDS")
        .stdin(Stdio::null());
    command
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// Runs a program that must succeed, and returns its output.
fn output_of(path: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let output = program(path, home.path()).output().unwrap();
    let story = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{story}\n{}", text(&output.stderr));
    story.to_owned()
}

fn assert_has_lines(story: &str, lines: &[&str]) {
    for line in lines {
        assert!(story.lines().any(|told| told == *line), "`{line}` is missing in:\n{story}");
    }
}

#[test]
fn hello_example_prints_its_greeting() {
    assert_eq!(output_of(env!("CARGO_BIN_EXE_hello")), "Hello, Ada!\n");
}

#[test]
fn rollout_example_stops_at_a_failing_canary_and_then_updates_all_nodes() {
    let story = output_of(env!("CARGO_BIN_EXE_rollout"));
    let (failed, succeeded) = story.split_once("version 3,").unwrap();
    assert!(failed.contains("stopped: the pool size") && !failed.contains("updated"), "{story}");
    assert_eq!(succeeded.matches(": updated").count(), 5, "{story}");
    assert!(succeeded.ends_with("6 nodes agree on version 3\n"), "{story}");
}

#[test]
fn fleet_example_updates_all_tills_although_a_hub_is_killed() {
    let home = tempfile::tempdir().unwrap();
    // The children inherit stderr, so this also waits until they have exited.
    let output = program(env!("CARGO_BIN_EXE_tills"), home.path()).arg("20").output().unwrap();
    let story = text(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{story}\n{}", text(&output.stderr));
    assert!(story.contains("killed hub-"), "{story}");
    assert_has_lines(story, &["10 tills in Europe reply", "20 of 20 tills have version 2"]);
}

#[test]
fn kv_example_hands_a_missed_write_to_the_restarted_replica() {
    let story = output_of(env!("CARGO_BIN_EXE_kv"));
    assert_has_lines(&story, &["hints delivered: 1", "after the handoff it has Some(\"black\")"]);
}

#[test]
fn models_example_answers_each_request_while_its_workers_change() {
    assert_has_lines(
        &output_of(env!("CARGO_BIN_EXE_models")),
        &[
            "scaled from zero: gpu-1",
            "another model:    gpu-2",
            "after eviction:   gpu-2",
            "scaled down:      gpu-1",
        ],
    );
}

#[test]
fn selectors_example_prints_chosen_nodes_and_why_others_are_excluded() {
    let story = output_of(env!("CARGO_BIN_EXE_selectors"));
    assert_has_lines(
        &story,
        &[
            "by tag:      cache@h1",
            "negation:    db-1@h1",
            "by name:     db-2@h2",
            "sel! macro:  db-1@h1",
            "by node id:  cache@h1",
            "all matches: cache@h1, db-2@h2",
            "  db-1@h1: lacks &gpu",
            "  web@h3: lacks &db",
        ],
    );
    assert!(story.contains("by closure:  db-"), "{story}");
}

#[test]
#[ignore = "slow"]
fn replicas_keep_all_items_through_a_lost_volume_and_a_removal() {
    let story = output_of(env!("CARGO_BIN_EXE_replicas"));
    assert_has_lines(&story, &["r1 has caught up", "2 of 3 replicas return all 100 items"]);
}

#[test]
fn build_with_all_roles_runs_as_db_and_as_web_node() {
    let story = output_of(env!("CARGO_BIN_EXE_roles"));
    assert_has_lines(
        &story,
        &[
            "this build carries: db, web",
            "db-1 runs",
            "web-1 runs",
            "title 1: Hard Times",
            "title 0: Some(\"A Tale of a Tub\")",
        ],
    );
}

#[test]
fn repository_behaves_the_same_in_another_process() {
    let (path, home) = (env!("CARGO_BIN_EXE_repository"), tempfile::tempdir().unwrap());
    let monolith = output_of(path);
    assert_has_lines(&monolith, &["error: cannot save grace: the address has no @"]);
    let store = Server::spawn(path, home.path(), &["store"]);
    let app = program(path, home.path()).arg("app").output().unwrap();
    let multicast =
        "quorum: saved on 1\nfirst: Some(User { email: \"alan@example.com\" })\nall: 1 replied\n";
    assert_eq!(text(&app.stdout), monolith + multicast, "{}", text(&app.stderr));
    store.end(Signal::TERM);
}

/// A running server; killed when dropped.
struct Server {
    child: Child,
    said: BufReader<ChildStdout>,
    address: String,
}

impl Server {
    fn start(home: &Path, args: &[&str]) -> Self {
        Self::spawn(env!("CARGO_BIN_EXE_hello_server"), home, args)
    }

    fn spawn(path: &str, home: &Path, args: &[&str]) -> Self {
        let mut command = program(path, home);
        let mut child = command.args(args).stdout(Stdio::piped()).spawn().unwrap();
        let mut said = BufReader::new(child.stdout.take().unwrap());
        let mut ready = String::new();
        said.read_line(&mut ready).unwrap();
        let address = ready.strip_prefix("serving at ").and_then(|rest| rest.split_once(';'));
        let address = address.expect(&ready).0.to_owned();
        Self { child, said, address }
    }

    /// Stops the server with `INT`, as Ctrl-C does, or with `TERM`, as a supervisor does.
    fn end(mut self, stop: Signal) -> String {
        signal(self.child.id(), stop);
        let mut rest = String::new();
        self.said.read_to_string(&mut rest).unwrap();
        assert_eq!(self.child.wait().unwrap().code(), Some(0), "{rest}");
        rest
    }

    fn greeting(&self, name: &str) -> String {
        format!("Hello, {name}! This is process {}.\n", self.child.id())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process has already exited, unless the test failed.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn client(home: &Path, args: &[&str]) -> Output {
    program(env!("CARGO_BIN_EXE_hello_client"), home).args(args).output().unwrap()
}

#[test]
fn client_finds_a_server_process_on_the_same_machine() {
    let home = tempfile::tempdir().unwrap();
    let server = Server::start(home.path(), &[]);
    let greeted = client(home.path(), &["Grace"]);
    assert_eq!(text(&greeted.stdout), server.greeting("Grace"), "{}", text(&greeted.stderr));
    assert_eq!(greeted.status.code(), Some(0));
    assert_eq!(server.end(Signal::INT), "shut down gracefully\n");
}

#[test]
fn client_finds_a_server_by_a_seed_from_its_arguments_or_environment() {
    let [here, there] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let server = Server::start(there.path(), &["127.0.0.1:0"]);
    let greeted = client(here.path(), &["Eve", &server.address]);
    assert_eq!(text(&greeted.stdout), server.greeting("Eve"), "{}", text(&greeted.stderr));
    let mut told = program(env!("CARGO_BIN_EXE_hello_client"), here.path());
    let told = told.arg("Ida").env("MACULA_SEEDS", format!(", {}\n", server.address));
    let greeted = told.output().unwrap();
    assert_eq!(text(&greeted.stdout), server.greeting("Ida"), "{}", text(&greeted.stderr));
    assert_eq!(server.end(Signal::TERM), "shut down gracefully\n");
}

#[test]
fn client_without_a_server_fails_with_advice_to_start_one() {
    let home = tempfile::tempdir().unwrap();
    let alone = client(home.path(), &[]);
    let advice = text(&alone.stderr);
    assert_eq!((alone.status.code(), text(&alone.stdout)), (Some(1), ""), "{advice}");
    assert!(advice.contains("client (does not serve it)"), "{advice}");
    assert!(advice.contains("cargo run -p examples --bin hello_server"), "{advice}");
}

/// Covers Malla's tutorials: cases CB-23, RT-17 and CFG-14.
#[test]
fn calculator_example_changes_plugins_and_configuration_at_run_time() {
    assert_has_lines(
        &output_of(env!("CARGO_BIN_EXE_calculator")),
        &[
            "plugins, outermost first: Guard, Float, round, add, multiply",
            "  add(6, 7)",
            "6 + 7 = 13.0",
            "6 * 7 = 42.0",
            "without Float: 6 + 7 = 13",
            "with Float again: 6 + 7 = 13",
            "6 / 7 = 0.86",
            "with four decimals: 6 / 7 = 0.8571",
            "unchanged: 6 / 7 = 0.8571",
            "6 / 0: bad_request (400): cannot divide by zero",
        ],
    );
}

#[test]
fn storage_example_serves_reads_while_one_node_is_paused() {
    assert_has_lines(
        &output_of(env!("CARGO_BIN_EXE_storage")),
        &[
            "written on 3 nodes",
            "read from one node: Some(\"Bern\")",
            "s1 is paused (disk check)",
            "100 reads, 0 failed",
            "s1 is running (disk check passed)",
            "s2 still has Some(\"Bern\")",
            "deleted: true",
        ],
    );
}

/// A timeout that expires only if the test is failing.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A running program with piped input and output; killed when dropped.
struct Running {
    child: Child,
    lines: Receiver<String>,
}

impl Running {
    fn start(path: &str, home: &Path, args: &[&str]) -> Self {
        let mut command = program(path, home);
        let command = command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let lines = lines_of(child.stdout.take().unwrap());
        Self { child, lines }
    }

    /// Starts a program that writes its messages to standard error.
    fn start_with_messages(path: &str, home: &Path, args: &[&str]) -> (Self, Receiver<String>) {
        let mut command = program(path, home);
        let command = command.args(args).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let messages = lines_of(child.stderr.take().unwrap());
        let lines = lines_of(child.stdout.take().unwrap());
        (Self { child, lines }, messages)
    }

    fn interrupt(&self) {
        signal(self.child.id(), Signal::INT);
    }

    /// Waits for a line with this prefix, and returns the rest of the line.
    fn wait_for(&self, begin: &str) -> String {
        wait_for(&self.lines, begin)
    }

    /// The address of the web page that the program serves.
    fn address(&self) -> String {
        let rest = self.wait_for("open http://");
        rest.split(';').next().unwrap().to_owned()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads a stream's lines on a separate thread, so that they can be received with a timeout.
fn lines_of(stream: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            let _ = sender.send(line);
        }
    });
    lines
}

fn wait_for(lines: &Receiver<String>, begin: &str) -> String {
    loop {
        let line = lines.recv_timeout(TIMEOUT);
        let line = line.unwrap_or_else(|_| panic!("no line begins with `{begin}`"));
        if let Some(rest) = line.strip_prefix(begin) {
            return rest.to_owned();
        }
    }
}

/// Sends an HTTP request, and returns the connection, from which the response can be read.
fn send(server: &str, request: &str) -> TcpStream {
    let mut connection = TcpStream::connect(server).unwrap();
    connection.write_all(request.as_bytes()).unwrap();
    connection
}

#[test]
fn chat_prints_messages_of_another_process_and_exits_at_eof() {
    let home = tempfile::tempdir().unwrap();
    let [mut ada, mut bob] = ["ada", "bob"]
        .map(|name| Running::start(env!("CARGO_BIN_EXE_chat"), home.path(), &[name, "lobby"]));
    ada.wait_for("(in the chat: ada, bob)");
    bob.wait_for("(in the chat: bob, ada)");
    ada.child.stdin.as_ref().unwrap().write_all(b"hello \x1b[2J\n").unwrap();
    assert_eq!(bob.wait_for("ada: "), "hello \\u{1b}[2J");
    drop(ada.child.stdin.take());
    assert_eq!(ada.child.wait().unwrap().code(), Some(0));
    bob.wait_for("(in the chat: bob)");
    drop(bob.child.stdin.take());
    assert_eq!(bob.child.wait().unwrap().code(), Some(0));
}

#[test]
fn live_example_shows_events_of_another_process_and_exits_with_a_page_open() {
    let home = tempfile::tempdir().unwrap();
    let start = || Running::start(env!("CARGO_BIN_EXE_live"), home.path(), &["0"]);
    let (mut shows, publishes) = (start(), start());
    let page = lines_of(send(&shows.address(), "GET /events HTTP/1.1\r\nHost: x\r\n\r\n"));
    let publisher = publishes.address();
    let deadline = Instant::now() + TIMEOUT;
    // The two nodes may not have discovered each other yet, so publish until an event arrives.
    let event = loop {
        assert!(Instant::now() < deadline, "no event has arrived");
        let head = "POST /events HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\
                    Content-Type: application/json\r\nContent-Length: 19\r\n\r\n";
        let mut response = String::new();
        let mut connection = send(&publisher, &format!(r#"{head}{{"text":"<b>x</b>"}}"#));
        connection.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        let mut arrived = std::iter::from_fn(|| page.recv_timeout(Duration::from_millis(200)).ok());
        if let Some(event) = arrived.find(|line| line.starts_with("data: ")) {
            break event;
        }
    };
    assert!(event.ends_with(r#","<b>x</b>"]"#), "{event}");
    shows.interrupt();
    assert_eq!(shows.child.wait().unwrap().code(), Some(0));
}

/// `.ci/clients` tests the rest with generated clients.
#[test]
fn gateway_example_describes_all_its_types_and_exits_on_a_signal() {
    let home = tempfile::tempdir().unwrap();
    let mut gateway = Running::start(env!("CARGO_BIN_EXE_gateway"), home.path(), &["0"]);
    let address = gateway.address().replace("/openapi.json", "");
    let deadline = Instant::now() + TIMEOUT;
    let mut document = String::new();
    // The two nodes may not have fully discovered each other yet.
    while !document.contains("deliverOn") || document.contains("Not described") {
        assert!(Instant::now() < deadline, "{document}");
        document.clear();
        let request = "GET /openapi.json HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
        send(&address, request).read_to_string(&mut document).unwrap();
    }
    gateway.interrupt();
    assert_eq!(gateway.child.wait().unwrap().code(), Some(0));
}

#[test]
fn online_example_shows_who_is_there_until_a_process_is_killed_or_a_page_closed() {
    let home = tempfile::tempdir().unwrap();
    let [ada, mut bob] = ["ada", "bob\x1b"]
        .map(|name| Running::start(env!("CARGO_BIN_EXE_online"), home.path(), &[name, "0"]));
    let address = ada.address();
    ada.wait_for("bob\\u{1b} is online: terminal on online-");
    bob.wait_for("ada is online: terminal on online-");

    let page = send(&address, "GET /events/@%3Cb%3E HTTP/1.1\r\nHost: x\r\n\r\n");
    let events = lines_of(page.try_clone().unwrap());
    let mut people = [(); 3].map(|()| wait_for(&events, "data: "));
    people.sort();
    for (person, begin) in people.iter().zip([
        r#"["<b>",["page on online-"#,
        r#"["ada",["terminal on online-"#,
        r#"["bob\u001b",["terminal on online-"#,
    ]) {
        assert!(person.starts_with(begin), "{people:?}");
    }
    bob.wait_for("<b> is online: page on online-");

    bob.child.kill().unwrap();
    ada.wait_for("bob\\u{1b} has left");
    assert_eq!(wait_for(&events, "data: "), r#"["bob\u001b",[]]"#);
    page.shutdown(Shutdown::Both).unwrap();
    ada.wait_for("<b> has left");
}

#[test]
fn relay_example_prints_its_seed_and_rejects_an_invalid_address() {
    let home = tempfile::tempdir().unwrap();
    let port = UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let relay = Running::start(env!("CARGO_BIN_EXE_relay"), home.path(), &[&port.to_string()]);
    let how = relay.wait_for("relaying; ");
    assert!(how.contains(&format!("MACULA_SEEDS={port}")), "{how}");
    let wrong = program(env!("CARGO_BIN_EXE_relay"), home.path()).arg("example.org").output();
    assert_eq!(wrong.unwrap().status.code(), Some(2));
}

#[test]
fn singleton_example_fails_over_when_its_process_is_killed() {
    let home = tempfile::tempdir().unwrap();
    let mut nodes = ["1", "2", "3"]
        .map(|number| Running::start(env!("CARGO_BIN_EXE_singleton"), home.path(), &[number]));
    let first = nodes[0].wait_for("ticket ");
    let (ticket, node) = first.split_once(" from singleton-").unwrap();
    let runs: usize = node.parse().unwrap();
    nodes[runs - 1].child.kill().unwrap();
    let token = |ticket: &str| ticket.split('-').next().unwrap().parse::<u64>().unwrap();
    let other = &nodes[runs % 3];
    loop {
        let next = other.wait_for("ticket ");
        if !next.ends_with(node) {
            assert!(token(&next) > token(ticket), "{next} after {ticket}");
            break;
        }
    }
}

#[test]
#[ignore = "slow"]
fn copy_example_resumes_at_the_same_offset_when_the_sender_is_killed() {
    let home = tempfile::tempdir().unwrap();
    let [folder, copy] = ["folder", "copy"].map(|name| home.path().join(name));
    std::fs::create_dir(&folder).unwrap();
    let mut file = std::fs::File::create(folder.join("data")).unwrap();
    let mut hasher = blake3::Hasher::new();
    let mib = 256_u64;
    // Every 4 KiB block is unique, so that the checksum detects missing or duplicated blocks.
    let mut block = [7; 4096];
    for number in 0..mib * 256 {
        block[..8].copy_from_slice(&number.to_le_bytes());
        hasher.update(&block);
        file.write_all(&block).unwrap();
    }

    let path = env!("CARGO_BIN_EXE_copy");
    let mut servers =
        [(); 2].map(|()| Running::start(path, home.path(), &["serve", folder.to_str().unwrap()]));
    servers.iter().for_each(|server| drop(server.wait_for("serving ")));
    let args = ["get", "data", copy.to_str().unwrap()];
    let (mut client, progress) = Running::start_with_messages(path, home.path(), &args);
    let sender = wait_for(&progress, "copy-");
    if sender.starts_with(&format!("{}: ", servers[1].child.id())) {
        servers.swap(0, 1);
    }
    servers[0].child.kill().unwrap();
    assert!(!copy.exists(), "the target must not exist before the copy is complete");
    wait_for(&progress, &format!("copy-{}: ", servers[1].child.id()));
    let end = client.wait_for(&format!("{} is complete", copy.display()));
    assert!(end.ends_with(&hasher.finalize().to_string()), "{end}");
    assert_eq!(client.child.wait().unwrap().code(), Some(0));
    let copied = std::fs::File::open(&copy).unwrap();
    assert_eq!(blake3::Hasher::new().update_reader(copied).unwrap().finalize(), hasher.finalize());

    for name in ["../copy", "..", "missing"] {
        let to = home.path().join("refused");
        let refused = program(path, home.path()).args(["get", name]).arg(&to).output().unwrap();
        let error = text(&refused.stderr);
        assert!(error.contains(&format!("`{name}`")) && error.lines().count() == 1, "{error}");
        assert_eq!((refused.status.code(), to.exists()), (Some(1), false));
    }
}
