//! Runs the hooks that authenticate and authorize a request, for all routes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use futures_util::future::BoxFuture;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::IncidentKind;
use nebula::{Headers, Node, Status};

use crate::scope::{Keys, Scope};

/// How often an ongoing incident must be recorded.
const INCIDENT_INTERVAL: Duration = Duration::from_secs(1);

type Hook<In, Out> = Box<dyn Fn(In) -> BoxFuture<'static, Result<Out, Status>> + Send + Sync>;

#[derive(Default)]
pub(crate) struct AccessControl {
    pub(crate) caller: Option<Hook<Parts, Headers>>,
    pub(crate) scope: Option<Hook<Headers, Scope>>,
    pub(crate) public_events: BTreeSet<String>,
}

impl AccessControl {
    /// Returns the headers that identify the client, and its scope.
    pub(crate) async fn authorize_request(
        &self,
        request: &Parts,
    ) -> Result<(Headers, Scope), Status> {
        let headers = match &self.caller {
            Some(identify) => identify(request.clone()).await?,
            None => Headers::new(),
        };
        let Some(authorize) = &self.scope else { return Ok((headers, Scope::all())) };
        let scope = authorize(headers.clone()).await?;
        let public = self.public_events.iter();
        Ok((headers, public.fold(scope, |scope, name| scope.events(name, Keys::all()))))
    }

    /// Warns if clients must log in, but can then read each other's events. The incident for
    /// `nebula doctor` lasts as long as the router.
    pub(crate) fn report_unscoped(self: &Arc<Self>, node: &Node, exposed: &BTreeSet<String>) {
        let events = Vec::from_iter(exposed.difference(&self.public_events).cloned());
        if self.caller.is_none() || self.scope.is_some() || events.is_empty() {
            return;
        }
        tracing::warn!(
            target: "nebula_gateway::server",
            ?events,
            "every authenticated client can read all of these events; restrict each client with \
             `Gateway::scope`, or use `expose_public_events` if this is intended"
        );
        let weak_access = Arc::downgrade(self);
        let incidents = node.incidents();
        let mut node_events = node.events();
        node.runtime().spawn(async move {
            let mut ticks = tokio::time::interval(INCIDENT_INTERVAL);
            while weak_access.strong_count() > 0 {
                tokio::select! {
                    _ = ticks.tick() => for event in &events {
                        incidents.note(IncidentKind::UnscopedEvents, event, "");
                    },
                    // The stream closes when the node stops.
                    event = node_events.next() => if event.is_none() { return },
                }
            }
        });
    }
}
