//! A service whose behaviour each test can set per node. It counts its calls and how they ended.

use std::sync::Arc;
use std::time::Duration;

use nebula::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::calls::failures::fixture::PATIENCE;

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[error("{0} will not")]
pub struct Refused(pub String);

#[service(global)]
pub trait Desk {
    #[api(idempotent)]
    async fn act(&self) -> Result<String, Refused>;
    #[api]
    async fn write(&self) -> Result<String, Refused>;
    #[api(stragglers = "finish")]
    async fn finish(&self) -> Result<String, Refused>;
    #[api(max_concurrent = 1, queue = 1)]
    async fn narrow(&self) -> Result<String, Refused>;
    /// Returns this number of bytes.
    #[api]
    async fn swap(&self, bytes: Vec<u8>, reply: usize) -> Vec<u8>;
    /// Returns the name and the id of the calling node, as strings.
    #[api]
    async fn asker(&self, cx: &Context) -> Option<(String, String)>;
    #[api]
    async fn left(&self, cx: &Context) -> Duration;
    /// Hangs, and spawns a task that waits for the cancellation.
    #[api]
    async fn guard(&self, cx: &Context);
    /// Like `guard`, but is dropped when its caller leaves.
    #[api(idempotent)]
    async fn watch(&self, cx: &Context);
}

/// The behaviour of a `TestHandler` in a call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Behavior {
    Answer,
    Refuse,
    Panic,
    /// Hangs until the behaviour changes.
    Wait,
}

/// Call counts, by the stage that each call reached.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Count {
    pub(crate) began: usize,
    pub(crate) ended: usize,
    /// Calls dropped before they completed.
    pub(crate) dropped: usize,
    /// Contexts that were cancelled.
    pub(crate) cancelled: usize,
}

#[derive(Clone)]
pub(crate) struct TestHandler(Arc<Inner>);

struct Inner {
    label: String,
    behavior: watch::Sender<Behavior>,
    count: watch::Sender<Count>,
}

impl TestHandler {
    pub(crate) fn new(label: &str, behavior: Behavior) -> Self {
        let (behavior, count) =
            (watch::Sender::new(behavior), watch::Sender::new(Count::default()));
        Self(Arc::new(Inner { label: label.into(), behavior, count }))
    }

    pub(crate) fn set_behavior(&self, behavior: Behavior) {
        self.0.behavior.send_replace(behavior);
    }

    pub(crate) fn count(&self) -> Count {
        *self.0.count.borrow()
    }

    /// Waits until the counts satisfy the condition.
    pub(crate) async fn until(&self, what: &str, holds: impl Fn(&Count) -> bool) {
        let mut count = self.0.count.subscribe();
        let met = timeout(PATIENCE, count.wait_for(|count| holds(count))).await.is_ok();
        assert!(met, "{} never {what}: {:?}", self.0.label, self.count());
    }

    async fn work(&self) -> Result<String, Refused> {
        let Inner { label, behavior, .. } = &*self.0;
        let mut call = Running::begin(self.0.clone());
        let mut changed = behavior.subscribe();
        let behavior = *changed.wait_for(|behavior| *behavior != Behavior::Wait).await.unwrap();
        call.ended = true;
        match behavior {
            Behavior::Refuse => Err(Refused(label.clone())),
            Behavior::Panic => panic!("{label} has a bad day"),
            Behavior::Answer | Behavior::Wait => Ok(label.clone()),
        }
    }
}

impl Desk for TestHandler {
    async fn act(&self) -> Result<String, Refused> {
        self.work().await
    }

    async fn write(&self) -> Result<String, Refused> {
        self.work().await
    }

    async fn finish(&self) -> Result<String, Refused> {
        self.work().await
    }

    async fn narrow(&self) -> Result<String, Refused> {
        self.work().await
    }

    async fn swap(&self, bytes: Vec<u8>, reply: usize) -> Vec<u8> {
        let _ = (self.work().await, bytes);
        vec![7; reply]
    }

    async fn asker(&self, cx: &Context) -> Option<(String, String)> {
        cx.caller().map(|caller| (caller.name.to_string(), caller.id.to_string()))
    }

    async fn left(&self, cx: &Context) -> Duration {
        cx.remaining()
    }

    async fn guard(&self, cx: &Context) {
        let (cx, handler) = (cx.clone(), self.clone());
        tokio::spawn(async move {
            cx.cancelled().await;
            handler.0.count.send_modify(|count| count.cancelled += 1);
        });
        let _ = self.work().await;
    }

    async fn watch(&self, cx: &Context) {
        self.guard(cx).await;
    }
}

/// A guard that counts a call as started and, on drop, as ended or dropped.
struct Running {
    handler: Arc<Inner>,
    ended: bool,
}

impl Running {
    fn begin(handler: Arc<Inner>) -> Self {
        handler.count.send_modify(|count| count.began += 1);
        Self { handler, ended: false }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.handler.count.send_modify(|count| {
            if self.ended {
                count.ended += 1;
            } else {
                count.dropped += 1;
            }
        });
    }
}
