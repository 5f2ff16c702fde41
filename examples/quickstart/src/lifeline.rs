//! Detects that the parent process has exited.

use std::io;
use std::time::Duration;

use tokio::sync::oneshot;

/// Grace period for a process to exit after its parent exits or requests a shutdown.
pub const GRACE: Duration = Duration::from_secs(5);

/// Standard input, a pipe from the parent. The OS closes it when the parent exits.
#[derive(Debug)]
pub struct Lifeline {
    closed: oneshot::Receiver<()>,
}

impl Lifeline {
    /// Watches standard input, which must not be read elsewhere. The process exits with status 1
    /// once the input has been closed for [`GRACE`].
    ///
    /// # Errors
    /// The thread cannot be created.
    pub fn hold() -> io::Result<Self> {
        let (cut, closed) = oneshot::channel();
        // Use a separate thread, so that EOF is detected even while the runtime is blocked.
        std::thread::Builder::new().name("lifeline".to_owned()).spawn(move || {
            // An error is treated as EOF.
            let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            let _ = cut.send(());
            std::thread::sleep(GRACE);
            std::process::exit(1);
        })?;
        Ok(Self { closed })
    }

    /// Completes when the parent has exited or requested an exit.
    pub async fn closed(&mut self) {
        // The sender is dropped only when the thread exits, so an error also means EOF.
        let _ = (&mut self.closed).await;
    }
}
