//! Each way in which a handler can learn of its caller keeps the cached replies of two callers apart.
//! `cache_headers` tests the headers that it reads, and the example `exporters` tests baggage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use nebula::plugin::{Inbound, Plugin, Refusal};
use nebula::plugins::{Authorize, Cache, Rule, Tracing, Who};
use nebula::prelude::*;
use nebula::testing::Cluster;
use nebula::{Priority, Service};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Way {
    None,
    Caller,
    CallerInClone,
    CallerInExtension,
    Priority,
    NestedPriority,
    NestedCluster,
    InheritedByOtherNode,
    InheritedInTask,
    InheritedByStoredCall,
}

#[service(global)]
trait Flags {
    /// Returns what the method learns of its caller in this way.
    #[api(idempotent)]
    async fn list(&self, cx: &Context, way: Way) -> String;
}

#[service(global)]
trait Echo {
    #[api(idempotent)]
    async fn header(&self, cx: &Context, key: String) -> String;
}

struct Mirror;

impl Echo for Mirror {
    async fn header(&self, cx: &Context, key: String) -> String {
        cx.header(&key).unwrap_or_default().to_owned()
    }
}

struct Store {
    /// The client of a node that inherits the tenant, unlike the node of this service.
    echo: EchoClient,
    runs: Arc<AtomicU32>,
}

impl Flags for Store {
    async fn list(&self, cx: &Context, way: Way) -> String {
        self.runs.fetch_add(1, SeqCst);
        let nested = async |key: &str| self.echo.header(key.into()).await.unwrap();
        match way {
            Way::None => String::new(),
            Way::Caller => cx.caller().unwrap().name.to_string(),
            Way::CallerInClone => {
                let cx = cx.clone();
                tokio::spawn(async move { cx.caller().unwrap().name.to_string() }).await.unwrap()
            }
            Way::CallerInExtension => cx.extension::<User>().unwrap().0.clone(),
            Way::Priority => cx.priority().as_str().to_owned(),
            Way::NestedPriority => nested("nebula-priority").await,
            Way::NestedCluster => nested("nebula-via").await,
            Way::InheritedByOtherNode => nested("tenant").await,
            Way::InheritedInTask => {
                let echo = self.echo.within(cx);
                tokio::spawn(async move { echo.header("tenant".into()).await.unwrap() })
                    .await
                    .unwrap()
            }
            Way::InheritedByStoredCall => {
                let stored =
                    nebula::call::StoredCall::try_from(self.echo.header(String::new())).unwrap();
                stored.with_inherited_header("team").unwrap().header("team").unwrap().to_owned()
            }
        }
    }
}

struct User(String);

struct Login;

#[nebula::plugin]
impl Plugin for Login {
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        let user = User(call.caller().unwrap().name.to_string());
        call.insert_extension(user);
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn callers_share_a_reply_only_if_the_method_cannot_tell_them_apart() {
    let mut cluster = Cluster::new(1);
    let other = cluster.node("other").with(|node| node.inherit_header("tenant")).serve(Mirror);
    let other = other.start().await;
    let runs = Arc::<AtomicU32>::default();
    let store = Service::new(Store { echo: EchoClient::new(&other), runs: runs.clone() });
    let store = store.plugin(Cache::ttl(Duration::from_secs(3600)).method("list"));
    // The built-in plugins read the caller too, but cannot change the reply.
    let store = store
        .plugin(Tracing::new())
        .plugin(
            Authorize::new()
                .rule(Rule::allow(Who::name("acme")))
                .rule(Rule::allow(Who::name("globex"))),
        )
        .plugin(Login);
    let server = cluster.node("acme").start().await;
    server.serve(store).await.unwrap();
    let remote = cluster.node("globex").start().await;
    cluster.settle().await;

    let clients = [("acme", FlagsClient::new(&server)), ("globex", FlagsClient::new(&remote))];
    let priorities = [Priority::Low, Priority::High];
    for (way, header) in [
        (Way::None, "tenant"),
        (Way::Caller, "tenant"),
        (Way::CallerInClone, "tenant"),
        (Way::CallerInExtension, "tenant"),
        (Way::Priority, "tenant"),
        (Way::NestedPriority, "tenant"),
        (Way::NestedCluster, "nebula-via"),
        (Way::InheritedByOtherNode, "tenant"),
        (Way::InheritedInTask, "tenant"),
        (Way::InheritedByStoredCall, "team"),
    ] {
        runs.store(0, SeqCst);
        for ((name, client), priority) in clients.iter().zip(priorities).cycle().take(4) {
            let call = client.list(way).header(header, name);
            let (call, expected) = match way {
                Way::None => (call, ""),
                Way::Priority | Way::NestedPriority => (call.priority(priority), priority.as_str()),
                _ => (call, *name),
            };
            assert_eq!(call.await.unwrap(), expected, "{way:?}");
        }
        assert_eq!(runs.load(SeqCst), if matches!(way, Way::None) { 1 } else { 2 }, "{way:?}");
    }
}
