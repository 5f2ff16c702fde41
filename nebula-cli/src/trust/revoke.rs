//! The `revoke` command.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nebula::trust::{Certificate, Role, TrustStatus, Utc};
use nebula::{Node, NodeInfo};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::cli::RevokeCommand;
use crate::confirm::confirm;
use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, escaped, join_limited, pluralize};
use crate::rows::others;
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
    let mut holders = find_holders(node, name)?;
    // The clock of the CA may be ahead of this one.
    let issued = holders.iter().map(|(_, certificate)| certificate.issued);
    let cutoff = command.before.unwrap_or_else(|| issued.fold(SystemTime::now(), SystemTime::max));
    holders.retain(|(_, certificate)| certificate.issued <= cutoff);
    if cli_certificate.id.name == *name && cli_certificate.issued <= cutoff {
        let text = "this would revoke the CLI's own certificate; use another one, or `--before`";
        return Err(CommandError::NotRun(text.to_owned()));
    }
    let disconnected = Vec::from_iter(holders.iter().map(|(holder, _)| holder.name().to_owned()));
    if !command.yes {
        confirm_revocation(name, cutoff, &disconnected).await?;
    }
    let covering = covering_prefix(node, name).filter(|_| holders.is_empty());
    let mut members = others(node);
    members.retain(|member| holders.iter().all(|(holder, _)| holder.id() != member.id()));
    node.mesh().revoke(name, cutoff).map_err(|error| CommandError::NotRun(error.to_string()))?;
    let responses = wait_for_members(node, members).await;
    for name in &disconnected {
        // The node is not expected back, so `doctor` need not report it as lost.
        node.cluster().forget(name).await;
    }
    // A certificate that is issued in the same second would be revoked too.
    let rest_of_second = (cutoff + Duration::from_secs(1)).duration_since(SystemTime::now());
    sleep(rest_of_second.unwrap_or_default().min(Duration::from_secs(1))).await;
    print_outcome(node, (name, cutoff), &disconnected, &responses, output)?;
    covering.map_or(Ok(()), |prefix| {
        Err(CommandError::Partial(format!(
            "the certificate `{prefix}` also covers the name `{name}`, and still works; if that \
             node had it, revoke `{prefix}`"
        )))
    })
}

/// The name of a member's certificate that is valid for this name too, such as `web-` for `web-3`.
fn covering_prefix(node: &Node, name: &str) -> Option<String> {
    let members = others(node);
    let mut certificates = members.iter().filter_map(|it| node.mesh().certificate(&it.id()));
    Some(certificates.find(|it| it.id.name != name && it.id.covers(name))?.id.name.clone())
}

/// The members whose certificates have this name.
fn find_holders(
    node: &Node,
    name: &str,
) -> Result<Vec<(NodeInfo, Arc<Certificate>)>, CommandError> {
    let mut holders = Vec::new();
    for member in others(node) {
        let reason = match node.mesh().certificate(&member.id()) {
            Some(certificate) if certificate.id.name == name => {
                holders.push((member, certificate));
                continue;
            }
            _ if member.name() != name => continue,
            Some(certificate) => format!(
                "its certificate has the name `{}`, under which its holder can take other names; \
                 revoke that name",
                certificate.id.name
            ),
            None => "it has no certificate; rotate the cluster secret instead".to_owned(),
        };
        return Err(CommandError::NotRun(format!("cannot revoke the node {name}: {reason}")));
    }
    Ok(holders)
}

async fn confirm_revocation(name: &str, cutoff: SystemTime, holders: &[String]) -> CommandResult {
    let members =
        if holders.is_empty() { "no member".to_owned() } else { join_limited(holders, 20) };
    let effect = format!(
        "this permanently revokes the certificates named `{name}` that were issued up to {}. It \
         disconnects {members}, and any leaf or CLI with such a certificate",
        Utc(cutoff)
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
    (name, cutoff): (&str, SystemTime),
    disconnected: &[String],
    responses: &[ReportResponse],
    output: Output,
) -> CommandResult {
    let names = |filter: fn(Option<&TrustStatus>) -> bool| {
        let matching = responses.iter().filter(|response| filter(synced_status(node, response)));
        Vec::from_iter(matching.map(|response| response.name.clone()))
    };
    let confirmed = names(|status| status.is_some());
    let unconfirmed = names(|status| status.is_none());
    let not_stored = names(|status| status.is_some_and(|it| !it.has_stored_revocations));
    let accept_cookie = names(|status| status.is_some_and(|it| it.cookie.is_some()));
    match output {
        Output::Json => {
            let value = json!({
                "name": name, "issued_until": Utc(cutoff).to_string(), "disconnected": disconnected,
                "confirmed": confirmed, "not_stored": not_stored, "unconfirmed": unconfirmed,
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
    if disconnected.is_empty() {
        let note = "no member had a certificate of that name; unless it is a leaf or offline, check the name";
        eprintln!("nebula: {note}");
    }
    for (nodes, warning) in [
        (&not_stored, "cannot store the revocation; distribute the output of `--export`"),
        (&accept_cookie, "still accept the cluster secret, with which the holder can return"),
    ] {
        if !nodes.is_empty() {
            eprintln!("nebula: {}", escaped(&format!("{} {warning}", join_limited(nodes, 8))));
        }
    }
    if confirmed.is_empty() {
        let text =
            "no member has confirmed the revocation; see `nebula doctor`, and repeat the command";
        return Err(CommandError::MayHaveRun(text.to_owned()));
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
    let responses = wait_for_members(node, others(node)).await;
    if responses.iter().all(|response| synced_status(node, response).is_none()) {
        let text = "cannot fetch the revocations from any member; see `nebula doctor`";
        return Err(CommandError::NotRun(text.to_owned()));
    }
    if command.export {
        return node.mesh().export_revocations().lines().try_for_each(output::line);
    }
    let revocations = node.mesh().revocations().into_iter();
    let rows = revocations.map(|it| vec![it.name, Utc(it.issued_until).to_string(), it.signer]);
    match output {
        Output::Json => {
            let value = |row: Vec<String>| json!({ "name": row[0], "issued_until": row[1], "signer": row[2] });
            output::json(&rows.map(value).collect(), output)
        }
        Output::Table => {
            output::table(&["NAME", "ISSUED UP TO", "REVOKED BY"], &[], Vec::from_iter(rows))
        }
    }
}
