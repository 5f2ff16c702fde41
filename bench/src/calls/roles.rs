//! The server and client processes. Each has tokio's default runtime, and exits when its stdin closes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::args::Args;
use harness::{Failure, orders};
use macula::Transport;
use peers::backend::Backend;
use peers::workloads::Workload;
use peers::{load, tarpc, tonic};
use tokio::runtime::Runtime;

use super::nebula;

/// Longer than the backoff after which nebula opens a link again.
const LINK_TIMEOUT: Duration = Duration::from_secs(40);

/// Parses a candidate such as `tarpc-unix`, and creates a runtime whose threads have that name.
fn candidate(args: &mut Args) -> Result<(String, Transport, Runtime), Failure> {
    let id = args.next().unwrap_or_default();
    let (library, transport) = match id.split_once('-') {
        Some((library, "unix")) => (library, Transport::Unix),
        Some((library, "tcp")) => (library, Transport::Tcp),
        Some((library, "quic")) => (library, Transport::Quic),
        _ => return Err(format!("unknown candidate `{id}`").into()),
    };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().thread_name(&id).build()?;
    Ok((library.to_owned(), transport, runtime))
}

/// `server CANDIDATE --sockets DIRECTORY [--postgres URL] [FIRST_SERVER]`
pub fn server(mut args: Args) -> Result<(), Failure> {
    let (library, transport, runtime) = candidate(&mut args)?;
    let name = format!("server-{}", std::process::id());
    let sockets = args.option("--sockets").ok_or("missing `--sockets`")?;
    let path = (transport == Transport::Unix).then(|| format!("{sockets}/{name}"));
    let mut node = None;
    let addr = runtime.block_on(async {
        let backend = Backend::start(args.option("--postgres")).await?;
        match library.as_str() {
            "tarpc" => tarpc::serve(path, backend).await,
            "tonic" => tonic::serve(path, backend),
            _ => {
                let started = nebula::serve(nebula::node(&name, transport), args.next(), backend);
                Ok(node.insert(started.await?).local_addr().to_string())
            }
        }
    })?;
    orders::ready(&addr)?;
    orders::carry_out(|_, _| Ok(Vec::new()))
}

/// `client CANDIDATE SERVER…`
pub fn client(mut args: Args) -> Result<(), Failure> {
    let (library, transport, runtime) = candidate(&mut args)?;
    let client = match library.as_str() {
        "tarpc" => runtime.block_on(tarpc::connect(args.collect()))?,
        "tonic" => runtime.block_on(tonic::connect(args.collect()))?,
        _ => {
            let node = args.fold(nebula::node("client", transport), |node, addr| node.seed(addr));
            runtime.block_on(nebula::connect(node, transport))?
        }
    };
    orders::ready("-")?;
    orders::carry_out(|order, mut words| {
        let workload = Workload::find(&words.next().unwrap_or_default())?;
        let time = Duration::from_millis(words.number("the duration")?);
        let (call, run) = ((workload.call)(), || load::run(&runtime, &client, workload, time));
        if order == "run" {
            let load::Sample { calls, elapsed, p99 } = run()?;
            let is_on_transport = client.is_on_transport(&call).into();
            return Ok(vec![
                calls as f64,
                elapsed.as_secs_f64(),
                p99.as_secs_f64(),
                is_on_transport,
            ]);
        }
        if !client.supports(&call) {
            return Ok(vec![0.0]);
        }
        runtime.block_on(load::repeat(Arc::clone(&client), workload, 1))?;
        let began = Instant::now();
        while began.elapsed() < LINK_TIMEOUT {
            run()?;
            if client.is_on_transport(&call) {
                return Ok(vec![1.0]);
            }
        }
        Err(format!("no {transport} link was opened").into())
    })
}
