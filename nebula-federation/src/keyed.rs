//! Routes calls of keyed services to the node that owns the actor key.

use std::cmp::Reverse;

use macula::directory::{Provider, View};
use nebula::call::EXCLUSIVE_METADATA;
use nebula::nodes::StickyKey;

/// Ranks the providers of a method for the actor `key`. Only the first provider that is serving
/// runs the call, so load is ignored.
pub(crate) fn rank(providers: &mut [Provider], view: &View, method: u64, key: &str) {
    let record = providers.first().and_then(|first| view.node(&first.node)?.record.as_deref());
    let is_exclusive = record.into_iter().flat_map(|record| &record.services).any(|service| {
        service.metadata.get(EXCLUSIVE_METADATA).is_some()
            && service.methods.iter().any(|it| it.id == method)
    });
    let hash = StickyKey::of(key);
    let hash = if is_exclusive { hash.of_part() } else { hash };
    providers.sort_by_cached_key(|provider| (Reverse(hash.weight(&provider.node)), provider.node));
}
