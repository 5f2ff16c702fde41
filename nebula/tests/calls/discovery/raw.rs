//! Calls by name, with arguments and results in JSON.

use std::assert_matches;
use std::future::pending;
use std::sync::{Arc, Mutex};

use nebula::call::Executed;
use nebula::plugin::{Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{Node, Service};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::calls::discovery::fixture::{Lines, MS, SECOND, Store, UsersClient, ZERO, user};

async fn pair(cluster: &mut Cluster) -> (TestNode, TestNode, Store) {
    let store = Store::new("db");
    let db = cluster.node("db").serve(store.clone()).start().await;
    // This node uses no typed service contract.
    let tool = cluster.node("tool").start().await;
    cluster.settle().await;
    (db, tool, store)
}

async fn raw(node: &Node, method: &str, args: Value) -> Result<Value, CallError<Value>> {
    node.call_raw("Users", method, args).await
}

/// Values, `None`, structs and application errors use serde's JSON representation, both locally and
/// remotely.
#[tokio::test(start_paused = true)]
async fn calls_by_name_have_arguments_and_results_in_json() {
    let mut cluster = Cluster::new(1);
    let (db, tool, store) = pair(&mut cluster).await;
    for (node, id) in [(&tool, 1), (&db, 2)] {
        let ada = json!({ "id": id, "name": "Ada" });
        assert_eq!(raw(node, "find", json!([id])).await.unwrap(), Value::Null);
        assert_eq!(raw(node, "put", json!([ada])).await.unwrap(), json!(id));
        assert_eq!(raw(node, "find", json!([id])).await.unwrap(), ada);
        assert_eq!(raw(node, "find", json!({ "id": id })).await.unwrap(), ada);
        let taken = raw(node, "put", json!([{ "id": id, "name": "Bob" }])).await.unwrap_err();
        assert_eq!(taken, CallError::App(json!({ "Taken": { "by": "Ada" } })));
        assert_eq!(raw(node, "fail", json!([1, 2])).await.unwrap(), json!(1));
        assert_eq!(raw(node, "whoami", json!([])).await.unwrap(), json!("db"));
        // A typed client sees the same value.
        let found = UsersClient::new(&db).find(id).await.unwrap();
        assert_eq!(found, Some(user(id, "Ada")));
    }
    assert_eq!(store.users(), 2);
    // A local-only service can be called on the node that serves it.
    db.serve(Lines::default()).await.unwrap();
    cluster.settle().await;
    assert_eq!(db.call_raw("Diary", "write", json!(["x"])).await.unwrap(), json!(1));
    let alone = tool.call_raw("Diary", "write", json!(["x"])).await.unwrap_err();
    assert_matches!(alone, CallError::NoProvider(_));
}

#[tokio::test(start_paused = true)]
async fn service_is_described_as_it_is_written_on_every_node() {
    let mut cluster = Cluster::new(1);
    let (db, tool, store) = pair(&mut cluster).await;
    let there = tool.cluster().describe("Users").await.unwrap();
    assert_eq!(db.cluster().describe("Users").await.unwrap(), there);
    let find = there.methods.iter().find(|method| method.name == "find").unwrap();
    assert_eq!(find.to_string(), "find(id: u64) -> Option<User>");
    assert_eq!((find.idempotent, find.timeout), (true, 5 * SECOND));
    let put = there.methods.iter().find(|method| method.name == "put").unwrap();
    assert_eq!(put.error.as_deref(), Some("UserError"));
    let nobody = tool.cluster().describe("users").await.unwrap_err();
    assert!(nobody.to_string().contains("users"), "{nobody}");
    assert_eq!(store.users(), 0);
}

/// Calls with wrong arguments or unknown methods run nothing.
#[tokio::test(start_paused = true)]
async fn call_by_name_with_wrong_arguments_or_an_unknown_method_is_rejected() {
    let mut cluster = Cluster::new(1);
    let (db, tool, store) = pair(&mut cluster).await;
    for node in [&tool, &db] {
        for (args, said) in [
            (json!(["one"]), "invalid type: string \"one\", expected u64"),
            (
                json!([]),
                "db rejected the arguments as invalid, and the method did not run: missing \
                 argument `id`",
            ),
            (json!([1, 2]), ": expected 1 argument, got 2"),
            (json!([-1]), "expected u64"),
            (json!({ "ID": 1 }), "unknown argument `ID`: the method takes `id`"),
            (json!({}), ": missing argument `id`"),
            (json!(1), "must be a JSON array"),
        ] {
            let error = raw(node, "find", args.clone()).await.unwrap_err();
            assert_matches!(error, CallError::Protocol(_), "{args}: {error:?}");
            assert_eq!(error.executed(), Executed::No, "{args}");
            assert!(error.to_string().contains(said), "{args}: {error}");
            assert!(!error.to_string().contains("same release"), "{args}: {error}");
        }
        let some = raw(node, "whoami", json!([1])).await.unwrap_err();
        assert_matches!(some, CallError::Protocol(_));
        for (service, method, meant) in [
            ("Users", "fly", None),
            ("users", "find", Some("`users.find` (did you mean `Users.find`?)")),
            ("Users", "fnd", Some("`Users.fnd` (did you mean `Users.find`?)")),
            ("", "", None),
        ] {
            let nobody = node.call_raw(service, method, json!([])).await.unwrap_err();
            assert_matches!(nobody, CallError::NoProvider(_), "{service}.{method}: {nobody:?}");
            assert!(nobody.to_string().contains(meant.unwrap_or_default()), "{nobody}");
            assert_eq!(nobody.to_string().contains("did you mean"), meant.is_some(), "{nobody}");
        }
        let panicked = raw(node, "fail", json!([2, 1])).await.unwrap_err();
        let CallError::Panicked { message, .. } = &panicked else { panic!("{panicked:?}") };
        assert_eq!(&**message, "2 is more than 1");
    }
    let long = json!([{ "id": 1, "name": "x".repeat(64 << 20) }]);
    let huge = raw(&tool, "put", long).await.unwrap_err();
    assert_matches!(huge, CallError::TooLarge { .. });
    assert_eq!(store.users(), 0);
}

/// A call by name ends at its timeout and leaves nothing running.
#[tokio::test(start_paused = true)]
async fn call_by_name_times_out() {
    let mut cluster = Cluster::new(1);
    let (db, tool, store) = pair(&mut cluster).await;
    for (node, begun) in [(&tool, 1), (&db, 2)] {
        let began = Instant::now();
        let call = node.call_raw("Users", "slow", json!([60_000])).timeout(2 * SECOND);
        assert!(format!("{call:?}").contains("slow"));
        let late = call.await.unwrap_err();
        assert_matches!(late, CallError::Deadline(_));
        assert!(began.elapsed() < 2 * SECOND + 100 * MS, "{:?}", began.elapsed());
        sleep(120 * SECOND).await;
        assert_eq!(store.slow_calls(), (begun, 0), "no handler may keep running");
        let zero = node.call_raw("Users", "slow", json!([1])).timeout(ZERO).await;
        assert_matches!(zero, Err(CallError::Deadline(_)));
    }
}

/// The local node is preferred, then any node with capacity. A selector or a node id narrows the
/// choice.
#[tokio::test(start_paused = true)]
async fn call_by_name_prefers_the_local_node_unless_it_is_full_or_not_selected() {
    let mut cluster = Cluster::new(1);
    let (db, tool, store) = pair(&mut cluster).await;
    let other = Store::new("other");
    let node = cluster.node("other").tag("new").serve(other.clone()).start().await;
    let web = cluster.node("web").start().await;
    let _knows = UsersClient::new(&web);
    cluster.settle().await;
    // This opens connections to both nodes.
    for of in [&tool, &web] {
        for to in [&db, &node] {
            of.call_raw("Users", "whoami", json!([])).to(to.id()).await.unwrap();
        }
    }
    assert_eq!(raw(&db, "whoami", json!([])).await.unwrap(), json!("db"));
    let there = db.call_raw("Users", "whoami", json!([])).to(node.id()).await;
    assert_eq!(there.unwrap(), json!("other"));
    let there = tool.call_raw("Users", "whoami", json!([])).on(tag("new")).await;
    assert_eq!(there.unwrap(), json!("other"));
    let nobody = tool.call_raw("Users", "whoami", json!([])).on(tag("old")).await.unwrap_err();
    assert!(format!("{nobody:#}").contains("db: lacks &old"), "{nobody:#}");

    let holding = db.clone();
    let holding = tokio::spawn(async move { raw(&holding, "alone", json!([3000])).await });
    sleep(SECOND).await;
    assert_eq!(raw(&db, "alone", json!([1])).await.unwrap(), json!(1), "expected the other node");
    assert_eq!((store.slow_calls(), other.slow_calls()), ((1, 0), (1, 1)));
    assert_eq!(holding.await.unwrap().unwrap(), json!(1));

    cluster.kill(&node);
    // No node has detected the crash yet. A caller that knows that the method is idempotent fails
    // over to the next node.
    for _ in 0..6 {
        let known = web.call_raw("Users", "find", json!([1])).timeout(30 * SECOND).await;
        assert_eq!(known.unwrap(), Value::Null);
        match tool.call_raw("Users", "find", json!([1])).timeout(30 * SECOND).await {
            Ok(found) => assert_eq!(found, Value::Null),
            Err(error) => assert_eq!(error.executed(), Executed::Unknown, "{error:?}"),
        }
    }
    cluster.settle().await;
    assert_eq!(raw(&tool, "whoami", json!([])).await.unwrap(), json!("db"));
    db.service("Users").unwrap().pause("night").await.unwrap();
    let paused = raw(&db, "whoami", json!([])).await.unwrap_err();
    assert_matches!(paused, CallError::NoProvider(_));
    cluster.shutdown(&tool).await.unwrap();
    let stopped = raw(&tool, "whoami", json!([])).await.unwrap_err();
    assert!(stopped.to_string().contains("has been shut down"), "{stopped}");
}

/// Rejects `put`, and increments arguments that are a single number.
struct ReadOnly;

impl Plugin for ReadOnly {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        if let Some((id,)) = call.args::<(u64,)>() {
            *id += 1;
        }
        match call.method() {
            "put" => Err(Refusal::denied("read only")),
            _ => Ok(()),
        }
    }
}

/// Plugins see the typed arguments, and can reject calls by name like any other call.
#[tokio::test(start_paused = true)]
async fn plugins_apply_to_calls_by_name() {
    let mut cluster = Cluster::new(1);
    let db = cluster.node("db").start().await;
    let tool = cluster.node("tool").start().await;
    let store = Store::new("db");
    UsersClient::local(store.clone()).put(user(2, "Ada")).await.unwrap();
    db.serve(Service::new(store).plugin(ReadOnly)).await.unwrap();
    cluster.settle().await;
    for node in [&tool, &db] {
        assert_eq!(raw(node, "find", json!([1])).await.unwrap()["name"], json!("Ada"));
        let error = raw(node, "put", json!([{ "id": 1, "name": "Bob" }])).await.unwrap_err();
        assert!(error.denial().unwrap().to_string().contains("read only"), "{error:?}");
    }
}

/// Two contracts with the same service and method names. The caller has a client of the first
/// contract, and the servers serve the second.
#[service(global, name = "Ledger")]
trait Known {
    #[api(idempotent, max_concurrent = 1, queue = 0)]
    async fn book(&self, amount: u64) -> u64;
}

#[service(global, name = "Ledger")]
trait Served {
    #[api(version = 2)]
    async fn book(&self, amount: u32) -> u64;
}

/// Records which node runs the call, and never returns.
struct Books(&'static str, Arc<Mutex<Vec<&'static str>>>);

impl Served for Books {
    async fn book(&self, _: u32) -> u64 {
        self.1.lock().unwrap().push(self.0);
        pending().await
    }
}

/// Idempotency is taken from the method that the server serves, not from a method with the same
/// name in the caller's contract.
#[tokio::test(start_paused = true)]
async fn call_by_name_is_not_retried_when_only_another_contract_is_idempotent() {
    let mut cluster = Cluster::new(1);
    let run = Arc::<Mutex<Vec<_>>>::default();
    let mut servers = Vec::new();
    for name in ["one", "two"] {
        let server = cluster.node(name).serve(Books(name, run.clone())).start().await;
        servers.push(server);
    }
    let tool = cluster.node("tool").start().await;
    let known = KnownClient::new(&tool);
    cluster.settle().await;
    assert!(known.book(1).available_nodes().is_empty(), "the signatures differ");
    let call = tokio::spawn({
        let tool = Node::clone(&tool);
        async move { tool.call_raw("Ledger", "book", json!([1])).timeout(60 * SECOND).await }
    });
    sleep(SECOND).await;
    let [ran] = *run.lock().unwrap().clone() else { panic!("the call must run on one node") };
    // Kill the node that runs the call. The other server remains available for a retry.
    cluster.kill(servers.iter().find(|server| server.name() == ran).unwrap());
    let lost = call.await.unwrap().unwrap_err();
    assert_matches!(lost, CallError::Disconnected(_), "{lost}");
    assert_eq!((lost.executed(), run.lock().unwrap().len()), (Executed::Unknown, 1));
}

/// A service on the calling node that has no capacity for a second call.
struct Full;

impl Known for Full {
    async fn book(&self, _: u64) -> u64 {
        pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn call_by_name_that_left_its_full_node_is_not_retried_when_the_server_is_lost() {
    let mut cluster = Cluster::new(1);
    let run = Arc::<Mutex<Vec<_>>>::default();
    let mut servers = Vec::new();
    for name in ["one", "two"] {
        let server = cluster.node(name).serve(Books(name, run.clone())).start().await;
        servers.push(server);
    }
    let tool = cluster.node("tool").serve(Full).start().await;
    cluster.settle().await;
    let call = || {
        let tool = Node::clone(&tool);
        tokio::spawn(async move {
            tool.call_raw("Ledger", "book", json!([1])).timeout(60 * SECOND).await
        })
    };
    let first = call();
    sleep(SECOND).await;
    let second = call();
    sleep(SECOND).await;
    let [ran] = *run.lock().unwrap().clone() else { panic!("the call must run on one node") };
    cluster.kill(servers.iter().find(|server| server.name() == ran).unwrap());
    let lost = second.await.unwrap().unwrap_err();
    assert_eq!((lost.executed(), run.lock().unwrap().len()), (Executed::Unknown, 1), "{lost}");
    first.abort();
}

/// A reply that can be serialized but not deserialized.
#[derive(serde::Serialize, serde::Deserialize)]
struct Tree(Vec<Tree>);

#[service]
trait Trees {
    #[api]
    async fn grow(&self, levels: usize) -> Tree;
}

struct Forest;

impl Trees for Forest {
    async fn grow(&self, levels: usize) -> Tree {
        (0..levels).fold(Tree(Vec::new()), |tree, _| Tree(vec![tree]))
    }
}

#[tokio::test(start_paused = true)]
async fn local_call_by_name_fails_when_its_reply_is_nested_too_deep_for_json() {
    let mut cluster = Cluster::new(1);
    let node = cluster.node("one").serve(Forest).start().await;
    let grown = async |levels: usize| node.call_raw("Trees", "grow", json!([levels])).await;
    assert_eq!(grown(2).await.unwrap(), json!([[[]]]));
    let error = grown(500).await.unwrap_err();
    assert_matches!(error, CallError::Protocol(_), "{error}");
    assert_eq!(error.executed(), Executed::Yes);
}
