//! Shared state: eventually consistent CRDTs that all nodes can read and write, without a database.
//!
//! An object is identified by a [`Key`], a constant in your program, and opened with
//! [`node.shared(..)`](nebula::Node::shared). Reads and writes are local: each node has a replica,
//! and sends its changes to the other nodes.
//!
//! | type | use |
//! |---|---|
//! | [`Presence`] | who is online: entries that are removed with their owner |
//! | [`Counter`] | a number to which all nodes add |
//! | [`Register`] | a single value |
//! | [`Set`] | unordered values |
//! | [`Map`] | keys with values |
//!
//! The guide page [Shared state](crate::guide::shared_state) describes what is and is not
//! guaranteed.
//!
//! # Replication
//!
//! A node sends its changes directly to all other nodes, in batches of 10 ms, or of 10 ms per 32
//! nodes in a large cluster. Idle nodes compare their replicas every five seconds (anti-entropy).
//! Writes to different objects are not ordered, so another node may see the later write first.
//!
//! Clocks only break ties between writes whose nodes had not seen each other's write. A node that
//! has seen a value can always overwrite it, even if its clock is behind.
//!
//! The writes of a node that starts at the same moment may arrive a few milliseconds after
//! `synced()` has returned. To replace the only node of a cluster, stop it after `synced()` has
//! returned on the new node, which otherwise gets [`SharedError::SourceLeft`].
//!
//! If a node joins through peers that are starting too, it waits up to two seconds for the records
//! of further replicas. The state of a replica that it finds later can arrive after `synced()`.
//!
//! A removal before the initial sync also removes the values that this sync brings, if they are
//! older by the writers' clocks. An isolated node remembers up to 64 MiB of keys for that.
//!
//! A node that has not joined its cluster, or is alone after it has lost a replica, logs a warning
//! and starts without their state. Except for a [`Presence`], `synced()` then fails until the node
//! has joined and fetched that state. No other node takes it for synced meanwhile.
//!
//! # Types
//!
//! Keys and set elements need a deterministic encoding, so a `HashSet` in them is rejected: use
//! `BTreeSet` and `BTreeMap`. Lookups keep working after a compatible change of their type. Keys
//! that differ only in a field that a node does not know are one key to that node, so **its
//! `insert` overwrites them all, and its `remove` deletes them all**. Populate a new field of a key
//! only after all nodes are upgraded.
//!
//! A value that a node cannot read is an [error](SharedError::OtherType). A write keeps the fields that its
//! node does not know, as long as their struct stays in its field, under its key, or unchanged in its list.
//! It stores the known fields as its type has read them, so an `f32` rounds an `f64` for all nodes.

pub use crate::state::*;
