//! The failure tolerance of each service, by the node that sees the least.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::extend::diagnostics::QuorumReport;
use serde::Serialize;

use super::NamedReport;

/// A quorum that has not been called for this long may be that of a retired service.
const IN_USE_WINDOW: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Serialize)]
pub(crate) struct QuorumRow {
    pub(crate) members: usize,
    pub(crate) live: usize,
    pub(crate) required: usize,
    /// How many more members may fail. Negative if the quorum is lost.
    pub(crate) tolerance: i64,
    pub(crate) absences: Option<String>,
    pub(crate) method: String,
    /// The node that counts it so.
    pub(crate) node: String,
    #[serde(skip)]
    pub(crate) since_call: Option<Duration>,
}

/// The quorums that the nodes report, each with its node.
pub(crate) fn quorums<'r>(
    reports: &[NamedReport<'r>],
) -> impl Iterator<Item = (&'r str, &'r QuorumReport)> {
    reports.iter().flat_map(|(node, report)| report.quorums.iter().map(|quorum| (*node, quorum)))
}

pub(crate) fn quorum_rows<'r>(reports: &[NamedReport<'r>]) -> BTreeMap<&'r str, QuorumRow> {
    let mut all = Vec::from_iter(quorums(reports));
    all.sort_by_key(|(_, quorum)| (quorum.tolerance(), quorum.since_call.unwrap_or(Duration::MAX)));
    let mut rows = BTreeMap::new();
    for (node, quorum) in all {
        rows.entry(&*quorum.service).or_insert_with(|| QuorumRow {
            members: quorum.members,
            live: quorum.live,
            required: quorum.required,
            tolerance: quorum.tolerance(),
            absences: quorum.absences.clone(),
            method: quorum.method.clone(),
            node: node.to_owned(),
            since_call: quorum.since_call,
        });
    }
    rows
}

impl QuorumRow {
    /// Whether the quorum is lost, and still in use.
    pub(crate) fn fails_calls(&self) -> bool {
        self.tolerance < 0 && self.since_call.is_some_and(|since| since <= IN_USE_WINDOW)
    }

    pub(crate) fn summary(&self) -> String {
        let Self { members, live, required, .. } = self;
        let margin = match self.tolerance {
            ..0 => "lost".to_owned(),
            0 => "none may fail".to_owned(),
            tolerance => format!("{tolerance} may fail"),
        };
        format!("{live} of {members} live, {required} required: {margin}")
    }
}
