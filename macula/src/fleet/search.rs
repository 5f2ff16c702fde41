//! Finds a hub for a leaf: one dial at a time, with jittered exponential backoff between rounds.
//!
//! An attached leaf also cross-checks its hub with another member from time to time. That reveals
//! a revocation which the hub withholds, and moves leaves from busy hubs to new ones.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use nebula_util::backoff::{Backoff, jitter};
use nebula_util::text::Safe;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use tokio::time::{Instant, timeout_at};

use super::attachment::{AttachError, Attachment};
use crate::incidents::IncidentKind;
use crate::join::seeds::resolve::look_up;
use crate::join::{Seed, Tried};
use crate::limits::MAX_CONCURRENT_ATTEMPTS;
use crate::mesh::base::Core;
use crate::mesh::base::join_status::{JoinStage, JoinStatus};
use crate::mesh::base::reporter::Reporter;
use crate::mesh::dial::Dialler;
use crate::mesh::join::DiscoverySources;
use crate::rpc::channel::Channel;
use crate::util::log_throttle::{LogSubject, LogTopic};
use crate::wire::fleet_message::{HubAddr, Rejection};

const MIN_BACKOFF: Duration = Duration::from_millis(500);
const BACKOFF: Backoff = Backoff::new(MIN_BACKOFF, Duration::from_secs(30));
/// The backoff after all hubs were tried and some were full.
const FULL_BACKOFF: Duration = Duration::from_secs(60);
/// The backoff of a redirected leaf whose new hub has too many handshakes. Such a refusal costs
/// little, and the old hub waits for its last leaf.
const BUSY_BACKOFF: Duration = Duration::from_secs(2);
/// After this many rounds, a busy hub counts like any other failure.
const MAX_BUSY_ROUNDS: u32 = 16;
/// Only an attachment that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// Callers count on the leaves to return soon after their hub, so a long round shortens the backoff.
const MAX_ROUND_INTERVAL: Duration = Duration::from_secs(35);
/// The greatest multiple of the dial timeout.
const MAX_TIMEOUT_FACTOR: u32 = 4;
/// A round begins no third dial after this multiple of the dial timeout.
const MAX_ROUND_FACTOR: u32 = 7;
const DIALS_PER_ROUND: usize = 4;
/// Each cross-check costs a handshake, which is as much as half an hour of heartbeats.
const MAX_CROSS_CHECK_INTERVAL: Duration = Duration::from_secs(20 * 60);

/// A node that may be a hub, or know one.
#[derive(Clone)]
struct Candidate {
    host: Option<String>,
    /// A name that does not resolve may still work through a proxy.
    addr: Result<SocketAddr, String>,
    tcp_port: u16,
}

impl From<&HubAddr> for Candidate {
    fn from(hub: &HubAddr) -> Self {
        Self { host: None, addr: Ok(hub.addr), tcp_port: hub.tcp_port.unwrap_or(hub.addr.port()) }
    }
}

pub(crate) struct HubSearch {
    join_status: Arc<JoinStatus>,
    reporter: Arc<Reporter>,
    dialler: Arc<Dialler>,
    attachment: Arc<Attachment>,
    sources: DiscoverySources,
    /// The rest of a pass over all candidates, which may take several rounds.
    untried: VecDeque<Candidate>,
    /// The address that has worked last.
    last_hub: Option<Candidate>,
    /// That address is not the hub's own, and may belong to a load balancer.
    is_last_indirect: bool,
    dial_timeout: Duration,
    /// The multiple of the dial timeout that the last hub's round-trip time calls for.
    link_factor: u32,
    /// The rounds that have failed in a row, without the busy ones.
    failed_rounds: u32,
    /// The rounds that have met a busy hub, which says nothing about the link.
    busy_rounds: u32,
}

impl HubSearch {
    pub(crate) fn new(
        core: &Core,
        dialler: &Arc<Dialler>,
        attachment: &Arc<Attachment>,
        sources: DiscoverySources,
    ) -> Self {
        Self {
            join_status: core.join_status.clone(),
            reporter: core.reporter.clone(),
            dialler: dialler.clone(),
            attachment: attachment.clone(),
            sources,
            untried: VecDeque::new(),
            last_hub: None,
            is_last_indirect: false,
            dial_timeout: core.local.limits.dial_timeout,
            link_factor: 1,
            failed_rounds: 0,
            busy_rounds: 0,
        }
    }

    pub(crate) async fn run(mut self) {
        let mut backoff = BACKOFF;
        loop {
            let began = Instant::now();
            let busy_rounds = self.busy_rounds;
            // Boxed, so that an idle leaf does not keep the state of a dial.
            let found = self.search().boxed().await;
            let was_busy = found.is_err() && self.busy_rounds > busy_rounds;
            if found.is_ok() {
                (self.failed_rounds, self.busy_rounds) = (0, 0);
            } else if !was_busy {
                self.failed_rounds = self.failed_rounds.saturating_add(1);
            }
            let since = Instant::now();
            let max_delay = MAX_ROUND_INTERVAL.saturating_sub(since - began).max(MIN_BACKOFF);
            let delay =
                if was_busy && self.is_redirected() { BUSY_BACKOFF } else { backoff.next_delay() };
            let delay = delay.min(max_delay).max(found.err().unwrap_or_default());
            // A draining hub cannot wait for the backoff of failures that preceded the attachment.
            let redirect_delay = if found.is_ok() { MIN_BACKOFF } else { delay };
            self.wait_until_due(after_jittered(delay), after_jittered(redirect_delay)).await;
            if found.is_ok() && (self.is_redirected() || since.elapsed() >= STABLE_AFTER) {
                backoff.reset();
            }
        }
    }

    /// Waits until the leaf needs another hub, and cross-checks the current one meanwhile.
    async fn wait_until_due(&mut self, earliest_retry: Instant, earliest_move: Instant) {
        let mut changes = self.attachment.state.subscribe();
        let mut check_at = after_jittered(MAX_CROSS_CHECK_INTERVAL);
        loop {
            let due = {
                let state = changes.borrow_and_update();
                let is_offline = state.channel.is_none() || state.is_unresponsive;
                let not_before = if is_offline { earliest_retry } else { earliest_move };
                state.move_at.or(is_offline.then_some(not_before)).map(|at| at.max(not_before))
            };
            if timeout_at(due.unwrap_or(check_at), changes.changed()).await.is_ok() {
                continue;
            }
            if due.is_some() {
                return;
            }
            self.cross_check().boxed().await;
            check_at = after_jittered(MAX_CROSS_CHECK_INTERVAL);
        }
    }

    /// Makes one round of dials. Fails with the least backoff.
    async fn search(&mut self) -> Result<(), Duration> {
        self.plan_round().await;
        let began = Instant::now();
        let mut tried = Vec::new();
        let mut dialled = BTreeSet::new();
        let mut is_any_full = false;
        let mut is_any_busy = false;
        while tried.len() < DIALS_PER_ROUND
            && (tried.len() < 2 || began.elapsed() < self.dial_timeout * MAX_ROUND_FACTOR)
            && let Some(candidate) = self.untried.pop_front()
        {
            if candidate.addr.as_ref().is_ok_and(|addr| !dialled.insert(*addr)) {
                continue;
            }
            // Timeouts grow in case the link is slow. To keep the rounds short in case the addresses
            // are dead, the first dial and the others take turns in that.
            let is_only = tried.is_empty() && self.untried.is_empty();
            let grows = is_only || tried.is_empty() != self.failed_rounds.is_multiple_of(2);
            let growth = if grows { self.failed_rounds } else { 0 };
            let factor = self.link_factor.saturating_add(growth).min(MAX_TIMEOUT_FACTOR);
            let Err(error) = self.try_attach(&candidate, factor).await.1 else { return Ok(()) };
            if !self.attachment.state.borrow().needs_hub() {
                // The current hub has only stalled.
                self.untried = VecDeque::new();
                self.join_status.update_progress(JoinStage::Complete, true, Vec::new());
                return Ok(());
            }
            is_any_busy |= error.is_busy() && self.busy_rounds < MAX_BUSY_ROUNDS;
            if is_any_busy && self.is_redirected() {
                // Other nodes would take a whole handshake only to name the same hubs again.
                let hubs = self.known_hubs();
                self.untried.retain(|untried| hubs.iter().any(|hub| hub.addr == untried.addr));
            }
            if let AttachError::Rejected(reason) = &error {
                is_any_full |= matches!(reason, Rejection::Full(_));
                // The rejection has named other hubs.
                let is_new = |candidate: &Candidate| {
                    candidate.addr.as_ref().is_ok_and(|addr| !dialled.contains(addr))
                };
                let suggested = self.known_hubs().into_iter().find(is_new);
                if let Some(hub) = suggested.filter(|_| tried.len() + 1 < DIALS_PER_ROUND) {
                    self.untried.retain(|untried| untried.addr != hub.addr);
                    self.untried.push_front(hub);
                }
            }
            let target =
                candidate.addr.map_or(candidate.host.unwrap_or_default(), |addr| addr.to_string());
            tried.push(Tried { target, outcome: Safe(&error.to_string()).to_string() });
            self.join_status.update_progress(JoinStage::Searching, false, tried.clone());
        }
        self.busy_rounds += u32::from(is_any_busy);
        self.report_failure(tried);
        Err(if is_any_full && self.untried.is_empty() { FULL_BACKOFF } else { Duration::ZERO })
    }

    /// The address that has worked may be the only one that this leaf can reach, so it comes first,
    /// unless it leads to a hub that has just failed or is sending the leaf away.
    async fn plan_round(&mut self) {
        let is_new_pass = self.untried.is_empty();
        if is_new_pass {
            self.untried = self.candidates().await.into();
        }
        let Some(last_hub) = self.last_hub.clone() else { return };
        let position = if self.is_last_indirect {
            0
        } else if !self.is_redirected() {
            usize::from(self.failed_rounds == 0)
        } else if is_new_pass {
            DIALS_PER_ROUND
        } else {
            return;
        };
        self.untried.retain(|untried| untried.addr != last_hub.addr);
        self.untried.insert(position.min(self.untried.len()), last_hub);
    }

    /// Whether a leaf that looks for a hub still has one that works.
    fn is_redirected(&self) -> bool {
        let state = self.attachment.state.borrow();
        state.channel.is_some() && !state.is_unresponsive
    }

    fn report_failure(&self, mut tried: Vec<Tried>) {
        if tried.is_empty() {
            let outcome = "no member runs there, and this leaf has no seed".to_owned();
            tried.push(Tried { target: "this machine".to_owned(), outcome });
        }
        for Tried { target, outcome } in &tried {
            self.reporter.note_incident(IncidentKind::NoSeed, target, outcome);
        }
        if let Some(left_out) = self.reporter.may_log(LogTopic::Refused, LogSubject::ThisNode) {
            let reasons = Vec::from_iter(
                tried.iter().map(|attempt| format!("{}: {}", attempt.target, attempt.outcome)),
            );
            tracing::warn!(target: "macula::fleet", reason = reasons.join("; "), left_out, "cannot attach to a hub; retrying");
        }
        self.join_status.update_progress(JoinStage::Searching, false, tried);
    }

    /// Asks one other hub, and then the seeds if the current hub could be behind that answer.
    async fn cross_check(&mut self) {
        let holder = |channel: &Channel| {
            Some(channel.link.trust.lock().proofs.certificate.as_ref()?.id.name.clone())
        };
        let Some(current) = self.attachment.state.borrow().channel.clone() else { return };
        let last_addr = self.last_addr().filter(|_| !current.link.is_tunnelled);
        let is_other =
            |candidate: &Candidate| last_addr.is_none_or(|last| candidate.addr != Ok(last));
        let hub = self.known_hubs().into_iter().find(is_other).map(|hub| (hub, false));
        let seeds = self.seeds().await.into_iter().filter(is_other).map(|seed| (seed, true));
        for (candidate, is_seed) in
            Vec::from_iter(hub.into_iter().chain(seeds).take(DIALS_PER_ROUND))
        {
            match self.try_attach(&candidate, self.link_factor).await {
                (Some(peer), Ok(()) | Err(AttachError::Rejected(_))) => {
                    if is_seed || holder(&peer).is_none_or(|found| Some(found) != holder(&current))
                    {
                        return;
                    }
                }
                (_, result) => {
                    tracing::debug!(target: "macula::fleet", ?result, "cannot cross-check the hub")
                }
            }
        }
    }

    async fn try_attach(
        &mut self,
        candidate: &Candidate,
        timeout_factor: u32,
    ) -> (Option<Arc<Channel>>, Result<(), AttachError>) {
        self.dialler.set_timeout_factor(timeout_factor);
        let channel = match dial(&self.dialler, candidate).await {
            Ok(channel) => channel,
            Err(error) => return (None, Err(error)),
        };
        let result = self.attachment.request(&channel, timeout_factor).await;
        if result.is_ok() {
            let link = &channel.link;
            tracing::info!(target: "macula::fleet", hub = %link.peer.addr, tcp = link.is_tunnelled, "attached to a hub");
            self.last_hub = Some(candidate.clone());
            self.is_last_indirect = candidate.addr != Ok(link.peer.addr);
            // A tunnel takes three round trips to open.
            let factor = (4 * link.round_trip()).div_duration_f32(self.dial_timeout).ceil();
            self.link_factor = (factor as u32).clamp(1, MAX_TIMEOUT_FACTOR);
            self.untried = VecDeque::new();
            self.join_status.update_progress(JoinStage::Complete, true, Vec::new());
        }
        (Some(channel), result)
    }

    /// Alternates hubs and seeds, because only a load balancer may be able to reach the hubs.
    async fn candidates(&mut self) -> Vec<Candidate> {
        let mut seeds = self.seeds().await;
        let mut hubs = self.known_hubs();
        let is_redirected = self.is_redirected();
        // A redirect names the live hubs, while other seeds may be down.
        seeds.sort_by_key(|seed| is_redirected && hubs.iter().all(|hub| hub.addr != seed.addr));
        // A seed has the host name that a proxy or an ingress may need.
        hubs.retain(|hub| seeds.iter().all(|seed| seed.addr != hub.addr));
        let mut all = Vec::from_iter(
            [hubs, seeds].into_iter().flat_map(|candidates| candidates.into_iter().enumerate()),
        );
        all.shuffle(&mut rand::rng());
        all.sort_by_key(|(position, _)| *position);
        // A hub that sends this leaf away may be partitioned, and name only the hubs on its side.
        let state = self.attachment.state.borrow();
        let former = state.former_hubs.iter().filter(|_| is_redirected);
        all.into_iter().map(|(_, candidate)| candidate).chain(former.map(Candidate::from)).collect()
    }

    fn last_addr(&self) -> Option<SocketAddr> {
        self.last_hub.as_ref()?.addr.clone().ok()
    }

    fn known_hubs(&self) -> Vec<Candidate> {
        let mut hubs = self.attachment.state.borrow().known_hubs.clone();
        hubs.shuffle(&mut rand::rng());
        hubs.iter().map(Candidate::from).collect()
    }

    /// The addresses of the seeds and of the members on this machine, in random order.
    async fn seeds(&mut self) -> Vec<Candidate> {
        if self.sources.seeds.has_files() {
            self.sources.reread_files().await;
        }
        let mut seeds = [self.sources.seeds.seeds(), self.sources.lan_seeds()].concat();
        seeds.shuffle(&mut rand::rng());
        seeds.truncate(MAX_CONCURRENT_ATTEMPTS);
        let resolver = Arc::clone(&self.sources.resolver);
        let resolve = async |seed: Seed| {
            let found = look_up(&seed, &*resolver, StdRng::seed_from_u64(rand::random())).await;
            let addrs = found.map_or_else(
                |error| vec![Err(error.to_string())],
                |found| found.addrs.into_iter().map(Ok).collect(),
            );
            Vec::from_iter(addrs.into_iter().map(|addr| Candidate {
                host: seed.name().map(str::to_owned),
                tcp_port: addr.as_ref().map_or(seed.port(), SocketAddr::port),
                addr,
            }))
        };
        let mut all =
            Vec::from_iter(join_all(seeds.into_iter().map(resolve)).await.into_iter().flatten());
        let local =
            self.sources.local_peers.iter_mut().flat_map(|peers| peers.live_peers(|_, _| false));
        all.extend(local.map(|(_, addr)| Candidate {
            host: None,
            addr: Ok(addr),
            tcp_port: addr.port(),
        }));
        all.shuffle(&mut rand::rng());
        all
    }
}

async fn dial(dialler: &Arc<Dialler>, candidate: &Candidate) -> Result<Arc<Channel>, AttachError> {
    let Candidate { host, addr, tcp_port } = candidate;
    let targets = dialler.seed_targets(host.as_deref(), addr.clone().ok(), *tcp_port);
    let dialled = match addr {
        Err(reason) if targets.is_empty() => return Err(AttachError::Lookup(reason.clone())),
        Err(_) => dialler.dial_tcp(&targets, None).await,
        &Ok(addr) => {
            let owned = Arc::clone(dialler);
            let udp = async move { owned.dial(addr, None).await }.boxed();
            dialler.dial_udp_or_tcp(addr, udp, &targets, None).await
        }
    };
    Ok(dialled?)
}

fn after_jittered(delay: Duration) -> Instant {
    Instant::now() + jitter(delay, 0.5, rand::random())
}
