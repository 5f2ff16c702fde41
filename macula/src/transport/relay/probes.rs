//! Questions about addresses that wait for an answer: [`PendingProbes`].
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used)]

use std::net::SocketAddr;

use tokio::sync::{oneshot, watch};

use super::frame::LinkToken;
use super::node_addr::NodeIdPrefix;
use crate::sorted::SortedMap;

/// What this node has asked others, and what they may ask it.
#[derive(Debug, Default)]
pub(crate) struct PendingProbes {
    /// The searches for a direct way to the other end of a connection.
    searches: SortedMap<LinkToken, HolePunch>,
    addr_requests: SortedMap<[u8; 8], oneshot::Sender<SocketAddr>>,
}

/// The probes that one search may send, since the peer names the addresses.
const MAX_PROBES: u32 = 400;

#[derive(Debug)]
struct HolePunch {
    node: NodeIdPrefix,
    probes_left: u32,
    found: watch::Sender<Option<SocketAddr>>,
}

impl PendingProbes {
    /// A question with this token is sent to a relay.
    pub(super) fn request_addr(&mut self, token: [u8; 8]) -> oneshot::Receiver<SocketAddr> {
        self.addr_requests.retain(|_, request| !request.is_closed());
        let (sender, receiver) = oneshot::channel();
        self.addr_requests.insert(token, sender);
        receiver
    }

    /// A relay has answered.
    pub(super) fn observed(&mut self, token: [u8; 8], addr: SocketAddr) {
        if let Some(request) = self.addr_requests.remove(&token) {
            // Nobody may wait any more.
            let _ = request.send(addr);
        }
    }

    /// Begins to look for a way to the node at the other end of a connection through a relay. The
    /// receiver is told the address at which that node answers.
    pub(crate) fn begin(
        &mut self,
        link: LinkToken,
        node: NodeIdPrefix,
    ) -> watch::Receiver<Option<SocketAddr>> {
        let found = watch::Sender::new(None);
        let receiver = found.subscribe();
        self.searches.insert(link, HolePunch { node, probes_left: MAX_PROBES, found });
        receiver
    }

    /// Counts a probe that this node is about to send.
    pub(super) fn may_probe(&mut self, link: LinkToken) -> bool {
        let Some(search) = self.searches.get_mut(&link) else { return false };
        let left = search.probes_left.checked_sub(1);
        search.probes_left = left.unwrap_or_default();
        left.is_some()
    }

    pub(crate) fn end(&mut self, link: LinkToken) {
        self.searches.remove(&link);
    }

    /// Whether the node was found already, if this node looks for it. A probe of this node itself, which has come back
    /// from an address that both have in their own networks, is none of another node.
    pub(super) fn is_found(&self, link: LinkToken, from: NodeIdPrefix) -> Option<bool> {
        let search = self.searches.get(&link).filter(|search| search.node == from)?;
        Some(search.found.borrow().is_some())
    }

    /// The node answers at this address. The first answer is from the fastest way.
    pub(super) fn found(&mut self, link: LinkToken, from: NodeIdPrefix, addr: SocketAddr) {
        if self.is_found(link, from) == Some(false)
            && let Some(search) = self.searches.get(&link)
        {
            search.found.send_replace(Some(addr));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_way_is_found_only_when_the_other_node_answers() {
        let (link, me, other) = ([1; 8], NodeIdPrefix([1; 14]), NodeIdPrefix([2; 14]));
        let addr: SocketAddr = "192.168.1.2:7".parse().unwrap();
        let mut probes = PendingProbes::default();
        probes.found(link, other, addr);
        assert_eq!(probes.is_found(link, other), None, "nobody looks for it");
        let found = probes.begin(link, other);
        probes.found(link, me, addr);
        assert_eq!(probes.is_found(link, other), Some(false), "this node has the same address");
        probes.found(link, other, addr);
        probes.found(link, other, "10.0.0.1:7".parse().unwrap());
        assert_eq!(*found.borrow(), Some(addr));
    }
}
