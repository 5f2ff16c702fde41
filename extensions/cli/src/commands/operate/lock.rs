//! The `lock` command, which runs a child process while holding a cluster lock.

use std::io::{self, IsTerminal as _};
use std::process::ExitStatus;
use std::time::Duration;

use macula::discard::Discard as _;
use macula::text::Safe;
use nebula::Node;
use nebula::lock::{Lock, LockError};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use self::signals::{Signal, SignalListener};
use crate::cli;
use crate::commands::operate::voters::absent_voters_message;
use crate::error::{CommandError, CommandResult};

/// Grace period for the child to exit when the lock is lost. Another node acquires the lock one
/// second after the loss.
const STOP_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// Exit status if another node holds the lock: `EX_TEMPFAIL` from `sysexits.h`, which few commands
/// use.
const EXIT_LOCK_HELD: u8 = 75;

/// The name under which `nebula locks` shows the holder.
pub(crate) fn node_name() -> String {
    #[cfg(unix)]
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    #[cfg(not(unix))]
    let host = std::env::var("COMPUTERNAME").unwrap_or_default();
    let host = host.replace(|c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c), "");
    format!("nebula-lock-{}@{host}", std::process::id()).trim_end_matches('@').to_owned()
}

pub(crate) async fn run(node: &Node, options: &cli::LockCommand) -> CommandResult {
    let not_run = |text: String| CommandError::NotRun(text);
    let mut signals = SignalListener::watch().map_err(|error| not_run(error.to_string()))?;
    let lock = tokio::select! {
        lock = acquire(node, options) => lock?,
        _ = signals.next() => return Err(not_run("interrupted while waiting for the lock".into())),
    };
    let started = Instant::now();
    let mut process_tree = ProcessTree::start(&options.command, &lock)?;
    let mut is_interrupted = false;
    let status = loop {
        tokio::select! {
            biased;
            status = process_tree.child.wait() => break status,
            () = lock.lost() => {
                process_tree.stop().await;
                let text = format!("lock `{}` was lost, and the command was stopped", lock.name());
                return Err(CommandError::MayHaveRun(text));
            }
            signal = signals.next() => {
                is_interrupted = true;
                process_tree.forward(signal);
            }
        }
    };
    if !is_interrupted {
        tokio::select! {
            () = sleep(options.at_least.unwrap_or_default().saturating_sub(started.elapsed())) => {}
            () = lock.lost() => {}
            _ = signals.next() => {}
        }
    }
    lock.release().await;
    match status.map(exit_code) {
        Ok(0) => Ok(()),
        Ok(code) => Err(CommandError::Status(code)),
        Err(error) => {
            Err(CommandError::MayHaveRun(format!("cannot wait for the command: {error}")))
        }
    }
}

async fn acquire(node: &Node, options: &cli::LockCommand) -> Result<Lock, CommandError> {
    let name = &options.name;
    let mut request = node.lock(name);
    // A zero timeout would expire before the voters reply, even if the lock is free.
    let no_wait = options.no_wait || options.timeout.is_some_and(|limit| limit.is_zero());
    if let Some(limit) = options.timeout.filter(|_| !no_wait) {
        request = request.timeout(limit);
    }
    let lock = if no_wait { request.try_now().await } else { request.await.map(Some) };
    let holder = match lock {
        Ok(Some(lock)) => return Ok(lock),
        Ok(None) => node.cluster().leader(name).await.ok().flatten().map(|holder| holder.node),
        Err(LockError::Timeout { holder: holder @ Some(_), .. }) => holder,
        Err(error @ LockError::NoVoters) => {
            let reason = absent_voters_message(node).await.unwrap_or_else(|| error.to_string());
            return Err(CommandError::NotRun(reason));
        }
        Err(error @ LockError::Denied { .. }) => {
            return Err(CommandError::Denied(error.to_string()));
        }
        Err(error) => return Err(CommandError::NotRun(error.to_string())),
    };
    // Print only on a terminal: under cron, every machine except the holder would mail this
    // message.
    if io::stderr().is_terminal() {
        let holder = holder.as_deref().unwrap_or("another node");
        eprintln!("nebula: {} holds the lock `{name}`", Safe(holder));
    }
    Err(CommandError::Status(EXIT_LOCK_HELD))
}

/// The exit status, or 128 plus the signal.
fn exit_code(status: ExitStatus) -> u8 {
    #[cfg(unix)]
    if let Some(signal) = std::os::unix::process::ExitStatusExt::signal(&status) {
        return 128 | signal as u8;
    }
    status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(u8::MAX)
}

/// The child process and its descendants.
struct ProcessTree {
    child: Child,
    /// The child's process group id. `None` on a terminal, where the child stays in the CLI's group
    /// so that it can read input.
    group: Option<u32>,
}

impl ProcessTree {
    fn start(command_line: &[std::ffi::OsString], lock: &Lock) -> Result<Self, CommandError> {
        let (program, arguments) = command_line
            .split_first()
            .ok_or_else(|| CommandError::Usage("missing command to run".to_owned()))?;
        let mut command = Command::new(program);
        command.args(arguments).env("NEBULA_LOCK_TOKEN", lock.token().to_string());
        let has_group = cfg!(unix) && !io::stdin().is_terminal();
        #[cfg(unix)]
        if has_group {
            command.process_group(0);
        }
        let child = command.spawn().map_err(|error| {
            CommandError::NotRun(format!("cannot start `{}`: {error}", program.display()))
        })?;
        Ok(Self { group: child.id().filter(|_| has_group), child })
    }

    fn forward(&mut self, signal: Signal) {
        // The terminal has already sent the interrupt to both processes.
        if signal != Signal::Interrupt || self.group.is_some() {
            signal.send(&mut self.child, self.group);
        }
    }

    async fn stop(&mut self) {
        Signal::Terminate.send(&mut self.child, self.group);
        timeout(STOP_GRACE_PERIOD, self.child.wait()).await.discard("the child is killed next");
        // Also kills processes that the child left behind.
        Signal::Kill.send(&mut self.child, self.group);
        self.child.wait().await.discard("an error means that the child is gone");
    }
}

mod signals {
    use std::io;

    use macula::discard::Discard as _;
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
}
