//! The options by which a [stored call](super::stored) chooses among its eligible nodes.

use serde::{Deserialize, Serialize};

use crate::call::options::{Options, RareOptions};
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::cluster::Selector;
use crate::cluster::routing::{Routing, Share};
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::StickyKey;

const STICKY: &str = "sticky";
const STICKY_BOUNDED: &str = "sticky_bounded";

const REPLICAS_ERROR: &str = "`among` and `failover_if` are not supported; select nodes with `on`";
const TARGET_ERROR: &str =
    "`to`, `filter`, `pick` and `version` are not supported; select nodes with `on`";

#[derive(Clone, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct StoredRouting {
    #[serde(skip_serializing_if = "Option::is_none")]
    prefer: Option<Selector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    share: Option<Share>,
    #[serde(skip_serializing_if = "Option::is_none")]
    share_key: Option<u64>,
    /// The name of the policy, and the hash of its key or zero.
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<(String, u64)>,
}

// The fraction of a share is never NaN.
impl Eq for StoredRouting {}

impl StoredRouting {
    /// Takes the options of a call and its client. Fails if one of them cannot be stored.
    pub(crate) fn new(spec: &CallSpec<'_>) -> Result<Self, &'static str> {
        if matches!(spec.target, CallTarget::Among(_)) {
            return Err(REPLICAS_ERROR);
        }

        let mut stored = Self::default();
        for options in spec.rare_options() {
            let RareOptions {
                routing: Routing { prefer, share, score },
                share_key,
                policy,
                failover_if,
                filter,
                version,
                // `spec.target` holds this.
                target: _,
                // `StoredCall` keeps these, or rejects the call.
                selector: _,
                headers: _,
                rejection: _,
                is_local_cluster_only: _,
                // The node that makes the stored call waits, retries and traces.
                provider_wait: _,
                waits_for_capacity: _,
                metadata: _,
                continues_trace: _,
                // A stored call is neither hedged nor a multicast, and has no streams.
                hedge_delay: _,
                stragglers: _,
                straggler_budget: _,
                idle_timeout: _,
            } = options;
            if failover_if.is_some() {
                return Err(REPLICAS_ERROR);
            }
            if version.is_some() || filter.is_some() {
                return Err(TARGET_ERROR);
            }
            if score.is_some() {
                return Err(
                    "`balance_by` is not supported; set it with `routing` on the nodes that make the call",
                );
            }
            stored = Self {
                prefer: stored.prefer.or_else(|| prefer.clone()),
                share: stored.share.or_else(|| share.clone()),
                share_key: stored.share_key.or(share_key.map(StickyKey::as_u64)),
                policy: stored.policy.or_else(|| policy.and_then(write_policy)),
            };
        }

        if !matches!(spec.target, CallTarget::Unset) || spec.picker.is_some() {
            return Err(TARGET_ERROR);
        }
        Ok(stored)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the options. The policy of a later release is skipped, because any eligible node may run
    /// the call.
    pub(crate) fn apply(&self, mut options: Options) -> Options {
        let Self { prefer, share, share_key, policy } = self;
        if let Some(policy) = policy.as_ref().and_then(|(name, key)| read_policy(name, *key)) {
            options = options.policy(policy);
        }
        let rare = options.extra();
        rare.routing = Routing { prefer: prefer.clone(), share: share.clone(), score: None };
        rare.share_key = share_key.map(StickyKey::from_u64);
        options
    }
}

/// The key of an actor is stored as a header.
fn write_policy(policy: Policy) -> Option<(String, u64)> {
    match policy {
        Policy::Pinned(_) => None,
        Policy::Sticky(key) => Some((STICKY.to_owned(), key.as_u64())),
        Policy::StickyBounded(key) => Some((STICKY_BOUNDED.to_owned(), key.as_u64())),
        named => Some((named.to_string(), 0)),
    }
}

fn read_policy(name: &str, key: u64) -> Option<Policy> {
    match name {
        STICKY => Some(Policy::Sticky(StickyKey::from_u64(key))),
        STICKY_BOUNDED => Some(Policy::StickyBounded(StickyKey::from_u64(key))),
        _ => Policy::from_name(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contract::codec;
    use crate::contract::codec::Format;

    /// Stored calls contain these bytes, so they must stay readable.
    #[test]
    fn stored_routing_keeps_its_encoding() {
        let sample = b"\xa4\x66prefer\x63&eu\x65share\xa3\x62on\x67&canary\x67version\xf6\x68fraction\xfb\x3f\xe0\0\0\0\0\0\0\
                       \x69share_key\x07\x66policy\x82\x66sticky\x09";
        let stored: StoredRouting = codec::decode(sample, Format::Cbor).unwrap();
        let options = stored.apply(Options::default());
        let routing = options.routing().unwrap();
        assert_eq!(routing.prefer, Some("&eu".parse().unwrap()));
        assert_eq!(routing.share, Share::new("&canary".parse::<Selector>().unwrap(), 0.5).ok());
        assert_eq!(options.rare().unwrap().share_key, Some(StickyKey::from_u64(7)));
        assert_eq!(options.policy_option(), Some(Policy::Sticky(StickyKey::from_u64(9))));
    }
}
