//! Reports or rejects values that lose a field because it has another name in the sender's type.

use std::collections::BTreeMap;
use std::sync::Arc;

use macula::{IncidentKind, Mesh};
use nebula_codec::dropped_fields::{DroppedField, strict_if, watch};
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;

use super::codec::CallCodec;
use crate::contract::info::MethodInfo;

/// The maximum number of fields that a node reports, since peers choose their names.
const MAX_FIELDS: usize = 1024;

/// The fields that a node has dropped, by method or event and name. The value describes the latest
/// drop, until that is recorded as an incident.
#[derive(Debug, Default)]
pub(crate) struct DroppedFieldLog(Mutex<BTreeMap<(String, String), Option<String>>>);

impl DroppedFieldLog {
    /// Runs `decode`, which must not panic. A dropped field is logged once, and is an error if
    /// `denies_dropped_fields`.
    pub(crate) fn check<T>(
        &self,
        subject: &[&str],
        denies_dropped_fields: bool,
        decode: impl FnOnce() -> Result<T, String>,
    ) -> Result<T, String> {
        match watch(decode) {
            (Ok(value), Some(field)) => {
                let reason =
                    if denies_dropped_fields { rejection(&field) } else { field.to_string() };
                self.add((subject.join("."), field.dropped), &reason);
                if denies_dropped_fields { Err(reason) } else { Ok(value) }
            }
            (decoded, _) => decoded,
        }
    }

    /// Like [`check`](Self::check), for a value of a call.
    #[inline]
    pub(crate) fn check_call<T>(
        log: Option<&Arc<Self>>,
        method: Option<&MethodInfo>,
        codec: CallCodec,
        decode: impl FnOnce() -> Result<T, String>,
    ) -> Result<T, String> {
        match (codec, log, method) {
            (CallCodec::Cbor, Some(log), Some(method)) => {
                let subject = [method.service_name(), method.method_name()];
                let decode = || strict_if(method.is_flatten_strict, decode);
                log.check(&subject, method.denies_dropped_fields(), decode)
            }
            _ => decode(),
        }
    }

    #[cold]
    fn add(&self, key: (String, String), reason: &str) {
        let mut fields = self.0.lock();
        let has_capacity = fields.len() < MAX_FIELDS || fields.contains_key(&key);
        let is_new = has_capacity && fields.insert(key.clone(), Some(reason.to_owned())).is_none();
        drop(fields);
        if is_new {
            tracing::warn!(
                target: "nebula::service::values",
                subject = %Safe(&key.0),
                %reason,
                "cannot read the value of a field; if the field was renamed, add `#[serde(alias)]`"
            );
        }
    }

    /// Records an incident for each field that was dropped since the last call.
    pub(crate) fn record_incidents(&self, mesh: &Mesh) {
        for ((subject, _), pending) in &mut *self.0.lock() {
            if let Some(reason) = pending.take() {
                mesh.note_incident(IncidentKind::DroppedField, subject, &reason);
            }
        }
    }
}

/// The error of a contract with `deny_dropped_fields`. The CLI recognises it by its wording.
pub(crate) fn rejection(field: &DroppedField) -> String {
    format!(
        "{field}, which `deny_dropped_fields` rejects; if the field was renamed, add `#[serde(alias)]`"
    )
}
