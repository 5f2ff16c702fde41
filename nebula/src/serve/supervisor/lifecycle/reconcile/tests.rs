mod invariants;
mod table;

use std::time::Duration;

use super::*;
use crate::serve::supervisor::lifecycle::reconcile::MAX_JITTER_PERMILLE;

const SECOND: Duration = Duration::from_secs(1);

/// A state machine with a manual clock.
struct Harness {
    machine: LifecycleMachine,
    now: DualClockTime,
}

impl Harness {
    /// The start time is arbitrary.
    #[allow(clippy::disallowed_methods)]
    fn new() -> Self {
        let now = DualClockTime { monotonic: Instant::now(), wall: SystemTime::UNIX_EPOCH };
        Self { machine: LifecycleMachine::new(now.wall), now }
    }

    fn after(&mut self, time: Duration) {
        self.now =
            DualClockTime { monotonic: self.now.monotonic + time, wall: self.now.wall + time };
    }

    /// Applies an event without jitter.
    fn on(&mut self, event: LifecycleEvent) -> Vec<LifecycleAction> {
        self.machine.handle_event(event, self.now, MAX_JITTER_PERMILLE)
    }

    /// Returns the actions as a string.
    fn actions(&mut self, event: LifecycleEvent) -> String {
        let words: Vec<_> = self.on(event).iter().map(describe).collect();
        words.join(" ")
    }

    fn all(&mut self, events: &[&str]) -> String {
        let mut said = Vec::new();
        for name in events {
            said.push(self.actions(event(name)));
        }
        said.retain(|words| !words.is_empty());
        said.join(" ")
    }
}

fn describe(action: &LifecycleAction) -> String {
    match action {
        LifecycleAction::Transition(old, new) => format!("{}>{}", old.running, new.running),
        LifecycleAction::Publish(status) if status.draining => {
            format!("[{} draining]", status.admin)
        }
        LifecycleAction::Publish(status) => format!("[{}]", status.admin),
        LifecycleAction::Begin(work) => format!("{work:?}").to_lowercase(),
        LifecycleAction::Cancel => "cancel".into(),
        LifecycleAction::Advertise => "advertise".into(),
        LifecycleAction::Withdraw => "withdraw".into(),
        LifecycleAction::Finish => "finish".into(),
    }
}

fn event(name: &str) -> LifecycleEvent {
    let cause = || FailureCause::new("db", "gone");
    match name {
        "active" => LifecycleEvent::SetDesired(DesiredState::Active, name.into()),
        "paused" => LifecycleEvent::SetDesired(DesiredState::Paused, name.into()),
        "inactive" => LifecycleEvent::SetDesired(DesiredState::Inactive, name.into()),
        "drain" => LifecycleEvent::Drain,
        "ok" => LifecycleEvent::Started(Ok(())),
        "err" => LifecycleEvent::Started(Err(cause())),
        "stopped" => LifecycleEvent::Stopped,
        "drained" => LifecycleEvent::Drained,
        "child" => LifecycleEvent::ChildFailed(cause()),
        "ready" => LifecycleEvent::Ready(true),
        "unready" => LifecycleEvent::Ready(false),
        "due" => LifecycleEvent::RetryDue,
        "shutdown" => LifecycleEvent::Shutdown(name.into()),
        _ => panic!("unknown event `{name}`"),
    }
}

/// Creates a state machine and applies these events.
fn after(events: &[&str]) -> Harness {
    let mut harness = Harness::new();
    harness.all(events);
    harness
}
