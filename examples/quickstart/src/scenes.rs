//! The client process: the steps of the quickstart and their checks.

use std::fs::File;
use std::io::Write;
use std::time::Duration;

use nebula::Topology;
use nebula::call::QuorumError;
use nebula::nodes::{NodeInfo, Nodes};
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::args::Role;
use crate::contract::TimeZonesClient;
use crate::process::ServerProcess;
use crate::servers::{NAMES, Servers};
use crate::serving::TAG;
use crate::story::{Broken, DemoError, StepOutput, StepRunner};
use crate::traffic::Traffic;
use crate::zones::{Table, Zone};

/// Timeout for the cluster to detect joins and failures, and to report each node's load.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout of each call in the steady traffic: longer than failure detection takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of concurrent callers in the steady traffic.
const CALLERS: usize = 4;

/// The number of calls that must succeed both before and after the kill.
const MIN_SUCCESSES: u64 = 200;

/// Maximum latency of a call that is rejected locally, without sending a request. Far below the
/// latency of a request to a failed node.
const MAX_REJECTION_TIME: Duration = Duration::from_millis(100);

#[cfg(unix)]
const KILL_TITLE: &str = "Failover: no call fails when a server is killed with SIGKILL";
#[cfg(windows)]
const KILL_TITLE: &str = "Failover: no call fails when a server is killed with TerminateProcess";

/// Runs all steps. `servers` must not be started yet.
///
/// # Errors
/// The first step that failed.
pub async fn play<W: Write>(
    story: &mut StepRunner<W>,
    servers: &mut Servers,
    role: &Role,
) -> Result<(), Broken> {
    story.step("Startup: three servers start as separate processes", start(servers)).await?;
    let stage = story.step("Discovery: the client finds the servers by itself", join(role)).await?;
    story.step("RPC: typed calls query a table of time zones", stage.query()).await?;
    story.step("Routing: a closure picks the least loaded server", stage.place()).await?;
    story.step("Fan-out: one call reloads the table on all servers", stage.reload(role)).await?;
    story.step("Quorum: a write succeeds on a majority", stage.correct("first")).await?;
    let losing = stage.lose(servers, NAMES[0]);
    story.step(KILL_TITLE, losing).await?;
    story.step("Quorum: a write succeeds with one server down", stage.correct("second")).await?;
    let refused = stage.refuse(servers, NAMES[1]);
    story.step("No quorum: with two servers down, a write fails fast", refused).await?;
    let healed = stage.heal(servers, &NAMES[..2]);
    story.step("Recovery: both servers restart and rejoin the cluster", healed).await?;
    story.step("Shutdown: all nodes leave the cluster gracefully", stage.leave(servers)).await
}

async fn start(servers: &mut Servers) -> Result<StepOutput, DemoError> {
    servers.start_all().await?;
    let line = |(name, server): (&str, &ServerProcess)| {
        format!("{name} is listening on {} (pid {})", server.addr(), server.pid())
    };
    Ok(StepOutput::lines(servers.running().map(line)))
}

/// Starts the client's node, without the address of any server.
pub async fn join(role: &Role) -> Result<StepOutput<Stage>, DemoError> {
    let mut topology = Topology::new();
    for name in NAMES {
        topology = topology.node(name, [TAG])?;
    }
    let node = Node::builder("client").realm(&role.realm).topology(topology).start().await?;
    let table = Table::load(&role.data)?;
    // The zone to query. A custom data file might not contain Europe/Berlin.
    let subject = table.zone("Europe/Berlin").or_else(|| table.zones().first().cloned());
    let subject = subject.ok_or_else(|| DemoError::new("the table is empty"))?;
    let stage = Stage { zones: TimeZonesClient::new(&node), node, table, subject };
    let nodes = stage.wait_until_live(&NAMES).await?;
    let line = |node: NodeInfo| format!("found {}, node id {}", node.name(), node.id());
    Ok(StepOutput::with(nodes.matching(&tag(TAG)).map(line).collect::<Vec<_>>(), stage))
}

/// The client's node and the expected data.
pub struct Stage {
    /// The client's node.
    pub node: Node,
    /// The client of the servers.
    pub zones: TimeZonesClient,
    /// The zone that the calls query and correct.
    pub subject: Zone,
    table: Table,
}

impl Stage {
    async fn query(&self) -> Result<StepOutput, DemoError> {
        let Zone { name, lat, lon, .. } = &self.subject;
        let country = self.country();
        let zones = self.zones.zones_of(country.clone()).await?;
        let expected = self.table.zones_of(&country);
        DemoError::unless(zones == expected, format!("expected {expected:?}, got {zones:?}"))?;
        let nearest = self.zones.nearest(*lat, *lon).await?;
        let expected = self.table.nearest(*lat, *lon);
        DemoError::unless(
            Some(&nearest) == expected.as_ref(),
            format!("got {nearest:?} for {name}"),
        )?;
        let nowhere = self.zones.nearest(91.0, 0.0).await;
        let Err(CallError::App(error)) = nowhere else {
            return Err(DemoError::new(format!(
                "expected an error for latitude 91, got {nowhere:?}"
            )));
        };
        let names: Vec<_> = zones.iter().map(|zone| zone.name.as_str()).collect();
        Ok(StepOutput::lines([
            format!("zones_of({country}) -> {}", names.join(", ")),
            format!("nearest({lat:.2}, {lon:.2}) -> {}", nearest.name),
            format!("nearest(91, 0) -> typed error: {error}"),
        ]))
    }

    async fn place(&self) -> Result<StepOutput, DemoError> {
        let measured = |nodes: &Nodes| live(nodes).all(|node| node.runtime().is_some());
        self.until("load metrics from every server", measured).await?;
        let mut lines = Vec::new();
        let mut chosen = None;
        let (lat, lon) = (self.subject.lat, self.subject.lon);
        let least_loaded = |nodes: Nodes| {
            lines = Vec::from_iter(live(&nodes).map(|node| describe_load(&node)));
            let load = |node: &NodeInfo| (node.cpu_permille(), node.memory_permille(), node.load());
            chosen = live(&nodes).min_by_key(load);
            chosen.clone()
        };
        let reply = self.zones.nearest(lat, lon).pick_many(least_loaded).first().await?;
        let chosen = chosen.ok_or_else(|| DemoError::new("no server is eligible"))?;
        let kept = reply.node.id == chosen.id();
        DemoError::unless(kept, format!("{} replied instead of {}", reply.node, chosen.name()))?;
        lines.push(format!("{} was picked and handled the call", reply.node));
        Ok(StepOutput::lines(lines))
    }

    async fn reload(&self, role: &Role) -> Result<StepOutput, DemoError> {
        let mut file = File::options().append(true).open(&role.data)?;
        file.write_all(new_row(&self.table).as_bytes())?;
        let expected = self.table.len() as u64 + 1;
        let replies = self.zones.reload().on(tag(TAG)).all().await?;
        DemoError::unless(replies.len() == NAMES.len(), format!("got {} replies", replies.len()))?;
        let mut lines = vec![format!("added 1 zone to the {} in the data file", self.table.len())];
        for entry in replies {
            let zones = entry.result?;
            let kept = zones == expected;
            DemoError::unless(
                kept,
                format!("{} has {zones} zones, expected {expected}", entry.node),
            )?;
            lines.push(format!("{} now has {zones} zones", entry.node));
        }
        Ok(StepOutput::lines(lines))
    }

    async fn correct(&self, which: &str) -> Result<StepOutput, DemoError> {
        let comment = format!("{which} correction");
        let call = self.zones.correct(self.subject.name.clone(), comment.clone());
        let votes = call.on(tag(TAG)).quorum(majority()).await?;
        let (required, successes) = (votes.required(), votes.successes().len());
        let kept = required == 2 && successes >= required;
        DemoError::unless(kept, format!("{successes} servers acknowledged, {required} required"))?;
        let holders = self.holders(&comment).await?;
        let kept = holders.len() >= required;
        DemoError::unless(kept, format!("only {holders:?} have the new value"))?;
        Ok(StepOutput::lines([
            format!("{successes} of {} servers acknowledged, {required} required", NAMES.len()),
            format!("read back: {} have the new value", holders.join(", ")),
        ]))
    }

    async fn lose(&self, servers: &mut Servers, name: &str) -> Result<StepOutput, DemoError> {
        let (lat, lon) = (self.subject.lat, self.subject.lon);
        let zones = self.zones.clone();
        let traffic = Traffic::start(CALLERS, move || {
            let zones = zones.clone();
            async move { zones.nearest(lat, lon).timeout(CALL_TIMEOUT).await.map(drop) }
        });
        self.wait_for_successes(&traffic, MIN_SUCCESSES).await?;
        let status = servers.kill(name).await?;
        let before = traffic.tally().succeeded;
        let killed = Instant::now();
        let left: Vec<_> = NAMES.into_iter().filter(|other| *other != name).collect();
        self.wait_until_live(&left).await?;
        let noticed = killed.elapsed();
        self.wait_for_successes(&traffic, before + MIN_SUCCESSES).await?;
        let tally = traffic.stop().await?;
        let told = format!("{} calls failed: {:?}", tally.failed, tally.failures);
        DemoError::unless(tally.failed == 0, told)?;
        Ok(StepOutput::lines([
            format!("killed {name} ({status}); failure detected after {noticed:.1?}"),
            format!("{} calls from {CALLERS} concurrent callers, 0 failed", tally.succeeded),
            format!("longest gap between replies: {:.0?}", tally.longest_gap),
            format!("slowest call: {:.0?}", tally.slowest),
        ]))
    }

    async fn refuse(&self, servers: &mut Servers, name: &str) -> Result<StepOutput, DemoError> {
        servers.kill(name).await?;
        let nodes = self.wait_until_live(&NAMES[2..]).await?;
        let comment = "rejected correction";
        let from = Instant::now();
        let call = self.zones.correct(self.subject.name.clone(), comment.to_owned());
        let outcome = call.on(tag(TAG)).quorum(majority()).await;
        let took = from.elapsed();
        let Err(QuorumError::NoTarget(report)) = outcome else {
            return Err(DemoError::new(format!("expected a rejected quorum, got {outcome:?}")));
        };
        let absent: Vec<_> = report.nodes().map(|(name, _)| name).collect();
        DemoError::unless(absent == NAMES[..2], format!("unexpected rejection: {report}"))?;
        DemoError::unless(took < MAX_REJECTION_TIME, format!("the rejection took {took:.0?}"))?;
        let holders = self.holders(comment).await?;
        DemoError::unless(holders.is_empty(), format!("{holders:?} applied the rejected write"))?;
        let left = live_names(&nodes);
        Ok(StepOutput::lines([
            format!("killed {name}; only {} is left", left.join(", ")),
            format!(
                "no majority without {}: rejected in {took:.0?}, never sent",
                absent.join(" and ")
            ),
            format!("read back: {} did not apply the write", left.join(", ")),
        ]))
    }

    async fn heal(&self, servers: &mut Servers, names: &[&str]) -> Result<StepOutput, DemoError> {
        let mut lines = Vec::new();
        for name in names {
            let server = servers.start(name).await?;
            lines.push(format!("{name} restarted on {} (pid {})", server.addr(), server.pid()));
        }
        self.wait_until_live(&NAMES).await?;
        let comment = "last correction";
        let call = self.zones.correct(self.subject.name.clone(), comment.to_owned());
        let replies = call.on(tag(TAG)).all().await?;
        for entry in replies {
            entry.result?;
        }
        let holders = self.holders(comment).await?;
        let kept = holders.len() == NAMES.len();
        DemoError::unless(kept, format!("only {holders:?} have the new value"))?;
        lines.push(format!("wrote to all servers: {} have the new value", holders.join(", ")));
        Ok(StepOutput::lines(lines))
    }

    async fn leave(&self, servers: &mut Servers) -> Result<StepOutput, DemoError> {
        let ended = servers.stop_all().await?;
        for (name, status) in &ended {
            DemoError::unless(status.success(), format!("{name} did not exit cleanly ({status})"))?;
        }
        self.node.shutdown().await?;
        Ok(StepOutput::lines([format!("{} servers and the client shut down", ended.len())]))
    }

    fn country(&self) -> String {
        self.subject.countries.first().cloned().unwrap_or_default()
    }

    /// The servers on which the zone has this comment. All live servers must respond.
    async fn holders(&self, comment: &str) -> Result<Vec<String>, DemoError> {
        let mut holders = Vec::new();
        let replies = self.zones.zones_of(self.country()).on(tag(TAG)).all().await?;
        let missing = replies.missing().to_vec();
        for entry in replies.into_iter().filter(|entry| !missing.contains(&entry.node.to_string()))
        {
            let has = |zone: &Zone| {
                zone.name == self.subject.name && zone.comment.as_deref() == Some(comment)
            };
            if entry.result?.iter().any(has) {
                holders.push(entry.node.to_string());
            }
        }
        Ok(holders)
    }

    /// Waits until exactly these servers are live in the client's view.
    async fn wait_until_live(&self, names: &[&str]) -> Result<Nodes, DemoError> {
        let same = |nodes: &Nodes| live_names(nodes) == names;
        self.until(&format!("exactly {} to be live", names.join(", ")), same).await
    }

    async fn until(&self, what: &str, met: impl Fn(&Nodes) -> bool) -> Result<Nodes, DemoError> {
        let deadline = Instant::now() + DETECTION_TIMEOUT;
        loop {
            let nodes = self.node.nodes();
            if met(&nodes) {
                return Ok(nodes);
            }
            if Instant::now() >= deadline {
                let within = DETECTION_TIMEOUT.as_secs();
                return Err(DemoError::new(format!(
                    "timed out after {within} s waiting for {what}: {nodes:?}"
                )));
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn wait_for_successes(&self, traffic: &Traffic, succeeded: u64) -> Result<(), DemoError> {
        let deadline = Instant::now() + DETECTION_TIMEOUT;
        while traffic.tally().succeeded < succeeded {
            let tally = traffic.tally();
            let on = tally.failed == 0 && Instant::now() < deadline;
            DemoError::unless(on, format!("calls failed or stalled: {tally:?}"))?;
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }
}

/// The servers that are members, not draining, and known to serve the contract. A server that was
/// just killed stays a member until the cluster has declared it dead.
fn live(nodes: &Nodes) -> impl Iterator<Item = NodeInfo> + use<> {
    nodes.matching(&tag(TAG)).filter(|node| !node.draining() && node.services().next().is_some())
}

/// The names of the live servers, sorted.
pub fn live_names(nodes: &Nodes) -> Vec<String> {
    let mut names = Vec::from_iter(live(nodes).map(|node| node.name().to_owned()));
    names.sort();
    names
}

fn describe_load(node: &NodeInfo) -> String {
    let share = |permille: u32| f64::from(permille) / 10.0;
    let (cpu, memory) = (share(node.cpu_permille()), share(node.memory_permille()));
    let load = node.load().unwrap_or_default();
    format!("{}: CPU {cpu:.1} %, memory {memory:.1} %, {load} calls in flight", node.name())
}

/// A row for a zone that `table` does not contain.
fn new_row(table: &Table) -> String {
    let free = (0_usize..)
        .map(|n| format!("Quickstart/Added_{n}"))
        .find(|name| table.zone(name).is_none());
    format!("XX\t-9000+00000\t{}\n", free.unwrap_or_default())
}
