use super::call::{CallState, Progress};
use super::cluster::Cluster;
use super::world::Time;

impl Cluster {
    /// The calls that began in `[from, to)`.
    pub(super) fn begun(&self, from: Time, to: Time) -> impl Iterator<Item = &CallState> {
        self.call_states.iter().filter(move |call| (from..to).contains(&call.began))
    }

    /// The number of successes and the number of calls.
    pub(super) fn succeeded(&self, from: Time, to: Time) -> (usize, usize) {
        let ok = |call: &&CallState| call.outcome.is_some_and(|outcome| outcome.ok);
        (self.begun(from, to).filter(ok).count(), self.begun(from, to).count())
    }

    /// The durations of the calls, sorted.
    pub(super) fn times(&self, from: Time, to: Time) -> Vec<Time> {
        let took =
            |call: &CallState| call.outcome.map_or(Time::MAX, |outcome| outcome.at - call.began);
        let mut times: Vec<_> = self.begun(from, to).map(took).collect();
        times.sort_unstable();
        times
    }

    /// Per server, the number of calls whose first attempt went to it.
    pub(super) fn firsts(&self, from: Time, to: Time, caller: Option<usize>) -> Vec<usize> {
        let mut firsts = vec![0; self.plan.servers];
        for call in self.begun(from, to) {
            if let Progress::Unicast(one) = &call.progress
                && let Some(first) = one.first
                && caller.is_none_or(|caller| caller == call.caller)
            {
                firsts[first] += 1;
            }
        }
        firsts
    }
}

/// The quantile of the sorted times, given in permille.
pub(super) fn permille(times: &[Time], permille: usize) -> Time {
    times
        .get((times.len() * permille / 1000).min(times.len().saturating_sub(1)))
        .copied()
        .unwrap_or(0)
}

/// An upper bound for the successes in `draws` Bernoulli trials with probability `share`: six
/// standard deviations above the mean, plus one for rounding.
pub(super) fn at_most(draws: usize, share: f64) -> usize {
    let (draws, share) = (draws as f64, share.min(1.0));
    (draws * share + 6.0 * (draws * share * (1.0 - share)).sqrt()).ceil() as usize + 1
}
