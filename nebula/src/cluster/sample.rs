//! Samples the resource usage of this machine, process and runtime.
//!
//! Guarantee: sampling never fails. Unavailable metrics are 0, and `memory_total` is 0 only if the
//! machine could not be measured at all.
//!
//! Limits: sampling reads a few small files in `/proc` and `/sys` on Linux, or makes as many system
//! calls elsewhere, so it can run in an async task. It never reads the process list. CPU usage is
//! measured over at least 200 ms: more frequent calls return the previous value.

use std::num::NonZero;
use std::time::{Duration, Instant};

use sysinfo::{CpuRefreshKind, MemoryRefreshKind, RefreshKind, System};
use tokio::runtime::Handle;

use super::cgroup::CgroupSampler;
use super::logic::runtime::Runtime;

/// The source of a node's samples.
#[derive(Debug)]
pub(crate) enum Sampler {
    Measured(Box<UsageSampler>),
    /// A simulated machine, on which only the uptime changes.
    Constant {
        started: tokio::time::Instant,
    },
}

impl Sampler {
    pub(crate) fn new(is_constant: bool) -> Self {
        if is_constant {
            Self::Constant { started: tokio::time::Instant::now() }
        } else {
            Self::Measured(Box::new(UsageSampler::new()))
        }
    }

    pub(crate) fn sample(&mut self, in_flight: u32) -> Runtime {
        match self {
            Self::Measured(sampler) => sampler.sample(in_flight),
            Self::Constant { started } => Runtime {
                cpu_permille: 100,
                memory_used: 1 << 30,
                memory_total: 4 << 30,
                process_memory: 64 << 20,
                workers: 1,
                parallelism: 1,
                in_flight,
                uptime: started.elapsed(),
                machine: "simulated".into(),
                version: env!("CARGO_PKG_VERSION").into(),
                ..Runtime::default()
            },
        }
    }
}

/// Keeps the previous measurement as the baseline for the next.
#[derive(Debug)]
pub(crate) struct UsageSampler {
    /// `None` if the system is not supported.
    system: Option<System>,
    measures_cpu: bool,
    cgroup: CgroupSampler,
    parallelism: u16,
    machine: Box<str>,
    started: tokio::time::Instant,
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
                "cannot sample machine metrics; reporting 0"
            );
        }

        // Without the Windows performance counters, sysinfo reloads their registry for each
        // reading, which is slow and crashes the process under Wine. The first reading detects this
        // case: it is 0 without the counters, and 100 with them, as there is no idle time yet.
        let lacks_counters = |system: &System| cfg!(windows) && system.global_cpu_usage() == 0.0;
        let measures_cpu = !system.as_ref().is_ok_and(lacks_counters);
        if !measures_cpu {
            tracing::warn!(
                target: "nebula::cluster::sample",
                "Windows performance counters are unavailable; reporting CPU usage as 0"
            );
        }

        // Read once: later changes are rare, and not worth reading a file each second.
        let parallelism = std::thread::available_parallelism().map_or(0, NonZero::get);
        let parallelism = parallelism.try_into().unwrap_or(u16::MAX);

        Self {
            system: system.ok(),
            measures_cpu,
            cgroup: CgroupSampler::new(),
            parallelism,
            machine: machine().into(),
            started: tokio::time::Instant::now(),
            last: None,
        }
    }

    /// Takes a sample, including the current tokio runtime. Outside a runtime, the runtime metrics
    /// are 0. The first sample has no busy time yet.
    pub(crate) fn sample(&mut self, in_flight: u32) -> Runtime {
        let now = Instant::now();
        let mut sample = Runtime {
            process_memory: process_memory(),
            in_flight,
            uptime: self.started.elapsed(),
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
            self.cgroup.apply(&mut sample, now);
        }

        if let Ok(handle) = Handle::try_current() {
            let metrics = handle.metrics();
            let workers = metrics.num_workers();
            let busy = (0..workers).map(|i| metrics.worker_total_busy_duration(i)).sum();
            if let Some((sampled_at, previously_busy)) = self.last.replace((now, busy)) {
                let busy = busy.saturating_sub(previously_busy);
                sample.busy_permille = utilization_permille(busy, now - sampled_at, workers);
            }
            sample.tasks = metrics.num_alive_tasks().try_into().unwrap_or(u32::MAX);
            sample.workers = workers.try_into().unwrap_or(u16::MAX);
        }

        sample
    }
}

/// The name of this machine. In a container, the operator must provide it.
fn machine() -> String {
    let from_env = std::env::var("NEBULA_MACHINE").ok().filter(|name| !name.is_empty());
    from_env.or_else(|| System::host_name().ok()).unwrap_or_default()
}

/// The workers' busy ratio, in permille. Workers report their busy time when they park, so it may
/// be counted in a later interval: hence the cap.
fn utilization_permille(busy: Duration, elapsed: Duration, workers: usize) -> u16 {
    let capacity = elapsed.as_nanos().saturating_mul(workers as u128);
    (busy.as_nanos() * 1000).checked_div(capacity).unwrap_or(0).min(1000) as u16
}

/// The resident memory of this process, in bytes. It is read from `status`, which has it in kB:
/// `statm` counts pages, whose size is not available without unsafe code.
#[cfg(target_os = "linux")]
fn process_memory() -> u64 {
    super::cgroup::read_kernel_file("/proc/self/status")
        .and_then(|status| parse_resident_bytes(&status))
        .unwrap_or(0)
}

/// Not available on this system.
#[cfg(not(target_os = "linux"))]
fn process_memory() -> u64 {
    0
}

#[cfg(any(target_os = "linux", test))]
fn parse_resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn sample_has_all_metrics() {
        // NOD-01
        let mut sampler = UsageSampler::new();
        let first = sampler.sample(3);
        assert!(first.memory_total > 0 && first.memory_used <= first.memory_total);
        assert!(first.cpu_permille <= 1000);
        assert_eq!((first.in_flight, first.workers), (3, 2));
        assert_eq!(first.process_memory > 0, cfg!(target_os = "linux"));
        assert_eq!(first.busy_permille, 0, "the first sample has no baseline");
        assert!(first.parallelism > 0 && &*first.version == env!("CARGO_PKG_VERSION"));

        let idle: Vec<_> = (0..5).map(|_| tokio::spawn(std::future::pending::<()>())).collect();
        let second = sampler.sample(0);
        assert!(second.tasks >= first.tasks + 5, "{} after {}", second.tasks, first.tasks);
        assert!(second.uptime >= first.uptime && second.busy_permille <= 1000);
        idle.into_iter().for_each(|task| task.abort());
        assert_eq!(Runtime::decode(&first.encode()).unwrap().memory_total, first.memory_total);
    }

    #[test]
    fn sample_has_zero_for_unavailable_metrics() {
        let mut sampler = UsageSampler { system: None, ..UsageSampler::new() };
        let sample = sampler.sample(1);
        assert_eq!((sample.cpu_permille, sample.memory_used, sample.memory_total), (0, 0, 0));
        assert_eq!((sample.tasks, sample.workers, sample.busy_permille), (0, 0, 0));
        assert_eq!(sample.in_flight, 1);
    }

    #[test]
    fn busy_time_is_relative_to_all_workers() {
        let ms = Duration::from_millis;
        assert_eq!(utilization_permille(ms(100), ms(200), 1), 500);
        assert_eq!(utilization_permille(ms(100), ms(200), 4), 125);
        assert_eq!(utilization_permille(ms(300), ms(200), 1), 1000);
        assert_eq!(utilization_permille(ms(300), ms(0), 1), 0);
        assert_eq!(utilization_permille(Duration::MAX, Duration::MAX, usize::MAX), 0);
    }

    #[test]
    fn resident_memory_is_read_in_bytes() {
        let status = "Name:\tnode\nVmHWM:\t  99 kB\nVmRSS:\t    1760 kB\nVmData:\t 1 kB\n";
        assert_eq!(parse_resident_bytes(status), Some(1760 * 1024));
        for other in ["", "VmRSS:", "VmRSS: x kB", "VmRSS: 5", "VmRSS: 18446744073709551615 kB"] {
            assert_eq!(parse_resident_bytes(other), None, "{other}");
        }
    }
}
