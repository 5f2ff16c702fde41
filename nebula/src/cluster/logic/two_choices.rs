//! Load balancing by the power of two choices.
//!
//! Of two random nodes, the less loaded is tried first. This keeps callers with the same stale load
//! metrics from herding onto one node.
//!
//! Source: M. Mitzenmacher, "The power of two choices in randomized load balancing" (2001).

use rand::{Rng, RngExt};

/// Returns the indexes in `open` in the order in which they are tried, each exactly once.
pub(crate) fn two_choices<R: Rng>(
    open: Vec<usize>,
    load: impl Fn(usize) -> u32,
    rng: &mut R,
) -> Vec<usize> {
    two_choices_by(open, |a, b| load(a) < load(b), rng)
}

/// Like [`two_choices`], but with a custom comparison: `beats(a, b)` is true if `a` is better than
/// `b`.
pub(crate) fn two_choices_by<R: Rng>(
    mut open: Vec<usize>,
    beats: impl Fn(usize, usize) -> bool,
    rng: &mut R,
) -> Vec<usize> {
    let mut order = Vec::with_capacity(open.len());
    while open.len() > 1 {
        let first = rng.random_range(0..open.len());
        let other = (first + rng.random_range(1..open.len())) % open.len();
        let other_is = beats(open[other], open[first]) != cfg!(mutant = "heavier_of_two");
        let lighter = if other_is { other } else { first };
        order.push(open.swap_remove(lighter));
    }
    order.extend(open);
    order
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    /// Counts how often each node comes first in `rounds` orders.
    fn firsts(loads: &[u32], rounds: u64) -> Vec<u32> {
        let mut rng = StdRng::seed_from_u64(7);
        let mut counts = vec![0; loads.len()];
        for _ in 0..rounds {
            let all = (0..loads.len()).collect();
            counts[two_choices(all, |at| loads[at], &mut rng)[0]] += 1;
        }
        counts
    }

    #[test]
    fn two_choices_puts_the_less_loaded_of_two_first() {
        assert_eq!(firsts(&[9, 3], 100), [0, 100]);
    }

    #[test]
    fn two_choices_prefers_less_loaded_nodes() {
        let counts = firsts(&[40, 0, 10, 30], 6000);
        // In order of increasing load, the nodes win 3, 2, 1 and 0 of the 6 possible pairs.
        assert_eq!(counts[0], 0);
        for (count, expected) in [(counts[1], 3000), (counts[2], 2000), (counts[3], 1000)] {
            assert!(count.abs_diff(expected) < 150, "{counts:?}");
        }
    }

    #[test]
    fn two_choices_spreads_equal_loads_evenly() {
        let counts = firsts(&[5; 4], 8000);
        assert!(counts.iter().all(|count| count.abs_diff(2000) < 200), "{counts:?}");
    }
}
