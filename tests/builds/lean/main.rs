//! A node with only the core, which `.ci/features` builds outside the workspace. It serves only
//! after each use of an absent feature has failed with an error that names it.

use nebula::Service;
use nebula::prelude::*;

#[service(global)]
trait Echo {
    #[api]
    async fn echo(&self, number: u32) -> u32;
}

#[service(leaves)]
trait Sensor {
    #[api]
    async fn read(&self);
}

struct Mirror;

impl Echo for Mirror {
    async fn echo(&self, number: u32) -> u32 {
        number
    }
}

#[track_caller]
fn assert_needs(feature: &str, error: impl ToString) {
    let error = error.to_string();
    assert!(error.contains(&format!("the Cargo feature `{feature}`")), "{error}");
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let builder = |name| Node::builder(name).realm("lean");
    assert_needs("fleets", builder("leaf").via_hub(true).start().await.unwrap_err());
    assert_needs("fleets", builder("hub").tag("nebula.hub").start().await.unwrap_err());

    // In another realm, because `nebula doctor` reports these failed calls.
    let node = Node::builder("probe").realm("probe").start().await?;
    assert_needs("fleets", SensorClient::new(&node).read().await.unwrap_err());
    assert_needs("fleets", SensorClient::new(&node).read().all().await.unwrap_err());
    assert_needs("bridges", EchoClient::named(&node, "Echo@hq")?.echo(1).await.unwrap_err());
    assert_needs("locks", node.serve(Service::new(Mirror).singleton()).await.unwrap_err());
    node.shutdown().await?;

    builder("lean").serve(Mirror).start().await?.run_until_signal().await
}
