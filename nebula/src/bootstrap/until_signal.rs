//! Runs a node until a termination signal.

use tokio::select;

use crate::contract::error::Result;
use crate::node::Node;
use crate::node::signals::{first_signal, second_signal};

impl Node {
    /// Runs until ctrl-c or SIGTERM, then [shuts down](Self::shutdown) gracefully, so that no call
    /// fails.
    ///
    /// `docker stop`, Kubernetes and systemd send SIGTERM. A second signal exits the process
    /// immediately, with status 130 (ctrl-c) or 143 (SIGTERM) and without running destructors.
    /// Signals within a second of the first count as one. This method also returns if the node is
    /// shut down by other means.
    ///
    /// A signal that arrives before this call terminates the process as usual. PID 1 in a container
    /// is not terminated, so in that case the node buffers signals for this call from
    /// [`start`](crate::NodeBuilder::start) onwards.
    ///
    /// On Windows, ctrl-break counts as ctrl-c. Closing the console counts as SIGTERM, but Windows
    /// kills the process about 5 s later. The same applies to a system shutdown, which Windows does
    /// not report to every program.
    ///
    /// ```no_run
    /// # use nebula::prelude::*;
    /// # #[service(global)]
    /// # trait Clock { #[api] async fn ticks(&self) -> u8; }
    /// # struct Wall;
    /// # impl Clock for Wall { async fn ticks(&self) -> u8 { 7 } }
    /// #[tokio::main]
    /// async fn main() -> nebula::Result<()> {
    ///     let node = Node::builder("clock").serve(Wall).start().await?;
    ///     node.run_until_signal().await
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an error if signals cannot be received, and the errors of
    /// [`shutdown`](Self::shutdown), even if another task has begun the shutdown.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before the signal has no effect. A shutdown that has begun continues.
    pub async fn run_until_signal(&self) -> Result<()> {
        self.until_signal().await?;

        // Another task has shut the node down. `shutdown` would now return `Ok`, whereas
        // `shutdown_once` returns the result of that shutdown.
        if self.has_shut_down() {
            return self.shutdown_once().await;
        }
        if self.has_stopped() { Ok(()) } else { self.shutdown().await }
    }

    /// Waits for ctrl-c or SIGTERM, or until the node is shut down by other means.
    ///
    /// Use it to stop something else first, such as an HTTP server whose requests still need the
    /// node. Afterwards, a second signal exits the process immediately. Several tasks may wait, and
    /// once the signal has arrived, this method returns immediately.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns an error if signals cannot be received.
    pub async fn until_signal(&self) -> Result<()> {
        let mut signals = self.shared.signals.watch()?;
        let node = self.name();
        select! {
            Some((name, _)) = first_signal(&mut signals) => {
                tracing::info!(
                    target: "nebula::node::shutdown",
                    node,
                    "received {name}; shutting down gracefully (a second signal exits immediately)"
                );
            }
            () = self.stopped() => return Ok(()),
        }

        let node = node.to_owned();
        tokio::spawn(async move {
            let Some((name, status)) = second_signal(&mut signals).await else { return };
            tracing::warn!(
                target: "nebula::node::shutdown",
                node,
                "received a second signal ({name}); aborting in-flight calls"
            );
            // Exit directly: a runtime shutdown would wait for handlers that block their threads.
            std::process::exit(status)
        });
        Ok(())
    }

    /// Resolves when the node has been shut down.
    async fn stopped(&self) {
        let mut changes = self.watch_local_services();
        while !self.has_stopped() && changes.changed().await.is_ok() {}
    }
}
