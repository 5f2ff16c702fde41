//! Races an attempt against its fallback, as in Happy Eyeballs (RFC 8305).

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// The result of [`race`].
#[derive(Debug, Eq, PartialEq)]
pub(crate) enum RaceOutcome<T, E> {
    First(T),
    /// The fallback won. Has the error of the first attempt, unless that was still in flight.
    Fallback(T, Option<E>),
    Neither(E, E),
}

/// Starts `fallback` when `first` fails or has used up its head start. The first success cancels
/// the other attempt.
pub(crate) async fn race<T, E>(
    first: impl Future<Output = Result<T, E>>,
    head_start: Duration,
    fallback: impl Future<Output = Result<T, E>>,
) -> RaceOutcome<T, E> {
    let mut first = pin!(first);
    let mut fallback = pin!(fallback);
    let outcome = match timeout(head_start, &mut first).await {
        Ok(outcome) => outcome,
        Err(_) => tokio::select! {
            biased;
            outcome = &mut first => outcome,
            outcome = &mut fallback => return match outcome {
                Ok(value) => RaceOutcome::Fallback(value, None),
                Err(second) => first.await.map_or_else(|first_error| RaceOutcome::Neither(first_error, second), RaceOutcome::First),
            },
        },
    };
    match outcome {
        Ok(value) => RaceOutcome::First(value),
        Err(error) => match fallback.await {
            Ok(value) => RaceOutcome::Fallback(value, Some(error)),
            Err(second) => RaceOutcome::Neither(error, second),
        },
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fallback_starts_after_a_failure_or_the_head_start() {
        let after = async |(seconds, outcome): (u64, Result<u8, u8>)| {
            sleep(Duration::from_secs(seconds)).await;
            outcome
        };
        for (first, fallback, expected, seconds) in [
            ((1, Ok(1)), (0, Ok(2)), RaceOutcome::First(1), 1),
            ((1, Err(1)), (0, Ok(2)), RaceOutcome::Fallback(2, Some(1)), 1),
            ((9, Ok(1)), (1, Ok(2)), RaceOutcome::Fallback(2, None), 3),
            ((9, Ok(1)), (1, Err(2)), RaceOutcome::First(1), 9),
            ((3, Err(1)), (5, Ok(2)), RaceOutcome::Fallback(2, Some(1)), 7),
            ((9, Err(1)), (1, Err(2)), RaceOutcome::Neither(1, 2), 9),
        ] {
            let began = Instant::now();
            assert_eq!(race(after(first), Duration::from_secs(2), after(fallback)).await, expected);
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
