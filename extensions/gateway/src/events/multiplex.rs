//! Streams several event types over one connection.
//!
//! An SSE id lists the ids of all subscriptions in the order of the query, so each resumes by itself.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::request::Parts;
use axum::response::sse::Event;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use nebula::Status;
use serde_json::json;

use super::log::Message;
use super::{ExposedEvents, last_id, respond, retry_if_transient};
use crate::access::AccessControl;
use crate::response::CallFailure;

/// Keeps an id below 2.5 KiB, which proxies accept in a header.
const MAX_SUBSCRIPTIONS: usize = 64;
const ID_SEPARATOR: &str = ".";

pub(crate) struct MultiplexedEvents {
    pub(crate) access: Arc<AccessControl>,
    pub(crate) feeds: BTreeMap<String, Arc<ExposedEvents>>,
}

pub(crate) async fn handle(
    State(route): State<Arc<MultiplexedEvents>>,
    Query(requested): Query<Vec<(String, String)>>,
    request: Parts,
) -> Result<Response, CallFailure> {
    let scope = match route.access.authorize_request(&request).await {
        Ok((_, scope)) => scope,
        Err(failure) => return Ok(retry_if_transient(failure.into_response(), &request)),
    };
    if !(1..=MAX_SUBSCRIPTIONS).contains(&requested.len()) {
        let message = format!("the query must name 1 to {MAX_SUBSCRIPTIONS} event types");
        return Err(Status::bad_request(message).into());
    }

    let mut subscriptions = Vec::new();
    for (index, (name, key)) in requested.iter().enumerate() {
        // One error for both, so that a client cannot list the exposed types.
        let feed = route.feeds.get(name).filter(|_| scope.event_keys(name).is_some());
        let feed = feed.ok_or_else(|| {
            Status::forbidden(format!(
                "the query parameter {name:?} is no event type that this client may read; \
                 `/events` takes no other parameters"
            ))
        })?;
        let filter = feed.authorize(&scope, (!key.is_empty()).then_some(key.as_str()))?;
        let id =
            last_id(&request).map(|ids| ids.split(ID_SEPARATOR).nth(index).unwrap_or_default());
        subscriptions.push(feed.subscribe(filter, id));
    }

    let mut initial = Vec::new();
    let mut ids = Vec::new();
    let mut updates = Vec::new();
    for (index, subscription) in join_all(subscriptions).await.into_iter().enumerate() {
        initial.extend(
            subscription.initial.into_iter().map(|message| to_event(&requested[index].0, message)),
        );
        ids.push(subscription.id);
        // If one feed stops, the whole stream closes, so that the client reconnects.
        let indexed = subscription.updates.map(move |update| Some((index, update)));
        updates.push(indexed.chain(stream::iter([None])));
    }

    let first_id = ids.join(ID_SEPARATOR);
    let updates = stream::select_all(updates).scan(ids, move |ids, update| {
        ready(update.map(|(index, (message, id))| {
            ids[index] = id;
            to_event(&requested[index].0, message).id(ids.join(ID_SEPARATOR))
        }))
    });
    Ok(respond(initial, &first_id, updates, scope))
}

fn to_event(name: &str, message: Message) -> Event {
    let name = json!(name);
    match message {
        Message::Event(json) => {
            Event::default().data(format!(r#"{{"type":{name},"event":{json}}}"#))
        }
        Message::Missed(count) => {
            let data = format!(r#"{{"type":{name},"count":{}}}"#, json!(count));
            Event::default().event("missed").data(data)
        }
    }
}
