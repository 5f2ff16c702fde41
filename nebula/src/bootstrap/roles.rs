//! Checks the roles included in a build against the roles of the starting node. A pure function.
//!
//! Guarantee: a build never runs silently as a node whose services it omits.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;

use crate::cluster::short_name;

/// The roles of a program, and which of them this build includes. Made by [`roles!`](crate::roles!)
/// for [`NodeBuilder::roles`](crate::NodeBuilder::roles).
///
/// ```
/// use nebula::nodes::Roles;
///
/// // What `nebula::roles![db, web]` gives when built with `--no-default-features --features db`.
/// const ROLES: Roles = Roles::new(&[("db", true), ("web", false)]);
/// assert!(ROLES.carried().eq(["db"]));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Roles(&'static [(&'static str, bool)]);

impl Roles {
    /// Lists each role once, with whether this build includes it: `cfg!(feature = "db")`.
    pub const fn new(roles: &'static [(&'static str, bool)]) -> Self {
        Self(roles)
    }

    /// The roles that this build includes, in the order in which they were listed.
    pub fn carried(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.0.iter().filter(|(_, included)| *included).map(|(role, _)| *role)
    }

    /// The roles that this build leaves out, in the order in which they were listed.
    pub(crate) fn left_out(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.0.iter().filter(|(_, included)| !*included).map(|(role, _)| *role)
    }
}

/// Whether and how a node starts.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum NodeStartDecision {
    /// The node serves its configured services.
    Serve,
    /// The node runs as a client only: its calls go to other nodes.
    ClientOnly { reason: String },
    /// The node does not start.
    Reject { reason: String },
}

/// Decides how the node starts. A node has a role if the role's name equals one of its tags or its
/// short name. `roles` are the build's roles; `None` means that the build includes everything.
pub(crate) fn decide_start(
    roles: Option<Roles>,
    name: &str,
    tags: &[String],
    generic_on_mismatch: bool,
) -> NodeStartDecision {
    let Some(roles) = roles.filter(|roles| roles.left_out().next().is_some()) else {
        return NodeStartDecision::Serve;
    };
    let node_roles: BTreeSet<&str> =
        tags.iter().map(String::as_str).chain([short_name(name)]).collect();
    let missing: Vec<_> = roles.left_out().filter(|role| node_roles.contains(role)).collect();
    let has_built_role = roles.carried().any(|role| node_roles.contains(role));
    // A node without any role, such as a client or a job, needs a build without any role.
    if missing.is_empty() && (has_built_role || roles.carried().next().is_none()) {
        return NodeStartDecision::Serve;
    }
    let reason = describe_mismatch(name, &missing, &roles.carried().collect::<Vec<_>>());
    if generic_on_mismatch {
        NodeStartDecision::ClientOnly { reason }
    } else {
        NodeStartDecision::Reject { reason }
    }
}

/// Describes the role mismatch between a build and a node. `missing` are the node's roles that the
/// build omits. If it is empty, the node has none of the build's roles.
fn describe_mismatch(node: &str, missing: &[&str], included: &[&str]) -> String {
    let list = |roles: &[&str]| format!("`{}`", roles.join("`, `"));
    let built = if included.is_empty() { "none of its roles".to_owned() } else { list(included) };
    let remedy = match missing {
        [] => ", which has none of these as a tag or name; add one as a tag or name".to_owned(),
        _ => {
            let roles = list(missing);
            let features = missing.join(",");
            format!(" with role {roles}; add `--features {features}` to the build")
        }
    };
    format!(
        "role mismatch: this program was built for {built} but started as node \
         `{node}`{remedy}, or use the default features; to start the node without \
         services, set `.generic_on_mismatch(true)`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use Expected::{Mismatch, Serves};

    #[derive(Clone, Copy, Debug, Eq, PartialEq)]
    enum Expected {
        Serves,
        Mismatch,
    }

    const DB: Roles = Roles::new(&[("db", true), ("web", false), ("w1", false)]);
    const WORKER: Roles = Roles::new(&[("worker", true), ("api", false)]);
    const NONE: Roles = Roles::new(&[("db", false), ("web", false)]);
    const WHOLE: Roles = Roles::new(&[("db", true), ("web", true)]);

    /// Covers the NebulaAPI conformance cases that apply here. Builds target roles, not node names,
    /// and a node always has a name, so the cases about unnamed nodes do not apply: BOOT-10 (the
    /// reserved name), BOOT-11 and BOOT-12 (unnamed builds). BOOT-04 is a build without roles,
    /// which runs as a node without roles. BOOT-06 (no recorded identity) maps to a build that
    /// includes everything, which may run as any node. BOOT-07 and BOOT-08 need running nodes: see
    /// `tests/roles.rs`. BOOT-09 (only `1` enables `generic_on_mismatch`) is left to the
    /// application, because the library reads no environment variable for it.
    #[test]
    fn node_serves_only_if_the_roles_of_build_and_node_match() {
        for (case, roles, name, tags, ends) in [
            ("BOOT-01", Some(WORKER), "worker@w1", "", Serves),
            ("BOOT-01", Some(WORKER), "w1", "worker", Serves),
            ("BOOT-02", Some(WORKER), "api@host", "", Mismatch),
            ("BOOT-02", Some(WORKER), "x@host", "api", Mismatch),
            ("BOOT-02", Some(WORKER), "x@host", "", Mismatch),
            ("BOOT-02", Some(WORKER), "x@host", "worker api", Mismatch),
            ("BOOT-02", Some(WORKER), "x@worker", "", Mismatch),
            ("BOOT-04", Some(NONE), "db@host", "", Mismatch),
            ("BOOT-04", Some(NONE), "client", "", Serves),
            ("BOOT-06", None, "anything", "db web", Serves),
            ("BOOT-06", Some(WHOLE), "anything", "", Serves),
            ("BOOT-06", Some(WHOLE), "anything", "db web", Serves),
            ("several", Some(DB), "x", "db eu", Serves),
            ("several", Some(DB), "w1@h", "db", Mismatch),
        ] {
            let tags: Vec<_> = tags.split_whitespace().map(str::to_owned).collect();
            for switch in [false, true] {
                let found = match decide_start(roles, name, &tags, switch) {
                    NodeStartDecision::Serve => Serves,
                    NodeStartDecision::ClientOnly { .. } if switch => Mismatch,
                    NodeStartDecision::Reject { .. } if !switch => Mismatch,
                    other => panic!("{case} with {switch}: {other:?}"),
                };
                assert_eq!(found, ends, "{case}: {name} {tags:?} with {switch}");
            }
        }
    }

    fn refusal(roles: Roles, name: &str, tags: &[&str]) -> String {
        let tags: Vec<_> = tags.iter().map(|tag| tag.to_string()).collect();
        match decide_start(Some(roles), name, &tags, false) {
            NodeStartDecision::Reject { reason } => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn role_mismatch_message_names_missing_features_or_asks_for_a_tag() {
        assert_eq!(
            refusal(DB, "w1@h", &["web"]),
            "role mismatch: this program was built for `db` but started as node `w1@h` with role \
             `web`, `w1`; add `--features web,w1` to the build, or use the default features; \
             to start the node without services, set `.generic_on_mismatch(true)`"
        );
        assert_eq!(
            refusal(DB, "x", &["eu"]),
            "role mismatch: this program was built for `db` but started as node `x`, which has \
             none of these as a tag or name; add one as a tag or name, or use the default \
             features; to start the node without services, set `.generic_on_mismatch(true)`"
        );
        assert!(
            refusal(NONE, "db", &[])
                .starts_with("role mismatch: this program was built for none of its roles but")
        );
    }
}
