//! The options of a gateway that concern its MCP tools.

use super::Gateway;
use crate::mcp::Tool;

impl Gateway {
    /// Exposes methods of a service to AI agents, as Model Context Protocol (MCP) tools at
    /// `POST /mcp`.
    ///
    /// The tool for `Users.find` is named `Users_find`, and carries the doc comment and the schemas
    /// of the method.
    ///
    /// This list is independent of [`expose`](Self::expose): a method can be in either list or in
    /// both. The `/mcp` route exists only if there is a tool. [`caller`](Self::caller) and
    /// [`max_body`](Self::max_body) apply to every request, including requests to list the tools.
    /// Browser requests are rejected unless they come from one of the [`origins`](Self::origins).
    ///
    /// A returned stream is collected into a list, and must finish within the method's timeout and
    /// within `max_body` bytes. Methods that take a stream cannot be tools.
    ///
    /// A tool is listed without types until the gateway has fetched its schema, and clients are not
    /// notified when the list changes. A disconnect cancels a call, as does a
    /// `notifications/cancelled` that reaches the same gateway. `traceparent` is read from the
    /// headers or from `_meta`. An integer is accepted as the argument `nebula-key`.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// let app = nebula_gateway::Gateway::new(node).expose_tools("Users", ["find"]).router();
    /// # }
    /// ```
    pub fn expose_tools(
        mut self,
        service: impl Into<String>,
        methods: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let service = service.into();
        for method in methods {
            let tool = Tool::new(&*service, method);
            self.tools.entry(tool.key()).or_insert(tool);
        }
        self
    }

    /// Exposes one method like [`expose_tools`](Self::expose_tools), with the name and the hints of
    /// `tool`. They replace those of an earlier tool for the same method.
    ///
    /// ```
    /// use nebula_gateway::{Gateway, Tool};
    ///
    /// # fn example(node: &nebula::Node) {
    /// let app = Gateway::new(node).tool(Tool::new("Users", "find").read_only()).router();
    /// # }
    /// ```
    pub fn tool(mut self, tool: Tool) -> Self {
        self.tools.insert(tool.key(), tool);
        self
    }

    /// Sets whether the arguments of a tool are compared with their schema. Enabled by default.
    ///
    /// The gateway then parses JSON that a host has sent as a string. When disabled, the service
    /// receives the arguments verbatim. Either way, the service rejects an unknown field.
    ///
    /// A string such as `"5"` is parsed only where the schema accepts no such string, so an id
    /// above 2⁵³ can keep its digits.
    ///
    /// `nebula gateway` has `--no-check-tool-arguments`.
    pub fn check_tool_arguments(mut self, enabled: bool) -> Self {
        self.settings.checks_arguments = enabled;
        self
    }

    /// Sets whether MCP's `initialize` returns an `mcp-session-id`. Disabled by default.
    ///
    /// In the protocol versions of 2025, `notifications/cancelled` stops a tool only with that id,
    /// and only on the gateway that has the request. Clients send the header with each request, so
    /// a CORS policy in front of the gateway must allow it. `nebula gateway` has `--mcp-sessions`.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// let gateway = nebula_gateway::Gateway::new(node).expose_tools("Oven", ["bake"]);
    /// let router = gateway.mcp_sessions(true).router();
    /// # }
    /// ```
    pub fn mcp_sessions(mut self, enabled: bool) -> Self {
        self.settings.has_mcp_sessions = enabled;
        self
    }
}
