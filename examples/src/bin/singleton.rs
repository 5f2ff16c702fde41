//! A singleton service that runs on one of three nodes.
//!
//! Run this in three terminals on one machine, with the numbers 1, 2 and 3:
//! `cargo run -p examples --bin singleton -- 1`. Each node calls the service once a second. Stop or
//! kill the node that runs the service, and another node takes over within seconds, with a higher
//! fencing token.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nebula::extend::util::text::Safe;
use nebula::lock::FencingToken;
use nebula::prelude::*;
use nebula_voter::Voter;
use tokio::time::{MissedTickBehavior, interval};

const NODES: [&str; 3] = ["singleton-1", "singleton-2", "singleton-3"];

/// Issues tickets. If two nodes ran this service, two customers could get the same ticket.
#[service(global, singleton)]
trait Tickets {
    #[api]
    async fn next(&self, cx: &Context) -> String;
}

struct Counter {
    node: &'static str,
    last: AtomicU64,
}

impl Tickets for Counter {
    async fn next(&self, cx: &Context) -> String {
        // Each node that takes over has a higher fencing token, so no ticket is issued twice.
        let token = cx.extension::<FencingToken>().map_or(0, |token| token.get());
        let number = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        format!("ticket {token}-{number} from {}", self.node)
    }
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").init();
    let number = std::env::args().nth(1).and_then(|number| number.parse::<usize>().ok());
    let Some(name) = number.and_then(|number| NODES.get(number.checked_sub(1)?)) else {
        eprintln!("usage: singleton 1|2|3\nexample: cargo run -p examples --bin singleton -- 1");
        std::process::exit(2);
    };
    let tickets = Counter { node: name, last: Default::default() };
    let node = Node::builder(*name).realm("singleton").serve(tickets).start().await?;

    // All three nodes are Raft voters, which decide where the service runs. Each persists its votes
    // on disk.
    let votes = std::env::temp_dir().join("nebula-example").join(name);
    let voter = Voter::new(votes).among(NODES).start_on(&node).await?;
    println!("{name} is running; stop it with Ctrl-C or `kill -9 {}`", std::process::id());
    if let Err(missing) = voter.ready(Duration::from_secs(2)).await {
        println!("{missing}");
    }

    let client = TicketsClient::new(&node);
    let mut seconds = interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tokio::signal::ctrl_c() => return node.shutdown().await,
            _ = seconds.tick() => {}
        }
        // Waits while the service moves to another node.
        match client.next().timeout(Duration::from_secs(10)).await {
            Ok(ticket) => println!("{}", Safe(&ticket)),
            Err(error) => println!("{error}"),
        }
    }
}
