//! Soak test: two bridged clusters use every feature while faults are injected. Requires Linux
//! and Postgres.
//!
//! | command | effect |
//! |---|---|
//! | `soak [SECONDS [DIRECTORY]]` | runs for an hour by default, writes its records to a new directory, and reports |
//! | `soak report DIRECTORY [PAGE]` | reports on the records again, and updates the results in a Markdown page and the plot beside it |
//!
//! The test fails if no injected fault explains a failed call, if an invariant is violated, or if a
//! resource grows by more than 1 % per hour (memory: 1 MiB) in a run of at least an hour.
//!
//! `SOAK_RATE` sets the operations per second (50), `SOAK_TIMEOUT` their timeout in seconds (5),
//! and `RUST_LOG` filters the logs of the nodes.

// The records can be read on any platform, but only Linux writes them.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

mod contract;
#[cfg(target_os = "linux")]
mod driver;
mod nodes;
mod plot;
mod report;
mod sampler;
mod workload;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use e2e::soak::{Error, Result};

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> ExitCode {
    match run(args).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &[String]) -> Result<()> {
    let default_dir = || std::env::temp_dir().join(format!("soak-{}", std::process::id()));
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["node", name, addr, dir] => nodes::run(name, addr.parse()?, Path::new(dir)).await,
        ["report", dir] => report::write(Path::new(dir), None),
        ["report", dir, page] => report::write(Path::new(dir), Some(Path::new(page))),
        [] => soak(3600, default_dir()).await,
        [seconds] => soak(seconds.parse()?, default_dir()).await,
        [seconds, dir] => soak(seconds.parse()?, dir.into()).await,
        _ => Err(Error::from("usage: soak [SECONDS [DIRECTORY]], or soak report DIRECTORY [PAGE]")),
    }
}

#[cfg(target_os = "linux")]
async fn soak(seconds: u64, dir: PathBuf) -> Result<()> {
    let dir = std::path::absolute(dir)?;
    driver::run(seconds.div_ceil(e2e::soak::layout::CYCLE.as_secs()), &dir).await?;
    report::write(&dir, None)
}

#[cfg(not(target_os = "linux"))]
async fn soak(_: u64, _: PathBuf) -> Result<()> {
    Err(Error::from("the soak test requires Linux"))
}
