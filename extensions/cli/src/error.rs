//! Command errors and their exit statuses.

use nebula::CallError;
use nebula::call::Executed;
use nebula::trust::TrustError;
use serde_json::value::RawValue;

/// The clause in the library's timeout errors that refers to the Rust API.
const TIMEOUT_ADVICE: &str = "; allow more time with `.timeout(..)`";

/// The cause of a failed command.
pub(crate) enum CommandError {
    /// The method returned an application error, or a check found a problem.
    Failed(String),
    /// The options are inconsistent.
    Usage(String),
    /// No node was found.
    NoNodeFound(String),
    /// The command failed, and no method ran.
    NotRun(String),
    /// The access policy has denied the command, and no method ran.
    Denied(String),
    /// The method ran, or may have run.
    MayHaveRun(String),
    /// The command succeeded on some nodes only.
    Partial(String),
    /// `lock` did not acquire its lock, or its child process exited with this status.
    Status(u8),
    /// Stdout cannot be written. The command may have had its effect.
    OutputLost(String),
}

/// The result of a command.
pub(crate) type CommandResult = Result<(), CommandError>;

impl CommandError {
    pub(crate) fn not_run_or_denied(text: String, is_denied: bool) -> Self {
        if is_denied { Self::Denied(text) } else { Self::NotRun(text) }
    }

    pub(crate) fn from_call<E>(error: &CallError<E>, text: String) -> Self {
        match error.executed() {
            Executed::No => Self::not_run_or_denied(text, error.is_denied_by_policy()),
            Executed::Yes | Executed::Unknown => Self::MayHaveRun(text),
        }
    }

    pub(crate) fn status(&self) -> u8 {
        match self {
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::NoNodeFound(_) => 3,
            Self::NotRun(_) => 4,
            Self::MayHaveRun(_) | Self::OutputLost(_) => 5,
            Self::Partial(_) => 6,
            // `EX_NOPERM` of sysexits.h.
            Self::Denied(_) => 77,
            Self::Status(status) => *status,
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Failed(text)
            | Self::Usage(text)
            | Self::NoNodeFound(text)
            | Self::NotRun(text)
            | Self::Denied(text)
            | Self::Partial(text)
            | Self::OutputLost(text)
            | Self::MayHaveRun(text) => Some(text),
            Self::Status(_) => None,
        }
    }
}

impl From<TrustError> for CommandError {
    fn from(error: TrustError) -> Self {
        Self::NotRun(error.to_string())
    }
}

pub(crate) fn usage(message: impl ToString) -> CommandError {
    CommandError::Usage(message.to_string())
}

pub(crate) fn not_run(message: impl ToString) -> CommandError {
    CommandError::NotRun(message.to_string())
}

/// Converts the error of a call whose timeout the user sets with `--timeout`.
pub(crate) fn command_error(error: CallError<Box<RawValue>>) -> CommandError {
    if let CallError::App(app_error) = &error {
        return CommandError::Failed(format!("the method returned an error: {app_error}"));
    }
    CommandError::from_call(&error, with_timeout_option(&error.to_string()))
}

/// Converts the error of a request whose timeout the user cannot set.
pub(crate) fn request_error(error: &CallError) -> CommandError {
    CommandError::from_call(error, error.to_string().replace(TIMEOUT_ADVICE, ""))
}

/// Replaces the library's advice on timeouts by advice for the command line.
pub(crate) fn with_timeout_option(message: &str) -> String {
    message.replace(TIMEOUT_ADVICE, "; allow more time with `--timeout`")
}

/// Describes a failed call whose timeout the user cannot set, without the library's advice.
pub(crate) fn message_without_advice(error: &CallError) -> String {
    match error {
        CallError::Deadline(_) => "the request timed out".to_owned(),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use nebula::call::AttemptLog;

    use super::*;

    #[test]
    fn timeout_option_is_advised_only_if_the_command_has_it() {
        let timed_out = "the call timed out before it was sent, so the method did not run";
        let request = request_error(&CallError::Deadline(AttemptLog::default()));
        assert_eq!((request.status(), request.text()), (4, Some(timed_out)));

        let call = command_error(CallError::Deadline(AttemptLog::default()));
        let advised = format!("{timed_out}; allow more time with `--timeout`");
        assert_eq!((call.status(), call.text()), (4, Some(advised.as_str())));
    }
}
