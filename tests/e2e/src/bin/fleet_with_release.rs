//! Uses gauges, routing rules, priorities and the multicast modes in a cluster with a node of an
//! earlier release: `fleet_with_release ADDRESS`. `tests/released/mixed` runs this against that
//! release's `hello_server`.

use std::time::Duration;

use nebula::call::{Reply, scatter};
use nebula::prelude::*;
use nebula::{Priority, Score, Share};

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

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let seed = std::env::args().nth(1).unwrap_or_default();
    let node = Node::builder("new").realm("hello").local_discovery(false).seed(seed);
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
    node.shutdown().await
}
