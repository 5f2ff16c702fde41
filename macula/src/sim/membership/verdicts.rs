//! Compares measurements with their targets and with the known gaps.

/// Case, metric and upper bound of each measurement that is known to miss its target.
/// `tests/results.md` gives the reasons.
const KNOWN_GAPS: [(&str, &str, f64); 1] = [("N = 100, bursts, nodes", "false deaths", 160.0)];

/// Collects the missed targets of a long run, so that one miss does not hide later measurements.
#[derive(Default)]
pub(super) struct Verdicts {
    misses: Vec<String>,
}

impl Verdicts {
    /// Records a miss if the value exceeds its target and any known gap, or was not measured.
    pub(super) fn check(
        &mut self,
        case: &str,
        metric: &str,
        figure: f64,
        target: f64,
        samples: u64,
    ) {
        let gap = KNOWN_GAPS.iter().find(|gap| (gap.0, gap.1) == (case, metric));
        let bound = gap.map_or(target, |gap| gap.2);
        if samples == 0 || !(0.0..=bound).contains(&figure) {
            self.misses
                .push(format!("{case}: {metric} {figure} of {samples} samples, bound {bound}"));
        }
    }

    #[track_caller]
    pub(super) fn assert_none_missed(&self) {
        assert!(self.misses.is_empty(), "missed targets: {:#?}", self.misses);
    }
}

fn misses(case: &str, figure: f64, samples: u64) -> bool {
    let mut verdicts = Verdicts::default();
    verdicts.check(case, "false deaths", figure, 4.0, samples);
    !verdicts.misses.is_empty()
}

#[test]
fn metric_within_its_target_or_a_known_gap_passes() {
    assert!(!misses("N = 10, no loss", 4.0, 1));
    assert!(!misses(KNOWN_GAPS[0].0, KNOWN_GAPS[0].2, 1));
}

#[test]
fn metric_beyond_its_target_and_any_known_gap_is_a_miss() {
    assert!(misses("N = 10, no loss", 4.1, 1));
    assert!(misses(KNOWN_GAPS[0].0, KNOWN_GAPS[0].2 + 0.1, 1));
}

#[test]
fn invalid_metric_meets_no_target() {
    for figure in [f64::NAN, f64::INFINITY, -1.0] {
        assert!(misses("N = 10, no loss", figure, 1), "{figure}");
    }
    assert!(misses("N = 10, no loss", 2.0, 0));
}

#[test]
#[should_panic = "N = 10, no loss: packets 5"]
fn miss_fails_the_run() {
    let mut verdicts = Verdicts::default();
    verdicts.check("N = 10, no loss", "packets", 5.0, 4.0, 1);
    verdicts.assert_none_missed();
}
