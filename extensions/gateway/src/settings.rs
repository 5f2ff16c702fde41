//! The options of a gateway that its routes read.

/// The settings that the OpenAPI document and the MCP server share.
#[derive(Clone)]
pub(crate) struct ApiSettings {
    pub(crate) title: String,
    pub(crate) version: String,
    /// Whether schemas are converted to the [dialect](crate::dialect) of their consumer.
    pub(crate) adapts_schemas: bool,
    /// Whether the arguments of a tool are checked against their schema.
    pub(crate) checks_arguments: bool,
    /// Whether `initialize` returns a session id.
    pub(crate) has_mcp_sessions: bool,
}
