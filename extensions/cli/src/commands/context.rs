//! The `context` command, which saves, selects and lists connection settings.

use std::path::Path;
use std::{fs, io};

use nebula::extend::settings::Cookie;
use serde_json::json;

use crate::cli::ContextCommand;
use crate::connect::context::{Context, ContextDir};
use crate::connect::{
    COOKIE_VARIABLE, CliCertificate, ClusterOptions, DEFAULT_REALM, SEEDS_VARIABLE,
};
use crate::error::{CommandError, CommandResult, usage};
use crate::files::access_error;
use crate::output::{self, Output, join_limited};
use crate::values::seed;

pub(crate) fn run(
    command: Option<&ContextCommand>,
    options: &ClusterOptions,
    output: Output,
) -> CommandResult {
    let contexts = ContextDir::open()?;
    match command {
        None | Some(ContextCommand::List) => list(&contexts, output),
        Some(ContextCommand::Add { name, cookie_file }) => {
            let context = new_context(options, cookie_file.as_deref())?;
            contexts.write(name, &context)?;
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
            contexts.set_current(name)
        }
        Some(ContextCommand::Use { name: None }) => contexts.set_current(""),
        Some(ContextCommand::Remove { name }) => {
            if contexts.current_name().as_ref() == Some(name) {
                contexts.set_current("")?;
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
        return Err(usage(error));
    }

    let mut seeds = options.seeds.clone();
    if seeds.is_empty() {
        let configured = std::env::var(SEEDS_VARIABLE).unwrap_or_default().replace(',', " ");
        let parsed = configured.split_whitespace().map(seed).collect::<Result<_, _>>();
        seeds = parsed.map_err(|error| usage(format!("invalid {SEEDS_VARIABLE}: {error}")))?;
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
        Output::Json => output::json(&values.into()),
        Output::Table => {
            output::table(&["CONTEXT", "CURRENT", "REALM", "SECRET", "SEEDS"], &[], rows)
        }
    }
}
