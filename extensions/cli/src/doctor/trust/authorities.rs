//! Says which step of a change of the CA is safe.
//!
//! A change has three phases, each of which must finish on all nodes before the next starts:
//!
//! 1. Add the new CA to `ca.crt`, so that both CAs are trusted.
//! 2. Renew the certificates with the new CA.
//! 3. Remove the old CA from `ca.crt`. This also drops the revocations that its admins signed.
//!
//! A *holder* of a CA is a node whose certificate it has issued. A CA without holders is either the
//! new one before phase 2 or the old one before phase 3, and the CLI cannot tell which. So the next
//! phase is called safe only if both would be: all nodes are known to trust the CA, and no
//! revocation depends on it.

use std::collections::BTreeSet;

use nebula::trust::Certificate;

use super::Members;
use crate::doctor::finding::{Finding, notice, passed, problem};
use crate::doctor::ids::FindingId;
use crate::output::join_limited;
use crate::survey::CliTrust;

const CHECK: &str = "CAs";

/// Returns one finding per CA, if the members trust more than one.
pub(super) fn check_authorities(members: &Members<'_>, cli: Option<&CliTrust>) -> Vec<Finding> {
    let authorities =
        BTreeSet::from_iter(members.statuses().flat_map(|status| &status.authorities));
    if authorities.len() < 2 {
        return Vec::new();
    }

    // The CLI is a hidden node too, but its whole status is known, so it counts like a member.
    let mut hidden = members.hidden_peers();
    hidden.retain(|node, _| cli.is_none_or(|cli| cli.id != *node));
    let hidden = Vec::from_iter(hidden.into_values());
    let mut members_and_cli = members.clone();
    members_and_cli.live.extend(cli.map(|cli| ("this CLI", Some(&cli.status))));

    let check = |authority| check_authority(authority, members, &members_and_cli, &hidden, cli);
    authorities.into_iter().map(check).collect()
}

/// Checks one CA. Holders are found among all nodes. Trust is checked only on `members_and_cli`,
/// because the `hidden` nodes show their certificates, but not their `ca.crt`.
fn check_authority(
    authority: &String,
    members: &Members<'_>,
    members_and_cli: &Members<'_>,
    hidden: &[&Certificate],
    cli: Option<&CliTrust>,
) -> Finding {
    let short_id = shorten(authority);

    let is_holder = |certificate: &Certificate| certificate.authority == *authority;
    let visible_names =
        members_and_cli.names(|status| status.certificate.as_ref().is_some_and(is_holder));
    let hidden_names = hidden_names(members, hidden.iter().copied().filter(|peer| is_holder(peer)));
    let holder_names =
        visible_names.into_iter().chain(hidden_names).reduce(|a, b| format!("{a}, {b}"));

    // A member without a status is not known to trust the CA, so it is listed too.
    let distrusting_nodes = members_and_cli.names_including_unknown(|status| {
        status.is_none_or(|status| {
            status.certificate.is_some() && !status.authorities.contains(authority)
        })
    });

    match (holder_names, distrusting_nodes) {
        (Some(holders), Some(distrusting_nodes)) => problem(
            FindingId::CaUntrusted,
            format!(
                "CA {short_id} has certified {holders}, but is not known to be trusted by {distrusting_nodes}"
            ),
            "add the CA to `ca.crt` on these nodes",
        ),
        (None, Some(distrusting_nodes)) => notice(
            FindingId::CaUnused,
            format!("CA {short_id} is not known to be trusted by {distrusting_nodes}"),
            "issue nothing from it yet: add it there if it is new, or remove it on the others if it is old",
        ),
        (None, None) => check_unused(authority, members, hidden, cli),
        (Some(holders), None) => {
            passed(CHECK, format!("all nodes trust CA {short_id}, which has certified {holders}"))
        }
    }
}

/// Checks a CA that all members trust, and that has certified no connected node.
fn check_unused(
    authority: &str,
    members: &Members<'_>,
    hidden: &[&Certificate],
    cli: Option<&CliTrust>,
) -> Finding {
    let short_id = shorten(authority);
    let revocations = cli.iter().flat_map(|cli| &cli.revocations);
    let signed = revocations.filter(|revocation| revocation.authority == authority);
    let revoked = Vec::from_iter(signed.map(|revocation| format!("`{}`", revocation.name)));

    // Pairs of a trusted intermediate CA and the trusted CA that has issued it.
    let mut issuers = cli.iter().flat_map(|cli| &cli.issuers);
    if !revoked.is_empty() {
        let revoked = join_limited(&revoked, 8);
        let mut text = format!("removing CA {short_id} would drop the revocations of {revoked}");
        // Nodes keep a revocation whose chain leads to the root, but the CLI cannot see that chain.
        if issuers.any(|(intermediate, _)| intermediate == authority) {
            text += ", unless that CA was in their admin's `tls.crt`";
        }
        let remedy =
            "first repeat those that cover a certificate of another CA, as an admin of that CA";
        return problem(FindingId::CaHasRevocations, text, remedy);
    }

    // A CA that has issued a trusted intermediate is not unused. The intermediate is checked
    // separately.
    if let Some((intermediate, _)) = issuers.find(|(_, issuer)| *issuer == authority) {
        let issued = shorten(intermediate);
        let text = format!("all nodes trust CA {short_id}, the issuer of the trusted CA {issued}");
        return passed(CHECK, text);
    }

    // The revocations above are those that the CLI has received, so they say nothing about a member
    // with a different set. The hash of the empty set is 0.
    let known_hash = cli.map_or(0, |cli| cli.status.revocations_hash);
    let remedy = if let Some(names) = members
        .names(|status| status.certificate.is_some() && status.revocations_hash != known_hash)
    {
        format!("the revocations of {names} are unknown; run `doctor` again before you remove it")
    } else if let Some(names) = hidden_names(members, hidden.iter().copied()) {
        format!(
            "if it is new, first check that it is in the `ca.crt` of {names}; if it is old, remove it unless an offline node depends on it"
        )
    } else {
        "the next phase is safe: issue certificates from it if it is new, or remove it if it is old, unless an offline leaf or admin has missed a step".to_owned()
    };

    let text = format!("all nodes trust CA {short_id}, which has certified none of them");
    notice(FindingId::CaUnused, text, members.unless_lost(&remedy))
}

/// Abbreviates a CA's fingerprint for a message.
fn shorten(authority: &str) -> String {
    authority.chars().take(8).collect()
}

/// The names in the certificates of hidden nodes, if there are any.
fn hidden_names<'c>(
    members: &Members<'_>,
    certificates: impl Iterator<Item = &'c Certificate>,
) -> Option<String> {
    let names =
        BTreeSet::from_iter(certificates.map(|certificate| format!("`{}`", certificate.id.name)));
    (!names.is_empty()).then(|| format!("hidden {}", members.join_hidden(&Vec::from_iter(names))))
}
