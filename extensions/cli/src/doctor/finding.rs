//! [`Finding`], the result type of the checks.

use serde::Serialize;

use super::ids::{FindingId, check_id};
use super::subject::Subject;

/// The result of one check.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub(crate) struct Finding {
    /// The name of the check, as in the table of `ids.rs`.
    pub(super) check: &'static str,
    /// The id of the finding, or of the check if it passed.
    pub(super) id: &'static str,
    pub(crate) is_problem: bool,
    /// Whether `--ignore` applies. An ignored finding is never a problem.
    pub(super) is_ignored: bool,
    pub(super) text: String,
    /// Advice for the operator. `None` if the check passed.
    pub(crate) remedy: Option<String>,
    /// What the finding is about, by which it is linked to its causes and consequences.
    #[serde(skip)]
    pub(super) subject: Subject,
}

impl Finding {
    pub(super) fn about(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    pub(super) fn problem_if(self, is_problem: bool) -> Self {
        Self { is_problem, ..self }
    }

    /// Marks the finding as ignored if its id, or the id of its check, is among `ids`.
    pub(super) fn apply_ignore_list(&mut self, ids: &[String]) {
        let names = [self.id, check_id(self.check)];
        let is_listed = ids.iter().any(|id| names.contains(&&**id));
        if is_listed && self.remedy.is_some() {
            self.is_ignored = true;
            self.is_problem = false;
        }
    }
}

pub(super) fn passed(check: &'static str, text: impl Into<String>) -> Finding {
    Finding {
        check,
        id: check_id(check),
        is_problem: false,
        is_ignored: false,
        text: text.into(),
        remedy: None,
        subject: Subject::Other,
    }
}

/// A finding that is not a problem: the condition may be intended or transient.
pub(super) fn notice(id: FindingId, text: impl Into<String>, remedy: impl Into<String>) -> Finding {
    let (check, id) = id.names();
    Finding { id, remedy: Some(remedy.into()), ..passed(check, text) }
}

/// A finding that makes `doctor` exit with 1, unless it is ignored.
pub(super) fn problem(
    id: FindingId,
    text: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    notice(id, text, remedy).problem_if(true)
}
