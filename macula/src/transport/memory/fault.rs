//! Simulates the faults between two addresses in one direction.
//!
//! Given the faults, a datagram's length and its send time, a [`SimulatedPath`] returns the arrival
//! times of the datagram's copies. Each direction has its own RNG, seeded from the network seed and
//! the two addresses, and every datagram draws the same number of values. So with the same seed and
//! faults, the n-th datagram of a direction always has the same outcome, regardless of traffic in
//! other directions.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::net::SocketAddr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

/// Maximum queueing delay on a bandwidth-limited path.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(500);

/// If a path is idle for more than this many outages, they are skipped rather than simulated one by
/// one.
const MAX_SIMULATED_OUTAGES: u32 = 10_000;
/// Longer than any test.
const NEVER: Duration = Duration::from_secs(1 << 32);

/// The faults of the path from one address to another; none by default.
///
/// Each `share` is a fraction of all datagrams, clamped to the range 0 to 1.
///
/// ```
/// use std::time::Duration;
/// use macula::Faults;
///
/// let bad = Faults::none().burst_loss(0.08, 10.0).delay(Duration::from_millis(225));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Faults {
    loss: f64,
    burst: BurstLoss,
    outages: MeanOutageTimes,
    delay: Duration,
    jitter: Duration,
    duplicate: f64,
    reorder: (f64, Duration),
    /// Bytes per second; zero means unlimited.
    bandwidth: u64,
}

/// Per-datagram probabilities of entering and leaving a loss burst.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct BurstLoss {
    enter_probability: f64,
    exit_probability: f64,
}

/// The mean duration of an outage, and the mean time between outages.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct MeanOutageTimes {
    downtime: Duration,
    /// `None` if the outage is permanent.
    uptime: Option<Duration>,
}

impl Faults {
    /// No faults: each datagram arrives exactly once, immediately and without reordering.
    pub fn none() -> Self {
        Self::default()
    }

    /// Drops this fraction of datagrams, independently of each other. Applies in addition to
    /// [`burst_loss`](Self::burst_loss).
    pub fn loss(self, share: f64) -> Self {
        Self { loss: probability(share), ..self }
    }

    /// Drops this fraction of datagrams, in bursts of `length` datagrams on average (at least 1).
    ///
    /// This is the Gilbert model ("Capacity of a burst-noise channel", 1960), with no loss between
    /// bursts and total loss within them. Add [`loss`](Self::loss) for the Gilbert-Elliott model.
    ///
    /// Bursts are longer than `length` where necessary, because at least one datagram passes
    /// between two bursts: 90% loss requires bursts of 9.
    pub fn burst_loss(self, share: f64, length: f64) -> Self {
        let share = probability(share);
        let exit_probability = if length > 1.0 { 1.0 / length } else { 1.0 };
        let enter_probability = exit_probability * share / (1.0 - share);
        let burst = if share >= 1.0 {
            BurstLoss { enter_probability: 1.0, exit_probability: 0.0 }
        } else if enter_probability > 1.0 {
            BurstLoss { enter_probability: 1.0, exit_probability: (1.0 - share) / share }
        } else {
            BurstLoss { enter_probability, exit_probability }
        };
        Self { burst, ..self }
    }

    /// Drops everything for this fraction of the time, in outages of `length` on average.
    ///
    /// This is the Gilbert model over time instead of datagrams. Outage timing is independent of
    /// traffic, whereas a loss burst lasts longer at lower send rates, and longest if the sender
    /// backs off until the burst is over. With a zero `length` nothing is lost, unless `share` is
    /// 1.
    pub fn outages(self, share: f64, length: Duration) -> Self {
        let share = probability(share);
        let outages = if share >= 1.0 {
            MeanOutageTimes { downtime: Duration::MAX, uptime: None }
        } else if share <= 0.0 || length.is_zero() {
            MeanOutageTimes::default()
        } else {
            let uptime = length.as_secs_f64() * (1.0 - share) / share;
            let uptime = Duration::try_from_secs_f64(uptime).unwrap_or(Duration::MAX);
            MeanOutageTimes { downtime: length, uptime: Some(uptime) }
        };
        Self { outages, ..self }
    }

    /// Delays every datagram. If both directions have this delay, a round trip takes twice as long.
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Adds a random delay to each copy of a datagram, uniform from zero to `max`. This can
    /// reorder datagrams.
    pub fn jitter(self, max: Duration) -> Self {
        Self { jitter: max, ..self }
    }

    /// Delivers this fraction of datagrams twice.
    pub fn duplicate(self, share: f64) -> Self {
        Self { duplicate: probability(share), ..self }
    }

    /// Holds back this fraction of datagrams, so that datagrams sent up to `by` later overtake
    /// them.
    pub fn reorder(self, share: f64, by: Duration) -> Self {
        Self { reorder: (probability(share), by), ..self }
    }

    /// Limits the bandwidth; zero removes the limit. Excess datagrams are queued, and dropped if
    /// they would wait more than 500 ms.
    pub fn bandwidth(self, bytes_per_second: u64) -> Self {
        Self { bandwidth: bytes_per_second, ..self }
    }

    /// The transmission time of `bytes` at this bandwidth.
    pub(super) fn transmission_time(&self, bytes: usize) -> Duration {
        let nanos = (bytes as u64).saturating_mul(1_000_000_000).checked_div(self.bandwidth);
        Duration::from_nanos(nanos.unwrap_or_default())
    }

    pub(super) const fn fixed_delay(&self) -> Duration {
        self.delay
    }

    /// Whether every datagram is lost.
    pub fn is_total(&self) -> bool {
        let is_permanent_outage = !self.outages.downtime.is_zero() && self.outages.uptime.is_none();
        self.loss >= 1.0
            || is_permanent_outage
            || (self.burst.enter_probability >= 1.0 && self.burst.exit_probability <= 0.0)
    }
}

/// The arrival delays of a datagram's copies; `None` for a lost copy.
pub(super) type ArrivalDelays = [Option<Duration>; 2];

/// The simulated path in one direction between two addresses.
#[derive(Debug)]
pub(super) struct SimulatedPath {
    rng: StdRng,
    in_burst: bool,
    /// Whether an outage is in progress, and when that changes next. Outages have their own RNG,
    /// because they are sampled over time rather than per datagram.
    outage: Option<(bool, Instant)>,
    outage_rng: StdRng,
    /// The time at which all earlier datagrams have been transmitted.
    idle_at: Option<Instant>,
}

impl SimulatedPath {
    pub(super) fn new(seed: u64, from: SocketAddr, to: SocketAddr) -> Self {
        let seeded_rng = |purpose| {
            let name = format!("{seed} {from} {to} {purpose}");
            StdRng::from_seed(blake3::hash(name.as_bytes()).into())
        };
        let rng = seeded_rng("datagrams");
        let outage_rng = seeded_rng("outages");
        Self { rng, in_burst: false, outage: None, outage_rng, idle_at: None }
    }

    /// Returns the delays of the next datagram, which has `bytes` bytes and is sent `now`.
    pub(super) fn next(&mut self, faults: &Faults, bytes: usize, now: Instant) -> ArrivalDelays {
        // Always draw all random values, so that enabling one fault does not shift the random
        // sequence of another.
        let [burst, loss, duplicate_draw, reorder_draw, first, second] =
            std::array::from_fn(|_| self.rng.random_range(0.0..1.0));
        let BurstLoss { enter_probability, exit_probability } = faults.burst;
        self.in_burst =
            if self.in_burst { burst >= exit_probability } else { burst < enter_probability };
        if enter_probability <= 0.0 {
            self.in_burst = false;
        }
        if self.is_in_outage(&faults.outages, now) || self.in_burst || loss < faults.loss {
            return [None, None];
        }
        let Some(queued) = self.queue(faults.bandwidth, bytes, now) else { return [None, None] };
        let mut delay = faults.delay.saturating_add(queued);
        if reorder_draw < faults.reorder.0 {
            delay = delay.saturating_add(faults.reorder.1);
        }
        let with_jitter = |draw| delay.saturating_add(faults.jitter.mul_f64(draw));
        [Some(with_jitter(first)), (duplicate_draw < faults.duplicate).then(|| with_jitter(second))]
    }

    /// Whether there is an outage now.
    fn is_in_outage(&mut self, outages: &MeanOutageTimes, now: Instant) -> bool {
        let MeanOutageTimes { downtime, uptime: Some(uptime) } = *outages else {
            self.outage = None;
            return !outages.downtime.is_zero();
        };
        let rng = &mut self.outage_rng;
        let mut draw = |mean: Duration| {
            let factor: f64 = -(1.0 - rng.random_range(0.0..1.0f64)).ln();
            let time = Duration::try_from_secs_f64(mean.as_secs_f64() * factor);
            time.unwrap_or(Duration::MAX)
        };
        let never = now + NEVER;
        let after = |start: Instant, time| start.checked_add(time).unwrap_or(never);
        let (mut is_down, mut until) =
            self.outage.unwrap_or_else(|| (false, after(now, draw(uptime))));
        // After a long idle period, the path's state is independent of its previous state.
        let max_simulated_time =
            downtime.saturating_add(uptime).saturating_mul(MAX_SIMULATED_OUTAGES);
        if now.saturating_duration_since(until) > max_simulated_time {
            is_down = false;
            until = after(now, draw(uptime));
        }
        while until <= now {
            is_down = !is_down;
            until = after(until, draw(if is_down { downtime } else { uptime }));
        }
        self.outage = Some((is_down, until));
        is_down
    }

    /// The datagram's queueing and transmission delay, or `None` if it would be queued too long.
    fn queue(&mut self, bandwidth: u64, bytes: usize, now: Instant) -> Option<Duration> {
        if bandwidth == 0 {
            self.idle_at = None;
            return Some(Duration::ZERO);
        }
        let start = self.idle_at.map_or(now, |idle_at| idle_at.max(now));
        if start - now > MAX_QUEUE_DELAY {
            return None;
        }
        let transmitted_at = start + Duration::from_secs_f64(bytes as f64 / bandwidth as f64);
        self.idle_at = Some(transmitted_at);
        Some(transmitted_at - now)
    }
}

fn probability(share: f64) -> f64 {
    if share.is_nan() { 0.0 } else { share.clamp(0.0, 1.0) }
}

#[cfg(test)]
mod tests;
