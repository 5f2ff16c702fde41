#![cfg(target_os = "linux")]

#[path = "../../../extensions/cli/tests/cli/dashboard/browser.rs"]
#[expect(dead_code)]
mod browser;
#[path = "login/reconnection.rs"]
mod reconnection;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use login::notes::NotesClient;
use login::token::Key;
use nebula::prelude::*;
use serde_json::json;
use test_support::nginx::reserve_address;
use test_support::postgres::Postgres;
use test_support::process::{COOKIE, Process, eventually, program};

use crate::browser::Browser;

const SECRET: &str = "a secret that only this test uses";

fn login(home: &Path, args: &[&str]) -> std::process::Command {
    let mut command = program(env!("CARGO_BIN_EXE_login"), home);
    command.args(args).env("LOGIN_SECRET", SECRET).env("NODE__DEFAULT_TIMEOUT", "60s");
    command
}

/// Requests a note with these extra header lines. Returns the status and body.
fn read(gateway: &str, id: u8, head: &str) -> (u16, String) {
    let mut connection = TcpStream::connect(gateway).unwrap();
    let request = format!(
        "POST /Notes/read HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{head}\
         content-type: application/json\r\ncontent-length: 3\r\n\r\n[{id}]"
    );
    connection.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
}

fn bearer(token: &str) -> String {
    format!("authorization: Bearer {}\r\n", token.trim())
}

#[test]
fn user_reads_only_own_notes_and_only_with_a_valid_token() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut gateway = Process::start(&mut login(home, &["gateway", "127.0.0.1:0", "gateway.key"]));
    let (id, at) = (gateway.wait_for("id "), gateway.wait_for("listening at http://"));
    let mut server = Process::start(&mut login(home, &["serve", &id]));
    let token = String::from_utf8(login(home, &["token", "ada"]).output().unwrap().stdout).unwrap();
    let ada = bearer(&token);

    let own = eventually("the server", || Some(read(&at, 1, &ada)).filter(|own| own.0 != 503));
    assert_eq!(own, (200, r#""Buy tea""#.into()));
    assert_eq!(read(&at, 2, &ada).0, 404);
    assert_eq!(read(&at, 2, &format!("{ada}user: grace\r\n")).0, 404);

    assert_eq!(read(&at, 2, "user: grace\r\n").0, 401);
    assert_eq!(read(&at, 2, &bearer(&token.replacen("ada", "grace", 1))).0, 401);
    let expired = Key::new(SECRET).issue("ada", UNIX_EPOCH + Duration::from_secs(1));
    assert_eq!(read(&at, 1, &bearer(&expired)).0, 401);

    gateway.stop();
    server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn server_trusts_the_header_only_from_a_gateway_node_id() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let start = || {
        let node = Node::builder("gateway").realm("login").cookie(COOKIE).seeds_from_env(false);
        node.runtime_dir(home.join("run")).default_timeout(Duration::from_secs(60)).start()
    };
    let (gateway, member) = (start().await.unwrap(), start().await.unwrap());
    let _server = Process::start(&mut login(home, &["serve", &gateway.id().to_string()]));
    let as_ada =
        async |node| NotesClient::new(node).read(1).header("user", "ada").wait_for_provider().await;

    assert_eq!(as_ada(&gateway).await.unwrap(), "Buy tea");
    let refused = as_ada(&member).await.unwrap_err();
    assert_eq!(refused.denial().map(|status| status.http()), Some(403), "{refused}");
}

/// Records all that the page's `EventSource` receives, and posts through the form while `isPosting`.
const USER_SCRIPT: &str = r#"
    Object.assign(window, { received: [], missed: 0, sent: 0, isPosting: false });
    window.EventSource = class extends EventSource {
        constructor(url) {
            super(url);
            this.addEventListener("message", (event) => received.push(JSON.parse(event.data)));
            this.addEventListener("missed", () => missed++);
        }
    };
    window.shown = () => document.querySelectorAll("li").length;
    setInterval(() => {
        if (!isPosting || sent - shown() > 3) return;
        document.getElementById("text").value = `post ${sent++}`;
        document.getElementById("form").requestSubmit();
    }, 30);
"#;

#[test]
#[ignore = "needs Chromium and Postgres"]
fn two_tenants_see_all_their_own_events_and_no_others_through_a_rolling_restart() {
    let postgres = Postgres::for_test();
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let (address, _reservation) = reserve_address();
    let start_gateway =
        || Process::start(&mut login(home, &["gateway", &address.to_string(), "gateway.key"]));
    let mut gateway = start_gateway();
    let id = gateway.wait_for("id ");
    let start_server = || {
        let mut command = login(home, &["serve", &id]);
        let server = Process::start(command.env("DATABASE_URL", postgres.url("postgres")));
        server.wait_for("serving");
        server
    };
    let mut servers = [start_server(), start_server()];
    let tenants = ["acme", "acme2"];
    let pages = tenants.map(|tenant| {
        let token = login(home, &["token", &format!("ada@{tenant}")]).output().unwrap().stdout;
        let page = Browser::start();
        page.run_first(USER_SCRIPT);
        page.open(&format!("http://{address}/#{}", String::from_utf8(token).unwrap().trim()));
        page.wait_for_text("#status", "Connected");
        page
    });
    let on_both = |condition| pages.iter().for_each(|page| page.wait_for(condition));
    let keep_posting = || {
        on_both("(window.goal = sent + 3, isPosting = true)");
        on_both("shown() >= goal");
    };
    let stop_posting = || on_both("(isPosting = false, shown() === sent)");

    keep_posting();
    for server in &mut servers {
        server.stop();
        keep_posting();
        *server = start_server();
        keep_posting();
    }
    stop_posting();
    on_both("missed === 0 && received.filter((event) => event.post).length === sent");

    // A new gateway cannot resume the streams, so the pages get `missed`, and catch up.
    keep_posting();
    gateway.stop();
    let _gateway = start_gateway();
    keep_posting();
    stop_posting();
    on_both("missed > 0 && document.getElementById('words').innerText === `Words: ${2 * sent}`");
    for (page, tenant) in pages.iter().zip(tenants) {
        let boards = page.get("[...new Set(received.map((event) => event.board))]");
        assert_eq!(boards, json!([format!("{tenant}/general")]));
        println!("{tenant}: {}", page.get("({ sent, missed, received: received.length })"));
    }
    let foreign = "fetch('/events/BoardChanged?key=acme2/general').then((it) => it.status)";
    assert_eq!(pages[0].get(foreign), 403);
}
