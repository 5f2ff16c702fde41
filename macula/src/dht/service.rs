//! The built-in service that carries the DHT's messages. Its providers are the participants.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use nebula_util::fnv::method_id;
use tokio::time::Instant;

use super::logic::message::{Reply, Request, encode};
use super::logic::placement::Placement;
use super::{Dht, DhtState};
use crate::directory::View;
use crate::identity::NodeId;
use crate::rpc::admission::Gate;
use crate::rpc::{self, DeadlineBudget, Handler, HandlerError, HandlerFuture, Incoming};

const SERVICE: &str = "nebula.dht";
const METHOD: &str = "request";
const METHOD_ID: u64 = method_id(SERVICE, METHOD);
/// The signature key, which identifies the format of the messages.
const SIGNATURE_KEY: [u8; 8] = *b"table-v1";

pub(super) fn service(state: Arc<DhtState>) -> rpc::Service {
    let method = rpc::Method::new(METHOD, METHOD_ID, SIGNATURE_KEY, Gate::new(256, 4096));
    rpc::Service::new(SERVICE, [method], state)
}

pub(super) fn placement(view: &View) -> Arc<Placement> {
    let providers =
        view.providers(METHOD_ID).iter().filter(|provider| provider.key == SIGNATURE_KEY);
    let records = providers.filter_map(|provider| view.node(&provider.node)?.record.as_ref());
    Arc::new(Placement::new(records.map(|record| (record.node, record.incarnation))))
}

impl Handler for DhtState {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        let answer = Request::decode(&call.body)
            .map(|request| {
                self.participant.lock().handle(call.caller.node, request, Instant::now())
            })
            .map(|reply| Bytes::from(encode(&reply)).into())
            .ok_or_else(|| HandlerError::Malformed("invalid DHT request".into()));
        Box::pin(ready(answer))
    }

    fn is_internal(&self) -> bool {
        true
    }

    /// Other nodes query this one until they learn of the drain.
    fn outlasts_drain(&self) -> bool {
        true
    }
}

impl Dht {
    /// Sends a request to a participant, which may be this node. The error is for humans.
    pub(super) async fn send(
        &self,
        node: NodeId,
        request: &Request,
        deadline: Instant,
    ) -> Result<Reply, String> {
        if node == self.state.me {
            return Ok(self.state.participant.lock().handle(node, request.clone(), Instant::now()));
        }
        let term = DeadlineBudget::fixed(deadline);
        let mut request = rpc::Request::new(METHOD_ID, SIGNATURE_KEY, encode(request).into(), term);
        request.leave_if_silent = true;
        let body =
            self.mesh.call_to(node, request).await.result.map_err(|error| error.to_string())?;
        Reply::decode(&body).ok_or_else(|| "malformed reply".into())
    }
}
