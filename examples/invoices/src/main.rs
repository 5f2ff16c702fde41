//! A Raft voter that writes the invoices when it holds the job's lock: see `README.md`.

use std::env;
use std::path::PathBuf;
use std::time::Duration;

use invoices::{bill, books};
use nebula::{Error, Node};
use nebula_voter::Voter;
use tokio::net::TcpListener;
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn,invoices=info".into());
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    let [name, voters, votes, path] = ["HOSTNAME", "VOTERS", "VOTES", "DATABASE"]
        .map(|key| env::var(key).map_err(|error| Error::msg(format!("{key}: {error}"))));
    let (name, voters, votes, path) = (name?, voters?, votes?, PathBuf::from(path?));
    let seconds = env::var("PERIOD_SECONDS").map_or(Ok(60), |seconds| seconds.parse());
    let seconds = seconds.map_err(|error| Error::msg(format!("PERIOD_SECONDS: {error}")))?;
    books::create(&path).map_err(|error| Error::msg(format!("DATABASE: {error}")))?;
    let probes = match env::var("PROBES") {
        Ok(address) => {
            let listener = TcpListener::bind(&address).await;
            Some(listener.map_err(|error| Error::msg(format!("PROBES={address}: {error}")))?)
        }
        Err(_) => None,
    };

    let node = Node::builder(name.clone()).realm("invoices").config_env("NODE").start().await?;
    Voter::new(votes).among(voters.split(',').map(str::trim)).start_on(&node).await?;
    let job = move |token| bill(path.clone(), name.clone(), token);
    node.every("invoices", Duration::from_secs(seconds), job);
    if let Some(listener) = probes {
        tokio::spawn(axum::serve(listener, nebula_gateway::probes(&node)).into_future());
    }
    node.run_until_signal().await
}
