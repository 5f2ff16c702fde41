//! NATS: request/reply through a broker. The broker binary is `NATS_SERVER`, or `nats-server` on
//! the `PATH`.

use std::process::Stdio;

use bytes::Bytes;
use futures_util::StreamExt;
use harness::Failure;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::{Peer, Served, ServerOptions};

const SUBJECT: &str = "echo";
/// The prefix of the address in the broker's log.
const LISTENING: &str = "Listening for client connections on ";

/// A client.
#[derive(Clone)]
pub struct Nats(async_nats::Client);

/// Whether the broker is installed.
pub fn is_present() -> bool {
    let version = std::process::Command::new(program()).arg("--version").output();
    version.is_ok_and(|output| output.status.success())
}

fn program() -> String {
    std::env::var("NATS_SERVER").unwrap_or_else(|_| "nats-server".to_owned())
}

/// Starts a broker on a free port and reads its address.
async fn broker() -> Result<(Child, String), Failure> {
    let mut child = Command::new(program())
        .args(["--addr", "127.0.0.1", "--port", "-1"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut log =
        BufReader::new(child.stderr.take().ok_or("cannot capture the broker's stderr")?).lines();
    while let Some(line) = log.next_line().await? {
        if let Some((_, addr)) = line.split_once(LISTENING) {
            let addr = addr.to_owned();
            // The log must be drained for as long as the broker runs.
            tokio::spawn(async move { while let Ok(Some(_)) = log.next_line().await {} });
            return Ok((child, addr));
        }
    }
    Err("the broker exited before it was listening".into())
}

impl Peer for Nats {
    async fn serve(_: ServerOptions) -> Result<Served, Failure> {
        let (child, addr) = broker().await?;
        let client = async_nats::connect(&addr).await?;
        let mut requests = client.subscribe(SUBJECT).await?;
        client.flush().await?;
        let helpers = child.id().into_iter().collect();
        let answering = tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                if let Some(reply) = request.reply {
                    client.publish(reply, request.payload).await?;
                }
            }
            Ok::<_, async_nats::PublishError>(())
        });
        Ok(Served { addr, helpers, kept: Box::new((child, answering)) })
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        Ok(Self(async_nats::connect(addr).await?))
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        Ok(self.0.request(SUBJECT, payload).await?.payload)
    }
}
