//! A reader's terminal.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use test_support::{require, workspace_program};

/// Replaces `cargo run -q --` and `cargo test` by the binaries that are already built. Like cargo,
/// a background job becomes the program, so that `kill` reaches it.
const CARGO: &str = r#"cargo() {
    if [ "$1" = test ]; then "$TESTS" tests::
    elif ((BASHPID == $$)); then "$PROGRAM" "${@:4}" 2>&1
    else exec "$PROGRAM" "${@:4}" 2>&1
    fi
}"#;
/// The CLI prints JSON to a pipe, but a reader has a terminal.
const NEBULA: &str = r#"nebula() { "$CLI" --table "$@" 2>&1; }"#;
const END_MARKER: &str = "end of the command";
/// Only a failing test waits this long.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(90);

/// A bash whose nodes discover no others. It is killed with its jobs when dropped.
pub struct Shell {
    child: Child,
    lines: Receiver<String>,
}

impl Shell {
    pub fn start(command: &[&str], home: &Path, step: usize) -> Self {
        let mut child = Command::new(require(command[0]))
            .args(&command[1..])
            .current_dir(home)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", home)
            .env("STEP", step.to_string())
            .env("PROGRAM", env!("CARGO_BIN_EXE_tutorial"))
            .env("TESTS", std::env::current_exe().unwrap())
            .env("NODE__DEFAULT_TIMEOUT", "60s")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let mut shell = Self { child, lines };
        shell.set_up(CARGO);
        shell.set_up("export MACULA_RUNTIME_DIR=~/$$/run MACULA_CONFIG_DIR=~/$$/config");
        shell
    }

    /// Defines the command `nebula`.
    pub fn install_cli(&mut self) {
        self.set_up(&format!("CLI='{}'", workspace_program("nebula").display()));
        self.set_up(NEBULA);
    }

    /// Runs a command that must succeed without output.
    pub fn set_up(&mut self, command: &str) {
        assert_eq!(self.run(&format!("{command}; echo $?"), 1), ["0"]);
    }

    /// Runs a command and returns the terminal's output. Waits for at least `min_lines`, which may
    /// come from background jobs.
    pub fn run(&mut self, command: &str, min_lines: usize) -> Vec<String> {
        println!("$ {command}");
        writeln!(self.child.stdin.as_ref().unwrap(), "{command}\necho {END_MARKER}").unwrap();
        let mut output = Vec::new();
        let mut has_returned = false;
        while !has_returned || output.len() < min_lines {
            let line = self.lines.recv_timeout(OUTPUT_TIMEOUT).expect("more output");
            if line == END_MARKER {
                has_returned = true;
            } else {
                println!("{line}");
                output.push(line);
            }
        }
        output
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        let kill_group = format!("kill -KILL -- -{}", self.child.id());
        let _ = Command::new("bash").args(["-c", &kill_group]).status();
        let _ = self.child.wait();
    }
}
