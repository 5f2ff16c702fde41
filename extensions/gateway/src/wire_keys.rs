//! The names of the HTTP headers that neither `axum` nor `nebula` defines.
//!
//! HTTP clients depend on these keys. A new one needs a row in the table of keys in
//! `docs/internals/protocol.md`, which the test binary `docs` compares with this module.

/// The request header with the client's timeout, in seconds.
pub(crate) const TIMEOUT_HEADER: &str = "nebula-timeout";

/// The request header that carries any actor key as percent-encoded UTF-8. A `%` in
/// [`KEY_HEADER`](nebula::call::KEY_HEADER) stands for itself.
pub(crate) const ENCODED_KEY_HEADER: &str = "nebula-key-encoded";

/// The header with which a client requests a final line that reports how the stream ended.
pub(crate) const END_HEADER: &str = "nebula-end";

/// The request header whose value `record` starts a recorded trace.
pub(crate) const TRACE_HEADER: &str = "nebula-trace";

/// The response header with the id of the request's trace.
pub(crate) const TRACE_ID_HEADER: &str = "nebula-trace-id";

/// The response header that reports whether the method ran: `no`, `yes` or `unknown`.
pub(crate) const EXECUTED_HEADER: &str = "nebula-executed";

/// The response headers that a script of another origin may read.
pub(crate) const EXPOSED_HEADERS: &str =
    "nebula-executed, retry-after, www-authenticate, nebula-trace-id";

/// The response header that keeps nginx from buffering a stream.
pub(crate) const PROXY_BUFFERING_HEADER: &str = "x-accel-buffering";

/// The header in which a reconnecting browser sends the id of the last event it received.
pub(crate) const LAST_EVENT_ID_HEADER: &str = "last-event-id";

/// The header with the protocol version of an MCP request.
pub(crate) const MCP_VERSION_HEADER: &str = "mcp-protocol-version";

/// The header that repeats the method of an MCP request.
pub(crate) const MCP_METHOD_HEADER: &str = "mcp-method";

/// The header that repeats the tool name of an MCP request.
pub(crate) const MCP_NAME_HEADER: &str = "mcp-name";

/// The header with the id of an MCP session.
pub(crate) const MCP_SESSION_HEADER: &str = "mcp-session-id";
