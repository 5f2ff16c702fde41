//! Contains the panics of application code that runs on invented values.
//!
//! nebula learns the structure of a type by deserializing samples, which is called a *probe*. A
//! type may panic on a sample although it handles all real values, so such a panic is not printed
//! and does not end the process. [`isolate`] wraps a whole probe, and [`catch`] one step inside it.
//!
//! A process-wide panic hook recognizes these panics, and forwards all others to the previous hook.
//! - With `panic = "unwind"`, the hook stays silent, and `catch_unwind` catches the panic.
//! - With `panic = "abort"`, the process aborts when the hook returns. A probe therefore runs on a
//!   thread of its own, and the hook parks that thread permanently instead of returning.
//!
//! Not probing under `panic = "abort"` would cost every such program its compact encoding and its
//! schemas, whereas parking affects only the programs that would have aborted.
//!
//! Limits: a parked thread keeps its locks, among them the read lock on the panic hook, so a later
//! `std::panic::set_hook` blocks. A subject that has panicked is not probed again, which bounds the
//! number of parked threads.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, mpsc};
use std::thread;

use crate::discard::Discard as _;
use crate::sync::Mutex;

/// The stack size of a probe's thread. As large as that of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// If this environment variable is `0`, no type is probed.
const PROBING_VARIABLE: &str = "NEBULA_PROBING";

/// The hook that this module has installed last. The lock serializes installations.
static INSTALLED_HOOK: Mutex<Option<HookId>> = Mutex::new(None);
/// Whether the hook of this module is installed, alone or inside a later hook.
static HAS_HOOK: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// Whether this thread is inside [`catch`] and can unwind, so that the hook must stay silent.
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
/// panic strategy, or if probing is disabled.
pub fn isolate<T: Send + 'static>(
    subject: &str,
    probe: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    static IS_DISABLED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os(PROBING_VARIABLE).is_some_and(|value| value == "0"));

    if *IS_DISABLED {
        None
    } else if cfg!(panic = "unwind") {
        make_hook_outermost();
        catch(probe)
    } else {
        run_on_dedicated_thread(subject, Box::new(probe))
    }
}

/// Runs a probe under `panic = "abort"`, and blocks until it returns or panics.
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
            waiter.send(Ok(())).discard("the receiver may be gone");
            result
        })
    });

    // A thread that panics is parked and cannot be joined, so the hook reports through the channel.
    let error = match spawned {
        Ok(thread) => match outcome.recv() {
            Ok(Err(panic_message)) => panic_message,
            Ok(Ok(())) | Err(mpsc::RecvError) => return thread.join().ok(),
        },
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

/// Installs the hook if it is missing: at the first probe, or after the application has dropped it.
fn install_hook() {
    if !HAS_HOOK.load(Ordering::Acquire) {
        make_hook_outermost();
    }
}

/// Wraps the current hook, unless it is this module's. A hook that the application has chained
/// since would otherwise see the panics of a probe first.
fn make_hook_outermost() {
    // A panicking thread must not change the hook.
    if thread::panicking() {
        return;
    }

    let mut installed = INSTALLED_HOOK.lock();
    let mut hook = panic::take_hook();

    // The address alone proves nothing: once this module's hook is dropped, another may be
    // allocated there. `HAS_HOOK` is false in that case.
    let is_outermost = HAS_HOOK.load(Ordering::Acquire) && *installed == Some(HookId::new(&hook));
    if !is_outermost {
        let outer = ProbeHook { previous: hook };
        hook = Box::new(move |panic| outer.on_panic(panic));
        *installed = Some(HookId::new(&hook));
    }

    panic::set_hook(hook);
    HAS_HOOK.store(true, Ordering::Release);
}

type Hook = Box<dyn Fn(&PanicHookInfo<'_>) + Send + Sync>;

/// The identity of a hook. `std` returns a hook as a closure that can be neither compared nor
/// downcast, but its box keeps its address through `set_hook` and `take_hook`.
#[derive(PartialEq)]
struct HookId(usize);

impl HookId {
    fn new(hook: &Hook) -> Self {
        Self(std::ptr::from_ref(&**hook).addr())
    }
}

/// The state of this module's hook. It is dropped when the application replaces the hook.
struct ProbeHook {
    previous: Hook,
}

impl ProbeHook {
    fn on_panic(&self, panic: &PanicHookInfo<'_>) {
        // Only a probe's own thread has a waiter.
        if let Ok(Some(waiter)) = WAITER.try_with(|waiter| waiter.get().cloned()) {
            waiter
                .send(Err(panic.payload_as_str().unwrap_or_default().to_owned()))
                .discard("the receiver may be gone");
            // Returning would abort the process.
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[test]
    fn hook_that_is_chained_later_sees_only_real_panics() {
        static SEEN: AtomicU32 = AtomicU32::new(0);
        assert_eq!(isolate("first", || 1), Some(1));
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            SEEN.fetch_add(u32::from(panic.payload_as_str() == Some("counted")), Ordering::SeqCst);
            previous(panic);
        }));
        assert_eq!(isolate("second", || -> u8 { panic!("counted") }), None);
        assert_eq!(SEEN.load(Ordering::SeqCst), 0);
        catch_unwind(|| panic!("counted")).unwrap_err();
        assert_eq!(SEEN.load(Ordering::SeqCst), 1);
    }
}
