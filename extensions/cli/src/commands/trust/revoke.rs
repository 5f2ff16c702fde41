//! The `revoke` command.
//!
//! The CLI finds the [holders](super::holders), signs the revocation, and then reads the
//! [outcome](super::outcome) from the reports of the remaining members.
//!
//! The CLI is a hidden node, which never sends members a revocation from its files. So a revocation
//! that reaches no member ends with the command.

use std::io::{self, IsTerminal as _};
use std::time::{Duration, SystemTime};

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::util::Utc;
use nebula::nodes::NodeInfo;
use nebula::trust::{Certificate, Role};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::holders::{Certificates, Holders, Scope};
use super::outcome::{Outcome, synced_status};
use crate::cli::RevokeCommand;
use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::output::confirm::confirm;
use crate::output::{self, Output, escaped, join_limited};
use crate::rows::remote_nodes;
use crate::survey::{ReportResponse, query};

/// How long the members have to agree with the CLI on the set of revocations.
const SYNC_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn revoke(node: &Node, command: &RevokeCommand, output: Output) -> CommandResult {
    let cli_certificate = node
        .trust()
        .certificate(&node.id())
        .ok_or_else(|| usage("revocations need a certificate; set `--certs`"))?;
    let Some(name) = &command.name else { return print_all(node, command, output).await };
    if cli_certificate.id.role != Role::Admin {
        return Err(not_run(format!(
            "the CLI's certificate `{}` has the role `{}`; set `--certs` to one with the role `admin`",
            cli_certificate.id.name, cli_certificate.id.role
        )));
    }

    // A revocation cannot be undone, so everything is checked before it is signed.
    let certificates = Certificates::collect(node, name).await;
    certificates.check_name(name)?;
    let cutoff =
        command.before.unwrap_or_else(|| certificates.latest_issue(name, SystemTime::now()));
    let scope = Scope { name, cutoff };
    if scope.is_key() {
        check_key(name, command)?;
    }
    let holders = certificates.holders(scope);
    check_survivors(scope, &cli_certificate, &holders)?;

    if command.before.is_some_and(|time| time > SystemTime::now()) {
        output::note("`--before` is in the future, so no renewal readmits this name until then");
    }
    let doubt = doubt_about_name(name, &certificates);
    if !command.yes {
        doubt.iter().for_each(|doubt| output::note(doubt));
        confirm_revocation(scope, &holders).await?;
    }

    let outcome = distribute(node, scope, &holders).await?;
    outcome.print(scope, &holders, output)?;
    outcome.check(name)?;

    // A doubtful name is not rejected up front, because the certificate of an offline node can have
    // it. But if no connected node had it either, the command has probably missed its target.
    match doubt {
        Some(doubt) if holders.describe().is_none() => return Err(CommandError::Partial(doubt)),
        Some(doubt) => output::note(&doubt),
        None => {}
    }
    Ok(())
}

/// Fails unless the CLI and at least one member stay in the cluster.
fn check_survivors(scope: Scope<'_>, cli: &Certificate, holders: &Holders) -> CommandResult {
    if scope.covers(cli) {
        let text = "this would revoke the CLI's own certificate; use another one, or `--before`";
        return Err(not_run(text));
    }
    if holders.remaining.is_empty() {
        return Err(not_run(format!(
            "cannot revoke `{}`: no member would remain to enforce that; first renew the members \
             that should stay, and then revoke the old key, or use `--before`",
            scope.name
        )));
    }
    Ok(())
}

/// Why the operator may mean other certificates than those with exactly this name.
fn doubt_about_name(name: &str, certificates: &Certificates) -> Option<String> {
    if name.starts_with(['@', '&', '#']) || name.contains('*') {
        return Some(format!(
            "`{name}` counts as a literal name, not as a pattern or selector; revoke the exact \
             name in each certificate"
        ));
    }
    certificates.describe_spared(name)
}

/// Signs the revocation, and waits until the remaining members have it.
async fn distribute(
    node: &Node,
    scope: Scope<'_>,
    holders: &Holders,
) -> Result<Outcome, CommandError> {
    let Scope { name, cutoff } = scope;
    node.trust().revoke(name, cutoff).map_err(not_run)?;
    let responses = wait_for_members(node, holders.remaining.clone()).await;
    let outcome = Outcome::new(&node.trust().status(), &responses);

    if outcome.is_confirmed() {
        for holder in &holders.members {
            // The node is not expected back, so `doctor` need not report it as lost.
            node.cluster().forget(holder).await;
        }
    }

    // The cutoff has a resolution of one second. Wait until that second is over, or a certificate
    // that is issued right after this command would be revoked too.
    let rest_of_second = (cutoff + Duration::from_secs(1)).duration_since(SystemTime::now());
    sleep(rest_of_second.unwrap_or_default().min(Duration::from_secs(1))).await;
    Ok(outcome)
}

/// Validates the revocation of a key. A mistyped fingerprint would otherwise be revoked as a name,
/// which no certificate has.
fn check_key(key: &str, command: &RevokeCommand) -> CommandResult {
    let digits = key.trim_start_matches("sha256:");
    if digits.len() != 64 || !digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    {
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
        return Err(usage(format!("{effect}; add `--yes` to confirm")));
    }
    confirm(&escaped(&format!("{effect}. Continue?")), "nothing was revoked").await
}

/// Queries the members until they have stored the CLI's revocations, and the CLI has theirs. Each
/// query opens a connection, over which the two sets are merged.
async fn wait_for_members(node: &Node, members: Vec<NodeInfo>) -> Vec<ReportResponse> {
    let deadline = Instant::now() + SYNC_TIMEOUT;
    let mut responses = query(node, members.clone()).await;
    loop {
        let cli = node.trust().status();
        let is_pending = |response: &mut ReportResponse| {
            !synced_status(&cli, response).is_some_and(|status| status.has_stored_revocations)
        };
        if Instant::now() >= deadline || !responses.iter_mut().any(is_pending) {
            responses.sort_by(|a, b| a.name.cmp(&b.name));
            return responses;
        }

        let pending =
            Vec::from_iter(responses.extract_if(.., is_pending).map(|response| response.id));
        sleep(POLL_INTERVAL).await;
        let to_retry = members.iter().filter(|member| pending.contains(&member.id()));
        responses.extend(query(node, to_retry.cloned().collect()).await);
    }
}

/// Lists or exports the cluster's revocations, after fetching them from the members.
async fn print_all(node: &Node, command: &RevokeCommand, output: Output) -> CommandResult {
    let responses = wait_for_members(node, remote_nodes(node)).await;
    let cli = node.trust().status();
    if responses.iter().all(|response| synced_status(&cli, response).is_none()) {
        let text = "cannot fetch the revocations from any member; check that the CLI's `ca.crt` \
            has all their CAs, and see `nebula doctor`";
        return Err(not_run(text));
    }

    let lost = node.trust().private_revocations().into_iter();
    let lost = Vec::from_iter(lost.map(|revocation| format!("`{}`", revocation.name)));
    if !lost.is_empty() {
        output::note(&format!(
            "warning: the members lack the CLI's revocations of {}; see `nebula doctor`",
            join_limited(&lost, 8)
        ));
    }

    if command.export {
        let exported = node.trust().export_revocations();
        // A node takes an empty file for a failed export, so the file gets a comment.
        if exported.is_empty() {
            return output::line("# Nothing is revoked.");
        }
        return exported.lines().try_for_each(output::line);
    }

    let revocations = node.trust().revocations().into_iter();
    let rows = revocations
        .map(|entry| vec![entry.name, Utc(entry.issued_until).to_string(), entry.signer]);
    match output {
        Output::Json => {
            let value = |row: Vec<String>| json!({ "name": row[0], "issued_until": row[1], "signer": row[2] });
            output::json(&rows.map(value).collect())
        }
        Output::Table => {
            // A key is copied from here, so it stays whole even in a narrow terminal.
            let headings = ["NAME", "ISSUED UP TO", "REVOKED BY"];
            output::line(&output::render_table(&headings, &[], rows, usize::MAX).join("\n"))
        }
    }
}
