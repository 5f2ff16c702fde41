//! Named contexts, which store the realm, seeds and cluster secret of a cluster.
//!
//! Each context is a file `contexts/<name>.json` next to the stored cluster secrets, readable only
//! by its owner. `contexts/current` holds the name of the active context.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap_complete::CompletionCandidate;
use nebula::extend::settings::config_dir;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::{CommandError, CommandResult};
use crate::files::{self, access_error};
use crate::output::join_limited;
use crate::values::{candidates, context_name};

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
        let dir = config_dir(|name| std::env::var_os(name));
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

    pub(crate) fn current_name(&self) -> Option<String> {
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

    pub(crate) fn path(&self, name: &str) -> Result<PathBuf, CommandError> {
        context_name(name).map_err(|rule| {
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

    pub(crate) fn unknown_context_error(&self, name: &str) -> CommandError {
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

    pub(crate) fn write(&self, name: &str, context: &Context) -> CommandResult {
        files::write(&self.path(name)?, &format!("{:#}\n", json!(context)))
    }

    /// An empty name selects no context.
    pub(crate) fn set_current(&self, name: &str) -> CommandResult {
        files::write(&self.0.join(CURRENT_FILE), &format!("{name}\n"))
    }
}

/// Reads a file, stripping the byte order mark that some editors add.
fn read_text(path: &Path) -> io::Result<String> {
    let not_utf8 = |_| io::Error::other("the file must be encoded in UTF-8");
    let text = String::from_utf8(fs::read(path)?).map_err(not_utf8)?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// The names that the shell offers for a context.
pub(crate) fn completions() -> Vec<CompletionCandidate> {
    candidates(ContextDir::open().map(|contexts| contexts.names()).unwrap_or_default())
}
