//! Inspects a call without making it.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use crate::call::builder::Call;
use crate::call::candidates::add_join_attempts;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::multicast::targets::{Search, Targets};
use crate::call::plan::Delivery;
use crate::call::plan::calling_node::in_runtime;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::proxy::ProviderQuery;
use crate::call::plan::spec::CallSpec;
use crate::call::plan::start::CallStart;
use crate::call::plan::state::ClientBackend;
use crate::call::quorum::fanout::FanoutKind;
use crate::call::reply::NodeRef;
use crate::cluster::logic::roster::MemberState;
use crate::cluster::{Selector, Topology};
use crate::contract::payload::method::Method;
use crate::contract::payload::types::TypesKey;

impl<M: Method, Targets> Call<'_, M, Targets> {
    /// Reports which known nodes are eligible for the call and why the others are excluded,
    /// according to this node's current view.
    ///
    /// This is the report in [`NoProvider`](crate::CallError::NoProvider) when no node is
    /// eligible, followed by the members of the service that are lost or not up. It sends nothing
    /// and never waits, whereas the call itself would wait while this node is still joining.
    ///
    /// The report uses the selector of the call, or else of the client, the method or the service.
    /// A [`filter`](Call::filter) applies. The closure of [`pick`](Call::pick) is not run, so all
    /// nodes that it would receive count as eligible.
    pub fn why(&self) -> CandidateReport {
        self.spec.why()
    }

    /// Returns the currently eligible nodes, sorted by name: an awaited call goes to one of them,
    /// and [`all`](Self::all) goes to each.
    ///
    /// Empty if the selector names something that the topology does not declare. For a pick
    /// closure, see [`why`](Self::why). Nothing is sent, so it is also empty for a call from or to
    /// [leaves](crate::guide::fleets).
    pub fn available_nodes(&self) -> Vec<NodeRef> {
        self.spec.available_nodes()
    }

    /// Returns the nodes that a multicast call would list as
    /// [missing](crate::call::Replies::missing) now. Use it before a rollout, and with streams and
    /// [`first`](Self::first), whose results have no such list.
    ///
    /// It waits like the call, and may fetch the providers' topology, but calls no method.
    ///
    /// ```
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Admin { #[api] async fn reload(&self); }
    /// # async fn run(admin: AdminClient) {
    /// for name in admin.reload().missing_nodes().await {
    ///     println!("{name} would not be reloaded");
    /// }
    /// # }
    /// ```
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub fn missing_nodes(&self) -> BoxFuture<'static, Vec<String>> {
        self.spec.missing_nodes()
    }
}

impl CallSpec<'_> {
    /// Reports which nodes are eligible, and why the others are excluded.
    pub(crate) fn why(&self) -> CandidateReport {
        let (service, method) = self.method.names();
        let in_process =
            || CandidateReport::new(service, method).eligible_node(&NodeRef::in_process().name);
        self.inspect(|query, topology| {
            if let Some(proxy) = query.call.via.exclusive(query.local_node) {
                return proxy.report(query.call);
            }
            let why = with_absent_members(query, topology);
            match selector_error(query.call, topology) {
                Some(error) => why.with_fatal_error(&error),
                None if why.askable() > 0 => why,
                None => add_join_attempts(query.local_node, query.call, why),
            }
        })
        .unwrap_or_else(in_process)
    }

    /// Returns the eligible nodes, sorted by name.
    pub(crate) fn available_nodes(&self) -> Vec<NodeRef> {
        self.inspect(|query, topology| match selector_error(query.call, topology) {
            Some(_) => Vec::new(),
            None if query.call.via.is_exclusive() => Vec::new(),
            None if self.method.names().0.ends_with("@*") => {
                let ProviderQuery { local_node, call } = query;
                let proxy = call.via.fallback(local_node, &local_node.mesh.view());
                let found =
                    proxy.and_then(|proxy| proxy.known_targets(ProviderQuery { local_node, call }));
                found.unwrap_or_default().nodes.to_vec()
            }
            None => query.find(&query.local_node.mesh.view()).nodes,
        })
        .unwrap_or_else(|| vec![NodeRef::in_process()])
    }

    pub(crate) fn missing_nodes(&self) -> BoxFuture<'static, Vec<String>> {
        let call = self.unsent_call(Delivery::Multicast);
        let find = async move {
            let Some(mut call) = call else { return Vec::new() };
            let targets = Targets::find(&mut call, FanoutKind::All, None, Search::Wait).await;
            targets.coverage.missing.to_vec()
        };
        in_runtime(self.node(), find).boxed()
    }

    /// Calls `inspect` with the call's provider query and the topology. Returns `None` for a client
    /// without a node.
    pub(crate) fn inspect<R>(
        &self,
        inspect: impl FnOnce(ProviderQuery<'_>, Option<&Topology>) -> R,
    ) -> Option<R> {
        let call = self.unsent_call(Delivery::Unicast)?;
        let local_node = call.local_node.as_deref()?;
        let declared = local_node.current_topology();
        let topology = declared.as_deref().map(|declared| &*declared.topology);
        Some(inspect(ProviderQuery { local_node, call: &call }, topology))
    }

    /// The call, only for finding its nodes. `None` for a client without a node.
    pub(crate) fn unsent_call(&self, delivery: Delivery) -> Option<OutgoingCall> {
        let ClientBackend::Node { local, .. } = &self.client_state.backend else { return None };
        let start = CallStart::now(self).0;
        let mut call = OutgoingCall::new(self, start, TypesKey::NeedNames, delivery);
        call.local = self.method.find_in(local).map(|(served, _)| served.into_arc());

        // Match signatures as for a typed call, even if the call is made by name.
        call.key = self.method.key();
        Some(call)
    }
}

/// Reports the live nodes, and the members of the roster that are not running.
fn with_absent_members(query: ProviderQuery<'_>, topology: Option<&Topology>) -> CandidateReport {
    let ProviderQuery { local_node, call } = query;
    let view = local_node.mesh.view();
    let report = query.report(&view);
    if !matches!(call.targets, TargetFilter::AnyNode | TargetFilter::Selector(_))
        || call.has_picker()
    {
        return report;
    }
    let selector = call.targets.selector().map_or_else(Selector::any, Selector::without_labels);
    let service = call.method.names().0;
    let roster = local_node.roster(service, &query.providers(&view), &selector, topology);
    roster.members.iter().fold(report, |report, member| match member.state {
        MemberState::Lost | MemberState::Absent => {
            report.node(&member.name, member.state.description())
        }
        _ => report,
    })
}

/// Returns the error if the call's selector has a name or tag that the topology does not declare.
/// Such a call always fails.
fn selector_error(call: &OutgoingCall, topology: Option<&Topology>) -> Option<String> {
    topology?.check(call.targets.selector()?).err().map(|selector_error| selector_error.to_string())
}
