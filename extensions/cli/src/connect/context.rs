//! Named contexts, which store the realm, seeds and cluster secret of a cluster.
//!
//! Each context is a file `contexts/<name>.json` next to the stored cluster secrets, readable only
//! by its owner. `contexts/current` holds the name of the active context.

use std::fs;
use std::path::PathBuf;

use clap_complete::CompletionCandidate;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::files::{self, read_text};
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
        let missing = "cannot locate the context directory; set HOME or MACULA_CONFIG_DIR";
        Ok(Self(files::config_dir().ok_or_else(|| not_run(missing))?.join("contexts")))
    }

    /// The context selected with `nebula context use`.
    pub(crate) fn current() -> Result<Option<(String, Context)>, CommandError> {
        let Ok(contexts) = Self::open() else { return Ok(None) };
        let Some(name) = contexts.current_name() else { return Ok(None) };
        contexts.read(&name).map(|context| Some((name, context)))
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
        context_name(name)
            .map_err(|rule| usage(format!("invalid context name `{name}`: {rule}")))?;
        Ok(self.0.join(format!("{name}.json")))
    }

    pub(crate) fn read(&self, name: &str) -> Result<Context, CommandError> {
        let path = self.path(name)?;
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(self.unknown_context_error(name));
        }

        serde_json::from_str(&read_text(&path)?).map_err(|error| {
            let advice = format!("fix the file, or recreate it with `nebula context add {name}`");
            not_run(format!("invalid context file {}: {error}; {advice}", path.display()))
        })
    }

    pub(crate) fn unknown_context_error(&self, name: &str) -> CommandError {
        usage(match self.names() {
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

/// The names that the shell offers for a context.
pub(crate) fn completions() -> Vec<CompletionCandidate> {
    candidates(ContextDir::open().map(|contexts| contexts.names()).unwrap_or_default())
}
