//! Receives and sends termination signals on Unix and Windows.

use std::io;

use nebula::extend::util::Discard as _;
use tokio::process::Child;

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Signal {
    Interrupt,
    Terminate,
    Kill,
}

#[cfg(unix)]
pub(crate) struct SignalListener(
    [tokio::signal::unix::Signal; 2],
    Option<tokio::signal::unix::Signal>,
);

#[cfg(unix)]
impl SignalListener {
    pub(super) fn watch() -> io::Result<Self> {
        use tokio::signal::unix::{SignalKind as Kind, signal};
        let hangup = (!ignores_hangup()).then(|| signal(Kind::hangup())).transpose()?;
        Ok(Self([signal(Kind::interrupt())?, signal(Kind::terminate())?], hangup))
    }

    pub(super) async fn next(&mut self) -> Signal {
        let Self([interrupt, terminate], hangup) = self;
        tokio::select! {
            _ = interrupt.recv() => Signal::Interrupt,
            _ = terminate.recv() => Signal::Terminate,
            Some(()) = async { hangup.as_mut()?.recv().await } => Signal::Terminate,
        }
    }
}

/// Whether the process runs under `nohup`. Only Linux exposes this without `unsafe`.
#[cfg(unix)]
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & 1 == 1)
}

#[cfg(windows)]
pub(crate) struct SignalListener(
    tokio::signal::windows::CtrlC,
    tokio::signal::windows::CtrlBreak,
    tokio::signal::windows::CtrlClose,
);

#[cfg(windows)]
impl SignalListener {
    pub(super) fn watch() -> io::Result<Self> {
        use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};
        Ok(Self(ctrl_c()?, ctrl_break()?, ctrl_close()?))
    }

    /// The console also delivers each of these signals to the child.
    pub(super) async fn next(&mut self) -> Signal {
        let Self(ctrl_c, ctrl_break, close) = self;
        tokio::select! {
            _ = ctrl_c.recv() => Signal::Interrupt,
            _ = ctrl_break.recv() => Signal::Interrupt,
            _ = close.recv() => Signal::Interrupt,
        }
    }
}

impl Signal {
    /// Signals the process group if there is one, otherwise the child. Errors are ignored: they
    /// mean that the target has already exited.
    #[cfg(unix)]
    pub(super) fn send(self, child: &mut Child, group: Option<u32>) {
        use rustix::process::{self, Pid};
        let signal = match self {
            Self::Interrupt => process::Signal::INT,
            Self::Terminate => process::Signal::TERM,
            Self::Kill => process::Signal::KILL,
        };
        let pid = |id: Option<u32>| Pid::from_raw(i32::try_from(id?).ok()?);
        let sent = match (pid(group), pid(child.id())) {
            (Some(group), _) => process::kill_process_group(group, signal),
            (None, Some(child)) => process::kill_process(child, signal),
            (None, None) => Ok(()),
        };
        sent.discard("the target has exited, or the caller keeps waiting for it");
    }

    /// Windows has no graceful termination signal, so this kills the child and its descendants.
    #[cfg(windows)]
    pub(super) fn send(self, child: &mut Child, _: Option<u32>) {
        if let Some(id) = child.id() {
            let arguments = ["/F", "/T", "/PID", &id.to_string()];
            let killed = std::process::Command::new("taskkill").args(arguments).output();
            killed.discard("the child itself is killed next");
        }
        child.start_kill().discard("the child has exited");
    }
}
