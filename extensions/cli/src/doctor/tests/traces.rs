//! One request is one tree across the gateway, an actor, a job, a stream and a queue group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::SystemTime;

use nebula::extend::util::Mutex;
use test_support::isolate;
use tokio::time::sleep;
use tracing::Subscriber;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use super::application::{Application, PAYLOAD, SECOND};
use crate::rows::{SpanRow, waterfall};
use crate::survey::ClusterSamples;

const TREE: [&str; 7] = [
    "http POST /Doc/put: ok",
    " actor Doc.put: ok",
    "  job Pipeline.process: ok",
    "   call Pipeline.process: ok",
    "    stream Ocr.pages: ok",
    "    event Changed@search: ok",
    "     call Pipeline.duplicate: not_found",
];

/// Sends a request, and returns its trace id and its waterfall.
async fn follow(application: &Application, is_recorded: bool) -> (String, Vec<SpanRow>) {
    let response = application.put(is_recorded).await;
    let id = response.headers()["nebula-trace-id"].to_str().unwrap().to_owned();
    sleep(3 * SECOND).await;
    let found = ClusterSamples::fetch(&application.operator, None, Some(&id)).await;
    assert!(found.missing.is_empty() && !format!("{:?}", found.replies).contains(PAYLOAD));
    (id, waterfall(&found.replies, SystemTime::now()))
}

/// A set, because the order of siblings depends on the wall clock.
fn lines(rows: &[SpanRow]) -> BTreeSet<String> {
    let line = |SpanRow { sample, depth, .. }: &SpanRow| {
        format!(
            "{}{} {}: {}",
            " ".repeat(*depth),
            sample.kind.as_str(),
            sample.name,
            sample.outcome
        )
    };
    rows.iter().map(line).collect()
}

#[tokio::test(start_paused = true)]
async fn recorded_request_is_complete_and_others_keep_what_fails() {
    let application = Application::start().await;
    assert_eq!(lines(&follow(&application, true).await.1), TREE.map(String::from).into());

    application.faults.0.lock().insert("the API key has expired");
    let (_, rows) = follow(&application, false).await;
    let failed = ["job Pipeline.process: handler_error", "call Pipeline.process: error"];
    assert_eq!(lines(&rows), failed.map(String::from).into());
}

#[tokio::test(start_paused = true)]
async fn sample_separates_the_time_in_a_mailbox_from_the_run_time() {
    let application = Application::start().await;
    application.faults.0.lock().insert("slow writes");
    let second = async {
        sleep(SECOND / 4).await;
        follow(&application, true).await.1
    };
    application.put(false).await;
    let (_, rows) = tokio::join!(application.put(false), second);
    let actor = &rows[1].sample;
    assert_eq!(
        (actor.key.as_deref(), actor.queued_us / 100_000, actor.duration_us / 100_000),
        (Some("1"), 7, 10)
    );
}

type Fields = BTreeMap<&'static str, String>;

#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<(Id, Fields)>>>);

impl<S: Subscriber> Layer<S> for Spans {
    fn on_new_span(&self, span: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        self.0.lock().push((id.clone(), Fields::new()));
        self.on_record(id, &Record::new(span.values()), context);
    }

    fn on_record(&self, id: &Id, record: &Record<'_>, _: Context<'_, S>) {
        let mut spans = self.0.lock();
        let (_, fields) = spans.iter_mut().rfind(|(known, _)| known == id).unwrap();
        record.record(&mut |field: &Field, value: &dyn Debug| {
            drop(fields.insert(field.name(), format!("{value:?}")))
        });
    }
}

/// Returns the application, whose spans are still enabled.
async fn assert_spans_form_a_tree(filter: &str, expected_spans: usize) -> Application {
    let spans = Spans::default();
    tracing_subscriber::registry()
        .with(filter.parse::<Targets>().unwrap())
        .with(spans.clone())
        .init();
    let application = Application::start().await;
    // The first request also describes the service and claims the actor.
    follow(&application, false).await;
    let (id, _) = follow(&application, false).await;
    let mut all = Vec::from_iter(spans.0.lock().iter().map(|(_, fields)| fields.clone()));
    all.retain(|span| span.get("trace_id") == Some(&id));
    let ids = BTreeSet::from_iter(all.iter().map(|span| &span["span_id"]));
    let parents = Vec::from_iter(all.iter().filter_map(|span| span.get("parent_id")));
    assert!(all.len() >= expected_spans && ids.len() == all.len(), "{all:#?}");
    assert!(
        parents.len() == all.len() - 1 && parents.iter().all(|it| ids.contains(it)),
        "{all:#?}"
    );
    application
}

#[tokio::test(start_paused = true)]
async fn all_spans_have_distinct_ids_and_emitted_parents() {
    isolate!();
    let application = assert_spans_form_a_tree("nebula=debug", 14).await;
    assert_eq!(lines(&follow(&application, true).await.1), TREE.map(String::from).into());
}

#[tokio::test(start_paused = true)]
async fn spans_of_calls_alone_form_a_tree_too() {
    isolate!();
    assert_spans_form_a_tree("nebula::client=debug,nebula::server=debug", 10).await;
}
