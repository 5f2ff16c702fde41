//! zenoh: events from peer to peer over TCP, without a router and without discovery.
//!
//! Events are reliable, which is the default, and a publisher waits while the queue to a subscriber
//! is full ([`CongestionControl::Block`]). Streams are sent in batches; single events are `express`,
//! which the documentation recommends for latency.

use std::net::{Ipv4Addr, TcpListener};

use bytes::Bytes;
use harness::Failure;
use zenoh::handlers::FifoChannelHandler;
use zenoh::qos::CongestionControl;
use zenoh::sample::Sample;
use zenoh::{Config, Session};

use super::{Connection, Hosted, Publisher, Subscriber, Topic};
use crate::payload;
use crate::workload::Traffic;

/// A peer.
pub struct Zenoh(Session);

impl Zenoh {
    /// Opens a peer with only these endpoints. Each argument is a JSON array.
    async fn open(listen: &str, connect: &str) -> Result<Self, Failure> {
        let mut config = Config::default();
        for (key, value) in [
            ("mode", r#""peer""#),
            ("scouting/multicast/enabled", "false"),
            ("scouting/gossip/enabled", "false"),
            ("listen/endpoints", listen),
            ("connect/endpoints", connect),
        ] {
            config.insert_json5(key, value)?;
        }
        Ok(Self(zenoh::open(config).await?))
    }
}

/// Finds a currently free port, because a peer that binds port 0 does not report its actual port.
fn free_port() -> Result<u16, Failure> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?.port())
}

fn key(topic: Topic) -> &'static str {
    match topic {
        Topic::Ticks => "events/ticks",
        Topic::Answers => "events/answers",
    }
}

impl Connection for Zenoh {
    type Publisher = zenoh::pubsub::Publisher<'static>;
    type Subscriber = zenoh::pubsub::Subscriber<FifoChannelHandler<Sample>>;

    async fn host() -> Result<Hosted<Self>, Failure> {
        let addr = format!("tcp/127.0.0.1:{}", free_port()?);
        let connection = Self::open(&format!("[{addr:?}]"), "[]").await?;
        Ok(Hosted { connection, addr, helpers: Vec::new() })
    }

    async fn join(addr: &str) -> Result<Self, Failure> {
        Self::open("[]", &format!("[{addr:?}]")).await
    }

    async fn publisher(&self, topic: Topic, traffic: Traffic) -> Result<Self::Publisher, Failure> {
        let publisher = self.0.declare_publisher(key(topic));
        let publisher = publisher.congestion_control(CongestionControl::Block);
        publisher.express(traffic == Traffic::RoundTrips).await
    }

    async fn subscriber(&self, topic: Topic) -> Result<Self::Subscriber, Failure> {
        self.0.declare_subscriber(key(topic)).await
    }
}

impl Publisher for zenoh::pubsub::Publisher<'static> {
    async fn publish(&mut self, payload: Bytes) -> Result<(), Failure> {
        self.put(payload).await
    }
}

impl Subscriber for zenoh::pubsub::Subscriber<FifoChannelHandler<Sample>> {
    async fn next(&mut self) -> Result<u64, Failure> {
        payload::number(&self.recv_async().await?.payload().to_bytes())
    }
}
