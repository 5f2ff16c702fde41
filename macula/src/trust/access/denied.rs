//! Removes from a record the services that its node may not serve.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::directory::NodeRecord;
use crate::trust::access::{AccessPolicy, Denial, Permission, Principal};

/// The services that one node offers without permission.
#[derive(Debug, Default)]
pub(crate) struct DeniedServices {
    /// By the name of the service.
    pub(crate) denials: Vec<(String, Denial)>,
    /// The wire ids of the methods that were removed from its record.
    pub(crate) withheld_methods: BTreeSet<u64>,
}

/// Returns the record for the view. In the mode `audit`, it is unchanged.
pub(crate) fn filter_record(
    record: &Arc<NodeRecord>,
    provider: &Principal,
    policy: &AccessPolicy,
) -> (Arc<NodeRecord>, DeniedServices) {
    let mut denied = DeniedServices::default();
    let mut permitted = Vec::new();
    for service in &record.services {
        let needed = Permission::to_serve(&service.name, |key| service.metadata.get(key));
        let Some(denial) = needed.and_then(|permission| policy.check(provider, permission).err())
        else {
            permitted.push(service);
            continue;
        };
        if denial.is_enforced {
            denied.withheld_methods.extend(service.methods.iter().map(|method| method.id));
        }
        denied.denials.push((service.name.clone(), denial));
    }
    if !policy.is_enforced() {
        return (Arc::clone(record), denied);
    }
    // Always a copy, so that callers drop the routes that they have cached under another policy.
    (Arc::new(record.with_services(permitted.into_iter().cloned().collect())), denied)
}
