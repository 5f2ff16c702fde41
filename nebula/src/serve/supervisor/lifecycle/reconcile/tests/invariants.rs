//! Tests the guarantees of the state machine with random events.

use ServiceState as R;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

/// The transitions that the module documentation lists.
const EDGES: [(ServiceState, &[ServiceState]); 7] = [
    (R::Stopped, &[R::Starting, R::Pausing]),
    (R::Starting, &[R::Running, R::Failed, R::Pausing, R::Stopping]),
    (R::Running, &[R::Pausing, R::Stopping, R::Failed]),
    (R::Pausing, &[R::Paused]),
    (R::Paused, &[R::Starting, R::Stopping, R::Failed]),
    (R::Stopping, &[R::Stopped]),
    (R::Failed, &[R::Starting, R::Stopping]),
];

/// A model of the driver and its service.
struct Model {
    harness: Harness,
    seen: Arc<ServiceStatus>,
    busy: Option<LifecycleWork>,
    up: bool,
    advertised: bool,
    ready: bool,
    starts: u32,
    stops: u32,
    finished: bool,
}

impl Model {
    fn new() -> Self {
        let harness = Harness::new();
        let seen = Arc::clone(harness.machine.status());
        Self {
            harness,
            seen,
            busy: None,
            up: false,
            advertised: false,
            ready: false,
            starts: 0,
            stops: 0,
            finished: false,
        }
    }

    fn on(&mut self, name: &str) {
        match (name, self.busy) {
            ("ok" | "err", Some(LifecycleWork::Start)) => {
                self.busy = None;
                self.up = name == "ok";
                self.starts += u32::from(self.up);
            }
            ("stopped", Some(LifecycleWork::Stop)) => {
                (self.busy, self.up) = (None, false);
                self.stops += 1;
            }
            ("drained", Some(LifecycleWork::Drain)) => self.busy = None,
            ("ready", _) if self.seen.running == ServiceState::Running => self.ready = true,
            ("unready", _) if self.seen.running == ServiceState::Running => self.ready = false,
            _ => {}
        }
        for action in self.harness.on(event(name)) {
            self.apply(action);
        }
        assert_eq!(self.harness.machine.status(), &self.seen);
        assert_eq!(self.harness.machine.is_idle(), self.busy.is_none());
        let offered = self.ready && self.seen.accepts_calls();
        assert_eq!(self.advertised, offered, "{}", self.seen);
    }

    fn apply(&mut self, action: LifecycleAction) {
        assert!(!self.finished, "{action:?} after `Finish`");
        match action {
            LifecycleAction::Transition(old, new) => {
                assert_eq!(old, self.seen);
                let edges = EDGES.iter().find(|(from, _)| *from == old.running).unwrap().1;
                assert!(edges.contains(&new.running), "{} to {}", old.running, new.running);
                assert!(!self.advertised);
                assert_eq!(new.error.is_some(), self.failed(&new));
                (self.seen, self.ready) = (new, false);
            }
            LifecycleAction::Publish(new) => {
                assert_eq!((new.running, new.since), (self.seen.running, self.seen.since));
                assert!(!self.advertised || !new.draining);
                self.seen = new;
            }
            LifecycleAction::Begin(work) => {
                assert_eq!(self.busy, None);
                // Calls are already rejected.
                assert!(!self.seen.accepts_calls());
                assert_eq!(self.up, work != LifecycleWork::Start, "{work:?}");
                self.busy = Some(work);
            }
            LifecycleAction::Cancel => {
                assert_eq!(self.busy.take(), Some(LifecycleWork::Drain))
            }
            LifecycleAction::Advertise => {
                assert!(!std::mem::replace(&mut self.advertised, true))
            }
            LifecycleAction::Withdraw => assert!(std::mem::replace(&mut self.advertised, false)),
            LifecycleAction::Finish => {
                assert!(!self.up && self.busy.is_none() && !self.advertised);
                assert_eq!(self.starts, self.stops);
                self.finished = true;
            }
        }
    }

    /// Returns whether a status must carry an error. The error persists from a failure until the
    /// service is running, paused or stopped.
    fn failed(&self, new: &ServiceStatus) -> bool {
        match new.running {
            ServiceState::Failed => true,
            ServiceState::Starting | ServiceState::Stopping | ServiceState::Pausing => {
                self.seen.error.is_some()
            }
            ServiceState::Running | ServiceState::Paused | ServiceState::Stopped => false,
        }
    }

    /// Completes all work successfully and advances the clock.
    fn settle(&mut self) {
        for _ in 0..8 {
            match self.busy {
                Some(LifecycleWork::Start) => self.on("ok"),
                Some(LifecycleWork::Stop) => self.on("stopped"),
                Some(LifecycleWork::Drain) => self.on("drained"),
                None => {
                    self.harness.after(120 * SECOND);
                    self.on("due");
                }
            }
        }
    }
}

fn any_event() -> impl Strategy<Value = &'static str> {
    prop_oneof![
        3 => select(&["active", "paused", "inactive"][..]),
        3 => select(&["ok", "err", "stopped", "drained"][..]),
        2 => select(&["drain", "child", "ready", "unready", "due"][..]),
    ]
}

proptest! {
    #[test]
    fn state_machine_keeps_its_invariants_for_any_events(
        events in prop::collection::vec((any_event(), 0_u64..90), 0..60),
        last in select(&["active", "paused", "inactive"][..]),
        end in 0_usize..60,
    ) {
        let mut model = Model::new();
        for (position, (name, seconds)) in events.iter().enumerate() {
            model.harness.after(Duration::from_secs(*seconds));
            model.on(name);
            // A shutdown may come at any time. Later events change nothing.
            if position == end {
                model.on("shutdown");
            }
        }
        if events.len() <= end {
            model.on(last);
            model.settle();
            let failed = model.seen.running == ServiceState::Failed;
            match last {
                "active" => {
                    prop_assert!(model.seen.accepts_calls() && model.up);
                    model.on("ready");
                    prop_assert!(model.advertised);
                }
                "paused" => prop_assert!(failed || model.seen.running == ServiceState::Paused),
                _ => prop_assert!(model.seen.running == ServiceState::Stopped && !model.up),
            }
            model.on("shutdown");
        }
        model.settle();
        prop_assert!(model.finished);
        prop_assert_eq!(model.seen.running, ServiceState::Stopped);
    }
}
