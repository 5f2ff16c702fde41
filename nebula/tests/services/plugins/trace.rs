//! Tests the `Tracing` plugin.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, Once};
use std::time::Duration;

use nebula::plugins::{Authorize, Rule, Timeout, Tracing, Who};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata, Subscriber};

use crate::services::plugins::local_and_remote::Fixture;

/// Stores the spans and events of calls, with their fields.
#[derive(Clone, Default)]
struct RecordedFields(Arc<Mutex<Vec<Fields>>>);

#[derive(Clone, Default)]
struct Fields {
    level: Option<Level>,
    values: BTreeMap<&'static str, String>,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.values.insert(field.name(), format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.values.insert(field.name(), value.to_owned());
    }
}

thread_local! {
    static HERE: RefCell<Option<RecordedFields>> = const { RefCell::new(None) };
}

/// Stops the recording when it is dropped.
struct RecordingGuard;

impl Drop for RecordingGuard {
    fn drop(&mut self) {
        HERE.set(None);
    }
}

impl RecordedFields {
    /// Records the spans and events of this thread. All tests share one subscriber, because with
    /// several subscribers, one test's subscriber could disable a callsite for another test.
    fn listen(&self) -> RecordingGuard {
        static ALL: Once = Once::new();
        ALL.call_once(|| tracing::subscriber::set_global_default(PerThreadSubscriber).unwrap());
        HERE.set(Some(self.clone()));
        RecordingGuard
    }

    fn take(&self) -> Vec<Fields> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

/// Passes the spans and events of each thread to the recorder of that thread.
struct PerThreadSubscriber;

impl PerThreadSubscriber {
    fn here<R>(look: impl FnOnce(&mut Vec<Fields>) -> R) -> Option<R> {
        HERE.with_borrow(|here| here.as_ref().map(|recorded| look(&mut recorded.0.lock().unwrap())))
    }
}

impl Subscriber for PerThreadSubscriber {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "nebula::call" && Self::here(|_| ()).is_some()
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        let mut fields = Fields { level: Some(*span.metadata().level()), ..Fields::default() };
        span.record(&mut fields);
        let at = Self::here(|recorded| {
            recorded.push(fields);
            recorded.len() as u64
        });
        Id::from_u64(at.unwrap_or(u64::MAX))
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        Self::here(|recorded| {
            if let Some(fields) = recorded.get_mut(span.into_u64() as usize - 1) {
                values.record(fields);
            }
        });
    }

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut fields = Fields { level: Some(*event.metadata().level()), ..Fields::default() };
        event.record(&mut fields);
        Self::here(|recorded| recorded.push(fields));
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

impl Fields {
    fn get(&self, name: &str) -> &str {
        self.values.get(name).map_or("", String::as_str)
    }
}

#[tokio::test(start_paused = true)]
async fn tracing_plugin_records_the_outcome_of_each_call() {
    test_support::isolate!();
    let recorded = RecordedFields::default();
    let _guard = recorded.listen();
    let timeout = Timeout::new(Duration::from_secs(2));
    let both = Fixture::start(|service| service.plugin(Tracing::new()).plugin(timeout)).await;
    for (client, node) in both.each().into_iter().zip(&both.nodes) {
        recorded.take();
        let mut ends = Vec::new();
        client.add(1.0, 2.0).await.unwrap();
        ends.extend(recorded.take());
        client.divide(1.0, 0.0).await.unwrap_err();
        ends.extend(recorded.take());
        client.fail().await.unwrap_err();
        ends.extend(recorded.take());
        client.wait().timeout(Duration::from_secs(9)).await.unwrap_err();
        ends.extend(recorded.take());
        client.wait().timeout(Duration::from_millis(500)).await.unwrap_err();
        tokio::time::sleep(Duration::from_secs(1)).await;
        ends.extend(recorded.take());
        let told: Vec<_> = ends
            .iter()
            .map(|end| (end.get("method"), end.get("outcome"), end.get("error")))
            .collect();
        assert_eq!(
            told,
            [
                ("add", "replied", ""),
                ("divide", "failed", ""),
                ("fail", "panicked", ""),
                ("wait", "expired", "expired"),
                // These are the rejection event and the next span.
                ("wait", "expired", "expired"),
                ("wait", "cancelled", ""),
            ]
        );
        for end in &ends {
            assert_eq!((end.get("service"), end.level), ("Sums", Some(Level::INFO)));
            assert_eq!(end.get("caller"), node.name());
        }
        assert_eq!(ends[0].get("caller_id"), format!("{:?}", node.id()));
        assert_eq!(ends[3].get("elapsed_us"), "2000000");
        assert!(ends.iter().all(|end| end.values.len() <= 7), "no other fields are recorded");
    }
}

#[tokio::test(start_paused = true)]
async fn tracing_plugin_records_the_trace_id_and_span_id_of_the_caller() {
    test_support::isolate!();
    let recorded = RecordedFields::default();
    let _guard = recorded.listen();
    let both = Fixture::start(|service| service.plugin(Tracing::new())).await;
    let (trace, span) = ("0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331");
    for client in both.each() {
        recorded.take();
        client.add(1.0, 2.0).header("traceparent", format!("00-{trace}-{span}-01")).await.unwrap();
        client.add(1.0, 2.0).await.unwrap();
        let [with, without] = &recorded.take()[..] else { panic!("expected two spans") };
        assert_eq!((with.get("trace_id"), with.get("span_id")), (trace, span));
        assert_eq!((without.get("trace_id"), without.get("span_id")), ("", ""));
    }
}

#[tokio::test(start_paused = true)]
async fn tracing_plugin_reports_rejections_as_events() {
    test_support::isolate!();
    let recorded = RecordedFields::default();
    let _guard = recorded.listen();
    let authorize = Authorize::new().rule(Rule::deny(Who::name("caller")));
    let both = Fixture::start(|service| service.plugin(Tracing::new()).plugin(authorize)).await;
    both.far.add(1.0, 2.0).await.unwrap_err();
    let [event] = &recorded.take()[..] else { panic!("expected one event") };
    assert_eq!((event.get("outcome"), event.get("error")), ("denied", "forbidden"));
    assert!(event.get("caller").starts_with("caller"), "{}", event.get("caller"));
}
