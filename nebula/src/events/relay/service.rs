//! Dispatches the requests for events that a hub serves.

use macula::rpc::{Answer, HandlerError, Incoming};

use super::{backlog, uploads};
use crate::events::leaves::{
    CLOSE, CONFIRM, ENQUEUE, MAX_BACKLOG_BYTES, MAX_SUBSCRIBE_BYTES, MAX_UPLOAD_BYTES, OPEN,
    REPLICATE, SUBSCRIBE, SUBSCRIBERS, UNSUBSCRIBE, UPLOAD, decode, logs, push, replicate, reply,
    session,
};
use crate::events::wire::batch::MAX_BYTES;
use crate::node::Node;

/// Runs one of a hub's methods for events. The second argument of each `decode` is the size limit
/// of the request, in bytes.
pub(crate) async fn serve(
    node: &Node,
    method: u64,
    call: Incoming,
    is_isolated: fn(&Node) -> bool,
) -> Result<Answer, HandlerError> {
    let caller = call.caller.node;
    let leaf = || node.mesh().leaf(&caller).ok_or(HandlerError::Draining);
    match method {
        SUBSCRIBE => reply(&push::subscribe(
            node,
            node.mesh().calling_leaf(&call.lease).ok_or(HandlerError::Draining)?,
            decode(&call.body, MAX_SUBSCRIBE_BYTES)?,
            is_isolated,
        )?),
        UPLOAD => {
            let upload = decode(&call.body, MAX_UPLOAD_BYTES)?;
            reply(&uploads::publish(node, leaf()?, upload, is_isolated(node)).await?)
        }
        ENQUEUE => {
            reply(&backlog::enqueue(node, caller, decode(&call.body, MAX_BACKLOG_BYTES)?).await?)
        }
        OPEN => reply(&session::open(node, leaf()?.record().node, decode(&call.body, 32)?)?),
        CLOSE => reply(&session::close(node, caller, decode(&call.body, 128)?).await),
        CONFIRM => reply(&uploads::confirm(node, caller, decode(&call.body, 32)?).await),
        UNSUBSCRIBE => {
            let (slot, id) = decode(&call.body, 32)?;
            reply(&push::unsubscribe(node, caller, slot, id))
        }
        // The remaining methods are for members only.
        _ if node.mesh().is_leaf_peer(&caller) => Err(HandlerError::Malformed(
            "a leaf cannot publish to other leaves, or list them".into(),
        )),
        SUBSCRIBERS => reply(&push::subscribers(node, &decode::<String>(&call.body, 1024)?)),
        REPLICATE => {
            let (sent_at, request) = decode(&call.body, 2 * MAX_BYTES)?;
            reply(&replicate::serve(node, caller, sent_at, request)?)
        }
        // `APPEND`
        _ => reply(&logs::append(node, caller, decode(&call.body, MAX_BYTES)?)?),
    }
}
