//! Names that are known at compile time: the types of the constants of
//! [`topology!`](crate::topology!).

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;
use std::ops::{BitAnd, BitOr, Not};

use macula_selector::Selector;

use crate::cluster::{node, tag};

/// A tag that is known at compile time. It converts into a selector, and combines into larger ones
/// with `&`, `|` and `!`.
///
/// ```
/// use nebula::nodes::{NodeName, Tag};
///
/// const DB: Tag = Tag::new("db");
/// const BACKUP: NodeName = NodeName::new("backup");
/// assert_eq!((DB & !BACKUP).to_string(), "&db !@backup");
/// ```
///
/// The constants of [`topology!`](crate::topology!) exist in the topology file. A value made with
/// [`new`](Self::new) is not checked.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Tag(&'static str);

/// The name of a node that is known at compile time, full (`db-1@h1`) or short (`db-1`, which
/// matches every node with this short name). Used like [`Tag`].
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct NodeName(&'static str);

/// The argument of `on`: a [`Selector`], or a value that converts into one, such as [`Tag`] and
/// [`NodeName`].
///
/// Implemented for all types that are `Into<Selector>`. The trait exists to give other types a
/// helpful compiler error.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a selector",
    label = "expected a node selector",
    note = "use `tag(\"db\")`, `node(\"web\")` or `sel!(&db !@web)`, or parse a string with \
     `text.parse::<Selector>()?`"
)]
pub trait IntoSelector {
    /// The selector.
    fn into_selector(self) -> Selector;
}

#[diagnostic::do_not_recommend]
impl<S: Into<Selector>> IntoSelector for S {
    fn into_selector(self) -> Selector {
        self.into()
    }
}

impl From<Tag> for Selector {
    /// The nodes that have the tag.
    fn from(name: Tag) -> Self {
        tag(name.0)
    }
}

impl From<NodeName> for Selector {
    /// The nodes with the name.
    fn from(name: NodeName) -> Self {
        node(name.0)
    }
}

macro_rules! name {
    ($name:ident) => {
        impl $name {
            /// A name, as it is written in a topology.
            pub const fn new(name: &'static str) -> Self {
                Self(name)
            }

            /// The name as a string.
            pub const fn as_str(self) -> &'static str {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.0)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.0
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.into()
            }
        }

        impl Not for $name {
            type Output = Selector;

            /// The nodes that the name does not match.
            fn not(self) -> Selector {
                !Selector::from(self)
            }
        }

        impl<S: Into<Selector>> BitAnd<S> for $name {
            type Output = Selector;

            /// The nodes that match both sides.
            fn bitand(self, other: S) -> Selector {
                Selector::from(self) & other.into()
            }
        }

        impl<S: Into<Selector>> BitOr<S> for $name {
            type Output = Selector;

            /// The nodes that match either side.
            fn bitor(self, other: S) -> Selector {
                Selector::from(self) | other.into()
            }
        }

        impl BitAnd<$name> for Selector {
            type Output = Self;

            /// The nodes that match both sides.
            fn bitand(self, other: $name) -> Self {
                self & Self::from(other)
            }
        }

        impl BitOr<$name> for Selector {
            type Output = Self;

            /// The nodes that match either side.
            fn bitor(self, other: $name) -> Self {
                self | Self::from(other)
            }
        }
    };
}

name!(Tag);
name!(NodeName);

#[cfg(test)]
mod tests {
    use super::*;

    const DB: Tag = Tag::new("db");
    const EU: Tag = Tag::new("eu");
    const BACKUP: NodeName = NodeName::new("backup");

    #[test]
    fn tag_and_node_constants_combine_with_selectors_in_any_order() {
        for (selector, shown) in [
            (DB.into(), "&db"),
            (BACKUP.into(), "@backup"),
            (!DB, "!&db"),
            (DB & EU, "&db &eu"),
            (DB | BACKUP, "&db | @backup"),
            (BACKUP & DB, "@backup &db"),
            (DB & !BACKUP, "&db !@backup"),
            (!BACKUP & DB, "!@backup &db"),
            ((DB | EU) & BACKUP, "(&db | &eu) @backup"),
            (tag("x") | DB, "&x | &db"),
            (DB & node("y") & EU, "&db @y &eu"),
        ] {
            assert_eq!(Selector::to_string(&selector), shown);
        }
    }

    #[test]
    fn tag_and_node_constants_convert_into_text() {
        assert_eq!(format!("{DB} {BACKUP:>8}"), "db   backup");
        assert_eq!((String::from(DB), BACKUP.as_ref()), ("db".to_owned(), "backup"));
        assert_eq!(tag(DB), Selector::from(DB));
        const { assert!(DB.as_str().len() == 2) };
    }
}
