//! Node reports, event watchers, and hidden nodes.

use std::assert_matches;
use std::time::Duration;

use nebula::event;
use nebula::extend::NodeExt as _;
use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[service(global)]
trait Work {
    #[api]
    async fn echo(&self, text: String) -> String;
    #[api]
    async fn fail(&self) -> Result<(), String>;
    #[api]
    async fn panic(&self);
}

struct Worker;

impl Work for Worker {
    async fn echo(&self, text: String) -> String {
        text
    }

    async fn fail(&self) -> Result<(), String> {
        Err("as always".into())
    }

    async fn panic(&self) {
        panic!("on purpose")
    }
}

#[event(key = room)]
#[derive(Debug, Deserialize, Serialize)]
struct Said {
    room: String,
    text: String,
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Tick(u64);

fn builder(name: &str, realm: &str) -> nebula::NodeBuilder {
    Node::builder(name).realm(realm).cookie("of this test")
}

fn realm(test: &str) -> String {
    format!("diagnostics-{test}-{}", std::process::id())
}

#[tokio::test]
async fn report_of_a_node_has_its_calls_and_failures() {
    let realm = realm("report");
    let worker = builder("worker", &realm).serve(Worker).start().await.unwrap();
    let web = builder("web", &realm).start().await.unwrap();
    web.wait_for_services(["Work"], WAIT_TIMEOUT).await.unwrap();
    let work = WorkClient::new(&web);
    for _ in 0..10 {
        work.echo("x".into()).await.unwrap();
    }
    assert_matches!(work.fail().await, Err(CallError::App(_)));
    work.panic().await.unwrap_err();
    let nobody = web.call_raw("Work", "nothing", json!([])).await.unwrap_err();
    assert_matches!(nobody, CallError::NoProvider(_));

    let served = web.cluster().report(worker.id()).await.unwrap();
    let counts = |name: &str| {
        let method = served.methods.iter().find(|method| method.method == name).unwrap();
        assert_eq!(method.service, "Work");
        assert!(method.p50 <= method.p99 && method.p99 < WAIT_TIMEOUT);
        (method.calls, method.failed)
    };
    assert_eq!((counts("echo"), counts("fail"), counts("panic")), ((10, 0), (1, 0), (1, 1)));
    assert!(served.failed_calls.is_empty());

    for failures in [
        web.cluster().report(web.id()).await.unwrap().failed_calls,
        worker.cluster().report(web.id()).await.unwrap().failed_calls,
    ] {
        // Newest first. An application error does not count as a failure.
        let names: Vec<_> = failures.iter().map(|failed| &*failed.method).collect();
        assert_eq!(names, ["nothing", "panic"]);
        assert!(failures[1].error.contains("on purpose"), "{failures:?}");
    }
    let worker_runtime = async {
        loop {
            let node = web.nodes().get(worker.id());
            let runtime = node.and_then(|node| node.runtime().cloned()).unwrap_or_default();
            if runtime.calls_per_second > 0 {
                return runtime;
            }
            sleep(Duration::from_millis(10)).await;
            work.echo("x".into()).await.unwrap();
        }
    };
    let runtime = timeout(WAIT_TIMEOUT, worker_runtime).await.unwrap();
    assert!(runtime.latency_p99 > Duration::ZERO);
    assert!(!web.cluster().services().contains(&"nebula.node".into()));
    worker.shutdown().await.unwrap();
    web.shutdown().await.unwrap();
}

#[tokio::test]
async fn hidden_node_calls_services_and_watches_events_without_a_trace() {
    let realm = realm("hidden");
    let server = builder("server", &realm).serve(Worker).start().await.unwrap();
    let other = builder("other", &realm).serve(Worker).start().await.unwrap();
    other.wait_for_nodes(2, WAIT_TIMEOUT).await.unwrap();
    let tool = builder("tool", &realm).hidden(true).start().await.unwrap();
    tool.wait_for_nodes(2, WAIT_TIMEOUT).await.unwrap();
    let work = WorkClient::new(&tool);
    assert_eq!(work.echo("hello".into()).await.unwrap(), "hello");
    assert_eq!(work.echo("to all".into()).all().await.unwrap().len(), 2);
    let routes = tool.diagnostics().routes();
    assert_eq!(
        routes.nodes.iter().map(|node| &*node.name).collect::<Vec<_>>(),
        ["other", "server"]
    );
    assert!(routes.methods.iter().all(|route| route.service == "Work"), "{routes}");

    let mut said = tool.diagnostics().watch_events("Said", Some("lobby"));
    let mut ticks = tool.diagnostics().watch_events("Tick", None);
    let publish = async {
        for number in 0.. {
            for room in ["kitchen", "lobby"] {
                let text = number.to_string();
                let said = server.publish(Said { room: room.into(), text }).await.unwrap();
                assert_eq!(said.nodes, 0, "a watcher must not count as a subscriber");
            }
            other.publish(Tick(number)).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
    };
    let read = async {
        let event = said.next().await.unwrap();
        assert_eq!((&*event.publisher, &event.key), ("server", &json!("lobby")));
        assert!(event.value["room"] == "lobby" && event.missed == 0);
        let event = ticks.next().await.unwrap();
        assert!(event.key.is_null() && event.value.is_u64(), "{event:?}");
    };
    tokio::select! {
        () = publish => {}
        read = timeout(WAIT_TIMEOUT, read) => read.unwrap(),
    }
    let report = tool.cluster().report(server.id()).await.unwrap();
    assert!(report.events[0].published > 0 && report.events[0].name == "Said");

    let refused = tool.subscribe::<Tick>().await.unwrap_err().to_string();
    assert!(refused.contains("hidden"), "{refused}");
    let serving = builder("tool", &realm).hidden(true).serve(Worker).start().await;
    assert!(serving.unwrap_err().to_string().contains("hidden"));
    assert_eq!((server.nodes().len(), other.nodes().len()), (2, 2));
    tool.shutdown().await.unwrap();
    server.shutdown().await.unwrap();
    other.shutdown().await.unwrap();
}
