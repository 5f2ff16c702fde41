//! Generates the load of a workload.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::Failure;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::Client;
use crate::workloads::{Call, Load, Workload};

/// The calls of one slice of time.
pub struct Sample {
    pub elapsed: Duration,
    pub latencies: Vec<Duration>,
}

/// Runs a workload for `time`. Every call sends a clone of the message.
///
/// # Errors
/// A call fails.
pub fn run(
    runtime: &Runtime,
    client: &Arc<dyn Client>,
    workload: &Workload,
    time: Duration,
) -> Result<Sample, Failure> {
    let call = Arc::new((workload.call)());
    let (began, mut callers) = (Instant::now(), JoinSet::new());
    // Calls at least once. Latency counts from when a call was due: no coordinated omission.
    let mut spawn = |mut due: Instant, end: Instant| {
        let (client, call) = (Arc::clone(client), Arc::clone(&call));
        // The callers are at different points of the mix.
        let (mixed_in, offset) = (workload.mixed_in, callers.len() * 31);
        let caller = async move {
            let mut latencies = Vec::new();
            while due <= end {
                client.call((*call).clone()).await?;
                let sent = std::mem::replace(&mut due, Instant::now());
                latencies.push(due - sent);
                if let Some((one_in, work)) = mixed_in
                    && (offset + latencies.len()).is_multiple_of(one_in)
                {
                    client.call(Call::Work(work)).await?;
                    due = Instant::now();
                }
            }
            Ok::<_, Failure>(latencies)
        };
        callers.spawn_on(caller, runtime.handle());
    };
    match workload.load {
        Load::Callers(count) => (0..count).for_each(|_| spawn(began, began + time)),
        Load::Rate(rate) => {
            let schedule = (0..).map(|number| began + Duration::from_secs(number) / rate);
            for due in schedule.take_while(|due| *due < began + time) {
                // tokio's timer has a resolution of a millisecond, and would send bursts.
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                spawn(due, due);
            }
        }
    }
    let latencies = runtime.block_on(callers.join_all());
    let elapsed = began.elapsed();
    let latencies = latencies.into_iter().collect::<Result<Vec<_>, _>>()?.concat();
    Ok(Sample { elapsed, latencies })
}

/// Checks one reply, and then makes `times` calls with each caller.
///
/// # Errors
/// A call fails, or the reply differs from the argument.
pub async fn repeat(
    client: Arc<dyn Client>,
    workload: &Workload,
    times: u32,
) -> Result<(), Failure> {
    let call = (workload.call)();
    if client.call(call.clone()).await? != call {
        return Err("the reply differs from the argument".into());
    }
    let Load::Callers(count) = workload.load else { return Ok(()) };
    let mut callers = JoinSet::new();
    for _ in 0..count {
        let (client, call) = (Arc::clone(&client), call.clone());
        callers.spawn(async move {
            for _ in 0..times {
                client.call(call.clone()).await?;
            }
            Ok::<_, Failure>(())
        });
    }
    callers.join_all().await.into_iter().collect()
}
