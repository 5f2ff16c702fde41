use std::fmt;
use std::pin::Pin;
use std::task::{self, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt};

use super::Routes;

/// A stream of the routing maps of a node: see [`ClusterHandle::watch_routes`](crate::ClusterHandle::watch_routes).
///
/// It also implements `Stream`. Intermediate maps may be skipped: a slow reader gets the current
/// one.
#[must_use = "nothing is watched until it is polled"]
pub struct RoutesWatch(BoxStream<'static, Routes>);

impl RoutesWatch {
    pub(crate) fn new(maps: impl Stream<Item = Routes> + Send + 'static) -> Self {
        Self(maps.boxed())
    }

    /// The next map. The first call returns at once, later ones when the map has changed. `None`
    /// when the node has stopped. It is cancel safe.
    pub async fn next(&mut self) -> Option<Routes> {
        self.0.next().await
    }
}

impl Stream for RoutesWatch {
    type Item = Routes;

    fn poll_next(mut self: Pin<&mut Self>, task: &mut task::Context<'_>) -> Poll<Option<Routes>> {
        self.0.poll_next_unpin(task)
    }
}

impl fmt::Debug for RoutesWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RoutesWatch").finish_non_exhaustive()
    }
}
