//! Command errors and their exit statuses.

use nebula::{CallError, Executed};
use serde_json::value::RawValue;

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
    /// The method ran, or may have run.
    MayHaveRun(String),
    /// The command succeeded on some nodes only.
    Partial(String),
    /// `lock` did not acquire its lock, or its child process exited with this status.
    Status(u8),
    /// The reader of stdout is gone (broken pipe).
    BrokenPipe,
}

/// The result of a command.
pub(crate) type CommandResult = Result<(), CommandError>;

impl CommandError {
    pub(crate) fn status(&self) -> u8 {
        match self {
            Self::BrokenPipe => 0,
            Self::Failed(_) => 1,
            Self::Usage(_) => 2,
            Self::NoNodeFound(_) => 3,
            Self::NotRun(_) => 4,
            Self::MayHaveRun(_) => 5,
            Self::Partial(_) => 6,
            Self::Status(status) => *status,
        }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Self::Failed(text)
            | Self::Usage(text)
            | Self::NoNodeFound(text)
            | Self::NotRun(text)
            | Self::Partial(text)
            | Self::MayHaveRun(text) => Some(text),
            Self::Status(_) | Self::BrokenPipe => None,
        }
    }
}

/// Converts a call error into a command error.
pub(crate) fn command_error(error: CallError<Box<RawValue>>) -> CommandError {
    if let CallError::App(own) = &error {
        return CommandError::Failed(format!("the method returned an error: {own}"));
    }
    let text = error.to_string().replace("`.timeout(..)`", "`--timeout`");
    match error.executed() {
        Executed::No => CommandError::NotRun(text),
        Executed::Yes | Executed::Unknown => CommandError::MayHaveRun(text),
    }
}

/// Describes a failed call whose timeout the user cannot set, without the library's advice.
pub(crate) fn without_advice(error: &CallError) -> String {
    match error {
        CallError::Deadline(_) => "the request timed out".to_owned(),
        error => error.to_string(),
    }
}
