//! The client: performs every [`Operation`] at a steady rate, and records each failure.

use std::collections::BTreeMap;
use std::env;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use e2e::soak::Result;
use e2e::soak::layout::{
    ANCHOR, BULK_TIME, CYCLE, DATABASE_VARIABLE, FAR_BRIDGE, FILE_COUNT, HUBS, LEAVES, OVERLOAD,
    SERVERS, START_VARIABLE, leaf_name,
};
use e2e::soak::records::{Fact, Failure, Operation, Record as _, VIOLATION, now};
use e2e::{Lifeline, PATIENCE, monotonic_us};
use macula::identity::NodeId;
use nebula::extend::diagnostics::WorkReport;
use nebula::extend::util::Mutex;
use nebula::lock::FencingToken;
use nebula::prelude::*;
use nebula::pubsub::Event;
use nebula::{dht, nodes, stream};
use nebula_jobs::Jobs;
use test_support::env_number;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::contract::{
    CartClient, Heartbeat, NARROW_CAPACITY, ONLINE, Order, Price, STARTS, Sale, StockClient,
    TillClient, WRITES, WorkClient,
};

/// The steady operations, in the order in which they take turns.
const MIX: [Operation; 19] = {
    use Operation::*;
    [
        Idempotent,
        NonIdempotent,
        Keyed,
        Multicast,
        Idempotent,
        Stream,
        Publish,
        Idempotent,
        SharedWrite,
        NonIdempotent,
        Lock,
        Idempotent,
        Bridged,
        Keyed,
        Job,
        Idempotent,
        Quorum,
        LeafCall,
        Lookup,
    ]
};
/// Enough to open a link.
const BULK_BYTES: usize = 300 << 10;
/// Covers the election of a Raft leader after a freeze.
const LOCK_TIMEOUT: Duration = Duration::from_secs(15);
const SECOND: Duration = Duration::from_secs(1);

/// An error message, and the nodes that the operation failed on.
struct Failed(String, Vec<String>);

impl<E: Display> From<CallError<E>> for Failed {
    fn from(error: CallError<E>) -> Self {
        let nodes = error.attempts().iter().map(|attempt| attempt.name.to_string());
        Self(format!("{error:#}"), nodes.collect())
    }
}

impl Failed {
    /// For an error without attempts, whose message names the nodes.
    fn new(error: impl Display) -> Self {
        let message = format!("{error:#}");
        let nodes = SERVERS.iter().filter(|name| message.contains(**name));
        let nodes = nodes.map(ToString::to_string).collect();
        Self(message, nodes)
    }

    /// The client does not know through which hub a leaf was attached.
    fn in_fleet(self) -> Self {
        Self(self.0, HUBS.into_iter().chain([LEAVES]).map(Into::into).collect())
    }

    /// Attributes the failure to the only node that could have served the call.
    fn on(self, node: &str) -> Self {
        Self(self.0, vec![node.into()])
    }
}

struct Client {
    node: Node,
    dir: PathBuf,
    jobs: Jobs,
    timeout: Duration,
    /// Totals by name: the operations, and the bulk calls on each transport.
    counts: Mutex<BTreeMap<&'static str, u64>>,
    last_token: Mutex<Option<FencingToken>>,
}

/// Runs the workload until the lifeline closes, and then checks the shared counters.
pub async fn run(node: &Node, dir: &Path, lifeline: Lifeline) -> Result<()> {
    let rate = env_number("SOAK_RATE").unwrap_or(50).clamp(1, 10_000) as u32;
    let timeout = Duration::from_secs(env_number("SOAK_TIMEOUT").unwrap_or(5));
    let start: u64 = env::var(START_VARIABLE)?.parse()?;
    let jobs = Jobs::connect(node, env::var(DATABASE_VARIABLE)?).await?;
    let (counts, last_token) = Default::default();
    let client = Client { node: node.clone(), dir: dir.into(), jobs, timeout, counts, last_token };
    let client = Arc::new(client);
    node.shared(WRITES).synced().await?;
    tokio::spawn(Arc::clone(&client).receive::<Heartbeat>(Operation::Receive));
    tokio::spawn(Arc::clone(&client).receive::<Price>(Operation::BridgedEvent));
    tokio::spawn(Arc::clone(&client).receive::<Sale>(Operation::LeafEvent));
    tokio::spawn(Arc::clone(&client).check_work());
    sleep(Duration::from_micros(start.saturating_sub(monotonic_us()))).await;

    let phase = || Duration::from_micros((monotonic_us() - start) % CYCLE.as_micros() as u64);
    let [mut steady, mut bulk, mut overload] = [rate, 1, 2 * NARROW_CAPACITY].map(|rate| {
        let mut ticks = interval(SECOND / rate);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticks
    });
    let mut closed = std::pin::pin!(lifeline.closed());
    let mut mix = MIX.into_iter().cycle();
    let mut in_flight = JoinSet::new();
    loop {
        let operation = tokio::select! {
            () = &mut closed => break,
            _ = steady.tick() => mix.next(),
            _ = bulk.tick() => (phase() < BULK_TIME).then_some(Operation::Bulk),
            _ = overload.tick() => OVERLOAD.contains(&phase()).then_some(Operation::Narrow),
        };
        if let Some(operation) = operation {
            in_flight.spawn(Arc::clone(&client).perform(operation));
        }
        while let Some(finished) = in_flight.try_join_next() {
            finished?;
        }
    }
    in_flight.join_all().await;
    client.check_counters().await;
    client.counts.lock().iter().for_each(|(name, count)| Fact::new(name, count).append(dir));
    Ok(())
}

impl Client {
    /// Increments a total, and returns its new value.
    fn count(&self, name: &'static str) -> u64 {
        let mut counts = self.counts.lock();
        let count = counts.entry(name).or_default();
        *count += 1;
        *count
    }

    fn record(&self, operation: Operation, start: f64, Failed(error, nodes): Failed) {
        Failure { operation, start, end: now(), nodes, error }.append(&self.dir);
    }

    /// A wrong result is a violation, whichever faults are injected.
    fn check<T: Debug + PartialEq>(&self, what: &str, found: T, expected: T) {
        if found != expected {
            Fact::new(VIOLATION, format!("{what}: {found:?}, not {expected:?}")).append(&self.dir);
        }
    }

    fn work(&self) -> WorkClient {
        WorkClient::new(&self.node).with(|options| options.timeout(self.timeout))
    }

    fn find_node(&self, name: &str) -> Result<NodeId, Failed> {
        let node = self.node.nodes().by_name(name).map(|node| node.id());
        node.ok_or_else(|| Failed::new(format!("{name} is not a member")))
    }

    async fn perform(self: Arc<Self>, operation: Operation) {
        let (start, number) = (now(), self.count(operation.name()));
        if let Err(failed) = self.try_perform(operation, number, start).await {
            self.record(operation, start, failed);
        }
    }

    async fn try_perform(
        &self,
        operation: Operation,
        number: u64,
        start: f64,
    ) -> Result<(), Failed> {
        let (work, what) = (self.work(), operation.name());
        match operation {
            Operation::Idempotent => self.check(what, work.find(number).await?, 2 * number),
            Operation::NonIdempotent => self.check(what, work.add(number).await?, 2 * number),
            Operation::Bulk => {
                let name = SERVERS[number as usize % SERVERS.len()];
                let (id, text) = (self.find_node(name)?, "x".repeat(BULK_BYTES));
                let transport = self.node.mesh().transport(&id);
                let echoed = work.echo(text.clone()).to(id).await;
                self.check(what, echoed.map_err(|it| Failed::from(it).on(name))? == text, true);
                transport.map(|transport| self.count(transport.name()));
            }
            Operation::Narrow => work.narrow().to(self.find_node(ANCHOR)?).await?,
            Operation::Multicast => {
                for entry in work.find(number).all().await.map_err(Failed::new)?.iter() {
                    match entry.result.clone() {
                        Ok(found) => self.check(what, found, 2 * number),
                        Err(error) => {
                            self.record(operation, start, Failed::from(error).on(&entry.node.name));
                        }
                    }
                }
            }
            Operation::Quorum => {
                work.find(number).quorum(at_least(2)).await.map_err(Failed::new)?;
            }
            Operation::Stream => {
                let (mut items, mut received) = (work.download(10).await?, Vec::new());
                while let Some(item) = items.next().await {
                    received.push(item?);
                }
                self.check(what, received, (0..10).collect());
                self.check(what, work.upload(stream::iter(0..10_u64)).await?, 45);
            }
            Operation::Publish => {
                let publish = self.node.publish(Order(number)).at_least(1).acknowledged();
                publish.timeout(self.timeout).await.map_err(Failed::new)?;
            }
            Operation::SharedWrite => {
                let writes = self.node.shared(WRITES);
                let write = writes.add(1).map_err(Failed::new)?;
                let _online = self.node.shared(ONLINE).track("user".to_owned(), number);
                write.on(2).await.map_err(Failed::new)?;
                work.flag(number).await?;
            }
            Operation::Lock => {
                let lock =
                    self.node.lock("soak").timeout(LOCK_TIMEOUT).await.map_err(Failed::new)?;
                let previous = self.last_token.lock().replace(lock.token());
                self.check("the fencing token increases", previous < Some(lock.token()), true);
            }
            Operation::Keyed => {
                CartClient::new(&self.node).key(number % 50).add().timeout(self.timeout).await?;
            }
            Operation::Job => {
                self.jobs.add(work.find(number)).await.map_err(Failed::new)?;
            }
            Operation::Bridged => {
                let count = StockClient::new(&self.node).count(number).timeout(self.timeout).await;
                self.check(what, count.map_err(|it| Failed::from(it).on(FAR_BRIDGE))?, 2 * number);
            }
            Operation::LeafCall => {
                let till = TillClient::new(&self.node);
                let total = till
                    .total(number)
                    .on(nodes::node(leaf_name(number)))
                    .timeout(self.timeout)
                    .await;
                self.check(what, total.map_err(|it| Failed::from(it).in_fleet())?, 2 * number);
            }
            Operation::Lookup => {
                let session = dht::Record::new(format!("session/{number}"));
                let _published = self.node.dht().publish(session).map_err(Failed::new)?;
                let found =
                    self.node.dht().lookup_fresh(&format!("file/{}", number % FILE_COUNT)).await;
                self.check(what, found.map_err(Failed::new)?.len(), 1);
                sleep(SECOND).await;
            }
            Operation::Receive | Operation::BridgedEvent | Operation::LeafEvent => {
                unreachable!("{what} is not started")
            }
        }
        Ok(())
    }

    /// Reads a subscription. Missed events count as a failure since the last received event.
    async fn receive<E: Event>(self: Arc<Self>, operation: Operation) {
        let mut events = self.node.subscribe::<E>().await.expect("cannot subscribe");
        let mut last = now();
        while let Some(event) = events.next().await {
            self.count(operation.name());
            match event {
                Ok(_) => last = now(),
                Err(missed) if operation == Operation::BridgedEvent => {
                    self.record(operation, last, Failed::new(missed).on(FAR_BRIDGE));
                }
                Err(missed) => self.record(operation, last, Failed::new(missed)),
            }
        }
    }

    /// No fault stops any work altogether, so `nebula doctor` must never say so.
    async fn check_work(self: Arc<Self>) {
        loop {
            sleep(7 * SECOND).await;
            let mut reports = Vec::new();
            for node in Vec::from_iter(self.node.nodes().iter().map(|node| node.id())) {
                // A frozen or killed node has no report.
                let report = self.node.cluster().report(node).await.ok();
                reports.extend(report.map(|report| report.work).unwrap_or_default());
            }
            reports.sort_by(|a, b| (a.kind, &a.name).cmp(&(b.kind, &b.name)));
            for work in reports.chunk_by(|a, b| (a.kind, &a.name) == (b.kind, &b.name)) {
                let has_stopped = WorkReport::has_stopped(&Vec::from_iter(work));
                self.check(&format!("{} has stopped", work[0].name), has_stopped, false);
            }
        }
    }

    /// Checks that all servers have the exact counters.
    async fn check_counters(&self) {
        let writes = self.counts.lock().get(Operation::SharedWrite.name()).copied().unwrap_or(0);
        let deadline = Instant::now() + PATIENCE / 12;
        loop {
            let starts = self.node.shared(STARTS).get();
            let expected = vec![(starts, writes as i64); SERVERS.len()];
            let replies = self.work().counters().all().await;
            let found: Vec<_> = replies.iter().flat_map(|it| it.ok().copied()).collect();
            if found == expected || Instant::now() > deadline {
                Fact::new("counted starts", starts).append(&self.dir);
                return self.check("the counters of the servers", found, expected);
            }
            sleep(SECOND).await;
        }
    }
}
