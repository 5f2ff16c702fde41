//! A Postgres server in a temporary directory, which stops when this process exits for any reason.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Postgres refuses to run as root.
const NOBODY: u32 = 65_534;
/// A cleanup script that blocks until its standard input is closed.
const CLEAN_UP: &str = r#"trap '' INT TERM; read _; "$0" stop -D data -m immediate; rm -rf "$PWD""#;
/// Runs PgBouncer until standard input is closed.
const RUN_POOLER: &str = r#""$0" -q pooler.ini & read _; kill -9 $!"#;
/// Only names the pooler's Unix socket.
const POOLER_PORT: u16 = 6432;

/// The directory of the server binaries. Debian keeps it out of `PATH`, but has `pg_config` in
/// `PATH`.
fn programs() -> PathBuf {
    let asked = Command::new("pg_config").arg("--bindir").output();
    let folder = asked.map(|asked| PathBuf::from(String::from_utf8_lossy(&asked.stdout).trim()));
    folder.ok().filter(|folder| folder.join("initdb").is_file()).unwrap_or_else(|| {
        let initdb = crate::require("initdb").canonicalize().unwrap();
        initdb.parent().unwrap().to_owned()
    })
}

pub struct Postgres {
    programs: PathBuf,
    home: PathBuf,
    is_root: bool,
    port: u16,
    cleaner: Option<Child>,
}

impl Postgres {
    /// Creates a server that listens on a Unix socket, and does not start it. Panics if Postgres
    /// is not installed.
    pub fn create(initdb: &[&str]) -> Self {
        let programs = programs();
        let home = tempfile::Builder::new().prefix("pg").tempdir().unwrap().keep();
        let is_root = home.metadata().unwrap().uid() == 0;
        if is_root {
            chown(&home, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let mut server = Self { programs, home, is_root, port: 5432, cleaner: None };
        let mut cleaner = server.command("/bin/sh");
        cleaner.args(["-c", CLEAN_UP]).arg(server.programs.join("pg_ctl")).process_group(0);
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        server.cleaner = Some(cleaner.spawn().unwrap());
        let usual =
            ["-D", "data", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "-N"];
        server.run("initdb", &[&usual[..], initdb].concat());
        server.set("listen_addresses = ''");
        server.set(&format!("unix_socket_directories = '{}'", server.home.display()));
        server
    }

    /// Starts a server for tests, with `fsync` off.
    pub fn for_test() -> Self {
        let server = Self::create(&[]);
        server.set("fsync = off\nmax_connections = 400\nshared_buffers = 32MB");
        server.start();
        server
    }

    /// Adds settings for the next start.
    pub fn set(&self, lines: &str) {
        let file = self.home.join("data/postgresql.conf");
        fs::write(&file, format!("{}{lines}\n", fs::read_to_string(&file).unwrap())).unwrap();
    }

    pub fn start(&self) {
        assert!(self.start_with_file_limit(None), "{}", self.log());
    }

    /// Starts the server with its files limited to `blocks` blocks of 512 bytes. Returns whether it
    /// started.
    pub fn start_with_file_limit(&self, blocks: Option<u32>) -> bool {
        let limit = blocks.map_or(String::new(), |blocks| format!("ulimit -f {blocks};"));
        let script = format!(r#"{limit} exec "$0" start -D data -l log -t 120"#);
        let mut start = self.command("/bin/sh");
        start.args(["-c", &script]).arg(self.programs.join("pg_ctl"));
        start.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap().success()
    }

    /// Starts the server so that it also listens on a free loopback port, and returns the port.
    pub fn start_on_loopback(&mut self) -> u16 {
        // Another program may take the port first.
        for _ in 0..10 {
            let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr();
            self.port = free.unwrap().port();
            self.set(&format!("listen_addresses = '127.0.0.1'\nport = {}", self.port));
            if self.start_with_file_limit(None) {
                return self.port;
            }
        }
        panic!("{}", self.log());
    }

    /// `mode` is `fast`, or `immediate` for a crash.
    pub fn stop(&self, mode: &str) {
        self.run("pg_ctl", &["stop", "-D", "data", "-t", "120", "-m", mode]);
    }

    pub fn url(&self, database: &str) -> String {
        let (host, port) = (self.home.display().to_string().replace('/', "%2F"), self.port);
        format!("postgres://postgres@{host}:{port}/{database}")
    }

    /// Starts PgBouncer in transaction mode, with `size` connections to `database`. Returns a guard
    /// that stops it, and its URL.
    pub fn pooler(&self, database: &str, size: u32) -> (Pooler, String) {
        let (home, port) = (self.home.display(), self.port);
        let settings = format!(
            "[databases]\n{database} = host={home} port={port} user=postgres\n[pgbouncer]\n\
             pool_mode = transaction\ndefault_pool_size = {size}\nauth_type = any\n\
             ignore_startup_parameters = extra_float_digits\n\
             listen_port = {POOLER_PORT}\nunix_socket_dir = {home}\n"
        );
        fs::write(self.home.join("pooler.ini"), settings).unwrap();
        let mut pooler = self.command("/bin/sh");
        pooler.args(["-c", RUN_POOLER]).arg(crate::require("pgbouncer"));
        let pooler = Pooler(pooler.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
        let socket = self.home.join(format!(".s.PGSQL.{POOLER_PORT}"));
        let is_listening = (0..6000).any(|_| {
            std::thread::sleep(Duration::from_millis(20));
            UnixStream::connect(&socket).is_ok()
        });
        assert!(is_listening, "PgBouncer did not start");
        (pooler, self.url(database).replace(&format!(":{port}/"), &format!(":{POOLER_PORT}/")))
    }

    /// Creates a database, and returns its URL.
    pub fn database(&self, name: &str) -> String {
        self.sql("postgres", &format!("create database {name}"));
        self.url(name)
    }

    /// Returns the rows as lines.
    pub fn sql(&self, database: &str, sql: &str) -> String {
        let url = self.url(database);
        self.run("psql", &["-XqAt", "-v", "ON_ERROR_STOP=1", "-d", &url, "-c", sql])
    }

    /// Runs a Postgres binary, or another program by its full path, in the server's directory.
    pub fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(self.programs.join(program)).args(args).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    pub fn home(&self) -> &Path {
        &self.home
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.join("log")).unwrap_or_default()
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.current_dir(&self.home).env_clear().env("PATH", "/usr/bin:/bin");
        if self.is_root {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }
}

pub struct Pooler(Child);

impl Drop for Pooler {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // `wait` closes the cleaner's standard input.
        let _ = self.cleaner.as_mut().map(Child::wait);
    }
}
