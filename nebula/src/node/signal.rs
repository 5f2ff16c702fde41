//! Runs a node until the process receives a signal to terminate.

use std::io;

use macula::sync::Mutex;
use tokio::select;
use tokio::sync::watch;

use super::Node;
use crate::error::{Error, Result};

impl Node {
    /// Runs until ctrl-c or SIGTERM, which `docker stop`, Kubernetes and systemd send, then [shuts
    /// down](Self::shutdown) gracefully, so that no call fails. A second signal ends the process at
    /// once, with status 130 (ctrl-c) or 143 (SIGTERM) and without running destructors. It also
    /// returns when the node is shut down in another way.
    ///
    /// A signal that arrives before this call ends the process as usual. The first process of a
    /// container is not ended that way, so there a node keeps the signals from its
    /// [`start`](crate::NodeBuilder::start) on for this call. On systems other than Unix, only
    /// ctrl-c is handled.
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
    /// [`shutdown`](Self::shutdown).
    pub async fn run_until_signal(&self) -> Result<()> {
        self.until_signal().await?;
        if self.has_stopped() { Ok(()) } else { self.shutdown().await }
    }

    /// Waits for such a signal, or until the node is shut down in another way. It is for programs that have to end
    /// something else first, such as an HTTP server whose requests still need the node. From then on, a second signal ends
    /// the process at once. Several tasks may wait, and once the signal has come, it returns at once.
    ///
    /// # Errors
    ///
    /// Returns an error if signals cannot be received.
    pub async fn until_signal(&self) -> Result<()> {
        let mut signals = self.shared.signals.watch()?;
        let node = self.name();
        select! {
            Some((name, _)) = nth(&mut signals, 0) => {
                tracing::info!(node, "{name}: shutting down; a second one ends the process at once");
            }
            () = self.stopped() => return Ok(()),
        }
        let node = node.to_owned();
        tokio::spawn(async move {
            let Some((name, status)) = nth(&mut signals, 1).await else { return };
            tracing::warn!(node, "a second {name}: calls are cut off");
            // The runtime would wait for handlers that block their threads.
            std::process::exit(status)
        });
        Ok(())
    }

    /// Resolves when the node has been shut down.
    async fn stopped(&self) {
        let mut changes = self.watch_services_here();
        while !self.has_stopped() && changes.changed().await.is_ok() {}
    }
}

/// The name of a signal, and the exit status for it.
type Signal = (&'static str, i32);

/// The first two signals that have come since a node began to watch for them.
#[derive(Default)]
pub(crate) struct ReceivedSignals(Mutex<Option<watch::Receiver<Vec<Signal>>>>);

impl ReceivedSignals {
    /// Watches at once if this is the first process of a container, for which the system discards
    /// signals that have no handler (`pid_namespaces(7)`).
    pub(crate) fn watch_if_first_process(&self) -> Result<()> {
        if std::process::id() == 1 {
            self.watch()?;
        }
        Ok(())
    }

    /// Begins to watch, unless a task does.
    fn watch(&self) -> Result<watch::Receiver<Vec<Signal>>> {
        let mut watched = self.0.lock();
        // The task may have ended with its runtime.
        if let Some(received) = watched.as_ref().filter(|known| known.has_changed().is_ok()) {
            return Ok(received.clone());
        }
        let mut signals = TerminationSignals::new()
            .map_err(|error| Error::msg(format!("signals cannot be received: {error}")))?;
        let (sender, received) = watch::channel(Vec::new());
        tokio::spawn(async move {
            for _ in 0..2 {
                select! {
                    signal = signals.next() => sender.send_modify(|all| all.push(signal)),
                    () = sender.closed() => return,
                }
            }
            sender.closed().await;
        });
        Ok(watched.insert(received).clone())
    }
}

/// Waits for the signal with this index.
async fn nth(signals: &mut watch::Receiver<Vec<Signal>>, index: usize) -> Option<Signal> {
    signals.wait_for(|all| all.len() > index).await.ok()?.get(index).copied()
}

/// The signals that terminate a process.
#[cfg(unix)]
struct TerminationSignals {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

#[cfg(unix)]
impl TerminationSignals {
    fn new() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) -> Signal {
        select! {
            _ = self.interrupt.recv() => ("ctrl-c", 130),
            _ = self.terminate.recv() => ("SIGTERM", 143),
        }
    }
}

#[cfg(not(unix))]
struct TerminationSignals;

#[cfg(not(unix))]
impl TerminationSignals {
    fn new() -> io::Result<Self> {
        Ok(Self)
    }

    async fn next(&mut self) -> Signal {
        // If no handler can be installed, ctrl-c ends the process as usual, so this waits for ever.
        match tokio::signal::ctrl_c().await {
            Ok(()) => ("ctrl-c", 130),
            Err(_) => std::future::pending().await,
        }
    }
}
