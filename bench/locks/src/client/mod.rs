//! A process with one or more lock clients.

pub mod etcd;
mod etcd_messages;
mod locks;
mod rounds;

use std::time::Duration;

use harness::args::Args;
use harness::delays::now;
use harness::{Failure, orders};
use nebula_voter::Voter;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use self::locks::{HeldLock, LockClient};
use crate::voter::start_node;

/// Timeout for a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for acquiring a free lock.
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(1);

/// The clients, and the locks that they hold.
#[derive(Default)]
struct ClientProcess {
    clients: Vec<LockClient>,
    kept: Vec<HeldLock>,
}

/// `client nebula SEED COUNT`, `client etcd URL,URL,URL COUNT` or `client alone`: starts clients
/// and executes commands from stdin. With `alone`, the client's node is the only voter.
///
/// | command | action: reply |
/// |---|---|
/// | `free` | acquires a free lock [repeatedly](rounds::free): each latency, in ms |
/// | `contend` | acquires a [contended](rounds::contend) lock: acquire and release timestamps, in ns |
/// | `callers COUNT` | `COUNT` callers acquire locks [concurrently](rounds::callers): locks per second |
/// | `take NAME` | acquires and holds a lock: the acquire timestamp, in ns |
/// | `take-free NAME` | the same for a free lock, while servers fail |
/// | `take-each` | each client acquires and holds its own lock: empty |
/// | `is-free NAME` | 1 if the lock can be acquired now, otherwise 0 |
///
/// # Errors
/// A client fails to start, or stdout is closed.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let mut process = ClientProcess::default();
    runtime.block_on(process.start(&mut args))?;
    orders::ready("", &[])?;
    orders::carry_out(|order, words| {
        let work = async { timeout(COMMAND_TIMEOUT, process.carry_out(order, words)).await };
        runtime.block_on(work).unwrap_or_else(|_| Err("timed out".into()))
    })?;
    process.kept.clear();
    runtime.block_on(process.stop())
}

impl ClientProcess {
    async fn start(&mut self, args: &mut Args) -> Result<(), Failure> {
        let (kind, id) = (args.next().unwrap_or_default(), std::process::id());
        if kind == "alone" {
            let node = start_node("alone", None).await?;
            Voter::in_memory().start_on(&node).await?;
            self.clients.push(LockClient::Nebula(node));
            return Ok(());
        }
        let servers = args.next().ok_or("missing the server addresses")?;
        for number in 0..args.number("the number of clients")? {
            self.clients.push(match &*kind {
                "nebula" => {
                    let name = format!("client-{id}-{number}");
                    LockClient::Nebula(start_node(&name, Some(servers.clone())).await?)
                }
                "etcd" => {
                    let urls: Vec<_> = servers.split(',').map(str::to_owned).collect();
                    LockClient::Etcd(etcd::EtcdClient::connect(&urls).await?)
                }
                other => return Err(format!("unknown client kind `{other}`").into()),
            });
        }
        Ok(())
    }

    async fn carry_out(&mut self, order: &str, mut words: Args) -> Result<Vec<f64>, Failure> {
        let client = self.clients.first().ok_or("no client is running")?;
        let mut name = || words.next().ok_or("missing the lock name");
        // Spawned, because a runtime task wakes other tasks faster than this thread does.
        match order {
            "free" => tokio::spawn(rounds::free(client.clone())).await?,
            "contend" => tokio::spawn(rounds::contend(client.clone())).await?,
            "callers" => rounds::callers(client, words.number("the number of callers")?).await,
            "take" => {
                self.kept.push(client.take(&name()?).await?);
                Ok(vec![now()? as f64])
            }
            "take-free" => {
                self.kept.push(client.take_free(&name()?).await?);
                Ok(vec![now()? as f64])
            }
            "take-each" => {
                for (client, number) in self.clients.iter().zip(0..) {
                    let name = format!("{}-{number}", std::process::id());
                    self.kept.push(client.take(&name).await?);
                }
                Ok(Vec::new())
            }
            "is-free" => {
                let taken = timeout(ACQUIRE_TIMEOUT, client.take(&name()?)).await;
                Ok(vec![f64::from(u8::from(matches!(taken, Ok(Ok(_)))))])
            }
            other => Err(format!("unknown command `{other}`").into()),
        }
    }

    /// Shuts down all nodes concurrently.
    async fn stop(self) -> Result<(), Failure> {
        let stop = |client| match client {
            LockClient::Nebula(node) => Some(tokio::spawn(async move { node.shutdown().await })),
            LockClient::Etcd(_) => None,
        };
        for stopped in self.clients.into_iter().filter_map(stop).collect::<Vec<_>>() {
            stopped.await??;
        }
        Ok(())
    }
}
