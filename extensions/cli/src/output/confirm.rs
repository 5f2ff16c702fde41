//! Asks the user to confirm a change.

use std::io;

use tokio::sync::oneshot;

use crate::error::{CommandResult, not_run};

/// Prompts on the terminal, and fails with the `consequence` unless the answer is yes.
pub(crate) async fn confirm(question: &str, consequence: &str) -> CommandResult {
    eprint!("nebula: {question} [y/N] ");
    let (sender, answer) = oneshot::channel();
    // Not `spawn_blocking`: after ctrl-c, the runtime would wait for the read to finish.
    std::thread::spawn(move || sender.send(io::stdin().lines().next().and_then(Result::ok)));
    let answer = tokio::select! {
        answer = answer => answer.ok().flatten(),
        Ok(()) = tokio::signal::ctrl_c() => None,
    };
    match answer.map(|answer| answer.trim().to_lowercase()).as_deref() {
        Some("y" | "yes") => return Ok(()),
        Some(_) => {}
        // Ctrl-c and ctrl-d leave the cursor on the line of the prompt.
        None => eprintln!(),
    }
    Err(not_run(format!("cancelled; {consequence}")))
}
