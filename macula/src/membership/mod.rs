//! Tracks which nodes are alive: SWIM with suspicion (by [`foca`]) over QUIC datagrams.
//!
//! Promise: a node that answers its peers remains a member. A node that stops is reported down
//! within a few probe periods. A restarted node has a higher generation than before, which
//! distinguishes it from its earlier run. The views of different nodes may differ while updates
//! travel. Claims of a member about a third node are verified before they are accepted (see
//! `claims`).

mod claims;
mod config;
mod driver;
mod gossip;
mod machine;
mod news;

pub(crate) use crate::identity::Member;
#[cfg(feature = "fuzzing")]
pub(crate) use claims::MemberClaim;
pub(crate) use claims::Packet;
pub(crate) use config::{CLAIM_TIMEOUT, SUSPECT_TIMEOUT};
pub(crate) use driver::MembershipHandle;
#[cfg(feature = "fuzzing")]
pub(crate) use driver::feed;
pub(crate) use gossip::RecordVersionHint;
pub(crate) use machine::{MembershipMachine, read_members};
pub(crate) use news::{MembershipInput, MembershipOutput};
