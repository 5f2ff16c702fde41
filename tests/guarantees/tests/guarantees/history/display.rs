//! The lines of a failure report.

use std::fmt;

use super::{Execution, Exit, Failure, Fault, Request};

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let neglect = if self.is_neglected { ", which its caller neglects" } else { "" };
        let holder = self.holder.map(|id| format!(", for an item of p{id}")).unwrap_or_default();
        writeln!(f, "{:>10.3?} request {}{holder}{neglect}", self.started, self.id)?;
        for Execution { provider, started, ended, is_complete, .. } in &self.executions {
            write!(f, "{started:>10.3?}   p{provider} starts, and ")?;
            match ended {
                Some(at) if *is_complete => writeln!(f, "completes at {at:.3?}")?,
                Some(at) => writeln!(f, "fails or is dropped at {at:.3?}")?,
                None => writeln!(f, "never ends")?,
            }
        }
        if self.casts > 0 {
            let inversions = self.steps.windows(2).filter(|it| it[0] > it[1]).count();
            let ran = self.steps.len();
            writeln!(
                f,
                "{:13}{ran} of {} casts ran, with {inversions} inversions",
                "", self.casts
            )?;
        }
        let Some((at, outcome)) = &self.returned else { return Ok(()) };
        let providers = Vec::from_iter(outcome.receipts.iter().map(|receipt| receipt.provider));
        match &outcome.error {
            Some(error) => writeln!(f, "{at:>10.3?}   {error}")?,
            None if outcome.is_absent => writeln!(f, "{at:>10.3?}   Ok, not found")?,
            None if outcome.is_complete => {
                writeln!(f, "{at:>10.3?}   Ok and complete, with receipts of {providers:?}")?;
            }
            None => writeln!(f, "{at:>10.3?}   Ok, with receipts of {providers:?}")?,
        }
        outcome.failures.iter().try_for_each(|(id, error)| writeln!(f, "{:15}p{id}: {error}", ""))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let claim = match self.executed {
            Some(true) => "ran",
            Some(false) => "did not run",
            None => "may have run",
        };
        write!(f, "Err ({claim}): {}", self.message)
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { provider, is_graceful, ended, error, .. } = self;
        let verb = if *is_graceful { "shut down" } else { "crashed" };
        let error = error.as_ref().map(|it| format!(": {it}")).unwrap_or_default();
        writeln!(f, "{ended:>10.3?} p{provider} has {verb}{error}")
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.ended.map(|at| format!(", until {at:.3?}")).unwrap_or_default();
        writeln!(f, "{:>10.3?} fault: {:?} {:?}{end}", self.at, self.kind, self.providers)
    }
}
