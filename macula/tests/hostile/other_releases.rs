//! Peers of other releases: a later one, which sends more than this node knows, and one whose wire
//! version is too old.

use std::time::Duration;

use macula::IncidentCause;
use macula::directory::NodeStatus;
use quinn::ConnectionError;
use tokio::time::{sleep, timeout};

use crate::fixture::{COOKIE, ECHO, PATIENCE, REALM, Victim};
use crate::frames::{RECORD, REPLY, expect_open, long_request};
use crate::raw_client::{FrameStream, RawPeer, hello, tag};

const FLEET: u8 = 32;

async fn hello_with_version(peer: &RawPeer, cookie: &[u8], version: u16) -> FrameStream {
    let mut frame = hello(REALM, &peer.proof(1, cookie));
    frame[8..10].copy_from_slice(&version.to_le_bytes());
    let mut lane = peer.open().await;
    lane.send_frame(&frame).await;
    lane
}

/// A signed record whose known field 5, `is_provisional`, stands between two unknown ones.
fn record_with_unknown_fields(peer: &RawPeer) -> Vec<u8> {
    let fields: &[(u32, &[u8])] = &[(900, b"a label"), (5, &[1]), (u32::MAX, &[0xff; 300])];
    let (tags, addrs, services): (&[&str], _, &[()]) = (&["gpu"], &[peer.addr][..], &[]);
    let head = (peer.key.id(), 1_u64, 1_u64, "later", tags, addrs, NodeStatus::Serving);
    let bytes = postcard::to_vec(&(head, services, None::<()>, fields)).unwrap();

    let signed = [&b"macula directory record v3"[..], &tag(REALM), &bytes].concat();
    [&[RECORD][..], &bytes, &peer.key.sign(&signed)].concat()
}

#[tokio::test(start_paused = true)]
async fn later_release_joins_with_unknown_fields_and_message_kinds() {
    let victim = Victim::new().await;
    let later = RawPeer::connect(&victim, 10).await;
    let mut lane = hello_with_version(&later, COOKIE, 70).await;
    assert_eq!(lane.frame().await.unwrap()[..2], [9, 0], "the lower version is spoken");

    let fields: &[(u32, &[u8])] = &[(77, &[1; 2000])];
    lane.send_frame(&postcard::to_vec(&(later.member_identity(), fields)).unwrap()).await;
    for kind in [0].into_iter().chain(35..=255) {
        lane.send_frame(&[kind, 1, 2, 3]).await;
    }
    lane.send_frame(&[FLEET, 99, 1, 2, 3]).await;
    later.connection.send_datagram(vec![200; 64].into()).unwrap();
    lane.send_frame(&record_with_unknown_fields(&later)).await;
    expect_open(&mut lane).await;

    lane.send_frame(&long_request(2, ECHO)).await;
    let reply = lane.frame_of(REPLY).await;
    assert_eq!((reply[1], reply[4]), (2, 0), "the call succeeds");

    // The other node gets the record from the victim, and its signature covers the unknown fields.
    let is_forwarded = async {
        while victim.honest.record(&later.key.id()).is_none() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, is_forwarded).await.unwrap();
    for mesh in [&victim.mesh, &victim.honest] {
        let record = mesh.record(&later.key.id()).unwrap();
        assert!(record.name == "later" && record.optional.is_provisional, "{record:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn too_old_dialler_is_told_why_only_after_its_proof() {
    let victim = Victim::new().await;
    let stranger = RawPeer::connect(&victim, 9).await;
    let _lane = hello_with_version(&stranger, b"another secret", 8).await;
    assert_eq!(stranger.closed().await, 1);

    let old = RawPeer::connect(&victim, 10).await;
    let _lane = hello_with_version(&old, COOKIE, 8).await;
    let closed = timeout(PATIENCE, old.connection.closed()).await.unwrap();
    let ConnectionError::ApplicationClosed(close) = closed else { panic!("{closed:?}") };
    let told = String::from_utf8_lossy(&close.reason);
    assert_eq!(close.error_code.into_inner(), 4);
    assert!(told.starts_with("unsupported wire version 8") && told.contains("upgrade"), "{told}");

    let logged = victim.refusal(old.addr).await;
    assert!(logged.starts_with("peer speaks wire version 8") && logged.contains("upgrade"));
    let mut causes = victim.mesh.incidents().into_iter().map(|incident| incident.cause);
    assert!(causes.any(|cause| cause == Some(IncidentCause::IncompatibleVersion)));
    victim.expect_healthy(0).await;
}
