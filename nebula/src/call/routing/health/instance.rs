//! What a caller knows about one instance of a service.

use std::time::Duration;

use tokio::time::Instant;

use super::breaker::{Breaker, Ejection};
use super::error_rate::ErrorRate;
use crate::contract::fields::LoadReport;

/// A method's load is asked for at most this often, and the report expires after the TTL. Otherwise
/// a report of high load would keep callers away, so no reply would ever refresh it.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
const REPORT_TTL: Duration = Duration::from_secs(2);
/// How long the load at which a method became congested is remembered. Reports lag, so without
/// this callers would overload a preferred instance again each time that it recovers.
const CAPACITY_TTL: Duration = Duration::from_secs(60);

/// An attempt in flight. `Router::begin` fills it in, and `Router::end` takes it back with the
/// attempt's outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) began: Instant,
    /// Whether the result counts towards the error rate. It does not if the caller chose the node
    /// for its data, because the arguments then differ between nodes.
    pub(crate) counts_for_error_rate: bool,
    pub(crate) is_local: bool,
    /// Whether the request asks for a load report. The router clears this if none is due.
    pub(crate) requests_load: bool,
    /// Whether the attempt was added to `MethodState::in_flight`, and must be subtracted again.
    pub(in crate::call::routing) is_counted_in_flight: bool,
    /// Whether the attempt tests if an ejected instance has recovered.
    is_probe: bool,
}

impl Ticket {
    pub(crate) fn remote(began: Instant, counts_for_error_rate: bool, requests_load: bool) -> Self {
        Self { is_local: false, requests_load, ..Self::local(began, counts_for_error_rate) }
    }

    pub(crate) fn local(began: Instant, counts_for_error_rate: bool) -> Self {
        Self {
            began,
            counts_for_error_rate,
            is_local: true,
            requests_load: false,
            is_counted_in_flight: false,
            is_probe: false,
        }
    }
}

/// The health of a service on one node. A circuit breaker *ejects* a failing instance for a while,
/// and then lets one call, the *probe*, through.
#[derive(Debug, Default)]
pub(in crate::call::routing) struct Instance {
    /// The beginning of its slow start. Set when the instance is first ranked.
    pub(super) started_at: Option<Instant>,
    pub(super) errors: ErrorRate,
    /// Ejects the instance for all methods, after lost connections, panics or a high error rate.
    pub(super) breaker: Breaker,
    /// The start of the call that last ended an ejection.
    pub(super) recovered_at: Option<Instant>,
    /// The start of the call that last ended an ejection by `breaker`, rather than for timeouts.
    pub(super) repaired_at: Option<Instant>,
    /// The methods that were called here.
    pub(super) methods: Vec<MethodState>,
}

#[derive(Debug, Default)]
pub(in crate::call::routing) struct MethodState {
    id: u64,
    /// This caller's calls, including open streams and calls that wait for a connection.
    pub(super) in_flight: u32,
    /// Ejects the instance for this method only, after timeouts.
    pub(super) timeout_breaker: Breaker,
    /// The end of the delay that the instance requested when it rejected a call as overloaded.
    pub(super) shedding_until: Option<Instant>,
    report_requested_at: Option<Instant>,
    /// The last report, without this caller's calls, and its time.
    report: Option<(LoadReport, Instant)>,
    /// Half the load at which the method last became congested, and when that was.
    capacity: Option<(u32, Instant)>,
}

impl Instance {
    pub(super) fn find(&self, id: u64) -> Option<&MethodState> {
        self.methods.iter().find(|method| method.id == id)
    }

    #[inline]
    pub(in crate::call::routing) fn method(&mut self, id: u64) -> &mut MethodState {
        let at = self.methods.iter().position(|method| method.id == id);
        let at = at.unwrap_or_else(|| self.add_method(id));
        &mut self.methods[at]
    }

    #[cold]
    fn add_method(&mut self, id: u64) -> usize {
        self.methods.reserve_exact(1);
        self.methods.push(MethodState { id, ..MethodState::default() });
        self.methods.len() - 1
    }

    /// The ejections that concern a method, until a probe has succeeded.
    pub(super) fn ejections(&self, method: u64) -> impl Iterator<Item = &Ejection> {
        let timeout_ejection =
            self.find(method).and_then(|method| method.timeout_breaker.ejection.as_deref());
        self.breaker.ejection.as_deref().into_iter().chain(timeout_ejection)
    }

    /// Records successes that were counted elsewhere.
    pub(in crate::call::routing) fn add_successes(&mut self, now: Instant, count: u32) {
        if count > 0 {
            self.errors.add_successes(now, count);
        }
    }

    /// Counts an attempt as in flight, and notes in its ticket whether it is a probe and whether it
    /// requests a load report.
    pub(in crate::call::routing) fn begin(&mut self, method: u64, ticket: &mut Ticket) {
        let now = ticket.began;
        if self.breaker.begin(now) {
            // The error rate must not expire during a long ejection, so that the probe adds to it.
            self.errors.renew(now);
            ticket.is_probe = true;
        }

        let method = self.method(method);
        method.in_flight += 1;
        ticket.is_counted_in_flight = true;
        ticket.is_probe |= method.timeout_breaker.begin(now);

        ticket.requests_load = ticket.requests_load
            && method.report_requested_at.is_none_or(|at| now >= at + REPORT_INTERVAL);
        if ticket.requests_load {
            method.report_requested_at = Some(now);
        }
    }

    /// Undoes [`begin`](Self::begin).
    pub(super) fn release(&mut self, method: u64, ticket: Ticket) {
        let method = self.method(method);
        method.in_flight = method.in_flight.saturating_sub(ticket.is_counted_in_flight.into());
        if ticket.is_probe {
            method.timeout_breaker.end_probe(ticket.began);
            self.breaker.end_probe(ticket.began);
        }
    }
}

impl MethodState {
    fn report(&self, now: Instant) -> Option<LoadReport> {
        self.report.filter(|(_, at)| now < *at + REPORT_TTL).map(|(report, _)| report)
    }

    pub(in crate::call::routing) fn set_report(&mut self, now: Instant, report: LoadReport) {
        let was_congested = self.report(now).is_some_and(|last| last.is_congested);
        if report.is_congested && !was_congested {
            self.capacity = Some((report.calls.div_ceil(2), now));
        }

        // `load` adds this caller's current calls, which must not count twice.
        let calls = report.calls.saturating_sub(self.in_flight);
        self.report = Some((LoadReport { calls, ..report }, now));
    }

    /// The load of a remote instance, and whether it is congested: by its own report, or because
    /// the load has reached the remembered `capacity`.
    pub(super) fn load(&self, now: Instant) -> (u32, bool) {
        let report = self.report(now);
        let load = self.in_flight.saturating_add(report.map_or(0, |report| report.calls));
        let is_full = |(calls, at)| load >= calls && now < at + CAPACITY_TTL;
        let is_reported = report.is_some_and(|report| report.is_congested);
        (load, is_reported || self.capacity.is_some_and(is_full))
    }

    pub(super) fn is_shedding(&self, now: Instant) -> bool {
        self.shedding_until.is_some_and(|until| now < until)
    }
}
