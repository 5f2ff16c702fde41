//! Several services with the same contract and different names, on one node and on several.

use std::assert_matches;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::NodeExt as _;
use nebula::intercept::{Interceptor, Outgoing};
use nebula::plugin::{Hooks, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::server::BadServiceName;
use nebula::{NodeBuilder, Service, ServiceError};
use serde_json::json;
use tokio::sync::Semaphore;

use crate::services::fixture::{Notes, Site, until};

/// A contract that is served under several names.
#[service(global)]
trait Shard {
    #[api(idempotent)]
    async fn which(&self) -> String;
    #[api(spawn)]
    async fn note(&self, text: String);
    #[api(idempotent, max_concurrent = 1, queue = 0)]
    async fn once(&self) -> String;
}

struct Part {
    says: &'static str,
    notes: Notes,
    ends: Arc<Semaphore>,
}

impl Shard for Part {
    async fn which(&self) -> String {
        self.says.to_owned()
    }

    async fn note(&self, text: String) {
        self.notes.note(format!("{}: {text}", self.says));
    }

    async fn once(&self) -> String {
        self.ends.acquire().await.unwrap().forget();
        self.says.to_owned()
    }
}

fn part(says: &'static str) -> Part {
    Part { says, notes: Notes::default(), ends: Arc::new(Semaphore::new(0)) }
}

/// Records the service name of each call that goes through the plugin.
struct Names(Notes);

impl Plugin for Names {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn name(&self) -> Cow<'static, str> {
        "Names".into()
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        self.0.note(format!("{}/{}", call.service(), call.method()));
        Ok(())
    }
}

async fn serve(node: &Node, name: &str, part: Part) -> nebula::ServiceHandle {
    node.serve(Service::new(part).name(name)).await.unwrap()
}

fn on(node: &Node, name: &str) -> ShardClient {
    ShardClient::named(node, name).unwrap()
}

/// Waits until `node` has discovered exactly `nodes` providers of `name`.
async fn knows(node: &Node, name: &str, nodes: usize) {
    until("the service is discovered", || on(node, name).which().available_nodes().len() == nodes)
        .await;
}

/// Waits until at least `many` notes are recorded, and returns them.
async fn noted(notes: &Notes, many: usize) -> Vec<String> {
    let mut noted = Vec::new();
    until("all notes are recorded", || {
        noted.extend(notes.take());
        noted.len() >= many
    })
    .await;
    noted
}

/// Two services run on one node, and one of their names is also served on another node. Every kind
/// of call reaches the named service, both locally and remotely.
#[tokio::test(start_paused = true)]
async fn calls_of_every_kind_reach_the_service_that_the_client_names() {
    let mut site = Site::new();
    let (one, two, tool) =
        (site.node("one").await, site.node("two").await, site.node("tool").await);
    let (eu, us) = (serve(&one, "shard-eu", part("eu")).await, serve(&one, "shard-us", part("us")));
    let us = us.await;
    serve(&two, "shard-us", part("us, too")).await;
    assert_eq!((eu.name(), us.name()), ("shard-eu", "shard-us"));
    for node in [&one, &two, &tool] {
        knows(node, "shard-eu", 1).await;
        knows(node, "shard-us", 2).await;
        let eu = on(node, "shard-eu");
        assert_eq!(eu.which().await.unwrap(), "eu");
        assert_eq!(eu.which().hedge().await.unwrap(), "eu");
        assert_eq!(eu.which().to(one.id()).await.unwrap(), "eu");
        assert_eq!(eu.which().first().await.unwrap().value, "eu");
        assert_eq!(node.call_raw("shard-eu", "which", json!([])).await.unwrap(), json!("eu"));
        let us = on(node, "shard-us");
        let mut all: Vec<_> = us.which().all().await.unwrap().ok().cloned().collect();
        all.sort();
        assert_eq!(all, ["us", "us, too"]);
        let votes = us.which().quorum(at_least(2)).await.unwrap();
        assert_eq!(votes.successes().len(), 2);
        assert_eq!(us.which().on(sel!(@two)).await.unwrap(), "us, too");
        // No service runs under the contract's default name.
        let plain = ShardClient::new(node);
        let nobody = plain.which().await.unwrap_err();
        assert_matches!(nobody, CallError::NoProvider(_), "{nobody}");
        let meant = "one (serves this contract only as `shard-eu`, `shard-us`)";
        assert!(nobody.to_string().contains(meant), "{nobody}");
        let gone = on(node, "shard-asia").which().await.unwrap_err().to_string();
        assert!(gone.contains("shard-asia"), "{gone}");
        assert_eq!(node.cluster().services(), ["shard-eu", "shard-us"]);
        assert_eq!(node.cluster().instances("shard-us").len(), 2);
        let routes = node.diagnostics().routes().to_string();
        assert!(routes.contains("shard-eu") && routes.contains("shard-us"), "{routes}");
    }
}

/// One service may use the contract's default name while others use custom names.
#[tokio::test(start_paused = true)]
async fn service_without_a_name_has_that_of_its_contract() {
    let mut site = Site::new();
    let node = site.builder("one").serve(part("plain"));
    let node = NodeBuilder::serve(node, Service::new(part("other")).name("other"));
    let (node, tool) = (node.start().await.unwrap(), site.node("tool").await);
    for node in [&node, &tool] {
        knows(node, "Shard", 1).await;
        knows(node, "other", 1).await;
        assert_eq!(ShardClient::new(node).which().await.unwrap(), "plain");
        assert_eq!(on(node, "Shard").which().await.unwrap(), "plain");
        assert_eq!(on(node, "other").which().await.unwrap(), "other");
    }
}

/// Each service has its own lifecycle, limits, plugins and configuration.
#[tokio::test(start_paused = true)]
async fn services_with_one_contract_are_independent() {
    let mut site = Site::new();
    let (server, tool) = (site.node("server").await, site.node("tool").await);
    let notes = Notes::default();
    let a = serve(&server, "a", Part { notes: notes.clone(), ..part("a") }).await;
    let ends = Arc::new(Semaphore::new(0));
    let b = Part { notes: notes.clone(), ends: ends.clone(), ..part("b") };
    let b = Service::new(b).name("b").plugin(Names(notes.clone()));
    let b = server.serve(b).await.unwrap();
    for node in [&server, &tool] {
        knows(node, "a", 1).await;
        knows(node, "b", 1).await;
        on(node, "a").note("x".into()).await.unwrap();
        on(node, "b").note("y".into()).await.unwrap();
        on(node, "b").note("z".into()).cast().await.unwrap();
        assert_eq!(noted(&notes, 5).await, ["a: x", "b/note", "b: y", "b/note", "b: z"]);
    }
    // The only slot of `b` is taken, but that of `a` is free.
    let waits = tokio::spawn({
        let client = on(&server, "b");
        async move { client.once().await.unwrap() }
    });
    assert_eq!(noted(&notes, 1).await, ["b/once"]);
    let full = on(&server, "b").once().await.unwrap_err();
    assert_matches!(full, CallError::Overloaded { .. }, "{full}");
    ends.add_permits(1);
    assert_eq!(waits.await.unwrap(), "b");

    b.pause("for a while").await.unwrap();
    until("the service is withdrawn", || on(&tool, "b").which().available_nodes().is_empty()).await;
    for node in [&server, &tool] {
        let gone = on(node, "b").which().await.unwrap_err();
        assert_matches!(gone, CallError::NoProvider(_), "{gone}");
        assert!(gone.to_string().contains("`b.which`"), "{gone}");
        assert_eq!(on(node, "a").which().await.unwrap(), "a");
    }
    b.activate("again").await.unwrap();
    a.stop().await.unwrap();
    knows(&tool, "b", 1).await;
    assert_eq!(on(&tool, "b").which().await.unwrap(), "b");
    assert!(on(&server, "a").which().await.is_err());
    // The stopped service's name can be reused.
    serve(&server, "a", part("a new instance")).await;
    assert_eq!(on(&server, "a").which().await.unwrap(), "a new instance");
}

/// If the local service is at capacity, the call goes to a service with the same name on another
/// node.
#[tokio::test(start_paused = true)]
async fn call_rejected_by_a_full_service_fails_over_to_a_service_of_the_same_name() {
    let mut site = Site::new();
    let (one, two) = (site.node("one").await, site.node("two").await);
    serve(&one, "a", part("a of one")).await;
    let ready = Arc::new(Semaphore::new(9));
    serve(&two, "a", Part { ends: ready.clone(), ..part("a of two") }).await;
    serve(&two, "b", Part { ends: ready.clone(), ..part("b of two") }).await;
    knows(&one, "a", 2).await;
    let stuck = tokio::spawn({
        let client = on(&one, "a");
        async move { client.once().timeout(Duration::from_secs(3600)).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(on(&one, "a").once().await.unwrap(), "a of two");
    stuck.abort();
}

/// Invalid names and duplicate names.
#[tokio::test(start_paused = true)]
async fn invalid_or_duplicate_service_name_is_rejected() {
    let node = Site::new().node("one").await;
    for name in ["", "a/b", "a b", &"x".repeat(129)] {
        let refused: BadServiceName = ShardClient::named(&node, name).unwrap_err();
        let started = node.serve(Service::new(part("x")).name(name)).await;
        let Err(ServiceError::Name(same)) = started else { panic!("{started:?}") };
        assert_eq!(refused, same);
    }
    serve(&node, "a", part("a")).await;
    let twice = node.serve(Service::new(part("x")).name("a")).await;
    assert_matches!(twice, Err(ServiceError::NameTaken(_)));
    assert!(node.cluster().services() == ["a"]);
}

/// Records the service name of each outgoing call.
struct NameInterceptor(Notes);

impl Interceptor for NameInterceptor {
    fn before(&self, call: &mut Outgoing<'_>) -> Result<(), Refusal> {
        self.0.note(format!("{} {}/{}", call.kind(), call.service(), call.method()));
        Ok(())
    }
}

/// Interceptors of outgoing calls also see the custom service name.
#[tokio::test(start_paused = true)]
async fn interceptors_see_the_service_name() {
    let mut site = Site::new();
    let (server, notes) = (site.node("server").await, Notes::default());
    serve(&server, "a", part("a")).await;
    let tool =
        site.builder("tool").intercept(NameInterceptor(notes.clone())).start().await.unwrap();
    knows(&tool, "a", 1).await;
    on(&tool, "a").which().await.unwrap();
    let _ = on(&tool, "a").which().all().await.unwrap();
    assert_eq!(notes.take(), ["one a/which", "all a/which"]);
    // No client was created for the contract's default name.
    let routes = tool.diagnostics().routes().to_string();
    assert!(routes.contains("a.which") && !routes.contains("Shard"), "{routes}");
}

/// A local service, which other nodes cannot call.
#[service]
trait Inner {
    #[api]
    async fn inside(&self) -> u8;
}

struct Alone;

impl Inner for Alone {
    async fn inside(&self) -> u8 {
        7
    }
}

/// The error of an unnamed client lists the service names under which its contract is served,
/// including local services. It does not list a service that has only some of the methods.
#[tokio::test(start_paused = true)]
async fn error_of_an_unnamed_client_lists_the_service_names_of_its_contract() {
    let node = Site::new().node("one").await;
    let inner = Service::new(Alone).name("inner-1");
    node.serve(inner).await.unwrap();
    serve(&node, "shard-1", part("x")).await;
    assert_eq!(InnerClient::named(&node, "inner-1").unwrap().inside().await.unwrap(), 7);
    let inner = InnerClient::new(&node).inside().await.unwrap_err().to_string();
    assert!(inner.contains("serves this contract only as `inner-1`"), "{inner}");
    let shard = ShardClient::new(&node).which().why().to_string();
    assert!(shard.contains("serves this contract only as `shard-1`"), "{shard}");
    let other = WiderClient::new(&node).which().why().to_string();
    assert!(other.contains("does not serve it"), "{other}");
    // The name is correct, so the error suggests no alternative.
    let last = serve(&node, "shard-2", part("y")).await;
    last.pause("for a while").await.unwrap();
    let paused = on(&node, "shard-2").which().why().to_string();
    assert!(paused.contains("is not accepting calls") && !paused.contains("shard-1"), "{paused}");
}

/// Shares one method with another contract, and adds one of its own.
#[service(global)]
trait Wider {
    #[api(idempotent)]
    async fn which(&self) -> String;
    #[api]
    async fn more(&self);
}
