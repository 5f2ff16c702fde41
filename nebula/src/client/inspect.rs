//! Inspects a call without making it. Nothing here sends or waits.

use crate::client::call::Call;
use crate::client::call_spec::CallSpec;
use crate::client::candidates::add_join_attempts;
use crate::client::candidates::query::ProviderQuery;
use crate::client::error::candidate_report::CandidateReport;
use crate::client::plan::{CallPlan, CallStart, TargetFilter};
use crate::client::reply::NodeRef;
use crate::client::state::ClientHome;
use crate::cluster::{Selector, Topology};
use crate::payload::method::Method;
use crate::payload::types::TypesKey;

impl<M: Method, Targets> Call<'_, M, Targets> {
    /// Explains which known nodes can be asked, and what excludes each of the others, as far as
    /// this node knows now. It is the explanation in
    /// [`NoProvider`](crate::call::CallError::NoProvider) when no node can be asked. It sends
    /// nothing and waits for nothing, while the call itself would wait if this node is still
    /// joining.
    ///
    /// It uses the selector of the call, else of the client, the method or the service. A closure
    /// given to [`pick`](Call::pick) is not run, since it may run only once: all nodes that it
    /// would receive count as nodes that can be asked.
    pub fn why(&self) -> CandidateReport {
        self.spec.why()
    }

    /// Returns the nodes that can be asked now, sorted by name: an awaited call asks one of them,
    /// [`all`](Self::all) asks each of them. Empty if the selector names what the topology does not
    /// declare. For a closure see [`why`](Self::why). Nothing is sent.
    pub fn available_nodes(&self) -> Vec<NodeRef> {
        self.spec.available_nodes()
    }

    /// The full names of the nodes that the topology declares and that match the call, live or not,
    /// sorted: those that [`majority`](crate::call::majority) counts. A call without a selector
    /// matches all of them.
    ///
    /// Empty without a topology, for a client without a node, and where a closure picks: then the
    /// number of configured nodes is unknown.
    pub fn configured_nodes(&self) -> Vec<String> {
        self.spec.configured_nodes()
    }
}

impl CallSpec<'_> {
    /// Explains which nodes can be asked, and what excludes the others.
    pub(crate) fn why(&self) -> CandidateReport {
        let (service, method) = self.method.names();
        let alone = || CandidateReport::new(service, method).available(&NodeRef::in_process().name);
        self.inspect(|query, topology| {
            let why = query.why(&query.own_node.mesh.view());
            match unknown(query.plan, topology) {
                Some(fault) => why.fault(&fault),
                None if why.askable() > 0 => why,
                None => add_join_attempts(query.own_node, query.plan, why),
            }
        })
        .unwrap_or_else(alone)
    }

    /// Returns the nodes that can be asked, sorted by name.
    pub(crate) fn available_nodes(&self) -> Vec<NodeRef> {
        self.inspect(|query, topology| match unknown(query.plan, topology) {
            Some(_) => Vec::new(),
            None => query.find(&query.own_node.mesh.view()).nodes,
        })
        .unwrap_or_else(|| vec![NodeRef::in_process()])
    }

    /// Returns the declared nodes that match, sorted by name.
    pub(crate) fn configured_nodes(&self) -> Vec<String> {
        let configured = self.inspect(|query, topology| {
            let topology = topology?;
            let declared = |selector: &Selector| topology.configured(selector).into_iter();
            Some(match &query.plan.targets {
                TargetFilter::AnyNode => declared(&Selector::any()).map(str::to_owned).collect(),
                TargetFilter::Selector(selector) => declared(selector).map(str::to_owned).collect(),
                TargetFilter::Node(id) => {
                    let view = query.own_node.mesh.view();
                    let record = view.node(id).and_then(|known| known.record.as_ref());
                    let name = record.map(|record| record.name.clone());
                    name.filter(|name| topology.contains(name)).into_iter().collect()
                }
                TargetFilter::Picked(_) | TargetFilter::PickPending => Vec::new(),
            })
        });
        configured.flatten().unwrap_or_default()
    }

    /// Runs `answer` on the query of the call and the topology. `None` for a client without a node.
    fn inspect<R>(
        &self,
        answer: impl FnOnce(ProviderQuery<'_>, Option<&Topology>) -> R,
    ) -> Option<R> {
        let ClientHome::Node { own_node, local } = &self.shared.place else { return None };
        let mut plan = CallPlan::new(self, CallStart::now(self).0, TypesKey::NeedNames);
        plan.local = self.method.find_in(local).map(|(served, _)| served.into_arc());
        // The query is for typed calls, even if the call is made by name.
        plan.key = self.method.key();
        let declared = own_node.declared();
        let topology = declared.as_deref().map(|own| &*own.topology);
        Some(answer(ProviderQuery { own_node, plan: &plan }, topology))
    }
}

/// Returns the error if the selector of a call names something that the topology does not declare.
/// Such a call always fails.
fn unknown(plan: &CallPlan, topology: Option<&Topology>) -> Option<String> {
    let TargetFilter::Selector(selector) = &plan.targets else { return None };
    topology?.check(selector).err().map(|unknown| unknown.to_string())
}
