use std::collections::BTreeMap;

use metrics::{Histogram, Unit, describe_histogram, histogram};
use nebula_util::sync::RwLock;

use crate::call::intercept::{FinishedCall, Interceptor};

const DURATION_METRIC: &str = "nebula_client_call_duration_seconds";
/// The maximum number of methods that have their own series.
const MAX_METHODS: usize = 1024;

/// Records the client-side latency of a node's calls through the `metrics` facade, including waits,
/// attempts on other nodes and network time. Requires the `metrics` feature.
///
/// | name | kind | labels | description |
/// |---|---|---|---|
/// | `nebula_client_call_duration_seconds` | histogram | `service`, `method`, `kind`, `outcome` | how long calls took, in seconds |
///
/// The labels are the values of [`FinishedCall`]. A call by name (`raw`) may contain arbitrary
/// names, so its service and method labels stay empty until such a call has finished with `ok` or
/// `error`, or another client has called that method. They are also empty for methods beyond the
/// first 1024.
///
/// This interceptor does not see calls rejected by an earlier interceptor. Each histogram is
/// registered on its first call, so install the recorder before then.
///
/// ```
/// use nebula::intercept::ClientMetrics;
/// use nebula::prelude::*;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let node = Node::builder("web").intercept(ClientMetrics::new()).start().await?;
/// # node.shutdown().await
/// # }
/// ```
#[derive(Debug)]
pub struct ClientMetrics {
    methods: RwLock<SeriesByMethod>,
}

#[derive(Debug, Default)]
struct SeriesByMethod {
    /// The series of each method, by service and method.
    named: BTreeMap<Box<str>, BTreeMap<Box<str>, Vec<DurationSeries>>>,
    /// The number of methods in `named`.
    count: usize,
    unnamed: Vec<DurationSeries>,
}

#[derive(Debug)]
struct DurationSeries {
    kind: Box<str>,
    outcome: Box<str>,
    seconds: Histogram,
}

impl ClientMetrics {
    /// Creates the interceptor for the currently installed recorder.
    pub fn new() -> Self {
        describe_histogram!(
            DURATION_METRIC,
            Unit::Seconds,
            "duration of this node's outgoing calls"
        );
        Self { methods: RwLock::default() }
    }

    /// Returns the histogram of a call, if it is registered.
    fn registered(&self, call: &FinishedCall<'_>) -> Option<Histogram> {
        let methods = self.methods.read();
        let method_series = match methods.series(call.service(), call.method()) {
            Some(method_series) => method_series,
            None if methods.may_add_method(call) => return None,
            None => &methods.unnamed,
        };
        Some(method_series.iter().find(|series| series.matches(call))?.seconds.clone())
    }

    /// Registers the histogram of a call, labelled with its service and method if allowed.
    fn register(&self, call: &FinishedCall<'_>) -> Histogram {
        let is_named = self.methods.write().add_method(call);
        let (service, method) = if is_named { (call.service(), call.method()) } else { ("", "") };
        // This calls into the recorder, so no lock may be held, even if the histogram turns out to
        // be registered already.
        let series = DurationSeries::register(service, method, call);
        let seconds = series.seconds.clone();
        let mut methods = self.methods.write();
        let method_series = if is_named {
            methods.named.entry(service.into()).or_default().entry(method.into()).or_default()
        } else {
            &mut methods.unnamed
        };
        if !method_series.iter().any(|series| series.matches(call)) {
            method_series.push(series);
        }
        drop(methods);
        seconds
    }
}

impl SeriesByMethod {
    fn series(&self, service: &str, method: &str) -> Option<&Vec<DurationSeries>> {
        self.named.get(service)?.get(method)
    }

    /// Whether a call may create the first series of its method.
    fn may_add_method(&self, call: &FinishedCall<'_>) -> bool {
        let is_known = call.kind() != "raw" || matches!(call.outcome(), "ok" | "error");
        is_known && self.count < MAX_METHODS
    }

    /// Adds the method of a call, if it is missing. Returns false if it may not be added.
    fn add_method(&mut self, call: &FinishedCall<'_>) -> bool {
        let service = call.service();
        let method = call.method();
        if self.series(service, method).is_some() {
            return true;
        }
        let may_add = self.may_add_method(call);
        if may_add {
            self.named.entry(service.into()).or_default().insert(method.into(), Vec::new());
            self.count += 1;
        }
        may_add
    }
}

impl Default for ClientMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Interceptor for ClientMetrics {
    fn after(&self, call: &FinishedCall<'_>) {
        let seconds = self.registered(call).unwrap_or_else(|| self.register(call));
        seconds.record(call.elapsed().as_secs_f64());
    }
}

impl DurationSeries {
    fn register(service: &str, method: &str, call: &FinishedCall<'_>) -> Self {
        let kind = call.kind();
        let outcome = call.outcome();
        let seconds = histogram!(
            DURATION_METRIC,
            "service" => service.to_owned(),
            "method" => method.to_owned(),
            "kind" => kind.to_owned(),
            "outcome" => outcome.to_owned(),
        );
        Self { kind: kind.into(), outcome: outcome.into(), seconds }
    }

    fn matches(&self, call: &FinishedCall<'_>) -> bool {
        *self.kind == *call.kind() && *self.outcome == *call.outcome()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;
    use std::time::Duration;

    use metrics::{
        Counter, Gauge, Key, KeyName, Metadata, Recorder, SharedString, with_local_recorder,
    };

    use super::*;

    fn record_call(metrics: &ClientMetrics, method: &str, kind: &str, outcome: &str) {
        let elapsed = Duration::from_secs(1);
        metrics.after(&FinishedCall {
            names: ("S", method),
            kind,
            outcome,
            elapsed,
            metadata: None,
        });
    }

    fn labelled(metrics: &ClientMetrics) -> Vec<(String, usize)> {
        let methods = metrics.methods.read();
        let row =
            |(method, series): (&str, &Vec<DurationSeries>)| (method.to_owned(), series.len());
        let named = methods.named.values().flatten().map(|(method, series)| (&**method, series));
        [("", &methods.unnamed)].into_iter().chain(named).map(row).collect()
    }

    fn rows(rows: &[(&str, usize)]) -> Vec<(String, usize)> {
        rows.iter().map(|(method, series)| (method.to_string(), *series)).collect()
    }

    #[test]
    fn raw_call_names_become_labels_only_once_the_method_is_known() {
        let metrics = ClientMetrics::new();
        for method in ["a", "b", "c"] {
            record_call(&metrics, method, "raw", "no_provider");
            record_call(&metrics, method, "raw", "dropped");
        }
        assert_eq!(labelled(&metrics), rows(&[("", 2)]));
        record_call(&metrics, "a", "raw", "ok");
        record_call(&metrics, "a", "raw", "no_provider");
        record_call(&metrics, "b", "one", "no_provider");
        record_call(&metrics, "b", "raw", "no_provider");
        record_call(&metrics, "c", "raw", "no_provider");
        assert_eq!(labelled(&metrics), rows(&[("", 2), ("a", 2), ("b", 2)]));
    }

    #[test]
    fn method_labels_are_limited_to_the_first_1024_methods() {
        let metrics = ClientMetrics::new();
        // Unlabelled calls do not count towards the limit.
        record_call(&metrics, "unknown", "raw", "no_provider");
        for method in 0..MAX_METHODS + 9 {
            record_call(&metrics, &method.to_string(), "raw", "ok");
        }
        record_call(&metrics, "0", "raw", "error");
        let all = labelled(&metrics);
        assert_eq!(all.len(), MAX_METHODS + 1);
        assert_eq!(all[..2], rows(&[("", 2), ("0", 2)]));
        assert!(all.iter().any(|(method, _)| *method == (MAX_METHODS - 1).to_string()));
    }

    /// Calls without their own series do not block each other.
    #[test]
    fn registered_series_need_no_write_lock() {
        let metrics = &ClientMetrics::new();
        record_call(metrics, "nobody", "raw", "no_provider");
        for method in 0..=MAX_METHODS {
            record_call(metrics, &method.to_string(), "one", "ok");
        }
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            let read = metrics.methods.read();
            scope.spawn(move || {
                record_call(metrics, "anybody", "raw", "no_provider");
                record_call(metrics, "beyond", "one", "ok");
                sender.send(())
            });
            // The timeout is reached only if the test fails.
            let done = receiver.recv_timeout(Duration::from_secs(10));
            drop(read);
            assert_eq!(done, Ok(()));
        });
    }

    /// A recorder that checks that no lock is held when it is called.
    struct LockCheckingRecorder<'m>(&'m ClientMetrics, AtomicUsize);

    impl Recorder for LockCheckingRecorder<'_> {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
            Counter::noop()
        }

        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }

        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            assert!(self.0.methods.try_write().is_some(), "the recorder was called under a lock");
            self.1.fetch_add(1, SeqCst);
            Histogram::noop()
        }
    }

    #[test]
    fn recorder_is_called_without_a_lock() {
        let metrics = ClientMetrics::new();
        let recorder = LockCheckingRecorder(&metrics, AtomicUsize::new(0));
        with_local_recorder(&recorder, || {
            for _ in 0..2 {
                record_call(&metrics, "a", "one", "ok");
                record_call(&metrics, "a", "one", "error");
                record_call(&metrics, "b", "raw", "no_provider");
            }
        });
        assert_eq!(recorder.1.load(SeqCst), 3);
    }
}
