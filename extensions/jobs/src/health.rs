//! The errors that a queue is currently retrying, for the log and for `nebula doctor`.

use std::collections::BTreeMap;
use std::fmt::Display;

use nebula::extend::util::Mutex;

/// The last error of each activity, such as `claim jobs`, until the activity succeeds again.
#[derive(Default)]
pub(crate) struct Health(Mutex<BTreeMap<&'static str, String>>);

impl Health {
    /// Records the result of an activity, and logs when it starts or stops failing.
    pub(crate) fn record<T>(
        &self,
        queue: &str,
        activity: &'static str,
        result: &Result<T, impl Display>,
    ) {
        match result {
            Ok(_) => {
                if self.0.lock().remove(activity).is_some() {
                    tracing::info!(target: "nebula_jobs::runner", queue, activity, "recovered");
                }
            }
            Err(error) => {
                if self.0.lock().insert(activity, error.to_string()).is_none() {
                    tracing::warn!(
                        target: "nebula_jobs::runner",
                        queue,
                        %error,
                        "cannot {activity}; retrying"
                    );
                }
            }
        }
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.0
            .lock()
            .iter()
            .map(|(activity, error)| format!("cannot {activity}: {error}"))
            .collect()
    }
}
