//! The operations `per-…`: the cost of one call, cast or stream item on one of its sides.

use harness::Failure;
use peers::workloads::{Load, Workload};

use self::Side::{Caller, Server};

pub struct Unit {
    pub name: &'static str,
    side: Side,
    workload: &'static str,
    /// The number of calls of each caller.
    pub times: u32,
    /// The number of instructions to aim for.
    pub budget: Option<f64>,
}

enum Side {
    Caller { servers: usize },
    Server,
}

pub const UNITS: &[Unit] = &[
    call("per-call-unicast", Caller { servers: 1 }, "item-64", 8_000.0),
    call("per-call-all", Caller { servers: 3 }, "all-32", 14_000.0),
    call("per-call-served", Server, "all-32", 7_000.0),
    bulk("per-cast-sender", Caller { servers: 1 }, "casts"),
    bulk("per-cast-receiver", Server, "casts"),
    bulk("per-cast-ready-receiver", Server, "casts-ready"),
    bulk("per-item-download-sender", Server, "download"),
    bulk("per-item-download-receiver", Caller { servers: 1 }, "download"),
    bulk("per-item-upload-sender", Caller { servers: 1 }, "upload"),
    bulk("per-item-upload-receiver", Server, "upload"),
];

const fn call(name: &'static str, side: Side, workload: &'static str, budget: f64) -> Unit {
    Unit { name, side, workload, times: 100, budget: Some(budget) }
}

/// A workload in which one call has thousands of casts or items.
const fn bulk(name: &'static str, side: Side, workload: &'static str) -> Unit {
    Unit { name, side, workload, times: 1, budget: None }
}

impl Unit {
    /// The operation that `count` runs.
    pub fn operation(&self) -> String {
        match self.side {
            Caller { servers } => format!("caller-{}-of-{servers}", self.workload),
            Server => format!("server-{}", self.workload),
        }
    }

    /// The number of calls, casts or items in that operation.
    pub fn count(&self) -> Result<usize, Failure> {
        let workload = Workload::find(self.workload)?;
        let Load::Callers(callers) = workload.load else {
            return Err("a counted workload must be closed-loop".into());
        };

        // One more call checks the reply.
        let calls = callers * self.times + 1;
        Ok(calls as usize * (workload.call)().operations())
    }
}
