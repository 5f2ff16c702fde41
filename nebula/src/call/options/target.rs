//! The argument of `to`, and the target that an option or an untyped call stores.

use std::sync::Arc;

use macula::identity::NodeId;

use crate::call::options::replicas::ReplicaSet;

/// One node: its [`NodeId`], or its name as `&str` or `String`. See [`Call::to`](crate::Call::to).
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not identify one node",
    label = "expected a `NodeId` or the name of a node",
    note = "for a `NodeInfo`, pass `.id()`; for a selector, call `.on(..)` instead",
    note = "if the type was inferred, name it, as in `.to(text.parse::<NodeId>()?)`"
)]
pub trait ToNode: IntoTarget {}

/// Seals [`ToNode`], because other crates cannot name it.
pub trait IntoTarget {
    fn into_target(self) -> FixedTarget;
}

impl ToNode for NodeId {}

impl IntoTarget for NodeId {
    fn into_target(self) -> FixedTarget {
        FixedTarget(Target::Node(self))
    }
}

macro_rules! names {
    ($($name:ty),*) => {$(
        impl ToNode for $name {}

        impl IntoTarget for $name {
            fn into_target(self) -> FixedTarget {
                FixedTarget::among([self])
            }
        }
    )*};
}

names!(&str, &String, String);

/// The target of a call without closures, which would keep a call from being `Sync`.
#[derive(Clone, Debug, Default)]
pub struct FixedTarget(pub(crate) Target);

#[derive(Clone, Debug, Default)]
pub(crate) enum Target {
    #[default]
    Unset,
    Node(NodeId),
    Among(Arc<ReplicaSet>),
}

impl FixedTarget {
    pub(crate) fn among(names: impl IntoIterator<Item: AsRef<str>>) -> Self {
        Self(Target::Among(ReplicaSet::new(names)))
    }
}
