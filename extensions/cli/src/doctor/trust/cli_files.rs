//! Compares what the CLI's own files say with what the members accept.
//!
//! The CLI enforces its CAs and its stored revocations, but never sends them to members. So it may
//! reject a node that the cluster has admitted, and it may be the only witness of a revocation.

use nebula::extend::util::Utc;

use super::Members;
use crate::doctor::finding::{Finding, notice, problem};
use crate::doctor::ids::FindingId;
use crate::doctor::subject::Subject;
use crate::output::join_limited;
use crate::survey::CliTrust;

/// Reports the members that the CLI rejects, and that are therefore missing from all other checks.
pub(super) fn check_omitted(cli: &CliTrust) -> Option<Finding> {
    if cli.omitted.is_empty() {
        return None;
    }

    let text = format!(
        "the cluster has members that the CLI does not trust, so no check covers them: {}",
        join_limited(&cli.omitted, 3)
    );
    let remedy = "revoke them if they do not belong there; otherwise compare the CLI's clock and \
        certificate directory with a member's";
    Some(notice(FindingId::MemberOmitted, text, remedy).about(Subject::Unfinished))
}

/// Reports the revocations that are in the CLI's files, but that no member has sent to the CLI.
pub(super) fn check_lost_revocations(members: &Members<'_>, cli: &CliTrust) -> Option<Finding> {
    if cli.private_revocations.is_empty() {
        return None;
    }
    let revoked = cli.private_revocations.iter().map(|revocation| {
        format!("`{}` (issued up to {})", revocation.name, Utc(revocation.issued_until))
    });
    let revoked = join_limited(revoked, 8);

    // A revocation that no member has sent is lost only if the CLI has received all of theirs.
    let most_complete = members.statuses().max_by_key(|status| status.revocations)?;
    if most_complete.revocations_hash != cli.status.revocations_hash {
        return Some(notice(
            FindingId::RevocationsDiffer,
            format!("cannot tell whether the members have the CLI's revocations of {revoked}"),
            "if this persists, check that the CLI's `ca.crt` has all their CAs",
        ));
    }

    Some(problem(
        FindingId::RevocationsLost,
        format!("the members lack the revocations of {revoked}, and admit their holders"),
        "repeat `nebula revoke NAME`, with `--before` if the name is in use again. If they are \
         obsolete, delete the CLI's `revoked.pem`, and `REALM.revoked` in its configuration directory",
    ))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use nebula::nodes::NodeId;
    use nebula::trust::TrustStatus;
    use serde_json::json;

    use super::*;

    #[test]
    fn revocation_is_lost_only_if_the_cli_has_received_those_of_the_members() {
        let revocation =
            json!({ "name": "db", "issued_until": SystemTime::now(), "signer": "ops" });
        let mut cli = CliTrust {
            id: NodeId::from_bytes([0; 32]),
            status: TrustStatus::default(),
            revocations: Vec::new(),
            private_revocations: vec![serde_json::from_value(revocation).unwrap()],
            omitted: Vec::new(),
            issuers: Default::default(),
        };
        let (empty, mut complete) = (TrustStatus::default(), TrustStatus::default());
        (complete.revocations, complete.revocations_hash) = (1, 7);
        let live = vec![("a", Some(&complete)), ("b", Some(&empty))];
        let members = Members { live, lost: Vec::new() };

        for (hash, expected) in
            [(0, ("revocations-differ", false)), (7, ("revocations-lost", true))]
        {
            cli.status.revocations_hash = hash;
            let finding = check_lost_revocations(&members, &cli).unwrap();
            assert_eq!((finding.id, finding.is_problem), expected);
        }
    }
}
