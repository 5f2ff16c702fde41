use std::collections::BTreeMap;

use crate::identity::NodeId;
use crate::membership::{Member, MembershipMachine};

/// Checks that the published view and the membership machine agree on the live nodes.
pub(crate) fn views_agree<'a>(
    nodes: impl Iterator<Item = (&'a MembershipMachine, &'a BTreeMap<NodeId, Member>)>,
) -> Result<(), String> {
    for (machine, alive) in nodes {
        let (me, known) = machine.view();
        let known: BTreeMap<_, _> = known.map(|member| (member.id, member)).collect();
        if known != *alive {
            let differ = known.values().filter(|member| alive.get(&member.id) != Some(member));
            let extra = alive.values().filter(|member| known.get(&member.id) != Some(member));
            let names = |one: &Member| format!("{}.{}", one.addr.port(), one.generation);
            return Err(format!(
                "{} published {:?}, but its membership has {:?}",
                names(&me),
                extra.map(names).collect::<Vec<_>>(),
                differ.map(names).collect::<Vec<_>>(),
            ));
        }
    }
    Ok(())
}
