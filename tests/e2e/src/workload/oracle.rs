use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use nebula::CallError;
use nebula::call::Executed;

/// The result of a call, as its caller received it.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The number of the call.
    pub call: u64,
    /// Whether the method is idempotent.
    pub idempotent: bool,
    /// The duration of the call.
    pub elapsed: Duration,
    /// The returned value or error.
    pub result: Result<u64, CallError>,
}

/// Returns how often each call ran, according to the execution logs in a directory.
///
/// # Panics
/// If a log cannot be read, or has an invalid line.
pub fn executions(dir: &Path) -> BTreeMap<u64, usize> {
    let mut ran = BTreeMap::new();
    for file in fs::read_dir(dir).expect("cannot list the execution logs") {
        let text = fs::read_to_string(file.expect("a log file").path()).expect("cannot read a log");
        for line in text.lines() {
            let (_, call) = line.split_once(' ').expect("invalid log line");
            *ran.entry(call.parse().expect("a number")).or_default() += 1;
        }
    }
    ran
}

/// Compares call outcomes with the execution logs in a directory. All processes that write these
/// logs must have stopped, because later lines are not read.
///
/// # Panics
/// If an outcome contradicts the logs, or a non-idempotent call ran twice.
pub fn judge(dir: &Path, outcomes: &[Outcome]) {
    let ran = executions(dir);
    for outcome in outcomes {
        let times = ran.get(&outcome.call).copied().unwrap_or_default();
        let executed = match &outcome.result {
            Ok(answer) => {
                assert_eq!(*answer, outcome.call * 2, "got the reply to another call: {outcome:?}");
                Executed::Yes
            }
            Err(error) => error.executed(),
        };
        assert!(outcome.idempotent || times <= 1, "ran {times} times: {outcome:?}");
        match executed {
            Executed::No => assert_eq!(times, 0, "reported as not executed, but ran: {outcome:?}"),
            Executed::Yes => assert!(times > 0, "reported as executed, but never ran: {outcome:?}"),
            Executed::Unknown => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use nebula::nodes::tag;

    use super::*;
    use crate::{Book, Ledger};

    fn outcome(call: u64, idempotent: bool, result: Result<u64, CallError>) -> Outcome {
        Outcome { call, idempotent, elapsed: Duration::ZERO, result }
    }

    async fn not_run() -> CallError {
        let alone = nebula::Node::builder("alone").cookie("oracle").local_discovery(false);
        let node = alone.start().await.unwrap();
        crate::LedgerClient::new(&node).find(0).on(tag("none")).await.unwrap_err()
    }

    #[tokio::test]
    async fn correct_outcomes_pass_and_incorrect_outcomes_are_detected() {
        let dir = tempfile::tempdir().unwrap();
        let books = ["a", "b"].map(|name| Book::open(dir.path(), name).unwrap());
        for book in &books {
            book.find(1).await;
        }
        books[0].add(2).await;
        let no = not_run().await;
        judge(dir.path(), &[outcome(1, true, Ok(2)), outcome(2, false, Ok(4))]);
        judge(dir.path(), &[outcome(3, false, Err(no.clone()))]);
        for lie in [
            outcome(1, false, Ok(2)),
            outcome(2, false, Ok(5)),
            outcome(3, true, Ok(6)),
            outcome(2, true, Err(no)),
        ] {
            let path = dir.path();
            let judged = std::panic::catch_unwind(|| judge(path, std::slice::from_ref(&lie)));
            assert!(judged.is_err(), "{lie:?}");
        }
    }
}
