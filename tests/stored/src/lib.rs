//! What `write-samples` and the tests share: access to the samples, and the services and shared
//! objects whose data they hold.

mod samples;
pub mod shop;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{sleep, timeout};

pub use self::samples::{Samples, copy_private, read, sample, shop_releases};

pub const SECOND: Duration = Duration::from_secs(1);
pub const HOUR: Duration = Duration::from_secs(3600);
pub const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);
/// Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Polls the condition until it holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(SECOND / 50).await;
        }
    };
    timeout(PATIENCE, poll).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}

/// What handlers have done, as lines.
#[derive(Clone, Debug, Default)]
pub struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub fn add(&self, line: impl Into<String>) {
        self.0.lock().unwrap().push(line.into());
    }

    pub fn lines(&self) -> Vec<String> {
        self.0.lock().unwrap().clone()
    }

    pub fn sorted_lines(&self) -> Vec<String> {
        let mut lines = self.lines();
        lines.sort();
        lines
    }

    pub async fn wait_for(&self, line: &str) {
        until(line, async || self.lines().iter().any(|it| it == line)).await;
    }
}
