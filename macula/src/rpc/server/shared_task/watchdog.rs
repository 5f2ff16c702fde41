//! Keeps the supervisors of shared tasks running while a handler blocks.
//!
//! Tokio's timers stop if the only active worker blocks, because the others stay parked. A wake from
//! outside the runtime unparks one, which then takes over the timers.
//!
//! Limits: one thread per process, which exits when no shared task runs.

use std::sync::{Arc, LazyLock, Weak};
use std::task::Waker;
use std::{io, thread};

use super::TICK;
use crate::sync::Mutex;

/// The thread runs while this is not empty.
static SUPERVISORS: LazyLock<Mutex<Vec<Weak<Waker>>>> = LazyLock::new(Mutex::default);

/// Wakes a task periodically until `waker` is dropped. Fails if the thread cannot be spawned.
pub(super) fn watch(waker: &Arc<Waker>) -> io::Result<()> {
    let mut supervisors = SUPERVISORS.lock();
    if supervisors.is_empty() {
        thread::Builder::new().name("macula-watchdog".into()).spawn(run)?;
    }
    supervisors.push(Arc::downgrade(waker));
    Ok(())
}

fn run() {
    loop {
        thread::sleep(2 * TICK);
        let mut supervisors = SUPERVISORS.lock();
        supervisors.retain(|waker| waker.strong_count() > 0);
        if supervisors.is_empty() {
            return;
        }
        let wakers = Vec::from_iter(supervisors.iter().filter_map(Weak::upgrade));
        drop(supervisors);
        wakers.iter().for_each(|waker| waker.wake_by_ref());
    }
}
