//! A simple model of the state that a service should have after each operation.

use nebula::server::{DesiredState, ServiceState};

use crate::services::misuse::faulty_plugins::{Behavior, name};

/// An operation on a service.
#[derive(Clone, Debug)]
pub(crate) enum Op {
    /// Adds a plugin of this kind. Only kind 1 accepts a size, and the size may be invalid.
    Add(u8, Behavior, Option<Size>),
    Remove(&'static str),
    Replace(u8, Behavior),
    Restart(&'static str),
    Reconfigure(Patch),
    Reset,
    Pause,
    Activate,
    Deactivate,
    Drain,
    /// Sets whether plugin 4 is ready from now on.
    Ready(bool),
    Stop,
}

/// The configured size of plugin 1.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Size {
    Number(u32),
    Text,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Patch {
    Malformed,
    Values(Option<u32>, Option<Size>),
}

impl Patch {
    pub(crate) fn text(self) -> String {
        let size = |size| match size {
            Size::Number(size) => format!("plugins.p1.size = {size}\n"),
            Size::Text => "plugins.p1.size = \"much\"\n".to_owned(),
        };
        match self {
            Self::Malformed => "limit = ".to_owned(),
            Self::Values(limit, said) => {
                let limit = limit.map(|limit| format!("limit = {limit}\n"));
                limit.unwrap_or_default() + &said.map(size).unwrap_or_default()
            }
        }
    }
}

/// The result of an operation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum OpResult {
    Done,
    /// A plugin of this name existed.
    AlreadyExists,
    /// No plugin of this name exists.
    Unknown,
    /// The configuration is invalid.
    InvalidConfig,
    /// A plugin fails to start, or rejects its configuration.
    Rejected,
    /// The service has failed, or is still failed.
    Failed,
    /// The service no longer exists.
    Gone,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Item {
    kind: u8,
    behavior: Behavior,
    started: bool,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Model {
    /// The plugins in chain order.
    items: Vec<Item>,
    limit: Option<u32>,
    size: Option<Size>,
    /// The size that was supplied when plugin 1 was added.
    added: Option<Size>,
    pub(crate) admin: DesiredState,
    up: bool,
    pub(crate) failed: bool,
    draining: bool,
    ready: bool,
    pub(crate) gone: bool,
}

impl Model {
    pub(crate) fn running() -> Self {
        Self {
            items: Vec::new(),
            limit: None,
            size: None,
            added: None,
            admin: DesiredState::Active,
            up: true,
            failed: false,
            draining: false,
            ready: true,
            gone: false,
        }
    }

    pub(crate) fn plugins(&self) -> Vec<String> {
        self.items.iter().map(|item| name(item.kind).to_owned()).collect()
    }

    pub(crate) fn started(&self) -> Vec<String> {
        let mut names = if self.up { self.plugins() } else { Vec::new() };
        names.sort();
        names
    }

    pub(crate) fn children(&self) -> i32 {
        i32::from(self.up && self.has(0))
    }

    pub(crate) fn limit(&self) -> u32 {
        self.limit.unwrap_or(1)
    }

    pub(crate) fn size(&self) -> Option<u32> {
        self.has(1).then(|| self.wanted().unwrap_or_default())
    }

    pub(crate) fn state(&self) -> ServiceState {
        match self.admin {
            _ if self.failed => ServiceState::Failed,
            DesiredState::Active => ServiceState::Running,
            DesiredState::Paused => ServiceState::Paused,
            DesiredState::Inactive => ServiceState::Stopped,
        }
    }

    pub(crate) fn takes_calls(&self) -> bool {
        self.state() == ServiceState::Running && !self.draining && self.is_ready()
    }

    /// Returns whether the service polls the readiness of its plugins.
    pub(crate) fn is_asked(&self) -> bool {
        self.has(4)
    }

    fn is_ready(&self) -> bool {
        self.ready || !self.has(4)
    }

    fn has(&self, kind: u8) -> bool {
        self.items.iter().any(|item| item.kind == kind)
    }

    /// Returns the effective size, or `None` if the configured size is invalid.
    fn wanted(&self) -> Option<u32> {
        match self.size {
            None => Some(1),
            Some(Size::Number(size)) => Some(size),
            Some(Size::Text) => None,
        }
    }

    pub(crate) fn ask(&mut self, op: &Op) -> OpResult {
        if let Op::Ready(ready) = op {
            self.ready = *ready;
            return OpResult::Done;
        }
        if self.gone {
            return OpResult::Gone;
        }
        match op {
            Op::Add(kind, behavior, size) => self.add(*kind, *behavior, *size),
            Op::Remove(gone) => self.remove(gone),
            Op::Replace(kind, behavior) => self.replace(*kind, *behavior),
            Op::Restart(again) => self.restart(again),
            Op::Reconfigure(patch) => self.reconfigure(*patch),
            Op::Reset => self.configure(None, self.added),
            Op::Pause => {
                self.admin = DesiredState::Paused;
                if self.failed { OpResult::Failed } else { OpResult::Done }
            }
            Op::Activate => {
                self.draining = false;
                self.admin = DesiredState::Active;
                if self.up || self.attempt() { OpResult::Done } else { OpResult::Failed }
            }
            Op::Deactivate => {
                if self.admin != DesiredState::Inactive {
                    self.draining = false;
                }
                self.admin = DesiredState::Inactive;
                (self.up, self.failed) = (false, false);
                OpResult::Done
            }
            Op::Drain => {
                self.draining = true;
                OpResult::Done
            }
            Op::Stop => {
                (self.admin, self.up, self.failed, self.gone) =
                    (DesiredState::Inactive, false, false, true);
                OpResult::Done
            }
            Op::Ready(_) => OpResult::Done,
        }
    }

    /// Starts all plugins bottom-up, until one fails.
    pub(crate) fn attempt(&mut self) -> bool {
        let wanted = self.wanted();
        for at in (0..self.items.len()).rev() {
            let item = &mut self.items[at];
            if !starts(item, wanted) {
                (self.up, self.failed) = (false, true);
                return false;
            }
            item.started = true;
        }
        (self.up, self.failed) = (true, false);
        true
    }

    fn add(&mut self, kind: u8, behavior: Behavior, size: Option<Size>) -> OpResult {
        if self.items.iter().any(|item| name(item.kind) == name(kind)) {
            return OpResult::AlreadyExists;
        }
        let mut next = self.clone();
        next.items.push(Item { kind, behavior, started: false });
        if kind != 1 && size.is_some() {
            return OpResult::Unknown;
        }
        next.size = size.or(next.size);
        next.added = size.or(next.added);
        self.become_if(next)
    }

    fn position(&self, plugin: &str) -> Option<usize> {
        self.items.iter().position(|item| name(item.kind) == plugin)
    }

    fn remove(&mut self, gone: &str) -> OpResult {
        if self.position(gone).is_none() {
            return OpResult::Unknown;
        }
        let mut next = self.clone();
        next.items.retain(|item| name(item.kind) != gone);
        if gone == "p1" {
            (next.size, next.added) = (None, None);
        }
        self.become_if(next)
    }

    fn replace(&mut self, kind: u8, behavior: Behavior) -> OpResult {
        let Some(at) = self.position(name(kind)) else { return OpResult::Unknown };
        let mut next = self.clone();
        next.items[at] = Item { kind, behavior, started: false };
        self.become_if(next)
    }

    fn restart(&mut self, again: &str) -> OpResult {
        let Some(at) = self.position(again) else {
            return OpResult::Unknown;
        };
        if self.up && !starts(&self.items[at], self.wanted()) {
            (self.up, self.failed) = (false, true);
            return OpResult::Failed;
        }
        OpResult::Done
    }

    fn reconfigure(&mut self, patch: Patch) -> OpResult {
        match patch {
            Patch::Malformed => OpResult::InvalidConfig,
            Patch::Values(_, Some(_)) if !self.has(1) => OpResult::Unknown,
            Patch::Values(limit, size) => self.configure(limit.or(self.limit), size.or(self.size)),
        }
    }

    fn configure(&mut self, limit: Option<u32>, size: Option<Size>) -> OpResult {
        let before = self.clone();
        (self.limit, self.size) = (limit, size);
        let is_valid = self.limit() <= 100 && !(self.has(1) && self.wanted().is_none());
        let told = self.up && self.has(1) && self.wanted() != before.wanted();
        let fails = match self.wanted() {
            _ if !is_valid => true,
            Some(13) => told,
            Some(14 | 15) if told => self.restart("p1") == OpResult::Failed,
            _ => false,
        };
        if !fails {
            return OpResult::Done;
        }
        let was_stopped = is_valid && self.wanted() != Some(13);
        *self = before;
        // The change is rolled back, and the plugin restarts with the old size if it can.
        if was_stopped && self.restart("p1") == OpResult::Failed {
            return OpResult::Failed;
        }
        if is_valid { OpResult::Rejected } else { OpResult::InvalidConfig }
    }

    fn become_if(&mut self, mut next: Self) -> OpResult {
        let wanted = next.wanted();
        if next.has(1) && wanted.is_none() {
            return OpResult::InvalidConfig;
        }
        if next.up {
            for item in next.items.iter_mut().filter(|item| !item.started) {
                if !starts(item, wanted) {
                    return OpResult::Rejected;
                }
                item.started = true;
            }
        }
        *self = next;
        OpResult::Done
    }
}

fn starts(item: &Item, wanted: Option<u32>) -> bool {
    match item.behavior {
        Behavior::Fails | Behavior::Panics => false,
        Behavior::Once if item.started => false,
        Behavior::Normal | Behavior::Once => item.kind != 1 || wanted != Some(15),
    }
}
