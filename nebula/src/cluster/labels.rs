//! Matches selectors against the labels that the mesh has now.

use macula::Mesh;
use macula::directory::{Labels, NodeRecord};
use macula_selector::{has_labels, matches_labelled, rejecting_clause};

use super::Selector;

pub(crate) const NOT_ARRIVED: &str = "has labels that have not arrived yet";

/// Whether the selector matches a node. `None` if that depends on labels that have not arrived.
pub(crate) fn selects(mesh: &Mesh, selector: &Selector, record: &NodeRecord) -> Option<bool> {
    let NodeRecord { name, tags, .. } = record;
    if !has_labels(selector) {
        return Some(selector.matches(name, tags));
    }

    match mesh.labels(&record.node) {
        Some(labels) => Some(matches_labelled(selector, name, tags, &lookup(&labels))),
        None if selector.without_labels().matches(name, tags) => None,
        None => Some(false),
    }
}

/// Why [`selects`] is not `Some(true)`, if it is not.
pub(crate) fn exclusion_reason(
    mesh: &Mesh,
    selector: &Selector,
    record: &NodeRecord,
) -> Option<String> {
    if selects(mesh, selector, record).is_none() {
        return Some(NOT_ARRIVED.to_owned());
    }
    let labels = mesh.labels(&record.node).unwrap_or_default();
    rejecting_clause(selector, &record.name, &record.tags, &lookup(&labels))
}

/// The labels in the form that a selector asks for them.
pub(crate) fn lookup(labels: &Labels) -> impl Fn(&str, Option<&str>) -> bool {
    |key, value| match value {
        Some(value) => labels.contains(key, value),
        None => labels.values(key).next().is_some(),
    }
}
