//! Compares measurements with their targets.

/// Collects the missed targets of a long run, so that one miss does not hide later measurements.
#[derive(Default)]
pub(super) struct Verdicts {
    misses: Vec<String>,
}

impl Verdicts {
    /// Records a miss if the value exceeds its target, or was not measured.
    pub(super) fn check(
        &mut self,
        case: &str,
        metric: &str,
        figure: f64,
        target: f64,
        samples: u64,
    ) {
        if samples == 0 || !(0.0..=target).contains(&figure) {
            self.misses
                .push(format!("{case}: {metric} {figure} of {samples} samples, target {target}"));
        }
    }

    #[track_caller]
    pub(super) fn assert_none_missed(&self) {
        assert!(self.misses.is_empty(), "missed targets: {:#?}", self.misses);
    }
}

fn misses(case: &str, figure: f64, samples: u64) -> bool {
    let mut verdicts = Verdicts::default();
    verdicts.check(case, "packets", figure, 4.0, samples);
    !verdicts.misses.is_empty()
}

#[test]
fn metric_within_its_target_passes() {
    assert!(!misses("N = 10, no loss", 4.0, 1));
}

#[test]
fn metric_beyond_its_target_is_a_miss() {
    assert!(misses("N = 10, no loss", 4.1, 1));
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
