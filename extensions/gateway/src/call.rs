//! Translates an HTTP request into a call.
//!
//! A request passes two steps, which the MCP tools share:
//!
//! 1. `RequestReader::read` runs the hooks (the application's `Gateway::caller` and
//!    `Gateway::scope`), and reads the body within its limits.
//! 2. `ExposedMethod::call` checks the client's scope, and makes the call as JSON.
//!
//! The gateway lacks the types of the services. It learns a method's timeout and selector, and
//! whether it returns a stream, from a cached description that the service's nodes provide. That
//! description may be missing or outdated.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use futures_util::{StreamExt as _, TryStreamExt as _};
use nebula::call::{Executed, KEY_HEADER};
use nebula::extend::NodeExt as _;
use nebula::nodes::{MethodDescription, ServiceDescription};
use nebula::{Node, Status};
use serde_json::value::RawValue;

use crate::descriptions::{DESCRIBE_TIMEOUT, DescriptionCache, SCHEMAS_TIMEOUT};
use crate::redaction::Redactor;
use crate::request::{AuthorizedRequest, CallSpan, RequestReader, invalid_json};
use crate::response::{self, CallFailure, ItemStream, json_response};

/// Cap on the client's timeout while the method has no description.
const MAX_UNDESCRIBED_TIMEOUT: Duration = Duration::from_secs(5);

/// A method that is exposed over HTTP.
pub(crate) struct ExposedMethod {
    pub(crate) node: Node,
    pub(crate) service: String,
    pub(crate) method: String,
    pub(crate) descriptions: Arc<DescriptionCache>,
    pub(crate) redactor: Arc<Redactor>,
}

/// The return value of a method.
pub(crate) enum MethodOutput {
    Value(Box<RawValue>),
    /// A stream, and the timeout of its call.
    Stream(ItemStream, Duration),
}

/// Handles `POST /Service/method`.
pub(crate) async fn handle(
    State(route): State<Arc<(RequestReader, ExposedMethod)>>,
    request: Request,
) -> Result<Response, CallFailure> {
    let (reader, method) = &*route;
    let (request, body) = reader.read(request).await?;

    match method.call(arguments(body)?, &request).await? {
        MethodOutput::Value(value) => Ok(json_response(200, Box::<str>::from(value).into())),
        MethodOutput::Stream(items, _) => response::stream_ndjson(items, &request.parts).await,
    }
}

impl ExposedMethod {
    /// Authorizes and calls the method, with the options from its description if there is one.
    pub(crate) async fn call(
        &self,
        arguments: Box<RawValue>,
        request: &AuthorizedRequest,
    ) -> Result<MethodOutput, CallFailure> {
        self.authorize(request).await?;
        let mut service = self.descriptions.get(&self.service).await;

        // A deployment may have changed the selector since it was cached.
        if self.find(service.as_deref()).is_some_and(|method| self.excludes_all_providers(method)) {
            service = self.descriptions.refresh(&self.service, DESCRIBE_TIMEOUT).await;
        }

        if let Some(method) = self.find(service.as_deref()) {
            return self.send(arguments, service.as_deref(), Some(method), request).await;
        }

        // The cached description may be older than the method, so the call is tried without one.
        let rejection = match self.send(arguments.clone(), None, None, request).await {
            Err(CallFailure::Failed(status, Executed::No)) if status.http() == 400 => status,
            result => return result,
        };

        // The call may have been rejected because the method returns a stream, so refresh the
        // description and check.
        let service = self.descriptions.refresh(&self.service, SCHEMAS_TIMEOUT).await;
        match self.find(service.as_deref()) {
            Some(method) if method.returns_stream => {
                self.send(arguments, service.as_deref(), Some(method), request).await
            }
            _ => Err(rejection.into()),
        }
    }

    /// Checks that the client's scope allows this method, either for all actors or for the actor
    /// that the request names.
    async fn authorize(&self, request: &AuthorizedRequest) -> Result<(), Status> {
        let allows = |actor| request.scope.allows_call(&self.service, &self.method, actor);
        if allows(None) {
            return Ok(());
        }

        // A grant for certain actors counts only if the service is keyed. Any other service ignores
        // the actor key, so the client would get unrestricted access.
        if allows(request.headers.get(KEY_HEADER)) {
            let service = self.descriptions.get_schemas(&self.service).await;
            let unknown = || Status::service_not_available("no node has described the service");
            if service.ok_or_else(unknown)?.keyed {
                return Ok(());
            }
        }

        Err(Status::forbidden("this client may not call this method or actor"))
    }

    /// Looks this method up in the description of its service.
    pub(crate) fn find<'s>(
        &self,
        service: Option<&'s ServiceDescription>,
    ) -> Option<&'s MethodDescription> {
        service?.methods.iter().find(|method| method.name == self.method)
    }

    /// Whether the service has providers, but the method's selector matches none of them.
    fn excludes_all_providers(&self, method: &MethodDescription) -> bool {
        // The providers of an import such as `Stock@hq` are bridges, whereas its selector refers to
        // the nodes of the remote cluster.
        let selector = method.selector.as_ref().filter(|_| !self.service.contains('@'));
        let Some(selector) = selector.map(nebula::Selector::without_labels) else { return false };

        let providers = self.node.cluster().instances(&self.service);
        let mut records =
            providers.iter().filter_map(|provider| self.node.membership().record(&provider.node));
        !providers.is_empty() && !records.any(|record| selector.matches(&record.name, &record.tags))
    }

    /// Makes one call. `service` and `method` are `None` if the method has no description.
    async fn send(
        &self,
        arguments: Box<RawValue>,
        service: Option<&ServiceDescription>,
        method: Option<&MethodDescription>,
        request: &AuthorizedRequest,
    ) -> Result<MethodOutput, CallFailure> {
        let call = self.node.call_json(&*self.service, &*self.method, arguments);
        let mut call = call.public_errors();
        let (headers, span) = request.traced_headers();
        if span == CallSpan::Child {
            call = call.continue_trace();
        }

        let timeout = effective_timeout(request.timeout, method);
        if let Some(timeout) = timeout {
            call = call.timeout(timeout);
        }
        if let Some(service) = service {
            call = call.selector_from(service);
        }
        if let Some(idle) = method.and_then(|method| method.idle) {
            call = call.idle(idle);
        }
        if method.is_some_and(|method| method.idempotent) {
            call = call.idempotent();
        }

        // An actor key would pin the call of an unkeyed service to one node, even while that node
        // is overloaded.
        let takes_key = service.is_none_or(|service| service.keyed);
        for (key, value) in headers.iter().filter(|(key, _)| takes_key || *key != KEY_HEADER) {
            call = call.header(key, value);
        }

        match method.zip(timeout) {
            Some((method, timeout)) if method.returns_stream => {
                let redactor = Arc::clone(&self.redactor);
                let redact = move |error| redactor.apply(error);
                let items = call.stream().await.map_err(&redact)?;
                Ok(MethodOutput::Stream(items.map_err(redact).boxed(), timeout))
            }
            _ => Ok(MethodOutput::Value(call.await.map_err(|error| self.redactor.apply(error))?)),
        }
    }
}

/// Parses the arguments from a body.
fn arguments(body: Vec<u8>) -> Result<Box<RawValue>, Status> {
    let body = if body.is_empty() { b"[]" } else { &body[..] };
    let arguments: Box<RawValue> = serde_json::from_slice(body).map_err(invalid_json)?;
    if arguments.get().starts_with(['[', '{']) {
        Ok(arguments)
    } else {
        Err(Status::bad_request("the arguments must be a JSON object keyed by name, or an array"))
    }
}

/// The smaller of the client's and the method's timeout.
fn effective_timeout(
    requested: Option<Duration>,
    method: Option<&MethodDescription>,
) -> Option<Duration> {
    match method {
        Some(method) => {
            Some(requested.map_or(method.timeout, |requested| requested.min(method.timeout)))
        }
        None => requested.map(|requested| requested.min(MAX_UNDESCRIBED_TIMEOUT)),
    }
}
