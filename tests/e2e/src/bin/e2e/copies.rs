//! A node that persists a replica of shared state: `copies NAME ADDRESS DIRECTORY`, with the
//! cluster secret in `MACULA_COOKIE`.
//!
//! At startup the node logs what it loaded: `loaded WRITER ENTRIES` for each node, and
//! `counted SUM`. It then writes sequentially numbered entries, increments a counter for each, and
//! logs `wrote WRITER NUMBER TIME`. Each line is written in one system call, so that it survives
//! SIGKILL.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{Write, stderr, stdout};
use std::path::Path;
use std::time::{Duration, SystemTime};

use e2e::Lifeline;
use nebula::Node;
use nebula::shared::{Counter, Key, Map};
use tokio::time::sleep;

/// Keyed by writer name and sequence number.
const ENTRIES: Key<Map<(String, u64), ()>> = Key::new("entries");
const ADDED: Key<Counter> = Key::new("added");

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let lifeline = Lifeline::hold()?;
    tracing_subscriber::fmt().with_writer(stderr).with_env_filter("info").init();
    let [name, addr, dir] = args else {
        return Err("usage: copies NAME ADDRESS DIRECTORY".into());
    };
    let dir = Path::new(dir);
    let mut log =
        File::options().create(true).append(true).open(dir.join(format!("{name}.log")))?;
    let node = Node::builder(name)
        .realm("test")
        .listen(addr.parse()?)
        .runtime_dir(dir.join("run"))
        .start()
        .await?;
    node.persist_shared(dir.join("copies").join(name)).await?;
    let (entries, added) = (node.shared(ENTRIES), node.shared(ADDED));
    entries.synced().await?;
    let mut loaded = BTreeMap::<String, u64>::new();
    for ((writer, _), ()) in entries.entries().unwrap() {
        *loaded.entry(writer).or_default() += 1;
    }
    for (writer, count) in &loaded {
        log.write_all(format!("loaded {writer} {count}\n").as_bytes())?;
    }
    log.write_all(format!("counted {}\n", added.get()).as_bytes())?;
    writeln!(stdout(), "ready {} {}", node.local_addr(), node.id())?;
    let write = async {
        for number in loaded.get(name).copied().unwrap_or(0).. {
            entries.insert((name.clone(), number), ())?;
            added.add(1)?;
            let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
            log.write_all(format!("wrote {name} {number} {time}\n").as_bytes())?;
            sleep(Duration::from_millis(2)).await;
        }
        Ok(())
    };
    tokio::select! {
        ended = write => ended,
        () = lifeline.closed() => Ok(node.shutdown().await?),
    }
}
