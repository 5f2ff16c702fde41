//! Explains which members a majority lacks, and what to do about them.

use std::collections::BTreeSet;
use std::fmt;

use nebula_util::text::Safe;

use super::{MemberState, Roster};

/// The maximum number of members in a message.
const MAX_NAMES_IN_MESSAGE: usize = 16;

impl MemberState {
    /// The state as a predicate: `db-2 is lost`.
    pub fn description(self) -> &'static str {
        match self {
            Self::Live => "is live",
            Self::Incompatible => "lacks this method or version",
            Self::Withdrawn => "is drained, paused or not ready",
            Self::Starting => "is starting",
            Self::Denied => "is denied by the access policy",
            Self::Lost => "is lost",
            Self::WithoutService => "does not serve the service",
            Self::Absent => "is not up",
        }
    }
}

/// The members that count towards a majority, but are not live. `Display` lists them with their
/// states, and then the remedies.
#[derive(Debug)]
pub(crate) struct Absences {
    method: String,
    total: usize,
    members: Vec<(String, MemberState)>,
    /// The declared replicas of which no name is known.
    pub(crate) vacancies: usize,
    /// Whether a lost member stops counting when it is forgotten.
    can_forget: bool,
    /// The replica count, or 0.
    replicas: usize,
}

impl Absences {
    pub(crate) fn new(service: &str, method: &str, roster: &Roster, has_topology: bool) -> Self {
        let counted = roster.members.iter().filter(|member| member.counts).count();
        let mut vacancies = roster.total.saturating_sub(counted);
        let mut members = Vec::new();
        for member in roster.members.iter().filter(|member| member.state != MemberState::Live) {
            let takes_vacancy =
                !member.counts && member.state == MemberState::Starting && vacancies > 0;
            vacancies -= usize::from(takes_vacancy);
            if member.counts || takes_vacancy {
                members.push((member.name.clone(), member.state));
            }
        }
        Self {
            method: if method.is_empty() {
                service.to_owned()
            } else {
                format!("{service}.{method}")
            },
            total: roster.total,
            members,
            vacancies,
            can_forget: !has_topology && (roster.replicas > 0 || !roster.has_fixed_total()),
            replicas: roster.replicas,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty() && self.vacancies == 0
    }

    fn remedy(&self, state: MemberState) -> &'static str {
        match state {
            MemberState::Lost if self.can_forget && (1..self.total).contains(&self.replicas) => {
                "restart or replace lost members, which count until the others have filled the \
                 replica count for 10 s, or until you run `nebula forget`"
            }
            MemberState::Lost if self.can_forget && self.replicas > 0 => {
                "restart or replace lost members"
            }
            MemberState::Lost if self.can_forget => {
                "restart lost members, or run `nebula forget` for those that will not return, and \
                 declare `replicas` so that new members replace them"
            }
            MemberState::Lost | MemberState::Absent => "start the members that are down",
            MemberState::Withdrawn => {
                "return withdrawn members to service, as `nebula resume` does"
            }
            MemberState::Starting | MemberState::Live => "wait until the members are ready",
            MemberState::Denied => "grant `serve` in this node's policy",
            MemberState::Incompatible => "finish the rollout",
            MemberState::WithoutService => {
                "give the call a selector that matches only the replicas"
            }
        }
    }
}

impl fmt::Display for Absences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, total, members, vacancies, .. } = self;
        let nouns = if *total == 1 { "member" } else { "members" };
        write!(f, "`{}` counts {total} {nouns}", Safe(method))?;
        let mut separator = ": ";
        for (name, state) in members.iter().take(MAX_NAMES_IN_MESSAGE) {
            write!(f, "{separator}{} {}", Safe(name), state.description())?;
            separator = "; ";
        }
        if let more @ 1.. = members.len().saturating_sub(MAX_NAMES_IN_MESSAGE) {
            write!(f, "; {more} more are absent")?;
        }
        match vacancies {
            0 => {}
            1 => write!(f, "{separator}1 declared replica is not up")?,
            _ => write!(f, "{separator}{vacancies} declared replicas are not up")?,
        }
        let states = members.iter().map(|(_, state)| *state);
        let states = states.chain((*vacancies > 0).then_some(MemberState::Absent));
        let remedies = BTreeSet::from_iter(states.map(|state| self.remedy(state)));
        remedies.into_iter().try_for_each(|remedy| write!(f, "; {remedy}"))
    }
}
