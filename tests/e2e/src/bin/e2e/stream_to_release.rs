//! Calls a method on a node of an earlier release as if it returned a stream:
//! `stream_to_release ADDRESS`. `tests/released/mixed` runs this against that release's
//! `hello_server`, which must reject the call before anything runs.

use nebula::call::Executed;
use nebula::prelude::*;

/// The service of `hello_server`, whose method returns a plain `String` there.
#[service(global)]
trait Greeter {
    #[api]
    async fn hello(&self, name: String) -> impl Stream<Item = String>;
    #[api]
    async fn hear(&self, names: Incoming<String>) -> u64;
}

#[tokio::main]
pub async fn start(args: &[String]) -> nebula::Result<()> {
    let seed = args.first().cloned().unwrap_or_default();
    let node =
        Node::builder("streams").realm("hello").local_discovery(false).seed(seed).start().await?;
    let greeter = GreeterClient::new(&node);
    let refused = greeter.hello("Ada".into()).await.unwrap_err();
    assert_eq!(refused.executed(), Executed::No, "{refused:#}");
    assert!(format!("{refused:#}").contains("signature"), "{refused:#}");
    println!("{refused:#}");
    let refused = greeter.hear(nebula::stream::iter(["Ada".to_owned()])).await.unwrap_err();
    assert_eq!(refused.executed(), Executed::No, "{refused:#}");
    // The connection still works, so the old release received nothing that it does not understand.
    assert_eq!(node.nodes().len(), 2);
    node.shutdown().await
}
