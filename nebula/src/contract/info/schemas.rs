//! The JSON schemas in the description of a method.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The JSON schemas (draft 2020-12) of a method. They refer to the
/// [definitions](crate::nodes::ServiceDescription::definitions) of its service. Needs the feature
/// `json`.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct MethodSchemas {
    /// An object with one property per argument.
    pub arguments: Value,
    /// The return type without its `Result`, or one item of the returned stream.
    pub returns: Value,
    /// The error type of the method, including that of stream items, if there is one.
    pub error: Option<Value>,
    /// Set if a gateway replaces the error with its [status](crate::IntoStatus): the HTTP status
    /// codes and error codes seen in samples of the error. Others are possible.
    pub statuses: Option<BTreeSet<(u16, String)>>,
    /// The parts whose schema could not be inferred, each with the reason. Their schemas accept
    /// more than the method does. Gaps in an error that has `statuses` are not listed.
    pub gaps: Vec<String>,
}
