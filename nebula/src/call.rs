//! Call builders, results and errors.
//!
//! Build a [`Call`] and await it, or turn it into a multicast ([`All`], [`First`] or [`Quorum`])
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

pub use macula::rpc::admission::Priority;
pub use macula::rpc::{HeaderError, Headers};

pub use crate::client::background::CastCounts;
pub use crate::client::call::Call;
pub use crate::client::call_unicast::{CallWithMetadata, Hedged};
pub use crate::client::cast::Cast;
pub use crate::client::error::CallError;
pub use crate::client::error::attempt::{Attempt, Executed, Outcome, Phase};
pub use crate::client::error::attempt_log::AttemptLog;
pub use crate::client::error::candidate_report::{CandidateReport, NoTarget};
pub use crate::client::fanout::agreed::Agreed;
pub use crate::client::fanout::all::All;
pub use crate::client::fanout::multicast::Multicast;
pub use crate::client::fanout::quorum::{First, Quorum};
pub use crate::client::fanout::rolling::{Rolling, RollingError};
pub use crate::client::future::Unicast;
pub use crate::client::key::{ChoosesNodes, MAX_KEY_BYTES, NoKey, OneObject, WithKey, check_key};
pub use crate::client::options::Options;
#[cfg(feature = "json")]
pub use crate::client::raw::RawCall;
pub use crate::client::reply::fanout_error::{FirstError, QuorumError};
pub use crate::client::reply::{Entry, FullReply, NodeRef, Replies, Reply, Votes};
pub use crate::client::rolling_upload::rolling_upload;
pub use crate::client::scatter::{scatter, scatter_each};
pub use crate::client::stored::{ConcurrencyLimits, StoreError, StoredCall};
pub use crate::client::strategy::agreement::{Agreement, AgreementError, Answers};
pub use crate::client::strategy::threshold::{
    AnyTarget, AtLeast, AvailableMajority, Configured, Majority, PickedTarget, Threshold, at_least,
    available_majority, majority,
};
pub use crate::client::target::ToNode;
pub use crate::cluster::logic::snapshot::Path;
pub use crate::context::trace::{BadTraceContext, TraceContext};
pub use crate::contract::Stragglers;
pub use crate::contract::method::SignatureKey;
pub use crate::payload::method::Idempotent;
pub use crate::wire_keys::KEY_HEADER;
#[doc(hidden)]
pub use crate::wire_keys::{
    EXCLUSIVE_METADATA, JOB_HEADER, TRACEPARENT_HEADER, TRACESTATE_HEADER, TURNS_HEADER,
};
