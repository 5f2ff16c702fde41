//! The `revoke` command.
//!
//! The CLI is a hidden node, which never sends members a revocation from its files. So a revocation
//! that reaches no member ends with the command.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, SystemTime};

use nebula::trust::{Role, TrustStatus, Utc};
use nebula::{BehaviorVersion, Node, NodeInfo};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::holders::{Certificates, Holders, Scope};
use crate::behavior::behavior_version;
use crate::cli::RevokeCommand;
use crate::confirm::confirm;
use crate::error::{CommandError, CommandResult, usage};
use crate::old_releases::runs_0_1_1;
use crate::output::{self, Output, escaped, join_limited, pluralize};
use crate::rows::remote_nodes;
use crate::survey::{ReportResponse, query};

/// How long the members have to agree with the CLI on the set of revocations.
const SYNC_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn revoke(node: &Node, command: &RevokeCommand, output: Output) -> CommandResult {
    let cli_certificate = node.mesh().certificate(&node.id()).ok_or_else(|| {
        CommandError::Usage("revocations need a certificate; set `--certs`".to_owned())
    })?;
    let Some(name) = &command.name else { return print_all(node, command, output).await };
    if cli_certificate.id.role != Role::Admin {
        return Err(CommandError::NotRun(format!(
            "the CLI's certificate `{}` has the role `{}`; set `--certs` to one with the role `admin`",
            cli_certificate.id.name, cli_certificate.id.role
        )));
    }
    let certificates = Certificates::collect(node, name).await;
    certificates.check_name(name)?;
    let cutoff =
        command.before.unwrap_or_else(|| certificates.latest_issue(name, SystemTime::now()));
    let scope = Scope { name, cutoff };
    if scope.is_key() {
        check_key(name, command)?;
    }
    if scope.covers(&cli_certificate) {
        let text = "this would revoke the CLI's own certificate; use another one, or `--before`";
        return Err(CommandError::NotRun(text.to_owned()));
    }
    let holders = certificates.holders(scope);
    if holders.remaining.is_empty() {
        return Err(CommandError::NotRun(format!(
            "cannot revoke `{name}`: no member would remain to enforce that; first renew the \
             members that should stay, and then revoke the old key, or use `--before`"
        )));
    }
    if command.before.is_some_and(|time| time > SystemTime::now()) {
        output::note("`--before` is in the future, so no renewal readmits this name until then");
    }
    if !command.yes {
        confirm_revocation(scope, &holders).await?;
    }
    node.mesh().revoke(name, cutoff).map_err(|error| CommandError::NotRun(error.to_string()))?;
    let responses = wait_for_members(node, holders.remaining.clone()).await;
    if responses.iter().any(|response| synced_status(node, response).is_some()) {
        for name in &holders.members {
            // The node is not expected back, so `doctor` need not report it as lost.
            node.cluster().forget(name).await;
        }
    }
    // A certificate that is issued in the same second would be revoked too.
    let rest_of_second = (cutoff + Duration::from_secs(1)).duration_since(SystemTime::now());
    sleep(rest_of_second.unwrap_or_default().min(Duration::from_secs(1))).await;
    print_outcome(node, scope, &holders, &responses, output)?;
    // This is not rejected up front, because an offline certificate can have such a name.
    if holders.describe().is_none() && (name.starts_with(['@', '&', '#']) || name.contains('*')) {
        return Err(CommandError::Partial(format!(
            "`{name}` was revoked as a literal name, not as a pattern or selector; revoke the \
             exact name in each certificate"
        )));
    }
    let covering = certificates.covering_prefix(name).filter(|_| holders.describe().is_none());
    covering.map_or(Ok(()), |prefix| {
        Err(CommandError::Partial(format!(
            "the certificate `{prefix}` also covers the name `{name}`, and still works; if that \
             node had it, revoke `{prefix}`"
        )))
    })
}

/// A mistyped fingerprint would be revoked as a name, which no certificate has.
fn check_key(key: &str, command: &RevokeCommand) -> CommandResult {
    let digits = key.trim_start_matches("sha256:");
    if digits.len() != 64 || !digits.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(usage("invalid key: expected `sha256:` and 64 lowercase hexadecimal digits"));
    }
    if command.before.is_some() {
        return Err(usage("a key is revoked in all its certificates; omit `--before`"));
    }
    Ok(())
}

async fn confirm_revocation(scope: Scope<'_>, holders: &Holders) -> CommandResult {
    let Scope { name, cutoff } = scope;
    let certificates = if scope.is_key() {
        format!("with the key {name}")
    } else {
        format!("named `{name}` that were issued up to {}", Utc(cutoff))
    };
    let holders = holders.describe().unwrap_or_else(|| "no connected node".to_owned());
    let effect = format!(
        "this permanently revokes the certificates {certificates}. It disconnects {holders}"
    );
    if !io::stdin().is_terminal() {
        return Err(CommandError::Usage(format!("{effect}; add `--yes` to confirm")));
    }
    confirm(&escaped(&format!("{effect}. Continue?")), "nothing was revoked").await
}

/// The status of a member, if it has the same revocations as the CLI.
fn synced_status<'r>(node: &Node, response: &'r ReportResponse) -> Option<&'r TrustStatus> {
    let status = response.report.as_ref().ok()?.trust.as_ref()?;
    let is_synced = status.revocations_hash == node.mesh().trust_status().revocations_hash;
    (is_synced && status.certificate.is_some()).then_some(status)
}

/// Queries the members until they have stored the CLI's revocations, and the CLI has theirs. Each
/// query opens a connection, over which the two sets are merged.
async fn wait_for_members(node: &Node, members: Vec<NodeInfo>) -> Vec<ReportResponse> {
    let deadline = Instant::now() + SYNC_TIMEOUT;
    let mut responses = query(node, members.clone()).await;
    loop {
        let is_pending = |it: &mut ReportResponse| {
            !synced_status(node, it).is_some_and(|status| status.has_stored_revocations)
        };
        if Instant::now() >= deadline || !responses.iter_mut().any(is_pending) {
            responses.sort_by(|a, b| a.name.cmp(&b.name));
            return responses;
        }
        sleep(POLL_INTERVAL).await;
        let pending = Vec::from_iter(responses.extract_if(.., is_pending).map(|it| it.id));
        let to_retry = members.iter().filter(|member| pending.contains(&member.id()));
        responses.extend(query(node, to_retry.cloned().collect()).await);
    }
}

fn print_outcome(
    node: &Node,
    scope: Scope<'_>,
    holders: &Holders,
    responses: &[ReportResponse],
    output: Output,
) -> CommandResult {
    let Scope { name, cutoff } = scope;
    let names = |filter: fn(Option<&TrustStatus>) -> bool| {
        let matching = responses.iter().filter(|response| filter(synced_status(node, response)));
        Vec::from_iter(matching.map(|response| response.name.clone()))
    };
    let confirmed = names(|status| status.is_some());
    let unconfirmed = names(|status| status.is_none());
    let not_stored = names(|status| status.is_some_and(|it| !it.has_stored_revocations));
    let accept_cookie = names(|status| status.is_some_and(|it| it.cookie.is_some()));
    let mut not_enforced = names(|status| status.is_some_and(runs_0_1_1));
    not_enforced.retain(|_| scope.is_key());
    match output {
        Output::Json => {
            let hidden = Vec::from_iter(holders.hidden.iter().map(ToString::to_string));
            let value = json!({
                "name": name, "issued_until": Utc(cutoff).to_string(), "disconnected": holders.members,
                "disconnected_hidden": hidden, "confirmed": confirmed, "not_stored": not_stored,
                "unconfirmed": unconfirmed, "not_enforced": not_enforced,
            });
            output::json(&value, output)?;
        }
        Output::Table if confirmed.is_empty() => {}
        Output::Table => {
            let count = pluralize(confirmed.len(), "node");
            let list = join_limited(&confirmed, 20);
            output::line(&escaped(&format!("`{name}` is revoked on {count}: {list}")))?;
        }
    }
    match holders.describe() {
        _ if confirmed.is_empty() => {}
        Some(holders) => eprintln!("nebula: disconnected {}", escaped(&holders)),
        None => eprintln!(
            "nebula: no connected node had such a certificate; unless it is offline, check the name"
        ),
    }
    for (nodes, warning) in [
        (&holders.unreported, "did not report their leaves, so those are not counted"),
        (&not_stored, "cannot store the revocation; distribute the output of `--export`"),
        (&accept_cookie, "still accept the cluster secret, with which the holder can return"),
    ] {
        if !nodes.is_empty() {
            eprintln!("nebula: {}", escaped(&format!("{} {warning}", join_limited(nodes, 8))));
        }
    }
    if confirmed.is_empty() {
        let text = "no member has confirmed the revocation, and the CLI has not kept it; see \
            `nebula doctor` and `nebula revoke --list`, and repeat the command";
        return Err(CommandError::MayHaveRun(text.to_owned()));
    }
    if !not_enforced.is_empty() {
        return Err(CommandError::Partial(format!(
            "not enforced by {}; releases up to 0.1.1 ignore a revoked key, so upgrade these nodes, or revoke the name",
            join_limited(&not_enforced, 20)
        )));
    }
    if !unconfirmed.is_empty() {
        return Err(CommandError::Partial(format!(
            "not confirmed by {}; such a node admits `{name}` until it connects to a node that has confirmed",
            join_limited(&unconfirmed, 20)
        )));
    }
    Ok(())
}

async fn print_all(node: &Node, command: &RevokeCommand, output: Output) -> CommandResult {
    let responses = wait_for_members(node, remote_nodes(node)).await;
    if responses.iter().all(|response| synced_status(node, response).is_none()) {
        let text = "cannot fetch the revocations from any member; check that the CLI's `ca.crt` \
            has all their CAs, and see `nebula doctor`";
        return Err(CommandError::NotRun(text.to_owned()));
    }
    if command.export {
        let exported = node.mesh().export_revocations();
        // A strict node takes an empty file for a failed export.
        if exported.is_empty() && behavior_version() >= BehaviorVersion::V0_1_3 {
            return output::line("# Nothing is revoked.");
        }
        return exported.lines().try_for_each(output::line);
    }
    let revocations = node.mesh().revocations().into_iter();
    let rows = revocations.map(|it| vec![it.name, Utc(it.issued_until).to_string(), it.signer]);
    match output {
        Output::Json => {
            let value = |row: Vec<String>| json!({ "name": row[0], "issued_until": row[1], "signer": row[2] });
            output::json(&rows.map(value).collect(), output)
        }
        Output::Table => {
            // A key is copied from here, so it stays whole even in a narrow terminal.
            let headings = ["NAME", "ISSUED UP TO", "REVOKED BY"];
            output::line(&output::render_table(&headings, &[], rows, usize::MAX).join("\n"))
        }
    }
}
