//! One replica of the store in `src/store`, for a StatefulSet.
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `HOSTNAME` | node name, as in the topology; set in containers | required |
//! | `NODE__TOPOLOGY` | the topology file, in which each replica has the tag `store` | required |
//! | `NODE__IDENTITY`, `NODE__LISTEN`, … | [configuration](../../../../docs/reference/configuration.md#environment-variables) of the node | |
//! | `MACULA_COOKIE`, `MACULA_SEEDS` | cluster secret and seeds | |
//! | `DATA` | data directory, on the replica's own volume | `data` |
//! | `PROBES` | address for `/live`, `/ready` and `/metrics` | `127.0.0.1:8081` |
//! | `RUST_LOG` | log filter | `info` |
//!
//! `/ready` fails until the replica has caught up. A first installation needs all replicas for
//! that, so start them in parallel. After removing one of five replicas, run
//! `nebula call StoreAdmin.repair replicas=4 --timeout 90s` until it succeeds.

use std::path::PathBuf;
use std::{env, fs};

use anyhow::Context as _;
use examples::probes::Probes;
use examples::store::{Replica, TAG, Volume};
use nebula::intercept::ClientMetrics;
use nebula::prelude::*;
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt().with_env_filter(filter).init();
    let name = env::var("HOSTNAME").context("HOSTNAME must be a name in the topology")?;
    let data = PathBuf::from(env::var_os("DATA").unwrap_or_else(|| "data".into()));
    fs::create_dir_all(&data).with_context(|| format!("cannot create {}", data.display()))?;
    let volume = Volume::open(&data)?;
    let probes = Probes::bind().await?;

    let node = Node::builder(name).tag(TAG).config_env("NODE").intercept(ClientMetrics::new());
    let node = node.start().await?;
    let gate = probes.serve(&node, "the replica has not caught up");
    let replica = Replica::start(&node, volume).await?;
    tokio::select! {
        () = replica.catch_up() => {
            tracing::info!("the replica has caught up");
            gate.open();
        }
        signal = node.until_signal() => signal?,
    }
    Ok(node.run_until_signal().await?)
}
