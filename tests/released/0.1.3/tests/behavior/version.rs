//! How a version is chosen, and what `V0_1_3` does apart from its options.

use std::env;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use nebula::BehaviorVersion::{self, V0_1_2, V0_1_3};
use nebula::prelude::*;
use nebula::testing::run;
use nebula::{Headers, NodeBuilder};
use nebula_gateway::Gateway;
use released_bc74c0e6::{Disk, FilesClient, PATIENCE, SECOND};
use tokio::time::{Instant, sleep};

use super::options::rejects_lone_majority;
use crate::fixture::{get, text};

fn with_version(node: NodeBuilder) -> NodeBuilder {
    node.behavior_version(V0_1_3)
}

#[test]
fn versions_are_ordered_and_named_after_their_releases() {
    for (name, version) in [("0.1.2", V0_1_2), ("0.1.3", V0_1_3)] {
        assert_eq!((name.parse(), &*version.to_string()), (Ok(version), name));
    }
    assert!(V0_1_2 < V0_1_3 && BehaviorVersion::default() == V0_1_2);
    assert!("0.1.1".parse::<BehaviorVersion>().is_err());
}

/// Only a new process can safely get variables, so the test starts itself.
#[test]
fn variables_override_the_code() {
    if let Ok(expected) = env::var("EXPECTS_REJECTION") {
        for version in [V0_1_2, V0_1_3] {
            let configure = |it: NodeBuilder| it.behavior_version(version);
            let is_rejected = run(1, async |it| rejects_lone_majority(it, &configure).await);
            assert_eq!(is_rejected.to_string(), expected, "{version}");
        }
        return;
    }
    let key = "NEBULA_COMPAT__REQUIRE_DEFINED_TOTAL";
    for (variables, expected) in [
        (&[("NEBULA_DEFAULTS", "0.1.2")][..], "false"),
        (&[("NEBULA_DEFAULTS", "0.1.3")], "true"),
        (&[("NEBULA_DEFAULTS", "0.1.3"), (key, "false")], "false"),
        (&[(key, "true"), ("NEBULA_COMPAT__NO_SUCH_KEY", "1")], "true"),
    ] {
        let mut child = Command::new(env::current_exe().unwrap());
        child.args(["--exact", "behavior::version::variables_override_the_code"]);
        child.envs(variables.iter().copied()).env("EXPECTS_REJECTION", expected);
        let stdout = String::from_utf8(child.output().unwrap().stdout).unwrap();
        assert!(stdout.contains("ok. 1 passed"), "{variables:?}: {stdout}");
    }
}

#[test]
fn event_route_answers_a_transient_hook_error_with_an_empty_stream() {
    run(1, async |mut cluster| {
        let node = cluster.node("gateway").with(with_version).start().await;
        let events = "text/event-stream";
        for (code, accept, expected) in [
            (408, events, 200),
            (429, events, 200),
            (503, events, 200),
            (401, events, 401),
            (503, "*/*", 503),
        ] {
            let hook = move |_| async move { Err::<Headers, _>(Status::new("hook", code, "")) };
            let router = Gateway::new(&node).expose_public_events("Price").caller(hook).router();
            let response = get(router, "/events/Price", accept).await;
            assert_eq!(response.status(), expected, "{code} for {accept}");
            if expected == 200 {
                assert_eq!(response.headers()["content-type"], events);
                assert!(!text(response).await.lines().any(|line| line.starts_with("data")));
            }
        }
    });
}

#[test]
fn idle_governs_the_first_item_of_an_upload_despite_a_shorter_timeout() {
    run(1, async |mut cluster| {
        let db = cluster.node("db").with(with_version).serve(Disk).start().await;
        let web = cluster.node("web").with(with_version).start().await;
        cluster.settle().await;
        for caller in [&db, &web] {
            let files = FilesClient::new(caller);
            let upload = |delay: Duration| {
                let chunks = stream::once(sleep(delay)).map(|()| Bytes::from("late"));
                files.upload(chunks).timeout(2 * SECOND).idle(30 * SECOND)
            };
            assert_eq!(upload(20 * SECOND).await, Ok(Some(4)), "{}", caller.name());
            let began = Instant::now();
            let result = upload(600 * SECOND).await;
            assert!(matches!(result, Err(CallError::Deadline(_))), "{result:?}");
            assert_eq!(began.elapsed().as_secs(), 30, "{}", caller.name());
        }
    });
}

#[test]
fn shutdown_aborts_the_upload_of_a_lost_hidden_caller_after_five_seconds() {
    run(1, async |mut cluster| {
        let db = cluster.node("db").with(|it| with_version(it).grace(60 * SECOND));
        let db = db.serve(Disk).start().await;
        let tool = cluster.node("tool").with(|it| with_version(it).hidden(true)).start().await;
        tool.wait_for_services(["Files"], PATIENCE).await.unwrap();
        let files = FilesClient::new(&tool);
        let chunks = stream::iter([Bytes::from("first")]).chain(stream::pending());
        tokio::spawn(async move { files.upload(chunks).await });
        sleep(SECOND / 10).await;
        assert_eq!(db.mesh().serving(), 1);

        cluster.kill(&tool);
        let began = Instant::now();
        cluster.shutdown(&db).await.unwrap();
        assert!((4..8).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    });
}
