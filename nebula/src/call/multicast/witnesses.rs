//! The caller's part in the [protocol](crate::serve::instance::resync) of a service that
//! resynchronizes, which means that a provider reloads its state before it serves again.
//!
//! An `all` call need not reach an absent provider that will reload anyway, so it does not count
//! that provider as missing. But the caller's view may be stale. It therefore sends a digest of the
//! providers that it considers active, and each target acts as a *witness*: if it knows of others,
//! it lists them in its reply, which makes the result incomplete.

use std::sync::Arc;

use macula::rpc::Headers;

use super::targets::Targets;
use crate::call::reply::Replies;
use crate::contract::fields::ProviderDigest;

impl Targets {
    /// Adds the digest to the request headers, and removes the providers that need no call from the
    /// coverage. Does nothing if no target can be a witness.
    pub(super) fn call_witnesses(&mut self, headers: &mut Headers) {
        let Some(roster) = self.roster.as_ref().map(|roster| &roster.nodes) else { return };
        let Some(witnessed) = &roster.witnessed else { return };
        headers.set_field(&ProviderDigest(witnessed.active.digest));

        let excused = roster.missing.len() - witnessed.missing.len();
        self.coverage.total = (self.coverage.total - excused).max(roster.replicas);
        self.coverage.missing = Arc::clone(&witnessed.missing);
    }

    /// Counts as missing the providers that a witness has listed and this node has overlooked.
    pub(super) fn hear_witnesses<T, E>(&mut self, replies: &mut Replies<T, E>) {
        let witnessed = self.roster.as_ref().and_then(|roster| roster.nodes.witnessed.as_ref());
        let Some(witnessed) = witnessed else { return };

        // A malformed list counts like one that is too long.
        let lists = replies.reply_headers.fields().map(Result::unwrap_or_default);
        let overlooked = Vec::from_iter(witnessed.overlooked(lists));
        if overlooked.is_empty() {
            return;
        }

        // An overlooked provider whose name is unknown is `None`, and counts only in the total.
        let names = self.coverage.missing.iter().chain(overlooked.iter().copied().flatten());
        self.coverage.set_missing(names.cloned().collect());
        self.coverage.total += overlooked.len();
        replies.coverage = self.coverage.clone();
    }
}
