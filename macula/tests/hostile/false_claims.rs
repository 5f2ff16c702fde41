//! Members that send false claims about other nodes. A claim about a third node never overrides
//! what that node sends itself.

use std::time::Duration;

use macula::MemberEvent;
use macula::identity::{NodeId, SecretKey};
use tokio::sync::broadcast::Receiver;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{PATIENCE, Victim, address, member};
use crate::gossip::{Claim, Kind, MemberIdentity, State, packet, table};
use crate::raw_client::{FrameStream, RawPeer};

const SECOND: Duration = Duration::from_secs(1);
const PULL: u8 = 9;
const RECORD: u8 = 6;

/// A lying member. It answers no probes, so it stays a member for about five seconds.
struct Liar {
    victim: Victim,
    rude: RawPeer,
    lane: FrameStream,
    /// The member events of the victim.
    events: Receiver<MemberEvent>,
}

impl Liar {
    async fn new() -> Self {
        let victim = Victim::new().await;
        let (rude, lane) = RawPeer::member(&victim, 10).await;
        sleep(SECOND / 2).await;
        let events = victim.mesh.watch_members();
        Self { victim, rude, lane, events }
    }

    /// Returns the identities of the victim and of the honest node, as members know them.
    async fn identities(&mut self) -> (MemberIdentity, MemberIdentity) {
        let (mesh, honest) = (&self.victim.mesh, &self.victim.honest);
        let of = async |lane: &mut FrameStream, id: NodeId| {
            lane.send_frame(&[&[PULL][..], id.as_bytes()].concat()).await;
            loop {
                let frame = lane.frame_of(RECORD).await;
                if frame[1..33] == *id.as_bytes() {
                    return postcard::take_from_bytes::<u64>(&frame[33..]).unwrap().0;
                }
            }
        };
        let first = MemberIdentity(mesh.id(), mesh.addr(), of(&mut self.lane, mesh.id()).await);
        (first, MemberIdentity(honest.id(), honest.addr(), of(&mut self.lane, honest.id()).await))
    }

    /// Sends the claims in a packet and in a member table.
    async fn claim(&mut self, to: MemberIdentity, claims: &[Claim]) {
        self.rude.gossip(packet((self.rude.member_identity(), to), Kind::Gossip, claims, &[]));
        self.lane.send_frame(&table(claims)).await;
    }

    /// Returns how many times the victim has marked the honest node as down so far.
    fn losses(&mut self) -> usize {
        let honest = MemberEvent::Down(self.victim.honest.id());
        std::iter::from_fn(|| self.events.try_recv().ok()).filter(|event| *event == honest).count()
    }

    /// Checks that both nodes know each other and that calls between them work.
    async fn expect_both_healthy(&self) {
        let sees = |mesh: &macula::Mesh, id| mesh.view().node(&id).is_some();
        let (mesh, honest) = (&self.victim.mesh, &self.victim.honest);
        let wait = async {
            while !sees(mesh, honest.id()) || !sees(honest, mesh.id()) {
                sleep(SECOND / 100).await;
            }
        };
        timeout(PATIENCE, wait).await.expect("the nodes no longer know each other");
        self.victim.expect_healthy(0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_answers_probes_is_not_declared_dead_by_others() {
    let mut liar = Liar::new().await;
    let (victim, honest) = liar.identities().await;
    for _ in 0..30 {
        liar.claim(victim, &[(honest, 0, State::Down)]).await;
        liar.claim(victim, &[(honest, u16::MAX, State::Down)]).await;
        sleep(SECOND / 10).await;
    }
    sleep(SECOND).await;
    assert_eq!(liar.losses(), 0, "the victim verifies the claim with the honest node");
    liar.expect_both_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn generation_without_a_signed_record_is_ignored() {
    let mut liar = Liar::new().await;
    let (victim, honest) = liar.identities().await;
    let elsewhere = address(99);
    for state in [State::Alive, State::Suspect, State::Down] {
        for generation in [honest.2 + 1, honest.2 + 1000, u64::MAX - 1, u64::MAX] {
            for addr in [honest.1, elsewhere] {
                liar.claim(victim, &[(MemberIdentity(honest.0, addr, generation), 0, state)]).await;
            }
            sleep(SECOND / 10).await;
        }
    }
    sleep(2 * SECOND).await;
    assert_eq!(liar.losses(), 0);
    let view = liar.victim.mesh.view();
    assert_eq!(view.node(&honest.0).unwrap().addr, honest.1, "a forged address is ignored too");
    liar.expect_both_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn node_keeps_its_generation_when_a_member_sends_false_claims_about_it() {
    let mut liar = Liar::new().await;
    let (victim, _) = liar.identities().await;
    for state in [State::Alive, State::Suspect, State::Down] {
        for generation in [victim.2 + 1, u64::MAX] {
            let member_identity = MemberIdentity(victim.0, victim.1, generation);
            liar.claim(victim, &[(member_identity, 0, state), (member_identity, u16::MAX, state)])
                .await;
        }
        liar.claim(victim, &[(victim, u16::MAX, State::Suspect)]).await;
    }
    sleep(3 * SECOND).await;
    assert_eq!(liar.losses(), 0);
    assert_eq!(liar.identities().await.0, victim, "the victim keeps its identity");
    liar.expect_both_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_is_declared_dead_renews_its_generation_at_most_once_a_second() {
    let mut liar = Liar::new().await;
    let (mut victim, _) = liar.identities().await;
    let first = victim.2;
    let began = Instant::now();
    while began.elapsed() < 3 * SECOND {
        victim = liar.identities().await.0;
        liar.rude.gossip(packet((liar.rude.member_identity(), victim), Kind::TurnUndead, &[], &[]));
        liar.claim(victim, &[(victim, 0, State::Down)]).await;
        sleep(SECOND / 50).await;
    }
    let (victim, _) = liar.identities().await;
    let generations = victim.2 - first;
    assert!((1..=4).contains(&generations), "{generations} generations in three seconds");
    // The honest node is never marked as down in the meantime.
    liar.expect_both_healthy().await;
    assert_eq!(liar.losses(), 0);
}

#[tokio::test(start_paused = true)]
async fn packet_with_a_false_sender_is_ignored() {
    let mut liar = Liar::new().await;
    let (victim, honest) = liar.identities().await;
    let last = MemberIdentity(honest.0, address(99), u64::MAX);
    for from in [honest, last] {
        // This is the claim that a node sends about itself when it leaves.
        liar.rude.gossip(packet((from, victim), Kind::Gossip, &[(from, 0, State::Down)], &[]));
        liar.rude.gossip(packet((from, victim), Kind::Ping(1), &[], &[]));
        liar.rude.gossip(packet((from, victim), Kind::TurnUndead, &[], &[]));
    }
    sleep(2 * SECOND).await;
    assert_eq!(liar.losses(), 0);
    assert_eq!(liar.victim.mesh.view().node(&honest.0).unwrap().addr, honest.1);
    liar.expect_both_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn node_corrects_false_claims_from_before_it_joined() {
    let mut liar = Liar::new().await;
    let (victim, _) = liar.identities().await;
    let keys: Vec<_> = (0..3).map(|_| SecretKey::generate()).collect();
    let states = [State::Alive, State::Suspect, State::Down];
    let claims: Vec<_> = (keys.iter().zip(states))
        .map(|(key, state)| (MemberIdentity(key.id(), address(99), u64::MAX), u16::MAX >> 2, state))
        .collect();
    liar.claim(victim, &claims).await;
    sleep(SECOND / 2).await;
    for (host, key) in (30..).zip(keys) {
        let late = member(&liar.victim.network, "late", host).identity(key);
        let late = late.seed(liar.victim.mesh.addr().to_string()).start().await.unwrap();
        let seen = async {
            loop {
                let addr = liar.victim.mesh.view().node(&late.id()).map(|node| node.addr);
                if addr == Some(late.addr()) {
                    return;
                }
                sleep(SECOND / 100).await;
            }
        };
        timeout(2 * SECOND, seen).await.expect("the victim still accepts the false claim");
    }
    liar.expect_both_healthy().await;
}

#[tokio::test(start_paused = true)]
async fn invented_members_do_not_displace_real_ones() {
    let mut liar = Liar::new().await;
    let (victim, honest) = liar.identities().await;
    let invented = |n: u32| {
        let mut id = [7; 32];
        id[..4].copy_from_slice(&n.to_be_bytes());
        (MemberIdentity(NodeId::from_bytes(id), address(99), 1), 0, State::Down)
    };
    for batch in 0..400 {
        let claims: Vec<_> = (0..14).map(|n| invented(batch * 14 + n)).collect();
        let hints: Vec<_> = claims.iter().map(|claim| (claim.0.0, 1, 1)).collect();
        liar.claim(victim, &claims).await;
        for hints in hints.chunks(7) {
            let kind = Kind::Broadcast;
            let mut packet = packet((liar.rude.member_identity(), victim), kind, &[], hints);
            let header = packet.len()
                - hints.iter().map(|hint| postcard::to_vec(hint).unwrap().len() + 2).sum::<usize>();
            // A broadcast has no claims, so remove the claim count.
            packet.drain(header - 2..header);
            liar.rude.gossip(packet);
        }
        if batch % 20 == 0 {
            sleep(SECOND / 10).await;
        }
    }
    sleep(3 * SECOND).await;
    assert_eq!(liar.losses(), 0);
    assert!(liar.victim.mesh.view().node(&honest.0).is_some());
    liar.expect_both_healthy().await;
}

/// The defences do not block true claims.
#[tokio::test(start_paused = true)]
async fn departure_and_restart_of_a_node_are_accepted_within_two_seconds() {
    let mut liar = Liar::new().await;
    let key = SecretKey::generate();
    let start = async |host: u8, victim: &Victim| {
        let builder = member(&victim.network, "third", host).identity(key.clone());
        builder.seed(victim.honest.addr().to_string()).start().await.unwrap()
    };
    let sees = async |victim: &Victim, addr| {
        let wait = async {
            while victim.mesh.view().node(&key.id()).map(|node| node.addr) != addr {
                sleep(SECOND / 100).await;
            }
        };
        timeout(PATIENCE, wait).await.expect("the victim did not receive the update");
    };
    let third = start(40, &liar.victim).await;
    sees(&liar.victim, Some(third.addr())).await;
    third.shutdown(SECOND).await;
    let began = Instant::now();
    sees(&liar.victim, None).await;
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
    // Generations use the system clock, which the paused clock of the test does not advance.
    std::thread::sleep(Duration::from_millis(2));
    let again = start(41, &liar.victim).await;
    let began = Instant::now();
    sees(&liar.victim, Some(again.addr())).await;
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
    liar.losses();
    liar.expect_both_healthy().await;
}
