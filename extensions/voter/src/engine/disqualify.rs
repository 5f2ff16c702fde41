//! Permanently stops a voter whose log cannot be trusted.

use std::io;

use nebula::extend::util::Discard as _;

use super::VoterEngine;
use crate::disqualification::{Disqualification, KEY};
use crate::journal::Change;
use crate::journal::writer::JournalWriter;

impl VoterEngine {
    /// Stops voting, and stores why.
    pub(crate) fn disqualify(&self, cause: Disqualification, writer: &JournalWriter) {
        let log_error = |written: io::Result<()>| {
            if let Err(error) = written {
                tracing::error!(
                    target: "nebula_voter::voter",
                    %error,
                    "cannot store that the voter is disqualified; do not restart it"
                );
            }
        };

        match postcard::to_vec(&cause) {
            Ok(bytes) => writer.write(vec![Change::Value(KEY.into(), bytes)], Box::new(log_error)),
            Err(error) => log_error(Err(io::Error::other(error))),
        }
        self.stop_voting(cause);
    }

    /// Stops voting, without storing why. A duplicate stops entirely. An expelled voter only halts
    /// Raft, and keeps running in order to report its failure.
    pub(crate) fn stop_voting(&self, cause: Disqualification) {
        let reason = cause.message(self.node.name());
        tracing::error!(target: "nebula_voter::voter", reason, "voter has stopped permanently");
        self.disqualification.set(cause).discard("the first cause is reported");
        self.failure.set(reason.clone()).discard("the first failure is reported");
        self.unavailable_reason.send_replace(Some(reason));

        if self.is_duplicate() {
            self.stopped.cancel();
        } else {
            self.halted.cancel();
        }
    }

    pub(crate) fn is_duplicate(&self) -> bool {
        matches!(self.disqualification.get(), Some(Disqualification::DuplicateOf(_)))
    }
}
