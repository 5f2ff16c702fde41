//! The server and client processes. Each has tokio's default runtime, and exits when its stdin closes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::args::Args;
use harness::{Failure, orders};
use macula::Transport;
use peers::backend::Backend;
use peers::nats::Broker;
use peers::socket::Listen;
use peers::workloads::Workload;
use peers::{floor, load, nats, tarpc, tonic};
use tokio::runtime::Runtime;

use super::nebula;

/// Longer than the backoff after which nebula opens a link again.
const LINK_TIMEOUT: Duration = Duration::from_secs(40);

/// Parses a candidate such as `tarpc-unix`, and creates a runtime whose threads have that name.
fn candidate(args: &mut Args) -> Result<(String, Transport, Runtime), Failure> {
    let id = args.next().unwrap_or_default();
    let (library, transport) = match id.split_once('-') {
        // NATS has no Unix sockets, so its unencrypted transport is plain TCP.
        Some((library, "unix") | (library @ "nats", "plain")) => (library, Transport::Unix),
        Some((library, "tcp")) => (library, Transport::Tcp),
        Some((library, "quic")) => (library, Transport::Quic),
        _ => return Err(format!("unknown candidate `{id}`").into()),
    };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().thread_name(&id).build()?;
    Ok((library.to_owned(), transport, runtime))
}

fn ip(args: &mut Args) -> Result<IpAddr, Failure> {
    Ok(args.option("--ip").as_deref().unwrap_or("127.0.0.1").parse()?)
}

/// `server CANDIDATE [--ip IP] --sockets DIRECTORY [--postgres URL] [FIRST_SERVER]`
pub fn server(mut args: Args) -> Result<(), Failure> {
    let (library, transport, runtime) = candidate(&mut args)?;
    let name = format!("server-{}", std::process::id());
    let sockets = args.option("--sockets").ok_or("missing `--sockets`")?;
    let ip = ip(&mut args)?;
    let listen = match transport {
        Transport::Unix => Listen::Unix(format!("{sockets}/{name}")),
        _ => Listen::Tls(ip),
    };
    let start_broker = || Broker::start(sockets.as_ref(), transport != Transport::Unix);
    let broker = (library == "nats").then(start_broker).transpose()?;

    let mut node = None;
    let addr = runtime.block_on(async {
        let backend = Backend::start(args.option("--postgres")).await?;
        if let Some(broker) = &broker {
            return nats::serve(broker.addr.clone(), backend).await;
        }
        match library.as_str() {
            "floor" => floor::serve(listen, backend).await,
            "tarpc" => tarpc::serve(listen, backend).await,
            "tonic" => tonic::serve(listen, backend),
            _ => {
                let builder = nebula::node(&name, transport).listen((ip, 0).into());
                let started = nebula::serve(builder, args.next(), backend);
                Ok(node.insert(started.await?).local_addr().to_string())
            }
        }
    })?;
    orders::ready(&addr)?;

    // The only order asks for the broker's process id.
    orders::carry_out(|_, _| Ok(broker.iter().map(|broker| f64::from(broker.id())).collect()))
}

/// `client CANDIDATE [--ip IP] SERVER…`
pub fn client(mut args: Args) -> Result<(), Failure> {
    let (library, transport, runtime) = candidate(&mut args)?;
    let ip = ip(&mut args)?;
    let addrs = Vec::from_iter(args);
    let client = match library.as_str() {
        "floor" => runtime.block_on(floor::connect(addrs))?,
        "nats" => runtime.block_on(nats::connect(addrs))?,
        "tarpc" => runtime.block_on(tarpc::connect(addrs))?,
        "tonic" => runtime.block_on(tonic::connect(addrs))?,
        _ => {
            let node = nebula::node("client", transport).listen((ip, 0).into());
            let node = addrs.iter().fold(node, |node, addr| node.seed(addr.clone()));
            runtime.block_on(nebula::connect(node, transport, addrs.len()))?
        }
    };
    // Of all rounds of a workload, because one stall of the machine decides the p99 of a round.
    let mut all_latencies: Vec<Duration> = Vec::new();
    orders::ready("-")?;
    orders::carry_out(|order, mut words| {
        if order == "percentiles" {
            let mut sorted = std::mem::take(&mut all_latencies);
            sorted.sort_unstable();
            return Ok([50, 99]
                .map(|it| sorted[sorted.len() * it / 100].as_secs_f64() * 1e6)
                .into());
        }
        let workload = &Workload::find(&words.next().unwrap_or_default())?;
        if order == "repeat" {
            let times = words.number("the number of repetitions")?;
            runtime.block_on(load::repeat(Arc::clone(&client), workload, times))?;
            return Ok(vec![client.is_on_transport(&(workload.call)()).into()]);
        }
        let time = Duration::from_millis(words.number("the duration")?);
        let (call, run) = ((workload.call)(), || load::run(&runtime, &client, workload, time));
        if order == "run" {
            let load::Sample { elapsed, latencies } = run()?;
            all_latencies.extend(&latencies);
            let is_on_transport = client.is_on_transport(&call).into();
            let operations = latencies.len() * call.operations();
            return Ok(vec![operations as f64, elapsed.as_secs_f64(), is_on_transport]);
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
