//! Member protocol frames, built byte by byte.

use crate::fixture::KEY;
use crate::raw_client::FrameStream;

pub(crate) const REQUEST: u8 = 1;
pub(crate) const REPLY: u8 = 2;
pub(crate) const CANCEL: u8 = 3;
pub(crate) const PING: u8 = 4;
pub(crate) const PONG: u8 = 5;
pub(crate) const RECORD: u8 = 6;
pub(crate) const DIGEST: u8 = 8;
pub(crate) const PULL: u8 = 9;
pub(crate) const MEMBERS: u8 = 10;
pub(crate) const EXTEND: u8 = 12;

/// A request with an id below 128, this timeout in microseconds, and no deadline extensions.
pub(crate) fn request(id: u8, method: u64, key: [u8; 8], micros: u8, body: &[u8]) -> Vec<u8> {
    [&[REQUEST, id][..], &method.to_le_bytes(), &key, &[micros, 0, 0], body].concat()
}

/// The longest duration that the protocol can encode.
pub(crate) const FOREVER: [u8; 10] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];

/// A request with the longest timeout and the largest number of extensions that the protocol can
/// encode.
pub(crate) fn long_request(id: u8, method: u64) -> Vec<u8> {
    let mut request = request(id, method, KEY, 0, b"");
    request.truncate(request.len() - 3);
    for most in [&FOREVER[..], &FOREVER, &[0xff, 0xff, 0xff, 0xff, 0x0f]] {
        request.extend_from_slice(most);
    }
    request
}

/// Replaces the one-byte id of a frame by this id.
pub(crate) fn with_id(frame: &[u8], id: u64) -> Vec<u8> {
    [&frame[..1], &postcard::to_vec(&id).unwrap()[..], &frame[2..]].concat()
}

pub(crate) fn cancel(id: u64) -> Vec<u8> {
    with_id(&[CANCEL, 0], id)
}

/// Checks that the victim has processed all frames and keeps the connection open.
pub(crate) async fn expect_open(lane: &mut FrameStream) {
    lane.send_frame(&[PING, 42]).await;
    loop {
        if lane.frame_of(PONG).await == [PONG, 42] {
            return;
        }
    }
}

/// Returns pseudo-random bytes that are deterministic for a given seed.
pub(crate) fn noise(seed: u32, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
