//! nebula: events from node to node over encrypted QUIC.
//!
//! A publisher waits while its queue to a subscriber or the buffer of a lossless subscription is
//! full. By default, the oldest events would be dropped instead.

use bytes::Bytes;
use harness::Failure;
use nebula::pubsub::Subscription;
use nebula::{Node, NodeBuilder, api, event, service};
use serde::{Deserialize, Serialize};

use super::{Connection, Hosted, Publisher, Subscriber, Topic};
use crate::payload;
use crate::round_trips::RoundTrip;
use crate::workload::Traffic;

/// The realm and the cluster secret of the nodes.
const CLUSTER: &str = "bench";
/// Subscription capacity, in events.
const SUBSCRIPTION_CAPACITY: usize = 65_536;
/// The payload of a call.
const CALL_PAYLOAD: Bytes = Bytes::from_static(&[7; 64]);

/// An event of [`Topic::Ticks`].
#[event]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tick {
    payload: Bytes,
}

/// An event of [`Topic::Answers`].
#[event]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answer {
    payload: Bytes,
}

/// The service that each subscriber serves.
#[service(global)]
pub trait Echo {
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&self, payload: Bytes) -> Bytes;
}

struct EchoServer;

impl Echo for EchoServer {
    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }
}

/// A node.
pub struct Nebula(Node);

/// A subscription to one of the topics.
pub enum Events {
    /// A subscription to [`Topic::Ticks`].
    Ticks(Subscription<Tick>),
    /// A subscription to [`Topic::Answers`].
    Answers(Subscription<Answer>),
}

/// A builder for a node that joins only the publisher's cluster.
fn builder(name: String) -> NodeBuilder {
    let node = Node::builder(name).realm(CLUSTER).cookie(CLUSTER);
    node.local_discovery(false).seeds_from_env(false)
}

impl Connection for Nebula {
    type Publisher = (Node, Topic);
    type Subscriber = Events;

    async fn host() -> Result<Hosted<Self>, Failure> {
        let node = builder("publisher".to_owned()).start().await?;
        let addr = node.local_addr().to_string();
        Ok(Hosted { connection: Self(node), addr, helpers: Vec::new() })
    }

    async fn join(addr: &str) -> Result<Self, Failure> {
        let node = builder(format!("subscriber-{}", std::process::id()));
        Ok(Self(node.seed(addr).serve(EchoServer).start().await?))
    }

    async fn publisher(&self, topic: Topic, _: Traffic) -> Result<Self::Publisher, Failure> {
        Ok((self.0.clone(), topic))
    }

    async fn subscriber(&self, topic: Topic) -> Result<Self::Subscriber, Failure> {
        Ok(match topic {
            Topic::Ticks => {
                Events::Ticks(self.0.subscribe().buffer(SUBSCRIPTION_CAPACITY).lossless().await?)
            }
            Topic::Answers => {
                Events::Answers(self.0.subscribe().buffer(SUBSCRIPTION_CAPACITY).lossless().await?)
            }
        })
    }

    fn calls(&self) -> Option<impl RoundTrip> {
        Some(EchoClient::new(&self.0))
    }
}

impl Publisher for (Node, Topic) {
    async fn publish(&mut self, payload: Bytes) -> Result<(), Failure> {
        match self.1 {
            Topic::Ticks => self.0.publish(Tick { payload }).wait().await?,
            Topic::Answers => self.0.publish(Answer { payload }).wait().await?,
        };
        Ok(())
    }
}

impl Subscriber for Events {
    async fn next(&mut self) -> Result<u64, Failure> {
        loop {
            let number = match self {
                Self::Ticks(ticks) => {
                    let tick = ticks.next().await.ok_or("the subscription has ended")?;
                    tick.map(|tick| payload::number(&tick.payload))
                }
                Self::Answers(answers) => {
                    let answer = answers.next().await.ok_or("the subscription has ended")?;
                    answer.map(|answer| payload::number(&answer.payload))
                }
            };
            // The main process derives the number of missed events from the sequence numbers.
            if let Ok(number) = number {
                return number;
            }
        }
    }
}

impl RoundTrip for EchoClient {
    async fn run(&mut self) -> Result<(), Failure> {
        self.echo(CALL_PAYLOAD).await?;
        Ok(())
    }
}
