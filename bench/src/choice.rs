//! `-- choice`: what it costs to choose a provider by a label and a score, or by a filter.
//!
//! All nodes share one thread and a network in memory, so a time covers both sides of a call, but not the
//! kernel. Each provider has the label and the gauge, so all choices have the same candidates.

use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use macula::MemoryNetwork;
use nebula::Score;
use nebula::prelude::*;

const MODEL: &str = "meta-llama/Llama-3.1-8B";
const ROUNDS: usize = 21;
const CALLS: u32 = 3000;

#[service(global)]
trait Echo {
    #[api(idempotent)]
    async fn echo(&self, number: u32) -> u32 {
        number
    }
}

impl Echo for () {}

#[derive(Clone, Copy)]
enum Choice {
    RoundRobin,
    LabelAndScore,
    Filter,
}

/// Prints a table.
///
/// # Errors
/// A node does not start, or a call fails.
pub fn run() -> Result<(), Box<dyn Error + Send + Sync>> {
    println!("| providers | `RoundRobin` | label and score ÷ that | filter ÷ that |");
    println!("|---:|---:|---:|---:|");
    for providers in [10, 100] {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()?;
        let rounds = runtime.block_on(measure(providers)).map_err(|error| error.to_string())?;

        let median = |of: fn(&[f64; 3]) -> f64| {
            let mut values = Vec::from_iter(rounds.iter().map(of));
            values.sort_by(f64::total_cmp);
            values[ROUNDS / 2]
        };
        let (score, filter) = (median(|it| it[1] / it[0]), median(|it| it[2] / it[0]));
        println!("| {providers} | {:.1} µs | {score:.2} | {filter:.2} |", median(|it| it[0]));
    }
    Ok(())
}

/// Returns the microseconds per call of each choice, in interleaved rounds.
async fn measure(providers: u8) -> nebula::Result<Vec<[f64; 3]>> {
    let network = MemoryNetwork::new(1);
    let addr = |number: u8| SocketAddr::from(([10, 0, 0, 1 + number], 7000));
    let member = |number| {
        let node = Node::builder(format!("node-{number}")).cookie("the secret of a benchmark");
        node.memory(network.clone(), addr(number)).seed(addr(0).to_string())
    };

    let mut servers = Vec::new();
    for number in 0..providers {
        let server = member(number).serve(()).start().await?;
        server.gauge("free")?.set(1.0);
        servers.push((server.label("model", MODEL)?, server));
    }
    let client = member(providers).start().await?;
    tokio::time::sleep(Duration::from_secs(20)).await;

    let (echo, score) = (EchoClient::new(&client), Score::highest("free"));
    let mut rounds = vec![[0.0; 3]; ROUNDS];
    for round in &mut rounds {
        for (micros, choice) in
            round.iter_mut().zip([Choice::RoundRobin, Choice::LabelAndScore, Choice::Filter])
        {
            let began = Instant::now();
            for number in 0..CALLS {
                let call = echo.echo(number);
                match choice {
                    Choice::RoundRobin => call.policy(Policy::RoundRobin).await?,
                    Choice::LabelAndScore => {
                        call.on(label("model", MODEL)).balance_by(score.clone()).await?
                    }
                    Choice::Filter => call.filter(|node| node.gauge("free").is_some()).await?,
                };
            }
            *micros = began.elapsed().as_secs_f64() * 1e6 / f64::from(CALLS);
        }
    }
    Ok(rounds)
}
