//! The join task, which finds the cluster, and finds it again after a partition.
//!
//! The task dials two kinds of *targets*: *seeds*, which are configured or announced on the LAN,
//! and *local nodes*, which run on this machine and have left an address file in the runtime
//! directory. It runs for as long as the node does, in rounds of at most a second:
//!
//! 1. Read the seed files and the runtime directory, and update the list of targets.
//! 2. Start the attempts that are due. Each target has its own schedule, a [`JoinRetries`].
//! 3. Record each attempt's result, and publish how far the join has come (`progress.rs`).
//!
//! Steps 2 and 3 repeat within a round. A node is usually joined once a peer has sent its *member
//! table*, the list of all members.

mod progress;
pub(crate) mod seed_dial;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use nebula_util::collect::CollectMap as _;
use nebula_util::discard::Discard as _;
use nebula_util::text::Safe;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::seed_dial::SeedDialler;
use super::base::Core;
use super::base::cluster::Cluster;
use super::base::join_status::JoinStatus;
use super::base::local::LocalNode;
use super::base::reach::needs_relay;
use super::base::reporter::Reporter;
use super::own_record::RecordPublisher;
use crate::identity::NodeId;
use crate::incidents::{IncidentCause, IncidentKind};
use crate::join::attempt::{JoinAttemptResult, JoinRetries};
#[cfg(feature = "lan")]
use crate::join::lan::LanDiscovery;
use crate::join::local::peers::LocalDiscovery;
use crate::join::provisional::MarkedPeers;
use crate::join::seed_census::{KnownAddrs, KnownMembers};
use crate::join::seeds::list::SeedLists;
use crate::join::seeds::resolve::NameResolver;
use crate::join::{Seed, SeedError};
use crate::limits::MAX_CONCURRENT_ATTEMPTS;

/// The interval for reading the runtime directory and starting join attempts that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before logging that startup is waiting for other nodes.
const WAITING_LOG_DELAY: Duration = Duration::from_millis(500);
/// The interval at which seed files are read.
const SEED_FILE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of seeds and local nodes that a starting node dials first. Their member table usually
/// shows that the others are members, and need no dial.
const INITIAL_BATCH_SIZE: usize = 16;
/// Delay before the rest are dialled if no member table has arrived.
const INITIAL_BATCH_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of unresponsive seeds reported to operators.
const MAX_REPORTED_SEEDS: usize = 8;

/// The sources of peer addresses.
#[derive(Debug)]
pub(crate) struct DiscoverySources {
    pub(crate) seeds: SeedLists,
    /// The errors from the last read of the seed files.
    pub(crate) file_errors: Vec<String>,
    /// How long a node that is one of its seeds waits for the others, unless the default applies.
    pub(crate) bootstrap_timeout: Option<Duration>,
    pub(crate) resolver: Arc<dyn NameResolver>,
    pub(crate) local_peers: Option<LocalDiscovery>,
    #[cfg(feature = "lan")]
    pub(crate) lan: Option<LanDiscovery>,
}

impl DiscoverySources {
    /// Reads the seed files again. Each error is logged once.
    pub(crate) async fn reread_files(&mut self) {
        let lists = self.seeds.clone();
        let read = tokio::task::spawn_blocking(move || lists.reread()).await;
        let Ok((lists, errors)) = read else { return };

        let errors: Vec<String> = errors.iter().map(SeedError::to_string).collect();
        for error in errors.iter().filter(|error| !self.file_errors.contains(error)) {
            tracing::warn!(target: "macula::mesh::join", %error, "cannot reload seed file; keeping its previous seeds");
        }
        self.file_errors = errors;
        self.seeds = lists;
    }

    /// Returns the nodes discovered on the LAN, as seeds.
    pub(crate) fn lan_seeds(&mut self) -> Vec<Seed> {
        #[cfg(feature = "lan")]
        if let Some(lan) = &mut self.lan {
            let seeds = lan.addrs().into_iter();
            return seeds.filter_map(|addr| Seed::parse(&addr.to_string(), "").ok()).collect();
        }
        Vec::new()
    }
}

/// Starts the join task. Attempts continue for as long as the node runs, so that a lost seed or
/// local node is found again.
pub(crate) fn start_joining(
    core: &Core,
    publisher: Arc<RecordPublisher>,
    seed_dialler: Arc<SeedDialler>,
    sources: DiscoverySources,
) {
    let joiner = JoinTask {
        local: core.local.clone(),
        cluster: core.cluster.clone(),
        join_status: core.join_status.clone(),
        reporter: core.reporter.clone(),
        publisher,
        seed_dialler,
        seeds: sources.seeds.seeds(),
        sources,
        started_at: Instant::now(),
        files_read_at: Instant::now(),

        attempts: BTreeMap::new(),
        has_met_peer: false,
        marked_peers: MarkedPeers::default(),
        provisional_since: None,
    };
    core.local.tasks.spawn(joiner.run());
}

/// Waits up to `max_wait` until the node has joined.
pub(crate) async fn wait_until_joined(core: &Core, max_wait: Duration) {
    let mut joining = core.join_status.watch_joining();
    let log_delay = max_wait.min(WAITING_LOG_DELAY);
    if timeout(log_delay, joining.wait_for(|joining| joining.joined)).await.is_err()
        && log_delay < max_wait
    {
        let left = max_wait - log_delay;
        tracing::info!(
            target: "macula::mesh::join",
            "looking for other nodes; startup continues in {left:?} if none responds"
        );
    }

    let max_wait = max_wait - log_delay;
    timeout(max_wait, joining.wait_for(|joining| joining.joined))
        .await
        .discard("the join continues");
}

struct JoinTask {
    local: Arc<LocalNode>,
    cluster: Arc<Cluster>,
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    publisher: Arc<RecordPublisher>,
    seed_dialler: Arc<SeedDialler>,
    sources: DiscoverySources,
    seeds: Vec<Seed>,
    started_at: Instant,
    /// The time at which the files were last read.
    files_read_at: Instant,

    /// The retry state of each current target.
    attempts: BTreeMap<JoinTarget, JoinRetries>,
    /// A member has joined or left.
    has_met_peer: bool,
    /// The members whose records say that their cluster is [provisional](crate::join::provisional).
    marked_peers: MarkedPeers,
    /// When this node first had other members while it was provisional.
    provisional_since: Option<Instant>,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum JoinTarget {
    Seed(Seed),
    LocalNode(NodeId),
}

impl JoinTask {
    async fn run(mut self) {
        let mut members = self.cluster.watch_members();
        let mut member_table_received: watch::Receiver<bool> =
            self.join_status.watch_member_table();
        let mut records = self.cluster.watch_view();
        let mut responders = self.seed_dialler.responders.subscribe();

        let mut in_flight = FuturesUnordered::new();
        // Remaining attempts in the initial batch; `None` once the limit is lifted.
        let mut initial_budget = Some(INITIAL_BATCH_SIZE);
        let mut initial_batch_timeout = pin!(tokio::time::sleep(INITIAL_BATCH_TIMEOUT));

        loop {
            self.read_files().await;
            self.update_targets();
            self.record_unresponsive_seeds();

            // An attempt may take seconds to fail, so attempts run concurrently.
            let round = tokio::time::sleep_until(self.local.tasks.next_tick(POLL_INTERVAL));
            tokio::pin!(round);
            loop {
                if self.join_status.has_member_table() {
                    initial_budget = None;
                }

                let capacity = MAX_CONCURRENT_ATTEMPTS.saturating_sub(in_flight.len());
                for target in self.start_due_attempts(initial_budget.unwrap_or(capacity)) {
                    initial_budget = initial_budget.map(|left| left - 1);
                    in_flight.push(self.attempt(target));
                }
                self.publish_progress();

                // `break` starts the next round early. The other arms only repeat this inner loop,
                // which starts due attempts and publishes the progress.
                tokio::select! {
                    Some((target, result)) = in_flight.next() => {
                        self.finish(&target, result);
                        // Also take the other attempts that have already finished.
                        while let Some(Some((target, result))) = in_flight.next().now_or_never() {
                            self.finish(&target, result);
                        }
                    }
                    event = members.recv() => {
                        self.has_met_peer |= !matches!(event, Err(RecvError::Closed));
                        break;
                    }
                    _ = member_table_received.changed() => break,
                    // A node has answered at a seed, although that attempt is still in flight.
                    Ok(()) = responders.changed() => {}
                    // A peer's record may now show that it has found the cluster.
                    Ok(()) = records.changed(), if self.join_status.is_isolated() => {}
                    () = &mut initial_batch_timeout, if initial_budget.is_some() => {
                        initial_budget = None;
                    }
                    () = &mut round => break,
                }
            }

            // Drain the membership events, so that a burst causes only one more round. Each round
            // reads a file for each local node.
            while !matches!(members.try_recv(), Err(TryRecvError::Empty | TryRecvError::Closed)) {
                self.has_met_peer = true;
            }
        }
    }

    /// Reads the seed files again, if that is due.
    async fn read_files(&mut self) {
        if !self.sources.seeds.has_files() || self.files_read_at.elapsed() < SEED_FILE_INTERVAL {
            return;
        }
        self.files_read_at = Instant::now();
        self.sources.reread_files().await;
        self.seeds = self.sources.seeds.seeds();
    }

    /// Makes `attempts` list exactly the current seeds and local nodes, keeping the retry state of
    /// those that remain. Also updates the address that this node publishes to local nodes.
    fn update_targets(&mut self) {
        let now = Instant::now();
        let lan = self.sources.lan_seeds();
        let seeds = self.seeds.iter().chain(&lan);
        let seeds = seeds.map(|seed| (JoinTarget::Seed(seed.clone()), seed.literal()));
        // The address is `None` for a seed that is a host name.
        let mut targets: BTreeMap<JoinTarget, Option<SocketAddr>> = seeds.collect_map();

        // A node that was restarted has another address, and a new file.
        let is_member = |node: &NodeId, addr| {
            self.cluster.member(node).is_some_and(|member| member.addr == addr)
        };

        let me = self.local.me();
        if let Some(local) = self.sources.local_peers.as_mut().filter(|_| !needs_relay(&me)) {
            local.set_addr(me.addr);
        }

        let local = self.sources.local_peers.as_mut();
        let peers = local.map(|local| local.live_peers(is_member)).unwrap_or_default();
        targets.extend(peers.into_iter().map(|(id, addr)| (JoinTarget::LocalNode(id), Some(addr))));

        self.attempts.retain(|target, _| targets.contains_key(target));
        for (target, addr) in targets {
            let attempts = self.attempts.entry(target).or_insert_with_key(|target| match target {
                JoinTarget::Seed(seed) => {
                    let is_host_name = addr.is_none();
                    JoinRetries::seed(seed.text.clone(), is_host_name, now)
                }
                JoinTarget::LocalNode(id) => {
                    let at = addr.map(|addr| addr.to_string()).unwrap_or_default();
                    JoinRetries::local_node(format!("{at} on this machine"), *id, now)
                }
            });
            if let Some(addr) = addr {
                attempts.set_addr(addr);
            }
        }
    }

    /// Marks up to `limit` due targets as in progress, and returns them, most overdue first. The
    /// caller must run an [`attempt`](Self::attempt) for each.
    fn start_due_attempts(&mut self, limit: usize) -> Vec<JoinTarget> {
        let now = Instant::now();
        let known_members = self.known_members();
        let due = self.attempts.iter().filter_map(|(target, attempts)| {
            Some((attempts.due(&known_members, now)?, target.clone()))
        });
        let mut due: Vec<_> = due.collect();
        due.sort();
        let chosen: Vec<_> = due.into_iter().take(limit).map(|(_, target)| target).collect();

        for target in &chosen {
            if let Some(attempts) = self.attempts.get_mut(target) {
                attempts.begin();
            }
        }
        chosen
    }

    /// Returns the future of an attempt, which uses the addresses that are known now.
    fn attempt(
        &self,
        target: JoinTarget,
    ) -> impl Future<Output = (JoinTarget, JoinAttemptResult)> + use<> {
        let seed_dialler = self.seed_dialler.clone();
        let resolver = self.sources.resolver.clone();
        let known_addrs = self.attempts.get(&target).map(|known| known.known_addrs().clone());
        let known_addrs: KnownAddrs = known_addrs.unwrap_or_default();

        async move {
            let result = match &target {
                JoinTarget::Seed(seed) => {
                    let rng = StdRng::seed_from_u64(rand::random());
                    seed_dialler.dial_seed_addrs(seed, resolver.as_ref(), rng, known_addrs).await
                }
                JoinTarget::LocalNode(id) => seed_dialler.dial_local_node(*id, known_addrs).await,
            };
            (target, result)
        }
    }

    /// Records the result of an attempt, which schedules the next one, and logs a new failure.
    fn finish(&mut self, target: &JoinTarget, result: JoinAttemptResult) {
        let known_members = self.known_members();
        let random = rand::rng().random_range(0.0..1.0);
        // The seed may have been removed from its file in the meantime.
        let Some(attempts) = self.attempts.get_mut(target) else { return };

        if self.join_status.has_met_peer() {
            attempts.mark_previously_reachable();
        }

        let hint = (result.cause == Some(IncidentCause::Timeout)).then_some(
            "check that UDP reaches the seed; in a network without UDP, set `tcp_fallback` on all \
             nodes",
        );
        let should_log = attempts.finish(result, &known_members, Instant::now(), random);
        if should_log {
            let target = attempts.name();
            let reason = attempts.outcome().unwrap_or_default();
            tracing::warn!(
                target: "macula::mesh::join",
                %target,
                reason = %Safe(reason),
                hint,
                "cannot join via seed or local node; retrying"
            );
        }
    }

    fn known_members(&self) -> KnownMembers {
        self.seed_dialler.known_members(self.attempts.values().flat_map(JoinRetries::known_addrs))
    }

    /// Reports an incident for each configured seed that fails: `NoSeed` if all seeds other than
    /// this node fail, and otherwise `SilentSeed`.
    fn record_unresponsive_seeds(&self) {
        let known_members = self.known_members();
        let me = self.local.me().id;
        let attempts = |seed: &Seed| self.attempts.get(&JoinTarget::Seed(seed.clone()));
        let others = self.seeds.iter().filter_map(attempts).filter(|seed| !seed.is_only_node(me));
        let kind = if others.clone().all(|seed| seed.current_failure(&known_members).is_some()) {
            IncidentKind::NoSeed
        } else {
            IncidentKind::SilentSeed
        };

        let unresponsive =
            others.filter_map(|seed| Some((seed.name(), seed.current_failure(&known_members)?)));
        for (seed, (cause, reason)) in unresponsive.take(MAX_REPORTED_SEEDS) {
            self.reporter.note_incident_with_cause(kind, *cause, seed, reason);
        }
    }
}
