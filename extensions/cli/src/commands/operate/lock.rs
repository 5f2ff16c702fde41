//! The `lock` command, which runs a child process while holding a cluster lock.

mod signals;

use std::io::{self, IsTerminal as _};
use std::process::ExitStatus;
use std::time::Duration;

use nebula::Node;
use nebula::extend::util::Discard as _;
use nebula::extend::util::text::Safe;
use nebula::lock::{Lock, LockError};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use self::signals::{Signal, SignalListener};
use super::voters::absent_voters_message;
use crate::cli;
use crate::error::{CommandError, CommandResult, not_run, usage};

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
    let mut signals = SignalListener::watch().map_err(not_run)?;
    let lock = tokio::select! {
        lock = acquire(node, options) => lock?,
        _ = signals.next() => return Err(not_run("interrupted while waiting for the lock")),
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
            return Err(not_run(reason));
        }
        Err(error @ LockError::Denied { .. }) => {
            return Err(CommandError::Denied(error.to_string()));
        }
        Err(error) => return Err(not_run(error)),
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
        let (program, arguments) =
            command_line.split_first().ok_or_else(|| usage("missing command to run"))?;
        let mut command = Command::new(program);
        command.args(arguments).env("NEBULA_LOCK_TOKEN", lock.token().to_string());
        let has_group = cfg!(unix) && !io::stdin().is_terminal();
        #[cfg(unix)]
        if has_group {
            command.process_group(0);
        }
        let child = command
            .spawn()
            .map_err(|error| not_run(format!("cannot start `{}`: {error}", program.display())))?;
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
