//! The options of a queue that do not concern its database. `JobsBuilder` documents them.

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::Headers;

use super::limits::check_method;
use crate::error::JobsError;

const MAX_CONCURRENCY: usize = 4096;
const MIN_LEASE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) concurrency: usize,
    pub(crate) method_limits: BTreeMap<String, usize>,
    pub(crate) cluster_limits: BTreeMap<String, usize>,
    pub(crate) default_timeout: Duration,
    pub(crate) lease: Duration,
    pub(crate) initial_backoff: Duration,
    pub(crate) give_up_after: Duration,
    pub(crate) poll_interval: Duration,
    pub(crate) inherited_headers: Vec<String>,
    pub(crate) fairness_header: Option<String>,
    pub(crate) uniqueness_header: Option<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            concurrency: 256,
            method_limits: BTreeMap::new(),
            cluster_limits: BTreeMap::new(),
            default_timeout: Duration::from_secs(1800),
            lease: Duration::from_secs(15),
            initial_backoff: Duration::from_secs(1),
            give_up_after: Duration::from_secs(86_400),
            poll_interval: Duration::from_secs(1),
            inherited_headers: Vec::new(),
            fairness_header: None,
            uniqueness_header: None,
        }
    }
}

impl Settings {
    pub(crate) fn validate(&self) -> Result<(), JobsError> {
        let check = |is_valid: bool, message: &str| {
            if is_valid { Ok(()) } else { Err(JobsError::Invalid(message.to_owned())) }
        };

        check(
            (1..=MAX_CONCURRENCY).contains(&self.concurrency),
            "`concurrency` must be 1 to 4096",
        )?;
        let shortest = self.initial_backoff.min(self.poll_interval);
        check(shortest.as_millis() > 0, "`first_pause` and `poll_interval` must be at least 1 ms")?;
        check(self.lease >= MIN_LEASE, "`lease` must be at least 2 s")?;
        check(self.default_timeout.as_millis() > 0, "`default_timeout` must be at least 1 ms")?;

        for (method, limit) in self.method_limits.iter().chain(&self.cluster_limits) {
            check_method(method)?;
            check(*limit > 0, "the concurrency of a method must be at least 1; use `pause` for 0")?;
        }

        let tenant_headers = self.fairness_header.iter().chain(&self.uniqueness_header);
        for key in self.inherited_headers.iter().chain(tenant_headers) {
            let invalid = |error| JobsError::Invalid(format!("invalid header {key:?}: {error}"));
            Headers::new().insert(key, "").map_err(invalid)?;
        }
        Ok(())
    }
}
