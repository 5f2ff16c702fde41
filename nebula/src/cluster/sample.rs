//! Samples the resource usage of this machine, process and runtime.
//!
//! Promise: sampling never fails. Unavailable figures are 0, and `memory_total` is 0 only if the
//! machine could not be measured at all.
//!
//! Limits: it reads a few small files of `/proc` and `/sys` on Linux, or makes as many system calls
//! elsewhere, so it can be called in an async task. It never reads the list of processes. CPU usage
//! is measured over at least 200 ms: calls in shorter intervals return the previous figure.

use std::collections::VecDeque;
use std::fs;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use macula::rpc::CallCounts;
use macula::sync::Mutex;
use macula::{Mesh, MethodCalls};
use sysinfo::{CpuRefreshKind, MemoryRefreshKind, RefreshKind, System};
use tokio::runtime::Handle;
use tokio::time;

use super::logic::runtime::Runtime;
use crate::contract::is_internal_service;

/// Keeps the last measurement, with which the next one is compared.
#[derive(Debug)]
pub(crate) struct UsageSampler {
    /// `None` if the system is not supported.
    system: Option<System>,
    measures_cpu: bool,
    quota: CpuQuotaSampler,
    parallelism: u16,
    machine: Box<str>,
    started: Instant,
    /// The time of the last sample, and the total busy time of the workers until then.
    last: Option<(Instant, Duration)>,
}

impl UsageSampler {
    /// Starts to measure. `uptime` counts from this call.
    pub(crate) fn new() -> Self {
        let processors = CpuRefreshKind::nothing().with_usage();
        let system = System::new_with_specifics(RefreshKind::nothing().with_cpu(processors));
        if let Err(error) = &system {
            tracing::warn!(
                target: "nebula::cluster::sample",
                %error,
                "the machine cannot be measured, its figures will be 0"
            );
        }
        // Without the performance counters of Windows, sysinfo reloads their registry for each figure, which is slow and
        // ends the process under Wine. Its first figure is 0 then. With them it is 100, as it has no idle time yet.
        let lacks_counters = |system: &System| cfg!(windows) && system.global_cpu_usage() == 0.0;
        let measures_cpu = !system.as_ref().is_ok_and(lacks_counters);
        if !measures_cpu {
            tracing::warn!(
                target: "nebula::cluster::sample",
                "Windows has no performance counters here, so the CPU figure will be 0"
            );
        }
        // Read once: later changes are rare, and not worth reading a file each second.
        let parallelism = std::thread::available_parallelism().map_or(0, NonZero::get);
        let parallelism = parallelism.try_into().unwrap_or(u16::MAX);
        Self {
            system: system.ok(),
            measures_cpu,
            quota: CpuQuotaSampler::new(),
            parallelism,
            machine: machine().into(),
            started: Instant::now(),
            last: None,
        }
    }

    /// Takes a sample, including the tokio runtime it is called in. Outside of one, the figures of
    /// the runtime are 0. The first sample has no busy time yet.
    pub(crate) fn sample(&mut self, in_flight: u32, queued: u32) -> Runtime {
        let now = Instant::now();
        let mut sample = Runtime {
            process_memory: process_memory(),
            in_flight,
            queued,
            uptime: now - self.started,
            parallelism: self.parallelism,
            machine: self.machine.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..Runtime::default()
        };
        if let Some(system) = &mut self.system {
            if self.measures_cpu {
                system.refresh_cpu_usage();
            }
            system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
            // The cast saturates, and converts NaN to 0.
            sample.cpu_permille = ((system.global_cpu_usage() * 10.0).round() as u16).min(1000);
            sample.memory_used = system.used_memory();
            sample.memory_total = system.total_memory();
            // In a container, the limits of the container apply.
            if let Some(limits) = system.cgroup_limits()
                && (1..sample.memory_total).contains(&limits.total_memory)
            {
                sample.memory_total = limits.total_memory;
                sample.memory_used = limits.total_memory.saturating_sub(limits.free_memory);
            }
            if let Some(used) = self.quota.used_permille(now) {
                sample.cpu_permille = used;
            }
        }
        if let Ok(handle) = Handle::try_current() {
            let metrics = handle.metrics();
            let workers = metrics.num_workers();
            let busy = (0..workers).map(|i| metrics.worker_total_busy_duration(i)).sum();
            if let Some((then, was_busy)) = self.last.replace((now, busy)) {
                let busy = busy.saturating_sub(was_busy);
                sample.busy_permille = share_permille(busy, now - then, workers);
            }
            sample.tasks = metrics.num_alive_tasks().try_into().unwrap_or(u32::MAX);
            sample.workers = workers.try_into().unwrap_or(u16::MAX);
        }
        sample
    }
}

/// The name of this machine. In a container, only its operator knows it.
fn machine() -> String {
    let given = std::env::var("NEBULA_MACHINE").ok().filter(|name| !name.is_empty());
    given.or_else(|| System::host_name().ok()).unwrap_or_default()
}

/// The share of the workers' time that was busy. Workers report their busy time when they park, so
/// it may be counted in a later interval: hence the cap.
fn share_permille(busy: Duration, elapsed: Duration, workers: usize) -> u16 {
    let whole = elapsed.as_nanos().saturating_mul(workers as u128);
    (busy.as_nanos() * 1000).checked_div(whole).unwrap_or(0).min(1000) as u16
}

/// The resident memory of this process, in bytes. It is read from `status`, which has it in kB:
/// `statm` counts pages, whose size is not available without unsafe code.
#[cfg(target_os = "linux")]
fn process_memory() -> u64 {
    std::fs::read_to_string("/proc/self/status").ok().and_then(|s| resident(&s)).unwrap_or(0)
}

/// Not available on this system.
#[cfg(not(target_os = "linux"))]
fn process_memory() -> u64 {
    0
}

#[cfg(any(target_os = "linux", test))]
fn resident(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

// Measures how much of its CPU quota a container uses.
//
// The system reports all processors of the machine to a container. Its CPU quota is in the files
// of its control group, in one of two layouts (`cgroups(7)`).

/// The control group of a container, as mounted inside it.
const ROOT: &str = "/sys/fs/cgroup";

/// Keeps the last measurement, with which the next one is compared.
#[derive(Debug)]
pub(super) struct CpuQuotaSampler {
    root: PathBuf,
    /// The time of the last measurement, the CPU time used until then, and the last result.
    last: Option<(Instant, Duration, u16)>,
}

impl CpuQuotaSampler {
    pub(super) fn new() -> Self {
        Self { root: ROOT.into(), last: None }
    }

    /// The share of the quota that was used since the last measurement, at most 1000; `None`
    /// without a quota.
    pub(super) fn used_permille(&mut self, now: Instant) -> Option<u16> {
        let (processors, used) = quota(&self.root)?;
        let share = match self.last {
            Some((then, was_used, _)) if now > then => {
                let allowed = (now - then).as_secs_f64() * processors;
                let share = used.saturating_sub(was_used).as_secs_f64() / allowed;
                // The cast saturates, and converts NaN to 0.
                ((share * 1000.0).round() as u16).min(1000)
            }
            Some((_, _, share)) => share,
            None => 0,
        };
        self.last = Some((now, used, share));
        Some(share)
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
            let (quota, period) = (next()?, next()?);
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

/// The interval in which the counts of all methods are stored.
const STORE_INTERVAL: Duration = Duration::from_secs(30);

/// The counts of all methods at earlier times, the oldest first: at most two, so that the oldest is 30 to 60 s old.
#[derive(Debug, Default)]
pub(crate) struct ServedCallHistory(Mutex<VecDeque<(time::Instant, Vec<MethodCalls>)>>);

impl ServedCallHistory {
    /// Returns the calls of the last 30 to 60 s by method, and how long that is.
    pub(crate) fn recent(&self, mesh: &Mesh) -> (Duration, Vec<MethodCalls>) {
        let mut calls = mesh.served_calls();
        let stored = self.0.lock();
        let Some((since, before)) = stored.front() else { return (Duration::ZERO, calls) };
        // Both lists have the order of registration, and mostly the same methods.
        let mut before = before.iter().peekable();
        for method in &mut calls {
            let is_same =
                |one: &&MethodCalls| one.service == method.service && one.method == method.method;
            let known = before.next_if(is_same).or_else(|| before.clone().find(is_same));
            if let Some(known) = known {
                method.counts = method.counts.since(&known.counts);
            }
        }
        (since.elapsed(), calls)
    }

    fn store(&self, mesh: &Mesh, now: time::Instant) {
        let mut stored = self.0.lock();
        let is_due = |(last, _): &(time::Instant, _)| now.duration_since(*last) >= STORE_INTERVAL;
        if stored.back().is_none_or(is_due) {
            stored.push_back((now, mesh.served_calls()));
            if stored.len() > 2 {
                stored.pop_front();
            }
        }
    }
}

/// Computes the figures about calls in the samples of this node.
#[derive(Debug)]
pub(super) struct CallFigureSampler {
    before: CallCounts,
    at: time::Instant,
}

impl CallFigureSampler {
    pub(super) fn new() -> Self {
        Self { before: CallCounts::default(), at: time::Instant::now() }
    }

    /// Adds the figures of the calls since the last sample.
    pub(super) fn add_to(
        &mut self,
        sample: &mut Runtime,
        mesh: &Mesh,
        history: &ServedCallHistory,
    ) {
        let (counts, now) =
            (mesh.all_served_calls(|service| !is_internal_service(service)), time::Instant::now());
        let calls = match counts.ended < self.before.ended {
            // A service was removed, and its calls are no longer counted.
            true => CallCounts::default(),
            false => counts.since(&self.before),
        };
        let seconds = now.duration_since(self.at).as_secs_f64().max(0.1);
        // The cast saturates.
        let per_second = |count: u64| (count as f64 / seconds).ceil() as u32;
        sample.calls_per_second = per_second(calls.ended);
        sample.failed_per_second = per_second(calls.failed);
        (sample.latency_p50, sample.latency_p99) = (calls.percentile(50), calls.percentile(99));
        (self.before, self.at) = (counts, now);
        history.store(mesh, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn sample_has_all_figures() {
        // NOD-01
        let mut sampler = UsageSampler::new();
        let first = sampler.sample(3, 4);
        assert!(first.memory_total > 0 && first.memory_used <= first.memory_total);
        assert!(first.cpu_permille <= 1000);
        assert_eq!((first.in_flight, first.queued, first.workers), (3, 4, 2));
        assert_eq!(first.process_memory > 0, cfg!(target_os = "linux"));
        assert_eq!(first.busy_permille, 0, "nothing to compare it with");
        assert!(first.parallelism > 0 && &*first.version == env!("CARGO_PKG_VERSION"));

        let idle: Vec<_> = (0..5).map(|_| tokio::spawn(std::future::pending::<()>())).collect();
        let second = sampler.sample(0, 0);
        assert!(second.tasks >= first.tasks + 5, "{} after {}", second.tasks, first.tasks);
        assert!(second.uptime >= first.uptime && second.busy_permille <= 1000);
        idle.into_iter().for_each(|task| task.abort());
        assert_eq!(Runtime::decode(&first.encode()).unwrap().memory_total, first.memory_total);
    }

    #[test]
    fn sample_has_zero_for_unavailable_figures() {
        let mut sampler = UsageSampler { system: None, ..UsageSampler::new() };
        let sample = sampler.sample(1, 2);
        assert_eq!((sample.cpu_permille, sample.memory_used, sample.memory_total), (0, 0, 0));
        assert_eq!((sample.tasks, sample.workers, sample.busy_permille), (0, 0, 0));
        assert_eq!((sample.in_flight, sample.queued), (1, 2));
    }

    #[test]
    fn busy_time_is_relative_to_all_workers() {
        let ms = Duration::from_millis;
        assert_eq!(share_permille(ms(100), ms(200), 1), 500);
        assert_eq!(share_permille(ms(100), ms(200), 4), 125);
        assert_eq!(share_permille(ms(300), ms(200), 1), 1000);
        assert_eq!(share_permille(ms(300), ms(0), 1), 0);
        assert_eq!(share_permille(Duration::MAX, Duration::MAX, usize::MAX), 0);
    }

    #[test]
    fn resident_memory_is_read_in_bytes() {
        let status = "Name:\tnode\nVmHWM:\t  99 kB\nVmRSS:\t    1760 kB\nVmData:\t 1 kB\n";
        assert_eq!(resident(status), Some(1760 * 1024));
        for other in ["", "VmRSS:", "VmRSS: x kB", "VmRSS: 5", "VmRSS: 18446744073709551615 kB"] {
            assert_eq!(resident(other), None, "{other}");
        }
    }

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
