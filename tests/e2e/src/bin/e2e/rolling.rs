//! A node that runs everything that must survive a rolling restart:
//! `rolling NAME ADDRESS DIRECTORY`, with the cluster secret in `MACULA_COOKIE`. Nodes named in
//! [`VOTERS`] are also Raft voters.
//!
//! The node prints `ready ADDRESS ID` when the gateway's `/ready` would return 200, and runs until
//! it receives SIGTERM or its standard input closes.

use std::error::Error;
use std::io::{Write, stderr, stdout};
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use e2e::event_log::{EventLog, Tick};
use e2e::lock_log::VOTERS;
use e2e::rolling::{Billing, JOBS, JobLog, NOTES, Notes};
use e2e::{Book, Lifeline, until};
use nebula::lock::FencingToken;
use nebula::{Context, Node, Service};
use nebula_voter::Voter;

struct SharedNotes(Node);

impl Notes for SharedNotes {
    async fn write(&self, number: u64) -> Result<(), String> {
        self.0.shared(NOTES).insert(number).map(drop).map_err(|error| error.to_string())
    }
}

struct Accounts;

impl Billing for Accounts {
    async fn token(&self, cx: &Context) -> Option<FencingToken> {
        cx.extension::<FencingToken>().copied()
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: rolling NAME ADDRESS DIRECTORY".into());
    };
    let dir = Path::new(dir);
    let started = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_nanos() as u64;
    let node = Node::builder(name)
        .realm("test")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        .identity(dir.join(format!("{name}.key")))
        .serve(Book::open(&dir.join("books"), name)?)
        .start()
        .await?;
    if VOTERS.contains(&&**name) {
        Voter::new(dir.join("votes").join(name)).among(VOTERS).start_on(&node).await?;
    }
    node.serve(Service::new(SharedNotes(node.clone()))).await?;
    node.serve(Service::new(Accounts)).await?;
    for (job, period) in JOBS {
        let log = Arc::new(JobLog::open(dir, job)?);
        node.every(job, period, move |_| std::future::ready(log.begin()));
    }
    let log = EventLog::begin(dir, name, started)?;
    let reader = tokio::spawn(log.clone().read(node.subscribe::<Tick>().await?));
    log.work(&node).await?;
    until("the node is ready", async || {
        let services = node.local_services();
        let are_ready = services.iter().all(|one| one.accepts_calls() || one.stands_by());
        node.mesh().has_joined() && are_ready
    })
    .await;
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    tokio::select! {
        () = lifeline.closed() => node.shutdown().await?,
        ended = node.run_until_signal() => ended?,
    }
    Ok(reader.await?)
}
