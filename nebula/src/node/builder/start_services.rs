//! Starts the services of a node.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use crate::node::Node;
use crate::service::instance::{Service, ServiceError};
use crate::service::served::ServedService;

/// The maximum delay of the announcement of started services while the next one starts.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(50);

/// Starts the services after the node has started. They are announced to other nodes together,
/// unless one takes longer than [`ANNOUNCE_DELAY`] to start.
pub(super) async fn start_services(
    services: Vec<Arc<ServedService>>,
    managed: Vec<Service>,
    node: &Node,
) -> Result<(), ServiceError> {
    for served in services {
        Service::adopt(served, node.server()).await?;
    }
    let mut hold = node.mesh().hold_services();
    for service in managed {
        let mut start = pin!(node.serve(service));
        if let Ok(started) = timeout(ANNOUNCE_DELAY, &mut start).await {
            started?;
            continue;
        }
        drop(hold);
        start.await?;
        hold = node.mesh().hold_services();
    }
    Ok(())
}
