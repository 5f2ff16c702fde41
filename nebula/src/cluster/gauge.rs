//! The gauges of the local node, and the loop that publishes them.

// Gauges are not added to the gossiped load reports, which take several seconds to cross 50 nodes,
// and which are too small for them.
//
// Sending gauges straight to each member takes one hop, needs less traffic than a gossip fan-out of
// the same speed, and costs nothing on nodes without gauges. Its cost grows with the cluster, so
// the interval grows too.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::Mesh;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::logic::gauges::{GaugeValues, MAX_GAUGES, MAX_NAME_BYTES, is_valid_name};
use crate::contract::error::impl_into_error;

/// The publish interval grows by this much per cluster member, which limits a node to 100 datagrams
/// per second until the interval reaches `MAX_INTERVAL`.
const INTERVAL_PER_MEMBER: Duration = Duration::from_millis(10);
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_millis(1250);
/// Unchanged gauges are sent once per this many intervals, for new nodes and lost datagrams.
const HEARTBEAT_INTERVALS: u32 = 3;

/// The bits of a gauge that was never set. Unlike a cleared gauge, it takes a slot.
const NEVER_SET: u64 = f64::NAN.to_bits() | 1;

/// A number that a node publishes to the whole cluster: see [`Node::gauge`](crate::Node::gauge).
///
/// Updates are single atomic operations, so they can be made on a hot path. Clones share the value,
/// which stays published when they are dropped.
#[derive(Clone, Debug)]
pub struct Gauge(Arc<AtomicU64>);

impl Gauge {
    /// Sets the value. NaN or an infinity [clears](Self::clear) the gauge.
    #[inline]
    pub fn set(&self, value: f64) {
        self.0.store(value.to_bits(), Relaxed);
    }

    /// Adds to the value, as for a queue length. A gauge without a value starts at zero.
    #[inline]
    pub fn add(&self, delta: f64) {
        let add = |bits| Some((finite(bits).unwrap_or(0.0) + delta).to_bits());
        self.0.try_update(Relaxed, Relaxed, add).discard("`add` returns `Some`");
    }

    /// Removes the value, and frees the gauge's slot among the 16 of its node. If it is set again while
    /// other gauges have all slots, it is published once one is free, and an error is logged.
    pub fn clear(&self) {
        self.set(f64::NAN);
    }

    /// The current value, if there is one.
    pub(crate) fn get(&self) -> Option<f64> {
        finite(self.0.load(Relaxed))
    }

    fn is_cleared(&self) -> bool {
        let bits = self.0.load(Relaxed);
        bits != NEVER_SET && finite(bits).is_none()
    }
}

/// Decodes the bits of an `f64`. A value that is not finite means that the gauge is unset.
fn finite(bits: u64) -> Option<f64> {
    Some(f64::from_bits(bits)).filter(|value| value.is_finite())
}

/// A gauge cannot be created or set.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum GaugeError {
    /// The name is invalid. Holds its first 64 characters.
    #[error(
        "invalid gauge name `{}`: it must be 1 to {MAX_NAME_BYTES} ASCII letters, digits, `_`, `.` \
         or `-`",
        Safe(.0)
    )]
    InvalidName(String),
    /// The node already has 16 other gauges that are not cleared.
    #[error(
        "cannot create gauge `{0}`: a node can have at most {MAX_GAUGES} gauges; clear one, or use labels"
    )]
    TooMany(String),
}

impl_into_error!(GaugeError);

type NamedGauge = (Box<str>, Gauge);

/// The gauges of the local node.
#[derive(Debug, Default)]
pub(crate) struct GaugeRegistry {
    /// In the order of their claims to a slot. `None` until the first gauge is created.
    gauges: Mutex<Option<Vec<NamedGauge>>>,
    /// Lets `publish` start once there is a gauge.
    created: Notify,
}

impl GaugeRegistry {
    pub(crate) fn get_or_create(&self, name: &str) -> Result<Gauge, GaugeError> {
        if !is_valid_name(name) {
            return Err(GaugeError::InvalidName(name.chars().take(64).collect()));
        }
        let mut gauges = self.gauges.lock();
        let gauges = gauges.get_or_insert_default();

        // Without a value or a handle, nothing is left of a gauge.
        gauges.retain(|(_, gauge)| gauge.get().is_some() || Arc::strong_count(&gauge.0) > 1);
        if let Some((_, gauge)) = gauges.iter().find(|(existing, _)| **existing == *name) {
            return Ok(gauge.clone());
        }
        if gauges.iter().filter(|(_, gauge)| !gauge.is_cleared()).count() >= MAX_GAUGES {
            return Err(GaugeError::TooMany(name.to_owned()));
        }

        let gauge = Gauge(Arc::new(AtomicU64::new(NEVER_SET)));
        gauges.push((name.into(), gauge.clone()));
        gauges.sort_by_cached_key(|(_, gauge)| gauge.is_cleared());
        self.created.notify_one();
        Ok(gauge)
    }

    /// The values, and the name of a gauge that has found no slot, if there is one. `None` if this
    /// node has never created a gauge.
    fn values(&self) -> Option<(GaugeValues, Option<Box<str>>)> {
        let gauges = self.gauges.lock();
        let mut set =
            gauges.as_ref()?.iter().filter_map(|(name, gauge)| Some((&**name, gauge.get()?)));
        let values = set.by_ref().take(MAX_GAUGES).collect();
        Some((values, set.next().map(|(name, _)| name.into())))
    }

    /// The current values for a peer, unless this node has never created a gauge.
    pub(crate) fn encoded(&self) -> Option<Vec<u8>> {
        self.values().map(|(values, _)| values.encode())
    }

    /// Waits until the first gauge is created, then publishes the gauges forever.
    pub(crate) async fn publish(&self, mesh: &Mesh) {
        self.created.notified().await;
        let mut last: Option<(GaugeValues, Instant)> = None;
        let mut reported = None;

        loop {
            let members = u32::try_from(mesh.view().nodes().len()).unwrap_or(u32::MAX);
            let interval = (INTERVAL_PER_MEMBER * members).clamp(MIN_INTERVAL, MAX_INTERVAL);
            sleep(interval).await;

            let (values, surplus) = self.values().unwrap_or_default();
            if let Some(gauge) = surplus.as_deref().filter(|_| surplus != reported) {
                tracing::error!(target: "nebula::cluster::live", gauge, "cannot publish a gauge: others have taken all slots since it was cleared");
            }
            reported = surplus;

            let is_due = |(sent, sent_at): &(_, Instant)| {
                *sent != values || sent_at.elapsed() >= interval * HEARTBEAT_INTERVALS
            };
            if last.as_ref().is_none_or(is_due) {
                if mesh.broadcast_fact(values.encode().into()).is_err() {
                    tracing::error!(target: "nebula::cluster::live", "cannot publish the gauges: they are too large");
                }
                last = Some((values, Instant::now()));
            }
        }
    }
}
