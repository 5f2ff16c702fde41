//! The records of a run: tab-separated files from which the report is computed. Times are seconds
//! on the monotonic clock, which all processes share.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::{Error, Result};

/// The current time.
pub fn now() -> f64 {
    crate::monotonic_us() as f64 / 1e6
}

/// A line of a file. Several processes may append to one file.
pub trait Record: Sized {
    const FILE: &str;

    fn to_fields(&self) -> Vec<String>;

    fn from_fields(fields: &[&str]) -> Option<Self>;

    fn append(&self, dir: &Path) {
        let escape = |field: &String| field.replace('\t', " ").replace('\n', "\r");
        let line = self.to_fields().iter().map(escape).collect::<Vec<_>>().join("\t") + "\n";
        let file = File::options().create(true).append(true).open(dir.join(Self::FILE));
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("cannot write a record");
    }

    fn read(dir: &Path) -> Result<Vec<Self>> {
        let text = match fs::read_to_string(dir.join(Self::FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            text => text?,
        };
        let parse = |line: &str| {
            let record =
                Self::from_fields(&line.replace('\r', "\n").split('\t').collect::<Vec<_>>());
            record.ok_or_else(|| Error::from(format!("invalid line in {}: {line}", Self::FILE)))
        };
        text.split_terminator('\n').map(parse).collect()
    }
}

macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
        pub enum $name {
            $($(#[$about])* $variant,)*
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }

            #[allow(dead_code, reason = "only some of the enums are read back")]
            fn from_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| it.name() == name)
            }
        }
    };
}

named! {
    /// What the client does.
    Operation {
        Idempotent = "idempotent call",
        NonIdempotent = "non-idempotent call",
        Bulk = "bulk call to one node",
        Narrow = "call at twice the capacity",
        Multicast = "multicast",
        Quorum = "quorum",
        Stream = "stream",
        Publish = "acknowledged event",
        Receive = "received event",
        SharedWrite = "write to shared state",
        Lock = "lock",
        Keyed = "keyed call",
        Job = "job",
        Bridged = "bridged call",
        BridgedEvent = "bridged event",
        LeafCall = "call to a leaf",
        LeafEvent = "event from a leaf",
        Lookup = "DHT lookup",
    }
}

named! {
    FaultKind {
        Kill = "kill",
        Freeze = "freeze",
        Restart = "graceful restart",
        Overload = "overload",
        Rotation = "secret rotation",
    }
}

/// An injected fault, from its start until the node is ready again.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    pub kind: FaultKind,
    pub node: String,
    pub start: f64,
    pub end: f64,
}

impl Record for Fault {
    const FILE: &str = "faults.tsv";

    fn to_fields(&self) -> Vec<String> {
        let Self { kind, node, start, end } = self;
        vec![kind.name().into(), node.clone(), start.to_string(), end.to_string()]
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        let &[kind, node, start, end] = fields else { return None };
        let (start, end) = (start.parse().ok()?, end.parse().ok()?);
        Some(Self { kind: FaultKind::from_name(kind)?, node: node.into(), start, end })
    }
}

/// A failed operation.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    pub operation: Operation,
    pub start: f64,
    pub end: f64,
    /// The nodes that it failed on.
    pub nodes: Vec<String>,
    /// The error, with a line for each attempt.
    pub error: String,
}

impl Record for Failure {
    const FILE: &str = "failures.tsv";

    fn to_fields(&self) -> Vec<String> {
        let Self { operation, start, end, nodes, error } = self;
        let operation = operation.name().into();
        vec![operation, start.to_string(), end.to_string(), nodes.join(" "), error.clone()]
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        let &[operation, start, end, nodes, error] = fields else { return None };
        Some(Self {
            operation: Operation::from_name(operation)?,
            start: start.parse().ok()?,
            end: end.parse().ok()?,
            nodes: nodes.split_whitespace().map(Into::into).collect(),
            error: error.into(),
        })
    }
}

named! {
    Resource {
        Heap = "heap (KiB)",
        Resident = "resident memory (KiB)",
        /// The resident memory without the program's code.
        Anonymous = "anonymous memory (KiB)",
        Tasks = "tasks",
        Descriptors = "file descriptors",
        /// Without the Raft log.
        Disk = "disk use (KiB)",
        /// A sawtooth whose period can exceed the run, so only its size is checked.
        RaftLog = "Raft log (KiB)",
    }
}

/// The resources of a process at one time.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub node: String,
    pub time: f64,
    /// One value per [`Resource`].
    pub values: Vec<f64>,
}

impl Record for Sample {
    const FILE: &str = "samples.tsv";

    fn to_fields(&self) -> Vec<String> {
        let numbers = [&self.time].into_iter().chain(&self.values).map(|it| format!("{it:.1}"));
        [self.node.clone()].into_iter().chain(numbers).collect()
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        let [node, time, values @ ..] = fields else { return None };
        let values: Vec<_> = values.iter().map(|it| it.parse().ok()).collect::<Option<_>>()?;
        let sample = Self { node: (*node).into(), time: time.parse().ok()?, values };
        (sample.values.len() == Resource::ALL.len()).then_some(sample)
    }
}

/// A setting or a total of the run.
#[derive(Clone, Debug, PartialEq)]
pub struct Fact(pub String, pub String);

impl Fact {
    pub fn new(name: &str, value: impl ToString) -> Self {
        Self(name.into(), value.to_string())
    }
}

/// The name of the facts that describe a violated invariant.
pub const VIOLATION: &str = "violation";

impl Record for Fact {
    const FILE: &str = "facts.tsv";

    fn to_fields(&self) -> Vec<String> {
        vec![self.0.clone(), self.1.clone()]
    }

    fn from_fields(fields: &[&str]) -> Option<Self> {
        let [name, value] = fields else { return None };
        Some(Self::new(name, value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_keeps_the_lines_of_its_attempts() {
        let dir = tempfile::tempdir().unwrap();
        let (operation, error) = (Operation::Keyed, "lost\n  web-1: reset".into());
        let failure = Failure { operation, start: 1.5, end: 2.0, nodes: vec![], error };
        (0..2).for_each(|_| failure.append(dir.path()));
        assert_eq!(Failure::read(dir.path()).unwrap(), [failure.clone(), failure]);
    }
}
