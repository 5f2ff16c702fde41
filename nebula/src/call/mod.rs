//! Call builders, results and errors.
//!
//! Build a [`Call`](crate::Call) and await it, or turn it into a multicast ([`All`], [`First`] or [`Quorum`])
//! and await that.
//!
//! ```
//! use std::time::Duration;
//!
//! use nebula::call::Executed;
//! use nebula::prelude::*;
//!
//! #[service]
//! trait Users {
//!     #[api(idempotent)]
//!     async fn find(&self, id: u64) -> Option<String>;
//! }
//!
//! struct Empty;
//! impl Users for Empty {
//!     async fn find(&self, _: u64) -> Option<String> {
//!         None
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let users = UsersClient::local(Empty);
//! match users.find(7).timeout(Duration::from_secs(1)).await {
//!     Ok(name) => assert_eq!(name, None),
//!     Err(error) if error.executed() == Executed::No => println!("safe to retry: {error}"),
//!     Err(error) => return Err(error.into()),
//! }
//! # Ok(())
//! # }
//! ```

// The folders, in the order of a call. Only `client` and `builder` know a method's types.
//
// | folder       | responsibility                                                        |
// |--------------|-----------------------------------------------------------------------|
// | `client`     | starts a call: from a generated client, by name, or from storage      |
// | `builder`    | collects its `options`, and runs it when it is awaited                |
// | `plan`       | merges them with the options of the client, the contract and the node |
// | `candidates` | finds the eligible nodes, with the cache in `providers`               |
// | `routing`    | chooses a node among them, and decides on retries and hedging         |
// | `unicast`    | drives the attempts of a call that needs one reply                    |
// | `multicast`  | makes one attempt on each target                                      |
// | `quorum`     | decides whether a multicast call has its quorum                       |
// | `attempt`    | runs on one node, in the `encoding` that the node can read            |
// | `streams`    | takes over from an attempt that has opened a stream                   |
// | `outcome`    | classifies and counts the end of an attempt or a call                 |
// | `background` | finishes casts and stragglers                                         |
//
// The caller gets a `reply` or an `error`, and `intercept` runs hooks before and after the call.

pub(crate) mod attempt;
pub(crate) mod background;
pub(crate) mod builder;
pub(crate) mod candidates;
pub(crate) mod client;
pub(crate) mod encoding;
pub(crate) mod error;
pub mod intercept;
pub(crate) mod method;
pub(crate) mod multicast;
pub(crate) mod options;
pub(crate) mod outcome;
pub(crate) mod plan;
pub(crate) mod providers;
pub(crate) mod quorum;
pub(crate) mod reply;
pub(crate) mod routing;
pub(crate) mod streams;
pub(crate) mod unicast;

pub use macula::rpc::HeaderError;

pub use crate::call::background::CastCounts;
pub use crate::call::builder::cast::Cast;
pub use crate::call::builder::unicast::{CallWithMetadata, Hedged};
#[cfg(feature = "json")]
pub use crate::call::client::raw::RawCall;
pub use crate::call::client::rolling_upload::rolling_upload;
pub use crate::call::client::scatter::{scatter, scatter_each};
pub use crate::call::client::stored::{StoreError, StoredCall};
pub use crate::call::error::attempt::{Attempt, Executed, Outcome, Phase};
pub use crate::call::error::attempt_log::AttemptLog;
pub use crate::call::error::candidate_report::{CandidateReport, NoTarget};
pub use crate::call::multicast::agreed::Agreed;
pub use crate::call::multicast::all::All;
pub use crate::call::multicast::builder::Multicast;
pub use crate::call::multicast::quorum::{First, Quorum};
pub use crate::call::multicast::rolling::{Rolling, RollingError};
pub use crate::call::multicast::until_complete::Incomplete;
pub use crate::call::options::target::ToNode;
pub use crate::call::quorum::agreement::{Agreement, AgreementError, Answers};
pub use crate::call::quorum::threshold::{
    AnyTarget, AtLeast, AvailableMajority, ChoosesNodes, Configured, Majority, PickedTarget,
    Threshold, at_least, available_majority, majority,
};
pub use crate::call::reply::fanout_error::{FirstError, QuorumError};
pub use crate::call::reply::{Entry, FullReply, NodeRef, Replies, Reply, Votes};
pub use crate::call::unicast::future::Unicast;
pub use crate::cluster::logic::snapshot::Path;
pub use crate::contract::context::trace::{BadTraceContext, TraceContext};
pub use crate::contract::info::Stragglers;
pub use crate::contract::info::signature::SignatureKey;
pub use crate::contract::payload::method::Idempotent;
pub use crate::contract::wire_keys::KEY_HEADER;
