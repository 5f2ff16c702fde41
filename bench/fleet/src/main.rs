//! What a fleet of devices costs on three nebula hubs, and on a cluster of three NATS servers.
//!
//! The program runs itself in a new network namespace, where the ports are free and the loopback
//! interface counts only its own traffic.

mod nats;
mod nebula;
mod roles;
mod scenario;

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use harness::Failure;
use harness::args::Args;

use crate::nats::Nats;
use crate::nebula::Nebula;
use crate::roles::{Candidate, HOST};
use crate::scenario::{Rows, Settings, measure};

const IN_NAMESPACE: &str = "FLEET_IN_NAMESPACE";

fn main() -> Result<(), Failure> {
    if std::env::var_os(IN_NAMESPACE).is_none() {
        let set_up = format!(
            r#"ip link set lo up mtu 1500 && ip address add {HOST} dev lo &&
               ulimit -n "$(ulimit -Hn)" && exec "$0" "$@""#
        );
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-c", &set_up]).args(std::env::args());
        return Err(format!("cannot run unshare: {}", command.env(IN_NAMESPACE, "1").exec()).into());
    }
    if let Ok(level) = std::env::var("RUST_LOG") {
        let level: tracing_subscriber::filter::LevelFilter = level.parse()?;
        tracing_subscriber::fmt().with_max_level(level).with_writer(std::io::stderr).init();
    }
    let mut args = Args::new(std::env::args().skip(1));
    match args.option("--child").as_deref() {
        Some("hub") => nebula::run_hub(args),
        Some(Nebula::NAME) => roles::run::<Nebula>(args),
        Some(Nats::NAME) => roles::run::<Nats>(args),
        Some(other) => Err(format!("unknown role `{other}`").into()),
        None => compare(args),
    }
}

fn compare(mut args: Args) -> Result<(), Failure> {
    let devices = args.number_option("--devices", 10_000)?;
    let idle = Duration::from_secs(args.number_option("--idle", 120)?);
    let only = args.option("--only");
    args.end()?;
    if devices == 0 || idle.is_zero() {
        return Err("--devices and --idle must be at least 1".into());
    }
    let (has_nebula, has_nats) = match only.as_deref() {
        None => (true, true),
        Some(Nebula::NAME) => (true, false),
        Some(Nats::NAME) => (false, true),
        Some(_) => return Err("--only must be `nebula` or `nats`".into()),
    };
    let provenance = harness::machine::provenance()?.replace("--release", "--release -p fleet");
    let nats = has_nats.then(nats::versions).transpose()?;
    let dir = tempfile::tempdir()?;
    roles::issue_certificates(dir.path(), devices);
    // All processes find their certificates here.
    std::env::set_current_dir(&dir)?;

    let settings = Settings { devices, idle };
    let mut columns = Vec::new();
    if has_nebula {
        columns.push((Nebula::NAME.to_owned(), measure::<Nebula>(settings)?));
    }
    if let Some(versions) = nats {
        columns.push((versions, measure::<Nats>(settings)?));
    }
    println!("{provenance}");
    print_table(devices, &columns);
    Ok(())
}

fn print_table(devices: usize, columns: &[(String, Rows)]) {
    let names = Vec::from_iter(columns.iter().map(|(name, _)| name.as_str()));
    println!("| {devices} devices | {} |", names.join(" | "));
    println!("|---|{}", "---|".repeat(columns.len()));
    for (what, _) in &columns[0].1 {
        let cells = columns.iter().map(|(_, rows)| {
            rows.iter().find(|row| row.0 == *what).map_or("not measured", |row| &row.1)
        });
        println!("| {what} | {} |", Vec::from_iter(cells).join(" | "));
    }
}
