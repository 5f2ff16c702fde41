//! Shared state. Each provider has a replica, to which its handlers and a background task write.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::prelude::*;
use nebula::shared::{Change, Key, Map, ReplicatedWrite};
use nebula::testing::ms;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::Operation;
use crate::history::{Contract, Outcome, Receipt, Replica, Write, WriteId};
use crate::workload::{Caller, Provider, Ticket};
use crate::world::NEAR_ZONE;

const ROWS: Key<Map<WriteId, String>> = Key::new("rows");
const WRITE_INTERVAL: Duration = ms(1000);
/// In the longest runs, more rows would look like a leak.
const MAX_SLOW_WRITES: usize = 75;
/// A handover waits for a pause in the writes, so a shorter interval would make each run long.
const BUSY_WRITE_INTERVAL: Duration = ms(16);
const LARGE_ROWS: usize = 16;
const LARGE_ROW_BYTES: usize = 10_000;

pub(super) const SHARED: Operation = Operation {
    serve: |node, provider| serve(node, provider, Variant::Plain).boxed(),
    prepare: |caller| async move { caller.world.spawn(run_wall_clock()) }.boxed(),
    ..Operation::variant("shared", |it, ticket| call(it, ticket).boxed())
};

/// The background task writes continuously while its node shuts down.
pub(super) const BUSY_SHARED: Operation = Operation {
    name: "busy_shared",
    serve: |node, provider| serve(node, provider, Variant::Busy).boxed(),
    ..SHARED
};

/// A slow link needs longer for the state than `synced()` waits.
pub(super) const LARGE_SHARED: Operation = Operation {
    name: "large_shared",
    contract: Contract { has_long_messages: true, ..SHARED.contract },
    serve: |node, provider| serve(node, provider, Variant::Large).boxed(),
    ..SHARED
};

/// The providers of the near zone keep a copy on disk.
pub(super) const PERSISTED: Operation = Operation {
    name: "persisted",
    serve: |node, provider| serve(node, provider, Variant::Persisted).boxed(),
    ..SHARED
};

#[derive(Clone, Copy, PartialEq)]
enum Variant {
    Plain,
    Busy,
    Large,
    Persisted,
}

struct Disks(TempDir);

impl Default for Disks {
    fn default() -> Self {
        Self(TempDir::new().unwrap())
    }
}

#[service(global)]
trait Table {
    #[api]
    async fn insert(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
}

#[derive(Clone)]
struct OpenReplica {
    provider: Provider,
    rows: Map<WriteId, String>,
    /// In the history.
    index: usize,
}

impl Table for OpenReplica {
    async fn insert(&self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        let mut handler = self.provider.begin_call(ticket, cx);
        handler.step(self.provider.workload.operation.work_time).await?;
        if ticket.request().is_some() {
            self.write(0)?;
        }
        Ok(handler.complete())
    }
}

impl OpenReplica {
    fn write(&self, bytes: usize) -> Result<(WriteId, ReplicatedWrite<'_>), String> {
        let workload = &self.provider.workload;
        let writes = &mut workload.history.lock().writes;
        let id = writes.len();
        let write = self.rows.insert(id, "x".repeat(bytes)).map_err(|error| error.to_string())?;
        let writer = self.provider.process();
        writes.push(Write { writer, at: workload.now(), is_confirmed: false });
        Ok((id, write))
    }

    fn record(&self, change: impl FnOnce(&mut Replica)) {
        change(&mut self.provider.workload.history.lock().replicas[self.index]);
    }

    /// Returns when the node has stopped.
    async fn record_contents(&self) {
        let mut changes = self.rows.watch();
        while let Some(change) = changes.next().await {
            let now = self.provider.workload.now();
            self.record(|replica| match change.unwrap() {
                Change::Put(id, _) => _ = replica.contents.entry(id).or_insert(now),
                Change::Gone(id) => _ = replica.contents.remove(&id),
            });
        }
        self.record(|replica| replica.closed = Some(self.provider.workload.now()));
    }

    async fn record_sync(&self) {
        while self.rows.synced().await.is_err() {
            sleep(ms(100)).await;
        }
        let contents =
            BTreeSet::from_iter(self.rows.entries().unwrap().into_iter().map(|(id, _)| id));
        self.record(|replica| replica.synced = Some((self.provider.workload.now(), contents)));
    }

    /// Writes until the repair, or until a write fails.
    async fn write_in_background(&self, variant: Variant) -> Result<(), String> {
        let history = &self.provider.workload.history;
        if variant == Variant::Large && history.lock().writes.is_empty() {
            (0..LARGE_ROWS).try_for_each(|_| self.write(LARGE_ROW_BYTES).map(drop))?;
        }
        let mut is_stopping = self.provider.is_stopping.clone();
        let write_slowly = async {
            for _ in (0..MAX_SLOW_WRITES).take_while(|_| history.lock().repaired.is_none()) {
                let (id, write) = self.write(0)?;
                let confirmed =
                    tokio::join!(timeout(WRITE_INTERVAL, write.on(1)), sleep(WRITE_INTERVAL));
                history.lock().writes[id].is_confirmed = matches!(confirmed.0, Ok(Ok(())));
            }
            Ok::<_, String>(())
        };
        let write_busily = async {
            let has_begun =
                variant == Variant::Busy && is_stopping.wait_for(|it| *it).await.is_ok();
            if has_begun {
                while *is_stopping.borrow() {
                    self.write(0)?;
                    sleep(BUSY_WRITE_INTERVAL).await;
                }
            }
            Ok(())
        };
        tokio::try_join!(write_slowly, write_busily).map(drop)
    }
}

async fn serve(node: Node, provider: Provider, variant: Variant) {
    let is_persistent = variant == Variant::Persisted && NEAR_ZONE.contains(&provider.id);
    let index = {
        let replicas = &mut provider.workload.history.lock().replicas;
        replicas.push(Replica { process: provider.process(), is_persistent, ..Replica::default() });
        replicas.len() - 1
    };
    let open = async move {
        if is_persistent {
            let dir = provider.workload.value::<Disks>().0.path().join(provider.id.to_string());
            // Unlike the exit of a process, a shutdown does not abort a slow write to the file.
            let deadline = Instant::now() + ms(60_000);
            while let Err(error) = node.persist_shared(&dir).await {
                assert!(Instant::now() < deadline, "{error}");
                sleep(ms(100)).await;
            }
        }
        let name = provider.workload.operation.name;
        let replica = OpenReplica { provider, rows: node.shared(ROWS), index };
        node.serve(Service::new(replica.clone()).name(name)).await.unwrap();
        tokio::spawn(async move {
            // A write fails once the node stops, which ends the background task.
            let work = async {
                let _stopped =
                    tokio::join!(replica.record_sync(), replica.write_in_background(variant));
                std::future::pending().await
            };
            tokio::select! {
                () = replica.record_contents() => {}
                () = work => {}
            }
        });
    };
    // Other providers may start while this one reads a slow disk.
    if is_persistent { drop(tokio::spawn(open)) } else { open.await }
}

/// Replay stops the wall clock, but a handover waits for nodes that have just started by it.
pub(super) async fn run_wall_clock() {
    const STEP: u64 = 250;
    loop {
        sleep(ms(STEP)).await;
        (0..STEP).for_each(|_| replay::tick_wall_clock());
    }
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let table = TableClient::named(&caller.node, &caller.service()).unwrap();
    table.insert(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}
