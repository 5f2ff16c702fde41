//! Describes other services of a node that implement the contract of the requested one.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use macula::directory::{NodeRecord, View};

use crate::client::runtime::CallingNode;
use crate::service::info::ServiceInfo;

/// The number of services that a description names.
const NAMED: usize = 4;

/// The services of a contract that have other names than the requested one.
pub(crate) struct SameContractServices<'a> {
    /// `None` if they would not help: the caller has no contract, as for a call by name, or some
    /// node has the requested service, so that its name is right.
    contract: Option<&'static ServiceInfo>,
    own_node: &'a CallingNode,
}

impl<'a> SameContractServices<'a> {
    pub(crate) fn new(
        contract: Option<&'static ServiceInfo>,
        sought: &str,
        view: &View,
        own_node: &'a CallingNode,
    ) -> Self {
        let mut records = view.nodes().iter().filter_map(|known| known.record.as_ref());
        let mut is_known = || {
            own_node.slots.served(sought).is_some()
                || records.any(|record| record.services.iter().any(|one| one.name == sought))
        };
        Self { contract: contract.filter(|_| !is_known()), own_node }
    }

    /// Describes the services of this node.
    pub(crate) fn here(&self) -> String {
        let served = self.own_node.slots.all().into_iter().filter(|served| !served.is_closed());
        let same = |other: &&ServiceInfo| {
            self.fits(|name, key| {
                let mut methods = other.methods().iter();
                methods.any(|method| method.method_name() == name && method.key() == key)
            })
        };
        describe(served.map(|served| served.info()).filter(same).map(ServiceInfo::service_name))
    }

    /// Describes the services of the node with this record, which does not offer the method with
    /// this wire id.
    pub(crate) fn on_node(&self, record: &NodeRecord, method: u64) -> String {
        if self.own_node.live.has_served(&record.name, method) {
            return "served it before, and takes no calls of it now".to_owned();
        }
        let same = record.services.iter().filter(|other| {
            self.fits(|name, key| {
                other.methods.iter().any(|method| method.name == name && method.key == key)
            })
        });
        describe(same.map(|other| &*other.name))
    }

    /// Whether a service has all methods of the contract. `has` returns whether it has one of them,
    /// in this shape.
    fn fits(&self, has: impl Fn(&str, [u8; 8]) -> bool) -> bool {
        self.contract.is_some_and(|contract| {
            contract.methods().iter().all(|method| has(method.method_name(), method.key()))
        })
    }
}

fn describe<'n>(mut others: impl Iterator<Item = &'n str>) -> String {
    let named: Vec<_> = others.by_ref().take(NAMED).map(|other| format!("`{other}`")).collect();
    let more = match others.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    match named.is_empty() {
        true => "does not serve it".to_owned(),
        false => format!("serves this contract as {}{more} only", named.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_names_four_services_and_counts_the_rest() {
        assert_eq!(describe([].into_iter()), "does not serve it");
        assert_eq!(describe(["a"].into_iter()), "serves this contract as `a` only");
        let many = ["a", "b", "c", "d", "e", "f"].into_iter();
        assert_eq!(describe(many), "serves this contract as `a`, `b`, `c`, `d` and 2 more only");
    }
}
