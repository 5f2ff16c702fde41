#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::fmt;
use std::sync::Arc;

use macula::Mesh;
use macula::identity::NodeId;
use macula::text::Safe;

/// The identity and name of a node. `Display` is its name.
#[derive(Clone, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct NodeRef {
    /// Its identity.
    pub id: NodeId,
    /// Its name, such as `db@h1`. Names are not unique.
    pub name: Arc<str>,
}

impl fmt::Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Safe(&self.name).fmt(f)
    }
}

/// The path of a call to a node.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[non_exhaustive]
pub enum Path {
    /// The call stays in this process.
    Local,
    /// Over a connection between the two nodes.
    Direct,
    /// Through a third node that forwards the bytes, which it cannot read.
    Relayed,
}

/// The way of the present connection to another node. Without one it would be direct.
pub(crate) fn path_to(mesh: &Mesh, node: &NodeId) -> Path {
    if mesh.is_relayed(node) { Path::Relayed } else { Path::Direct }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Direct => "direct",
            Self::Relayed => "relayed",
        })
    }
}
