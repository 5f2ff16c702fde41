//! The workloads of the call benchmark, and their implementations with tarpc, tonic and NATS.
//!
//! This package does not depend on nebula, so it is not rebuilt while nebula is being tuned.

pub mod backend;
pub mod floor;
pub mod load;
pub mod messages;
pub mod nats;
pub mod socket;
pub mod tarpc;
pub mod tonic;
pub mod workloads;

use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt, TryStreamExt};
use harness::Failure;

use self::messages::Item;
use self::workloads::{Call, majority_of};

/// A client with one connection to each server. Unicast calls go to the first server.
pub trait Client: Send + Sync + 'static {
    /// Makes the call, and returns it with the reply in place of the argument.
    fn call(&self, call: Call) -> BoxFuture<'_, Result<Call, Failure>>;

    /// Whether the library can express the call.
    fn supports(&self, _: &Call) -> bool {
        true
    }

    /// Whether the call would use the transport that is being measured.
    fn is_on_transport(&self, _: &Call) -> bool {
        true
    }
}

/// Waits for all replies, and returns one.
async fn all(calls: Vec<impl Future<Output = Result<Item, Failure>>>) -> Result<Item, Failure> {
    Ok(try_join_all(calls).await?.pop().ok_or("no server")?)
}

/// Returns the reply that completes a quorum. As in nebula, the other calls run to completion.
async fn quorum(
    mut calls: FuturesUnordered<impl Future<Output = Result<Item, Failure>> + Send + 'static>,
) -> Result<Item, Failure> {
    let mut reply = None;
    for _ in 0..majority_of(calls.len()) {
        reply = calls.next().await.transpose()?;
    }
    tokio::spawn(calls.count());
    Ok(reply.ok_or("too few servers")?)
}

/// Reads a stream of `length` items, and returns the last one.
///
/// # Errors
/// The stream fails or is incomplete.
pub async fn last_item<T, E: Into<Failure>>(
    mut items: impl Stream<Item = Result<T, E>> + Unpin,
    length: usize,
) -> Result<T, Failure> {
    let (mut count, mut last) = (0, None);
    while let Some(item) = items.try_next().await.map_err(Into::into)? {
        (count, last) = (count + 1, Some(item));
    }
    Ok(last.filter(|_| count == length).ok_or("wrong number of items")?)
}
