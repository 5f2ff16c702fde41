//! CUBIC congestion control with a capped window, to avoid bufferbloat.
//!
//! CUBIC grows its window until packets are lost, which on a low-latency path means until the OS
//! buffers overflow. Megabytes are then queued ahead of all later data on any stream, so a small
//! request waits for most of a large body. This controller caps the bytes in flight at the
//! bandwidth-delay product of a fast network. The remaining data waits in the sender's stream
//! buffers, where small messages can overtake it.

// One connection therefore cannot saturate a network above 10 Gbit/s. A lower minimum would cut the
// latency of calls beside a stream, but halves its throughput at 128 KiB, and acknowledging sooner
// costs small calls 9 % more CPU time.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;

/// Lower bound for the cap, in bytes. With less, ACKs delayed by 25 ms stall the flow.
const MIN_WINDOW: u64 = 1 << 20;
/// The bandwidth of the fastest supported network: ten gigabits a second.
const BYTES_PER_MICRO: u64 = 1250;
/// A minimum RTT sample is used for at least this long, and at most twice as long.
const MIN_RTT_PERIOD: Duration = Duration::from_secs(5);

/// Creates [`BoundedCubic`] controllers.
#[derive(Debug, Default)]
pub(super) struct BoundedCubicFactory(Arc<CubicConfig>);

impl ControllerFactory for BoundedCubicFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        let inner = self.0.clone().build(now, current_mtu);
        Box::new(BoundedCubic { inner, min_rtt: MinRtt::default() })
    }
}

/// Cubic with a bounded window.
struct BoundedCubic {
    inner: Box<dyn Controller>,
    min_rtt: MinRtt,
}

impl Controller for BoundedCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.inner.on_sent(now, bytes, last_packet_number);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.min_rtt.add_sample(now, now.saturating_duration_since(sent));
        self.inner.on_ack(now, sent, bytes, app_limited, rtt);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.inner.on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        self.inner.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.inner.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.inner.window().min(self.min_rtt.bandwidth_delay_product())
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.inner.metrics();
        metrics.congestion_window = self.window();
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), min_rtt: self.min_rtt })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// Windowed minimum RTT. Larger samples may be inflated by the connection's own data in flight.
#[derive(Clone, Copy, Debug, Default)]
struct MinRtt {
    /// The minimum RTT of the previous period.
    previous: Option<Duration>,
    /// The start of the current period, and its minimum RTT.
    current: Option<(Instant, Duration)>,
}

impl MinRtt {
    fn add_sample(&mut self, now: Instant, sample: Duration) {
        match &mut self.current {
            Some((period_start, min_rtt))
                if now.saturating_duration_since(*period_start) < MIN_RTT_PERIOD =>
            {
                *min_rtt = sample.min(*min_rtt);
            }
            _ => {
                self.previous = self.current.map(|(_, min_rtt)| min_rtt);
                self.current = Some((now, sample));
            }
        }
    }

    /// The bandwidth-delay product of a fast network at the minimum RTT, in bytes.
    fn bandwidth_delay_product(&self) -> u64 {
        let current = self.current.map(|(_, min_rtt)| min_rtt);
        let Some(min_rtt) = self.previous.into_iter().chain(current).min() else { return u64::MAX };
        let micros = u64::try_from(min_rtt.as_micros()).unwrap_or(u64::MAX);
        micros.saturating_mul(BYTES_PER_MICRO).max(MIN_WINDOW)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn min_rtt_follows_the_shortest_recent_round_trip() {
        let (start, mut min_rtt) = (Instant::now(), MinRtt::default());
        assert_eq!(min_rtt.bandwidth_delay_product(), u64::MAX);
        min_rtt.add_sample(start, MS / 10);
        assert_eq!(min_rtt.bandwidth_delay_product(), MIN_WINDOW);
        min_rtt.add_sample(start + MIN_RTT_PERIOD - MS, 50 * MS);
        assert_eq!(min_rtt.bandwidth_delay_product(), MIN_WINDOW);
        // The path has changed.
        min_rtt.add_sample(start + MIN_RTT_PERIOD, 50 * MS);
        assert_eq!(min_rtt.bandwidth_delay_product(), MIN_WINDOW);
        min_rtt.add_sample(start + 2 * MIN_RTT_PERIOD, 50 * MS);
        assert_eq!(min_rtt.bandwidth_delay_product(), 50_000 * BYTES_PER_MICRO);
        min_rtt.add_sample(start + 2 * MIN_RTT_PERIOD, 2 * MS);
        assert_eq!(min_rtt.bandwidth_delay_product(), 2000 * BYTES_PER_MICRO);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
    fn congestion_window_is_the_smaller_of_that_of_cubic_and_the_min_rtt_bound() {
        let now = Instant::now();
        let window = |min_rtt, cubic| {
            let mut config = CubicConfig::default();
            config.initial_window(cubic);
            let inner = Arc::new(config).build(now, 1452);
            BoundedCubic { inner, min_rtt }.window()
        };
        let mut min_rtt = MinRtt::default();
        assert_eq!(window(min_rtt, 1 << 30), 1 << 30);
        min_rtt.add_sample(now, MS);
        assert_eq!(window(min_rtt, 1 << 30), 1000 * BYTES_PER_MICRO);
        assert_eq!(window(min_rtt, 20_000), 20_000);
    }
}
