//! Checks the capacity of the hubs, and the names of their leaves.

use std::collections::BTreeSet;

use nebula::extend::diagnostics::HubReport;

use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::output::{join_limited, pluralize};
use crate::survey::{ClusterSnapshot, LeafRow, count_leaves};

pub(crate) const CAPACITY_REMEDY: &str = "start another hub, or raise `max_leaves`";

pub(crate) fn check_hubs(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let missing = snapshot.leaves.missing_hubs.iter().map(|(hub, reason)| {
        problem(
            FindingId::HubMissing,
            format!("the hub {hub} {reason}"),
            "calls miss its leaves until they attach to another hub; restart the hub, or run \
             `nebula forget` if it will not return",
        )
    });
    let reports = snapshot.reports().into_iter();
    let hubs =
        Vec::from_iter(reports.filter_map(|(name, report)| Some((name, report.hub.as_ref()?))));
    let duplicates = [check_names(&snapshot.leaves.rows), check_keys(&snapshot.leaves.clones)];
    missing.chain(check_capacity(&hubs)).chain(duplicates.into_iter().flatten()).collect()
}

fn check_capacity(hubs: &[(&str, &HubReport)]) -> Vec<Finding> {
    if hubs.is_empty() {
        return Vec::new();
    }

    let open = Vec::from_iter(hubs.iter().filter(|(_, hub)| hub.is_accepting));
    let Some((largest_name, largest)) = open.iter().max_by_key(|(_, hub)| hub.capacity) else {
        let remedy = "return a drained hub to service with `nebula resume`, or start another";
        return vec![problem(FindingId::HubFull, "no hub accepts leaves", remedy)];
    };

    let leaves = hubs.iter().map(|(_, hub)| hub.leaves).fold(0, usize::saturating_add);
    let capacity = open.iter().map(|(_, hub)| hub.capacity).fold(0, usize::saturating_add);
    let are_all_full = open.iter().all(|(_, hub)| hub.leaves >= hub.capacity);
    let mut findings = Vec::new();
    for (name, HubReport { leaves, capacity, .. }) in &open {
        let usage = format!("{leaves} of {}", count_leaves(*capacity));
        if leaves >= capacity {
            let finding =
                notice(FindingId::HubFull, format!("{name} is full: {usage}"), CAPACITY_REMEDY);
            findings.push(finding.problem_if(are_all_full));
        } else if *leaves >= capacity - capacity / 10 {
            let text = format!("{name} is nearly full: {usage}");
            findings.push(notice(FindingId::HubNearlyFull, text, CAPACITY_REMEDY));
        }
    }

    let fleet = count_leaves(leaves);
    let remaining = capacity - largest.capacity;
    findings.push(if open.len() == 1 {
        let text = format!("{largest_name} is the only hub in service, for {fleet}");
        notice(FindingId::SingleHub, text, "start a second hub for redundancy")
    } else if remaining < leaves {
        let text =
            format!("without {largest_name}, the hubs could take only {remaining} of {fleet}");
        notice(FindingId::NoSpareHub, text, CAPACITY_REMEDY)
    } else {
        let hubs = pluralize(open.len(), "hub");
        passed("hubs", format!("{hubs} have {fleet}, and capacity for {capacity}"))
    });
    findings
}

/// A silent namesake may be the same device before its restart.
fn check_names(leaves: &[LeafRow]) -> Option<Finding> {
    let is_shared =
        |group: &&[LeafRow]| group.iter().filter(|leaf| leaf.round_trip_us.is_some()).count() > 1;
    let groups = leaves.chunk_by(|a, b| a.name == b.name).filter(is_shared);
    let names = Vec::from_iter(groups.map(|group| &group[0].name));
    (!names.is_empty()).then(|| {
        problem(
            FindingId::DuplicateLeafName,
            format!("several leaves have the same name: {}", join_limited(&names, 8)),
            "a call by name reaches only one of them: give each device its own name, and revoke a \
             certificate that was copied. `nebula nodes --leaves NAME` lists them",
        )
    })
}

fn check_keys(clones: &BTreeSet<String>) -> Option<Finding> {
    (!clones.is_empty()).then(|| {
        problem(
            FindingId::DuplicateLeafName,
            format!("several devices have the key of {}", join_limited(clones, 8)),
            "calls reach only one of them: remove the identity file from the disk image, and give \
             each device its own name",
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn capacity_is_a_problem_only_if_no_hub_can_take_a_leaf() {
        for (hubs, expected) in [
            (&[][..], ""),
            (&[(50, true), (50, true)], "hubs"),
            (&[(5, true)], "single-hub"),
            (&[(5, true), (0, false)], "single-hub"),
            (&[(51, true), (50, true)], "no-spare-hub"),
            (&[(90, true), (0, true)], "hub-nearly-full hubs"),
            (&[(100, true), (0, true)], "hub-full hubs"),
            (&[(100, true), (100, true)], "hub-full! hub-full! no-spare-hub"),
            (&[(5, false)], "hub-full!"),
        ] {
            let reports = Vec::from_iter(hubs.iter().map(|(leaves, is_accepting): &(u32, bool)| {
                let report = json!({
                    "leaves": leaves, "capacity": 100, "is_accepting": is_accepting, "services": {},
                });
                from_value::<HubReport>(report).unwrap()
            }));
            let findings = check_capacity(&Vec::from_iter(reports.iter().map(|it| ("hub", it))));
            let id = |it: &Finding| format!("{}{}", it.id, if it.is_problem { "!" } else { "" });
            assert_eq!(Vec::from_iter(findings.iter().map(id)).join(" "), expected, "{hubs:?}");
        }
    }

    #[test]
    fn cloned_key_is_a_problem() {
        assert!(check_keys(&[].into()).is_none());
        let finding = check_keys(&["a".into()].into()).unwrap();
        assert!(finding.is_problem && finding.text == "several devices have the key of a");
    }

    #[test]
    fn only_responsive_namesakes_are_duplicates() {
        let leaves = [("a", Some(1)), ("a", None), ("b", Some(1)), ("b", Some(1)), ("c", Some(1))];
        let leaves = leaves.map(|(name, round_trip_us)| LeafRow {
            name: name.into(),
            round_trip_us,
            ..LeafRow::default()
        });
        assert_eq!(check_names(&leaves).unwrap().text, "several leaves have the same name: b");
    }
}
