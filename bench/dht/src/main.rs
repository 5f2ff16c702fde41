//! The latency of a DHT lookup between processes, compared with a plain call and a Redis set.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use harness::Failure;
use harness::args::Args;
use harness::lookups::{ROUNDS, SERVERS, Samples, keys};
use harness::orders::{carry_out, ready};
use harness::process::Process;
use nebula::NodeBuilder;
use nebula::prelude::*;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::sleep;

#[service(global)]
trait Count {
    #[api(idempotent)]
    async fn count(&self, key: String) -> usize;
}

struct One;

impl Count for One {
    async fn count(&self, _: String) -> usize {
        1
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    let seed = args.option("--seed");
    let server = args.option("--server");
    args.end()?;
    match server {
        Some(number) => {
            serve(
                number.parse()?,
                builder(&format!("server-{number}")).seed(seed.ok_or("no seed")?),
            )
            .await
        }
        None => compare().await,
    }
}

/// Uses TLS over TCP, as between machines.
fn builder(name: &str) -> NodeBuilder {
    let node = Node::builder(name).cookie("the secret of this benchmark").local_discovery(false);
    node.listen(([127, 0, 0, 1], 0).into()).unix_links(false)
}

async fn serve(number: usize, node: NodeBuilder) -> Result<(), Failure> {
    let node = node.serve(One).start().await?;
    let _held = keys(number).map(|key| node.dht().publish(&*key)).collect::<Result<Vec<_>, _>>()?;
    node.dht().flush().await?;
    ready(&node.local_addr().to_string())?;
    tokio::task::spawn_blocking(|| carry_out(|_, _| Err("a server takes no orders".into()))).await?
}

async fn compare() -> Result<(), Failure> {
    let node = builder("caller").start().await?;
    let seed = node.local_addr().to_string();
    let start = move |number: usize| {
        let mut server = Process::start(&["--server", &number.to_string(), "--seed", &seed])?;
        server.line().map(|_| server)
    };
    let servers =
        tokio::task::spawn_blocking(|| (0..SERVERS).map(start).collect::<Result<Vec<_>, _>>())
            .await??;
    let ids = Vec::from_iter(servers.iter().map(Process::id));
    let (redis_server, mut redis) = start_redis().await?;
    for key in (0..SERVERS).flat_map(keys) {
        command(&mut redis, &format!("SADD {key} server")).await?;
    }
    let (client, dht) = (CountClient::new(&node), node.dht());
    let mut samples: [Samples; 4] = Default::default();
    // The first half opens the TCP links, and is discarded.
    for round in 0..2 * ROUNDS {
        if round == ROUNDS {
            sleep(Duration::from_secs(2)).await;
            samples = Default::default();
        }
        let [call, fresh, cached, set] = &mut samples;
        call.round(&ids, async |key| Ok(client.count(key.to_owned()).await?)).await?;
        fresh.round(&ids, async |key| Ok(dht.lookup_fresh(key).await?.len())).await?;
        cached.round(&ids, async |key| Ok(dht.lookup(key).await?.len())).await?;
        set.round(&[redis_server.0.id()], async |key| {
            command(&mut redis, &format!("SMEMBERS {key}")).await
        })
        .await?;
    }
    println!("{}", harness::machine::provenance()?.replace("--release", "--release -p dht"));
    println!("| | median | p99 | CPU time |\n|---|---|---|---|");
    let names = ["plain call", "uncached lookup", "cached lookup", "Redis, without TLS"];
    samples.into_iter().zip(names).for_each(|(samples, name)| samples.print(name));
    Ok(())
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

async fn start_redis() -> Result<(KillOnDrop, BufReader<TcpStream>), Failure> {
    let addr = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut server = Command::new("redis-server");
    server.args(["--bind", "127.0.0.1", "--save", "", "--port", &addr.port().to_string()]);
    let server = server.stdout(Stdio::null()).spawn();
    let server = KillOnDrop(server.map_err(|error| format!("cannot run redis-server: {error}"))?);
    for _ in 0..100 {
        if let Ok(stream) = TcpStream::connect(addr).await {
            stream.set_nodelay(true)?;
            return Ok((server, BufReader::new(stream)));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err("redis-server has not started within 10 s".into())
}

/// Returns the integer, or the length of the array, that Redis replies with. A client library
/// could only be slower.
async fn command(redis: &mut BufReader<TcpStream>, command: &str) -> Result<usize, Failure> {
    redis.write_all(format!("{command}\r\n").as_bytes()).await?;
    let mut reply = String::new();
    redis.read_line(&mut reply).await?;
    let number: usize = reply.trim_start_matches(['*', ':']).trim_end().parse()?;
    for _ in 0..if reply.starts_with('*') { 2 * number } else { 0 } {
        redis.read_line(&mut reply).await?;
    }
    Ok(number)
}
