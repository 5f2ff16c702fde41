//! `call --batch`: pauses and health checks between batches, and how to resume after a stop.
//!
//! The library's rolling multicast makes the calls, and yields one entry per node. `Rollout` reads
//! the entries, and after each batch pauses and runs the health check. The rollout stops after too
//! many failures or on Ctrl-C, and then prints the command that calls the remaining nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{BoxStream, StreamExt as _};
use nebula::call::{Entry, NodeRef};
use nebula::extend::inspect;
use nebula::extend::util::Discard as _;
use nebula::{CallError, Node};
use serde_json::json;
use tokio::signal::ctrl_c;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::results::Results;
use super::targets::Targets;
use super::{Json, Request};
use crate::cli::{CallCommand, inventory};
use crate::commands::call::with_headers;
use crate::error::{CommandError, CommandResult, not_run, usage, with_timeout_option};
use crate::files;
use crate::output::{self, join_limited};
use crate::values::MethodName;

const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Linux limits an argument to 128 KiB, and a name has up to 255 bytes.
const NAMES_PER_ARGUMENT: usize = 500;

pub(super) struct Rollout<'a> {
    node: &'a Node,
    command: &'a CallCommand,
    /// The names of the nodes, in call order.
    planned_names: &'a [String],
    targets: &'a Targets,
    /// The nodes whose call succeeded. One that then fails the health check moves to `failed`.
    done: Vec<NodeRef>,
    failed: Vec<NodeRef>,
    /// The nodes that were not called, because the rollout had stopped.
    skipped: Vec<NodeRef>,
    /// Set to `true` to let the calls in flight finish, and call no further node.
    stop: watch::Sender<bool>,
}

impl<'a> Rollout<'a> {
    pub(super) fn new(
        node: &'a Node,
        command: &'a CallCommand,
        planned_names: &'a [String],
        targets: &'a Targets,
    ) -> Self {
        Self {
            node,
            command,
            planned_names,
            targets,
            done: Vec::new(),
            failed: Vec::new(),
            skipped: Vec::new(),
            stop: watch::Sender::new(false),
        }
    }

    pub(super) async fn run(
        mut self,
        request: Request<'_>,
        batch: usize,
        results: &mut Results,
    ) -> CommandResult {
        self.validate_health_check().await?;

        let options = &self.command.multicast;
        let mut rolling = request.multicast().rolling(batch).max_failures(options.max_failures);
        if options.pause.is_some() || options.health_check.is_some() {
            // A pause of zero makes each batch finish before the next starts. The real pause is in
            // `end_batch`, because the health check must come after it.
            rolling = rolling.pause(Duration::ZERO);
        }
        let entries = rolling.stop_on(stopped(self.stop.subscribe())).stream().await;
        let entries = entries.map_err(not_run)?;

        // The first Ctrl-C stops the rollout after the calls in flight, and the second cancels
        // them.
        let stop = self.stop.clone();
        let mut is_interrupted = false;
        let second_ctrl_c = async {
            ctrl_c().await?;
            is_interrupted = true;
            stop.send_replace(true);
            output::note("waiting for the calls in flight; press Ctrl-C again to cancel them");
            ctrl_c().await
        };
        let collected = tokio::select! {
            biased;
            Ok(()) = second_ctrl_c => Ok(()),
            collected = self.collect_results(entries, batch, results) => collected,
        };

        let printed = results.print_groups();
        if is_interrupted || collected.is_err() || !self.failed.is_empty() {
            self.print_summary(batch);
        }

        if is_interrupted {
            return Err(CommandError::MayHaveRun("interrupted; the method may have run".into()));
        }
        collected.and(results.require_all())?;
        if !self.failed.is_empty() {
            let nodes = output::pluralize(self.failed.len(), "node");
            return Err(CommandError::Partial(format!("{nodes} failed the health check")));
        }
        printed
    }

    /// Fails if no node serves the health check, so that a typo is noticed before the first batch.
    async fn validate_health_check(&self) -> CommandResult {
        let Some(MethodName { service, method }) = &self.command.multicast.health_check else {
            return Ok(());
        };

        if self.command.method.service.contains('@') {
            let advice = "cannot check the health of other clusters; omit `--health-check`";
            return Err(usage(advice));
        }

        let check = self.node.call_raw(service, method, json!([]));
        let why = if self.targets.are_leaves {
            inspect::leaf_targets(&check.leaves()).await.why
        } else {
            check.available_nodes().is_empty().then(|| check.why())
        };
        why.map_or(Ok(()), |why| Err(not_run(format!("invalid `--health-check`: {why}"))))
    }

    /// Adds each entry to `results` and to the list for its outcome, and ends each batch.
    async fn collect_results(
        &mut self,
        entries: BoxStream<'_, Entry<Json, Json>>,
        batch: usize,
        results: &mut Results,
    ) -> CommandResult {
        let mut entries = entries.enumerate();
        let mut health_checked_count = 0;
        results.show_progress();
        while let Some((index, entry)) = entries.next().await {
            let list = match &entry.result {
                Ok(_) => &mut self.done,
                Err(CallError::Cancelled(log)) if log.attempts().is_empty() => &mut self.skipped,
                Err(_) => &mut self.failed,
            };
            list.push(entry.node.clone());

            results.add(entry)?;
            results.show_progress();
            self.stop_after_too_many_failures();

            if (index + 1).is_multiple_of(batch) && index + 1 < self.planned_names.len() {
                self.end_batch(health_checked_count).await;
                health_checked_count = self.done.len();
            }
        }

        // The loop does not end the last batch, which still needs its health check.
        if self.command.multicast.health_check.is_some() && health_checked_count < self.done.len() {
            self.end_batch(health_checked_count).await;
        }
        Ok(())
    }

    fn stop_after_too_many_failures(&self) {
        if self.failed.len() > self.command.multicast.max_failures {
            self.stop.send_replace(true);
        }
    }

    /// Pauses, and then checks the health of the nodes that are done, from the index `first`.
    async fn end_batch(&mut self, first: usize) {
        let options = &self.command.multicast;
        if let Some(pause) = options.pause {
            timeout(pause, stopped(self.stop.subscribe())).await.discard("either ends the pause");
        }

        let Some(method) = &options.health_check else { return };
        let checks = self.done[first..].iter().map(|node| self.await_health(node, method));
        let outcomes = join_all(checks).await;
        for (node, outcome) in self.done.split_off(first).into_iter().zip(outcomes) {
            match outcome {
                Ok(()) => self.done.push(node),
                Err(reason) => {
                    output::note(&format!("{node} failed the health check: {reason}"));
                    self.failed.push(node);
                }
            }
        }
        self.stop_after_too_many_failures();
    }

    /// Calls the health check until it returns anything but `false` or an error. At the timeout,
    /// returns the reason for the last failure.
    async fn await_health(&self, target: &NodeRef, check: &MethodName) -> Result<(), String> {
        let deadline = Instant::now() + self.command.multicast.health_timeout;
        loop {
            let call = self.node.call_raw(&check.service, &check.method, json!([]));
            let call = with_headers(call, self.command);
            let call = if self.targets.are_leaves { call.leaves() } else { call };
            // The rollout may have restarted the node with a new key, and so with a new id. It is
            // then called by its name.
            let is_live = self.node.nodes().get(target.id).is_some();
            let call = if is_live { call.to(target.id) } else { call.among([&target.name]) };

            let reason = match call.await {
                Ok(value) if value == false => "it returned false".to_owned(),
                Ok(_) => return Ok(()),
                Err(error) => with_timeout_option(&error.to_string()),
            };
            if Instant::now() + HEALTH_CHECK_INTERVAL >= deadline {
                return Err(reason);
            }
            sleep(HEALTH_CHECK_INTERVAL).await;
        }
    }

    /// Lists the nodes by outcome, and prints the command that resumes with those that are not
    /// done.
    fn print_summary(&self, batch: usize) {
        let [done, failed, mut remaining] = [&self.done, &self.failed, &self.skipped]
            .map(|nodes| Vec::from_iter(nodes.iter().map(|node| &*node.name)));
        let listed = BTreeSet::from_iter(done.iter().chain(&failed).chain(&remaining).copied());
        let are_unique = listed.len() == done.len() + failed.len() + remaining.len();

        // Of the nodes without a result, at most one batch was in flight.
        let mut unanswered =
            self.planned_names.iter().map(String::as_str).filter(|name| !listed.contains(name));
        let cancelled = Vec::from_iter(unanswered.by_ref().take(batch));
        remaining.extend(unanswered);

        for (label, names) in [
            ("done", &done),
            ("failed", &failed),
            ("may have run", &cancelled),
            ("remaining", &remaining),
        ] {
            if !names.is_empty() {
                output::note(&format!(
                    "{label}: {}",
                    join_limited(names, self.targets.max_names())
                ));
            }
        }

        let to_resume = [failed, cancelled, remaining].concat();
        if !are_unique || self.command.method.service.contains('@') {
            output::note("cannot resume by name, because the targets are clusters or share names");
        } else if !to_resume.is_empty() {
            let args = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned());
            match self.among_options(&to_resume) {
                Ok(among) => eprintln!("nebula: resume with: {}", resume_command(args, among)),
                Err(error) => {
                    error.print();
                    output::note(&format!(
                        "resume with these names in `--among-file`:\n{}",
                        inventory::format(&to_resume)
                    ));
                }
            }
        }
    }

    /// The command-line options that select these nodes. The names of leaves are untrusted, so they
    /// go into a temporary file unless they are few and plain.
    fn among_options(&self, names: &[&str]) -> Result<Vec<String>, CommandError> {
        let is_short = names.len() <= self.targets.max_names();
        let are_plain = || names.iter().all(|name| inventory::is_plain(name));
        if !self.targets.are_leaves || (is_short && are_plain()) {
            let chunks = names.chunks(NAMES_PER_ARGUMENT);
            return Ok(chunks.map(|chunk| format!("--among={}", chunk.join(","))).collect());
        }

        let path =
            std::env::temp_dir().join(format!("nebula-resume-{:016x}.txt", rand::random::<u64>()));
        files::write(&path, &inventory::format(names))?;
        Ok(vec![format!("--among-file={}", path.display())])
    }
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    stop.wait_for(|is_stopped| *is_stopped).await.discard("the rollout has ended");
}

/// The command line `args` for a POSIX shell, with `among` instead of its own targets.
fn resume_command(args: impl Iterator<Item = String>, among: Vec<String>) -> String {
    const TARGET_OPTIONS: [&str; 3] = ["--on", "--among", "--among-file"];
    let mut args = args.peekable();
    let mut words = Vec::new();
    // Drop the target options before any `--`, both as `--on VALUE` and as `--on=VALUE`.
    while let Some(arg) = args.next_if(|arg| arg != "--") {
        if TARGET_OPTIONS.contains(&&*arg) {
            args.next();
        } else if arg.split_once('=').is_none_or(|(option, _)| !TARGET_OPTIONS.contains(&option)) {
            words.push(arg);
        }
    }

    words.extend(among);
    words.extend(args);
    Vec::from_iter(words.iter().map(|word| output::shell_word(word))).join(" ")
}
