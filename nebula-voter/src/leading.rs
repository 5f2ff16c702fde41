//! Which voter leads, and what one does while it leads: it lets tokens rise, and ends sessions that are silent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use macula::sync::Mutex;
use nebula::lock::contract::EXPIRES_AFTER;
use nebula::nodes::ServiceInstance;
use openraft::{LogId, RaftMetrics, ServerState, Vote};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::engine::{VoterEngine, time_of_day};
use crate::exchange::{self, VoterExchangeClient, knows_new_commands, listed_voters};
use crate::table::{Command, LeaderId};
use crate::writer::DISK_FULL;

/// After this time, a leader writes the first command that 0.1.0-beta does not know. Voters of that release cannot be
/// added afterwards, and one may be starting beside the first voter.
pub(crate) const NEW_COMMANDS_AFTER: Duration = Duration::from_secs(60);

/// The leader looks for silent sessions this often.
const CHECK_PERIOD: Duration = Duration::from_millis(250);
/// A leader that has heard nothing of a majority for this time does not answer any more.
const MAX_SILENCE: Duration = Duration::from_millis(1500);
/// How long the first entry of a leader may take.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether this voter leads.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum VoterRole {
    Leads(LeaderId),
    Follows(String),
    /// No leader is known.
    Searches,
}

impl VoterEngine {
    /// Follows who leads. The leader ends silent sessions.
    pub(crate) async fn follow_role(&self) {
        let mut changes = self.raft.server_metrics();
        let mut began = Instant::now();
        loop {
            // Without heartbeats, the others choose a leader whose disk works.
            self.raft.runtime_config().heartbeat(!self.unsynced.is_slow());
            let mut role = self.current_role();
            if let VoterRole::Leads(leader) = role {
                let has_led = *self.role.borrow() == role
                    && (self.state.borrow().table.has_new_commands()
                        || began.elapsed() < NEW_COMMANDS_AFTER
                        || !self.all_know_new_commands());
                match has_led || self.begin_to_lead().await {
                    true => {
                        if !has_led {
                            began = Instant::now();
                        }
                        self.note_up_to_date();
                        self.expire_sessions(leader);
                    }
                    false => role = VoterRole::Searches,
                }
            }
            if self.role.send_if_modified(|old| std::mem::replace(old, role.clone()) != role) {
                match &role {
                    VoterRole::Leads(_) => tracing::info!(
                        target: "nebula_voter::leading",
                        "this voter leads, and grants the locks"
                    ),
                    VoterRole::Follows(leader) => tracing::info!(
                        target: "nebula_voter::leading",
                        leader,
                        "another voter leads"
                    ),
                    VoterRole::Searches => {
                        tracing::warn!(
                            target: "nebula_voter::leading",
                            "no voter leads: {}",
                            self.not_leading().reason
                        );
                    }
                }
            }
            self.waiters.remove_closed();
            let has_stopped = matches!(timeout(CHECK_PERIOD, changes.changed()).await, Ok(Err(_)));
            let state = self.raft.metrics().borrow().running_state.clone();
            if has_stopped || state.is_err() {
                // For example, its disk is full. Nobody knows then what it has promised.
                let error = state.err().map_or_else(String::new, |error| error.to_string());
                let name = self.node.name();
                tracing::error!(
                    target: "nebula_voter::leading",
                    "{name} has stopped voting: {error}"
                );
                let reason = if error.contains(DISK_FULL) { DISK_FULL } else { &error };
                self.obstacle.send_replace(Some(format!("{name} has stopped voting: {reason}")));
                // Only this task sets it, and ends now.
                let _ = self.failure.set(reason.to_owned());
                return;
            }
        }
    }

    /// Writes an entry before anything else. After a restart, `openraft` may go on leading without knowing which entries
    /// were agreed on; once this one is applied, all before it are.
    async fn begin_to_lead(&self) -> bool {
        let now = time_of_day();
        // Greater than the tokens of voters that have lost their files, or parts of them.
        let token = u64::try_from(now.as_micros()).unwrap_or(u64::MAX / 2);
        if !self.write_first(Command::Begin { token }).await {
            return false;
        }
        // Only now the table has all that was agreed on. At the first start, `Begin` has set the token.
        let is_first_start = self.state.borrow().table.began() == token;
        is_first_start
            || !self.all_know_new_commands()
            || self.write_first(Command::RaiseToken { above: token }).await
    }

    async fn write_first(&self, command: Command) -> bool {
        let written = self.raft.client_write(vec![command]);
        matches!(timeout(BEGIN_TIMEOUT, written).await, Ok(Ok(_)))
    }

    fn current_role(&self) -> VoterRole {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let silence = metrics.millis_since_quorum_ack.map(Duration::from_millis);
        match metrics.current_leader {
            Some(leader) if leader == self.id && self.unsynced.has_stopped() => VoterRole::Searches,
            Some(leader) if leader == self.id => {
                let is_heard = silence.is_some_and(|silence| silence < MAX_SILENCE);
                match metrics.state == ServerState::Leader && is_heard {
                    true => {
                        VoterRole::Leads(LeaderId { term: metrics.current_term, voter: self.id })
                    }
                    false => VoterRole::Searches,
                }
            }
            Some(leader) => {
                let membership = metrics.membership_config.membership();
                membership
                    .get_node(&leader)
                    .map_or(VoterRole::Searches, |name| VoterRole::Follows(name.clone()))
            }
            None => VoterRole::Searches,
        }
    }

    fn expire_sessions(&self, leader: LeaderId) {
        let expired = {
            let state = self.state.borrow();
            let sessions: Vec<_> = state.table.sessions().collect();
            let mut times = self.times.lock();
            times.begin(leader);
            times.expired(&sessions, self.began.elapsed(), EXPIRES_AFTER)
        };
        for session in expired {
            let command = Command::Expire { session, by: leader };
            // If the queue is full, the next check tries again.
            let _ = self.commands.try_send((command, oneshot::channel().0));
        }
    }
}

// When a voter stands for election: only when a majority hears no leader and would elect it.
//
// `openraft` lets a voter stand for election as soon as it has heard no leader for a while. One that was restarted, or
// could not reach the others, would depose a leader that everybody else follows. One whose log is shorter than that of
// the others would only keep them from electing each other. So each voter asks the others first, which other
// implementations call a pre-vote.

/// A follower that has heard nothing of the leader for this time has none. `openraft` refuses other candidates for just
/// as long.
const MAX_LEADER_SILENCE: Duration = Duration::from_secs(1);
/// A voter without a leader asks the others this often.
const PERIOD: Duration = Duration::from_millis(100);
/// An election takes no longer than this, unless two voters stand at the same time. It has to be repeated then.
const ELECTION_TIME: Duration = Duration::from_millis(500);

/// When this voter has last heard the leader, or somebody whom it has elected.
#[derive(Default)]
pub(crate) struct LastLeaderContact(Mutex<Option<Instant>>);

impl LastLeaderContact {
    /// The leader has sent something, or is being elected.
    pub(crate) fn renew(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn is_recent(&self) -> bool {
        let last = *self.0.lock();
        last.is_some_and(|last| last.elapsed() < MAX_LEADER_SILENCE)
    }
}

impl VoterEngine {
    /// Whether this voter leads, or has heard the leader a moment ago.
    pub(crate) fn hears_leader(&self) -> bool {
        self.contact.is_recent() || self.is_leader()
    }

    /// Whether this voter would elect another one whose log ends with this entry.
    pub(crate) fn would_elect(&self, last_entry: Option<LogId<u64>>) -> bool {
        let own = self.raft.data_metrics().borrow().last_log;
        let may_vote = self.failure.get().is_none() && !self.hears_leader();
        may_vote && (own <= last_entry || cfg!(mutant = "shorter_log_stands"))
    }

    /// Stands for election while this voter hears no leader, and a majority would elect it.
    pub(crate) async fn stand_for_election(&self) {
        loop {
            sleep(PERIOD).await;
            let would_win = !self.hears_leader() && self.majority_would_elect().await;
            // It may have elected another one meanwhile.
            if would_win && !self.hears_leader() {
                // An error means that `openraft` has stopped.
                let _ = self.raft.trigger().elect().await;
                sleep(rand::random_range(ELECTION_TIME..2 * ELECTION_TIME)).await;
            }
        }
    }

    async fn majority_would_elect(&self) -> bool {
        let membership = self.raft.metrics().borrow().membership_config.clone();
        let last_entry = self.raft.data_metrics().borrow().last_log;
        let client = VoterExchangeClient::new(&self.node);
        let mut answers = JoinSet::new();
        for (id, voter) in listed_voters(&self.node) {
            let is_other = id != self.id && membership.voter_ids().any(|other| other == id);
            if is_other {
                let client = client.clone();
                answers.spawn(async move {
                    let would_elect = match knows_new_commands(&voter) {
                        true => client.would_elect(last_entry).to(voter.node).no_wait().await,
                        false => {
                            let hears = client.hears_leader().to(voter.node).no_wait().await;
                            hears.map(|hears| !hears)
                        }
                    };
                    would_elect.unwrap_or(false).then_some(id)
                });
            }
        }
        let mut electing = BTreeSet::from([self.id]);
        // While the voters are being changed, there are two groups of them.
        let groups = membership.membership().get_joint_config();
        loop {
            if groups.iter().all(|voters| is_majority(&electing, voters)) {
                return true;
            }
            match answers.join_next().await {
                Some(answer) => electing.extend(answer.ok().flatten()),
                None => return false,
            }
        }
    }
}

fn is_majority(part: &BTreeSet<u64>, voters: &BTreeSet<u64>) -> bool {
    part.intersection(voters).count() > voters.len() / 2
}

// How a leader lets another voter lead at once, because it stops or shall not vote any more.
//
// `openraft` 0.9 has no way to do this: for a second after the last message of its leader, a voter refuses everybody
// else. So the leader tells all voters that its successor stands for election in the next term. This ends what binds
// them to the leader, and gives nobody a right: the successor leads only after it has been elected in the ordinary way,
// with a log that has all that was agreed on. The message is a snapshot without content, which voters of all releases
// understand. One of 0.1.0-beta does not stand for election at once, so it is not chosen as the successor.

/// How long each step may take: the end of what is being written, and the answers of the others.
const TIMEOUT: Duration = Duration::from_secs(1);

impl VoterEngine {
    /// Lets another voter lead for which `may_lead` is true, if this one leads. Returns whether one was asked.
    pub(crate) async fn hand_over(&self, may_lead: impl Fn(u64) -> bool) -> bool {
        if cfg!(mutant = "leader_leaves_without_successor") {
            return false;
        }
        let listed = listed_voters(&self.node);
        let is_suitable = |id| listed.get(&id).is_some_and(knows_new_commands) && may_lead(id);
        // The one with most of the log, and the number of its last entry. Nobody follows while this voter does not lead.
        let find_successor = |metrics: &RaftMetrics<u64, String>| {
            let is_voter = |id| metrics.membership_config.voter_ids().any(|voter| voter == id);
            let followers = metrics.replication.iter().flatten();
            followers
                .filter(|(id, _)| **id != self.id && is_voter(**id) && is_suitable(**id))
                .map(|(id, matched)| (matched.map(|entry| entry.index), *id))
                .max()
        };
        // The others refuse a successor that lacks an entry, so nothing is written meanwhile.
        let _writing = timeout(TIMEOUT, self.writing.lock()).await;
        let mut metrics = self.raft.metrics();
        let has_whole_log = |metrics: &RaftMetrics<u64, String>| {
            find_successor(metrics).is_none_or(|(last, _)| last >= metrics.last_log_index)
        };
        let _ = timeout(TIMEOUT, metrics.wait_for(has_whole_log)).await;
        let (successor, term, voters) = {
            let metrics = metrics.borrow();
            let voters: BTreeSet<_> = metrics.membership_config.voter_ids().collect();
            (find_successor(&metrics), metrics.current_term, voters)
        };
        let Some((_, successor)) = successor else { return false };
        let Some(farewell) = exchange::farewell(Vote::new(term + 1, successor)) else {
            return false;
        };
        let client = VoterExchangeClient::new(&self.node);
        // A task, since this voter is told too, and the caller may give up when it has lost the lead.
        let telling = tell_voters(client, farewell, listed, voters, successor);
        self.node.runtime().spawn(telling).await.unwrap_or(false)
    }
}

/// Tells all voters who the successor is, and returns whether the successor was told.
async fn tell_voters(
    client: VoterExchangeClient,
    farewell: Bytes,
    listed: BTreeMap<u64, ServiceInstance>,
    voters: BTreeSet<u64>,
    successor: u64,
) -> bool {
    let tell = |id, place| {
        let (client, farewell) = (client.clone(), farewell.clone());
        async move {
            let told = client.send(id, farewell).to(place).no_wait().timeout(TIMEOUT);
            matches!(told.await, Ok(Some(_)))
        }
    };
    let mut others = JoinSet::new();
    for id in voters.iter().filter(|id| **id != successor) {
        if let Some(voter) = listed.get(id) {
            others.spawn(tell(*id, voter.node));
        }
    }
    // The successor is told when enough others know it to elect it.
    let mut missing = voters.len() / 2;
    while missing > 0
        && let Some(told) = others.join_next().await
    {
        missing -= usize::from(told.unwrap_or(false));
    }
    others.detach_all();
    match listed.get(&successor) {
        Some(voter) => tell(successor, voter.node).await,
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        let voters = BTreeSet::from([1, 2, 3, 4]);
        for (part, expected) in [(&[1, 2][..], false), (&[1, 2, 3], true), (&[1, 2, 7, 8], false)] {
            let part = part.iter().copied().collect();
            assert_eq!(is_majority(&part, &voters), expected, "{part:?}");
        }
    }
}
