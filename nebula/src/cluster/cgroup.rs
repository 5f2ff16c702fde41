//! Measures memory and CPU usage against the limits of the process's control group (`cgroups(7)`),
//! version 1 or 2.
//!
//! The process runs out when its group, an ancestor such as a systemd slice, or the machine does. So
//! the tightest limit applies: the one with the fewest free bytes, or the highest CPU utilization.
//! Memory usage is the working set as Kubernetes defines it: without inactive page cache, which the
//! kernel reclaims first.
//!
//! Limits: the hierarchies must be mounted in `/sys/fs/cgroup`.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::logic::runtime::Runtime;

/// Limits change rarely: when a pod is resized, or the process is moved.
const LIMIT_REFRESH_INTERVAL: Duration = Duration::from_secs(10);

/// Caches the limits of the process's group and its ancestors.
#[derive(Debug, Default)]
pub(super) struct CgroupSampler {
    /// The root of the file system.
    root: PathBuf,
    refreshed_at: Option<Instant>,
    /// In bytes.
    memory_limits: Vec<(Group, u64)>,
    cpu_limits: Vec<CpuLimit>,
}

impl CgroupSampler {
    pub(super) fn new() -> Self {
        Self { root: "/".into(), ..Self::default() }
    }

    /// Replaces the machine's CPU and memory usage in the sample by that of any tighter group.
    pub(super) fn apply(&mut self, sample: &mut Runtime, now: Instant) {
        if self.refreshed_at.is_none_or(|at| now >= at + LIMIT_REFRESH_INTERVAL) {
            self.refreshed_at = Some(now);
            self.refresh_limits(sample.memory_total);
        }

        for (group, limit) in &self.memory_limits {
            let Some(used) = group.working_set().map(|used| used.min(*limit)) else { continue };
            if limit - used <= sample.memory_total.saturating_sub(sample.memory_used) {
                (sample.memory_used, sample.memory_total) = (used, *limit);
            }
        }

        let groups = self.cpu_limits.iter_mut().filter_map(|limit| limit.permille(now));
        sample.cpu_permille = groups.fold(sample.cpu_permille, u16::max);
    }

    /// Rereads the limits. One of `machine_memory` bytes or more is never the tightest.
    fn refresh_limits(&mut self, machine_memory: u64) {
        let membership = read_kernel_file(self.root.join("proc/self/cgroup")).unwrap_or_default();
        let mount = self.root.join("sys/fs/cgroup");
        self.memory_limits = groups(&mount, &membership, "memory")
            .filter_map(|group| group.memory_limit().map(|limit| (group, limit)))
            .filter(|(_, limit)| (1..machine_memory).contains(limit))
            .collect();

        let stat = read_kernel_file(self.root.join("proc/stat")).unwrap_or_default();
        // The first of these lines has the sum.
        let processors = stat.lines().filter(|line| line.starts_with("cpu")).skip(1).count();
        let machine_processors = u32::try_from(processors).unwrap_or(u32::MAX);

        // A group keeps its last measurement, which is the baseline for the next.
        let previous = std::mem::take(&mut self.cpu_limits);
        let cpu_limit = |group: Group| {
            let cpuset = group.cpuset_size().filter(|size| *size < machine_processors);
            let limits = group.cpu_quota().into_iter().chain(cpuset.map(f64::from));
            let processors = limits.min_by(f64::total_cmp)?;
            let last = previous.iter().find(|old| old.group == group).and_then(|old| old.last);
            Some(CpuLimit { group, processors, last })
        };
        self.cpu_limits = groups(&mount, &membership, "cpu").filter_map(cpu_limit).collect();
    }
}

/// The CPU limit of one group, with the previous measurement as the baseline for the next.
#[derive(Debug)]
struct CpuLimit {
    group: Group,
    /// The quota, or the size of the cpuset if that is lower.
    processors: f64,
    /// The time of the last measurement, the CPU time used until then, and the last result.
    last: Option<(Instant, Duration, u16)>,
}

impl CpuLimit {
    /// The utilization since the last measurement, capped at 1000.
    fn permille(&mut self, now: Instant) -> Option<u16> {
        let used = self.group.cpu_time()?;
        let utilization = match self.last {
            Some((sampled_at, previously_used, _)) if now > sampled_at => {
                let allowed = (now - sampled_at).as_secs_f64() * self.processors;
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

/// Lists the groups that may limit the process, outermost first. `membership` has a line
/// `id:controllers:path` for each hierarchy, without controllers in version 2.
fn groups(mount: &Path, membership: &str, controller: &str) -> impl Iterator<Item = Group> {
    let mut groups = Vec::new();
    for line in membership.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else { continue };
        let (version, hierarchy) = if controllers.is_empty() {
            (Version::V2, mount.to_owned())
        } else if controllers.split(',').any(|name| name == controller) {
            (Version::V1, mount.join(controller))
        } else {
            continue;
        };

        // A container without a cgroup namespace sees the host's path, but mounts only a subtree.
        let names: Vec<_> = path.split('/').filter(|name| !matches!(*name, "" | "..")).collect();
        let mut suffixes = (0..names.len()).map(|skipped| PathBuf::from_iter(&names[skipped..]));
        let process_group =
            suffixes.find(|suffix| hierarchy.join(suffix).is_dir()).unwrap_or_default();
        let group = |path: &Path| Group { version, mount: mount.into(), path: path.into() };
        groups.extend(process_group.ancestors().map(group));
    }

    groups.into_iter().rev()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    V1,
    V2,
}

#[derive(Debug, PartialEq)]
struct Group {
    version: Version,
    mount: PathBuf,
    path: PathBuf,
}

impl Group {
    fn memory_limit(&self) -> Option<u64> {
        match self.version {
            // The first includes ancestors that a container cannot see.
            Version::V1 => self
                .read_stat("memory.stat", "hierarchical_memory_limit")
                .or_else(|| self.read_u64("memory.limit_in_bytes")),
            // Above `memory.high`, the kernel throttles the group.
            Version::V2 => {
                ["memory.max", "memory.high"].iter().filter_map(|file| self.read_u64(file)).min()
            }
        }
    }

    fn working_set(&self) -> Option<u64> {
        let (usage, inactive) = match self.version {
            Version::V1 => ("memory.usage_in_bytes", "total_inactive_file"),
            Version::V2 => ("memory.current", "inactive_file"),
        };
        Some(
            self.read_u64(usage)?
                .saturating_sub(self.read_stat("memory.stat", inactive).unwrap_or(0)),
        )
    }

    fn cpu_quota(&self) -> Option<f64> {
        // No quota is written as `-1` or `max`, neither of which parses.
        let (quota, period) = match self.version {
            Version::V1 => {
                (self.read_u64("cpu.cfs_quota_us")?, self.read_u64("cpu.cfs_period_us")?)
            }
            Version::V2 => {
                let max = self.read("cpu.max")?;
                let (quota, period) = max.trim().split_once(' ')?;
                (quota.parse().ok()?, period.parse().ok()?)
            }
        };
        (quota > 0 && period > 0).then(|| quota as f64 / period as f64)
    }

    /// The number of processors in a list such as `0-3,8`.
    fn cpuset_size(&self) -> Option<u32> {
        let list = self.read(match self.version {
            Version::V1 => "cpuset.effective_cpus",
            Version::V2 => "cpuset.cpus.effective",
        })?;
        list.trim().split(',').try_fold(0_u32, |size, range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let further = last.parse::<u32>().ok()?.checked_sub(first.parse().ok()?)?;
            size.checked_add(further)?.checked_add(1)
        })
    }

    fn cpu_time(&self) -> Option<Duration> {
        match self.version {
            Version::V1 => self.read_u64("cpuacct.usage").map(Duration::from_nanos),
            Version::V2 => self.read_stat("cpu.stat", "usage_usec").map(Duration::from_micros),
        }
    }

    fn read_u64(&self, file: &str) -> Option<u64> {
        self.read(file)?.trim().parse().ok()
    }

    fn read_stat(&self, file: &str, name: &str) -> Option<u64> {
        self.read(file)?
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    fn read(&self, file: &str) -> Option<String> {
        // Version 1 has a hierarchy for each controller, which is the prefix of its file names.
        let hierarchy = match self.version {
            Version::V1 => file.split_once('.')?.0,
            Version::V2 => "",
        };
        read_kernel_file(self.mount.join(hierarchy).join(&self.path).join(file))
    }
}

/// Reads a file in `/proc` or `/sys`. These report no size, so `fs::read_to_string` would make many
/// small reads.
pub(super) fn read_kernel_file(path: impl AsRef<Path>) -> Option<String> {
    let mut content = String::with_capacity(4096);
    File::open(path).ok()?.take(1 << 20).read_to_string(&mut content).ok()?;
    Some(content)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const MACHINE_MEMORY: u64 = 4096;
    type Files = &'static [(&'static str, &'static str)];
    const MEMORY_V1: Files = &[
        ("memory.limit_in_bytes", "256\n"),
        ("memory.usage_in_bytes", "250\n"),
        ("memory.stat", "inactive_file 1\ntotal_inactive_file 240\n"),
    ];
    const MEMORY_V2: Files = &[
        ("memory.max", "256\n"),
        ("memory.current", "250\n"),
        ("memory.stat", "anon 10\nactive_file 0\ninactive_file 240\n"),
    ];

    struct Host(TempDir);

    impl Host {
        fn new(membership: &str) -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join("proc/self")).unwrap();
            fs::write(root.path().join("proc/self/cgroup"), membership).unwrap();
            Self(root)
        }

        fn write(&self, group: &str, files: Files) -> &Self {
            let group = self.0.path().join("sys/fs/cgroup").join(group);
            fs::create_dir_all(&group).unwrap();
            for (name, content) in files {
                fs::write(group.join(name), content).unwrap();
            }
            self
        }

        fn sampler(&self) -> CgroupSampler {
            CgroupSampler { root: self.0.path().into(), ..CgroupSampler::new() }
        }
    }

    impl CgroupSampler {
        /// A sample on a machine whose memory and processors are this full, in permille.
        fn sample(&mut self, machine: u16, now: Instant) -> Runtime {
            let mut sample = Runtime {
                cpu_permille: machine,
                memory_used: MACHINE_MEMORY * u64::from(machine) / 1000,
                memory_total: MACHINE_MEMORY,
                ..Runtime::default()
            };
            self.apply(&mut sample, now);
            sample
        }

        /// The memory of the tightest group, on an idle machine.
        fn memory(&mut self) -> Option<(u64, u64)> {
            let Runtime { memory_used, memory_total, .. } = self.sample(0, Instant::now());
            (memory_total != MACHINE_MEMORY).then_some((memory_used, memory_total))
        }

        fn cpu_permille(&mut self, now: Instant) -> Option<u16> {
            let permille = self.sample(0, now).cpu_permille;
            (!self.cpu_limits.is_empty()).then_some(permille)
        }
    }

    #[test]
    fn memory_is_the_working_set_of_the_own_group() {
        for (membership, group, files) in [
            ("0::/", "", MEMORY_V2),
            ("0::/system.slice/shop.service", "system.slice/shop.service", MEMORY_V2),
            ("0::/../moved", "", MEMORY_V2),
            ("5:cpu,cpuacct:/\n4:memory:/shop.service\n0::/", "memory/shop.service", MEMORY_V1),
            ("4:memory:/docker/1f", "memory", MEMORY_V1),
            ("4:memory:/docker/1f/shop.service", "memory/shop.service", MEMORY_V1),
        ] {
            let memory = Host::new(membership).write(group, files).sampler().memory();
            assert_eq!(memory, Some((10, 256)), "{membership}");
        }
    }

    #[test]
    fn limit_of_an_ancestor_applies_and_limits_are_reread() {
        let host = Host::new("0::/slice/unit");
        host.write("slice/unit", &[("memory.max", "max"), ("memory.current", "4")]);
        let mut sampler = host.write("slice", MEMORY_V2).sampler();
        assert_eq!(sampler.memory(), Some((10, 256)));
        host.write("slice/unit", &[("memory.max", "64")]);
        sampler.sample(0, Instant::now() + LIMIT_REFRESH_INTERVAL);
        assert_eq!(sampler.memory(), Some((4, 64)));
    }

    #[test]
    fn fullest_of_the_groups_and_the_machine_applies() {
        let start = Instant::now();
        for membership in ["0::/slice/unit", "4:memory:/slice/unit\n3:cpu,cpuacct:/slice/unit"] {
            // The unit uses a tenth of its limits, and its siblings nine tenths of the slice's.
            let host = Host::new(membership);
            host.write("slice", &[("memory.max", "1000"), ("memory.current", "900")]);
            host.write("slice/unit", &[("memory.max", "200"), ("memory.current", "20")]);
            host.write("slice", &[("cpu.max", "200 100"), ("cpu.stat", "usage_usec 0")]);
            host.write("slice/unit", &[("cpu.max", "100 100"), ("cpu.stat", "usage_usec 0")]);
            host.write("memory/slice", &[("memory.limit_in_bytes", "1000")]);
            host.write("memory/slice", &[("memory.usage_in_bytes", "900")]);
            host.write("memory/slice/unit", &[("memory.limit_in_bytes", "200")]);
            host.write("memory/slice/unit", &[("memory.usage_in_bytes", "20")]);
            host.write("cpu/slice", &[("cpu.cfs_quota_us", "2"), ("cpu.cfs_period_us", "1")]);
            host.write("cpu/slice/unit", &[("cpu.cfs_quota_us", "1"), ("cpu.cfs_period_us", "1")]);
            host.write("cpuacct/slice", &[("cpuacct.usage", "0")]);
            host.write("cpuacct/slice/unit", &[("cpuacct.usage", "0")]);
            let mut sampler = host.sampler();
            sampler.sample(0, start);

            host.write("slice", &[("cpu.stat", "usage_usec 1800000")]);
            host.write("slice/unit", &[("cpu.stat", "usage_usec 100000")]);
            host.write("cpuacct/slice", &[("cpuacct.usage", "1800000000")]);
            host.write("cpuacct/slice/unit", &[("cpuacct.usage", "100000000")]);
            for (machine, expected) in [(500, 900), (1000, 1000)] {
                let sample = sampler.sample(machine, start + SECOND);
                assert_eq!(sample.cpu_permille, expected, "{membership}");
                assert_eq!(sample.memory_permille(), Some(expected.into()), "{membership}");
            }
        }
    }

    #[test]
    fn empty_container_on_a_fuller_machine_reports_its_own_limit() {
        let sample = Host::new("0::/").write("", MEMORY_V2).sampler().sample(500, Instant::now());
        assert_eq!((sample.memory_used, sample.memory_total), (10, 256));
    }

    #[test]
    fn limit_of_an_invisible_ancestor_applies_in_version_1() {
        let host = Host::new("4:memory:/task/container");
        host.write("memory", MEMORY_V1);
        host.write("memory", &[("memory.stat", "hierarchical_memory_limit 252\n")]);
        assert_eq!(host.sampler().memory(), Some((250, 252)));
    }

    #[test]
    fn cpu_share_is_relative_to_the_quota() {
        let start = Instant::now();
        for membership in ["0::/unit", "3:cpu,cpuacct:/unit"] {
            let host = Host::new(membership);
            host.write(
                "unit",
                &[("cpu.max", "50000 100000\n"), ("cpu.stat", "usage_usec 1000000")],
            );
            host.write("cpu/unit", &[("cpu.cfs_quota_us", "500"), ("cpu.cfs_period_us", "1000")]);
            let mut sampler =
                host.write("cpuacct/unit", &[("cpuacct.usage", "1000000000")]).sampler();
            assert_eq!(sampler.cpu_permille(start), Some(0));
            host.write("unit", &[("cpu.stat", "usage_usec 1250000")]);
            host.write("cpuacct/unit", &[("cpuacct.usage", "1250000000")]);
            // 0.25 s of CPU time in one second, with a quota of half a processor.
            assert_eq!(sampler.cpu_permille(start + SECOND), Some(500));
            assert_eq!(sampler.cpu_permille(start + SECOND), Some(500));
            assert_eq!(sampler.cpu_permille(start + 2 * SECOND), Some(0));
        }
    }

    #[test]
    fn cpuset_and_high_memory_are_limits() {
        let host = Host::new("0::/unit");
        let stat = "cpu  1\ncpu0 1\ncpu1 1\ncpu2 1\ncpu3 1\n";
        fs::write(host.0.path().join("proc/stat"), stat).unwrap();
        host.write("", &[("cpuset.cpus.effective", "0-3\n")]);
        assert_eq!(
            host.sampler().cpu_permille(Instant::now()),
            None,
            "all processors are no limit"
        );
        host.write("unit", MEMORY_V2);
        host.write("unit", &[("cpuset.cpus.effective", "0-1,3\n"), ("memory.high", "64")]);
        let mut sampler = host.sampler();
        assert_eq!(sampler.memory(), Some((10, 64)));
        assert_eq!(Vec::from_iter(sampler.cpu_limits.iter().map(|it| it.processors)), [3.0]);
    }

    #[test]
    fn nothing_is_measured_without_a_limit() {
        for membership in ["", "malformed", "0::/", "2:memory:/\n1:cpu:/"] {
            let host = Host::new(membership);
            host.write("", MEMORY_V2).write("", &[("memory.max", "max")]);
            host.write("", &[("cpu.max", "max 100000"), ("cpu.stat", "usage_usec 1")]);
            host.write("memory", MEMORY_V1);
            host.write("memory", &[("memory.limit_in_bytes", "9223372036854771712")]);
            host.write("cpu", &[("cpu.cfs_quota_us", "-1"), ("cpu.cfs_period_us", "1000")]);
            let mut sampler = host.write("cpuacct", &[("cpuacct.usage", "1")]).sampler();
            assert_eq!((sampler.memory(), sampler.cpu_permille(Instant::now())), (None, None));
        }
    }
}
