use std::io;
use std::time::Duration;

use tokio::sync::oneshot;

/// The time a process has to exit after its parent exits or closes the pipe.
const GRACE: Duration = Duration::from_secs(20);

/// The pipe from the parent. The OS closes it when the parent exits for any reason.
#[derive(Debug)]
pub struct Lifeline(oneshot::Receiver<()>);

impl Lifeline {
    /// Watches standard input. Some time after it closes, the process exits with status 1, even if
    /// it is stalled.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn hold() -> io::Result<Self> {
        let (cut, closed) = oneshot::channel();
        // A separate thread sees EOF even while the runtime is stalled.
        std::thread::Builder::new().name("lifeline".to_owned()).spawn(move || {
            // An error is treated as EOF.
            let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            let _ = cut.send(());
            std::thread::sleep(GRACE);
            std::process::exit(1);
        })?;
        Ok(Self(closed))
    }

    /// Resolves when the parent has exited or closed the pipe.
    pub async fn closed(self) {
        // The sender is dropped only when the thread exits, so a closed channel is equivalent to a
        // message.
        let _ = self.0.await;
    }
}
