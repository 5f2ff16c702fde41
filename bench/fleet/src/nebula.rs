//! Leaves with certificates, their hubs, and a member that calls them.

use std::time::Duration;

use harness::Failure;
use harness::args::Args;
use harness::orders::{carry_out, ready};
use harness::process::Process;
use nebula::NodeBuilder;
use nebula::nodes::node;
use nebula::prelude::*;

use crate::roles::{Candidate, Drain, REALM, REPLY, SERVERS, Server, TIMEOUT, server_addr};

const GRACE: Duration = Duration::from_secs(30);

#[service(leaves)]
trait Till {
    #[api(idempotent)]
    async fn version(&self) -> String;
}

struct Shop;

impl Till for Shop {
    async fn version(&self) -> String {
        REPLY.into()
    }
}

pub struct Nebula {
    till: TillClient,
    _node: Node,
}

impl Candidate for Nebula {
    const NAME: &str = "nebula";
    type Server = Hub;
    type Device = Node;

    async fn start_device(name: String) -> Result<Node, Failure> {
        Ok(builder(&name).serve(Shop).start().await?)
    }

    async fn connect() -> Result<Self, Failure> {
        let node = builder("caller").default_timeout(TIMEOUT).start().await?;
        node.wait_for_nodes(usize::from(SERVERS) + 1, TIMEOUT).await?;
        Ok(Self { till: TillClient::new(&node), _node: node })
    }

    async fn call(&self, device: &str) -> Result<(), Failure> {
        let reply = self.till.version().on(node(device)).await?;
        if reply == REPLY { Ok(()) } else { Err("wrong reply".into()) }
    }

    async fn call_all(&self, _: usize) -> Result<usize, Failure> {
        let replies = self.till.version().all().await?;
        if let Some(error) = replies.iter().find_map(|it| it.result.as_ref().err()) {
            eprintln!("the first failure: {error}");
        }
        Ok(replies.iter().filter(|it| it.result.as_ref().is_ok_and(|it| it == REPLY)).count())
    }
}

pub struct Hub(Process);

impl Server for Hub {
    const DRAIN: Option<Drain<Self>> = Some(|hub| hub.0.order("shutdown").map(|[]| ()));

    fn start(index: u16) -> Result<Self, Failure> {
        let mut process = Process::start(&["--child", "hub", &index.to_string()])?;
        process.line()?;
        Ok(Self(process))
    }

    fn pid(&self) -> u32 {
        self.0.id()
    }

    fn devices(&mut self) -> Result<usize, Failure> {
        self.0.order("count").map(|[count]| count as usize)
    }
}

pub fn run_hub(mut args: Args) -> Result<(), Failure> {
    let index = args.number("the hub's index")?;
    let hub = builder(&format!("hub-{index}")).tag("nebula.hub").listen(server_addr(index));
    let runtime = tokio::runtime::Runtime::new()?;
    // The next hub starts only after this one, so waiting for it would be in vain.
    let hub = runtime.block_on(hub.grace(GRACE).join_timeout(Duration::ZERO).start())?;
    ready("")?;
    carry_out(|order, _| match order {
        "count" => Ok(vec![hub.mesh().leaf_count().0 as f64]),
        "shutdown" => Ok(runtime.block_on(hub.clone().shutdown()).map(|()| Vec::new())?),
        _ => Err("unknown order".into()),
    })
}

/// Unix sockets are off, because they would skip the encryption that NATS pays for.
fn builder(name: &str) -> NodeBuilder {
    let builder = Node::builder(name).realm(REALM).certs(name).allow_cookie(false);
    let builder = builder.seeds_from_env(false).local_discovery(false).unix_links(false);
    (0..SERVERS).fold(builder, |builder, index| builder.seed(server_addr(index).to_string()))
}
