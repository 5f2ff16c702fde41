//! Runs the `quickstart` package under its former name.

use std::process::ExitCode;

fn main() -> ExitCode {
    quickstart::main()
}
