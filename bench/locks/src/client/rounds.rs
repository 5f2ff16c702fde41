//! The measurement loops of the clients.

use std::time::{Duration, Instant};

use harness::Failure;
use harness::delays::{ROUND, now};
use tokio::time::sleep;

use super::locks::LockClient;

/// How long a contended lock is held, so that all other clients are waiting for it.
const HOLD: Duration = Duration::from_millis(20);
/// Duration of the measurement with many callers.
const MEASUREMENT_TIME: Duration = Duration::from_secs(2);

/// Acquires and releases a free lock `ROUND` times. Returns each acquisition latency in ms.
pub(super) async fn free(client: LockClient) -> Result<Vec<f64>, Failure> {
    let mut times = Vec::new();
    for _ in 0..ROUND {
        let began = Instant::now();
        let lock = client.take("free").await?;
        times.push(began.elapsed().as_secs_f64() * 1e3);
        client.release(lock).await?;
    }
    Ok(times)
}

/// Repeatedly acquires a contended lock and holds it briefly. Returns each acquire and release
/// timestamp.
pub(super) async fn contend(client: LockClient) -> Result<Vec<f64>, Failure> {
    let mut times = Vec::new();
    for _ in 0..ROUND {
        let lock = client.take("contended").await?;
        let taken = now()?;
        sleep(HOLD).await;
        times.extend([taken, now()?].map(|time| time as f64));
        client.release(lock).await?;
    }
    Ok(times)
}

/// Runs concurrent callers that each acquire a free lock. Returns the acquisitions per second.
pub(super) async fn callers(client: &LockClient, callers: usize) -> Result<Vec<f64>, Failure> {
    let began = Instant::now();
    let call = |number| {
        let client = client.clone();
        tokio::spawn(async move {
            let (name, mut taken) = (format!("caller-{number}"), 0);
            while began.elapsed() < MEASUREMENT_TIME {
                client.release(client.take(&name).await?).await?;
                taken += 1;
            }
            Ok::<_, Failure>(taken)
        })
    };
    let mut taken = 0;
    for caller in (0..callers).map(call).collect::<Vec<_>>() {
        taken += caller.await??;
    }
    Ok(vec![f64::from(taken) / began.elapsed().as_secs_f64()])
}
