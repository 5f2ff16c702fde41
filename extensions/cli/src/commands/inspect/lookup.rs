//! `nebula lookup`: the providers of a key in the DHT.

use nebula::Node;
use nebula::dht::{DhtError, Provider};
use serde_json::{Value, json};

use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::output::{self, Output, hex};

pub(crate) async fn lookup(node: &Node, key: &str, output: Output) -> CommandResult {
    let found = node.dht().lookup_fresh(key).await.map_err(|error| match error {
        DhtError::KeyLength(_) => usage(error),
        _ => not_run(error),
    })?;
    let mut providers = found.to_vec();
    providers.sort_by(|a, b| output::natural_order(&a.name, &b.name));

    if output == Output::Json {
        let answer = json!({
            "providers": Vec::from_iter(providers.iter().map(to_json)),
            "complete": found.is_complete(),
            "truncated": found.is_truncated(),
        });
        output::json(&answer)?;
    } else if !providers.is_empty() {
        output::table(&["NODE", "ID", "METADATA"], &[], providers.iter().map(to_row))?;
    }
    if found.is_empty() {
        return Err(CommandError::Failed(format!("no node has published `{key}`")));
    } else if found.is_truncated() {
        output::note(&format!("the key has more than these {} providers", found.len()));
    } else if !found.is_complete() {
        output::note("some nodes did not answer, so the key may have more providers");
    }
    Ok(())
}

fn to_json(provider: &Provider) -> Value {
    json!({
        "name": provider.name,
        "id": provider.node.to_string(),
        "metadata": str::from_utf8(&provider.metadata).ok(),
        "metadata_hex": hex(&provider.metadata),
    })
}

fn to_row(provider: &Provider) -> Vec<String> {
    let metadata = &provider.metadata;
    let text = str::from_utf8(metadata).map_or_else(|_| format!("0x{}", hex(metadata)), Into::into);
    vec![provider.name.clone(), provider.node.short(), text]
}
