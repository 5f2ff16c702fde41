//! Sends a leaf's heartbeats and changed offers, and notices a hub that stops answering.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Attachment;
use crate::fleet::notify;
use crate::wire::FleetMessage;

/// The interval of the checks while the connection is in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Keeps the mappings of most NATs alive.
const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(20);
/// How long a hub may take to answer a heartbeat, on top of four round trips.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

impl Attachment {
    pub(crate) async fn keep_alive(self: Arc<Self>) {
        let mut sent_at = Instant::now();
        let mut unresponsive_since = None;
        let mut due: Option<Instant> = None;
        let mut is_idle = false;
        loop {
            let tick = if is_idle {
                self.local.next_idle_tick()
            } else {
                self.local.tasks.next_tick(CHECK_INTERVAL)
            };
            let wake_at = due.map_or(tick, |due| due.min(tick));
            let has_changed = tokio::select! {
                () = self.publisher.leaf_changed.notified() => true,
                () = sleep_until(wake_at) => false,
                () = self.supervisor.hub_in_use.notified(), if is_idle => {
                    is_idle = false;
                    continue;
                }
            };
            due = None;
            let attached = {
                let state = self.state.borrow();
                state.channel.clone().zip(state.confirmed)
            };
            let Some((channel, (confirmed_at, _, idle_timeout))) = attached else { continue };
            if has_changed {
                notify(&channel, FleetMessage::Offer(self.offer().encode()));
            }
            self.supervisor.check_attached(&channel);

            let now = Instant::now();
            let interval = (idle_timeout.min(self.local.limits.idle_timeout) * 2 / 3)
                .min(MAX_HEARTBEAT_INTERVAL);
            let next_heartbeat = if confirmed_at < sent_at {
                sent_at + interval
            } else {
                self.arrivals.lock().next_heartbeat(sent_at, interval)
            };
            if next_heartbeat <= now {
                notify(&channel, FleetMessage::Heartbeat { clock: self.clock() });
                sent_at = now;
            }
            // An overloaded device reads its socket as late as it runs its timers.
            let lag = now.saturating_duration_since(wake_at);
            let max_wait = HEARTBEAT_TIMEOUT + 4 * (channel.link.last_round_trip() + lag);
            let is_pending = confirmed_at < sent_at;
            due = Some(if is_pending { sent_at + max_wait } else { next_heartbeat })
                .filter(|due| *due > now);
            is_idle = !is_pending && !channel.needs_ticks();

            let is_overdue =
                is_pending && (now - sent_at).min(channel.link.time_since_received()) >= max_wait;
            // A later check must agree, so that a short stall of the hub starts no reconnect storm.
            unresponsive_since =
                channel.is_unresponsive().then(|| unresponsive_since.unwrap_or(now));
            let is_unresponsive = is_overdue
                || unresponsive_since.is_some_and(|since| now - since > CHECK_INTERVAL / 2);
            self.change_if_current(&channel, |state| {
                std::mem::replace(&mut state.is_unresponsive, is_unresponsive) != is_unresponsive
            });
        }
    }
}
