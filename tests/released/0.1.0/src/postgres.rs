//! A Postgres server in a temporary folder, which ends with this process however that ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Waits until its input is closed.
const CLEAN_UP: &str = r#"trap '' INT TERM; read _; "$0" stop -D data -m immediate; rm -rf "$PWD""#;

/// The folder with the programs of the server: in `PATH`, or where Debian has them.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian = versions.map(|version| version.path().join("bin")).max();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut folders = std::env::split_paths(&path).chain(debian);
    let initdb = folders.find_map(|folder| folder.join("initdb").canonicalize().ok())?;
    initdb.parent().map(Path::to_owned)
}

/// It has the database `shop`, and listens on a Unix socket only.
#[derive(Debug)]
pub struct Postgres {
    programs: PathBuf,
    home: PathBuf,
    cleaner: Option<Child>,
}

impl Postgres {
    /// Panics if Postgres is not installed.
    pub fn start() -> Self {
        let programs = programs().expect("this test needs Postgres");
        let home = tempfile::Builder::new().prefix("pg").tempdir().unwrap().keep();
        let mut server = Self { programs, home, cleaner: None };
        let mut cleaner = server.command("/bin/sh");
        cleaner.args(["-c", CLEAN_UP]).arg(server.programs.join("pg_ctl"));
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        server.cleaner = Some(cleaner.spawn().unwrap());
        let init = "-D data -U postgres -A trust -E UTF8 --no-locale -N";
        server.run("initdb", &Vec::from_iter(init.split(' ')));
        let options = format!("-F -h '' -k '{}'", server.home.display());
        server.run("pg_ctl", &["start", "-D", "data", "-l", "log", "-t", "120", "-o", &options]);
        server.run("psql", &["-X", "-d", &server.url_of("postgres"), "-c", "create database shop"]);
        server
    }

    pub fn url(&self) -> String {
        self.url_of("shop")
    }

    pub fn url_of(&self, database: &str) -> String {
        let host = self.home.display().to_string().replace('/', "%2F");
        format!("postgres://postgres@{host}/{database}")
    }

    /// Returns the rows as lines.
    pub fn sql(&self, sql: &str) -> String {
        self.run("psql", &["-XqAt", "-v", "ON_ERROR_STOP=1", "-d", &self.url(), "-c", sql])
    }

    /// All of `shop` as plain SQL.
    pub fn dump(&self) -> String {
        let dump = self.run("pg_dump", &["-d", &self.url(), "--no-owner", "--inserts"]);
        let is_sql = |line: &&str| !line.is_empty() && !line.starts_with(['-', '\\']);
        dump.lines().filter(is_sql).map(|line| format!("{line}\n")).collect()
    }

    fn run(&self, program: &str, args: &[&str]) -> String {
        let output = self.command(self.programs.join(program)).args(args).output().unwrap();
        assert!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.current_dir(&self.home).env_clear().env("PATH", "/usr/bin:/bin");
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt as _, chown};
            use std::os::unix::process::CommandExt as _;

            // Postgres refuses to run as root.
            const NOBODY: u32 = 65_534;
            if matches!(self.home.metadata().unwrap().uid(), 0 | NOBODY) {
                chown(&self.home, Some(NOBODY), Some(NOBODY)).unwrap();
                command.uid(NOBODY).gid(NOBODY);
            }
            command.process_group(0);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // `wait` closes its input.
        let _ = self.cleaner.as_mut().map(Child::wait);
    }
}
