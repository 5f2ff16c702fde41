//! Propagation delay of a new `Presence` entry to other nodes, compared with Redis.

use harness::Failure;
use harness::delays::{ROUND, p50_p99};
use harness::process::Process;
use harness::table::Row;

use crate::cluster::FirstNode;
use crate::redis;

/// The number of rounds.
const ROUNDS: usize = 10;
const WATCHERS: usize = 4;
/// The latency targets, in ms.
const P50: f64 = 25.0;
const P99: f64 = 60.0;

/// A node that tracks entries, and the nodes that watch them.
struct Watched {
    tracker: FirstNode,
    watchers: Vec<Process>,
}

impl Watched {
    fn start(watchers: usize) -> Result<Self, Failure> {
        let tracker = FirstNode::start()?;
        let watchers = (0..watchers).map(|_| {
            let mut watcher = tracker.join()?;
            let [] = watcher.order("watch")?;
            Ok(watcher)
        });
        let watchers = watchers.collect::<Result<_, Failure>>()?;
        let mut watched = Self { tracker, watchers };
        // After this round, all nodes have discovered each other.
        watched.round()?;
        Ok(watched)
    }

    /// For each entry, the delay until the last watcher has seen it, in ms.
    fn round(&mut self) -> Result<[f64; ROUND], Failure> {
        let [] = self.tracker.process.order("change")?;
        let mut last = [0.0; ROUND];
        for watcher in &mut self.watchers {
            let delays: [f64; ROUND] = watcher.order("delays")?;
            last.iter_mut().zip(delays).for_each(|(last, delay)| *last = delay.max(*last));
        }
        Ok(last)
    }
}

/// Measures one tracking node and four watchers.
///
/// # Errors
/// A process fails.
pub fn four_watchers() -> Result<Vec<Row>, Failure> {
    let mut watched = Watched::start(WATCHERS)?;
    let mut delays = Vec::new();
    for _ in 0..ROUNDS {
        delays.extend(watched.round()?);
    }
    let figure =
        "`Presence::track` until the last of four other nodes sees it in `watch()`: p50, p99";
    Ok(vec![Row::new(figure, "ms", p50_p99(delays)).at_most([P50, P99])])
}

/// Measures one tracking node and one watcher, interleaved with Redis.
///
/// # Errors
/// A process fails.
pub fn one_watcher() -> Result<Vec<Row>, Failure> {
    let version = redis::version();
    let mut server = version.as_ref().map(|_| Process::start(&["redis"])).transpose()?;
    if let Some(server) = &mut server {
        server.line()?;
    }
    let mut watched = Watched::start(1)?;
    let (mut nebula, mut redis) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        nebula.extend(watched.round()?);
        if let Some(server) = &mut server {
            redis.extend(server.order::<ROUND>("change")?);
        }
    }
    let figure = "`Presence::track` until one other node sees it in `watch()`: p50, p99";
    let row = Row::new(figure, "ms", p50_p99(nebula));
    Ok(vec![match version {
        Some(version) => row.compared_with(
            format!("Redis {version}, `SADD` and `PUBLISH` until a subscriber receives it"),
            p50_p99(redis),
        ),
        None => row,
    }])
}
