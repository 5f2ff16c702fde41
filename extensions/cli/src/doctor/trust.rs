//! Checks cluster secrets, certificates and revocations.
//!
//! Operators change these in phases, each of which must finish on all nodes before the next starts.
//! The checks say whether the next phase is safe, for the rotation of the cluster secret (the
//! "cookie"), the migration from the secret to certificates, and a change of the CA.
//!
//! Each member reports its `TrustStatus`. Hidden nodes, such as leaves and CLIs, report nothing:
//! only their certificates are known, and only while they are connected to a member.

mod authorities;
mod cli_files;
pub(crate) mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use nebula::extend::util::Utc;
use nebula::nodes::NodeId;
use nebula::trust::{Certificate, Role, TrustStatus};

use self::authorities::check_authorities;
use self::cli_files::{check_lost_revocations, check_omitted};
use super::finding::{Finding, notice, passed, problem};
use super::ids::FindingId;
use crate::output::{join_limited, pluralize};
use crate::survey::ClusterSnapshot;

/// The members by name. Unresponsive nodes have no status.
#[derive(Clone)]
struct Members<'s> {
    live: Vec<(&'s str, Option<&'s TrustStatus>)>,
    /// The lost members that are expected back.
    lost: Vec<&'s str>,
}

impl Members<'_> {
    /// Returns the `advice` to proceed, or a warning instead if a member is lost, because the next
    /// phase could lock that member out.
    fn unless_lost(&self, advice: &str) -> String {
        if self.lost.is_empty() {
            return advice.to_owned();
        }
        let names = join_limited(&self.lost, 8);
        format!("do not start the next phase until the lost nodes are back or forgotten: {names}")
    }

    fn statuses(&self) -> impl Iterator<Item = &TrustStatus> {
        self.live.iter().filter_map(|(_, status)| *status)
    }

    /// The hidden nodes that are connected to any member.
    fn hidden_peers(&self) -> BTreeMap<NodeId, &Certificate> {
        let peers = self.statuses().flat_map(|status| status.hidden_peers.iter().flatten());
        peers.map(|(node, certificate)| (*node, certificate)).collect()
    }

    /// Joins names from `hidden_peers`. A large hub reports only a sample of its leaves, in which
    /// case the number of further names is a lower bound.
    fn join_hidden(&self, names: &[String]) -> String {
        const MAX_NAMES: usize = 8;
        if names.len() > MAX_NAMES && self.statuses().any(|status| status.omitted_leaves > 0) {
            let (shown, rest) = names.split_at(MAX_NAMES);
            format!("{} and at least {} more", shown.join(", "), rest.len())
        } else {
            join_limited(names, MAX_NAMES)
        }
    }

    /// The joined names of the members whose status matches, or `None` if there are none.
    fn names(&self, matches: impl Fn(&TrustStatus) -> bool) -> Option<String> {
        self.names_including_unknown(|status| status.is_some_and(&matches))
    }

    /// Like `names`, but `matches` also decides on the members without a status.
    fn names_including_unknown(
        &self,
        matches: impl Fn(Option<&TrustStatus>) -> bool,
    ) -> Option<String> {
        let names = self.live.iter().filter(|(_, status)| matches(*status)).map(|(name, _)| name);
        let names = Vec::from_iter(names);
        (!names.is_empty()).then(|| join_limited(&names, 8))
    }
}

pub(super) fn check_trust(snapshot: &ClusterSnapshot) -> Vec<Finding> {
    let members = snapshot.responses.iter().map(|response| {
        (&*response.name, response.report.as_ref().ok().and_then(|report| report.trust.as_ref()))
    });
    let lost = snapshot.departures.iter().filter(|node| node.is_missed()).map(|node| &*node.name);
    let members = Members { live: members.collect(), lost: lost.collect() };

    let mut findings = Vec::from_iter(check_rotation(&members));
    if members.statuses().any(|status| status.certificate.is_some()) {
        findings.push(check_migration(&members));
        findings.extend(check_leaf_expiry(snapshot, &members));
        findings.extend(check_cli_expiry(snapshot));
        findings.extend(check_authorities(&members, snapshot.cli.as_ref()));
        findings.extend(check_revocations(&members));
        findings
            .extend(snapshot.cli.as_ref().and_then(|cli| check_lost_revocations(&members, cli)));
    }
    findings.extend(snapshot.cli.iter().filter_map(check_omitted));
    findings
}

/// Checks a rotation of the cluster secret. Returns `None` if no member accepts a second secret.
///
/// A node uses its `cookie`, and also admits peers that use its `accepted_cookie`. The phases are:
/// accept the new secret, swap the two, drop the old one. The first and the last phase look the
/// same from here, so the remedies cover both.
fn check_rotation(members: &Members<'_>) -> Option<Finding> {
    let accepted = members.statuses().find_map(|status| status.accepted_cookie.as_ref())?;
    let used = BTreeSet::from_iter(members.statuses().filter_map(|status| status.cookie.as_ref()));
    let nodes_rejecting = |secret: &String| {
        let accepts_secret = |status: &TrustStatus| {
            [&status.cookie, &status.accepted_cookie]
                .iter()
                .any(|known| known.as_ref() == Some(secret))
        };
        members.names(|status| status.cookie.is_some() && !accepts_secret(status))
    };

    if let Some((secret, names)) =
        used.iter().find_map(|secret| Some((secret, nodes_rejecting(secret)?)))
    {
        let text = format!("the secret {secret} is in use, but not accepted by {names}");
        let remedy =
            "make these nodes accept it; until then, they reject connections from its users";
        return Some(problem(FindingId::SecretNotAccepted, text, remedy));
    }

    if let Some(names) = members.names_including_unknown(|status| status.is_none()) {
        let text = format!("a rotation is in progress, but the secrets of {names} are unknown");
        let remedy = "do not start the next phase until these nodes respond";
        return Some(notice(FindingId::SecretRotating, text, remedy));
    }

    // If two secrets are in use, only some nodes have swapped.
    let first = *used.first()?;
    if let Some(second) = used.iter().nth(1) {
        let users =
            |secret: &String| members.names(|status| status.cookie.as_ref() == Some(secret));
        let text =
            format!("{first} is used by {}, and {second} by {}", users(first)?, users(second)?);
        let remedy = "finish the swap before you drop the old secret";
        return Some(notice(FindingId::SecretRotating, text, remedy));
    }

    Some(match nodes_rejecting(accepted) {
        Some(names) => notice(
            FindingId::SecretRotating,
            format!("all nodes use the secret {first}; {accepted} is not accepted by {names}"),
            format!(
                "do not swap yet: add {accepted} there if it is new, or drop it on the others if it is old"
            ),
        ),
        None => notice(
            FindingId::SecretRotating,
            format!("all nodes use the secret {first} and accept {accepted}"),
            members.unless_lost(&format!(
                "the next phase is safe: swap the two if {accepted} is new, or drop it if it is old, unless a stopped node has missed a step"
            )),
        ),
    })
}

/// Checks the migration from the cluster secret to certificates: first every member gets a
/// certificate, and then every member stops accepting the secret.
fn check_migration(members: &Members<'_>) -> Finding {
    const CHECK: &str = "certificates";
    let Some(with_cookie) = members.names(|status| status.cookie.is_some()) else {
        return passed(CHECK, "all names and tags are proved by certificates");
    };

    let uncertified = members
        .names_including_unknown(|status| status.is_none_or(|status| status.certificate.is_none()));
    match uncertified {
        Some(names) => notice(
            FindingId::CertificateMigration,
            format!("no certificate is reported by {names}"),
            "restart these nodes with MACULA_CERTS and MACULA_ALLOW_COOKIE=1 before you remove the cluster secret",
        ),
        None => notice(
            FindingId::CertificateMigration,
            format!(
                "all nodes have certificates, but the cluster secret is still accepted by {with_cookie}"
            ),
            members.unless_lost("it is safe to restart these nodes without the secret and MACULA_ALLOW_COOKIE; only then are names proved"),
        ),
    }
}

/// The remedy if the certificate with this name, as incidents give it, belongs to a CA.
pub(super) fn ca_expiry_remedy(name: &str) -> Option<&'static str> {
    if name.starts_with("intermediate CA") {
        return Some("renew that CA first, and then the certificates that it has issued");
    }
    name.starts_with("ca.crt").then_some(
        "renew or change the CA; the policy rejects all its certificates once it has expired",
    )
}

/// Reports leaves whose certificates expire soon. A leaf sends no report, so this uses the
/// certificates that the members have seen.
fn check_leaf_expiry(snapshot: &ClusterSnapshot, members: &Members<'_>) -> Option<Finding> {
    let mut due = Vec::new();
    for (_, report) in snapshot.reports() {
        let peers = report.trust.iter().flat_map(|status| status.hidden_peers.iter().flatten());
        let leaves = peers.map(|(_, peer)| peer).filter(|peer| peer.id.role == Role::Leaf);
        due.extend(leaves.flat_map(|leaf| leaf.expiring_in_chain(report.time)));
    }

    let remedy = "run `nebula cert renew`, or check the issuer that should have renewed them";
    let (due, remedy) = describe_expiring(due, remedy)?;
    let text =
        format!("certificates of connected leaves expire soon: {}", members.join_hidden(&due));
    Some(notice(FindingId::CertificateExpiring, text, remedy))
}

/// An admin's certificate expires by default, and no alert covers it.
fn check_cli_expiry(snapshot: &ClusterSnapshot) -> Option<Finding> {
    let certificate = snapshot.cli.as_ref()?.status.certificate.as_ref()?;
    let due = certificate.expiring_in_chain(SystemTime::now());

    let (due, remedy) = describe_expiring(due, "run `nebula cert renew`")?;
    let text = format!("the CLI's certificate expires soon: {}", due.join(", "));
    Some(notice(FindingId::CertificateExpiring, text, remedy))
}

/// Describes the certificates, earliest expiry first, and returns the remedy: that of a CA among
/// them, or else `holder_remedy`. Returns `None` if `due` is empty.
fn describe_expiring(
    mut due: Vec<(String, SystemTime)>,
    holder_remedy: &'static str,
) -> Option<(Vec<String>, &'static str)> {
    // A long list is truncated, so a CA goes before the holders that expire with it.
    due.sort_by_cached_key(|(name, expires)| {
        (*expires, ca_expiry_remedy(name).is_none(), name.clone())
    });
    due.dedup();

    let remedy = due.iter().find_map(|(name, _)| ca_expiry_remedy(name)).unwrap_or(holder_remedy);
    let texts = due.iter().map(|(name, expires)| format!("`{name}` at {}", Utc(*expires)));
    (!due.is_empty()).then(|| (texts.collect(), remedy))
}

/// Checks that all members have the same revocations, and have stored them in a file. Returns
/// `None` if nothing is revoked.
fn check_revocations(members: &Members<'_>) -> Option<Finding> {
    const CHECK: &str = "revocations";
    let most_complete = members
        .statuses()
        .filter(|status| status.revocations > 0)
        .max_by_key(|status| status.revocations)?;
    let revoked_count = pluralize(most_complete.revocations, "revoked name");
    let export_remedy = "give nodes a persistent `identity` file, or put the output of `nebula revoke --export` into `revoked.pem` next to their certificates";

    let differs = |status: &TrustStatus| {
        status.certificate.is_some() && status.revocations_hash != most_complete.revocations_hash
    };
    let is_stored = |status: &TrustStatus| status.revocations > 0 && status.has_stored_revocations;

    Some(if members.names(is_stored).is_none() {
        problem(
            FindingId::RevocationsVolatile,
            format!(
                "no node has stored the {revoked_count}, so a restart of all nodes readmits them"
            ),
            export_remedy,
        )
    } else if let Some(nodes) = members.names(differs) {
        let text = format!("the set of {revoked_count} differs on {nodes}");
        notice(
            FindingId::RevocationsDiffer,
            text,
            "if this persists, check that these nodes trust the CA of the admin who revoked",
        )
    } else if let Some(nodes) = members.names(|status| !status.has_stored_revocations) {
        let text = format!("the {revoked_count} cannot be stored by {nodes}");
        notice(FindingId::RevocationsNotStored, text, export_remedy)
    } else {
        passed(CHECK, format!("all nodes have stored {revoked_count}"))
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};

    use super::*;
    use crate::survey::samples::{departure, response};

    /// Checks the findings for nodes `a`, `b`, … whose statuses have these fields.
    #[track_caller]
    fn assert_found(nodes: &[Value], expected: &[&str]) {
        assert_found_with_lost(nodes, &[], expected);
    }

    #[track_caller]
    fn assert_found_with_lost(nodes: &[Value], lost: &[&str], expected: &[&str]) {
        let responses = nodes.iter().zip(["a", "b"]).map(|(fields, name)| {
            let mut trust = json!(TrustStatus::default());
            match fields.as_object() {
                Some(fields) => trust.as_object_mut().unwrap().extend(fields.clone()),
                None => trust = Value::Null,
            }
            response(name, json!({ "trust": trust }))
        });
        let mut snapshot = ClusterSnapshot::new(
            Vec::new(),
            Vec::new(),
            responses.collect(),
            Default::default(),
            Vec::new(),
        );
        let lost = lost.iter().map(|name| departure(name, json!({ "services": ["Ledger"] })));
        snapshot.departures.extend(lost);
        let show = |it: Finding| {
            Some(format!("{} {} → {}", if it.is_problem { '✗' } else { '!' }, it.text, it.remedy?))
        };
        let found = Vec::from_iter(check_trust(&snapshot).into_iter().filter_map(show));
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (found, parts) in found.iter().zip(expected) {
            assert!(parts.split('…').all(|part| found.contains(part)), "{found}\nlacks {parts}");
        }
    }

    fn cookies(used: &str, accepted: Option<&str>) -> Value {
        json!({ "cookie": used, "accepted_cookie": accepted })
    }

    fn certified(by: &str, trusts: &[&str]) -> Value {
        let id =
            json!({ "trust_domain": "d", "realm": "r", "role": "member", "name": "n", "tags": [] });
        let now = SystemTime::now();
        let certificate = json!({ "id": id, "issued": now, "expires": now, "authority": by });
        json!({ "certificate": certificate, "authorities": trusts, "has_stored_revocations": true, "hidden_peers": [] })
    }

    /// A member of `y` that trusts both CAs, with a leaf.
    fn with_leaf(by: &str, expires_in: u64) -> Value {
        let mut leaf = certified(by, &[])["certificate"].take();
        let now = SystemTime::now();
        leaf["id"]["role"] = json!("leaf");
        leaf["id"]["name"] = json!("till");
        leaf["issued"] = json!(now - Duration::from_secs(1000));
        leaf["expires"] = json!(now + Duration::from_secs(expires_in));
        let peers = json!({ "hidden_peers": [[NodeId::from_bytes([7; 32]), leaf]] });
        with(certified("y", &["x", "y"]), &peers)
    }

    fn with(mut status: Value, fields: &Value) -> Value {
        status.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        status
    }

    #[test]
    fn next_phase_of_a_rotation_is_safe_only_when_all_nodes_agree() {
        let [old, first, second] =
            [cookies("old", None), cookies("old", Some("new")), cookies("new", Some("old"))];
        assert_found(&[old.clone(), old.clone()], &[]);
        assert_found(&[first.clone(), old.clone()], &["! …new is not accepted by b…do not swap"]);
        assert_found(&[first.clone(), Value::Null], &["! …secrets of b are unknown"]);
        assert_found(&[first.clone(), first.clone()], &["! …the next phase is safe"]);
        assert_found(
            &[second.clone(), first],
            &["! new is used by a, and old by b…finish the swap"],
        );
        assert_found(&[second, old], &["✗ …new is in use, but not accepted by b"]);
    }

    #[test]
    fn no_step_is_safe_while_a_member_is_lost() {
        let migrating = with(certified("x", &["x"]), &cookies("old", None));
        for status in [cookies("old", Some("new")), migrating, certified("x", &["x", "y"])] {
            assert_found_with_lost(&[status], &["c"], &["! …do not start the next phase…: c"]);
        }
    }

    #[test]
    fn secret_can_be_removed_only_when_all_nodes_have_certificates() {
        let (cookie, strict) = (cookies("old", None), certified("x", &["x"]));
        let both = with(strict.clone(), &cookie);
        assert_found(&[both.clone(), cookie], &["no certificate is reported by b"]);
        assert_found(&[both.clone(), Value::Null], &["no certificate is reported by b"]);
        assert_found(&[both, strict.clone()], &["still accepted by a…it is safe"]);
        assert_found(&[strict.clone(), strict], &[]);
    }

    #[test]
    fn new_ca_can_be_used_only_when_all_nodes_trust_it() {
        let [old, both, move_cursor] =
            [certified("x", &["x"]), certified("x", &["x", "y"]), certified("y", &["x", "y"])];
        assert_found(&[both.clone(), old.clone()], &["! CA y…by b…issue nothing"]);
        assert_found(&[both.clone(), both.clone()], &["! all nodes trust CA y…is safe"]);
        assert_found(&[move_cursor.clone(), old], &["✗ CA y has certified a…by b"]);
        assert_found(&[move_cursor.clone(), both], &[]);
        assert_found(&[move_cursor.clone(), move_cursor], &["! all nodes trust CA x…is safe"]);
    }

    #[test]
    fn change_of_ca_is_not_safe_while_leaves_or_revocations_are_unknown() {
        let member = certified("y", &["x", "y"]);
        assert_found(&[with_leaf("x", 9000)], &[]);
        assert_found(
            &[with_leaf("y", 9000)],
            &["! all nodes trust CA x…`ca.crt` of hidden `till`"],
        );
        assert_found(
            &[with_leaf("x", 9000), certified("y", &["y"])],
            &["✗ CA x has certified hidden `till`…by b"],
        );
        let revoked = with(member, &json!({ "revocations": 1, "revocations_hash": 7 }));
        assert_found(&[revoked], &["! …the revocations of a are unknown"]);
    }

    #[test]
    fn leaf_that_is_due_for_renewal_is_named() {
        assert_found(&[with_leaf("x", 100)], &["! …leaves expire soon: `till` at"]);
    }

    #[test]
    fn revocations_that_no_node_has_stored_are_a_problem() {
        let stored =
            with(certified("x", &["x"]), &json!({ "revocations": 1, "revocations_hash": 7 }));
        let unstored = with(stored.clone(), &json!({ "has_stored_revocations": false }));
        assert_found(&[stored.clone(), stored.clone()], &[]);
        assert_found(&[stored.clone(), certified("x", &["x"])], &["! …differs on b"]);
        assert_found(&[stored, unstored.clone()], &["! …cannot be stored by b"]);
        assert_found(&[unstored.clone(), unstored], &["✗ no node has stored"]);
    }
}
