//! Resolves interrupted uploads of events that queue groups must not get twice.
//!
//! A leaf opens a session at its hub, and names it in each upload. If a reply is lost, the leaf closes
//! the session through any hub, which fences that upload and tells whether it was queued.
//!
//! Limit: the outcome stays unknown if the session's hub has stopped, is unreachable, or runs 0.1.2.

use std::sync::Arc;
use std::time::Duration;

use macula::fleet::HUB;
use macula::identity::NodeId;
use macula::sync::Mutex;
use tokio::time::timeout;

use super::{CLOSE, call};
use crate::features::pubsub::logic::leaf_protocol::{LastUpload, UploadSession};
use crate::features::pubsub::logic::upload_sessions::UploadSessions;
use crate::node::Node;

/// How long a former hub that does not answer delays a leaf's events.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn table(node: &Node) -> Arc<Mutex<UploadSessions>> {
    node.extensions().get_or_insert_with(Mutex::default)
}

pub(super) fn open(node: &Node, leaf: NodeId, run: u64) -> UploadSession {
    let session = UploadSession { hub: node.id(), leaf, run, id: rand::random() };
    table(node).lock().open(session);
    session
}

/// Returns `None` if the outcome is unknown.
pub(super) async fn close(
    node: &Node,
    caller: NodeId,
    session: UploadSession,
) -> Option<LastUpload> {
    if session.hub == node.id() {
        return table(node).lock().close(session);
    }
    node.mesh()
        .record(&session.hub)
        .filter(|it| caller == session.leaf && it.tags.contains(HUB))?;
    // The leaf reports an unknown outcome.
    timeout(FORWARD_TIMEOUT, call(node.mesh(), session.hub, CLOSE, &session)).await.ok()?.ok()?
}
