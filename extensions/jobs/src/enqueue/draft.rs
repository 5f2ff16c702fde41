//! Validates and encodes what one-off and recurring jobs have in common.

use std::time::{Duration, SystemTime};

use nebula::call::{KEY_HEADER, StoreError, StoredCall};
use nebula::codec::{self, Format};
use nebula::extend::jobs::with_size_limit;

use crate::error::JobsError;
use crate::policy::flow::Flow;
use crate::policy::limits::{check_name, since_epoch};
use crate::policy::priority::Priority;
use crate::policy::settings::Settings;
use crate::store::types::NewJob;

const DEFAULT_ATTEMPTS: u32 = 20;
/// Upper bound for a job's attempt limit. Larger values are clamped.
const MAX_ATTEMPTS: u32 = 1_000_000;
/// Maximum size of an encoded call, in bytes.
const MAX_CALL_BYTES: usize = 1 << 20;

/// The fields shared by one-off and recurring jobs.
#[derive(Debug)]
pub(crate) struct JobDraft {
    /// The call, or why it is invalid.
    pub(super) call: Result<StoredCall, String>,
    pub(super) priority: Priority,
    pub(super) attempts: u32,
    pub(super) at: Option<SystemTime>,
    pub(super) fairness_key: Option<String>,
    pub(super) unique_key: Option<String>,
}

impl JobDraft {
    pub(crate) fn new(call: impl TryInto<StoredCall, Error = StoreError>) -> Self {
        let call = match with_size_limit(MAX_CALL_BYTES, || call.try_into()) {
            Ok(call) => call.map_err(|error| error.to_string()),
            Err(length) => Err(too_large(length)),
        };
        Self {
            call,
            priority: Priority::default(),
            attempts: DEFAULT_ATTEMPTS,
            at: None,
            fairness_key: None,
            unique_key: None,
        }
    }

    pub(crate) fn encode(self, settings: &Settings) -> Result<NewJob, JobsError> {
        let mut call =
            self.call.map_err(JobsError::Invalid)?.with_default_timeout(settings.default_timeout);
        for header in &settings.inherited_headers {
            call = call.with_inherited_header(header)?;
        }

        let from_header =
            || Some(call.header(settings.fairness_header.as_ref()?).unwrap_or_default());
        let fairness_key = self.fairness_key.as_deref().or_else(from_header);
        let flow = Flow::new(call.service(), call.header(KEY_HEADER), fairness_key);
        let tenant = settings.uniqueness_header.as_ref().and_then(|key| call.header(key));
        let unique_key = self.unique_key.map(|key| scope_to_tenant(key, tenant)).transpose()?;

        let encoded = codec::encode_checked(&call, Format::Cbor);
        let encoded = encoded.map_err(|error| JobsError::Invalid(error.to_string()))?;
        if encoded.len() > MAX_CALL_BYTES {
            return Err(JobsError::Invalid(too_large(encoded.len())));
        }
        if call.timeout().is_zero() || self.attempts == 0 {
            return Err(JobsError::Invalid(
                "job timeout and attempts must be greater than zero".into(),
            ));
        }

        Ok(NewJob {
            method: format!("{}.{}", call.service(), call.method()),
            call: encoded.into(),
            timeout: call.timeout(),
            priority: self.priority,
            max_attempts: self.attempts.min(MAX_ATTEMPTS),
            ordering_key: None,
            unique_key,
            unique_for: Duration::ZERO,
            is_debounced: false,
            flow,
            at: self.at.map(|at| SystemTime::UNIX_EPOCH + since_epoch(at)),
            after: Duration::ZERO,
        })
    }
}

fn too_large(length: usize) -> String {
    format!(
        "job too large: the call is {length} bytes, but the limit is {MAX_CALL_BYTES}; store the \
         data elsewhere"
    )
}

fn scope_to_tenant(key: String, tenant: Option<&str>) -> Result<String, JobsError> {
    let Some(tenant) = tenant else { return Ok(key) };
    check_name("the header of `unique_by_header`", tenant)?;
    Ok(format!("\x1ftenant {} {tenant} {key}", tenant.len()))
}
