//! A candidate for running a singleton: `singletons NAME ADDRESS DIRECTORY`, with the cluster
//! secret in `MACULA_COOKIE`. Nodes named in [`VOTERS`] are also Raft voters.
//!
//! While the service runs on this node, its background task writes the same [`LockLog`] entries as
//! a lock holder.

use std::error::Error;
use std::io::{Write, stderr, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use e2e::lock_log::{LOCKS, LockLog, VOTERS};
use e2e::{Lifeline, monotonic_us, write_to_register};
use nebula::lock::FencingToken;
use nebula::plugin::{Host, Plugin};
use nebula::{Children, Node, Restart, Service, api, plugin, service};
use nebula_voter::Voter;
use tokio::time::sleep;

/// How often the task logs that it is running.
const PERIOD: Duration = Duration::from_millis(10);

// The service's lock is named after one of the fenced registers.
#[service(global, singleton, name = "invoices")]
trait Billing {
    #[api(idempotent)]
    async fn runs(&self) -> bool;
}

struct Accounts;
impl Billing for Accounts {
    async fn runs(&self) -> bool {
        true
    }
}

/// The background task of the service.
struct BackgroundTask {
    dir: PathBuf,
    name: String,
}

#[plugin]
impl Plugin for BackgroundTask {
    async fn start(&self, host: &Host) -> nebula::Result<Children> {
        let asked = monotonic_us();
        let token = host.extensions().and_then(|extensions| extensions.get::<FencingToken>());
        let token = token.ok_or_else(|| nebula::Error::msg("missing fencing token"))?.get();
        let (dir, name) = (self.dir.clone(), self.name.clone());
        let log = LockLog::begin(&dir, &format!("{name}.{token}"))?;
        log.write(asked, format_args!("asks {}", LOCKS[0]))?;
        log.write(monotonic_us(), format_args!("granted {token}"))?;
        let log = std::sync::Arc::new(log);
        Ok(Children::new().child("body", Restart::Never, move |stop| {
            let (dir, name, log) = (dir.clone(), name.clone(), log.clone());
            async move {
                while !stop.is_cancelled() {
                    log.write(monotonic_us(), "holds")?;
                    write_to_register(&dir, &name, LOCKS[0], token).await?;
                    sleep(PERIOD).await;
                }
                Ok::<_, std::io::Error>(())
            }
        }))
    }
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: singletons NAME ADDRESS DIRECTORY".into());
    };
    let dir = Path::new(dir);
    let node = Node::builder(name)
        .realm("test")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        .identity(dir.join(format!("{name}.key")))
        .start()
        .await?;
    if VOTERS.contains(&&**name) {
        Voter::new(dir.join("votes").join(name)).among(VOTERS).start_on(&node).await?;
    }
    let body = BackgroundTask { dir: dir.to_owned(), name: name.clone() };
    node.serve(Service::new(Accounts).plugin(body)).await?;
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    lifeline.closed().await;
    Ok(node.shutdown().await?)
}
