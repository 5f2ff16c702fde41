//! Sends the figures of all nodes each second, and events as they come.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::{Stream, stream};
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};

use super::Dashboard;
use crate::rows::{node_rows, served_rows};

const PERIOD: Duration = Duration::from_secs(1);

pub(super) async fn nodes(
    State(dashboard): State<Arc<Dashboard>>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let first = (dashboard, ticks, Value::Null);
    let messages = stream::unfold(first, |(dashboard, mut ticks, known)| async move {
        ticks.tick().await;
        let services = json!(served_rows(&dashboard.node));
        let nodes = node_rows(&dashboard.node, &dashboard.departures.borrow());
        let mut message = json!({ "nodes": nodes });
        // They rarely change, and are as long as the rest.
        if services != known {
            message["services"] = services.clone();
        }
        Some((Ok(Event::default().data(message.to_string())), (dashboard, ticks, services)))
    });
    Sse::new(messages).keep_alive(KeepAlive::default())
}

pub(super) async fn events(
    State(dashboard): State<Arc<Dashboard>>,
    Path(name): Path<String>,
) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let watch = dashboard.node.cluster().watch_events(name, None);
    let messages = stream::unfold(watch, |mut watch| async move {
        let event = watch.next().await?;
        let message = json!({
            "publisher": event.publisher, "key": event.key, "value": event.value, "missed": event.missed,
        });
        Some((Ok(Event::default().data(message.to_string())), watch))
    });
    Sse::new(messages).keep_alive(KeepAlive::default())
}
