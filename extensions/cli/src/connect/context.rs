//! Named contexts, which store the realm, seeds and cluster secret of a cluster.
//!
//! Each context is a file `contexts/<name>.json` next to the stored cluster secrets, readable only
//! by its owner. `contexts/current` holds the name of the active context.

use std::path::{Path, PathBuf};
use std::{fs, io};

use macula::identity::Cookie;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::target::{COOKIE_VARIABLE, CliCertificate, DEFAULT_REALM, SEEDS_VARIABLE};
use crate::cli::{self, ClusterOptions, ContextCommand};
use crate::error::{CommandError, CommandResult};
use crate::files as private_file;
use crate::files::access_error;
use crate::output::{self, Output, join_limited};

const CURRENT_FILE: &str = "current";

/// The realm, seeds and cluster secret of one cluster.
#[derive(Deserialize, Serialize)]
pub(crate) struct Context {
    pub(crate) realm: String,
    #[serde(default)]
    pub(crate) seeds: Vec<String>,
    pub(crate) cookie: Option<String>,
    /// The directory with the certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) certs: Option<PathBuf>,
}

/// The directory with the contexts of this user.
pub(crate) struct ContextDir(PathBuf);

impl ContextDir {
    pub(crate) fn open() -> Result<Self, CommandError> {
        let dir = macula::identity::config_dir(|name| std::env::var_os(name));
        let no_dir_error = || {
            CommandError::NotRun(
                "cannot locate the context directory; set HOME or MACULA_CONFIG_DIR".to_owned(),
            )
        };
        Ok(Self(dir.ok_or_else(no_dir_error)?.join("contexts")))
    }

    /// The context selected with `nebula context use`.
    pub(crate) fn current() -> Result<Option<(String, Context)>, CommandError> {
        let Ok(contexts) = Self::open() else { return Ok(None) };
        contexts.current_name().map(|name| contexts.read(&name).map(|it| (name, it))).transpose()
    }

    fn current_name(&self) -> Option<String> {
        let text = read_text(&self.0.join(CURRENT_FILE)).ok()?;
        Some(text.trim().to_owned()).filter(|name| !name.is_empty())
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let files = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let name =
            |file: fs::DirEntry| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned());
        let mut names: Vec<_> = files.filter_map(name).collect();
        names.sort();
        names
    }

    fn path(&self, name: &str) -> Result<PathBuf, CommandError> {
        cli::context_name(name).map_err(|rule| {
            CommandError::Usage(format!("invalid context name `{name}`: {rule}"))
        })?;
        Ok(self.0.join(format!("{name}.json")))
    }

    pub(crate) fn read(&self, name: &str) -> Result<Context, CommandError> {
        let path = self.path(name)?;
        match read_text(&path) {
            Ok(text) => serde_json::from_str(&text).map_err(|error| {
                let advice =
                    format!("fix the file, or recreate it with `nebula context add {name}`");
                CommandError::NotRun(format!(
                    "invalid context file {}: {error}; {advice}",
                    path.display()
                ))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(self.unknown_context_error(name))
            }
            Err(error) => Err(access_error(&path, &error)),
        }
    }

    fn unknown_context_error(&self, name: &str) -> CommandError {
        CommandError::Usage(match self.names() {
            names if names.is_empty() => {
                format!("unknown context `{name}`; create it with `nebula context add`")
            }
            names => format!(
                "unknown context `{name}`; available contexts: {}",
                join_limited(&names, 20)
            ),
        })
    }

    fn write(&self, path: &Path, content: &str) -> CommandResult {
        private_file::write(path, &format!("{content}\n"))
    }
}

/// Reads a file, stripping the byte order mark that some editors add.
fn read_text(path: &Path) -> io::Result<String> {
    let not_utf8 = |_| io::Error::other("the file must be encoded in UTF-8");
    let text = String::from_utf8(fs::read(path)?).map_err(not_utf8)?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Runs the `context` command.
pub(crate) fn run(
    command: Option<&ContextCommand>,
    options: &ClusterOptions,
    output: Output,
) -> CommandResult {
    let contexts = ContextDir::open()?;
    let current = contexts.0.join(CURRENT_FILE);
    match command {
        None | Some(ContextCommand::List) => list(&contexts, output),
        Some(ContextCommand::Add { name, cookie_file }) => {
            let context = new_context(options, cookie_file.as_deref())?;
            contexts.write(&contexts.path(name)?, &format!("{:#}", json!(context)))?;
            let credentials = match (&context.certs, &context.cookie) {
                (Some(_), _) => "with a certificate",
                (None, Some(_)) => "with a cluster secret",
                (None, None) => "without a cluster secret",
            };
            eprintln!(
                "nebula: saved context `{name}` for realm `{}`, {credentials}",
                context.realm
            );
            Ok(())
        }
        Some(ContextCommand::Use { name: Some(name) }) => {
            contexts.read(name)?;
            contexts.write(&current, name)
        }
        Some(ContextCommand::Use { name: None }) => contexts.write(&current, ""),
        Some(ContextCommand::Remove { name }) => {
            if contexts.current_name().as_ref() == Some(name) {
                contexts.write(&current, "")?;
            }
            let path = contexts.path(name)?;
            fs::remove_file(&path).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => contexts.unknown_context_error(name),
                _ => access_error(&path, &error),
            })
        }
    }
}

fn new_context(
    options: &ClusterOptions,
    cookie_file: Option<&Path>,
) -> Result<Context, CommandError> {
    let cookie = match cookie_file {
        // A leading byte order mark is part of the cluster secret, as it is for nodes.
        Some(path) => Some(fs::read_to_string(path).map_err(|error| access_error(path, &error))?),
        None => std::env::var(COOKIE_VARIABLE).ok(),
    };
    if let Some(Err(error)) = cookie.clone().map(Cookie::new) {
        return Err(CommandError::Usage(error.to_string()));
    }
    let mut seeds = options.seeds.clone();
    if seeds.is_empty() {
        let configured = std::env::var(SEEDS_VARIABLE).unwrap_or_default().replace(',', " ");
        let configured = configured.split_whitespace().map(cli::seed).collect::<Result<_, _>>();
        seeds = configured
            .map_err(|error| CommandError::Usage(format!("invalid {SEEDS_VARIABLE}: {error}")))?;
    }
    let certs = CliCertificate::configured(options)?;
    let realm = options.realm.clone().or_else(|| Some(certs.as_ref()?.id.realm.clone()));
    Ok(Context {
        realm: realm.unwrap_or_else(|| DEFAULT_REALM.to_owned()),
        certs: certs.map(|certs| certs.dir),
        cookie: cookie.map(|cookie| cookie.trim_end_matches(['\r', '\n']).to_owned()),
        seeds,
    })
}

/// Never prints a cluster secret.
fn list(contexts: &ContextDir, output: Output) -> CommandResult {
    let mut values = Vec::new();
    let mut rows = Vec::new();
    let current = contexts.current_name();
    for name in contexts.names() {
        let Context { realm, seeds, cookie, certs } = match contexts.read(&name) {
            Ok(context) => context,
            Err(error) => {
                eprintln!("nebula: {}", output::escaped(error.text().unwrap_or_default()));
                continue;
            }
        };
        let is_current = current.as_ref() == Some(&name);
        let has_cookie = cookie.is_some();
        let yes_or_blank = |flag: bool| if flag { "yes" } else { "" }.to_owned();
        let mut value = json!({
            "name": name, "in_use": is_current, "realm": realm, "has_cookie": has_cookie, "seeds": seeds,
        });
        let mut secret = yes_or_blank(has_cookie);
        if let Some(dir) = certs {
            value["certs"] = dir.to_string_lossy().into();
            secret = "certificate".to_owned();
        }
        values.push(value);
        rows.push(vec![name, yes_or_blank(is_current), realm, secret, join_limited(&seeds, 8)]);
    }
    match output {
        Output::Json => output::json(&values.into(), output),
        Output::Table => {
            output::table(&["CONTEXT", "CURRENT", "REALM", "SECRET", "SEEDS"], &[], rows)
        }
    }
}
