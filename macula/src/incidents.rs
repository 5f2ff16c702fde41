//! The log of incidents of a node: warnings, and nodes that came or went.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The age at which an incident is dropped, from its last occurrence.
const KEPT_FOR: Duration = Duration::from_secs(24 * 3600);
/// The longest pause between two occurrences of one incident.
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// The number of incidents of one kind that are kept, so that a flood of one kind hides no other.
const KEPT: usize = 32;
/// The number of incidents that are kept of each kind that is about members.
const KEPT_OF_MEMBERS: usize = 128;
/// The longest subject and detail, in bytes.
const MAX_TEXT: usize = 512;

/// Something that has happened on a node: once, again and again, or for a while. See
/// [`Mesh::incidents`](crate::Mesh::incidents).
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Incident {
    /// The kind of the incident.
    pub kind: IncidentKind,
    /// To whom or what. Each kind says what that is.
    pub subject: String,
    /// The reason or the circumstances of the last time, for people. It may be empty.
    pub detail: String,
    /// The time since it began.
    pub first: Duration,
    /// The time since it last happened. What lasts is noted again each second.
    pub last: Duration,
    /// The number of its occurrences.
    pub count: u64,
}

macro_rules! incident_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// The kinds of [incidents](Incident). They are sent as their [names](Self::name).
        #[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
        #[serde(from = "String", into = "String")]
        #[non_exhaustive]
        pub enum IncidentKind {
            $($(#[$doc])* $kind,)*
        }

        impl IncidentKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name, such as `silent_seed`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

incident_kinds! {
    /// The node of this name has joined.
    Came = "came",
    /// The node of this name has shut down in order.
    Left = "left",
    /// The node of this name has crashed or is cut off.
    Lost = "lost",
    /// The singleton or job of this name has moved to this node.
    Moved = "moved",
    /// An operator has taken this node out of use.
    Drained = "drained",
    /// An operator has put this node back into use.
    Resumed = "resumed",
    /// A node at this address has another realm, cookie or protocol.
    Refused = "refused",
    /// A peer at this address was not admitted for another reason, or is only a tool.
    NotAdmitted = "not_admitted",
    /// This seed does not answer, but another one does.
    SilentSeed = "silent_seed",
    /// This seed does not answer, and no other one does.
    NoSeed = "no_seed",
    /// This node is behind a NAT, and no relay answers.
    NoRelay = "no_relay",
    /// The node at this address has the key of this one.
    SameKey = "same_key",
    /// This method, such as `Users.find`, has refused calls because it had too many. Each call is counted.
    Overloaded = "overloaded",
    /// A handler of this method has held its thread for 200 ms or more, while other calls waited.
    HeldThread = "held_thread",
    /// A file cannot be written.
    Storage = "storage",
    /// The service of this name has failed.
    ServiceFailed = "service_failed",
    /// The voter of this node has stopped voting.
    VoterStopped = "voter_stopped",
    /// The voter of this node grants no locks, until somebody or something comes.
    VoterWaits = "voter_waits",
    /// The bridge of this node cannot offer this import, such as `Stock@hq`, or this export.
    MissingImport = "missing_import",
    /// A kind of a later release.
    Other = "other",
}

impl IncidentKind {
    /// Whether it is about a member that came or went, which all nodes note alike.
    pub const fn is_about_members(self) -> bool {
        matches!(self, Self::Came | Self::Left | Self::Lost)
    }

    /// Whether something is wrong with the node that notes it, or around it.
    pub const fn is_warning(self) -> bool {
        !self.is_about_members() && !matches!(self, Self::Moved | Self::Drained | Self::Resumed)
    }
}

impl fmt::Display for IncidentKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl From<String> for IncidentKind {
    fn from(name: String) -> Self {
        Self::ALL.iter().copied().find(|kind| kind.name() == name).unwrap_or(Self::Other)
    }
}

impl From<IncidentKind> for String {
    fn from(kind: IncidentKind) -> Self {
        kind.name().to_owned()
    }
}

/// The incidents of a node, in the order in which they have last happened.
#[derive(Debug, Default)]
pub(crate) struct IncidentLog(VecDeque<LoggedIncident>);

#[derive(Debug)]
struct LoggedIncident {
    kind: IncidentKind,
    subject: String,
    detail: String,
    first: Instant,
    last: Instant,
    count: u64,
}

impl IncidentLog {
    /// Notes that something has happened `count` times.
    pub(crate) fn note(
        &mut self,
        (kind, subject, detail): (IncidentKind, &str, &str),
        count: u64,
        now: Instant,
    ) {
        let [subject, detail] =
            [subject, detail].map(|text| &text[..text.floor_char_boundary(MAX_TEXT)]);
        let goes_on = |known: &LoggedIncident| {
            // Nodes of one machine may be refused for different reasons.
            let is_same_reason = kind != IncidentKind::Refused || known.detail == detail;
            let is_recent = now.saturating_duration_since(known.last) <= MAX_PAUSE;
            known.kind == kind && known.subject == subject && is_same_reason && is_recent
        };
        let known = self.0.iter().rposition(goes_on).and_then(|at| self.0.remove(at));
        if known.is_none() && !self.make_room(kind, now) {
            return;
        }
        let mut incident = known.unwrap_or_else(|| {
            let (subject, detail) = (subject.to_owned(), String::new());
            LoggedIncident { kind, subject, detail, first: now, last: now, count: 0 }
        });
        detail.clone_into(&mut incident.detail);
        (incident.last, incident.count) = (now, incident.count.saturating_add(count));
        self.0.push_back(incident);
    }

    /// Returns whether there is room. Overloads that go on stay, or none of many would be seen to last.
    fn make_room(&mut self, kind: IncidentKind, now: Instant) -> bool {
        let most = if kind.is_about_members() { KEPT_OF_MEMBERS } else { KEPT };
        if self.0.iter().filter(|known| known.kind == kind).count() >= most
            && let Some(oldest) = self.0.iter().position(|known| known.kind == kind)
        {
            let goes_on =
                now.saturating_duration_since(self.0[oldest].last) <= Duration::from_secs(2);
            if kind == IncidentKind::Overloaded && goes_on {
                return false;
            }
            self.0.remove(oldest);
        }
        true
    }

    /// The incidents of the last day, the newest first.
    pub(crate) fn read(&self, now: Instant) -> Vec<Incident> {
        let aged = self.0.iter().rev().map(|known| Incident {
            kind: known.kind,
            subject: known.subject.clone(),
            detail: known.detail.clone(),
            first: now.saturating_duration_since(known.first),
            last: now.saturating_duration_since(known.last),
            count: known.count,
        });
        aged.take_while(|incident| incident.last < KEPT_FOR).collect()
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use super::IncidentKind::{Lost, Overloaded, Refused};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn incident_goes_on_when_it_happens_again_within_a_minute() {
        let (mut log, start) = (IncidentLog::default(), Instant::now());
        for (second, detail) in [(0, "a"), (60, "b"), (121, "c")] {
            log.note((Overloaded, "Users.find", detail), 5, start + SECOND * second);
        }
        let read = log.read(start + SECOND * 130);
        let rows =
            read.iter().map(|it| (&*it.detail, it.first.as_secs(), it.last.as_secs(), it.count));
        assert_eq!(Vec::from_iter(rows), [("c", 9, 9, 5), ("b", 130, 70, 10)]);
        assert_eq!(log.read(start + KEPT_FOR + SECOND * 61).len(), 1);
    }

    #[test]
    fn flood_of_one_kind_pushes_no_other_out() {
        let (mut log, now) = (IncidentLog::default(), Instant::now());
        log.note((Lost, "db-1", ""), 1, now);
        for number in 0..10_000 {
            log.note((Refused, &number.to_string(), &"é".repeat(MAX_TEXT)), 1, now);
        }
        let read = log.read(now);
        assert_eq!((read.len(), &*read[0].subject, read[KEPT].kind), (KEPT + 1, "9999", Lost));
        assert_eq!(read[0].detail.len(), MAX_TEXT);
    }

    #[test]
    fn overloads_are_seen_to_last_when_there_are_more_than_are_kept() {
        let (mut log, start) = (IncidentLog::default(), Instant::now());
        for (second, method) in (0..10).flat_map(|second| (0..100).map(move |at| (second, at))) {
            log.note((Overloaded, &method.to_string(), ""), 1, start + SECOND * second);
        }
        let read = log.read(start + SECOND * 9);
        assert!(read.len() == KEPT && read.iter().all(|it| it.first == SECOND * 9), "{read:?}");
    }

    #[test]
    fn kind_of_a_later_release_is_read_as_other() {
        for kind in IncidentKind::ALL {
            assert_eq!(IncidentKind::from(kind.to_string()), *kind);
        }
        let later = postcard::to_stdvec("on_fire").unwrap();
        assert_eq!(postcard::from_bytes(&later), Ok(IncidentKind::Other));
    }
}
