//! `judge DIRECTORY` judges the `*.jsonl` ledgers in a directory with the suite's checker. It exits
//! with 1 if they break a rule, and with 2 if it cannot read them.

#[allow(dead_code, unused_imports, reason = "a ledger needs only some of the rules")]
#[path = "../../tests/guarantees/checker/mod.rs"]
mod checker;
#[allow(dead_code, unused_imports, reason = "a ledger fills only a part of a history")]
#[path = "../../tests/guarantees/history/mod.rs"]
mod history;
#[path = "../../tests/guarantees/ledger/mod.rs"]
mod ledger;

use std::path::Path;
use std::process::ExitCode;
use std::{env, fs, io};

use ledger::Ledger;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(env::args_os().skip(1));
    let ledger = match &arguments[..] {
        [directory] => read(Path::new(directory)),
        _ => Err("usage: judge DIRECTORY".to_owned()),
    };
    match ledger.map(Ledger::judge) {
        Ok(report) => {
            println!("{report}");
            ExitCode::from(u8::from(!report.problems.is_empty()))
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn read(directory: &Path) -> Result<Ledger, String> {
    let unreadable =
        |path: &Path, error: io::Error| format!("cannot read {}: {error}", path.display());
    let mut ledger = Ledger::default();
    for entry in fs::read_dir(directory).map_err(|error| unreadable(directory, error))? {
        let path = entry.map_err(|error| unreadable(directory, error))?.path();
        if path.extension().is_some_and(|it| it == "jsonl") {
            let text = fs::read_to_string(&path).map_err(|error| unreadable(&path, error))?;
            ledger.add(&text).map_err(|error| format!("{}: {error}", path.display()))?;
        }
    }
    Ok(ledger)
}
