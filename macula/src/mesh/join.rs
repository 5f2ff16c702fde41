//! The join task, which dials seeds and local nodes on their retry schedule for as long as the node
//! runs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::MeshInner;
use super::seed_dial::{dial_local_node, dial_seed_addrs};
use crate::identity::NodeId;
use crate::incidents::IncidentKind;
use crate::join::attempt::{JoinAttemptResult, JoinRetries, KnownAddrs, KnownMembers};
#[cfg(feature = "lan")]
use crate::join::lan::LanDiscovery;
use crate::join::list::SeedLists;
use crate::join::local_peers::LocalDiscovery;
use crate::join::resolve::NameResolver;
use crate::join::{Joining, Seed, SeedError, Tried};
use crate::limits::MAX_CONCURRENT_ATTEMPTS;
use crate::text::Safe;

/// The interval for reading the runtime directory and starting join attempts that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before logging that startup is waiting for other nodes.
const LOG_AFTER: Duration = Duration::from_millis(500);
/// The interval at which seed files are read.
const SEED_FILE_INTERVAL: Duration = Duration::from_secs(5);
/// The number of seeds and local nodes that a starting node dials first. Their member table usually
/// shows that the others are members, and need no dial.
const FIRST_ATTEMPTS: usize = 16;
/// Delay before the rest are dialled if no member table has arrived.
const FIRST_ATTEMPTS_TIME: Duration = Duration::from_millis(250);
/// Maximum number of unresponsive seeds reported to operators.
const MAX_REPORTED_SEEDS: usize = 8;

/// The sources of peer addresses.
#[derive(Debug)]
pub(crate) struct DiscoverySources {
    pub(crate) seeds: SeedLists,
    pub(crate) resolver: Arc<dyn NameResolver>,
    pub(crate) local_peers: Option<LocalDiscovery>,
    #[cfg(feature = "lan")]
    pub(crate) lan: Option<LanDiscovery>,
}

impl DiscoverySources {
    /// Returns the nodes discovered on the LAN, as seeds.
    fn lan_seeds(&mut self) -> Vec<Seed> {
        #[cfg(feature = "lan")]
        if let Some(lan) = &mut self.lan {
            let seeds = lan.addrs().into_iter();
            return seeds.filter_map(|addr| Seed::parse(&addr.to_string(), "").ok()).collect();
        }
        Vec::new()
    }
}

/// Starts the join task and waits up to `max_wait` for it to succeed. Attempts continue for as long
/// as the node runs, so that a lost seed or local node is found again.
pub(crate) async fn join(inner: &Arc<MeshInner>, sources: DiscoverySources, max_wait: Duration) {
    let joiner = JoinTask {
        inner: inner.clone(),
        seeds: sources.seeds.seeds(),
        sources,
        read: Instant::now(),
        errors: Vec::new(),
        attempts: BTreeMap::new(),
        met: false,
    };
    inner.spawn(joiner.run());
    let mut joining = inner.joining.subscribe();
    let soon = max_wait.min(LOG_AFTER);
    if timeout(soon, joining.wait_for(|joining| joining.joined)).await.is_err() && soon < max_wait {
        let left = max_wait - soon;
        tracing::info!(
            target: "macula::mesh::join",
            "looking for other nodes; startup continues in {left:?} if none responds"
        );
    }
    let max_wait = max_wait - soon;
    // A join timeout is not an error. Failed calls report the attempts.
    let _ = timeout(max_wait, joining.wait_for(|joining| joining.joined)).await;
}

struct JoinTask {
    inner: Arc<MeshInner>,
    sources: DiscoverySources,
    seeds: Vec<Seed>,
    /// The time at which the files were last read.
    read: Instant,
    /// The errors from the last read of the seed files.
    errors: Vec<String>,
    attempts: BTreeMap<JoinTarget, JoinRetries>,
    /// A member has joined or left.
    met: bool,
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum JoinTarget {
    Seed(Seed),
    LocalNode(NodeId),
}

impl JoinTask {
    async fn run(mut self) {
        let mut members = self.inner.events.subscribe();
        let mut introduced: watch::Receiver<bool> = self.inner.introduced.subscribe();
        let mut asking = FuturesUnordered::new();
        // Remaining attempts in the initial batch; `None` once the limit is lifted.
        let mut first = Some(FIRST_ATTEMPTS);
        let mut first_over = pin!(tokio::time::sleep(FIRST_ATTEMPTS_TIME));
        loop {
            self.read_files().await;
            self.update_targets();
            self.record_unresponsive_seeds();
            // An attempt may take seconds to fail, so attempts run concurrently.
            let round = tokio::time::sleep(POLL_INTERVAL);
            tokio::pin!(round);
            loop {
                if *self.inner.introduced.borrow() {
                    first = None;
                }
                let room = MAX_CONCURRENT_ATTEMPTS.saturating_sub(asking.len());
                for target in self.begin(first.unwrap_or(room)) {
                    first = first.map(|left| left - 1);
                    asking.push(self.ask(target));
                }
                self.publish_progress();
                // A membership change is handled immediately, everything else once per round.
                tokio::select! {
                    Some((target, result)) = asking.next() => {
                        self.finish(&target, result);
                        while let Some(Some((target, result))) = asking.next().now_or_never() {
                            self.finish(&target, result);
                        }
                    }
                    news = members.recv() => {
                        self.met |= !matches!(news, Err(RecvError::Closed));
                        break;
                    }
                    _ = introduced.changed() => break,
                    () = &mut first_over, if first.is_some() => first = None,
                    () = &mut round => break,
                }
            }
            // All membership changes are handled together, because each pass reads a file for each
            // local node.
            while !matches!(members.try_recv(), Err(TryRecvError::Empty | TryRecvError::Closed)) {
                self.met = true;
            }
        }
    }

    /// Reads the seed files again, if that is due. Each error is logged once.
    async fn read_files(&mut self) {
        if !self.sources.seeds.has_files() || self.read.elapsed() < SEED_FILE_INTERVAL {
            return;
        }
        self.read = Instant::now();
        let lists = self.sources.seeds.clone();
        let read = tokio::task::spawn_blocking(move || lists.reread()).await;
        let Ok((lists, errors)) = read else { return };
        let errors: Vec<String> = errors.iter().map(SeedError::to_string).collect();
        for error in errors.iter().filter(|fault| !self.errors.contains(fault)) {
            tracing::warn!(target: "macula::mesh::join", %error, "cannot reload seed file; keeping its previous seeds");
        }
        self.errors = errors;
        self.seeds = lists.seeds();
        self.sources.seeds = lists;
    }

    /// Updates the list of seeds and local nodes.
    fn update_targets(&mut self) {
        let now = Instant::now();
        let lan = self.sources.lan_seeds();
        let seeds = self.seeds.iter().chain(&lan);
        let seeds = seeds.map(|seed| (JoinTarget::Seed(seed.clone()), seed.literal()));
        let mut targets: BTreeMap<JoinTarget, Option<SocketAddr>> = seeds.collect();
        // A node that was restarted has another address, and a new file.
        let is_member = |node: &NodeId, addr| {
            self.inner.state().alive.get(node).is_some_and(|member| member.addr == addr)
        };
        let local = self.sources.local_peers.as_mut();
        let peers = local.map(|local| local.live_peers(is_member)).unwrap_or_default();
        targets.extend(peers.into_iter().map(|(id, addr)| (JoinTarget::LocalNode(id), Some(addr))));
        self.attempts.retain(|target, _| targets.contains_key(target));
        for (target, addr) in targets {
            let attempts = self.attempts.entry(target).or_insert_with_key(|target| match target {
                JoinTarget::Seed(seed) => JoinRetries::seed(seed.text.clone(), addr.is_none(), now),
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

    /// Starts and returns up to `most` due attempts, most overdue first.
    fn begin(&mut self, most: usize) -> Vec<JoinTarget> {
        let now = Instant::now();
        let live_nodes = self.live_nodes();
        let due = self.attempts.iter().filter_map(|(target, attempts)| {
            Some((attempts.due(&live_nodes, now)?, target.clone()))
        });
        let mut due: Vec<_> = due.collect();
        due.sort();
        let chosen: Vec<_> = due.into_iter().take(most).map(|(_, target)| target).collect();
        for target in &chosen {
            if let Some(attempts) = self.attempts.get_mut(target) {
                attempts.begin();
            }
        }
        chosen
    }

    /// Returns the future of an attempt, which uses the addresses that are known now.
    fn ask(
        &self,
        target: JoinTarget,
    ) -> impl Future<Output = (JoinTarget, JoinAttemptResult)> + use<> {
        let (inner, resolver) = (self.inner.clone(), self.sources.resolver.clone());
        let known_addrs = self.attempts.get(&target).map(|known| known.known_addrs().clone());
        let known_addrs: KnownAddrs = known_addrs.unwrap_or_default();
        async move {
            let result = match &target {
                JoinTarget::Seed(seed) => {
                    let rng = StdRng::seed_from_u64(rand::random());
                    dial_seed_addrs(&inner, seed, resolver.as_ref(), rng, known_addrs).await
                }
                JoinTarget::LocalNode(id) => dial_local_node(&inner, *id, known_addrs).await,
            };
            (target, result)
        }
    }

    fn finish(&mut self, target: &JoinTarget, result: JoinAttemptResult) {
        let live_nodes = self.live_nodes();
        let jitter = rand::rng().random_range(0.0..1.0);
        // The seed may have been removed from its file in the meantime.
        let Some(attempts) = self.attempts.get_mut(target) else { return };
        if self.inner.joining.borrow().met {
            attempts.expect_member();
        }
        if attempts.finish(result, &live_nodes, Instant::now(), jitter) {
            let (target, reason) = (attempts.name(), attempts.outcome().unwrap_or_default());
            tracing::warn!(
                target: "macula::mesh::join",
                %target,
                reason = %Safe(reason),
                "cannot join via seed or local node; retrying"
            );
        }
    }

    fn live_nodes(&self) -> KnownMembers {
        self.inner.live_nodes(self.attempts.values().flat_map(JoinRetries::known_addrs))
    }

    fn record_unresponsive_seeds(&self) {
        let (live_nodes, me) = (self.live_nodes(), self.inner.me().id);
        let attempts = |seed: &Seed| self.attempts.get(&JoinTarget::Seed(seed.clone()));
        let others = self.seeds.iter().filter_map(attempts).filter(|seed| !seed.is_only(me));
        let kind = match others.clone().all(|seed| seed.silence(&live_nodes).is_some()) {
            true => IncidentKind::NoSeed,
            false => IncidentKind::SilentSeed,
        };
        let silent = others.filter_map(|seed| Some((seed.name(), seed.silence(&live_nodes)?)));
        for (seed, (cause, reason)) in silent.take(MAX_REPORTED_SEEDS) {
            self.inner.note_incident_with_cause(kind, *cause, seed, reason);
        }
    }

    fn publish_progress(&self) {
        // The member table of the peer has been processed, and readers see it in the view.
        let is_listed = usize::from(!self.inner.is_hidden);
        let others = self.inner.view.load().nodes().len() > is_listed;
        let met = *self.inner.introduced.borrow() && others;
        let me = self.inner.me().id;
        let alone = self.attempts.iter().all(|(target, attempts)| match target {
            // A node whose only seed is itself bootstraps a new cluster.
            JoinTarget::Seed(_) => attempts.is_only(me),
            // A local node that does not answer is ignored.
            JoinTarget::LocalNode(_) => attempts.outcome().is_some(),
        });
        // Once the node has joined, list in-flight attempts as well as failed ones. The list
        // appears in the error of a call that finds no node.
        let (was_joined, live_nodes) = (self.inner.joining.borrow().joined, self.live_nodes());
        let failed = self.attempts.values().filter_map(|attempts| {
            let outcome = match was_joined {
                true => attempts.progress(&live_nodes)?.to_owned(),
                false => attempts.outcome()?.to_owned(),
            };
            Some(Tried { target: attempts.name().to_owned(), outcome })
        });
        let unseen =
            self.sources.local_peers.as_ref().and_then(LocalDiscovery::fault).map(|fault| Tried {
                target: "other nodes on this machine".to_owned(),
                outcome: fault.to_owned(),
            });
        let tried: Vec<_> = failed.chain(unseen).collect();
        self.inner.joining.send_if_modified(|joining| {
            // A node that has lost all its peers stays joined, as a single-node cluster.
            let joined = joining.joined || met || alone;
            let now = Joining { joined, met: joining.met || self.met || others, tried };
            let modified = *joining != now;
            *joining = now;
            modified
        });
    }
}
