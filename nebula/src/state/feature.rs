//! How shared state takes part in the shutdown and the diagnostics of a node.

use futures_util::FutureExt as _;
use macula::IncidentKind;

use super::presence;
use super::replicated::{hand_over, storage_error, sync_delay};
use crate::node::Node;
use crate::node::feature::{Feature, Stage, Stopping};
use crate::node::report::NodeReport;

pub(crate) struct SharedState;

impl Feature for SharedState {
    fn stop<'a>(&'a self, node: &'a Node, stage: Stage) -> Option<Stopping<'a>> {
        if let Stage::Close = stage {
            presence::close(node);
        }
        let is_due = matches!(stage, Stage::Replicate | Stage::Close);
        is_due.then(|| hand_over(node, stage).map(|()| None).boxed())
    }

    fn note_incidents(&self, node: &Node) {
        if let Some(error) = storage_error(node) {
            node.mesh().note_incident(IncidentKind::Storage, "the copy of shared state", &error);
        }
        if let Some(cause) = sync_delay(node) {
            node.mesh().note_incident(IncidentKind::SyncOverdue, "shared state", &cause);
        }
    }

    fn report(&self, node: &Node, report: &mut NodeReport) {
        report.problems.extend(storage_error(node));
    }
}
