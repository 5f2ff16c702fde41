//! Shared state metrics for the `metrics` facade; no-ops without the feature. The names are listed
//! in `docs/reference/metrics.md`.

/// Size and replication statistics for one kind of object on a node.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct ExchangeStats {
    pub(super) entries: usize,
    /// The size of the entries, as counted against the limit.
    pub(super) bytes: usize,
    /// The total number of changes sent to peers.
    pub(super) sent: u64,
    /// The total number of changes received from peers.
    pub(super) received: u64,
    /// Whether the copy on disk cannot be written.
    pub(super) is_storage_failing: bool,
}

/// A node's metrics for one kind of object.
#[cfg(feature = "metrics")]
pub(super) struct SharedMetrics {
    entries: metrics::Gauge,
    bytes: metrics::Gauge,
    sent: metrics::Counter,
    received: metrics::Counter,
    storage_failing: metrics::Gauge,
}

#[cfg(feature = "metrics")]
impl SharedMetrics {
    pub(super) fn new(node: &str, kind: &'static str) -> Self {
        let gauge = |name: &'static str, unit, description: &'static str| {
            metrics::describe_gauge!(name, unit, description);
            metrics::gauge!(name, "node" => node.to_owned(), "kind" => kind)
        };
        let counter = |name: &'static str, description: &'static str| {
            metrics::describe_counter!(name, metrics::Unit::Count, description);
            metrics::counter!(name, "node" => node.to_owned(), "kind" => kind)
        };
        Self {
            entries: gauge(
                "nebula_shared_entries",
                metrics::Unit::Count,
                "shared object entries stored on this node",
            ),
            bytes: gauge(
                "nebula_shared_bytes",
                metrics::Unit::Bytes,
                "size of the shared object entries, as counted against the limit",
            ),
            sent: counter("nebula_shared_sent_total", "shared object changes sent to other nodes"),
            received: counter(
                "nebula_shared_received_total",
                "shared object changes received from other nodes",
            ),
            storage_failing: gauge(
                "nebula_shared_storage_failing",
                metrics::Unit::Count,
                "1 while the on-disk copy of shared objects cannot be written",
            ),
        }
    }

    pub(super) fn set(&self, stats: ExchangeStats) {
        let ExchangeStats { entries, bytes, sent, received, is_storage_failing } = stats;
        self.entries.set(entries as f64);
        self.bytes.set(bytes as f64);
        self.sent.absolute(sent);
        self.received.absolute(received);
        self.storage_failing.set(u8::from(is_storage_failing));
    }
}

#[cfg(not(feature = "metrics"))]
pub(super) struct SharedMetrics;

#[cfg(not(feature = "metrics"))]
impl SharedMetrics {
    pub(super) fn new(_node: &str, _kind: &'static str) -> Self {
        Self
    }

    pub(super) fn set(&self, _stats: ExchangeStats) {}
}
