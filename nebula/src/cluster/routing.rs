//! Routing rules for unicast calls: a preference, a traffic share, and a score.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use nebula_util::panics::panic_message;
use serde::{Deserialize, Serialize};

use super::{IntoSelector, NodeInfo, Selector, VersionRequirement};
use crate::contract::error::impl_into_error;

/// Rules that steer a unicast call towards some of its eligible nodes. Unlike a selector, these
/// rules exclude no node: the others remain as a fallback.
///
/// Set each rule on a [call](crate::Call::prefer) or a [client](crate::Options::prefer), or all of
/// them for a service with [`Node::set_routing`](crate::Node::set_routing). The most specific
/// setting of each rule applies. The guide gives their
/// [precedence](crate::guide::routing#precedence). Multicast calls and keyed calls ignore the rules.
///
/// The rules, except the score, can be deserialized from a configuration file:
///
/// ```
/// use nebula::nodes::Routing;
/// use nebula::{Share, sel};
///
/// # fn main() -> nebula::Result<()> {
/// let in_code = Routing::new().prefer(sel!(&eu)).share(Share::new(sel!(&canary), 0.05)?);
/// let in_a_file = "prefer = '&eu'\nshare = { on = '&canary', fraction = 0.05 }";
/// # let parsed: Routing = toml::from_str(in_a_file).unwrap();
/// # assert_eq!(format!("{parsed:?}"), format!("{in_code:?}"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
#[must_use = "routing rules do nothing until they are given to a node"]
pub struct Routing {
    pub(crate) prefer: Option<Selector>,
    pub(crate) share: Option<Share>,
    #[serde(skip)]
    pub(crate) score: Option<Score>,
}

impl Routing {
    /// Creates an empty set of rules.
    pub fn new() -> Self {
        Self::default()
    }

    /// See [`Call::prefer`](crate::Call::prefer).
    pub fn prefer(mut self, selector: impl IntoSelector) -> Self {
        self.prefer = Some(selector.into_selector());
        self
    }

    /// See [`Call::share`](crate::Call::share).
    pub fn share(mut self, share: Share) -> Self {
        self.share = Some(share);
        self
    }

    /// See [`Call::balance_by`](crate::Call::balance_by).
    pub fn balance_by(mut self, score: Score) -> Self {
        self.score = Some(score);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.prefer.is_none() && self.share.is_none() && self.score.is_none()
    }

    /// Fills the unset rules from `defaults`.
    pub(crate) fn or(self, defaults: &Self) -> Self {
        Self {
            prefer: self.prefer.or_else(|| defaults.prefer.clone()),
            share: self.share.or_else(|| defaults.share.clone()),
            score: self.score.or_else(|| defaults.score.clone()),
        }
    }
}

/// A fraction of the calls for a group of nodes, such as a canary: see
/// [`Call::share`](crate::Call::share).
///
/// In a configuration, it is `{ on = "&canary", fraction = 0.05 }` or
/// `{ version = "^2", fraction = 0.05 }`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(try_from = "ShareConfig", into = "ShareConfig")]
pub struct Share {
    pub(crate) group: ShareGroup,
    pub(crate) fraction: f64,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ShareGroup {
    Nodes(Selector),
    Version(VersionRequirement),
}

impl Share {
    /// A `fraction` from 0 to 1 for the nodes that match the selector.
    ///
    /// # Errors
    ///
    /// Fails if the fraction is out of range or NaN.
    pub fn new(selector: impl IntoSelector, fraction: f64) -> Result<Self, ShareError> {
        Self::checked(ShareGroup::Nodes(selector.into_selector()), fraction)
    }

    fn checked(group: ShareGroup, fraction: f64) -> Result<Self, ShareError> {
        if (0.0..=1.0).contains(&fraction) {
            Ok(Self { group, fraction })
        } else {
            Err(ShareError(fraction))
        }
    }

    /// Whether a call with this uniformly distributed hash belongs to the share. Monotonic:
    /// raising the fraction never removes a hash from the share.
    pub(crate) fn includes(&self, hash: u64) -> bool {
        ((hash >> 11) as f64) < self.fraction * (1_u64 << 53) as f64
    }
}

/// The fraction of a [`Share`] is out of range.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("invalid share {0}: it must be a fraction from 0 to 1, such as 0.05 for 5 %")]
pub struct ShareError(f64);

impl_into_error!(ShareError);

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct ShareConfig {
    on: Option<Selector>,
    version: Option<String>,
    fraction: f64,
}

impl TryFrom<ShareConfig> for Share {
    type Error = String;

    fn try_from(ShareConfig { on, version, fraction }: ShareConfig) -> Result<Self, String> {
        let group = match (on, version) {
            (Some(selector), None) => ShareGroup::Nodes(selector),
            (None, Some(text)) => {
                ShareGroup::Version(text.parse().map_err(|error| format!("{error}"))?)
            }
            _ => return Err("a share must have either `on` or `version`".to_owned()),
        };
        Self::checked(group, fraction).map_err(|error| error.to_string())
    }
}

impl From<Share> for ShareConfig {
    fn from(Share { group, fraction }: Share) -> Self {
        match group {
            ShareGroup::Nodes(selector) => Self { on: Some(selector), version: None, fraction },
            ShareGroup::Version(version) => {
                Self { on: None, version: Some(version.to_string()), fraction }
            }
        }
    }
}

/// Rates nodes for [`Call::balance_by`](crate::Call::balance_by).
///
/// ```
/// use nebula::Score;
///
/// let most_memory = Score::highest("gpu_free_mb");
/// let shortest_queue = Score::lowest("queue_length");
/// let per_worker = Score::new(|node| Some(-node.gauge("jobs")? / node.gauge("workers")?));
/// ```
#[derive(Clone)]
pub struct Score(Rating);

#[derive(Clone)]
enum Rating {
    /// The gauge, times 1 or -1.
    Gauge {
        name: Arc<str>,
        sign: f64,
    },
    Closure(Arc<ScoreFn>),
}

type ScoreFn = dyn Fn(&NodeInfo) -> Option<f64> + Send + Sync;

impl Score {
    /// Prefers nodes for which `score` returns a higher number. A node ranks below all others if
    /// the closure returns `None` or NaN, or panics. The closure may run once per eligible node on
    /// every call.
    pub fn new(score: impl Fn(&NodeInfo) -> Option<f64> + Send + Sync + 'static) -> Self {
        Self(Rating::Closure(Arc::new(score)))
    }

    /// Prefers nodes with a higher value of this [gauge](crate::Node::gauge). If no eligible node has
    /// it, the calling node logs one warning with the nearest name, and balances by load.
    pub fn highest(gauge: impl Into<String>) -> Self {
        Self(Rating::Gauge { name: gauge.into().into(), sign: 1.0 })
    }

    /// Prefers nodes with a lower value of this [gauge](crate::Node::gauge).
    pub fn lowest(gauge: impl Into<String>) -> Self {
        Self(Rating::Gauge { name: gauge.into().into(), sign: -1.0 })
    }

    /// The name of the gauge, unless the score is a closure.
    pub(crate) fn gauge(&self) -> Option<&str> {
        if let Rating::Gauge { name, .. } = &self.0 { Some(name) } else { None }
    }

    pub(crate) fn evaluate(&self, node: &NodeInfo) -> Option<f64> {
        let rate = match &self.0 {
            Rating::Gauge { name, sign } => return Some(sign * node.gauge(name)?),
            Rating::Closure(rate) => rate,
        };

        let score = catch_unwind(AssertUnwindSafe(|| rate(node))).unwrap_or_else(|panic| {
            let message = panic_message(panic);
            tracing::warn!(
                target: "nebula::cluster::choices",
                %message,
                "score closure panicked; ranking the node last"
            );
            None
        });
        score.filter(|score| !score.is_nan())
    }
}

impl fmt::Debug for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Score")
    }
}
