//! Tests the configuration modules together.

mod cases;
mod laws;
mod losses;
mod types;
mod variants;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;

/// The configuration of a service.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Store {
    decimals: u8,
    label: String,
    pool: Pool,
    ports: Vec<u16>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Pool {
    max: u32,
    password: String,
}

impl Default for Pool {
    fn default() -> Self {
        Self { max: 8, password: "hunter2".into() }
    }
}

/// The configuration of a plugin.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
struct Limit {
    per_second: u64,
}

fn plugin(name: &str) -> SectionId {
    SectionId::Plugin(name.into())
}

fn section<C: DeserializeOwned + Serialize + Send + Sync + 'static>(
    part: &SectionId,
    value: C,
) -> SectionDefinition {
    SectionDefinition::new(part, value, None).unwrap()
}

/// The sections of a store with at most 12 decimals, and of the plugin `limit`.
fn sections() -> SectionDefinitions {
    let validate = |store: &Store| match store.decimals {
        0..=12 => Ok(()),
        _ => Err(Invalid::new("decimals", "there are at most 12")),
    };
    let store = Store::default();
    let own = SectionDefinition::new(&SectionId::Service, store, Some(Box::new(validate))).unwrap();
    let limit = plugin("limit");
    let limits = section(&limit, Limit { per_second: 100 });
    BTreeMap::from([(SectionId::Service, own), (limit, limits)])
}

fn file(text: &str) -> ConfigChange {
    ConfigChange::Layer(LayerValues::file(Path::new("users.toml"), text).unwrap())
}

fn environment(variables: &[(&str, &str)]) -> ConfigChange {
    ConfigChange::Layer(LayerValues::environment("USERS", owned(variables)).unwrap())
}

fn start(text: &str) -> ConfigChange {
    ConfigChange::Layer(LayerValues::start(text.into()).unwrap())
}

fn runtime(text: &str) -> ConfigChange {
    ConfigChange::Layer(LayerValues::runtime(text.into()).unwrap())
}

fn owned(variables: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
    variables.iter().map(|&(name, value)| (name.into(), value.into())).collect()
}

/// Creates a cell with [`sections`] and these layers.
fn cell(mut layers: Vec<ConfigChange>) -> ConfigCell {
    layers.insert(0, ConfigChange::Sections(sections()));
    ConfigCell::new(layers).unwrap()
}

/// Returns the error of these layers over [`sections`].
fn error_of(mut layers: Vec<ConfigChange>) -> String {
    layers.insert(0, ConfigChange::Sections(sections()));
    ConfigCell::new(layers).unwrap_err().to_string()
}

fn change(cell: &ConfigCell, changes: Vec<ConfigChange>) -> Result<Vec<SectionId>, ConfigError> {
    let planned = cell.plan(changes)?;
    let changed = planned.changed().to_vec();
    cell.commit(planned)?;
    Ok(changed)
}

fn store(cell: &ConfigCell) -> Arc<Store> {
    cell.get(&SectionId::Service).unwrap()
}

fn limit(cell: &ConfigCell) -> u64 {
    cell.get::<Limit>(&plugin("limit")).unwrap().per_second
}
