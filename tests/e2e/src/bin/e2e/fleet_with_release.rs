//! Uses gauges, routing rules, priorities, the multicast modes and a hub beside a node of an
//! earlier release: `fleet_with_release ADDRESS`. `tests/released/mixed` runs this against that
//! release's `hello_server`.

use std::time::Duration;

use nebula::call::{Reply, scatter};
use nebula::prelude::*;
use nebula::{Priority, Score, Service, Share};

/// The service of `hello_server`.
#[service(global)]
trait Greeter {
    #[api(idempotent)]
    async fn hello(&self, name: String) -> String;
}

struct English;

impl Greeter for English {
    async fn hello(&self, name: String) -> String {
        format!("Hello, {name}! This is the new node.")
    }
}

#[service(leaves)]
trait Till {
    #[api]
    async fn number(&self) -> u32;
}

struct Device;

impl Till for Device {
    async fn number(&self) -> u32 {
        7
    }
}

/// The old node is one of the leaf's seeds, but has no DHT and accepts no signed calls.
async fn use_leaf(member: &Node, old: &str) -> nebula::Result<()> {
    let builder = |name| Node::builder(name).realm("hello").local_discovery(false).seed(old);
    let hub = builder("hub").tag("nebula.hub").serve(Service::new(English).open_to_leaves());
    let hub = hub.start().await?;
    let leaf = builder("till").seed(hub.local_addr().to_string()).serve(Device).start().await?;
    let patience = Duration::from_secs(60);
    let till = TillClient::new(member);
    assert_eq!(till.number().on(sel!(@till)).timeout(patience).wait_for_provider().await?, 7);
    assert_eq!(till.number().all().await?.ok().count(), 1);
    let greeting = GreeterClient::new(&leaf).hello("Ada".into()).timeout(patience).await?;
    assert!(greeting.ends_with("the new node."), "{greeting}");
    GreeterClient::new(&hub).hello("Ada".into()).on(sel!(@server)).await?;
    leaf.shutdown().await?;
    hub.shutdown().await
}

#[tokio::main]
pub async fn start(args: &[String]) -> nebula::Result<()> {
    let seed = args.first().cloned().unwrap_or_default();
    let node = Node::builder("new").realm("hello").local_discovery(false).seed(&seed);
    let node = node.serve(English).start().await?;
    node.gauge("free")?.set(1.0);
    let greeter = GreeterClient::new(&node).with(|options| options.priority(Priority::High));
    let hello = || greeter.hello("Ada".into());
    // Once this loop exits, the old node has received the gauge too.
    while hello().available_nodes().len() < 2
        || node.nodes().iter().all(|it| it.gauge("free").is_none())
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    let old = || sel!(@server);
    for (call, expected) in [
        (hello().balance_by(Score::highest("free")), "new"),
        (hello().prefer(old()), "server"),
        (hello().share(Share::new(old(), 1.0)?), "server"),
    ] {
        let reply = call.reply().await?;
        assert_eq!(&*reply.node.name, expected);
        assert!(reply.headers.is_empty(), "{:?}", reply.headers);
    }
    let agreement = hello().agreed_by(at_least(2), |text| text.starts_with("Hello, Ada!")).await?;
    assert!(agreement.agreeing().iter().all(|Reply { value, .. }| value.contains("Ada")));
    assert_eq!(hello().all().rolling(1).await?.ok().count(), 2);
    let each =
        scatter(hello().available_nodes(), |node| greeter.hello(node.to_string())).all().await?;
    assert!(
        each.ok().zip(["new", "server"]).all(|(text, name)| text.contains(&format!(" {name}!")))
    );
    assert!(each.all_ok() && node.nodes().connected().count() == 2);
    use_leaf(&node, &seed).await?;
    node.shutdown().await
}
