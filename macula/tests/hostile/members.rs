//! Peers that know the cluster secret but otherwise violate the protocol.

use std::time::Duration;

use macula::directory::NodeRecord;
use macula::identity::SecretKey;
use macula::rpc::{DeadlineBudget, Headers, Phase, Request, RpcError};
use tokio::time::{Instant, sleep};

use crate::fixture::{ECHO, HANG, KEY, REALM, Victim};
pub(crate) use crate::frames::*;
use crate::raw_client::{RawPeer, tag};

/// The close code for protocol violations.
const VIOLATION: u64 = 2;

#[tokio::test(start_paused = true)]
async fn invalid_frames_close_the_connection() {
    let victim = Victim::new().await;
    let overlong = [&[REPLY][..], &[0xff; 11]].concat();
    let mut too_often = request(1, ECHO, KEY, 9, b"");
    too_often.pop();
    too_often.extend_from_slice(&[0xff, 0xff, 0xff, 0xff, 0x1f]);
    // A request that is truncated after announcing headers.
    let headers = |block: &[u8]| {
        let plain = request(1, ECHO, KEY, 9, b"");
        [&[14][..], &plain[1..], &[block.len() as u8], block].concat()
    };
    let frames: &[&[u8]] = &[
        b"",
        &[13, 1, 2, 3],
        &[14],
        &[16],
        &headers(&[]),
        &headers(&[1, 1, 0, b'K', b'v']),
        &headers(&[0, 0, 0]),
        // A truncated field, and a repeated one.
        &headers(&[0, 2, 0, 1, 5]),
        &headers(&[0, 4, 0, 1, 0, 1, 0]),
        &[EXTEND, 1],
        &[EXTEND, 1, 2, 3],
        &too_often,
        &[REQUEST],
        &[REQUEST, 0x80],
        &request(1, ECHO, KEY, 9, b"")[..17],
        &[REPLY, 1, 0, 0],
        &overlong,
        &[PING, 1, 1],
        &[PULL, 1, 2, 3],
    ];
    for (host, frame) in (10..).zip(frames) {
        let (rude, mut lane) = RawPeer::member(&victim, host).await;
        expect_open(&mut lane).await;
        lane.send_frame(frame).await;
        assert_eq!(rude.closed().await, VIOLATION, "{frame:?}");
    }
    victim.expect_healthy(0).await;
}

/// Too many, too long or invalid headers in a reply close the connection before they are processed.
/// Headers within the limits are harmless, even if no call is waiting for the reply.
#[tokio::test(start_paused = true)]
async fn reply_with_invalid_or_excessive_headers_closes_the_connection() {
    let victim = Victim::new().await;
    let reply = |block: &[u8]| {
        let length = [block.len() as u8 & 0x7f | 0x80, (block.len() >> 7) as u8];
        [&[15, 9, 0, 0, 0][..], &length, block, b"it"].concat()
    };
    let some = |count: u8, value: usize| {
        let one = |n: u8| {
            let head = [2, (value & 0x7f) as u8, (value >> 7) as u8, b'a' + n / 26, b'a' + n % 26];
            [&head[..], &vec![b'v'; value]].concat()
        };
        (0..count).flat_map(one).collect::<Vec<_>>()
    };
    let wrong = [some(33, 0), some(3, 8000), some(1, 8193), b"\x01\x01\0Kv".to_vec(), vec![1, 9]];
    for (host, block) in (10..).zip(&wrong) {
        let (rude, mut lane) = RawPeer::member(&victim, host).await;
        expect_open(&mut lane).await;
        lane.send_frame(&reply(block)).await;
        assert_eq!(rude.closed().await, VIOLATION, "{} bytes", block.len());
    }
    let (_rude, mut lane) = RawPeer::member(&victim, 30).await;
    for block in [some(32, 0), some(32, 500), some(1, 8192)] {
        lane.send_frame(&reply(&block)).await;
        expect_open(&mut lane).await;
    }
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn reply_with_an_unknown_status_fails_only_its_call() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    let (mesh, id) = (victim.mesh.clone(), rude.key.id());
    let term = DeadlineBudget::fixed(Instant::now() + Duration::from_secs(5));
    let request = Request::new(ECHO, KEY, b"".as_slice().into(), term);
    let call = tokio::spawn(async move { mesh.call_to(id, request).await });

    let number = lane.frame_of(REQUEST).await[1];
    lane.send_frame(&[REPLY, number, 0, 0, 99, 1, 2, 3]).await;
    let why = "the node replied with the unknown status 99".to_owned();
    assert_eq!(call.await.unwrap().result, Err(RpcError::OutcomeUnknown(why)));
    expect_open(&mut lane).await;
}

#[tokio::test(start_paused = true)]
async fn random_bytes_do_no_harm_inside_and_outside_of_frames() {
    let victim = Victim::new().await;
    for seed in 0..24_u8 {
        let (rude, mut lane) = RawPeer::member(&victim, 10 + seed).await;
        for round in 0..64 {
            let content = noise(u32::from(seed) << 8 | round, usize::from(seed) * 7 + 1);
            match seed % 2 {
                0 => lane.send_frame(&content).await,
                _ => drop(lane.send.write_all(&content).await),
            }
        }
        if seed % 2 == 1 {
            assert_eq!(rude.closed().await, VIOLATION, "{seed}");
        }
    }
    sleep(Duration::from_secs(1)).await;
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn oversized_frame_closes_the_connection_unless_it_is_a_long_request() {
    let victim = Victim::new().await;
    for (host, length) in [(10, u32::MAX), (11, (128 << 10) + 1)] {
        let (rude, mut lane) = RawPeer::member(&victim, host).await;
        lane.send.write_all(&length.to_le_bytes()).await.unwrap();
        assert_eq!(rude.closed().await, VIOLATION);
    }
    // The same holds on a separate stream, unless the frame is a call that can be rejected.
    let (rude, _lane) = RawPeer::member(&victim, 12).await;
    let mut alone = rude.connection.open_uni().await.unwrap();
    let _ = alone.write_all(&[&u32::MAX.to_le_bytes()[..], &[RECORD; 100]].concat()).await;
    assert_eq!(rude.closed().await, VIOLATION);

    let (rude, mut lane) = RawPeer::member(&victim, 13).await;
    let mut alone = rude.connection.open_uni().await.unwrap();
    let head = request(5, ECHO, KEY, 100, &[0; 100]);
    alone.write_all(&[&u32::MAX.to_le_bytes()[..], &head].concat()).await.unwrap();
    let reply = lane.frame_of(REPLY).await;
    assert_eq!((reply[1], reply[4]), (5, 8), "too large: {reply:?}");
    expect_open(&mut lane).await;
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn streams_that_end_early_are_forgotten() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    let call = request(5, ECHO, KEY, 100, &[0; 40_000]);
    for cut in [0, 2, 4, 20, 30_000] {
        let whole = [&(call.len() as u32).to_le_bytes()[..], &call].concat();
        let mut alone = rude.connection.open_uni().await.unwrap();
        alone.write_all(&whole[..cut]).await.unwrap();
        match cut % 4 {
            0 => alone.finish().unwrap(),
            _ => alone.reset(9_u32.into()).unwrap(),
        }
    }
    expect_open(&mut lane).await;
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn invalid_calls_are_rejected_and_run_nothing() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    let calls = [
        (request(1, 99, KEY, 100, b""), 2, "an unknown method"),
        (request(2, ECHO, [0; 8], 100, b""), 3, "an incompatible signature"),
        (request(3, ECHO, KEY, 0, b""), 5, "an expired deadline"),
    ];
    for (call, status, what) in calls {
        lane.send_frame(&call).await;
        let reply = lane.frame_of(REPLY).await;
        assert_eq!((reply[1], reply[4]), (call[1], status), "{what}");
    }
    // Replies without a request, and cancellations without a call.
    for id in 0..100 {
        lane.send_frame(&[REPLY, id, 0, 0, 0, 1, 2, 3]).await;
        lane.send_frame(&[3, id]).await;
    }
    expect_open(&mut lane).await;
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn reused_request_id_closes_the_connection_and_cancels_its_calls() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    lane.send_frame(&long_request(7, HANG)).await;
    expect_open(&mut lane).await;
    assert_eq!(victim.mesh.serving(), 1);
    lane.send_frame(&long_request(7, HANG)).await;
    assert_eq!(rude.closed().await, VIOLATION);
    victim.idle().await;
    // The duplicate id is detected only when the second request starts.
    victim.expect_healthy(2).await;
    assert_eq!(victim.mesh.serving(), 0);
}

#[tokio::test(start_paused = true)]
async fn calls_of_a_member_over_its_limit_are_rejected() {
    let victim = Victim::with(|limits| limits.max_calls_per_peer = 3).await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    for id in 0..10 {
        lane.send_frame(&long_request(id, HANG)).await;
    }
    for id in 3..10 {
        let reply = lane.frame_of(REPLY).await;
        assert_eq!((reply[1], reply[4]), (id, 1), "overloaded: {reply:?}");
    }
    assert_eq!(victim.mesh.serving(), 3);
    rude.connection.close(0_u32.into(), b"");
    victim.idle().await;
    victim.expect_healthy(3).await;
}

#[tokio::test(start_paused = true)]
async fn record_without_the_signature_of_its_node_is_rejected() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    lane.send_frame(&[&[PULL][..], victim.honest.id().as_bytes()].concat()).await;
    let honest = loop {
        let frame = lane.frame_of(RECORD).await;
        if frame[1..33] == *victim.honest.id().as_bytes() {
            break frame;
        }
    };
    let view = victim.mesh.view();
    let known = view.node(&victim.honest.id()).unwrap().record.clone().unwrap();

    // Every byte is covered by the signature.
    for at in 1..honest.len() {
        let mut forged = honest.clone();
        forged[at] ^= 1;
        lane.send_frame(&forged).await;
    }
    // A newer record made by this peer, signed with the wrong key or for another realm.
    let mut newer = NodeRecord::clone(&known);
    newer.version += 9;
    newer.name = "forged".into();
    lane.send_frame(&sealed(&newer, &rude.key, REALM)).await;
    let mut mine = newer.clone();
    mine.node = rude.key.id();
    lane.send_frame(&sealed(&mine, &rude.key, "elsewhere")).await;
    // The victim's own record, sent by a peer.
    let own = view.node(&victim.mesh.id()).unwrap().record.clone().unwrap();
    let mut own = NodeRecord::clone(&own);
    own.version += 9;
    own.services.clear();
    lane.send_frame(&sealed(&own, &rude.key, REALM)).await;
    for length in [0, 1, 31, 32, 33, 96, 97, 1000] {
        for kind in [RECORD, DIGEST, MEMBERS] {
            lane.send_frame(&[&[kind][..], &noise(length, length as usize)].concat()).await;
        }
    }
    expect_open(&mut lane).await;
    sleep(Duration::from_secs(3)).await;
    for mesh in [&victim.mesh, &victim.honest] {
        let view = mesh.view();
        let names: Vec<_> = view.nodes().iter().filter_map(|node| node.record.as_ref()).collect();
        let names: Vec<_> = names.iter().map(|record| record.name.as_str()).collect();
        assert!(names.contains(&"honest") && names.contains(&"victim"), "{names:?}");
        assert!(!names.contains(&"forged"), "{names:?}");
    }
    victim.expect_healthy(0).await;
    // A node may publish any content in its own record.
    mine.name = "rude".into();
    lane.send_frame(&sealed(&mine, &rude.key, REALM)).await;
    expect_open(&mut lane).await;
    let view = victim.mesh.view();
    let told = view.node(&rude.key.id()).unwrap().record.as_ref().unwrap();
    assert_eq!(told.name, "rude");
}

pub(crate) fn sealed(record: &NodeRecord, key: &SecretKey, realm: &str) -> Vec<u8> {
    let bytes = postcard::to_vec(record).unwrap();
    let message = [&b"macula directory record v3"[..], &tag(realm), &bytes].concat();
    [&[RECORD][..], &bytes, &key.sign(&message)].concat()
}

#[tokio::test(start_paused = true)]
async fn datagrams_with_any_content_do_no_harm() {
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    for seed in 0..1000_u32 {
        let length = seed as usize % 1100;
        let mut datagram = noise(seed, length);
        if let Some(kind) = datagram.first_mut() {
            *kind = [0, 1, 2, 255][seed as usize / 4 % 4];
        }
        rude.connection.send_datagram(datagram.into()).unwrap();
        if seed % 50 == 0 {
            sleep(Duration::from_millis(20)).await;
        }
    }
    expect_open(&mut lane).await;
    let began = Instant::now();
    sleep(Duration::from_secs(3)).await;
    victim.expect_healthy(0).await;
    assert!(began.elapsed() < Duration::from_secs(10));
    let view = victim.mesh.view();
    assert!(view.nodes().len() <= 3, "no forged member is listed: {view:?}");
}

#[tokio::test(start_paused = true)]
async fn member_that_says_goodbye_is_gone_although_it_stays_connected() {
    let victim = Victim::new().await;
    let (_rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    for _ in 0..10 {
        lane.send_frame(&[11]).await;
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(victim.mesh.view().nodes().len(), 2);
    victim.expect_healthy(0).await;
}

#[tokio::test(start_paused = true)]
async fn call_ends_at_its_latest_allowed_deadline_when_the_peer_extends_it_endlessly() {
    const MS: Duration = Duration::from_millis(1);
    let victim = Victim::new().await;
    let (rude, mut lane) = RawPeer::member(&victim, 10).await;
    expect_open(&mut lane).await;
    // Extension budget, number of extensions, and the time by which the call must have finished.
    for (room, extensions, over) in [(600, 2, 900), (6000, 3, 1200), (600, 0, 300), (0, 9, 300)] {
        let began = Instant::now();
        let (mesh, id) = (victim.mesh.clone(), rude.key.id());
        let call = tokio::spawn(async move {
            let term = DeadlineBudget::new(began + 300 * MS, room * MS, extensions);
            let (method, key, body) = (ECHO, KEY, b"".as_slice().into());
            let request = Request {
                method,
                key,
                body,
                term,
                headers: Headers::new(),
                moved: None,
                sent: None,
                leave_if_silent: false,
                is_paced: false,
            };
            mesh.call_to(id, request).await
        });
        let number = lane.frame_of(REQUEST).await[1];
        // Send a thousand extensions of 300 ms, then one of the maximum duration for a nonexistent
        // call.
        for _ in 0..1000 {
            lane.send_frame(&[EXTEND, number, 0xe0, 0xa7, 0x12]).await;
        }
        lane.send_frame(&[&[EXTEND, 127][..], &FOREVER].concat()).await;
        let response = call.await.unwrap();
        assert_eq!(response.result, Err(RpcError::Deadline { phase: Phase::Run }));
        let took = began.elapsed();
        assert!(took >= over * MS && took < (over + 5) * MS, "{took:?}, expected {over} ms");
        assert_eq!(response.term.deadline(), began + over * MS);
    }
    expect_open(&mut lane).await;
    victim.expect_healthy(0).await;
}
