//! Bridges between clusters that each keep their own cluster secret and service directory.
//!
//! A [`Bridge`] runs two nodes: one in its own cluster, and one in an *outer* realm that only
//! bridges join. The bridge offers exported services in the outer realm, and imported services in
//! its own cluster. It forwards calls without decoding them, so it does not need their types.
//!
//! ```no_run
//! use nebula::Node;
//! use nebula_federation::Bridge;
//!
//! # async fn example(outer_secret: String) -> Result<(), Box<dyn std::error::Error>> {
//! let inner = Node::builder("bridge-1").realm("shop");
//! let outer = Node::builder("shop-7-bridge-1").realm("world").cookie(outer_secret);
//! let bridge = Bridge::builder("shop-7", inner, outer.seed("hq.example.org:9444"))
//!     .export(["Till"])
//!     .import(["Stock@hq"])
//!     .start()
//!     .await?;
//! bridge.run_until_signal().await?;
//! # Ok(())
//! # }
//! ```
//!
//! See `nebula::guide::bridges` in the documentation of [`nebula`] for which calls cross a bridge,
//! and for the trust model.
//!
//! # Routing
//!
//! A call fails over to a bridge if no local node serves the method, or if all are unresponsive,
//! overloaded or not accepting calls. The bridge first tries the cluster with the lowest round-trip
//! time, and chooses among the nodes there as a local caller would.
//!
//! It also avoids nodes whose methods return errors. If the result type is an alias that is not
//! named `Result`, that needs the feature `json` on the bridge and the providers.
//!
//! | feature | across a bridge |
//! |---|---|
//! | a selector (also in the contract), `to`, `pick` | The call stays local. For `Stock@hq`, a selector or `to` chooses the bridge. |
//! | a policy | It chooses the bridge, so `sticky` has no effect in the remote cluster. |
//! | a required version | Only remote instances with a matching version get the call. |
//! | changed types | Calls go to all remote nodes whose replies the caller can read. |
//! | a client stream | The timeout for the reply starts when the first bridge has read the stream's end. |
//! | `instances`, `available_nodes`, `wait_for_services` | They find `Stock@hq`, not `Stock`. |
//! | a service whose name contains `@`; an untyped topic | It cannot be exported. |
//! | a built-in service | A bridge that imports or exports one fails to start. |
//!
//! A multicast call to `Till@*` reaches each cluster through one local bridge, without failover to
//! another. `entry.node.id` is that bridge, so entries share it, and `Replies::headers` has the
//! headers of only one cluster per bridge. A cluster that has been unreachable for 3 s has no
//! entry, and does not count for `available_majority()`.
//!
//! `majority()` counts the clusters that an import names, and those that the bridge has seen since
//! it started.
//!
//! # Failures of calls
//!
//! | event | result |
//! |---|---|
//! | A node behind a bridge is lost. | The bridge retries on one other node if that is safe, and otherwise replies that the method may have run. |
//! | A call crashes the node that serves it. | The caller and each bridge retry once, so the call can crash more than the usual two nodes. |
//! | A remote service is gone or partitioned. | The bridge withdraws it within 3 s. Calls without another route wait until it returns, or fail as not run once its nodes are declared dead. |
//! | A call would loop, or exceed four hops between clusters. | It is denied. Nested calls inherit the list of visited clusters, and background jobs do not. A cast starts a new list, so that it can reply to its sender's cluster, but a chain of casts does that at most twice for each method. Continue a longer exchange from a job or a spawned task. |
//!
//! # Events
//!
//! Every exporting bridge keeps a bounded log of each exported event in memory. One bridge of the
//! importing cluster reads it, and stores its position on the other bridges of both clusters. An
//! import begins with the events that are published after its first bridge has started. A position
//! does not expire. Beyond 4,096 clusters for an exported event, or 16,384 imports, a bridge evicts
//! the one that it has not used for the longest time.
//!
//! Subscribers detect gaps from the original publishers' sequence numbers, whichever bridges lie
//! between. Each queue group has a position of its own, which the exporting bridges store under the
//! group's name. The importing bridge logs what a group loses, and `nebula work` counts it. The
//! positions of an import hold about 16,000 ranges, usually one for each group and each publisher
//! in its backlog. A crash of the bridge loses the backlog beyond that.
//!
//! All keys cross, whatever subscribers filter on, in order per publisher. With `keep_last`, a new
//! subscription gets the last value of each key, whichever cluster published it.
//! `Received::publisher` and `Missed::publisher` name the local bridge, and a loss between clusters
//! has the reason `SlowConnection`.
//!
//! | event | result |
//! |---|---|
//! | A subscribing node or a queue group is slow. | The imports wait for it in turn. It loses its oldest events only while another receiver would otherwise run out of events, even with `lossless`. |
//! | The clusters are partitioned. | The import resumes from its position. Events that no log still holds are counted as missed. |
//! | An exporting bridge responds, but gets no events, as when it is partitioned from its own cluster. | Within about 4 s, the import changes to the log that is furthest ahead. It skips an event only if no responsive log has it. |
//! | An exporting bridge stops or crashes. | The import resumes in the log of another one. A new one copies the logs and positions of a running one, for up to 10 s before it starts. Without another one, the events that were published meanwhile are counted as missed, if their publisher is still running. |
//! | An importing bridge stops. | Another one, or its successor, resumes from its position, and replays the backlog of each queue group. If no other bridge is reachable, it dispatches that backlog itself, within its grace period. |
//! | An importing bridge crashes. | The same, from a position that is about a second old. Subscriptions drop the duplicates. A queue group gets the events that its workers say they lack. |
//! | A worker is gone too. | Unless the events are `idempotent`, the group skips those that a missing worker may have had: its backlog, and at most 8,192 later events of each publisher. If the bridge could reach none of the surviving ones, later events can be handled twice. |
//! | The importing bridges are partitioned from each other, or one returns from a stall. | Each one reads, and dispatches the backlog. Subscriptions drop the duplicates. A worker drops only those that it has handled itself, unless they are `idempotent`, so a queue group can handle events twice. |
//! | All importing bridges are down at the same time, and so were all exporting bridges since they last reached one. | The position is lost, and the import starts afresh. Subscribers that have been running report the gap; queue groups do not. |
//!
//! # Monitoring
//!
//! `nebula why`, the attempts in errors and `reply().node` show a remote target as `bridge-1 → hq`.
//! The error of a call that finds no node says why the import is missing. `nebula doctor` and the
//! bridge's log report exports that no node serves or has published, and `doctor` also lists the
//! clusters with only one bridge.
//!
//! To see all bridges and their exports, run the CLI with the outer realm and its secret. Use a
//! bridge that the others connect to as the seed, because only that one has all their metrics.
//!
//! Draining the inner node withdraws the bridge's services within a second, and waits for the calls
//! in flight. Draining the outer node withdraws nothing, because any cluster could request that.

#![cfg_attr(not(test), warn(clippy::let_underscore_must_use, clippy::unused_result_ok))]

// Where to start reading:
//
// - `directory.rs` watches the directories of both realms, and serves the proxy services that
//   `offers.rs` derives from them. `diagnosis.rs` explains what is missing.
// - `forward.rs` forwards calls as opaque bytes, to the nodes that `route.rs` lists. A caller finds
//   bridges in nebula's `bridges/candidates.rs`.
// - In `events/`, `export.rs` fills a log, `source.rs` reads it, and `reader.rs` republishes the
//   events, after `takeover.rs` has resumed from a checkpoint.

/// Tests the code in the guide.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/features/bridges.md")]
struct Guide;

mod audience;
mod bridge;
mod diagnosis;
mod directory;
mod error;
mod events;
mod forward;
mod names;
mod offers;
mod peering;
mod quota;
mod route;
mod state;
mod wire_keys;

pub use bridge::{Bridge, BridgeBuilder};
pub use error::BridgeError;
pub use quota::Quota;
