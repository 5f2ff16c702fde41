//! Starts the processes, and injects the same faults in each cycle.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use e2e::soak::layout::{
    ALLOCATOR_SETTINGS, ANCHOR, BRIDGE, CLIENT, CONTROL, CYCLE, DATABASE_VARIABLE, FAR_BRIDGE,
    FAR_REALM, FAR_SERVER, HUBS, LEAF_COUNT, LEAVES, LOCAL_REALM, OUTER_REALM, OVERLOAD,
    SEED_VARIABLE, SERVERS, START_VARIABLE, WEBS, certs_dir, data_dir, leaf_name, log_file,
};
use e2e::soak::records::{Fact, Fault, FaultKind, Record as _, VIOLATION, now};
use e2e::soak::{Error, Result};
use e2e::{PATIENCE, Process, home, monotonic_us};
use test_support::TestCa;
use test_support::postgres::Postgres;
use tokio::process::Command;
use tokio::time::{Instant, sleep, sleep_until};

const SECOND: Duration = Duration::from_secs(1);
/// The time for the client to start and for the voters to elect a leader.
const WARM_UP: Duration = Duration::from_secs(10);
/// Longer than the timeout of a call, and sometimes long enough to be declared dead.
const FREEZE_TIME: Duration = Duration::from_secs(6);
/// Nodes read their secrets every 2 s.
const ROTATION_PHASE: Duration = Duration::from_secs(6);
/// The realms with a cluster secret. The client's cluster has certificates.
const REALMS: [&str; 2] = [FAR_REALM, OUTER_REALM];
/// All processes, in the order in which they start.
const NAMES: [&str; 10] =
    [ANCHOR, CONTROL, WEBS[0], WEBS[1], WEBS[2], FAR_SERVER, FAR_BRIDGE, BRIDGE, LEAVES, CLIENT];

struct Driver {
    dir: PathBuf,
    database: String,
    /// The start of the first cycle.
    start_us: u64,
    processes: BTreeMap<&'static str, Process>,
    server_starts: u64,
}

/// Runs the cycles, and leaves the records in `dir`.
pub async fn run(cycles: u64, dir: &Path) -> Result<()> {
    let cannot_create = |error| Error::from(format!("cannot create {}: {error}", dir.display()));
    fs::create_dir(dir).map_err(cannot_create)?;
    println!("{cycles} cycles of {CYCLE:?}, with records in {}", dir.display());
    let postgres = Postgres::for_test();
    let database = postgres.database("soak");
    let processes = BTreeMap::new();
    let mut driver = Driver { dir: dir.into(), database, start_us: 0, processes, server_starts: 0 };
    for name in NAMES {
        fs::create_dir_all(data_dir(dir, name))?;
    }
    issue_certificates(dir)?;
    let mut secret = new_secret()?;
    write_secrets(dir, &[("cookie", &secret)])?;
    let mut start = Instant::now();
    for name in NAMES {
        // Only the client, which starts last, uses the start time.
        start = Instant::now() + WARM_UP;
        driver.start_us = monotonic_us() + WARM_UP.as_micros() as u64;
        driver.start(name, home()).await?;
    }
    let start_time = driver.start_us as f64 / 1e6;
    Fact::new("start", start_time).append(dir);
    Fact::new("cycles", cycles).append(dir);
    Fact::new("build", if cfg!(debug_assertions) { "debug" } else { "optimized" }).append(dir);

    for cycle in 0..cycles as u32 {
        let offset = CYCLE * cycle;
        let time = |phase: Duration| start_time + (offset + phase).as_secs_f64();
        let (from, until) = (time(OVERLOAD.start), time(OVERLOAD.end));
        Fault { kind: FaultKind::Overload, node: ANCHOR.into(), start: from, end: until }
            .append(dir);
        // The rotation overlaps the restarts, so that nodes connect in each of its phases.
        let rotation = async {
            sleep_until(start + offset + 18 * SECOND).await;
            rotate(dir, &mut secret).await
        };
        tokio::try_join!(driver.inject_faults(cycle as usize, start + offset), rotation)?;
        sleep_until(start + offset + CYCLE).await;
        let load = fs::read_to_string("/proc/loadavg")?;
        Fact::new("load", load.split(' ').next().unwrap_or_default()).append(dir);
        println!("finished cycle {} of {cycles}", cycle + 1);
    }

    driver.stop(CLIENT).await;
    let deadline = Instant::now() + PATIENCE;
    while postgres.sql("soak", "select count(*) from nebula_jobs") != "0" {
        if Instant::now() > deadline {
            Fact::new(VIOLATION, "some jobs have not completed").append(dir);
            break;
        }
        sleep(SECOND).await;
    }
    Fact::new("starts", driver.server_starts).append(dir);
    for name in NAMES.into_iter().rev().skip(1) {
        driver.stop(name).await;
    }
    Ok(())
}

impl Driver {
    async fn inject_faults(&mut self, cycle: usize, start: Instant) -> Result<()> {
        let at = |seconds: u32| sleep_until(start + seconds * SECOND);
        at(2).await;
        let (name, frozen_at) = (WEBS[(cycle + 1) % WEBS.len()], now());
        let frozen = self.processes[name].freeze().await;
        sleep(FREEZE_TIME).await;
        frozen.thaw().await;
        record(&self.dir, FaultKind::Freeze, name, frozen_at);
        at(12).await;
        let downtime = SECOND * (cycle % 4) as u32;
        self.restart(WEBS[cycle % WEBS.len()], FaultKind::Kill, downtime).await?;
        for (name, seconds) in WEBS.into_iter().zip([21, 27, 33]) {
            at(seconds).await;
            self.restart(name, FaultKind::Restart, Duration::ZERO).await?;
        }
        at(38).await;
        let kind = [FaultKind::Kill, FaultKind::Restart][cycle % 2];
        self.restart(FAR_BRIDGE, kind, Duration::ZERO).await?;
        at(48).await;
        self.restart(LEAVES, FaultKind::Restart, Duration::ZERO).await
    }

    async fn start(&mut self, name: &'static str, addr: std::net::SocketAddr) -> Result<()> {
        let log = File::options().create(true).append(true).open(log_file(&self.dir, name))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["soak", "node", name, &addr.to_string()]).arg(&self.dir).stderr(log);
        command.env_remove("MACULA_COOKIE").env("MACULA_CONFIG_DIR", data_dir(&self.dir, name));
        if name == CONTROL {
            command.envs(ALLOCATOR_SETTINGS);
        }
        command.envs(self.processes.get(ANCHOR).map(|it| (SEED_VARIABLE, it.addr().to_string())));
        command.env(DATABASE_VARIABLE, &self.database);
        command.env(START_VARIABLE, self.start_us.to_string());
        self.processes.insert(name, Process::start(name, command).await);
        self.server_starts += u64::from(SERVERS.contains(&name));
        Ok(())
    }

    /// Shuts a process down gracefully.
    async fn stop(&mut self, name: &str) {
        let status = self.processes.remove(name).expect("a running process").leave().await;
        if !status.success() {
            Fact::new(VIOLATION, format!("{name} exited with {status}")).append(&self.dir);
        }
    }

    async fn restart(&mut self, name: &'static str, kind: FaultKind, down: Duration) -> Result<()> {
        let (start, addr) = (now(), self.processes[name].addr());
        match kind {
            FaultKind::Kill => self.processes.remove(name).expect("a running process").kill().await,
            _ => self.stop(name).await,
        }
        sleep(down).await;
        self.start(name, addr).await?;
        record(&self.dir, kind, name, start);
        Ok(())
    }
}

fn record(dir: &Path, kind: FaultKind, node: &str, start: f64) {
    Fault { kind, node: node.into(), start, end: now() }.append(dir);
}

fn issue_certificates(dir: &Path) -> Result<()> {
    let authority = TestCa::new();
    let issue = |role: &str, name: &str, tags: &str| {
        let dir = certs_dir(dir, name);
        authority.issue(&dir, &format!("{LOCAL_REALM}/{role}/{name}{tags}"));
        fs::write(dir.join("policy.toml"), include_str!("policy.toml"))
    };
    for name in SERVERS {
        issue("member", name, if HUBS.contains(&name) { "/nebula.hub/server" } else { "/server" })?;
    }
    [CLIENT, BRIDGE].into_iter().try_for_each(|name| issue("member", name, ""))?;
    Ok((0..LEAF_COUNT).try_for_each(|number| issue("leaf", &leaf_name(number), ""))?)
}

/// Replaces the secrets of all realms in three phases.
async fn rotate(dir: &Path, secret: &mut String) -> Result<()> {
    let (start, new) = (now(), new_secret()?);
    write_secrets(dir, &[("accepted-cookie", &new)])?;
    sleep(ROTATION_PHASE).await;
    write_secrets(dir, &[("cookie", &new), ("accepted-cookie", secret)])?;
    sleep(ROTATION_PHASE).await;
    for name in NAMES {
        for realm in REALMS {
            fs::remove_file(data_dir(dir, name).join(format!("{realm}.accepted-cookie")))?;
        }
    }
    *secret = new;
    record(dir, FaultKind::Rotation, "all", start);
    Ok(())
}

fn new_secret() -> Result<String> {
    let mut random = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(format!("{:032x}", u128::from_le_bytes(random)))
}

/// Writes the files with these extensions for each node and realm. Each realm has its own secret.
fn write_secrets(dir: &Path, files: &[(&str, &str)]) -> Result<()> {
    for dir in NAMES.map(|name| data_dir(dir, name)) {
        for realm in REALMS {
            for (extension, secret) in files {
                let temporary = dir.join("new-secret");
                let mut options = File::options();
                let mut file = options.write(true).create_new(true).mode(0o600).open(&temporary)?;
                writeln!(file, "{realm}-{secret}")?;
                fs::rename(temporary, dir.join(format!("{realm}.{extension}")))?;
            }
        }
    }
    Ok(())
}
