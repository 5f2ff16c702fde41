//! Validates the claims that members gossip about other nodes.
//!
//! All members are equal, so any member may send any claim about any node. A node's claim about
//! itself is accepted immediately. Local knowledge takes precedence over a third-party claim: a
//! claim that a live node is dead, or has a new generation, is first verified, either by pinging
//! that node or by checking its signed record. No other node can claim a later generation of this
//! node.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use foca::{BroadcastHandler, Codec, Header, Invalidates, Message, State};
use nebula_util::sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::Member;
use super::codec::{CodecError, PostcardCodec};
use crate::identity::NodeId;
use crate::limits;

/// A statement about one generation of a node.
pub(crate) type MemberClaim = foca::Member<Member>;

/// The highest accepted incarnation. A node refutes each suspicion by incrementing its incarnation,
/// and never reaches this value within one generation. A suspicion at the largest integer could not
/// be refuted.
const MAX_INCARNATION: u16 = 1 << 15;
/// Minimum interval between generation changes caused by claims that this node is dead.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// The decision about a claim.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ClaimVerdict {
    /// Accept the claim.
    Accept,
    /// Verify the claim, then call [`complete_verification`](ClaimFilter::complete_verification).
    Verify,
    /// Ignore the claim.
    Drop,
}

/// A decoded packet.
pub(crate) struct Packet<'p> {
    header: &'p [u8],
    /// The sender.
    pub(super) from: Member,
    /// The recipient, if the packet notifies it that it was declared dead.
    pub(super) declared_dead: Option<Member>,
    pub(super) message: Message<Member>,
    has_claim_count: bool,
    /// The claims of the sender about other nodes.
    pub(super) claims: Vec<MemberClaim>,
    custom_broadcasts: &'p [u8],
}

/// Tracks third-party claims about nodes.
#[derive(Debug)]
pub(super) struct ClaimFilter {
    /// Claims that are being verified, at most one per node.
    pending: BTreeMap<NodeId, MemberClaim>,
    /// Members known only from third-party claims.
    unconfirmed: BTreeSet<NodeId>,
    /// Maximum number of known nodes, including dead ones.
    limit: usize,
    renewed_at: Option<Instant>,
}

impl ClaimFilter {
    pub(super) fn new(limit: usize) -> Self {
        Self { pending: BTreeMap::new(), unconfirmed: BTreeSet::new(), limit, renewed_at: None }
    }

    /// Evaluates a claim sent by `from`, or taken from a member table if `from` is `None`. `known`
    /// is the local state of the claim's subject, and `known_count` is the number of known nodes.
    pub(super) fn evaluate(
        &mut self,
        claim: &MemberClaim,
        from: Option<NodeId>,
        me: &Member,
        known: Option<&MemberClaim>,
        known_count: usize,
        now: Instant,
    ) -> ClaimVerdict {
        let claimed = claim.id();
        if claimed.id == me.id {
            return match claim.state() {
                // This node alone decides its generation.
                _ if claimed.generation > me.generation => ClaimVerdict::Drop,
                _ if claimed.generation < me.generation => ClaimVerdict::Accept,
                State::Suspect if claim.incarnation() >= MAX_INCARNATION => ClaimVerdict::Drop,
                State::Down if !self.try_acquire_renewal(now) => ClaimVerdict::Drop,
                _ => ClaimVerdict::Accept,
            };
        }
        if from == Some(claimed.id) {
            return ClaimVerdict::Accept;
        }
        if claim.state() != State::Down && claim.incarnation() >= MAX_INCARNATION {
            return ClaimVerdict::Drop;
        }
        let Some(known) = known else {
            if known_count >= self.limit {
                return ClaimVerdict::Drop;
            }
            if self.unconfirmed.len() >= self.limit {
                // Later claims about the removed node are still verified.
                self.unconfirmed.pop_first();
            }
            self.unconfirmed.insert(claimed.id);
            return ClaimVerdict::Accept;
        };
        let is_later_generation = claimed.generation > known.id().generation;
        let declares_dead = claimed.generation == known.id().generation
            && claim.state() == State::Down
            && known.state() != State::Down;
        if !is_later_generation && !declares_dead {
            return ClaimVerdict::Accept;
        }
        if self.pending.contains_key(&claimed.id) {
            return ClaimVerdict::Drop;
        }
        self.pending.insert(claimed.id, claim.clone());
        ClaimVerdict::Verify
    }

    /// Completes the verification of a claim about this generation of a node. Returns the claim if
    /// it was true.
    pub(super) fn complete_verification(
        &mut self,
        claimed: &Member,
        is_confirmed: bool,
    ) -> Option<MemberClaim> {
        let pending = self.pending.get(&claimed.id)?;
        if pending.id().generation != claimed.generation {
            return None;
        }
        let claim = self.pending.remove(&claimed.id).filter(|_| is_confirmed);
        if claim.is_some() {
            self.unconfirmed.remove(&claimed.id);
        }
        claim
    }

    /// Records direct contact with a node. Returns whether it was previously known only through
    /// other members.
    pub(super) fn confirm(&mut self, node: &NodeId) -> bool {
        self.unconfirmed.remove(node)
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.unconfirmed.remove(node);
    }

    /// Rate-limits generation changes caused by claims that this node is dead. If it returns true,
    /// the caller must start a new generation.
    pub(super) fn try_acquire_renewal(&mut self, now: Instant) -> bool {
        let is_allowed =
            self.renewed_at.is_none_or(|at| now.saturating_duration_since(at) >= RENEWAL_INTERVAL);
        if is_allowed {
            self.renewed_at = Some(now);
        }
        is_allowed
    }
}

impl<'p> Packet<'p> {
    /// Returns the packet's claimed sender.
    pub(crate) fn sender(packet: &[u8]) -> Option<NodeId> {
        let header: Header<Member> = PostcardCodec.decode_header(packet).ok()?;
        Some(header.src.id)
    }

    /// Encodes a packet that foca has no function to send. The sender's incarnation is the lowest,
    /// which overrides nothing.
    pub(super) fn compose(
        src: Member,
        dst: Member,
        message: Message<Member>,
        claims: Vec<MemberClaim>,
    ) -> Vec<u8> {
        let header = Header { src, src_incarnation: 0, dst, message: message.clone() };
        // Encoding into memory does not fail for any value of this type.
        let header = &postcard::to_vec(&header).unwrap_or_default();
        Packet {
            header,
            from: src,
            declared_dead: None,
            message,
            has_claim_count: true,
            claims,
            custom_broadcasts: &[],
        }
        .write(false)
    }

    /// Rewrites the destination, if the packet is not specific to its recipient: gossip, or a
    /// request for the member list.
    pub(crate) fn redirected(packet: &[u8], to: Member) -> Option<Vec<u8>> {
        let mut rest = packet;
        let header: Header<Member> = PostcardCodec.decode_header(&mut rest).ok()?;
        if !matches!(header.message, Message::Gossip | Message::Announce) {
            return None;
        }
        let mut packet = postcard::to_vec(&Header { dst: to, ..header }).ok()?;
        packet.extend(rest);
        (packet.len() < limits::MAX_DATAGRAM_BYTES).then_some(packet)
    }

    /// Rewrites the destination of a packet for an earlier generation of this node, which foca would
    /// discard with its updates. A death notice applies only to the generation that it names.
    pub(super) fn for_current_generation(packet: &[u8], me: Member) -> Option<Vec<u8>> {
        let mut rest = packet;
        let header: Header<Member> = PostcardCodec.decode_header(&mut rest).ok()?;
        let is_outdated = header.dst.id == me.id && header.dst.generation < me.generation;
        if !is_outdated || header.message == Message::TurnUndead {
            return None;
        }
        let mut packet = postcard::to_vec(&Header { dst: me, ..header }).ok()?;
        packet.extend(rest);
        Some(packet)
    }

    /// Returns the updates piggybacked on a ping as a gossip packet, if there are any.
    pub(super) fn ping_to_gossip(packet: &[u8]) -> Option<Vec<u8>> {
        let mut rest = packet;
        let header: Header<Member> = PostcardCodec.decode_header(&mut rest).ok()?;
        let is_empty = rest.iter().all(|byte| *byte == 0);
        if is_empty || !matches!(header.message, Message::Ping(_)) {
            return None;
        }
        let mut packet = postcard::to_vec(&Header { message: Message::Gossip, ..header }).ok()?;
        packet.extend(rest);
        Some(packet)
    }

    /// Returns the purpose of a packet, for statistics.
    #[cfg(test)]
    pub(crate) fn purpose(packet: &[u8]) -> &'static str {
        let header: Option<Header<Member>> = PostcardCodec.decode_header(packet).ok();
        match header.map(|header| header.message) {
            Some(Message::Ping(_)) => "probe",
            Some(Message::Ack(_)) => "ack",
            Some(Message::PingReq { .. }) => "indirect probe request",
            Some(Message::IndirectPing { .. }) => "indirect probe",
            Some(Message::IndirectAck { .. }) => "indirect ack",
            Some(Message::ForwardedAck { .. }) => "forwarded ack",
            Some(Message::Announce) => "member list request",
            Some(Message::Feed) => "member list",
            Some(Message::Gossip | Message::Broadcast) => "gossip",
            Some(Message::TurnUndead) => "death notice",
            None => "none",
        }
    }

    /// Decodes a packet. Returns `None` if it is malformed.
    pub(super) fn read(packet: &'p [u8]) -> Option<Self> {
        let mut rest = packet;
        let header: Header<Member> = PostcardCodec.decode_header(&mut rest).ok()?;
        let header_len = packet.len() - rest.len();
        let mut claims = Vec::new();
        let has_claim_count = header.message != Message::Broadcast && rest.len() >= 2;
        if has_claim_count && let Some((count, mut members)) = rest.split_first_chunk() {
            for _ in 0..u16::from_be_bytes(*count) {
                claims.push(PostcardCodec.decode_member(&mut members).ok()?);
            }
            rest = members;
        }
        let declared_dead = (header.message == Message::TurnUndead).then_some(header.dst);
        Some(Self {
            header: packet.get(..header_len)?,
            from: header.src,
            declared_dead,
            message: header.message,
            has_claim_count,
            claims,
            custom_broadcasts: rest,
        })
    }

    /// Encodes the packet, with or without the custom broadcasts that follow the claims.
    pub(super) fn write(&self, with_broadcasts: bool) -> Vec<u8> {
        let mut packet = self.header.to_vec();
        if self.has_claim_count {
            packet.extend(u16::try_from(self.claims.len()).unwrap_or(0).to_be_bytes());
        }
        for claim in &self.claims {
            // Encoding into memory does not fail for any value of this type.
            packet.extend(postcard::to_vec(claim).unwrap_or_default());
        }
        if with_broadcasts {
            packet.extend(self.custom_broadcasts);
        }
        packet
    }
}

/// A custom broadcast in membership packets: the directory record of a node has a new version.
/// Packets are small, so nodes without that version pull the record separately.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct RecordVersionHint {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) version: u64,
}

impl RecordVersionHint {
    /// Encodes the hint in at most 52 bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(self).unwrap_or_default()
    }
}

impl Invalidates for RecordVersionHint {
    fn invalidates(&self, other: &Self) -> bool {
        self.node == other.node
            && (self.incarnation, self.version) >= (other.incarnation, other.version)
    }
}

/// Shared with the state machine, because foca gives no access to its broadcast handler.
pub(super) type HintInbox = Arc<Mutex<Hints>>;

#[derive(Debug, Default)]
pub(super) struct Hints {
    /// The hints for the driver, each with the peer that forwarded it.
    pub(super) queued: Vec<(RecordVersionHint, Option<Member>)>,
    /// The last version that was forwarded for each node.
    pub(super) newest: BTreeMap<NodeId, (u64, u64)>,
}

/// Forwards each hint once, and stores it for the driver.
#[derive(Debug)]
pub(super) struct HintForwarder {
    inbox: HintInbox,
    limit: usize,
}

impl HintForwarder {
    pub(super) fn new(limit: usize) -> (Self, HintInbox) {
        let inbox = HintInbox::default();
        (Self { inbox: inbox.clone(), limit }, inbox)
    }
}

impl BroadcastHandler<Member> for HintForwarder {
    type Error = CodecError;
    type Key = RecordVersionHint;

    fn receive_item(
        &mut self,
        data: &[u8],
        sender: Option<&Member>,
    ) -> Result<Option<RecordVersionHint>, CodecError> {
        let hint: RecordVersionHint =
            postcard::from_bytes(data).map_err(|_| CodecError::Malformed)?;
        let version = (hint.incarnation, hint.version);
        let Hints { queued, newest } = &mut *self.inbox.lock();
        let known = newest.get(&hint.node);
        if known.is_some_and(|known| *known >= version) {
            return Ok(None);
        }
        if known.is_none() && newest.len() >= self.limit {
            // Evicting the lowest id at worst makes an old hint circulate once more.
            newest.pop_first();
        }
        newest.insert(hint.node, version);
        queued.push((hint, sender.copied()));
        Ok(Some(hint))
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use proptest::prelude::*;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "the only way to create an `Instant`")]
    fn origin() -> Instant {
        Instant::now()
    }

    fn member_with_generation(n: u8, generation: u64) -> Member {
        let addr = SocketAddr::from(([10, 0, 0, n], 1));
        Member { id: NodeId::from_bytes([n; 32]), addr, generation }
    }

    /// Returns the verdict of node 9 (generation 5) on node 1's claim about node `n`. Node 9 knows
    /// that node 2 is alive in generation 5.
    fn verdict_for(n: u8, generation: u64, incarnation: u16, state: State) -> ClaimVerdict {
        let known = MemberClaim::alive(member_with_generation(2, 5));
        let known = (n == 2).then_some(&known);
        let claim = MemberClaim::new(member_with_generation(n, generation), incarnation, state);
        let from = Some(member_with_generation(1, 1).id);
        ClaimFilter::new(8).evaluate(
            &claim,
            from,
            &member_with_generation(9, 5),
            known,
            1,
            origin(),
        )
    }

    #[test]
    fn claims_of_death_or_a_new_generation_of_a_known_node_are_verified() {
        use ClaimVerdict::{Accept, Drop, Verify};
        use State::{Alive, Down, Suspect};
        for (generation, incarnation, state, verdict) in [
            (5, 0, Alive, Accept),
            (5, 7, Suspect, Accept),
            (5, MAX_INCARNATION, Suspect, Drop),
            (5, u16::MAX, Alive, Drop),
            (5, 0, Down, Verify),
            (5, u16::MAX, Down, Verify),
            (6, 0, Alive, Verify),
            (u64::MAX, 0, Down, Verify),
            (4, 0, Down, Accept),
        ] {
            assert_eq!(
                verdict_for(2, generation, incarnation, state),
                verdict,
                "{generation} {state:?}"
            );
            // All of these claims are accepted if they are about the sender, and most of them if
            // they are about an unknown node.
            assert_eq!(verdict_for(1, generation, incarnation, state), Accept);
            let unknown = if verdict == Drop { Drop } else { Accept };
            assert_eq!(verdict_for(3, generation, incarnation, state), unknown);
        }
        for state in [Alive, Suspect, Down] {
            assert_eq!(verdict_for(9, 6, 0, state), Drop, "only this node decides its generation");
            assert_eq!(verdict_for(9, 5, 0, state), Accept);
        }
        assert_eq!(verdict_for(9, 5, u16::MAX, Suspect), Drop);
    }

    #[test]
    fn only_one_claim_about_a_node_is_verified_at_a_time() {
        let mut filter = ClaimFilter::new(8);
        let (me, known) =
            (member_with_generation(9, 5), MemberClaim::alive(member_with_generation(2, 5)));
        let evaluate = |filter: &mut ClaimFilter, generation| {
            let claim = MemberClaim::down(member_with_generation(2, generation));
            filter.evaluate(&claim, None, &me, Some(&known), 1, origin())
        };
        assert_eq!(evaluate(&mut filter, 5), ClaimVerdict::Verify);
        assert_eq!(evaluate(&mut filter, 6), ClaimVerdict::Drop);
        assert_eq!(filter.complete_verification(&member_with_generation(2, 5), false), None);
        assert_eq!(evaluate(&mut filter, 6), ClaimVerdict::Verify);
        assert_eq!(
            filter.complete_verification(&member_with_generation(2, 5), true),
            None,
            "a different generation is pending"
        );
        assert_eq!(
            filter.complete_verification(&member_with_generation(2, 6), true),
            Some(MemberClaim::down(member_with_generation(2, 6)))
        );
        assert_eq!(filter.complete_verification(&member_with_generation(2, 6), true), None);
    }

    #[test]
    fn own_generation_renewals_and_unknown_nodes_are_limited() {
        let now = origin();
        let mut filter = ClaimFilter::new(2);
        assert!(filter.try_acquire_renewal(now) && !filter.try_acquire_renewal(now));
        assert!(filter.try_acquire_renewal(now + RENEWAL_INTERVAL));
        for n in 20..30 {
            let claim = MemberClaim::alive(member_with_generation(n, 1));
            let mut evaluate = |nodes| {
                filter.evaluate(&claim, None, &member_with_generation(9, 5), None, nodes, now)
            };
            assert_eq!((evaluate(1), evaluate(2)), (ClaimVerdict::Accept, ClaimVerdict::Drop));
        }
        assert_eq!(filter.unconfirmed.len(), 2);
        let last = member_with_generation(29, 0).id;
        assert!(filter.confirm(&last) && !filter.confirm(&last));
    }

    fn packets() -> impl Strategy<Value = Vec<u8>> {
        let state = prop::sample::select(vec![State::Alive, State::Suspect, State::Down]);
        let claim = (any::<u8>(), any::<u64>(), any::<u16>(), state);
        let claim = claim.prop_map(|(n, generation, incarnation, state)| {
            postcard::to_vec(&MemberClaim::new(
                member_with_generation(n, generation),
                incarnation,
                state,
            ))
            .unwrap()
        });
        let claims = prop::collection::vec(claim, 0..10);
        let custom_broadcasts = prop::collection::vec(any::<u8>(), 0..60);
        let message = prop::sample::select(vec![Message::Gossip, Message::Ping(3), Message::Feed]);
        (message, claims, custom_broadcasts).prop_map(|(message, claims, custom_broadcasts)| {
            let (src, dst) = (member_with_generation(1, 1), member_with_generation(9, 5));
            let header = Header { src, src_incarnation: 3, dst, message };
            let mut packet = postcard::to_vec(&header).unwrap();
            packet.extend((claims.len() as u16).to_be_bytes());
            packet.extend(claims.concat());
            packet.extend(custom_broadcasts);
            packet
        })
    }

    proptest! {
        #[test]
        fn packet_round_trips(packet in packets()) {
            let read = Packet::read(&packet).unwrap();
            prop_assert_eq!(read.write(true), &packet[..]);
            let without = &packet[..packet.len() - read.custom_broadcasts.len()];
            prop_assert_eq!(read.write(false), without);
            prop_assert_eq!(Packet::sender(&packet), Some(member_with_generation(1, 1).id));
            let to = member_with_generation(4, 1);
            if let Some(other) = Packet::redirected(&packet, to) {
                let header: Header<Member> = PostcardCodec.decode_header(&other[..]).unwrap();
                prop_assert_eq!((header.src, header.dst), (member_with_generation(1, 1), to));
                prop_assert_eq!(&header.message, &Message::Gossip);
                prop_assert!(other.ends_with(&packet[packet.len() - read.custom_broadcasts.len()..]));
                let claims = Packet::read(&other).unwrap().claims;
                prop_assert_eq!(claims, read.claims);
            }
        }

        #[test]
        fn packet_decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Some(read) = Packet::read(&bytes) {
                prop_assert!(read.write(true).len() >= read.custom_broadcasts.len());
            }
        }
    }

    #[test]
    fn hint_is_forwarded_once_per_version() {
        let (mut hints, inbox) = HintForwarder::new(2);
        let node = NodeId::from_bytes([1; 32]);
        let hint = |version| RecordVersionHint { node, incarnation: 5, version };
        assert_eq!(hints.receive_item(&hint(2).encode(), None).unwrap(), Some(hint(2)));
        assert_eq!(hints.receive_item(&hint(2).encode(), None).unwrap(), None);
        assert_eq!(hints.receive_item(&hint(1).encode(), None).unwrap(), None);
        assert_eq!(inbox.lock().queued.len(), 1);
        for other in 2..9 {
            let node = NodeId::from_bytes([other; 32]);
            let hint = RecordVersionHint { node, incarnation: 1, version: 1 };
            assert_eq!(hints.receive_item(&hint.encode(), None).unwrap(), Some(hint));
        }
        assert_eq!(inbox.lock().newest.len(), 2);
        assert!(hints.receive_item(&[9; 5], None).is_err());
    }
}
