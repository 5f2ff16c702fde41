//! Distributed locks and leader election, based on leases and fencing tokens.
//!
//! [`node.lock(..)`](nebula::Node::lock) acquires a [`Lock`].
//! [`node.cluster().leader(..)`](nebula::nodes::ClusterHandle::leader) returns a lock's holder, and
//! [`Service::singleton`](nebula::Service::singleton) runs a service on the node that holds its
//! lock.
//!
//! Some nodes of the cluster must be Raft voters, using the `nebula-voter` crate. See [Locks and
//! leader election](crate::guide::locks) for the guarantees and their limits.
//!
//! # Names
//!
//! Locks, singletons and periodic jobs share one namespace. A lock belongs to the task that
//! acquired it, so a second request on the same node waits like any other. Singletons and periodic
//! jobs hold their locks indefinitely, so a request that waits for a local one logs a warning.
//!
//! # Singletons
//!
//! - Plugins run only on the node that runs the service, and get the [`FencingToken`] from
//!   `host.extensions()`. If the service fails to start on one node, another node tries.
//! - If the lock is lost, handlers are cancelled before another node takes over, and calls that
//!   have not started run there. Background tasks still get their grace period, so they may overlap
//!   with those of the next node.
//! - On the service handle, `deactivate` hands the singleton over and withdraws this node as a
//!   candidate, whereas `pause` and `drain` keep the lock and reject calls. `activate` makes the
//!   node a candidate again, and returns an error if another node runs the service.
//! - A singleton that has not been [ready](crate::plugin::Plugin::ready) for 15 s hands over if
//!   another node waits, and stands by again. After its election, it has its
//!   [start timeout](crate::Service::start_limit) to become ready, and twice as long each time that it
//!   has not. So raise that timeout for a longer warm-up, or each candidate restarts it a few times.
//! - A node that [stands by](crate::ServiceHandle::stands_by) counts as ready.
//! - If the contract does not declare `singleton`, clients wait for a failover only if they set
//!   `wait_for_provider`.

pub use crate::locks::*;
