//! Signed records that are replayed when stale or in the wrong context.

use std::time::Duration;

use macula::directory::NodeRecord;
use tokio::time::sleep;

use crate::fixture::{REALM, Victim};
use crate::members::{expect_open, sealed};
use crate::raw_client::RawPeer;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn replayed_record_neither_replaces_a_newer_one_nor_revives_a_node_that_left() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let (other, mut farewell) = RawPeer::member(&victim, 20).await;
    let key = other.key.clone();
    let mut known = NodeRecord::clone(&victim.mesh.record(&victim.honest.id()).unwrap());
    known.node = key.id();
    let with = |version, name: &str| {
        let mut record = known.clone();
        (record.version, record.name) = (version, name.into());
        record
    };
    let named = || victim.mesh.record(&key.id()).map(|record| record.name.clone());

    // The newest record of a node wins, whichever peer sends it and however often.
    lane.send_frame(&sealed(&with(9, "newer"), &key, REALM)).await;
    expect_open(&mut lane).await;
    assert_eq!(named().as_deref(), Some("newer"));
    for (version, name) in [(1, "first"), (8, "older"), (9, "another of the same version")] {
        lane.send_frame(&sealed(&with(version, name), &key, REALM)).await;
    }
    lane.send_frame(&sealed(&with(99, "elsewhere"), &key, "another realm")).await;
    lane.send_frame(&sealed(&with(99, "forged"), &rude.key, REALM)).await;
    // A record signed with the right key, but for another purpose.
    let bytes = postcard::to_vec(&with(99, "another purpose")).unwrap();
    lane.send_frame(&[&[6][..], &bytes, &key.sign(&bytes)].concat()).await;
    expect_open(&mut lane).await;
    assert_eq!(named().as_deref(), Some("newer"));

    // The node leaves; none of its earlier records brings it back.
    let last = with(9, "newer");
    farewell.send_frame(&[11]).await;
    sleep(SECOND).await;
    lane.send_frame(&sealed(&last, &key, REALM)).await;
    expect_open(&mut lane).await;
    assert!(victim.mesh.view().node(&key.id()).is_none(), "a node that left serves nothing");
    // The first peer answers no probes and is dead by then, so another one connects.
    sleep(40 * SECOND).await;
    assert!(victim.mesh.record(&key.id()).is_none(), "the record is removed");
    let (_rude, mut lane) = RawPeer::member(&victim, 11).await;
    lane.send_frame(&sealed(&last, &key, REALM)).await;
    expect_open(&mut lane).await;
    assert!(victim.mesh.record(&key.id()).is_none(), "a replay does not restore the record");
    victim.expect_healthy(0).await;
}
