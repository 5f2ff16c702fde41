//! The *standing* of a node's services: what its directory record says about them beyond their
//! methods.
//!
//! A record lists only the services that the node advertises. Quorum calls must also count the
//! replicas that are starting or have withdrawn, so a standing tells whether the node advertises a
//! service that it has, and how many replicas it has declared for the service.
//!
//! Guarantee: the record that withdraws a service also lists its standing, so that no reader can
//! mistake the node for one without the service.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use serde::{Deserialize, Serialize};

use super::encoding::deserialize_bounded;
use super::{MAX_SERVICES, NodeRecord};

/// The standings of a node's services.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Standings {
    /// Omits the services that are advertised and declare no count.
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_SERVICES>")]
    pub services: Vec<Standing>,
    /// The [hashes](service_hash) of the services that reload their state whenever they may have
    /// missed a call. That does not make the node a replica: it may be the standby of a singleton.
    #[serde(deserialize_with = "deserialize_bounded::<_, _, MAX_SERVICES>")]
    pub resyncing: Vec<u64>,
    /// The tag of the replica group to which the counts apply.
    pub group: Option<String>,
}

/// The standing of one service on one node.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Standing {
    /// The [hash](service_hash) of the service's name.
    pub service: u64,
    /// The number of replicas that the node has declared, or 0.
    pub replicas: u16,
    /// Whether the node advertises the service.
    pub state: Advertising,
}

/// Whether a node advertises a service that it has.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Advertising {
    /// The record lists the service.
    Advertised,
    /// The node has never advertised it.
    Starting,
    /// The node has stopped advertising it. An unknown state is read as this one, because the node
    /// still has the service.
    #[serde(other)]
    Withdrawn,
}

impl Standing {
    /// Whether the record's list of services already implies this standing.
    pub(crate) fn is_implied(&self) -> bool {
        self.replicas == 0 && self.state == Advertising::Advertised
    }
}

/// Identifies a service in a [`Standing`].
pub fn service_hash(name: &str) -> u64 {
    fnv1a(FNV_OFFSET, name.as_bytes())
}

impl NodeRecord {
    /// The standings of the services that are not advertised, or that declare a count.
    pub fn standings(&self) -> &[Standing] {
        &self.optional.standings.services
    }

    /// The standing of the service with this [hash](service_hash), if it has one.
    pub fn standing(&self, service: u64) -> Option<&Standing> {
        self.standings().iter().find(|standing| standing.service == service)
    }

    /// Whether the service with this [hash](service_hash) resynchronizes.
    pub fn resyncs(&self, service: u64) -> bool {
        self.optional.standings.resyncing.contains(&service)
    }

    /// The tag that the node has declared as its replica group, if the node has that tag.
    pub fn replica_group(&self) -> Option<&str> {
        self.optional.standings.group.as_deref().filter(|tag| self.tags.contains(*tag))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_state_is_read_as_the_cautious_one() {
        assert_eq!(postcard::from_bytes(&[9]), Ok(Advertising::Withdrawn));
    }
}
