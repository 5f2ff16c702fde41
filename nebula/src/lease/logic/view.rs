//! The *view* of a lease: the list of its holders, which the arbiter stores as one record.
//!
//! This is a stored format: the byte [`FORMAT`], and then the postcard encoding of a [`View`].

use std::time::Duration;

use macula::identity::NodeId;
use serde::{Deserialize, Serialize};

const FORMAT: u8 = 1;
pub(crate) const MAX_HOLDERS: usize = 1000;
/// The size of a view with [`MAX_HOLDERS`], rounded up.
pub const MAX_RECORD_BYTES: usize = 72_000;
/// Fencing tokens must fit into a signed 64-bit integer.
const MAX_NUMBER: u64 = 1 << 62;

/// One participation of a process in a lease. A process that restarts, or that leaves and joins
/// again, is a newcomer.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct HolderId {
    pub(crate) node: NodeId,
    /// A random number.
    pub(crate) run: u64,
    /// How often the run has left. A higher term is therefore the goodbye of all lower ones.
    pub(crate) term: u32,
}

impl HolderId {
    /// Stands for the holders that an arbiter has forgotten.
    pub(super) const FORGOTTEN: Self = Self { node: NodeId::from_bytes([0; 32]), run: 0, term: 0 };

    /// Whether this is a later term of the same run.
    pub(super) fn succeeds(self, other: Self) -> bool {
        (self.node, self.run) == (other.node, other.run) && self.term > other.term
    }
}

/// Which keys a holder wants.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Role {
    /// Its share by rendezvous hashing.
    Serving,
    /// All keys, if no holder is serving and no older one has this role.
    LastResort,
    /// None. It needs the lease for the actors that it still has.
    Leaving,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Holder {
    pub(crate) id: HolderId,
    pub(crate) role: Role,
    /// How long its lease lasts after a renewal.
    pub(super) duration: Duration,
    /// The number of the view that has evicted it. It is then *expiring*: it cannot renew its
    /// lease, but may still hold it. The other holders are *members*.
    pub(super) evicted_in: Option<u64>,
}

impl Holder {
    pub(crate) fn is_member(&self) -> bool {
        self.evicted_in.is_none()
    }
}

/// Identifies a view. The default stands for a record that does not exist.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Version {
    /// The number of the first view, or of the first after the arbiter has lost a write.
    pub(super) era: u64,
    /// Increases with each view, and is at least the Unix time of its creation in microseconds.
    /// It serves as the fencing token.
    pub(crate) number: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct View {
    pub(crate) version: Version,
    /// The oldest comes first.
    pub(crate) holders: Vec<Holder>,
}

#[derive(Debug, thiserror::Error)]
#[error("the record is corrupt, or has the format of a later release")]
pub(crate) struct InvalidRecord;

impl View {
    /// The view of a lease that no other node can hold.
    pub(crate) fn alone(id: HolderId, number: u64) -> Self {
        let holder = Holder { id, role: Role::Serving, duration: Duration::MAX, evicted_in: None };
        Self { version: Version { era: number, number }, holders: vec![holder] }
    }

    pub(crate) fn get(&self, id: HolderId) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.id == id)
    }

    /// A node appears twice while the lease of its previous run expires.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.holders.iter().map(|holder| holder.id.node).collect()
    }

    pub(crate) fn has_member(&self, id: HolderId) -> bool {
        self.get(id).is_some_and(Holder::is_member)
    }

    /// Returns `None` for the default, which stands for a missing record.
    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        postcard::to_vec(&(FORMAT, self)).ok().filter(|_| self.version.era != 0)
    }

    pub(crate) fn decode(record: Option<&[u8]>) -> Result<Self, InvalidRecord> {
        let Some(record) = record else { return Ok(Self::default()) };
        if record.len() > MAX_RECORD_BYTES {
            return Err(InvalidRecord);
        }

        // A swap compares bytes, so the record must be exactly what `encode` gives.
        let (_, view): (u8, Self) = postcard::from_bytes(record).map_err(|_| InvalidRecord)?;
        let is_valid = view.version.number < MAX_NUMBER && view.encode().as_deref() == Some(record);
        if is_valid { Ok(view) } else { Err(InvalidRecord) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_view_fits_into_a_record() {
        let id = HolderId { node: NodeId::from_bytes([255; 32]), run: u64::MAX, term: u32::MAX };
        let duration = Duration::from_nanos(3_599_999_999_999);
        let holder = Holder { id, role: Role::Leaving, duration, evicted_in: Some(MAX_NUMBER - 1) };
        let view = View { holders: vec![holder; MAX_HOLDERS], ..View::alone(id, MAX_NUMBER - 1) };

        assert_eq!(View::decode(view.encode().as_deref()).ok(), Some(view));
    }

    #[test]
    fn stored_sample_opens_whole() {
        let sample = include_bytes!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../tests/stored/samples/formats/lease-1"
        ));
        let holder = |byte, run, term, role, seconds, evicted_in| Holder {
            id: HolderId { node: NodeId::from_bytes([byte; 32]), run, term },
            role,
            duration: Duration::from_secs(seconds),
            evicted_in,
        };
        let version = Version { era: 1_800_000_000_000_000, number: 1_800_000_000_000_123 };
        let holders = vec![
            holder(1, 7, 0, Role::Serving, 5, None),
            holder(2, 8, 1, Role::Leaving, 30, Some(version.number)),
        ];

        assert_eq!(View::decode(Some(sample)).ok(), Some(View { version, holders }));
    }

    #[test]
    fn damaged_or_later_record_is_not_read_as_a_missing_one() {
        let record = View::alone(HolderId::FORGOTTEN, 7).encode().unwrap_or_default();
        let (_, content) = record.split_at(1);
        let (truncated, _) = record.split_at(record.len() - 1);

        for invalid in [&[], truncated, &[&[2], content].concat(), &[&record, &[0][..]].concat()] {
            assert!(View::decode(Some(invalid)).is_err(), "{invalid:?}");
        }
    }
}
