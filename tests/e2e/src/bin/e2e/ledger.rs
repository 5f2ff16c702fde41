//! `e2e ledger`: a caller of the example `store` that records each call as a line of JSON, for the
//! program `judge` of the guarantee suite. It is configured like the example `server`, and by:
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `LEDGER` | the directory in which each process creates its file | stdout |
//! | `GREETER` | if set, it also calls the `Greeter` of `server` | |
//!
//! It becomes ready, and begins to record, once the services have answered. After SIGTERM it
//! finishes its calls and reads everything back.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use e2e::monotonic_us;
use examples::greeter::GreeterClient;
use examples::probes::Probes;
use examples::store::{Acknowledged, Store, WRITE_TIMEOUT};
use nebula::intercept::ClientMetrics;
use nebula::prelude::*;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing_subscriber::EnvFilter;

const CALL_INTERVAL: Duration = Duration::from_millis(200);
/// Every this many calls, one is a scan.
const SCAN_PERIOD: u64 = 50;
/// All callers overwrite this key, so that a stale read can return an old version.
const SHARED_KEY: &str = "shared";

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Operation {
    Write,
    Read,
    Scan,
    Greet,
}

#[derive(Serialize)]
struct Line {
    event: Operation,
    caller: String,
    started_us: u64,
    ended_us: u64,
    key: Option<String>,
    /// `None` if the call succeeded.
    error: Option<String>,
    #[serde(flatten)]
    answer: Answer,
}

#[derive(Default, Serialize)]
struct Answer {
    /// The versions that were written or read, by key.
    versions: BTreeMap<String, u32>,
    nodes: Vec<String>,
    total: usize,
}

impl Answer {
    fn new<T, V>(result: Acknowledged<T>, versions: impl FnOnce(T) -> V) -> Self
    where
        V: IntoIterator<Item = (String, u32)>,
    {
        let Acknowledged { value, nodes, total } = result;
        Self { versions: versions(value).into_iter().collect(), nodes, total }
    }
}

#[derive(Clone)]
struct Caller {
    /// Differs between the processes of a pod, so that no fresh key is written twice.
    id: String,
    store: Store,
    greeter: Option<GreeterClient>,
}

impl Caller {
    /// The operation and the key of the call with this number.
    fn plan(&self, number: u64) -> (Operation, Option<String>) {
        let round = number / 5;
        let fresh_key = |round| Some(format!("{}/{round}", self.id));
        match number % 5 {
            _ if number % SCAN_PERIOD == SCAN_PERIOD - 1 => (Operation::Scan, None),
            0 => (Operation::Write, fresh_key(round)),
            1 => (Operation::Write, Some(SHARED_KEY.to_owned())),
            2 => (Operation::Read, fresh_key(round)),
            3 => (Operation::Read, Some(SHARED_KEY.to_owned())),
            _ if self.greeter.is_some() => (Operation::Greet, None),
            _ => (Operation::Read, fresh_key(round / 2)),
        }
    }

    async fn call(&self, operation: Operation, key: &str) -> nebula::Result<Answer> {
        Ok(match operation {
            Operation::Write => {
                Answer::new(self.store.put(key, &self.id).await?, |it| [(key.to_owned(), it)])
            }
            Operation::Read => Answer::new(self.store.get(key).await?, |entry| {
                entry.map(|it| (key.to_owned(), it.version))
            }),
            Operation::Scan => Answer::new(self.store.scan().await?, |entries| {
                entries.into_iter().map(|(key, it)| (key, it.version))
            }),
            Operation::Greet => {
                let mut answer = Answer::default();
                if let Some(greeter) = &self.greeter {
                    let reply = greeter.hello(self.id.clone()).timeout(WRITE_TIMEOUT).reply();
                    answer.nodes.push(reply.await?.node.name.to_string());
                }
                answer
            }
        })
    }

    async fn record(self, event: Operation, key: Option<String>) -> Line {
        let started_us = monotonic_us();
        let result = self.call(event, key.as_deref().unwrap_or_default()).await;
        let ended_us = monotonic_us();
        let (answer, error) = match result {
            Ok(answer) => (answer, None),
            Err(error) => (Answer::default(), Some(format!("{error:#}"))),
        };
        Line { event, caller: self.id, started_us, ended_us, key, error, answer }
    }

    async fn wait_for_services(&self) {
        for operation in [Operation::Read, Operation::Greet] {
            while let Err(error) = self.call(operation, SHARED_KEY).await {
                eprintln!("a service does not answer yet: {error:#}");
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Calls at a fixed rate, so that a hanging call does not hide the failures behind it.
    async fn run(&self, node: &Node, ledger: &mut dyn Write) -> anyhow::Result<()> {
        let mut ticks = interval(CALL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut calls = JoinSet::new();
        let mut number = 0;
        let mut signal = std::pin::pin!(node.until_signal());
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    let (operation, key) = self.plan(number);
                    calls.spawn(self.clone().record(operation, key));
                    number += 1;
                }
                Some(line) = calls.join_next() => append(ledger, &line?)?,
                signal = &mut signal => break signal?,
            }
        }
        while let Some(line) = calls.join_next().await {
            append(ledger, &line?)?;
        }
        append(ledger, &self.clone().record(Operation::Scan, None).await)
    }
}

/// One write per line, so that a killed process tears at most its last line.
fn append(ledger: &mut dyn Write, line: &Line) -> anyhow::Result<()> {
    let line = serde_json::to_string(line)? + "\n";
    ledger.write_all(line.as_bytes()).context("cannot write the ledger")
}

#[tokio::main]
pub(crate) async fn start() -> anyhow::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr).init();
    let name = env::var("HOSTNAME").unwrap_or_else(|_| "ledger".to_owned());
    let id = format!("{name}-{}", monotonic_us());
    let mut ledger: Box<dyn Write> = match env::var_os("LEDGER") {
        Some(directory) => {
            let path = Path::new(&directory).join(format!("{id}.jsonl"));
            let file = File::create_new(&path);
            Box::new(file.with_context(|| format!("cannot create {}", path.display()))?)
        }
        None => Box::new(io::stdout()),
    };
    let probes = Probes::bind().await?;

    let node = Node::builder(name).config_env("NODE");
    let node = node.intercept(ClientMetrics::new()).start().await?;
    let gate = probes.serve(&node, "the services have not answered yet");
    let greeter = env::var_os("GREETER").map(|_| GreeterClient::new(&node));
    let caller = Caller { id, store: Store::new(&node), greeter };
    tokio::select! {
        () = caller.wait_for_services() => gate.open(),
        signal = node.until_signal() => {
            signal?;
            return Ok(node.shutdown().await?);
        }
    }
    caller.run(&node, &mut ledger).await?;
    Ok(node.shutdown().await?)
}
