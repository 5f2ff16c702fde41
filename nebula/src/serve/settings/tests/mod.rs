//! Tests the settings through the cell. `CFG-n` refers to a case in the conformance list.

mod changes;
mod errors;
mod laws;
mod sources;
mod types;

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

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
struct Pool {
    max: u32,
    password: String,
}

/// The configuration of a plugin.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
struct Limit {
    per_second: u64,
}

trait Config: Clone + DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static {}
impl<C: Clone + DeserializeOwned + PartialEq + Serialize + Send + Sync + 'static> Config for C {}

fn plugin(name: &str) -> SectionId {
    SectionId::Plugin(name.into())
}

fn service(schema: Schema) -> ConfigChange {
    ConfigChange::Schema(SectionId::Service, Some(schema))
}

fn limit_plugin(name: &str) -> ConfigChange {
    ConfigChange::Schema(plugin(name), Some(Schema::new(Limit { per_second: 100 })))
}

/// Reads a file with these bytes, and the variables with the prefix `U`.
fn read_sources(file: &[u8], variables: &[(&str, &str)]) -> Result<Sources, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("u.toml");
    std::fs::write(&path, file).unwrap();
    let variables = variables.iter().map(|&(name, value)| (name.into(), value.into()));
    Sources::read(Some(&path), Some("U"), variables)
}

fn sources(file: &str, variables: &[(&str, &str)]) -> ConfigChange {
    ConfigChange::Sources(Box::new(read_sources(file.as_bytes(), variables).unwrap()))
}

fn file(text: &str) -> ConfigChange {
    sources(text, &[])
}

fn variable(name: &str, value: &str) -> ConfigChange {
    sources("", &[(name, value)])
}

fn start(text: &str) -> ConfigChange {
    ConfigChange::Start(text.into())
}

fn update(text: &str) -> ConfigChange {
    ConfigChange::Update(text.into())
}

/// Returns the message without the temporary folder of `u.toml`.
fn message(error: ConfigError) -> String {
    let message = error.to_string();
    let Some((before, after)) = message.split_once("u.toml") else { return message };
    format!("{}u.toml{after}", &before[..=before.rfind('`').unwrap()])
}

/// Creates a store with at most 12 decimals and the plugin `limit`.
fn try_cell(layers: impl IntoIterator<Item = ConfigChange>) -> Result<ConfigCell, String> {
    let schema = Schema::checked(Store::default(), |store| match store.decimals {
        0..=12 => Ok(()),
        _ => Err(Invalid::new("decimals", "must be at most 12")),
    });
    let changes = [service(schema), limit_plugin("limit")].into_iter().chain(layers);
    ConfigCell::new(changes.collect()).map_err(message)
}

fn cell(layers: impl IntoIterator<Item = ConfigChange>) -> ConfigCell {
    try_cell(layers).unwrap()
}

fn error_of(layer: ConfigChange) -> String {
    try_cell([layer]).err().expect("the layer should be rejected")
}

fn apply(cell: &ConfigCell, change: ConfigChange) -> Result<ConfigPlan, String> {
    let plan = cell.plan(vec![change]).map_err(message)?;
    cell.commit(&plan);
    Ok(plan)
}

/// Applies the layers over `defaults`, one at a time.
fn merged<C: Config>(
    defaults: C,
    layers: impl IntoIterator<Item = ConfigChange>,
) -> Result<C, String> {
    let cell = ConfigCell::new(vec![service(Schema::new(defaults))]).map_err(message)?;
    layers.into_iter().try_for_each(|layer| apply(&cell, layer).map(drop))?;
    Ok(C::clone(&cell.get(&SectionId::Service).unwrap()))
}

fn store(cell: &ConfigCell) -> Arc<Store> {
    cell.get(&SectionId::Service).unwrap()
}

fn limit(cell: &ConfigCell) -> u64 {
    cell.get::<Limit>(&plugin("limit")).unwrap().per_second
}

#[track_caller]
fn assert_error<T>(result: Result<T, String>, part: &str) {
    let message = result.err().expect("the change should be rejected");
    assert!(message.contains(part), "{message}");
}
