//! What the remaining members have made of a revocation, according to their reports.

use nebula::extend::util::Utc;
use nebula::trust::TrustStatus;
use serde_json::json;

use super::holders::{Holders, Scope};
use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, escaped, join_limited, note, pluralize};
use crate::survey::ReportResponse;

/// The names of the members, by their state.
#[derive(Default)]
pub(super) struct Outcome {
    /// They have the revocation.
    confirmed: Vec<String>,
    /// They lack the revocation, or have not responded.
    unconfirmed: Vec<String>,
    /// They have it only in memory.
    not_stored: Vec<String>,
    /// They have it, but admit the holder by the cluster secret.
    accept_cookie: Vec<String>,
}

/// The status of a member, if it has the same revocations as the CLI.
pub(super) fn synced_status<'r>(
    cli: &TrustStatus,
    response: &'r ReportResponse,
) -> Option<&'r TrustStatus> {
    let status = response.report.as_ref().ok()?.trust.as_ref()?;
    // A member without a certificate takes no revocations, although its hash may be equal.
    let is_synced = status.certificate.is_some() && status.revocations_hash == cli.revocations_hash;
    is_synced.then_some(status)
}

impl Outcome {
    pub(super) fn new(cli: &TrustStatus, responses: &[ReportResponse]) -> Self {
        let mut outcome = Self::default();
        for response in responses {
            let member = &response.name;
            let Some(status) = synced_status(cli, response) else {
                outcome.unconfirmed.push(member.clone());
                continue;
            };

            outcome.confirmed.push(member.clone());
            if !status.has_stored_revocations {
                outcome.not_stored.push(member.clone());
            }
            if status.cookie.is_some() {
                outcome.accept_cookie.push(member.clone());
            }
        }
        outcome
    }

    /// Whether any member has the revocation, which then outlasts the command.
    pub(super) fn is_confirmed(&self) -> bool {
        !self.confirmed.is_empty()
    }

    pub(super) fn print(
        &self,
        scope: Scope<'_>,
        holders: &Holders,
        output: Output,
    ) -> CommandResult {
        let Self { confirmed, unconfirmed, not_stored, accept_cookie } = self;
        let Scope { name, cutoff } = scope;

        if output == Output::Json {
            let hidden = Vec::from_iter(holders.hidden.iter().map(ToString::to_string));
            let value = json!({
                "name": name, "issued_until": Utc(cutoff).to_string(), "disconnected": holders.members,
                "disconnected_hidden": hidden, "confirmed": confirmed, "not_stored": not_stored,
                "unconfirmed": unconfirmed,
            });
            output::json(&value)?;
        } else if self.is_confirmed() {
            let count = pluralize(confirmed.len(), "node");
            let list = join_limited(confirmed, 20);
            output::line(&escaped(&format!("`{name}` is revoked on {count}: {list}")))?;
        }

        match holders.describe() {
            _ if !self.is_confirmed() => {}
            Some(holders) => note(&format!("disconnected {holders}")),
            None => note(
                "no connected node had such a certificate; unless it is offline, check the name",
            ),
        }
        for (members, warning) in [
            (&holders.unreported, "did not report their leaves, so those are not counted"),
            (not_stored, "cannot store the revocation; distribute the output of `--export`"),
            (accept_cookie, "still accept the cluster secret, with which the holder can return"),
        ] {
            if !members.is_empty() {
                note(&format!("{} {warning}", join_limited(members, 8)));
            }
        }
        Ok(())
    }

    /// Fails unless all members enforce the revocation of this name.
    pub(super) fn check(&self, name: &str) -> CommandResult {
        if !self.is_confirmed() {
            let text = "no member has confirmed the revocation, and the CLI has not kept it; see \
                `nebula doctor` and `nebula revoke --list`, and repeat the command";
            return Err(CommandError::MayHaveRun(text.to_owned()));
        }
        if !self.unconfirmed.is_empty() {
            return Err(CommandError::Partial(format!(
                "not confirmed by {}; such a node admits `{name}` until it connects to a node that \
                 has confirmed",
                join_limited(&self.unconfirmed, 20)
            )));
        }
        Ok(())
    }
}
