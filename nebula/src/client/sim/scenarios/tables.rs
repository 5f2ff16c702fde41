//! Model-based tests of selectors: nodes join, leave, restart and change their tags, and the
//! matches in each snapshot are compared with plain set operations.
//!
//! Selectors on fixed nodes are tested in their own module. These tests cover snapshots, which are
//! rebuilt after each change, and look-ups in them.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::client::sim::caller::id;
use crate::client::sim::seeds;
use crate::cluster::{NodeFacts, NodeInfo, Nodes, Selector, node, tag};

const TAGS: [&str; 4] = ["a", "b", "c", "two words"];
const NAMES: [&str; 3] = ["x", "y", "x-1"];
const HOSTS: [&str; 3] = ["", "@h1", "@h2"];

/// A node in the model. Its number stands for its key: after a restart with another key it is a new
/// node.
#[derive(Clone, Debug)]
struct KnownNode {
    name: usize,
    host: usize,
    tags: BTreeSet<usize>,
    connected: bool,
}

type Table = BTreeMap<usize, KnownNode>;

fn name(known: &KnownNode) -> String {
    format!("{}{}", NAMES[known.name], HOSTS[known.host])
}

fn random_node(rng: &mut SmallRng) -> KnownNode {
    let tags = (0..TAGS.len()).filter(|_| rng.random_range(0..2) == 0).collect();
    let (name, host) = (rng.random_range(0..NAMES.len()), rng.random_range(0..HOSTS.len()));
    KnownNode { name, host, tags, connected: rng.random_range(0..4) > 0 }
}

fn changes(table: &mut Table, next: &mut usize, rng: &mut SmallRng) {
    let any = table.keys().nth(rng.random_range(0..=table.len())).copied();
    match (rng.random_range(0..5), any) {
        (1, Some(any)) => drop(table.remove(&any)),
        (2, Some(any)) => {
            // The node restarts with another key, and perhaps other tags.
            let former = table.remove(&any).unwrap();
            let tags = random_node(rng).tags;
            table.insert(*next, KnownNode { tags, ..former });
            *next += 1;
        }
        (3, Some(any)) => table.get_mut(&any).unwrap().tags = random_node(rng).tags,
        (4, Some(any)) => {
            let one = table.get_mut(&any).unwrap();
            one.connected = !one.connected;
        }
        _ => {
            table.insert(*next, random_node(rng));
            *next += 1;
        }
    }
}

/// Builds the snapshot of a table, adding its nodes in random order.
fn snapshot(table: &Table, rng: &mut SmallRng) -> Nodes {
    let info = |(number, known): (&usize, &KnownNode)| {
        let tags = known.tags.iter().map(|tag| TAGS[*tag].to_owned()).collect();
        let facts = NodeFacts::new(id(*number), name(known));
        NodeInfo::new(NodeFacts { tags, connected: known.connected, ..facts })
    };
    let mut infos: Vec<_> = table.iter().map(info).collect();
    for last in (1..infos.len()).rev() {
        infos.swap(last, rng.random_range(0..=last));
    }
    Nodes::new(infos)
}

/// A random selector, and the set of nodes in the table that it selects.
fn expression(depth: u32, table: &Table, rng: &mut SmallRng) -> (Selector, BTreeSet<usize>) {
    let of = |mean: &dyn Fn(&KnownNode) -> bool| -> BTreeSet<usize> {
        table.iter().filter(|(_, known)| mean(known)).map(|(number, _)| *number).collect()
    };
    let leaf = depth == 0 || rng.random_range(0..5) == 0;
    match rng.random_range(0..if leaf { 4 } else { 3 }) {
        0 if leaf => {
            let one = rng.random_range(0..TAGS.len());
            (tag(TAGS[one]), of(&|known| known.tags.contains(&one)))
        }
        1 if leaf => {
            let one = rng.random_range(0..NAMES.len());
            (node(NAMES[one]), of(&|known| known.name == one))
        }
        2 if leaf => {
            let (one, host) = (rng.random_range(0..NAMES.len()), rng.random_range(1..HOSTS.len()));
            let full = format!("{}{}", NAMES[one], HOSTS[host]);
            (node(&full), of(&|known| (known.name, known.host) == (one, host)))
        }
        _ if leaf => (Selector::any(), table.keys().copied().collect()),
        0 => {
            let (selector, set) = expression(depth - 1, table, rng);
            (!selector, table.keys().copied().filter(|one| !set.contains(one)).collect())
        }
        joined => {
            let (left, these) = expression(depth - 1, table, rng);
            let (right, those) = expression(depth - 1, table, rng);
            match joined {
                1 => (left & right, &these & &those),
                _ => (left | right, &these | &those),
            }
        }
    }
}

fn found(nodes: impl Iterator<Item = NodeInfo>, table: &Table) -> BTreeSet<usize> {
    let ids: BTreeSet<_> = nodes.map(|one| one.id()).collect();
    table.keys().copied().filter(|number| ids.contains(&id(*number))).collect()
}

#[test]
fn selectors_match_the_current_nodes() {
    seeds::each("scenarios::tables::selectors_match_the_current_nodes", 50, |seed| {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (mut table, mut next) = (Table::new(), 0);
        for step in 0..40 {
            changes(&mut table, &mut next, &mut rng);
            let nodes = snapshot(&table, &mut rng);
            if nodes.len() != table.len() {
                return Err(format!(
                    "step {step}: {} nodes, expected {}",
                    nodes.len(),
                    table.len()
                ));
            }
            for _ in 0..4 {
                let (selector, meant) = expression(5, &table, &mut rng);
                let text = selector.to_string();
                let read: Selector = text.parse().map_err(|error| format!("{text}: {error}"))?;
                for one in [&selector, &read] {
                    let matching = found(nodes.matching(one), &table);
                    if matching != meant || nodes.matching(one).count() != meant.len() {
                        return Err(format!(
                            "step {step}: `{text}` matches {matching:?} in {table:?}"
                        ));
                    }
                }
            }
            plain(&nodes, &table).map_err(|what| format!("step {step}: {what} in {table:?}"))?;
        }
        Ok(())
    });
}

/// Checks look-ups that use no selector.
fn plain(nodes: &Nodes, table: &Table) -> Result<(), String> {
    let connected = table.iter().filter(|(_, known)| known.connected);
    if !found(nodes.connected(), table).iter().eq(connected.map(|(number, _)| number)) {
        return Err("wrong set of connected nodes".into());
    }
    for (at, text) in TAGS.iter().enumerate() {
        let carry = table.iter().filter(|(_, known)| known.tags.contains(&at));
        if !found(nodes.with_tag(text), table).iter().eq(carry.map(|(number, _)| number)) {
            return Err(format!("wrong set of nodes with tag {text}"));
        }
    }
    for (number, known) in table {
        let by_name = nodes.by_name(&name(known)).map(|one| one.connected());
        let of_name = table.values().filter(|one| name(one) == name(known));
        if by_name != Some(of_name.fold(false, |any, one| any | one.connected)) {
            return Err(format!("lookup of {} did not return the connected node", name(known)));
        }
        if nodes.get(id(*number)).map(|one| one.name().to_owned()) != Some(name(known)) {
            return Err(format!("node {number} not found"));
        }
    }
    Ok(())
}
