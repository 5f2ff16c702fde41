//! The child processes. Each prints `ready ADDRESS ID`, and runs until its standard input closes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fmt};

use e2e::soak::Result;
use e2e::soak::layout::{
    ANCHOR, BRIDGE, CLIENT, DATABASE_VARIABLE, FAR_BRIDGE, FAR_REALM, FAR_SERVER, FILE_COUNT, HUBS,
    LEAF_COUNT, LEAVES, LOCAL_REALM, MEASURED, OUTER_REALM, SEED_VARIABLE, VOTERS, VOTES_DIR, WEBS,
    certs_dir, data_dir, leaf_name, runtime_dir,
};
use e2e::soak::records::{Fact, FaultKind, Record as _, now};
use e2e::{Lifeline, until};
use nebula::pubsub::Event;
use nebula::{Node, NodeBuilder, Service, dht};
use nebula_federation::Bridge;
use nebula_jobs::Jobs;
use nebula_voter::Voter;
use tokio::time::sleep;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use super::contract::{
    Heartbeat, ONLINE, Order, Price, Register, STARTS, Sale, Shelf, Worker, load_cart,
};
use super::{sampler, workload};

/// Runs the process with this name.
pub async fn run(name: &str, addr: SocketAddr, dir: &Path) -> Result<()> {
    let lifeline = Lifeline::hold()?;
    init_log();
    tokio::spawn(sampler::log_stalls());
    if MEASURED.contains(&name) {
        let runtime = tokio::runtime::Handle::current();
        let (dir, name) = (dir.to_owned(), name.to_owned());
        std::thread::spawn(move || sampler::record_samples(&runtime, &dir, &name));
    }
    let data = data_dir(dir, name);
    let builder = |realm: &str| {
        let builder = Node::builder(name).realm(realm).runtime_dir(runtime_dir(dir));
        let builder =
            if realm == LOCAL_REALM { builder.certs(certs_dir(dir, name)) } else { builder };
        if name == WEBS[2] { builder } else { builder.identity(data.join(format!("{realm}.key"))) }
    };
    let node = match name {
        BRIDGE | FAR_BRIDGE => {
            let realm = if name == BRIDGE { LOCAL_REALM } else { FAR_REALM };
            let bridge = Bridge::builder(realm, builder(realm), builder(OUTER_REALM).listen(addr));
            let bridge = match name {
                BRIDGE => bridge.import(["Stock@hq"]).import_events(["Price@hq"]),
                _ => bridge.export(["Stock"]).export_events(["Price"]),
            };
            let bridge = bridge.start().await?;
            report_ready(bridge.outer());
            lifeline.closed().await;
            return Ok(bridge.shutdown().await?);
        }
        LEAVES => return run_leaves(dir, lifeline).await,
        CLIENT => {
            let node = builder(LOCAL_REALM).listen(addr).start().await?;
            report_ready(&node);
            workload::run(&node, dir, lifeline).await?;
            return Ok(node.shutdown().await?);
        }
        FAR_SERVER => {
            let node = builder(FAR_REALM).listen(addr).serve(Shelf).start().await?;
            tokio::spawn(publish(node.clone(), Price));
            tokio::spawn(record_rotations(node.clone(), dir.into()));
            node
        }
        _ => start_server(builder(LOCAL_REALM).listen(addr), name, &data).await?,
    };
    report_ready(&node);
    lifeline.closed().await;
    Ok(node.shutdown().await?)
}

async fn run_leaves(dir: &Path, lifeline: Lifeline) -> Result<()> {
    let mut leaves = Vec::new();
    for name in (0..LEAF_COUNT).map(leaf_name) {
        let builder = Node::builder(&name).realm(LOCAL_REALM).certs(certs_dir(dir, &name));
        let builder = builder.runtime_dir(runtime_dir(dir)).seed(env::var(SEED_VARIABLE)?);
        leaves.push(builder.serve(Register).start().await?);
    }
    tokio::spawn(publish(leaves[0].clone(), Sale));
    report_ready(&leaves[0]);
    lifeline.closed().await;
    for leaf in leaves {
        leaf.shutdown().await?;
    }
    Ok(())
}

/// Records each change of this node's cluster secret.
async fn record_rotations(node: Node, dir: PathBuf) {
    let mut secret = node.mesh().trust_status().cookie;
    loop {
        sleep(Duration::from_secs(1)).await;
        let previous = std::mem::replace(&mut secret, node.mesh().trust_status().cookie);
        if previous != secret {
            Fact::new(FaultKind::Rotation.name(), now()).append(&dir);
        }
    }
}

async fn start_server(builder: NodeBuilder, name: &str, data: &Path) -> Result<Node> {
    let builder = match WEBS.iter().position(|web| *web == name) {
        Some(0) => builder.unix_links(false),
        Some(1) => builder.unix_links(false).tcp_links(false),
        _ => builder,
    };
    let builder = builder.tag("server").tags(HUBS.contains(&name).then_some("nebula.hub"));
    let node = builder.serve(Service::keyed(load_cart)).start().await?;
    if name == ANCHOR {
        node.persist_shared(data.join("shared")).await?;
    }
    // The final check counts the starts, so this write must survive a kill.
    node.shared(STARTS).add(1)?.on(usize::from(name != ANCHOR)).await?;
    let presence = node.shared(ONLINE).track(name.to_owned(), std::process::id().into())?;
    if VOTERS.contains(&name) {
        Voter::new(data.join(VOTES_DIR)).among(VOTERS).start_on(&node).await?;
    }
    node.serve(Service::new(Worker(node.clone()))).await?;
    node.subscribe::<Order>().group("billing").each(async |_| ()).await?;
    let mut orders = node.subscribe::<Order>().await?;
    let jobs = Jobs::connect(&node, env::var(DATABASE_VARIABLE)?).await?;
    jobs.run().await?;
    let files = (0..FILE_COUNT).filter(|_| name == ANCHOR);
    let files = files.map(|number| node.dht().publish(dht::Record::new(format!("file/{number}"))));
    let files = files.collect::<Result<Vec<_>, _>>()?;
    tokio::spawn(async move {
        let _kept = (presence, jobs, files);
        while orders.next().await.is_some() {}
    });
    tokio::spawn(publish(node.clone(), Heartbeat));
    until("the node has joined", async || node.mesh().has_joined()).await;
    Ok(node)
}

/// Publishes an event every second until the node stops.
async fn publish<E: Event>(node: Node, event: fn(u64) -> E) {
    for number in 0.. {
        if node.publish(event(number)).await.is_err() {
            return;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

fn report_ready(node: &Node) {
    println!("ready {} {}", node.local_addr(), node.id());
}

/// Logs to standard error, with the clock of the records.
fn init_log() {
    let timer: fn(&mut Writer<'_>) -> fmt::Result = |out| write!(out, "{:.3}", now());
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "info,openraft=off".into());
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false);
    log.with_timer(timer).with_env_filter(filter).init();
}
