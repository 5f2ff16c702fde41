//! Contains the panics of application code that runs on invented values.
//!
//! nebula learns the structure of a type by deserializing samples. A type may panic on a sample
//! although it handles all real values, so such a panic is not printed and does not end the process.
//!
//! A panic hook recognizes these panics, and forwards all others to the previous hook. With
//! `panic = "abort"`, the process aborts when the hook returns. A probe then runs on a thread of its
//! own, which the hook parks permanently.
//!
//! Limits: a parked thread keeps its locks, among them the read lock on the panic hook, so a later
//! `std::panic::set_hook` blocks. A subject that has panicked is not probed again, which bounds the
//! number of parked threads.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;

use crate::sync::Mutex;

/// The stack size of a probe's thread. As large as that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// Whether the hook of this module is installed, alone or inside a later hook.
static HAS_HOOK: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Whether this thread is inside [`catch`].
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    /// On a probe's own thread: wakes the waiting thread, with the panic message if there is one.
    static WAITER: OnceCell<mpsc::Sender<Result<(), String>>> = const { OnceCell::new() };
}

/// Runs one step of a probe. Returns `None` if it panics, so that the probe can try another sample.
/// With `panic = "abort"`, the panic ends the enclosing [`isolate`] instead.
pub fn catch<T>(step: impl FnOnce() -> T) -> Option<T> {
    install_hook();
    let was_catching = IS_CATCHING.replace(cfg!(panic = "unwind"));
    let result = catch_unwind(AssertUnwindSafe(step));
    IS_CATCHING.set(was_catching);
    result.ok()
}

/// Runs a whole probe of `subject`, a type or a method. Returns `None` if it panics, with either
/// panic strategy.
pub fn isolate<T: Send + 'static>(
    subject: &str,
    probe: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if cfg!(panic = "unwind") {
        catch(probe)
    } else {
        run_on_dedicated_thread(subject, Box::new(probe))
    }
}

fn run_on_dedicated_thread<T: Send + 'static>(
    subject: &str,
    probe: Box<dyn FnOnce() -> T + Send>,
) -> Option<T> {
    static FAILED_SUBJECTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if FAILED_SUBJECTS.lock().contains(subject) {
        return None;
    }
    install_hook();
    let (waiter, outcome) = mpsc::channel();
    let builder = thread::Builder::new().name("nebula-probe".to_owned()).stack_size(STACK_BYTES);
    let spawned = builder.spawn(move || {
        WAITER.with(|cell| {
            let waiter = cell.get_or_init(|| waiter);
            let result = probe();
            let _ = waiter.send(Ok(()));
            result
        })
    });
    let error = match spawned.map(|thread| (thread, outcome.recv())) {
        Ok((_, Ok(Err(panic)))) => panic,
        Ok((thread, _)) => return thread.join().ok(),
        Err(error) => format!("cannot spawn a thread: {error}"),
    };
    FAILED_SUBJECTS.lock().insert(subject.to_owned());
    tracing::info!(
        target: "nebula::service::types",
        subject,
        error,
        "cannot probe a type with sample values, so it is sent with field names and has no schema; \
         make its `Deserialize` return an error for invalid values"
    );
    None
}

/// Installs the hook, also after the application has replaced it.
fn install_hook() {
    static INSTALLING: Mutex<()> = Mutex::new(());
    // A panicking thread must not change the hook.
    if HAS_HOOK.load(Ordering::Acquire) || thread::panicking() {
        return;
    }
    let _installing = INSTALLING.lock();
    if !HAS_HOOK.load(Ordering::Acquire) {
        let hook = ProbeHook { previous: panic::take_hook() };
        panic::set_hook(Box::new(move |panic| hook.on_panic(panic)));
        HAS_HOOK.store(true, Ordering::Release);
    }
}

struct ProbeHook {
    previous: Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>,
}

impl ProbeHook {
    fn on_panic(&self, panic: &PanicHookInfo<'_>) {
        if let Ok(Some(waiter)) = WAITER.try_with(|waiter| waiter.get().cloned()) {
            let _ = waiter.send(Err(panic.payload_as_str().unwrap_or_default().to_owned()));
            loop {
                thread::park();
            }
        }
        if !IS_CATCHING.get() {
            (self.previous)(panic);
        }
    }
}

impl Drop for ProbeHook {
    fn drop(&mut self) {
        HAS_HOOK.store(false, Ordering::Release);
    }
}
