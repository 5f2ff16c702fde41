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
    /// The object that has the arguments by their names.
    pub arguments: Value,
    /// The result without its `Result`, or one item of the stream that it returns.
    pub returns: Value,
    /// Its own error, also that of an item, if it has one.
    pub error: Option<Value>,
    /// If a gateway sends the [status](crate::IntoStatus) of the error in its place: the HTTP status
    /// codes and the codes that samples of the error had. Others are possible.
    pub statuses: Option<BTreeSet<(u16, String)>>,
    /// The parts whose form was not found, each with the reason. They accept more than the method does.
    /// Those of an error that has `statuses` are not listed.
    pub gaps: Vec<String>,
}
