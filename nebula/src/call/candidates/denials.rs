//! Explains the effect of this node's access policy on a call.

use macula::directory::NodeRecord;
use macula::trust::access::{Denial, Permission};

use crate::call::plan::proxy::ProviderQuery;
use crate::contract::info::bridges::is_bridged_name;
use crate::contract::info::is_internal_service;

impl ProviderQuery<'_> {
    /// Why other nodes with the same policy would deny the call. It is sent nevertheless, so that
    /// they decide, and log it.
    pub(crate) fn call_denial(&self) -> Option<Denial> {
        let (service, method) = self.call.method.names();
        let needed = self.local_node.mesh.permission_to_call(service, method);
        let needed = needed.filter(|_| !is_internal_service(service))?;
        self.local_node.mesh.denial(self.local_node.id(), needed)
    }

    /// Why a node that offers or has offered the service may not serve it.
    pub(super) fn provider_denial(&self, provider: &NodeRecord) -> Option<Denial> {
        let Self { local_node, call } = self;
        let (service, _) = call.method.names();
        let needed = Permission::to_serve(service, |_| None);
        let needed = needed.filter(|_| !is_internal_service(service))?;
        let denial = local_node.mesh.denial(provider.node, needed)?;

        // Unlike the view, this record has the denied services.
        let announced = local_node.mesh.record(&provider.node)?;
        let id = call.method.wire_id();
        let offers = announced.services.iter().any(|offered| {
            is_bridged_name(&offered.name, service)
                || offered.methods.iter().any(|method| method.id == id)
        });
        (offers || local_node.live.has_served(&provider.name, id)).then_some(denial)
    }
}
