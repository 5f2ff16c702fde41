//! Tells a preempted thread from one that a handler blocks.

use std::time::Duration;

/// The total time for which this thread has waited for a CPU, if the OS reports it.
pub(in crate::rpc) fn run_queue_delay() -> Option<Duration> {
    #[cfg(target_os = "linux")]
    {
        use std::fs::File;
        use std::os::unix::fs::FileExt;

        use tokio::sync::{Semaphore, SemaphorePermit};

        // The file stays open, because it is read for each batch of calls. But blocking handlers
        // can start hundreds of threads.
        static OPEN_FILES: Semaphore = Semaphore::const_new(64);
        thread_local! {
            static FILE: Option<(SemaphorePermit<'static>, File)> =
                OPEN_FILES.try_acquire().ok().zip(open());
        }
        fn open() -> Option<File> {
            File::open("/proc/thread-self/schedstat").ok()
        }
        let mut buffer = [0; 64];
        let length = FILE.try_with(|kept| match kept {
            Some((_, file)) => file.read_at(&mut buffer, 0).ok(),
            None => open()?.read_at(&mut buffer, 0).ok(),
        });
        let length = length.ok()??;
        let nanos = str::from_utf8(&buffer[..length]).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some(Duration::from_nanos(nanos))
    }
    #[cfg(not(target_os = "linux"))]
    None
}
