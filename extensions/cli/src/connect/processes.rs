//! Finds nodes on this machine that local discovery misses: nodes in system services and
//! containers.
//!
//! On Linux, root and the owner of a process can read its environment and open files in `/proc`.
//! Other systems have no `/proc`, so only the CLI's own environment is used there.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use nebula::extend::settings::{config_dir, parse_listen};
use nebula::nodes::NodeId;

use super::certs::CERTS_VARIABLE;
use super::{COOKIE_VARIABLE, DEFAULT_REALM};

/// Maximum number of bytes read from the environment of a process, and from its files.
const MAX_ENVIRONMENT_BYTES: u64 = 1 << 20;
#[cfg(unix)]
const MAX_FILE_BYTES: u64 = 8 << 10;

type EnvVars = BTreeMap<String, String>;

/// A process that runs a node.
pub(crate) struct NodeProcess {
    pub(crate) realm: String,
    pub(crate) addr: SocketAddr,
    /// The cluster secret. `None` for a node with only certificates, and for the CLI's own
    /// environment, where the secret is resolved the same way as on a node.
    pub(crate) cookie: Option<String>,
    /// The certificate directory, if a variable names it.
    pub(crate) certs: Option<PathBuf>,
    pub(crate) is_same_user: bool,
}

/// The node configured by this process's environment variables.
pub(crate) fn from_env() -> Option<NodeProcess> {
    let text = |text: OsString| text.into_string().ok();
    let variables = std::env::vars_os().filter_map(|(name, value)| text(name).zip(text(value)));
    let variables = variables.collect();
    let (realm, addr) = configured_node(&variables)?;
    let certs = certs_dir(&variables).map(PathBuf::from);
    Some(NodeProcess { realm, addr, cookie: None, certs, is_same_user: true })
}

/// The nodes in the network namespace of this process. If `MACULA_RUNTIME_DIR` is set, only nodes
/// that use that directory.
pub(crate) fn find() -> Vec<NodeProcess> {
    let runtime_dir = std::env::var_os("MACULA_RUNTIME_DIR").filter(|dir| !dir.is_empty());
    let runtime_dir = runtime_dir.map(|dir| fs::canonicalize(&dir).unwrap_or_else(|_| dir.into()));
    let net_namespace = |process: &Path| fs::read_link(process.join("ns/net")).ok();
    let cli_namespace = net_namespace(Path::new("/proc/self"));
    let lock_holders = lock_holders();

    let mut from_address_files = Vec::new();
    let mut configured = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let process = entry.path();
        let id = entry.file_name().into_string().unwrap_or_default();
        let is_other_process = id.parse().is_ok_and(|id: u32| id != std::process::id());
        if !is_other_process || net_namespace(&process) != cli_namespace {
            continue;
        }

        let Some(variables) = variables(&process) else { continue };
        let node = |(realm, addr): (String, SocketAddr)| {
            let cookie = variables.get(COOKIE_VARIABLE).cloned();
            let cookie = cookie.or_else(|| cookie_in_file(&process, &variables, &realm));
            let certs = certs_dir(&variables).map(|dir| resolve_in_process(&process, dir.as_ref()));
            let is_same_user = real_uid(&process) == real_uid(Path::new("/proc/self"));
            let has_credentials = cookie.is_some() || certs.is_some();
            has_credentials.then_some(NodeProcess { realm, addr, cookie, certs, is_same_user })
        };
        if lock_holders.contains(&id) {
            from_address_files
                .extend(address_files(&process, runtime_dir.as_deref()).filter_map(node));
        }
        configured
            .extend(configured_node(&variables).filter(|_| runtime_dir.is_none()).and_then(node));
    }

    // Environment variables alone do not prove that a node is running.
    match (from_address_files.is_empty(), from_env()) {
        (false, _) => from_address_files,
        (true, Some(from_env)) => vec![from_env],
        (true, None) => configured,
    }
}

/// The PIDs that hold a file lock, as each node does on its address file.
fn lock_holders() -> BTreeSet<String> {
    let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
    // 1: FLOCK  ADVISORY  WRITE 4711 00:19:92 0 EOF
    locks.lines().filter_map(|line| line.split_whitespace().nth(4)).map(str::to_owned).collect()
}

fn variables(process: &Path) -> Option<EnvVars> {
    let mut bytes = Vec::new();
    let file = File::open(process.join("environ")).ok()?;
    file.take(MAX_ENVIRONMENT_BYTES).read_to_end(&mut bytes).ok()?;

    let pairs = bytes
        .split(|byte| *byte == 0)
        .filter_map(|pair| str::from_utf8(pair).ok()?.split_once('='));
    Some(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Reads a node's realm and address from variables such as `NODE__LISTEN`.
fn configured_node(variables: &EnvVars) -> Option<(String, SocketAddr)> {
    variables.iter().find_map(|(name, value)| {
        let prefix = name.strip_suffix("__LISTEN")?;
        let mut addr = parse_listen(value).ok().filter(|addr| addr.port() != 0)?;
        if addr.ip().is_unspecified() {
            addr.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let realm = variables.get(&format!("{prefix}__REALM"));
        // Other programs also use variables that end in `__LISTEN`.
        let is_node = prefix == "NODE"
            || realm.is_some()
            || [COOKIE_VARIABLE, CERTS_VARIABLE].iter().any(|name| variables.contains_key(*name));
        is_node.then(|| (realm.map_or(DEFAULT_REALM, String::as_str).to_owned(), addr))
    })
}

/// The realms and addresses in the files `<realm>/<node id>.….addr` that a process has open.
fn address_files(
    process: &Path,
    runtime_dir: Option<&Path>,
) -> impl Iterator<Item = (String, SocketAddr)> {
    fs::read_dir(process.join("fd")).into_iter().flatten().flatten().filter_map(move |descriptor| {
        let path = fs::read_link(descriptor.path()).ok()?;
        let (id, _) = path.file_name()?.to_str()?.strip_suffix(".addr")?.split_once('.')?;
        if id.parse::<NodeId>().is_err() || runtime_dir.is_some_and(|dir| !path.starts_with(dir)) {
            return None;
        }

        let realm = path.parent()?.file_name()?.to_str()?.to_owned();
        Some((realm, read_if_owned(process, &descriptor.path())?.trim_end().parse().ok()?))
    })
}

fn cookie_in_file(process: &Path, variables: &EnvVars, realm: &str) -> Option<String> {
    let dir = config_dir(|name| variables.get(name).map(OsString::from))?;
    read_if_owned(process, &resolve_in_process(process, &dir).join(format!("{realm}.cookie")))
}

fn certs_dir(variables: &EnvVars) -> Option<&String> {
    variables
        .get("NODE__CERTS")
        .or_else(|| variables.get(CERTS_VARIABLE))
        .filter(|dir| !dir.is_empty())
}

/// Resolves a path as the process does, which may run in a container.
fn resolve_in_process(process: &Path, path: &Path) -> PathBuf {
    match path.strip_prefix("/") {
        Ok(from_root) => process.join("root").join(from_root),
        Err(_) => process.join("cwd").join(path),
    }
}

/// The real user id of a process, even if it runs a setuid program.
fn real_uid(process: &Path) -> Option<u32> {
    let status = fs::read_to_string(process.join("status")).ok()?;
    status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:")?.split_whitespace().next()?.parse().ok())
}

/// Reads a file only if it is owned by the user running `process`. This keeps a CLI run as root
/// from being tricked into reading a file that is off limits to that user.
#[cfg(unix)]
fn read_if_owned(process: &Path, path: &Path) -> Option<String> {
    use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};

    // Opening a FIFO would block forever.
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = File::options().read(true).custom_flags(flags).open(path).ok()?;
    let real_uid = real_uid(process)?;
    if !file.metadata().is_ok_and(|file| file.is_file() && file.uid() == real_uid) {
        return None;
    }

    let mut text = String::new();
    file.take(MAX_FILE_BYTES).read_to_string(&mut text).ok()?;
    Some(text)
}

#[cfg(not(unix))]
fn read_if_owned(_: &Path, _: &Path) -> Option<String> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_name_a_node_only_when_they_have_its_port() {
        for (variables, expected) in [
            ("NODE__LISTEN=[::]:9443 NODE__REALM=shop", Some("shop 127.0.0.1:9443")),
            ("NODE__LISTEN=10.0.0.1:7", Some("default 10.0.0.1:7")),
            ("APP__LISTEN=0.0.0.0:7 MACULA_COOKIE=c", Some("default 127.0.0.1:7")),
            ("NODE__LISTEN=0.0.0.0:0 NODE__REALM=shop", None),
            ("WEB__LISTEN=0.0.0.0:80 AUTH__REALM=staff", None),
            ("NODE__LISTEN=nowhere", None),
        ] {
            let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            let node = configured_node(&pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).collect());
            let node = node.map(|(realm, addr)| format!("{realm} {addr}"));
            assert_eq!(node.as_deref(), expected, "{variables}");
        }
    }
}
