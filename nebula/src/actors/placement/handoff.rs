//! Hands a key over from its former node: both sides of [`Message::Release`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula_util::backoff::Backoff;
use nebula_util::discard::Discard as _;
use tokio::time::{sleep, timeout};

use super::exchange::{Message, REQUEST_TIMEOUT};
use crate::actors::logic::placement::{Admission, Release};
use crate::actors::logic::table::TICK;
use crate::actors::registry::{Actors, not_hosted_here};
use crate::lease::logic::view::{HolderId, Version};
use crate::lease::tenure::Tenure;
use crate::locks::FencingToken;
use crate::serve::plugin::Refusal;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));

/// The right to activate an actor.
pub(in crate::actors) struct Grant {
    /// `None` if the service is not global, and so needs no lease.
    pub(in crate::actors) tenure: Option<Arc<Tenure>>,
    pub(in crate::actors) token: FencingToken,
}

impl<T: Send + 'static> Actors<T> {
    /// Waits until the actor of this entry may be activated. Fails if the node does not own its key.
    pub(in crate::actors) async fn acquire(&self, id: u32, key: &str) -> Result<Grant, Refusal> {
        let mut released_in = None;
        loop {
            let changed = self.table_changed.notified();
            let (admission, tenure) =
                self.with_table(|table| (table.admit(id, released_in), self.tenure.load_full()));

            match admission {
                Admission::Granted(token) => {
                    return Ok(Grant { tenure, token: FencingToken::new(token) });
                }
                Admission::Ask(version, holders) => {
                    let requests =
                        holders.into_iter().map(|to| self.ask_to_release(key, version, to));
                    // A holder that never answers is dropped from a later view.
                    tokio::select! {
                        biased;
                        _ = join_all(requests) => released_in = Some(version),
                        () = changed => {}
                    }
                }
                Admission::Wait => timeout(TICK, changed).await.discard("the loop checks again"),
                Admission::Rejected => return Err(not_hosted_here()),
            }
        }
    }

    /// Returns only once the holder has released the key. No error proves that it has.
    async fn ask_to_release(&self, key: &str, version: Version, to: HolderId) {
        let mut backoff = BACKOFF;
        loop {
            if let Some(host) = self.host_context()
                && host.send(to.node, Message::Release { key, version, to }).await == Ok(true)
            {
                return;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Deactivates the key's actor. Returns whether it is gone before the request would time out.
    pub(super) async fn release(&self, key: &str, version: Version, to: HolderId) -> bool {
        let release = async {
            loop {
                let changed = self.table_changed.notified();
                match self.with_table(|table| table.release(key, version, to)) {
                    Release::Free => return true,
                    Release::Busy(mut released) => released.changed().await.discard("it closes"),
                    Release::Behind => changed.await,
                    Release::Refused => return false,
                }
            }
        };
        timeout(REQUEST_TIMEOUT / 2, release).await.unwrap_or(false)
    }
}
