//! How a method is presented to a model: [`Tool`].

use serde_json::{Map, Value};

/// A method as an MCP tool, for [`Gateway::tool`](crate::Gateway::tool).
///
/// Hosts use the hints to decide whether to ask the user before a call. Without hints, they assume
/// that a tool is destructive. The gateway does not enforce them.
///
/// ```
/// use nebula_gateway::{Gateway, Tool};
///
/// # fn example(node: &nebula::Node) {
/// let app = Gateway::new(node)
///     .tool(Tool::new("Orders", "find").name("find_order").read_only())
///     .tool(Tool::new("Orders", "place").destructive(false))
///     .router();
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a tool does nothing until it is passed to `Gateway::tool`"]
pub struct Tool {
    pub(super) service: String,
    pub(super) method: String,
    pub(super) name: Option<String>,
    read_only: Option<bool>,
    destructive: Option<bool>,
}

impl Tool {
    /// Creates the tool for a method, by the wire names of the service and the method.
    pub fn new(service: impl Into<String>, method: impl Into<String>) -> Self {
        Self {
            service: service.into(),
            method: method.into(),
            name: None,
            read_only: None,
            destructive: None,
        }
    }

    /// Sets the name that the model calls. Defaults to `Service_method`.
    ///
    /// Characters other than ASCII letters, digits and `-` become `_`. A name that is empty, is
    /// longer than 64 characters or is shared with another tool gets a hash suffix.
    ///
    /// These rules exist because many model APIs accept no other names.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Hints that the tool changes nothing, and so is not destructive either.
    pub fn read_only(mut self) -> Self {
        self.read_only = Some(true);
        self.destructive = Some(false);
        self
    }

    /// Hints that the tool changes something, and whether it may delete or overwrite data rather
    /// than only add some.
    pub fn destructive(mut self, is_destructive: bool) -> Self {
        self.read_only = Some(false);
        self.destructive = Some(is_destructive);
        self
    }

    /// The service and the method.
    pub(crate) fn key(&self) -> (String, String) {
        (self.service.clone(), self.method.clone())
    }

    /// The annotations that were set.
    pub(super) fn hints(&self) -> Map<String, Value> {
        let hints = [("readOnlyHint", self.read_only), ("destructiveHint", self.destructive)];
        hints.into_iter().filter_map(|(name, hint)| Some((name.into(), hint?.into()))).collect()
    }
}
