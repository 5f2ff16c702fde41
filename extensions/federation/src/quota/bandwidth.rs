//! A leaky bucket that flows share by generalized processor sharing.
//!
//! Each flow has a debt: the time that its bytes take at the full rate. The flows with a debt split
//! the rate and the burst allowance equally. So one flow can use the whole rate, and a flow that
//! stays within its share never waits. No flow waits while the total is within the burst allowance.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::time::Duration;

use tokio::time::Instant;

use super::Flow;

/// Burst allowance: the debt that causes no wait.
const BURST_ALLOWANCE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct BandwidthLimiter {
    bytes_per_second: f64,
    /// If not, every flow waits for the total debt.
    is_fair: bool,
    /// In ascending order of debt.
    debts: Vec<(Flow, Duration)>,
    updated_at: Instant,
}

impl BandwidthLimiter {
    pub(super) fn new(bytes_per_second: u64, is_fair: bool, now: Instant) -> Self {
        Self {
            bytes_per_second: bytes_per_second.max(1) as f64,
            is_fair,
            debts: Vec::new(),
            updated_at: now,
        }
    }

    pub(super) fn burst_bytes(&self) -> usize {
        (self.bytes_per_second * BURST_ALLOWANCE.as_secs_f64()) as usize
    }

    pub(super) fn is_idle(&mut self, now: Instant) -> bool {
        self.repay(now);
        self.debts.is_empty()
    }

    /// Charges `bytes` to a flow, and returns the delay before the flow may send more.
    pub(super) fn charge(&mut self, flow: Flow, bytes: usize, now: Instant) -> Duration {
        self.repay(now);
        let mut debt = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        if let Some(index) = self.debts.iter().position(|(other, _)| *other == flow) {
            debt += self.debts.remove(index).1;
        }
        let index = self.debts.partition_point(|(_, other)| *other < debt);
        self.debts.insert(index, (flow, debt));
        let total: Duration = self.debts.iter().map(|(_, debt)| *debt).sum();
        let total_wait = total.saturating_sub(BURST_ALLOWANCE);
        if !self.is_fair {
            return total_wait;
        }
        let excess = debt.saturating_sub(BURST_ALLOWANCE / self.debts.len() as u32);
        total_wait.min(self.debts.iter().map(|(_, debt)| excess.min(*debt)).sum())
    }

    /// Divides the elapsed time among the flows. What a small debt leaves goes to the larger ones.
    fn repay(&mut self, now: Instant) {
        let mut budget = now.saturating_duration_since(self.updated_at);
        self.updated_at += budget;
        let mut flows = self.debts.len() as u32;
        self.debts.retain_mut(|(_, debt)| {
            let repaid = (budget / flows).min(*debt);
            budget -= repaid;
            flows -= 1;
            *debt -= repaid;
            !debt.is_zero()
        });
    }
}
