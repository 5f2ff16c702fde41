//! Receives the signals that terminate a process.
//!
//! A task publishes each signal on a watch channel. The first signal requests a graceful shutdown,
//! and a second one, unless it is a mere duplicate, forces the exit.

use std::io;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula_util::sync::Mutex;
use tokio::select;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::contract::error::{Error, Result};

/// Signals within this time of the first are one request. `timeout` of coreutils, for example,
/// signals its child and then its process group.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

/// The name of a signal, and the exit status for it.
type Signal = (&'static str, i32);

/// The latest signal, and its delay after the first.
type Latest = Option<(Signal, Duration)>;

/// The signals received since the node started watching.
#[derive(Default)]
pub(crate) struct ReceivedSignals(Mutex<Option<watch::Receiver<Latest>>>);

impl ReceivedSignals {
    /// Starts watching immediately if this is PID 1 of a container, for which the kernel discards
    /// signals without a handler (`pid_namespaces(7)`).
    pub(crate) fn watch_if_pid_1(&self) -> Result<()> {
        if std::process::id() == 1 {
            self.watch()?;
        }
        Ok(())
    }

    /// Starts the watch task, unless it is already running.
    pub(crate) fn watch(&self) -> Result<watch::Receiver<Latest>> {
        let mut watched = self.0.lock();
        // The task may have ended with its runtime.
        if let Some(received) = watched.as_ref().filter(|receiver| receiver.has_changed().is_ok()) {
            return Ok(received.clone());
        }

        let mut signals = TerminationSignals::new().map_err(|error| {
            Error::msg(format!("cannot install signal handlers: {error}")).caused_by(error)
        })?;

        let (sender, received) = watch::channel(None);
        let receive = async move {
            let mut first_at = None;
            loop {
                let signal = select! {
                    signal = signals.next() => signal,
                    () = sender.closed() => return,
                };
                let now = Instant::now();
                sender.send_replace(Some((signal, now - *first_at.get_or_insert(now))));
            }
        };

        tokio::spawn(receive.boxed());
        Ok(watched.insert(received).clone())
    }
}

/// Waits until any signal has arrived.
pub(crate) async fn first_signal(signals: &mut watch::Receiver<Latest>) -> Option<Signal> {
    signal_after(signals, Duration::ZERO).await
}

/// Waits for a signal that is no duplicate of the first.
pub(crate) async fn second_signal(signals: &mut watch::Receiver<Latest>) -> Option<Signal> {
    signal_after(signals, DUPLICATE_WINDOW).await
}

/// Waits for a signal at least `min_delay` after the first. `None` if the watch task has exited.
async fn signal_after(
    signals: &mut watch::Receiver<Latest>,
    min_delay: Duration,
) -> Option<Signal> {
    let is_late = |latest: &Latest| latest.is_some_and(|(_, delay)| delay >= min_delay);
    signals.wait_for(is_late).await.ok()?.map(|(signal, _)| signal)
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

#[cfg(windows)]
struct TerminationSignals {
    ctrl_c: tokio::signal::windows::CtrlC,
    ctrl_break: tokio::signal::windows::CtrlBreak,
    close: tokio::signal::windows::CtrlClose,
    shutdown: tokio::signal::windows::CtrlShutdown,
}

#[cfg(windows)]
impl TerminationSignals {
    // Ignore the logoff event: a service receives it whenever any user logs off.
    fn new() -> io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close, ctrl_shutdown};
        Ok(Self {
            ctrl_c: ctrl_c()?,
            ctrl_break: ctrl_break()?,
            close: ctrl_close()?,
            shutdown: ctrl_shutdown()?,
        })
    }

    async fn next(&mut self) -> Signal {
        select! {
            _ = self.ctrl_c.recv() => ("ctrl-c", 130),
            _ = self.ctrl_break.recv() => ("ctrl-break", 130),
            _ = self.close.recv() => ("console close", 143),
            _ = self.shutdown.recv() => ("system shutdown", 143),
        }
    }
}
