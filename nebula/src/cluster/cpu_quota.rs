//! Measures how much of its CPU quota a container uses.
//!
//! The system reports all of the machine's processors to a container. The container's CPU quota is
//! in its cgroup files, in one of two layouts (`cgroups(7)`).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The control group of a container, as mounted inside it.
const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// Keeps the previous measurement as the baseline for the next.
#[derive(Debug)]
pub(super) struct CpuQuotaSampler {
    root: PathBuf,
    /// The time of the last measurement, the CPU time used until then, and the last result.
    last: Option<(Instant, Duration, u16)>,
}

impl CpuQuotaSampler {
    pub(super) fn new() -> Self {
        Self { root: CGROUP_ROOT.into(), last: None }
    }

    /// The quota utilization since the last measurement, in permille and capped at 1000; `None`
    /// without a quota.
    pub(super) fn used_permille(&mut self, now: Instant) -> Option<u16> {
        let (processors, used) = quota(&self.root)?;
        let utilization = match self.last {
            Some((sampled_at, previously_used, _)) if now > sampled_at => {
                let allowed = (now - sampled_at).as_secs_f64() * processors;
                let utilization = used.saturating_sub(previously_used).as_secs_f64() / allowed;
                // The cast saturates, and converts NaN to 0.
                ((utilization * 1000.0).round() as u16).min(1000)
            }
            Some((_, _, utilization)) => utilization,
            None => 0,
        };
        self.last = Some((now, used, utilization));
        Some(utilization)
    }
}

/// Reads the quota as a number of processors, and the CPU time used so far.
fn quota(root: &Path) -> Option<(f64, Duration)> {
    let read = |path: &str| fs::read_to_string(root.join(path)).ok();
    let number = |path: &str| read(path)?.trim().parse::<f64>().ok();
    let (quota, period, used) = match read("cpu.max") {
        Some(max) => {
            let mut words = max.split_whitespace();
            // `max` means no quota, and does not parse as a number.
            let mut next = || words.next()?.parse::<f64>().ok();
            let quota = next()?;
            let period = next()?;
            let stat = read("cpu.stat")?;
            let used = stat.lines().find_map(|line| line.strip_prefix("usage_usec "))?;
            (quota, period, Duration::from_micros(used.trim().parse().ok()?))
        }
        None => {
            let used = read("cpuacct/cpuacct.usage")?.trim().parse().ok()?;
            let quota = number("cpu/cpu.cfs_quota_us")?;
            (quota, number("cpu/cpu.cfs_period_us")?, Duration::from_nanos(used))
        }
    };
    (quota > 0.0 && period > 0.0).then_some((quota / period, used))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn write(root: &Path, files: &[(&str, &str)]) {
        for (path, content) in files {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    #[test]
    fn cpu_share_is_relative_to_the_quota() {
        let start = Instant::now();
        let layouts: [[&[(&str, &str)]; 2]; 2] = [
            [
                &[("cpu.max", "50000 100000\n"), ("cpu.stat", "usage_usec 1000000\nuser_usec 1\n")],
                &[("cpu.stat", "usage_usec 1250000\n")],
            ],
            [
                &[
                    ("cpu/cpu.cfs_quota_us", "50000\n"),
                    ("cpu/cpu.cfs_period_us", "100000\n"),
                    ("cpuacct/cpuacct.usage", "1000000000\n"),
                ],
                &[("cpuacct/cpuacct.usage", "1250000000\n")],
            ],
        ];
        for [first, second] in layouts {
            let folder = tempfile::tempdir().unwrap();
            write(folder.path(), first);
            let mut quota = CpuQuotaSampler { root: folder.path().into(), last: None };
            assert_eq!(quota.used_permille(start), Some(0));
            write(folder.path(), second);
            // 0.25 s of CPU time in one second, with a quota of half a processor.
            assert_eq!(quota.used_permille(start + SECOND), Some(500));
            assert_eq!(quota.used_permille(start + SECOND), Some(500));
            assert_eq!(quota.used_permille(start + 2 * SECOND), Some(0));
        }
    }

    #[test]
    fn cpu_share_is_none_without_a_quota() {
        let unlimited: [&[(&str, &str)]; 4] = [
            &[],
            &[("cpu.max", "max 100000\n"), ("cpu.stat", "usage_usec 1\n")],
            &[("cpu.max", "50000 100000\n")],
            &[
                ("cpu/cpu.cfs_quota_us", "-1\n"),
                ("cpu/cpu.cfs_period_us", "100000\n"),
                ("cpuacct/cpuacct.usage", "1\n"),
            ],
        ];
        for files in unlimited {
            let folder = tempfile::tempdir().unwrap();
            write(folder.path(), files);
            let mut quota = CpuQuotaSampler { root: folder.path().into(), last: None };
            assert_eq!(quota.used_permille(Instant::now()), None, "{files:?}");
        }
    }
}
