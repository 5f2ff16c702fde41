//! Contains [`Runtime`], a sample of the resource usage of a node.
//!
//! It is sent by gossip, so its encoding is small (at most 128 bytes). Decoding returns `None` for
//! invalid input.
//!
//! # Wire format
//! The encoding is a sequence of postcard values. Releases only append to it, so a decoder skips
//! trailing bytes, and uses defaults for the groups that an older sender omits. In order:
//!
//! 1. `UsageWire`, the only required group;
//! 2. the parallelism and the version;
//! 3. `CallMetricsWire`;
//! 4. the drain flag, the digest of the departures, and the machine's name, truncated to fit;
//! 5. the error rate;
//! 6. the numbers of TCP and Unix links;
//! 7. the behaviour version.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use macula::text::is_hidden;

use crate::behavior::BehaviorVersion;

/// The longest encoding of a sample, in bytes.
pub(crate) const MAX_BYTES: usize = 128;
/// The maximum length of a version string, in bytes.
const MAX_VERSION_BYTES: usize = 32;
/// The longest name of a machine, in bytes.
const MAX_MACHINE_BYTES: usize = 63;
/// The highest error rate that a sample carries, which is the largest varint of 3 bytes.
const MAX_ERROR_RATE: u32 = (1 << 21) - 1;

/// A sample of the resource usage of a node: of its machine, its process and its tokio runtime.
///
/// An unavailable metric is 0. A `memory_total` of 0 means that the machine could not be measured
/// at all.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Runtime {
    /// The CPU utilization since the previous sample, in thousandths (0 to 1000): the highest among
    /// the machine and the cgroups that limit the process.
    pub cpu_permille: u16,
    /// The bytes in use of `memory_total`. For a cgroup, that is its working set: its usage without
    /// inactive page cache.
    pub memory_used: u64,
    /// The tightest memory limit, in bytes: that of the machine, or of a cgroup of the process, as
    /// in a container or a systemd unit, whichever has the fewest free bytes.
    pub memory_total: u64,
    /// The resident memory of the process, in bytes. Known on Linux only.
    pub process_memory: u64,
    /// The number of live tasks in the tokio runtime.
    pub tasks: u32,
    /// The number of worker threads of the tokio runtime.
    pub workers: u16,
    /// The time that these workers were busy since the previous sample, in thousandths (0 to 1000).
    pub busy_permille: u16,
    /// The number of running or queued calls. Nodes up to 0.1.0 count only calls from other nodes,
    /// here and in the rates below.
    pub in_flight: u32,
    /// The number of queued calls, from any node.
    pub queued: u32,
    /// The node's uptime, encoded in milliseconds.
    pub uptime: Duration,
    /// The number of threads that the process can run in parallel, as reported by the system.
    pub parallelism: u16,
    /// The release of nebula that the node runs, such as `0.1.0`; empty if it is unknown. At most 32
    /// bytes.
    pub version: Box<str>,
    /// The calls that the node finished or rejected in the last second. Nodes of older
    /// releases report 0 for this and the following fields.
    pub calls_per_second: u32,
    /// How many of those calls had no result: they were rejected, panicked, or timed out. An
    /// application error counts as a result.
    pub failed_per_second: u32,
    /// The median latency of those calls on the node. Zero if there were none.
    pub latency_p50: Duration,
    /// The 99th-percentile latency of those calls.
    pub latency_p99: Duration,
    /// The machine's name: the environment variable `NEBULA_MACHINE`, or else the host name.
    /// Truncated to 63 bytes, or to the space left in the sample. Empty for nodes of 0.1.0-beta and
    /// older.
    pub machine: Box<str>,
    /// Whether an operator has [drained the node](crate::ClusterHandle::drain).
    pub is_drained: bool,
    /// How many calls of the last second returned an application error. 0 from nodes up to 0.1.0.
    pub errors_per_second: u32,
    /// The number of peers with which the node has a [TCP link](crate::NodeBuilder::tcp_links), at
    /// most 255. 0 from nodes up to 0.1.0.
    pub tcp_links: u8,
    /// The same for [Unix links](crate::NodeBuilder::unix_links).
    pub unix_links: u8,
    /// A digest of the known departures: equal on nodes that know the same departures, 0 if none.
    pub(crate) departures_digest: u16,
    /// The behaviour version as major * 10,000 + minor * 100 + patch; 0 if it is unknown.
    pub(crate) behavior_number: u32,
}

/// The fields in declaration order, with ratios in permille and the uptime in milliseconds. Each
/// integer is a postcard varint: at most 3 bytes for a `u16`, 5 for a `u32`, 10 for a `u64`, 64 in
/// total.
type UsageWire = (u16, u64, u64, u64, u32, u16, u16, u32, u32, u64);
/// Fields that older versions do not send: the calls and failed calls per second, and two durations
/// in microseconds. At most 20 bytes.
type CallMetricsWire = (u32, u32, u32, u32);

impl Runtime {
    /// The memory in use, in thousandths of `memory_total` (0 to 1000), or `None` if the
    /// machine could not be measured.
    pub fn memory_permille(&self) -> Option<u32> {
        let permille =
            (u128::from(self.memory_used) * 1000).checked_div(self.memory_total.into())?;
        Some(permille.min(1000) as u32)
    }

    /// The node's [`BehaviorVersion`], such as `0.1.4`, or `None` if the node runs a release before
    /// 0.1.4. It is a string, because a newer node can have a version that this release lacks.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// for other in node.nodes().iter() {
    ///     let version = other.runtime().and_then(|runtime| runtime.behavior_version());
    ///     println!("{}: {version:?}", other.name());
    /// }
    /// # }
    /// ```
    pub fn behavior_version(&self) -> Option<String> {
        let number = Some(self.behavior_number).filter(|number| *number != 0)?;
        Some(format!("{}.{}.{}", number / 10_000, number / 100 % 100, number % 100))
    }

    pub(crate) fn set_behavior_version(&mut self, version: BehaviorVersion) {
        let [major, minor, patch] = version.release();
        self.behavior_number = major * 10_000 + minor * 100 + patch;
    }

    /// Encodes the sample for gossip, in at most 128 bytes. A version that is too long is left out.
    pub fn encode(&self) -> Vec<u8> {
        let wire: UsageWire = (
            self.cpu_permille,
            self.memory_used,
            self.memory_total,
            self.process_memory,
            self.tasks,
            self.workers,
            self.busy_permille,
            self.in_flight,
            self.queued,
            self.uptime.as_millis().try_into().unwrap_or(u64::MAX),
        );

        let version = if self.version.len() > MAX_VERSION_BYTES { "" } else { &self.version };
        // These fields take at most 3 and 33 bytes. Older versions omit them.
        let parallelism_and_version = (self.parallelism, version);
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        let calls: CallMetricsWire = (
            self.calls_per_second,
            self.failed_per_second,
            micros(self.latency_p50),
            micros(self.latency_p99),
        );

        // These fields take at most 4 bytes. 0.1.0-beta omits them.
        let drain_and_departures = (self.is_drained, self.departures_digest);
        let fields = (wire, parallelism_and_version, calls, drain_and_departures);
        // Writing integers and strings into a vector cannot fail.
        let mut bytes = postcard::to_vec(&fields).unwrap_or_default();

        // The machine's name gets the space that is left after reserving 4 bytes: 1 for its length
        // prefix, and 3 for the errors, which 0.1.0 omits.
        let errors = self.errors_per_second.min(MAX_ERROR_RATE);
        let available_bytes = (MAX_BYTES - 4).saturating_sub(bytes.len()).min(MAX_MACHINE_BYTES);
        let machine = self.machine.get(..self.machine.floor_char_boundary(available_bytes));
        postcard::to_extend(&(machine.unwrap_or_default(), errors), &mut bytes).unwrap_or_default();

        // These fields are omitted from the end if they are 0, or if they do not fit.
        let links = [self.tcp_links, self.unix_links];
        let has_behavior = self.behavior_number != 0;
        if (links != [0, 0] || has_behavior) && bytes.len() + links.len() <= MAX_BYTES {
            bytes.extend(links);
            let behavior = postcard::to_vec(&self.behavior_number).unwrap_or_default();
            if has_behavior && bytes.len() + behavior.len() <= MAX_BYTES {
                bytes.extend(behavior);
            }
        }
        bytes
    }

    /// Decodes a sample, or returns `None` for invalid input. Bytes after the known fields are
    /// skipped, up to 128 in total: newer versions may send more fields. If the fields after
    /// `uptime` are absent or invalid, they are 0 and empty. Permille values are clamped to 1000,
    /// and the error rate to 2,097,151.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > MAX_BYTES {
            return None;
        }

        // If a later group cannot be read, its default also makes `rest` empty, so that all groups
        // after it get their defaults too.
        let (wire, rest) = postcard::take_from_bytes::<UsageWire>(bytes).ok()?;
        let parallelism_and_version = postcard::take_from_bytes::<(u16, &str)>(rest);
        let ((parallelism, version), rest) = parallelism_and_version.unwrap_or_default();
        let calls = postcard::take_from_bytes::<CallMetricsWire>(rest);
        let ((calls_per_second, failed_per_second, p50, p99), rest) = calls.unwrap_or_default();
        let drain_and_machine = postcard::take_from_bytes::<((bool, u16), &str)>(rest);
        let (((is_drained, departures), machine), rest) = drain_and_machine.unwrap_or_default();
        let (errors_per_second, rest) = postcard::take_from_bytes::<u32>(rest).unwrap_or_default();
        let links = postcard::take_from_bytes::<(u8, u8)>(rest);
        let ((tcp_links, unix_links), rest) = links.unwrap_or_default();
        let behavior_number = postcard::from_bytes(rest).unwrap_or_default();

        let is_valid_machine =
            machine.len() <= MAX_MACHINE_BYTES && !machine.chars().any(is_hidden);
        let micros = |micros: u32| Duration::from_micros(micros.into());
        let is_valid_version =
            version.len() <= MAX_VERSION_BYTES && version.bytes().all(|b| b.is_ascii_graphic());
        let version = if is_valid_version { version } else { "" };

        let (cpu, memory_used, memory_total, process_memory, tasks, ..) = wire;
        let (.., workers, busy, in_flight, queued, uptime) = wire;
        Some(Self {
            cpu_permille: cpu.min(1000),
            memory_used,
            memory_total,
            process_memory,
            tasks,
            workers,
            busy_permille: busy.min(1000),
            in_flight,
            queued,
            uptime: Duration::from_millis(uptime),
            parallelism,
            version: version.into(),
            calls_per_second,
            failed_per_second,
            latency_p50: micros(p50),
            latency_p99: micros(p99),
            machine: if is_valid_machine { machine } else { "" }.into(),
            is_drained,
            errors_per_second: errors_per_second.min(MAX_ERROR_RATE),
            tcp_links,
            unix_links,
            departures_digest: departures,
            behavior_number,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    fn runtimes() -> impl Strategy<Value = Runtime> {
        let shares = (0..=1000u16, 0..=1000u16);
        let sizes = any::<(u64, u64, u64, u32, u16, u32, u32, u64, u16)>();
        let versions = "[!-~]{0,32}";
        let calls = any::<CallMetricsWire>();
        let micros = |micros: u32| Duration::from_micros(micros.into());
        let all = (shares, sizes, versions, calls);
        all.prop_map(move |((cpu_permille, busy_permille), s, version, calls)| Runtime {
            cpu_permille,
            memory_used: s.0,
            memory_total: s.1,
            process_memory: s.2,
            tasks: s.3,
            workers: s.4,
            busy_permille,
            in_flight: s.5,
            queued: s.6,
            uptime: Duration::from_millis(s.7),
            parallelism: s.8,
            version: version.as_str().into(),
            calls_per_second: calls.0,
            failed_per_second: calls.1,
            latency_p50: micros(calls.2),
            latency_p99: micros(calls.3),
            machine: if version.len() < 30 { "m1" } else { "" }.into(),
            is_drained: s.4 % 2 == 0,
            errors_per_second: calls.1 % MAX_ERROR_RATE,
            tcp_links: 0,
            unix_links: 0,
            departures_digest: s.8,
            behavior_number: 0,
        })
    }

    #[test]
    fn behavior_version_follows_the_links_and_is_unknown_without_them() {
        let mut runtime = Runtime { version: "0.1.4".into(), ..Runtime::default() };
        let of_0_1_3 = runtime.encode();
        assert_eq!(Runtime::decode(&of_0_1_3).unwrap().behavior_version(), None);
        runtime.set_behavior_version(BehaviorVersion::V0_1_3);
        assert_eq!(runtime.encode(), [&of_0_1_3[..], &[0, 0, 103]].concat());
        assert_eq!(Runtime::decode(&runtime.encode()), Some(runtime));
        let of_a_later_release = [&of_0_1_3[..], &[0, 0, 0xdb, 0x4f, 9]].concat();
        let decoded = Runtime::decode(&of_a_later_release).unwrap();
        assert_eq!(decoded.behavior_version().as_deref(), Some("1.2.3"));
    }

    proptest! {
        #[test]
        fn runtime_sample_is_decoded_from_current_older_and_newer_encodings(runtime in runtimes()) {
            let bytes = runtime.encode();
            prop_assert!(bytes.len() <= MAX_BYTES);
            prop_assert_eq!(Runtime::decode(&bytes), Some(runtime.clone()));
            let newer = [&bytes[..], &[7]].concat();
            prop_assume!(newer.len() <= MAX_BYTES);
            prop_assert_eq!(Runtime::decode(&newer), Some(runtime.clone()));
            // The samples of older versions end with the machine, the latencies, the version, or the uptime.
            let errors = postcard::to_vec(&runtime.errors_per_second).unwrap();
            let bytes = &bytes[..bytes.len() - errors.len()];
            let runtime = Runtime { errors_per_second: 0, ..runtime };
            prop_assert_eq!(Runtime::decode(bytes), Some(runtime.clone()));
            let last = (runtime.is_drained, runtime.departures_digest, &runtime.machine);
            let bytes = &bytes[..bytes.len() - postcard::to_vec(&last).unwrap().len()];
            let runtime = Runtime { machine: "".into(), is_drained: false, departures_digest: 0, ..runtime };
            prop_assert_eq!(Runtime::decode(bytes), Some(runtime.clone()));
            let micros = |time: Duration| time.as_micros() as u32;
            let times = (micros(runtime.latency_p50), micros(runtime.latency_p99));
            let calls = (runtime.calls_per_second, runtime.failed_per_second, times);
            let old = &bytes[..bytes.len() - postcard::to_vec(&calls).unwrap().len()];
            let none = Duration::ZERO;
            let (calls_per_second, failed_per_second) = (0, 0);
            let runtime = Runtime {
                calls_per_second, failed_per_second, latency_p50: none, latency_p99: none, ..runtime
            };
            prop_assert_eq!(Runtime::decode(old), Some(runtime.clone()));
            let tail = postcard::to_vec(&(runtime.parallelism, &runtime.version)).unwrap();
            let older = &old[..old.len() - tail.len()];
            let parts = (runtime.parallelism, runtime.version.clone());
            let read = Runtime { parallelism: 0, version: "".into(), ..runtime };
            prop_assert_eq!(Runtime::decode(older), Some(read), "without {:?}", parts);
            prop_assert_eq!(Runtime::decode(&older[..older.len() - 1]), None);
        }

        #[test]
        fn runtime_decode_gives_a_valid_sample_or_none_for_any_bytes(
            bytes in prop::collection::vec(any::<u8>(), 0..140),
        ) {
            if let Some(runtime) = Runtime::decode(&bytes) {
                prop_assert!(runtime.cpu_permille <= 1000 && runtime.busy_permille <= 1000);
                prop_assert!(runtime.memory_permille().is_none_or(|share| share <= 1000));
                prop_assert!(runtime.version.len() <= MAX_VERSION_BYTES);
                prop_assert!(runtime.version.chars().all(|c| c.is_ascii_graphic()));
            }
        }
    }

    #[test]
    fn runtime_encoding_has_at_most_128_bytes() {
        let largest = Runtime {
            cpu_permille: u16::MAX,
            memory_used: u64::MAX,
            memory_total: u64::MAX,
            process_memory: u64::MAX,
            tasks: u32::MAX,
            workers: u16::MAX,
            busy_permille: u16::MAX,
            in_flight: u32::MAX,
            queued: u32::MAX,
            uptime: Duration::MAX,
            parallelism: u16::MAX,
            version: "v".repeat(MAX_VERSION_BYTES).into(),
            calls_per_second: u32::MAX,
            failed_per_second: u32::MAX,
            latency_p50: Duration::MAX,
            latency_p99: Duration::MAX,
            machine: "é".repeat(100).into(),
            is_drained: true,
            errors_per_second: u32::MAX,
            tcp_links: u8::MAX,
            unix_links: u8::MAX,
            departures_digest: u16::MAX,
            behavior_number: u32::MAX,
        };
        assert_eq!(largest.encode().len(), 64 + 3 + 33 + 20 + 4 + 1 + 3);
        assert!(largest.encode().len() <= MAX_BYTES);
        let read = Runtime::decode(&largest.encode()).unwrap();
        assert_eq!((read.cpu_permille, read.busy_permille, read.tasks), (1000, 1000, u32::MAX));
        assert_eq!((read.memory_permille(), &*read.machine), (Some(1000), ""));
        let shorter =
            Runtime { version: "v".repeat(MAX_VERSION_BYTES - 3).into(), ..largest.clone() };
        assert_eq!(&*Runtime::decode(&shorter.encode()).unwrap().machine, "é");
        assert_eq!((read.parallelism, read.version), (u16::MAX, largest.version.clone()));
        let longer = Runtime { version: "v".repeat(MAX_VERSION_BYTES + 1).into(), ..largest };
        assert_eq!(&*Runtime::decode(&longer.encode()).unwrap().version, "");
        let steering = Runtime { version: "1\u{1b}[2J".into(), ..longer };
        assert_eq!(&*Runtime::decode(&steering.encode()).unwrap().version, "");
    }

    #[test]
    fn links_are_appended_only_if_there_are_any() {
        let linked = Runtime { tcp_links: 3, unix_links: 1, ..Runtime::default() };
        assert_eq!(linked.encode(), [Runtime::default().encode(), vec![3, 1]].concat());
        assert_eq!(Runtime::decode(&linked.encode()), Some(linked));
    }

    #[test]
    fn memory_permille_is_none_for_an_unmeasured_machine() {
        assert_eq!(Runtime::default().memory_permille(), None);
        let half = Runtime { memory_used: 512, memory_total: 1024, ..Runtime::default() };
        assert_eq!(half.memory_permille(), Some(500));
    }
}
