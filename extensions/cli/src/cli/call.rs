//! Options of `call`.

use std::time::Duration;

use clap::{Args, ValueHint};
use clap_complete::ArgValueCandidates as Names;

use super::inventory::{self, Inventory};
use super::{MulticastOptions, complete};
use crate::values::{MethodName, duration, method};

#[derive(Args, Debug)]
pub(crate) struct CallCommand {
    /// Service and method, such as `Users.find`
    #[arg(value_parser = method, add = Names::new(complete::methods))]
    pub(crate) method: MethodName,
    /// Arguments: by name (`id=42`), by position (`42`), or as one JSON object or array
    pub(crate) arguments: Vec<String>,
    /// Timeout of the call, such as `500ms` or `2s`
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
    /// Call only nodes that match this selector, such as `&db`
    #[arg(long, value_name = "SELECTOR")]
    pub(crate) on: Option<nebula::Selector>,
    /// Call only the nodes with these comma-separated full names, in this order
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with_all = ["on", "key"])]
    among: Vec<String>,
    /// Like `--among`, with one name per line of this file, or of stdin for `-`
    ///
    /// The file is UTF-8, and names may be quoted. Start a header row with `#` to skip it.
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    #[arg(value_parser = inventory::read, conflicts_with_all = ["among", "on", "key"])]
    among_file: Option<Inventory>,
    /// Call leaves, or never call them with `--leaves=false` [default: if only leaves are known to
    /// provide the service]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", conflicts_with = "key")]
    pub(crate) leaves: Option<bool>,
    /// Key of the actor to call, if the service is keyed
    #[arg(long, conflicts_with = "on")]
    pub(crate) key: Option<String>,
    /// Send this request header, such as `tenant=acme`; can be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Record all work that the call causes, and print the id for `nebula trace`
    #[arg(long)]
    pub(crate) trace: bool,
    #[command(flatten)]
    pub(crate) multicast: MulticastOptions,
}

/// Parses `NAME=VALUE`. Names are case-insensitive, as in HTTP.
fn header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as `tenant=acme`")?;
    let name = name.to_ascii_lowercase();
    nebula::Headers::new().insert(&name, value).map_err(|error| error.to_string())?;
    Ok((name, value.to_owned()))
}

impl CallCommand {
    /// The names from `--among` or `--among-file`. Empty if neither is given.
    pub(crate) fn among(&self) -> &[String] {
        self.among_file.as_ref().map_or(&self.among, |inventory| &inventory.0)
    }
}
