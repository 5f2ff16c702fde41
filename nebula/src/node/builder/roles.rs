//! The settings of a node about the roles of its build.

use super::NodeBuilder;
use super::settings::NodeSettings;
use crate::boot::{NodeStartDecision, Roles, boot};
use crate::error::Error;
use crate::error::Result;

impl NodeBuilder {
    /// Sets which roles this build includes: `.roles(nebula::roles![db, web])`. The roles of a node
    /// are its tags and its short name. A node does not start if the build leaves out one of its
    /// roles, or if the build leaves out some roles and the node has none of those included.
    /// Without this setting, the build is assumed to include everything.
    ///
    /// ```
    /// # use nebula::{Node, Roles};
    /// # #[tokio::main]
    /// # async fn main() {
    /// // What `nebula::roles![db, web]` gives when built for `db` alone:
    /// const ROLES: Roles = Roles::new(&[("db", true), ("web", false)]);
    /// let refused = Node::builder("n1").tag("web").roles(ROLES).start().await.unwrap_err();
    /// assert!(refused.to_string().contains("add `--features web` to the build"));
    /// # }
    /// ```
    pub fn roles(mut self, roles: Roles) -> Self {
        self.settings.roles = Some(roles);
        self
    }

    /// Whether to start a node that [`roles`](Self::roles) would refuse anyway, with a warning.
    /// Such a node serves nothing: its services are neither announced nor used by its own calls,
    /// which go to other nodes. False unless set.
    ///
    /// It is meant for an operator who needs a shell on a machine with another role. The library
    /// reads no environment variable for it, but a program can:
    ///
    /// ```
    /// # use nebula::Node;
    /// let builder = Node::builder("shell")
    ///     .generic_on_mismatch(std::env::var("ALLOW_GENERIC").as_deref() == Ok("1"));
    /// # drop(builder);
    /// ```
    pub fn generic_on_mismatch(mut self, on: bool) -> Self {
        self.settings.generic_on_mismatch = on;
        self
    }
}

/// Whether the node must serve nothing.
pub(super) fn is_generic(settings: &NodeSettings) -> Result<bool> {
    let NodeSettings { name, tags, roles, generic_on_mismatch, .. } = settings;
    match boot(*roles, name, tags, *generic_on_mismatch) {
        NodeStartDecision::Serve => Ok(false),
        NodeStartDecision::Generic { why } => {
            tracing::warn!(%why, "this node serves nothing; its calls go to other nodes");
            Ok(true)
        }
        NodeStartDecision::Refuse { why } => Err(Error::msg(why)),
    }
}
