//! Call counts and durations, reported through the `metrics` facade.

use std::borrow::Cow;
use std::sync::OnceLock;

use metrics::{Counter, Gauge, Histogram, Unit, counter, gauge, histogram};

use super::common::{OUTCOMES, outcome};
use crate::contract::error::Result;
use crate::contract::info::MethodInfo;
use crate::serve::plugin::{Around, Finished, Host, Plugin, Refusal};
use crate::serve::supervisor::children::Children;

/// Records call counts and durations of a service through the `metrics` facade, for whichever
/// recorder is installed. Needs the feature `metrics`.
///
/// | name | kind | labels | is |
/// |---|---|---|---|
/// | `nebula_calls_total` | counter | `service`, `method`, `outcome` | finished calls |
/// | `nebula_call_seconds` | histogram | `service`, `method` | call duration, in seconds |
/// | `nebula_calls_in_flight` | gauge | `service`, `method` | calls in flight |
///
/// The labels are wire names, and `outcome` is one of `replied`, `failed` (an application error),
/// `denied`, `overloaded`, `unavailable`, `expired`, `broken` (a plugin failed), `panicked` and
/// `cancelled`. So each method has eleven series, independent of callers and arguments.
///
/// `expired` means that a plugin timed the call out. A call that reaches its own deadline counts as
/// `cancelled`, like one whose handler is dropped with its caller.
///
/// All calls that reach the plugins are counted, including those that another plugin rejects or
/// answers. The duration is measured from the first plugin to the end, excluding time spent in
/// queues. Calls in flight are those that have reached this plugin. Calls rejected at admission are
/// not counted.
///
/// Add this plugin first, so that it sees all calls in flight. A call to a full or paused service
/// is counted in `nebula_calls_refused_total` instead.
///
/// The series of all methods are registered when the service starts, so install the recorder first.
/// Recording a call then needs no lookup and no allocation, except the allocation for the `around`
/// hook.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Indexed by method position.
    methods: OnceLock<Box<[Option<MethodMetrics>]>>,
}

/// The metrics of one method.
#[derive(Debug)]
struct MethodMetrics {
    calls_by_outcome: [Counter; OUTCOMES.len()],
    duration: Histogram,
    in_flight: InFlightGauge,
}

#[derive(Clone)]
struct InFlightGauge(Gauge);

impl std::fmt::Debug for InFlightGauge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InFlight")
    }
}

const CALLS_TOTAL: &str = "nebula_calls_total";
const CALL_SECONDS: &str = "nebula_call_seconds";
const CALLS_IN_FLIGHT: &str = "nebula_calls_in_flight";

impl Metrics {
    /// Uses the recorder that is installed when the service starts.
    pub fn new() -> Self {
        Self::default()
    }

    fn series(&self, method: &'static MethodInfo) -> Option<&MethodMetrics> {
        self.methods.get()?.get(usize::from(method.position()))?.as_ref()
    }
}

impl MethodMetrics {
    fn register(method: &'static MethodInfo) -> Self {
        let service = method.service_name();
        let method = method.method_name();
        Self {
            calls_by_outcome: OUTCOMES.map(|outcome| {
                counter!(CALLS_TOTAL, "service" => service, "method" => method, "outcome" => outcome)
            }),
            duration: histogram!(CALL_SECONDS, "service" => service, "method" => method),
            in_flight: InFlightGauge(gauge!(CALLS_IN_FLIGHT, "service" => service, "method" => method)),
        }
    }
}

/// Counts a call as in flight until dropped.
struct InFlightGuard<'p>(&'p Gauge);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

#[macula_macros::plugin]
impl Plugin for Metrics {
    fn name(&self) -> Cow<'static, str> {
        "metrics".into()
    }

    async fn start(&self, host: &Host) -> Result<Children> {
        metrics::describe_counter!(CALLS_TOTAL, "finished calls, by outcome");
        metrics::describe_histogram!(CALL_SECONDS, Unit::Seconds, "call duration");
        metrics::describe_gauge!(CALLS_IN_FLIGHT, "calls in flight");
        self.methods.get_or_init(|| {
            let mut all = Vec::new();
            for method in host.methods() {
                let index = usize::from(method.position());
                all.resize_with(all.len().max(index + 1), || None);
                all[index] = Some(MethodMetrics::register(method));
            }
            all.into()
        });
        Ok(Children::new())
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let gauge = self.series(call.info()).map(|series| &series.in_flight.0);
        let _guard = gauge.inspect(|gauge| gauge.increment(1.0)).map(InFlightGuard);
        call.next().await
    }

    fn after(&self, call: &mut Finished<'_>) {
        let Some(series) = self.series(call.info()) else { return };
        let outcome = outcome(call.ended());
        if let Some(index) = OUTCOMES.iter().position(|name| *name == outcome) {
            series.calls_by_outcome[index].increment(1);
        }
        series.duration.record(call.elapsed().as_secs_f64());
    }
}
