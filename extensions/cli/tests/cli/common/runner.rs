//! A mock runner of background jobs that needs no database.

use std::sync::Mutex;

use nebula::{Node, Service};
use nebula_jobs::JobId;
use nebula_jobs::admin::{Change, Job, JobAdmin, JobCount, JobDetails, JobFilter};
use serde_json::{from_value, json};

/// A runner whose jobs have all failed. Any change to a job removes it.
struct Runner {
    ids: Mutex<Vec<JobId>>,
    error: &'static str,
}

/// Serves a queue with the job ids 1 to `last`, all of which have failed with this error.
pub(crate) async fn serve_queue(node: &Node, name: &str, last: JobId, error: &'static str) {
    let runner = Runner { ids: Mutex::new((1..=last).collect()), error };
    node.serve(Service::new(runner).name(format!("nebula.jobs.{name}"))).await.unwrap();
}

impl Runner {
    fn job(&self, id: JobId) -> Job {
        let job = json!({
            "id": id, "method": "Mail.send", "state": "failed", "priority": "normal", "attempts": 3,
            "max_attempts": 3, "added_ms": 0, "due_ms": 0, "error": self.error,
        });
        from_value(job).unwrap()
    }
}

impl JobAdmin for Runner {
    async fn counts(&self) -> Result<Vec<JobCount>, String> {
        let jobs = self.ids.lock().unwrap().len();
        let count =
            json!([{ "method": "Mail.send", "state": "failed", "jobs": jobs, "late_ms": 0 }]);
        Ok(from_value(count).unwrap())
    }

    async fn list(&self, filter: JobFilter) -> Result<Vec<Job>, String> {
        let ids = self.ids.lock().unwrap();
        let jobs = ids.iter().filter(|id| **id > filter.after).map(|id| self.job(*id));
        let jobs = jobs.filter(|job| filter.state.is_none_or(|state| state == job.state));
        Ok(jobs.take(filter.limit as usize).collect())
    }

    async fn show(&self, id: JobId) -> Result<Option<JobDetails>, String> {
        let details = json!({
            "job": self.job(id), "arguments": "{}", "headers": ["tenant"],
            "log": [{ "at_ms": 0, "attempt": 3, "runner": "web-7", "outcome": "failed", "error": self.error }],
        });
        Ok(self.ids.lock().unwrap().contains(&id).then(|| from_value(details).unwrap()))
    }

    async fn change(&self, _: Change, ids: Vec<JobId>) -> Result<Vec<JobId>, String> {
        Ok(self.ids.lock().unwrap().extract_if(.., |id| ids.contains(id)).collect())
    }
}
