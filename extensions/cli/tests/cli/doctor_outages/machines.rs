//! Processes on the machines of `tests/support/wide-network`, and the operator who inspects them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::thread::sleep;
use std::time::{Duration, Instant};

use tempfile::TempDir;

const NEBULA: &str = env!("CARGO_BIN_EXE_nebula");
const COOKIE: &str = "the cookie of the worst night";
const SEED: &str = "10.99.0.1:9443";
const RELAY: &str = "10.99.0.1:9444";
/// The time within which `doctor` must report a failure.
pub(crate) const MINUTE: Duration = Duration::from_secs(60);

type EnvVars<'a> = &'a [(&'a str, &'a str)];

pub(crate) struct Machines {
    dir: TempDir,
    /// Each process with its restart command, keyed by label. The label is the node name unless
    /// `NAME` is set.
    processes: BTreeMap<String, (Child, Command)>,
}

impl Machines {
    pub(crate) fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap(), processes: BTreeMap::new() }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// Returns a command with the environment of a root shell that has no cluster configuration.
    fn command(&self, machine: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", machine]).env_clear();
        command.env("PATH", std::env::var_os("PATH").unwrap());
        command.env("HOME", self.path(machine)).env("XDG_RUNTIME_DIR", self.path(machine));
        // In the shared temporary directory, the CLI would find the realms of other tests.
        command.env("TMPDIR", self.path(machine));
        fs::create_dir_all(self.path(machine)).unwrap();
        command
    }

    /// Starts a node like a system service: with its own runtime directory, and the cluster secret
    /// in an environment variable.
    fn start(&mut self, machine: &str, label: &str, program: &[&str], variables: EnvVars) {
        let mut command = self.command(machine);
        command.args(program).env("NAME", label).env("NEBULA_MACHINE", machine);
        command.env("NODE__REALM", "shop").env("NODE__LISTEN", "0.0.0.0:0");
        command.env("MACULA_COOKIE", COOKIE).env("MACULA_SEEDS", format!("{SEED},{RELAY}"));
        command.env("MACULA_RUNTIME_DIR", self.path(&format!("{machine}/service")));
        let log = File::options().append(true).create(true).open(self.log_file(label)).unwrap();
        command.envs(variables.iter().copied()).stdout(log.try_clone().unwrap()).stderr(log);
        self.processes.insert(label.to_owned(), (command.spawn().unwrap(), command));
    }

    /// Starts the [program](crate::doctor_outages::node) on a machine.
    pub(crate) fn start_node(&mut self, machine: &str, label: &str, variables: EnvVars) {
        let program = test_support::rerun_args();
        let program = program.each_ref().map(String::as_str);
        let has_own_clock = variables.iter().any(|(name, _)| *name == "FAKETIME");
        let library = has_own_clock.then(faketime_library);
        let mut variables = variables.to_vec();
        if let Some(library) = &library {
            variables.extend([("LD_PRELOAD", &**library), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        }
        variables.push((crate::doctor_outages::PART, "node"));
        self.start(machine, label, &program, &variables);
    }

    pub(crate) fn start_relay(&mut self) {
        let program = [NEBULA, "relay", "--realm=shop", "--name=relay-1", "--listen", RELAY];
        self.start("r", "relay-1", &program, &[]);
    }

    pub(crate) fn signal(&self, label: &str, signal: &str) {
        sh(&format!("kill -s {signal} {}", self.processes[label].0.id()));
    }

    /// Stops a process with `KILL`, or gracefully with `TERM`.
    pub(crate) fn end(&mut self, label: &str, signal: &str) {
        self.signal(label, signal);
        self.processes.get_mut(label).unwrap().0.wait().unwrap();
    }

    pub(crate) fn start_again(&mut self, label: &str) {
        let (child, command) = self.processes.get_mut(label).unwrap();
        *child = command.spawn().unwrap();
    }

    fn log_file(&self, label: &str) -> PathBuf {
        self.dir.path().join(format!("{label}.log"))
    }

    pub(crate) fn log(&self, label: &str) -> String {
        fs::read_to_string(self.log_file(label)).unwrap()
    }

    /// Runs the CLI on a machine, without a seed, realm or cluster secret. Returns its exit status
    /// and output.
    pub(crate) fn nebula(&self, machine: &str, args: &str) -> (i32, String) {
        let mut command = self.command(machine);
        let Output { status, stdout, stderr } =
            command.args([NEBULA, "--table"]).args(args.split(' ')).output().unwrap();
        (status.code().unwrap(), String::from_utf8([stdout, stderr].concat()).unwrap())
    }

    /// Runs the CLI once. Its output must contain these [parts](has).
    #[track_caller]
    pub(crate) fn expect(&self, args: &str, status: i32, expected: &[&str]) {
        let (ended, printed) = self.nebula("r", args);
        println!("$ nebula {args}\n{printed}");
        let is_right = ended == status && has(&printed, expected);
        assert!(is_right, "status {ended}, or not {expected:?}\n{}", self.log("db-1"));
    }

    /// Waits until `doctor` fails on a machine and its output contains these [parts](has).
    #[track_caller]
    pub(crate) fn expect_problem(&self, case: &str, machine: &str, expected: &[&str]) {
        self.wait_for_doctor(case, machine, MINUTE, |status, printed| {
            status == 1 && printed.starts_with("unhealthy") && has(printed, expected)
        });
    }

    /// Waits until `doctor` reports no problem and the given number of nodes.
    #[track_caller]
    pub(crate) fn expect_health(&self, nodes: usize) {
        let expected = [&*format!("has {nodes} nodes"), "✓ voters: 3 of 3", "✓ services"];
        self.wait_for_doctor("healthy", "r", 2 * MINUTE, |status, printed| {
            status == 0 && !printed.contains('✗') && has(printed, &expected)
        });
    }

    #[track_caller]
    pub(crate) fn wait_for_doctor(
        &self,
        case: &str,
        machine: &str,
        limit: Duration,
        is_right: impl Fn(i32, &str) -> bool,
    ) {
        let began = Instant::now();
        loop {
            let (status, printed) = self.nebula(machine, "doctor --verbose");
            if is_right(status, &printed) {
                let lines = printed.lines().filter(|line| !line.starts_with('✓'));
                println!("== {case}, after {} s", began.elapsed().as_secs());
                return lines.for_each(|line| println!("{line}"));
            }
            if began.elapsed() > limit {
                for label in self.processes.keys() {
                    let log = self.log(label);
                    let last = Vec::from_iter(log.lines().rev().take(6));
                    last.iter().rev().for_each(|line| println!("{label}: {line}"));
                }
                panic!(
                    "{case}: on {machine}, `doctor` exited with {status} and printed:\n{printed}"
                );
            }
            sleep(Duration::from_secs(2));
        }
    }
}

/// Returns whether `text` contains every pattern. In a pattern, `…` is a wildcard.
pub(crate) fn has(text: &str, expected: &[&str]) -> bool {
    expected.iter().all(|parts| {
        parts.split('…').try_fold(text, |rest, part| Some(rest.split_once(part)?.1)).is_some()
    })
}

pub(crate) fn sh(script: &str) {
    assert!(Command::new("bash").args(["-ec", script]).status().unwrap().success(), "{script}");
}

/// Returns the path of libfaketime. It is preloaded directly, since the `faketime` wrapper would
/// intercept the node's signals.
fn faketime_library() -> String {
    let asked = Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
    let Output { status, stdout, stderr } = asked.unwrap();
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap().trim().to_owned()
}
