//! A test server: `node NAME ADDRESS DIRECTORY`, with the cluster secret in `MACULA_COOKIE`. It
//! prints `ready ADDRESS ID` and serves until its standard input closes or it receives SIGTERM;
//! then it drains and leaves.
//!
//! `NODE_ADVERTISE` overrides the advertised address. `NODE_TOPOLOGY` lists the servers that count
//! toward a majority, separated by spaces. `NODE_VERSION` sets the version of the ledger, which is
//! then managed through [`Ops`](e2e::Ops). `NODE_RELEASE` (`old` or `new`) makes the server run
//! that release of the order service. `NODE_REPLICAS` declares a replica count.
//! `NODE_ACCEPTABLE_PAUSE` sets that limit, in seconds.

use std::env;
use std::error::Error;
use std::fs;
use std::io::{Write, stderr, stdout};
use std::path::PathBuf;
use std::time::Duration;

use e2e::{
    Book, Desk, LedgerClient, Lifeline, Members, Store, heap_file, heap_kib, orders, topology,
};
use nebula::{Limits, Node, Service};
use tokio::time::sleep;

use crate::HEAP;

/// How often the server reports its heap usage.
const HEAP_REPORT_INTERVAL: Duration = Duration::from_secs(2);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: node NAME ADDRESS DIRECTORY".into());
    };
    let dir = PathBuf::from(dir);
    let store = Store::open(&dir, name)?;
    let mut node = Node::builder(name)
        .realm("test")
        .tag("ledger")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        // The stored key gives a restarted server the same node id.
        .identity(dir.join(format!("{name}.key")))
        .serve(store.clone());
    let (book, desk) = (Book::open(&dir.join("books"), name)?, Desk::new());
    node = match env::var("NODE_VERSION") {
        Ok(version) => {
            node.serve(Service::new::<LedgerClient>(book).version(version)).serve(desk.clone())
        }
        Err(_) => node.serve(book),
    };
    node = match env::var("NODE_RELEASE").as_deref() {
        Ok("old") => node.serve(orders::old::Desk),
        Ok(_) => node.serve(orders::new::Desk),
        Err(_) => node,
    };
    if let Ok(told) = env::var("NODE_ADVERTISE") {
        node = node.advertise(told.parse()?);
    }
    if let Ok(names) = env::var("NODE_TOPOLOGY") {
        node = node.topology(topology(names.split(' ')));
    }
    if let Ok(count) = env::var("NODE_REPLICAS") {
        node = node.replicas(count.parse()?);
    }
    if let Ok(seconds) = env::var("NODE_ACCEPTABLE_PAUSE") {
        let mut limits = Limits::default();
        limits.acceptable_pause = Duration::from_secs(seconds.parse()?);
        node = node.limits(limits);
    }
    let node = node.start().await?;
    store.on(&node);
    desk.on(node.service("Ledger"));
    Members::write(&node, &dir.join("members"))?;
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    let heap = heap_file(&dir, name);
    fs::create_dir_all(heap.parent().ok_or("the heap file has no parent directory")?)?;
    tokio::spawn(async move {
        loop {
            // The rename is atomic, so no reader sees a partial number. An error means that the
            // directory has been removed, and its readers are gone.
            let next = heap.with_extension("next");
            let _ = fs::write(&next, heap_kib(&HEAP.stats()).to_string());
            let _ = fs::rename(&next, &heap);
            sleep(HEAP_REPORT_INTERVAL).await;
        }
    });
    tokio::select! {
        () = lifeline.closed() => node.shutdown().await?,
        ended = node.run_until_signal() => ended?,
    }
    Ok(())
}
