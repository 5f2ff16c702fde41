//! The scope of a contract.

use macula_selector::Selector;

/// The nodes that a contract lets serve any of its methods, which have these selectors.
pub(crate) fn contract_scope(selectors: impl Iterator<Item = Option<Selector>>) -> Selector {
    let mut selectors: Vec<_> = selectors.collect::<Option<_>>().unwrap_or_default();
    selectors.dedup();
    selectors.into_iter().reduce(|one, other| one | other).unwrap_or_else(Selector::any)
}
