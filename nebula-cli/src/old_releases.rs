//! Recognises the nodes of old releases by what their reports lack. The reported version cannot
//! serve instead: the first three releases share one, and it is unknown until a node's first sample.

use nebula::diagnostics::NodeReport;
use nebula::trust::TrustStatus;

use crate::rows::NodeRow;

/// Whether a node may run 0.1.0-alpha, which never responds to the CLI. The machine's name is also
/// missing on 0.1.0-beta, and until a node's first sample arrives.
pub(crate) fn may_run_alpha(node: &NodeRow) -> bool {
    node.machine.is_none()
}

/// Whether a report comes from 0.1.0-beta, the only responding release without incidents.
pub(crate) fn runs_beta(report: &NodeReport) -> bool {
    report.incidents.is_none()
}

/// Whether a report comes from a release up to 0.1.1, which reports its calls but no other work.
pub(crate) fn reports_only_calls(report: &NodeReport) -> bool {
    report.work.is_none()
}

/// Whether a member's status comes from 0.1.1, the first release that reports one.
///
/// 0.1.2 added three things together, so the first stands for all: the list of hidden peers, access
/// policies, and the revocation of keys.
pub(crate) fn runs_0_1_1(status: &TrustStatus) -> bool {
    status.hidden_peers.is_none()
}
