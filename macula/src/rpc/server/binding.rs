//! Binds a method to a connection, with the checks that do not differ between its requests.
//!
//! The first request for a method looks it up, authorizes the peer and compares the signatures. The
//! result stays with its [`Worker`](super::worker::Worker), and so with the connection, until the
//! node's services, its policy or the peer's certificate change. A binding has no name on the wire,
//! so a peer can neither forge one nor use a stale one.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::books::CalledMethod;
use super::error_reply::handler_error_reply;
use super::types_key;
use crate::rpc::channel::Channel;
use crate::rpc::{Answer, HandlerError, Method, Origin, Service};
use crate::transport::link::ProtocolViolation;
use crate::wire::ReplyStatus;

/// A method that the peer may call, under one signature hash.
#[derive(Debug)]
pub(super) struct Binding {
    pub(super) called: CalledMethod,
    pub(super) service: Arc<Service>,
    /// The index of the method in the service.
    pub(super) index: usize,
    /// See [`Handler::passes_calls_on`](crate::rpc::Handler::passes_calls_on).
    pub(super) is_forwarded: bool,
    /// The versions of the services and of the peer's grants that the checks have seen. `None` if
    /// each request needs checks of its own: it is audited, or signed by another node.
    versions: Option<(u64, u64)>,
}

impl Binding {
    #[inline]
    pub(super) fn method(&self) -> &Method {
        &self.service.methods[self.index]
    }

    /// Whether the checks still hold for another request of the peer.
    #[inline]
    pub(super) fn is_current(&self, channel: &Channel) -> bool {
        self.versions == Some((channel.server.services_version(), channel.grants_version()))
    }
}

impl Channel {
    /// Binds the method of the request `id`, or rejects that request and returns `None`. The caller
    /// is the `origin` if there is one, and otherwise the peer.
    pub(super) fn bind(
        &self,
        id: u64,
        called: CalledMethod,
        origin: Option<&Origin>,
    ) -> Result<Option<Binding>, ProtocolViolation> {
        let (wire_id, key) = called;
        let grants_version = self.grants_version();
        let services = self.server.services.load();
        let Some((service, index, method)) = services.find(wire_id) else {
            self.reject(id, None, ReplyStatus::UnknownMethod, Answer::default())?;
            return Ok(None);
        };

        let authorized = match origin {
            None => self.authorize(service, method),
            Some(origin) => self.authorize_origin(origin, service, method).map(|()| false),
        };
        let is_lasting = match authorized {
            Ok(is_lasting) => is_lasting,
            Err(reason) => {
                let (status, body) = handler_error_reply(HandlerError::Denied(reason));
                self.reject(id, Some(method), status, body.into())?;
                return Ok(None);
            }
        };

        // The caller may send the signature hash of the method, an earlier one, or the hash of its
        // types. A hub or bridge leaves this check to the node that serves the call.
        let is_forwarded = service.handler.passes_calls_on();
        if !is_forwarded && method.key != key && !method.more_keys.contains(&key) {
            let theirs = types_key(service, index).unwrap_or(method.key);
            if theirs != key {
                let status = ReplyStatus::Incompatible { theirs };
                self.reject(id, Some(method), status, Answer::default())?;
                return Ok(None);
            }
        }

        let versions = is_lasting.then_some((services.version, grants_version));
        Ok(Some(Binding { called, service: Arc::clone(service), index, is_forwarded, versions }))
    }
}

impl super::RpcServer {
    #[inline]
    pub(in crate::rpc) fn services_version(&self) -> u64 {
        self.services_version.load(Ordering::Acquire)
    }
}
