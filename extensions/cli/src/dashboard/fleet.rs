//! The hubs and their leaves. The server filters the leaves, because a fleet is too large to send.

use serde::Deserialize;
use serde_json::{Value, json};

use crate::rows::MemberState;
use crate::survey::{ClusterSnapshot, LeafList, LeafRow, has_hub_tag};

/// Maximum number of leaves in a response.
const MAX_LEAVES: usize = 200;

#[derive(Deserialize)]
pub(super) struct LeafQuery {
    hub: Option<String>,
    /// Words that must all occur in a leaf's row.
    #[serde(default)]
    search: String,
}

pub(super) fn hubs_json(snapshot: &ClusterSnapshot) -> Value {
    let hubs = snapshot.nodes.iter().filter(|node| has_hub_tag(&node.tags));
    let rows = hubs.filter(|hub| hub.state != MemberState::Left).map(|hub| {
        let response = snapshot.responses.iter().find(|response| response.id.to_string() == hub.id);
        let report = response.and_then(|response| response.report.as_ref().ok()?.hub.as_ref());
        json!({
            "name": hub.name, "id": hub.id, "state": hub.state,
            "leaves": report.map(|hub| hub.leaves), "capacity": report.map(|hub| hub.capacity),
        })
    });
    rows.collect()
}

pub(super) fn leaves_json(leaves: &LeafList, query: &LeafQuery) -> Value {
    let search = query.search.to_lowercase();
    let is_wanted_hub = |hub: &String| query.hub.as_ref().is_none_or(|wanted| wanted == hub);
    let mut rows = Vec::from_iter(leaves.rows.iter().filter(|leaf| {
        is_wanted_hub(&leaf.hub) && search.split_whitespace().all(|word| has_word(leaf, word))
    }));
    let total = rows.len();
    rows.sort_by_key(|leaf| {
        (!leaf.name.eq_ignore_ascii_case(&search), leaf.round_trip_us.is_some())
    });
    rows.truncate(MAX_LEAVES);
    let missing_hubs = Vec::from_iter(leaves.missing_hubs.keys().filter(|hub| is_wanted_hub(hub)));
    json!({ "total": total, "rows": rows, "missing_hubs": missing_hubs })
}

fn has_word(leaf: &LeafRow, word: &str) -> bool {
    let services = leaf.services.iter().flat_map(|(name, version)| [name, version]);
    let mut texts = [&leaf.name, &leaf.hub].into_iter().chain(&leaf.tags).chain(services);
    leaf.state == word || leaf.id == word || texts.any(|text| text.to_lowercase().contains(word))
}
