//! Assembles the routes and the layers of a gateway.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::routing::{MethodRouter, get, post};
use nebula::Status;
use nebula::extend::diagnostics::WorkKind;
use nebula::extend::work::meter;

use super::Gateway;
use crate::call::{self, ExposedMethod};
use crate::cors::cors;
use crate::descriptions::DescriptionCache;
use crate::events::multiplex::{self, MultiplexedEvents};
use crate::events::{self, ExposedEvents};
use crate::gzip;
use crate::login::{self, Login};
use crate::mcp::{self, McpServer};
use crate::openapi::{self, EventSchemas, OpenApiDocument, path};
use crate::recording::{Recorder, record};
use crate::redaction::Redactor;
use crate::request::RequestReader;

impl Gateway {
    /// Builds the router, which can be served directly, nested in another router, or wrapped in
    /// layers.
    pub fn router(self) -> Router {
        let Self { node, settings, methods, events, login, origins, .. } = self;
        let access = Arc::new(self.access);
        access.report_unscoped(&node, &events);
        let descriptions = Arc::new(DescriptionCache::new(node.clone()));
        let reader = RequestReader { access: Arc::clone(&access), max_body: self.max_body };

        let exposed = |service: &str, method: &str| ExposedMethod {
            node: node.clone(),
            service: service.to_owned(),
            method: method.to_owned(),
            descriptions: Arc::clone(&descriptions),
            redactor: Arc::new(Redactor::new(service, method, self.redacts_errors)),
        };
        // Adds a route whose requests are recorded for metrics and traces.
        let add = |router: Router, verb: &str, path: &str, route: MethodRouter| {
            let meter = meter(&node, WorkKind::Http, &format!("{verb} {path}"));
            let recorder = Recorder { meter, starts_traces: self.trace_ids };
            router.route(path, route.route_layer(from_fn_with_state(recorder, record)))
        };

        let mut router = Router::new();
        for (service, methods) in &methods {
            for method in methods {
                let route = (reader.clone(), exposed(service, method));
                let handler = post(call::handle).with_state(Arc::new(route));
                router = add(router, "POST", &path(service, method), handler);
            }
        }

        let mut feeds = BTreeMap::new();
        for name in &events {
            let feed =
                Arc::new(ExposedEvents::new(node.clone(), name.clone(), Arc::clone(&access)));
            feeds.insert(name.clone(), Arc::clone(&feed));
            let handler = get(events::handle).with_state(feed);
            router = add(router, "GET", &path("events", name), handler);
        }
        if self.multiplexes_events {
            let route = Arc::new(MultiplexedEvents { access: Arc::clone(&access), feeds });
            router = add(router, "GET", "/events", get(multiplex::handle).with_state(route));
        }

        let has_tools = !self.tools.is_empty();
        if has_tools {
            let tools = self
                .tools
                .into_iter()
                .map(|((service, method), tool)| (tool, exposed(&service, &method)));
            let server = McpServer::new(settings.clone(), tools.collect(), reader, origins.clone());
            router = add(router, "POST", "/mcp", post(mcp::handle).with_state(Arc::new(server)));
        }

        let document = Arc::new(OpenApiDocument {
            settings,
            methods,
            events,
            descriptions,
            event_schemas: EventSchemas::new(&node),
            access,
            login: login.clone(),
        });
        let login = login.unwrap_or_else(Login::bearer);
        router = router
            .route("/openapi.json", get(openapi::handle).with_state(document))
            .merge(login.metadata_routes(has_tools))
            .route_layer(from_fn_with_state(Arc::new(login), login::challenge))
            .method_not_allowed_fallback(method_not_allowed);

        if self.compression {
            router = router.route_layer(from_fn(gzip::compress));
        }

        // CORS is the outermost layer, so that it answers preflights and also covers errors.
        if origins.is_empty() {
            router
        } else {
            router.layer(from_fn_with_state(Arc::new(origins), cors))
        }
    }
}

async fn method_not_allowed() -> Status {
    let message = "method not allowed; use POST to call a method, and GET to subscribe to events";
    Status::new("method_not_allowed", 405, message)
}
