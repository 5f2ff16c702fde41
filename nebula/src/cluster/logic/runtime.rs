//! Contains [`Runtime`], a sample of the resource usage of a node.
//!
//! It is sent by gossip, so its encoding is small. Decoding returns `None` for invalid input.
//!
//! # Wire format
//! The encoding is `Sample` in postcard. A decoder ignores trailing bytes, so that a later release
//! can append fields.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use nebula_util::text::is_hidden;
use serde::{Deserialize, Serialize};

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
    /// The number of running or queued calls.
    pub in_flight: u32,
    /// The number of queued calls, from any node.
    pub queued: u32,
    /// The node's uptime, encoded in milliseconds.
    pub uptime: Duration,
    /// The number of threads that the process can run in parallel, as reported by the system.
    pub parallelism: u16,
    /// The release of nebula that the node runs, such as `0.2.0`; empty if it is unknown. At most 32
    /// bytes.
    pub version: Box<str>,
    /// The calls that the node finished or rejected in the last second.
    pub calls_per_second: u32,
    /// How many of those calls had no result: they were rejected, panicked, or timed out. An
    /// application error counts as a result.
    pub failed_per_second: u32,
    /// The median latency of those calls on the node. Zero if there were none.
    pub latency_p50: Duration,
    /// The 99th-percentile latency of those calls.
    pub latency_p99: Duration,
    /// The machine's name: the environment variable `NEBULA_MACHINE`, or else the host name.
    /// Truncated to 63 bytes.
    pub machine: Box<str>,
    /// Whether an operator has [drained the node](crate::nodes::ClusterHandle::drain).
    pub is_drained: bool,
    /// How many calls of the last second returned an application error.
    pub errors_per_second: u32,
    /// The number of peers with which the node has a [TCP link](crate::NodeBuilder::tcp_links), at
    /// most 255.
    pub tcp_links: u8,
    /// The same for [Unix links](crate::NodeBuilder::unix_links).
    pub unix_links: u8,
    /// A digest of the known departures: equal on nodes that know the same departures, 0 if none.
    pub(crate) departures_digest: u16,
}

/// The wire form of a [`Runtime`].
///
/// An integer is a varint of at most 3 bytes for a `u16`, 5 for a `u32` and 10 for a `u64`. With the
/// limits above, a sample has at most 191 bytes, so it fits into a load report of 192.
#[derive(Deserialize, Serialize)]
struct Sample<'a> {
    cpu_permille: u16,
    memory_used: u64,
    memory_total: u64,
    process_memory: u64,
    tasks: u32,
    workers: u16,
    busy_permille: u16,
    in_flight: u32,
    queued: u32,
    uptime_millis: u64,
    parallelism: u16,
    version: &'a str,
    calls_per_second: u32,
    failed_per_second: u32,
    latency_p50_micros: u32,
    latency_p99_micros: u32,
    is_drained: bool,
    departures_digest: u16,
    machine: &'a str,
    errors_per_second: u32,
    tcp_links: u8,
    unix_links: u8,
}

impl Runtime {
    /// The memory in use, in thousandths of `memory_total` (0 to 1000), or `None` if the
    /// machine could not be measured.
    pub fn memory_permille(&self) -> Option<u32> {
        let permille =
            (u128::from(self.memory_used) * 1000).checked_div(self.memory_total.into())?;
        Some(permille.min(1000) as u32)
    }

    /// Encodes the sample for gossip, in at most 191 bytes. A version that is too long is left out.
    pub fn encode(&self) -> Vec<u8> {
        let micros = |time: Duration| u32::try_from(time.as_micros()).unwrap_or(u32::MAX);
        let machine = self.machine.get(..self.machine.floor_char_boundary(MAX_MACHINE_BYTES));
        let sample = Sample {
            cpu_permille: self.cpu_permille.min(1000),
            memory_used: self.memory_used,
            memory_total: self.memory_total,
            process_memory: self.process_memory,
            tasks: self.tasks,
            workers: self.workers,
            busy_permille: self.busy_permille.min(1000),
            in_flight: self.in_flight,
            queued: self.queued,
            uptime_millis: self.uptime.as_millis().try_into().unwrap_or(u64::MAX),
            parallelism: self.parallelism,
            version: if self.version.len() > MAX_VERSION_BYTES { "" } else { &self.version },
            calls_per_second: self.calls_per_second,
            failed_per_second: self.failed_per_second,
            latency_p50_micros: micros(self.latency_p50),
            latency_p99_micros: micros(self.latency_p99),
            is_drained: self.is_drained,
            departures_digest: self.departures_digest,
            machine: machine.unwrap_or_default(),
            errors_per_second: self.errors_per_second.min(MAX_ERROR_RATE),
            tcp_links: self.tcp_links,
            unix_links: self.unix_links,
        };

        // Writing integers and strings into a vector cannot fail.
        postcard::to_vec(&sample).unwrap_or_default()
    }

    /// Decodes a sample, or returns `None` for invalid input. Bytes after the known fields are
    /// ignored, because a later release may append fields.
    ///
    /// Permille values are clamped to 1000, and the error rate to 2,097,151. A version or a machine's
    /// name that is too long or not printable becomes empty.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (sample, _appended) = postcard::take_from_bytes::<Sample<'_>>(bytes).ok()?;

        // Tools print these strings, so they must not be able to control a terminal.
        let Sample { version, machine, .. } = sample;
        let is_valid_version =
            version.len() <= MAX_VERSION_BYTES && version.bytes().all(|b| b.is_ascii_graphic());
        let is_valid_machine =
            machine.len() <= MAX_MACHINE_BYTES && !machine.chars().any(is_hidden);

        Some(Self {
            cpu_permille: sample.cpu_permille.min(1000),
            memory_used: sample.memory_used,
            memory_total: sample.memory_total,
            process_memory: sample.process_memory,
            tasks: sample.tasks,
            workers: sample.workers,
            busy_permille: sample.busy_permille.min(1000),
            in_flight: sample.in_flight,
            queued: sample.queued,
            uptime: Duration::from_millis(sample.uptime_millis),
            parallelism: sample.parallelism,
            version: if is_valid_version { version } else { "" }.into(),
            calls_per_second: sample.calls_per_second,
            failed_per_second: sample.failed_per_second,
            latency_p50: Duration::from_micros(sample.latency_p50_micros.into()),
            latency_p99: Duration::from_micros(sample.latency_p99_micros.into()),
            machine: if is_valid_machine { machine } else { "" }.into(),
            is_drained: sample.is_drained,
            errors_per_second: sample.errors_per_second.min(MAX_ERROR_RATE),
            tcp_links: sample.tcp_links,
            unix_links: sample.unix_links,
            departures_digest: sample.departures_digest,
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
        let calls = any::<(u32, u32, u32, u32)>();
        let micros = |micros: u32| Duration::from_micros(micros.into());
        let all = (shares, sizes, versions, calls, any::<(u8, u8)>());
        all.prop_map(move |((cpu_permille, busy_permille), s, version, calls, links)| Runtime {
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
            machine: "m".repeat(usize::from(s.4) % (MAX_MACHINE_BYTES + 1)).into(),
            is_drained: s.4 % 2 == 0,
            errors_per_second: calls.1 % MAX_ERROR_RATE,
            tcp_links: links.0,
            unix_links: links.1,
            departures_digest: s.8,
        })
    }

    proptest! {
        #[test]
        fn sample_round_trips_whatever_is_appended(runtime in runtimes(), appended: Vec<u8>) {
            let bytes = runtime.encode();
            prop_assert_eq!(Runtime::decode(&bytes), Some(runtime.clone()));
            prop_assert_eq!(Runtime::decode(&[bytes, appended].concat()), Some(runtime));
        }

        #[test]
        fn truncated_sample_is_rejected(runtime in runtimes()) {
            let bytes = runtime.encode();
            for end in 0..bytes.len() {
                prop_assert_eq!(Runtime::decode(bytes.get(..end).unwrap_or_default()), None);
            }
        }

        #[test]
        fn runtime_decode_gives_a_valid_sample_or_none_for_any_bytes(
            // Uniform bytes would almost never be a sample.
            bytes in prop::collection::vec(prop_oneof![3 => 0..2_u8, 1 => any::<u8>()], 0..200),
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
    fn runtime_encoding_has_at_most_191_bytes() {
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
        };
        // The name is cut before its 32nd letter, and so is one byte shorter than its limit.
        assert_eq!(largest.encode().len(), 191 - 1);
        let read = Runtime::decode(&largest.encode()).unwrap();
        assert_eq!((read.cpu_permille, read.busy_permille, read.tasks), (1000, 1000, u32::MAX));
        assert_eq!((read.memory_permille(), &*read.machine), (Some(1000), &*"é".repeat(31)));
        assert_eq!((read.parallelism, read.version), (u16::MAX, largest.version.clone()));
        let longer = Runtime { version: "v".repeat(MAX_VERSION_BYTES + 1).into(), ..largest };
        assert_eq!(&*Runtime::decode(&longer.encode()).unwrap().version, "");
        let steering = Runtime { version: "1\u{1b}[2J".into(), ..longer };
        assert_eq!(&*Runtime::decode(&steering.encode()).unwrap().version, "");
    }

    #[test]
    fn memory_permille_is_none_for_an_unmeasured_machine() {
        assert_eq!(Runtime::default().memory_permille(), None);
        let half = Runtime { memory_used: 512, memory_total: 1024, ..Runtime::default() };
        assert_eq!(half.memory_permille(), Some(500));
    }
}
