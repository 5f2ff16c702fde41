//! Cancellation stops an idempotent call at any stage: in the queue, in a plugin or in the method.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::SeqCst};
use std::time::Duration;

use nebula::plugin::{Around, Ended, Finished, Hooks, Plugin, Refusal};
use nebula::prelude::*;
use nebula::server::{ExtendError, ReplyHeaderError};
use nebula::{Node, Service};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::services::fixture::{Notes, Site, until};

const SECOND: Duration = Duration::from_secs(1);

/// Where calls hang: nowhere, in a plugin before the method, in the method, or in the plugin after
/// the method.
const NOWHERE: u8 = 0;
const ABOVE: u8 = 1;
const BODY: u8 = 2;
const BELOW: u8 = 3;

#[service(global)]
trait Errands {
    #[api(idempotent, max_concurrent = 1, queue = 1)]
    async fn run(&self, cx: &Context);
}

#[derive(Clone)]
struct HangPoint(Arc<AtomicU8>, Notes);

impl HangPoint {
    async fn hang_at(&self, place: u8) {
        if self.0.load(SeqCst) == place {
            std::future::pending().await
        }
    }

    /// Returns a guard that records its name when it is dropped.
    fn part(&self, name: &'static str) -> NoteOnDrop {
        NoteOnDrop(name, self.1.clone())
    }
}

struct NoteOnDrop(&'static str, Notes);

impl Drop for NoteOnDrop {
    fn drop(&mut self) {
        self.1.note(self.0);
    }
}

impl Errands for HangPoint {
    async fn run(&self, cx: &Context) {
        let _part = self.part("the method");
        if self.0.load(SeqCst) == BODY {
            let (task, cx) = (self.part("a task"), cx.clone());
            tokio::spawn(async move {
                cx.cancelled().await;
                drop(task);
            });
        }
        self.hang_at(BODY).await;
    }
}

impl Plugin for HangPoint {
    const HOOKS: Hooks = Hooks::AROUND.and(Hooks::AFTER);

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let _part = self.part("the plugin");
        self.hang_at(ABOVE).await;
        call.next().await?;
        self.hang_at(BELOW).await;
        Ok(())
    }

    fn after(&self, call: &mut Finished<'_>) {
        let cx = call.context();
        let over = cx.reply_header("rows", "1") == Err(ReplyHeaderError::Over)
            && cx.extend(SECOND) == Err(ExtendError::Over);
        self.1.note(match call.ended() {
            Ended::Cancelled if over => "cancelled",
            _ => "ended otherwise",
        });
    }
}

/// Makes a local or remote call, with a typed client or by name.
fn call(node: &Node, by_name: bool, timeout: Duration) -> JoinHandle<bool> {
    let node = node.clone();
    tokio::spawn(async move {
        if by_name {
            node.call_raw("Errands", "run", json!([])).timeout(timeout).await.is_ok()
        } else {
            ErrandsClient::new(&node).run().timeout(timeout).await.is_ok()
        }
    })
}

/// An expired deadline and a dropped call both cancel the call in the queue, the plugin or the
/// method. The `after` hook then sees a cancelled call, and can neither extend its deadline nor set
/// reply headers.
#[tokio::test(start_paused = true)]
async fn cancellation_ends_a_call_in_the_queue_in_plugins_and_in_the_method() {
    let mut site = Site::new();
    let (server, caller) = (site.node("server").await, site.node("caller").await);
    let (place, notes) = (Arc::new(AtomicU8::new(NOWHERE)), Notes::default());
    let way = HangPoint(place.clone(), notes.clone());
    server.serve(Service::new::<ErrandsClient>(way.clone()).plugin(way)).await.unwrap();
    let far = ErrandsClient::new(&caller);
    until("the service is discovered", || !far.run().available_nodes().is_empty()).await;
    let noted = || {
        let mut noted = notes.take();
        noted.sort();
        noted
    };
    for (node, by_name) in [(&server, false), (&caller, false), (&server, true), (&caller, true)] {
        for (stays, parts) in [
            (ABOVE, &["cancelled", "the plugin"][..]),
            (BODY, &["a task", "cancelled", "the method", "the plugin"]),
            (BELOW, &["cancelled", "the method", "the plugin"]),
        ] {
            let which = format!("{} {by_name} {stays}", node.name());
            place.store(stays, SeqCst);
            // The call ends at its deadline.
            assert!(!call(node, by_name, SECOND).await.unwrap(), "{which}");
            sleep(SECOND).await;
            assert_eq!(noted(), parts, "{which}");
            // Drop two calls: first the queued call, which never started, and then the running
            // call.
            let first = call(node, by_name, 60 * SECOND);
            sleep(SECOND).await;
            let waits = call(node, by_name, 60 * SECOND);
            for given_up in [waits, first] {
                sleep(SECOND).await;
                given_up.abort();
            }
            sleep(SECOND).await;
            assert_eq!(noted(), parts, "{which}");
            // The call's slot has been released.
            place.store(NOWHERE, SeqCst);
            assert!(call(node, by_name, SECOND).await.unwrap(), "{which}");
            assert_eq!(noted(), ["ended otherwise", "the method", "the plugin"], "{which}");
        }
    }
}
