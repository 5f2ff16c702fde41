//! The audit log: denials and administrative calls, under the target `macula::audit`.
//!
//! Every administrative call is logged. A repeated denial is logged once a minute, with a count.

use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use tokio::time::Instant;
use tracing::field::{DisplayValue, display};

use super::{Denial, Permission, Principal};
use crate::incidents::{IncidentKind, IncidentLog, Occurrence};
use crate::trust::SpiffeId;
use crate::util::log_throttle::{LogSubject, LogTopic, PeerLogThrottle};

#[derive(Debug, Default)]
pub(crate) struct AuditLog {
    throttle: PeerLogThrottle,
    /// The recent denials by the policy, for `nebula doctor`.
    pub(crate) incidents: Mutex<IncidentLog>,
}

impl AuditLog {
    /// Records what the policy denies, or would deny.
    pub(crate) fn record(&self, denial: &Denial) {
        let Denial { principal, action, reason, is_enforced } = denial;
        let kind = if *is_enforced { IncidentKind::Denied } else { IncidentKind::WouldDeny };
        let subject = subject(principal, action);
        self.incidents.lock().record(Occurrence::new(kind, &subject, reason), 1, Instant::now());
        self.log(denial);
    }

    /// Logs a call that is denied by something other than the policy.
    pub(crate) fn log_denied_call(&self, principal: Principal, call: Permission<'_>, reason: &str) {
        let action = call.to_string();
        self.log(&Denial { principal, action, reason: reason.to_owned(), is_enforced: true });
    }

    fn log(&self, Denial { principal, action, reason, is_enforced }: &Denial) {
        let parts: [&[u8]; _] =
            [principal.node.as_bytes(), action.as_bytes(), &[u8::from(*is_enforced)]];
        let subject = LogSubject::Action(parts.into_iter().fold(FNV_OFFSET, fnv1a));
        let Some(left_out) = self.throttle.may_log(LogTopic::Denied, subject, Instant::now())
        else {
            return;
        };
        let identity = identity(principal);
        let node = principal.node;
        if *is_enforced {
            tracing::warn!(target: "macula::audit", identity, %node, action, reason, left_out, "denied");
        } else {
            tracing::warn!(target: "macula::audit", identity, %node, action, reason, left_out, "would be denied");
        }
    }
}

pub(crate) fn log_admin_call(principal: &Principal, service: &str, method: &str) {
    tracing::info!(
        target: "macula::audit",
        identity = identity(principal),
        node = %principal.node,
        service = %Safe(service),
        method = %Safe(method),
        "administrative call"
    );
}

/// The subject of the incident for a denial.
pub(crate) fn subject(principal: &Principal, action: impl std::fmt::Display) -> String {
    format!("{principal} may not {action}")
}

fn identity(principal: &Principal) -> Option<DisplayValue<&SpiffeId>> {
    principal.certificate.as_ref().map(|certificate| display(&certificate.id))
}
