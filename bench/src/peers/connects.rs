//! Measures new connections.

use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::Failure;

use super::Peer;
use crate::load::Times;

/// The payload of the call on a new connection.
pub const PAYLOAD: Bytes = Bytes::from_static(&[7; 64]);

/// Creates clients sequentially, and makes one call with each.
///
/// # Errors
/// A connection or a call fails.
pub async fn fresh<P: Peer>(addr: &str, lasts: Duration) -> Result<Times, Failure> {
    let began = Instant::now();
    let mut times = Vec::new();
    while began.elapsed() < lasts {
        let from = Instant::now();
        let client = P::connect(addr).await?;
        client.echo(PAYLOAD).await?;
        times.push(from.elapsed());
        client.close().await;
    }
    Ok(Times::new(times))
}
