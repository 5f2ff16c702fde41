//! The wire format of a [`CallError`] nested in an application error.
//!
//! It carries the message instead of the attempt log, and the variant as a string, so that a later
//! release can add outcomes and variants. An unknown variant is deserialized as `Protocol`.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::CallError;
use super::attempt::{Attempt, Executed, Outcome};
use super::attempt_log::AttemptLog;
use super::candidate_report::CandidateReport;
use crate::contract::info::signature::SignatureKey;
use crate::contract::status::withheld::is_public_reply;
use crate::contract::status::{IntoStatus as _, Status};

#[derive(Default, Deserialize, Serialize)]
#[serde(rename = "CallError")]
struct Serialized {
    kind: String,
    message: String,
    /// Whether the method ran; `None` if unknown.
    executed: Option<bool>,
    retry_after_micros: Option<u64>,
    limit: Option<u64>,
    /// The caller's signature key and the server's.
    keys: Option<([u8; 8], [u8; 8])>,
    #[serde(with = "crate::status::optional")]
    denial: Option<Status>,
    panic: Option<String>,
}

impl Serialized {
    fn new(error: &CallError) -> Self {
        let mut fields = Self::default();
        let kind = match error {
            CallError::App(never) => match *never {},
            CallError::NoProvider(_) => "no_provider",
            CallError::Deadline(_) => "deadline",
            CallError::Cancelled(_) => "cancelled",
            CallError::Disconnected(_) => "disconnected",
            CallError::Overloaded { retry_after, .. } => {
                fields.retry_after_micros = retry_after.as_micros().try_into().ok();
                "overloaded"
            }
            CallError::Incompatible { ours, theirs, .. } => {
                fields.keys = Some((*ours.as_bytes(), *theirs.as_bytes()));
                "incompatible"
            }
            CallError::Denied(_) => {
                fields.denial = error.denial().cloned();
                "denied"
            }
            CallError::TooLarge { limit, .. } => {
                fields.limit = (*limit).try_into().ok();
                "too_large"
            }
            CallError::Panicked { message, .. } => {
                fields.panic = Some(message.to_string());
                "panicked"
            }
            CallError::Protocol(_) => "protocol",
        };
        let executed = match error.executed() {
            Executed::No => Some(false),
            Executed::Yes => Some(true),
            Executed::Unknown => None,
        };
        Self { kind: kind.to_owned(), message: error.to_string(), executed, ..fields }
    }

    fn into_error(self) -> CallError {
        let executed = match self.executed {
            Some(false) => Executed::No,
            Some(true) => Executed::Yes,
            None => Executed::Unknown,
        };
        let mut log = AttemptLog::from_deserialized_message(&self.message, executed);
        match self.kind.as_str() {
            "no_provider" => {
                CallError::NoProvider(CandidateReport::from_deserialized_message(&self.message))
            }
            "deadline" => CallError::Deadline(log),
            "cancelled" => CallError::Cancelled(log),
            "disconnected" => CallError::Disconnected(log),
            "overloaded" => {
                let retry_after = self.retry_after_micros.map(Duration::from_micros);
                CallError::Overloaded { retry_after: retry_after.unwrap_or(Duration::MAX), log }
            }
            "incompatible" => {
                let keys: [_; 2] = self.keys.unwrap_or_default().into();
                let [ours, theirs] = keys.map(SignatureKey::from_bytes);
                CallError::Incompatible { ours, theirs, log }
            }
            "denied" => {
                if self.denial.is_some() {
                    log.push(Attempt::unsent(None, Duration::ZERO, Outcome::Denied(self.denial)));
                }
                CallError::Denied(log)
            }
            "too_large" => {
                let limit = self.limit.and_then(|limit| limit.try_into().ok());
                CallError::TooLarge { limit: limit.unwrap_or(usize::MAX), log }
            }
            "panicked" => {
                CallError::Panicked { message: self.panic.unwrap_or_default().into(), log }
            }
            _ => CallError::Protocol(log),
        }
    }
}

/// A reply to a gateway client uses the public status message, because the original would leak node
/// names.
impl Serialize for CallError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut serialized = Serialized::new(self);
        if is_public_reply() {
            let shown = self.shown();
            serialized.message = shown.as_ref().map_or("Internal error", Status::message).into();
            serialized.denial = serialized.denial.and(shown);
            serialized.panic = None;
        }
        serialized.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CallError {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Serialized::deserialize(deserializer).map(Serialized::into_error)
    }
}
