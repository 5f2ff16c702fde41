//! The calling side of [bridges](crate::guide::bridges), and the drain of a node that is a bridge. The
//! bridge itself is the crate `nebula-federation`.

mod candidates;
pub(crate) mod drain_guard;
mod route;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use self::candidates::BridgeProxy;
use crate::contract::info::bridges::BRIDGE_METHOD;
use crate::node::Node;
use crate::node::feature::{Feature, Setup};

/// Interval for polling whether all drain guards have been dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct Bridges {
    /// Counts the `DrainGuard`s, each of which holds a clone.
    drain_guards: Arc<()>,
}

impl Bridges {
    pub(crate) fn install(setup: &mut Setup<'_>) -> Self {
        setup.proxies.push(Box::new(BridgeProxy::default()));
        Self { drain_guards: Arc::default() }
    }
}

impl Feature for Bridges {
    fn drain<'a>(&'a self, _: &'a Node, limit: Duration) -> BoxFuture<'a, Option<String>> {
        let guards_dropped = async {
            while Arc::strong_count(&self.drain_guards) > 1 {
                sleep(POLL_INTERVAL).await;
            }
        };
        Box::pin(async move {
            timeout(limit, guards_dropped).await.is_err().then(|| BRIDGE_METHOD.0.to_owned())
        })
    }
}
