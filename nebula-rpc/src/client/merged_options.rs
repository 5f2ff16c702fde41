//! The rarely used options that a call's plan takes from the call, or else from its client.

use std::sync::Arc;
use std::time::Duration;

use crate::client::options::{Options, RareOptions};
use crate::client::replicas::FailoverPredicate;
use crate::cluster::VersionRequirement;
use crate::contract::ProviderWaitLimit;

#[derive(Default)]
pub(crate) struct MergedOptions<'a> {
    pub(crate) version: Option<&'a VersionRequirement>,
    pub(crate) failover_if: Option<&'a Arc<FailoverPredicate>>,
    pub(crate) hedge_delay: Option<Duration>,
    pub(crate) provider_wait: Option<ProviderWaitLimit>,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) waits_for_capacity: bool,
    pub(crate) is_local_cluster_only: bool,
}

impl<'a> MergedOptions<'a> {
    #[inline]
    pub(crate) fn new(call: &'a Options, client: &'a Options) -> Self {
        [call, client].into_iter().filter_map(Options::rare).fold(Self::default(), Self::or)
    }

    fn or(self, fallback: &'a RareOptions) -> Self {
        let RareOptions {
            version,
            failover_if,
            hedge_delay,
            provider_wait,
            idle_timeout,
            waits_for_capacity,
            is_local_cluster_only,
            // `CallSpec` merges these with the attributes.
            selector: _,
            target: _,
            policy: _,
            stragglers: _,
            // `CallRouting` merges these with the node's rules.
            routing: _,
            share_key: _,
            // `CallStart` merges these with what the call inherits.
            headers: _,
            rejection: _,
            continues_trace: _,
            // Only a call has the first, and only a client has the others.
            metadata: _,
            straggler_budget: _,
            deadline_margin: _,
        } = fallback;
        Self {
            version: self.version.or(version.as_ref()),
            failover_if: self.failover_if.or(failover_if.as_ref()),
            hedge_delay: self.hedge_delay.or(*hedge_delay),
            provider_wait: self.provider_wait.or(*provider_wait),
            idle_timeout: self.idle_timeout.or(*idle_timeout),
            waits_for_capacity: self.waits_for_capacity || *waits_for_capacity,
            is_local_cluster_only: self.is_local_cluster_only || *is_local_cluster_only,
        }
    }
}
