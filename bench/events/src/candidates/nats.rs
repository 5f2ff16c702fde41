//! NATS: events through a broker in its default configuration. The broker binary is `NATS_SERVER`,
//! or `nats-server` on the `PATH`.
//!
//! The client blocks while its queue to the broker is full. A slow subscriber exerts no
//! backpressure on the publisher: the broker and the subscriber buffer events, and drop them at
//! their limits.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use async_nats::{Client, ConnectOptions};
use bytes::Bytes;
use futures_util::StreamExt;
use harness::Failure;

use super::{Connection, Hosted, Publisher, Subscriber, Topic};
use crate::payload;
use crate::workload::Traffic;

/// The prefix of the address in the broker's log.
const LISTENING: &str = "Listening for client connections on ";
/// Subscription capacity in events, enough for a subscriber that lags for a whole round.
const SUBSCRIPTION_CAPACITY: usize = 1 << 24;

/// A client. In the host process, it also owns the broker.
pub struct Nats {
    client: Client,
    _broker: Option<Broker>,
}

/// The broker version, or `None` if the broker is not installed.
pub fn broker_version() -> Option<String> {
    let output = Command::new(program()).arg("--version").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().rsplit(' ').next()?.trim_start_matches('v').to_owned())
}

fn program() -> String {
    std::env::var("NATS_SERVER").unwrap_or_else(|_| "nats-server".to_owned())
}

/// A broker process, terminated on drop.
struct Broker(Child);

impl Broker {
    /// Starts a broker on a free port and reads its address.
    fn start() -> Result<(Self, String), Failure> {
        let child = Command::new(program())
            .args(["--addr", "127.0.0.1", "--port", "-1"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut broker = Self(child);
        let log = broker.0.stderr.take().ok_or("cannot capture the broker's stderr")?;
        let mut lines = BufReader::new(log).lines();
        while let Some(line) = lines.next().transpose()? {
            if let Some((_, addr)) = line.split_once(LISTENING) {
                // The log must be drained for as long as the broker runs.
                std::thread::spawn(move || lines.for_each(drop));
                return Ok((broker, addr.to_owned()));
            }
        }
        Err("the broker exited before it was listening".into())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn connect(addr: &str) -> Result<Client, Failure> {
    Ok(ConnectOptions::new().subscription_capacity(SUBSCRIPTION_CAPACITY).connect(addr).await?)
}

fn subject(topic: Topic) -> &'static str {
    match topic {
        Topic::Ticks => "ticks",
        Topic::Answers => "answers",
    }
}

impl Connection for Nats {
    type Publisher = (Client, Topic);
    type Subscriber = async_nats::Subscriber;

    async fn host() -> Result<Hosted<Self>, Failure> {
        let (broker, addr) = Broker::start()?;
        let helpers = vec![broker.0.id()];
        let connection = Self { client: connect(&addr).await?, _broker: Some(broker) };
        Ok(Hosted { connection, addr, helpers })
    }

    async fn join(addr: &str) -> Result<Self, Failure> {
        Ok(Self { client: connect(addr).await?, _broker: None })
    }

    async fn publisher(&self, topic: Topic, _: Traffic) -> Result<Self::Publisher, Failure> {
        Ok((self.client.clone(), topic))
    }

    async fn subscriber(&self, topic: Topic) -> Result<Self::Subscriber, Failure> {
        Ok(self.client.subscribe(subject(topic)).await?)
    }
}

impl Publisher for (Client, Topic) {
    async fn publish(&mut self, payload: Bytes) -> Result<(), Failure> {
        Ok(self.0.publish(subject(self.1), payload).await?)
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        Ok(self.0.flush().await?)
    }
}

impl Subscriber for async_nats::Subscriber {
    async fn next(&mut self) -> Result<u64, Failure> {
        let message = StreamExt::next(self).await.ok_or("the subscription has ended")?;
        payload::number(&message.payload)
    }
}
