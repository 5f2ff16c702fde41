//! Symbol interposition: the linker prefers these functions to those of glibc.
//!
//! Until [`seed_this_thread`] is called, each of them only calls the original.
//!
//! | function | called by |
//! |---|---|
//! | `getrandom` | std, for `RandomState` and so for tokio; `getrandom` 0.3 and 0.4, for `rand` |
//! | `syscall` | `getrandom` 0.2, for `ring`; the locks of std and `parking_lot`, to wake a thread |
//! | `pthread_create` | `spawn_blocking`, if no thread is idle |
//! | `clock_gettime` | `SystemTime` and `Instant` |
//! | `open64` | `std::fs`, with which the lease of a lock reads `/proc/uptime` |

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicPtr};
use std::time::Duration;
use std::{fs, mem, ptr, thread};

use libc::{clockid_t, pthread_attr_t, pthread_t, timespec};

/// 2030-01-01, when the clusters of `nebula::testing` start.
const WALL_CLOCK_START: i64 = 1_893_456_000;
const THREAD_POLL_INTERVAL: Duration = Duration::from_micros(20);

/// Applies to all threads, because one may verify a certificate that another has issued.
static IS_WALL_CLOCK_STOPPED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The state of the generator, if this thread is seeded.
    static GENERATOR: Cell<Option<u64>> = const { Cell::new(None) };
    static MONOTONIC_CLOCK: Cell<Option<timespec>> = const { Cell::new(None) };
}

/// Makes the inputs of this thread deterministic, permanently.
pub(crate) fn seed_this_thread(seed: u64) {
    // The real reading, so that the instants of other threads are never earlier.
    let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `now` is valid for writes.
    assert_eq!(unsafe { clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) }, 0);
    MONOTONIC_CLOCK.set(Some(now));
    IS_WALL_CLOCK_STOPPED.store(true, Relaxed);
    GENERATOR.set(Some(seed));
}

fn wall_clock() -> timespec {
    let millis = crate::WALL_CLOCK_TICKS.load(Relaxed);
    timespec { tv_sec: WALL_CLOCK_START + millis / 1000, tv_nsec: millis % 1000 * 1_000_000 }
}

fn is_seeded() -> bool {
    GENERATOR.get().is_some()
}

/// The next output of SplitMix64 (Steele, Lea and Flood, 2014).
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Waits until all other threads sleep, so that their speed cannot change the order of events.
fn wait_for_other_threads() {
    let this_thread = fs::read_link("/proc/thread-self").expect("replay needs /proc");
    let is_busy = |task: fs::DirEntry| {
        // A thread that has exited has no file.
        let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").and_then(|(_, fields)| fields.chars().next());
        matches!(state, Some('R' | 'D')) && this_thread.file_name() != Some(&task.file_name())
    };
    while fs::read_dir("/proc/self/task").expect("replay needs /proc").flatten().any(is_busy) {
        thread::sleep(THREAD_POLL_INTERVAL);
    }
}

/// A function of glibc. It is cached without a lock, because locks call [`syscall`].
struct Original(&'static CStr, AtomicPtr<c_void>);

impl Original {
    const fn new(name: &'static CStr) -> Self {
        Self(name, AtomicPtr::new(ptr::null_mut()))
    }

    /// # Safety
    /// `F` must be the type of a pointer to this function.
    unsafe fn get<F>(&self) -> F {
        let mut address = self.1.load(Relaxed);
        if address.is_null() {
            // SAFETY: The name is a C string.
            address = unsafe { libc::dlsym(libc::RTLD_NEXT, self.0.as_ptr()) };
            assert!(!address.is_null(), "replay needs a dynamically linked glibc");
            self.1.store(address, Relaxed);
        }
        // SAFETY: The caller guarantees the type.
        unsafe { mem::transmute_copy(&address) }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    let Some(mut state) = GENERATOR.get() else {
        static ORIGINAL: Original = Original::new(c"getrandom");
        type Function = unsafe extern "C" fn(*mut u8, usize, c_uint) -> isize;
        // SAFETY: The signature is that of getrandom(2), and the arguments are the caller's.
        return unsafe { ORIGINAL.get::<Function>()(buffer, length, flags) };
    };
    for offset in 0..length {
        // SAFETY: The caller provides `length` writable bytes.
        unsafe { buffer.add(offset).write(next_random(&mut state) as u8) };
    }
    GENERATOR.set(Some(state));
    length as isize
}

/// The uptime is a clock too. If it ran on, a slow run would look like a suspend of the machine.
/// The original is variadic, like [`syscall`].
#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    // SAFETY: The caller passes a C string.
    if is_seeded() && unsafe { CStr::from_ptr(path) } == c"/proc/uptime" {
        const CONTENT: &[u8] = b"1000.00 1000.00\n";
        // SAFETY: The name is a C string, and `CONTENT` is valid for reads of its length.
        return unsafe {
            let file = libc::memfd_create(c"uptime".as_ptr(), libc::MFD_CLOEXEC);
            libc::pwrite(file, CONTENT.as_ptr().cast(), CONTENT.len(), 0);
            file
        };
    }
    static ORIGINAL: Original = Original::new(c"open64");
    type Function = unsafe extern "C" fn(*const c_char, c_int, ...) -> c_int;
    // SAFETY: The signature is that of open(2), and the arguments are the caller's.
    unsafe { ORIGINAL.get::<Function>()(path, flags, mode) }
}

/// The original is variadic, which stable Rust cannot define. The two supported ABIs pass variadic
/// integers like named ones, and the kernel ignores the arguments that a system call does not take.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    if number == libc::SYS_getrandom && is_seeded() {
        // SAFETY: The system call takes the same arguments as the function.
        return unsafe { getrandom(ptr::with_exposed_provenance_mut(a), b, c as c_uint) } as c_long;
    }
    static ORIGINAL: Original = Original::new(c"syscall");
    type Function = unsafe extern "C" fn(c_long, ...) -> c_long;
    // SAFETY: The signature is that of syscall(2), and the arguments are the caller's.
    let result = unsafe { ORIGINAL.get::<Function>()(number, a, b, c, d, e, f) };
    let is_wake =
        number == libc::SYS_futex && b as c_int & libc::FUTEX_CMD_MASK == libc::FUTEX_WAKE;
    if is_wake && result >= 0 && is_seeded() {
        wait_for_other_threads();
    }
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: *mut pthread_t,
    attributes: *const pthread_attr_t,
    start: *const c_void,
    argument: *mut c_void,
) -> c_int {
    static ORIGINAL: Original = Original::new(c"pthread_create");
    type Function = unsafe extern "C" fn(
        *mut pthread_t,
        *const pthread_attr_t,
        *const c_void,
        *mut c_void,
    ) -> c_int;
    // SAFETY: The signature is that of pthread_create(3), and the arguments are the caller's.
    let result = unsafe { ORIGINAL.get::<Function>()(thread, attributes, start, argument) };
    if is_seeded() {
        wait_for_other_threads();
    }
    result
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    let stopped_at = match clock {
        libc::CLOCK_REALTIME => IS_WALL_CLOCK_STOPPED.load(Relaxed).then(wall_clock),
        libc::CLOCK_MONOTONIC => MONOTONIC_CLOCK.get(),
        _ => None,
    };
    let Some(stopped_at) = stopped_at else {
        static ORIGINAL: Original = Original::new(c"clock_gettime");
        type Function = unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int;
        // SAFETY: The signature is that of clock_gettime(2), and the arguments are the caller's.
        return unsafe { ORIGINAL.get::<Function>()(clock, time) };
    };
    // SAFETY: The caller provides a writable `timespec`.
    unsafe { time.write(stopped_at) };
    0
}
