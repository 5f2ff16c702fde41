use std::io;
use std::time::Duration;

use tokio::sync::oneshot;

/// The time that a process has to leave after its parent has ended or closed the pipe.
const GRACE: Duration = Duration::from_secs(20);

/// The pipe from the parent. The system closes it when the parent ends, however it ends.
#[derive(Debug)]
pub struct Lifeline(oneshot::Receiver<()>);

impl Lifeline {
    /// Watches standard input. Some time after it closes, the process exits with status 1, whatever
    /// it is doing.
    ///
    /// # Errors
    /// The system refuses a thread.
    pub fn hold() -> io::Result<Self> {
        let (cut, closed) = oneshot::channel();
        // A separate thread sees the end even while the runtime is stuck.
        std::thread::Builder::new().name("lifeline".to_owned()).spawn(move || {
            // An error counts as the end of the pipe.
            let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            let _ = cut.send(());
            std::thread::sleep(GRACE);
            std::process::exit(1);
        })?;
        Ok(Self(closed))
    }

    /// Resolves when the parent has ended or closed the pipe.
    pub async fn closed(self) {
        // The sender is dropped only when the thread ends, which means the same as a message.
        let _ = self.0.await;
    }
}
