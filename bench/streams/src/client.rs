//! A process with the client of a candidate.

mod busy_stream;
mod latency;

use std::time::{Duration, Instant};

use harness::args::Args;
use harness::{Failure, orders};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use self::busy_stream::BusyStream;
use crate::candidates::{Items, Peer, ReadItems, with_peer};

/// Timeout for a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// `client CANDIDATE ADDRESS`: connects to a server and executes commands from stdin. Sizes are in
/// bytes, times in ms.
///
/// | command | action: reply |
/// |---|---|
/// | `download SIZE COUNT` | reads `COUNT` items: the elapsed seconds |
/// | `upload SIZE COUNT` | sends `COUNT` items: the elapsed seconds |
/// | `read SIZE TIME` | reads items for `TIME`: their count and the elapsed seconds |
/// | `first-items TIME` | opens [streams sequentially](latency::first_items): p50 and p99 in µs |
/// | `calls TIME` | makes [sequential calls](latency::calls): p50 and p99 in µs |
/// | `mixed UNREAD SIZE TIME` | makes calls [alongside streams](latency::mixed): p50, p99 in µs, bytes/s |
///
/// # Errors
/// The connection fails, or stdout is closed.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let id = args.next().unwrap_or_default();
    let addr = args.next().ok_or("missing the server address")?;
    with_peer!(&*id, P => run_commands::<P>(&addr))
}

fn run_commands<P: Peer>(addr: &str) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let peer = runtime.block_on(P::connect(addr))?;
    orders::ready("", &[])?;
    orders::carry_out(|order, words| {
        let (peer, order) = (peer.clone(), order.to_owned());
        // Spawned, because a runtime task wakes other tasks faster than this thread does.
        let work = async move { timeout(COMMAND_TIMEOUT, carry_out(peer, order, words)).await };
        let ended = runtime.block_on(runtime.spawn(work))?;
        ended.unwrap_or_else(|_| Err("timed out".into()))
    })?;
    runtime.block_on(peer.close())
}

async fn carry_out(peer: impl Peer, order: String, mut words: Args) -> Result<Vec<f64>, Failure> {
    let mut number = |what| words.number::<u64>(what);
    match &*order {
        "download" => {
            let items = Items { size: number("the size")?, count: number("the count")? };
            let began = Instant::now();
            let (mut reader, mut received) = (peer.download(items).await?, 0);
            loop {
                match reader.read().await? {
                    0 => break,
                    bytes => received += bytes as u64,
                }
            }
            complete(items, received, began)
        }
        "upload" => {
            let items = Items { size: number("the size")?, count: number("the count")? };
            let began = Instant::now();
            complete(items, peer.upload(items).await?, began)
        }
        "read" => {
            let size = number("the size")?;
            let began = Instant::now();
            let stream = BusyStream::open(&peer, size).await?;
            tokio::time::sleep(Duration::from_millis(number("the duration")?)).await;
            let (bytes, lasted) = (stream.bytes()?, began.elapsed());
            Ok(vec![bytes as f64 / size as f64, lasted.as_secs_f64()])
        }
        "first-items" => latency::first_items(&peer, number("the duration")?).await,
        "calls" => latency::calls(&peer, number("the duration")?).await,
        "mixed" => {
            let (streams, size) = (number("the number of streams")?, number("the size")?);
            latency::mixed(&peer, streams, size, number("the duration")?).await
        }
        other => Err(format!("unknown command `{other}`").into()),
    }
}

/// The seconds elapsed since `began`, if all items have arrived.
fn complete(items: Items, received: u64, began: Instant) -> Result<Vec<f64>, Failure> {
    let expected = items.size * items.count;
    match received == expected {
        true => Ok(vec![began.elapsed().as_secs_f64()]),
        false => Err(format!("received {received} bytes, expected {expected}").into()),
    }
}
