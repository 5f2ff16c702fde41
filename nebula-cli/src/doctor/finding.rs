//! [`Finding`], the result type of the checks.

use serde::Serialize;

/// The result of one check.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
pub(crate) struct Finding {
    pub(super) check: &'static str,
    pub(crate) is_problem: bool,
    pub(super) text: String,
    /// Advice for the operator. `None` if the check passed.
    pub(crate) remedy: Option<String>,
}

pub(super) fn passed(check: &'static str, text: impl Into<String>) -> Finding {
    Finding { check, is_problem: false, text: text.into(), remedy: None }
}

/// A finding that is not a problem: the condition may be intended or transient.
pub(super) fn notice(
    check: &'static str,
    text: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding { remedy: Some(remedy.into()), ..passed(check, text) }
}

pub(super) fn problem(
    check: &'static str,
    text: impl Into<String>,
    remedy: impl Into<String>,
) -> Finding {
    Finding { is_problem: true, ..notice(check, text, remedy) }
}
