//! Tests that calls are queued only if they would get a slot in time.

use std::assert_matches;

use super::*;

/// Runs enough calls to fill a new gate's initial sample. Each call holds its slot for `hold_time`.
async fn sample_hold_time(gate: &Arc<Gate>, hold_time: Duration) {
    for _ in SAMPLED_FROM..=255 {
        let running = admitted(gate);
        tokio::time::advance(hold_time).await;
        drop(running);
    }
}

const MS: Duration = Duration::from_millis(1);

#[tokio::test(start_paused = true)]
async fn queue_rejects_calls_that_cannot_finish_in_time() {
    let gate = Gate::new(1, 100);
    sample_hold_time(&gate, 100 * MS).await;
    // A call that finds a free slot is admitted, and its remaining time is not evaluated.
    let Entry::Admitted(running) = gate.enter_for(|| unreachable!("the call does not queue"))
    else {
        panic!("a slot is free");
    };
    let enters = |left: Duration| gate.enter_for(move || left);
    let retry_after = |entry: Entry| match entry {
        Entry::Refused { retry_after } => retry_after,
        other => panic!("{other:?}"),
    };
    // 100 ms for the running call, a 25% margin, and 100 ms for the new call.
    assert_eq!(retry_after(enters(224 * MS)), 100 * MS);
    let Entry::Queued(first) = enters(225 * MS) else { panic!("225 ms are enough") };
    assert_eq!(retry_after(enters(349 * MS)), 200 * MS);
    let Entry::Queued(second) = enters(350 * MS) else { panic!("350 ms are enough") };
    // If calls usually take longer than the time left, their handlers extend deadlines. Getting a
    // slot in time is then both necessary and sufficient.
    assert_eq!(retry_after(enters(99 * MS)), 300 * MS);
    let Entry::Queued(late) = enters(Duration::ZERO) else { panic!("the caller detects expiry") };
    let Entry::Queued(patient) = gate.enter() else { panic!("a call without a deadline queues") };
    assert_eq!(gate.queued(), 4);
    drop((first, second, late, patient, running));
    let wide = Gate::new(10, 100);
    sample_hold_time(&wide, 100 * MS).await;
    let running: Vec<_> = (0..10).map(|_| admitted(&wide)).collect();
    assert_matches!(wide.enter_for(|| 12 * MS), Entry::Refused { .. });
    assert_matches!(wide.enter_for(|| 13 * MS), Entry::Queued(_));
    drop(running);
}

#[tokio::test(start_paused = true)]
async fn queue_rejects_no_calls_when_samples_are_few_or_stale() {
    let gate = Gate::new(1, 100);
    for calls in 0..8 {
        let running = admitted(&gate);
        let entry = gate.enter_for(|| 150 * MS);
        assert_matches!(entry, Entry::Queued(_), "after {calls} finished calls");
        drop(entry);
        tokio::time::advance(100 * MS).await;
        drop(running);
    }
    // The next call is rejected, and so are some later ones; after many calls the samples are stale
    // again.
    for calls in 0..3 * u32::from(STALE_AFTER) {
        let running = admitted(&gate);
        tokio::time::advance(100 * MS).await;
        if [1, 20, 50].contains(&calls) {
            assert_matches!(gate.enter_for(|| 150 * MS), Entry::Refused { .. }, "{calls} more");
        }
        drop(running);
    }
    // The first of these calls starts before the gate requests a new sample.
    for calls in 0..=8 {
        let running = admitted(&gate);
        assert_matches!(gate.enter_for(|| 150 * MS), Entry::Queued(_), "{calls} later");
        tokio::time::advance(MS).await;
        drop(running);
    }
    // The outdated estimate has been replaced.
    let running = admitted(&gate);
    assert_matches!(gate.enter_for(|| 3 * MS), Entry::Queued(_));
    assert_matches!(gate.enter_for(|| 2 * MS), Entry::Refused { .. });
    drop(running);
}

#[tokio::test(start_paused = true)]
async fn queue_admits_calls_again_when_they_have_become_faster() {
    let gate = Gate::new(1, 100);
    sample_hold_time(&gate, 30_000 * MS).await;
    let mut refused = 0;
    for call in 0.. {
        let running = admitted(&gate);
        // Calls that arrive meanwhile must not prevent the running call from being sampled.
        let sent_away =
            (0..3).filter(|_| matches!(gate.enter_for(|| 1000 * MS), Entry::Refused { .. }));
        let sent_away = sent_away.count();
        tokio::time::advance(10 * MS).await;
        drop(running);
        if sent_away == 0 {
            break;
        }
        refused = call;
    }
    assert!((8..100).contains(&refused), "the estimate adapted after {refused} calls");
}

#[tokio::test(start_paused = true)]
async fn nested_gates_add_their_expected_waits() {
    let service = Gate::new(1, 100);
    let (slow, quick) = (Gate::within(&service, 1, 100), Gate::within(&service, 1, 100));
    sample_hold_time(&slow, 100 * MS).await;
    sample_hold_time(&quick, 10 * MS).await;
    sample_hold_time(&service, 100 * MS).await;
    // The quick calls also passed through the service's gate.
    (0..1000).for_each(|_| service.hold_time.add(100 * MS));
    let waits = |gate: &Arc<Gate>, left: Duration| match gate.enter_for(move || left) {
        Entry::Queued(waiting) => Some(waiting),
        Entry::Refused { .. } => None,
        Entry::Admitted(_) => panic!("unexpected free slot"),
    };
    let running = admitted(&service);
    // The service is full, the method is not: the wait is estimated from the service, and the hold
    // time from the method.
    assert!(waits(&quick, 134 * MS).is_none());
    assert_eq!((service.running(), quick.running()), (1, 0));
    let one = waits(&quick, 135 * MS).unwrap();
    assert_eq!((service.queued(), quick.running()), (1, 1));
    // Now the method is full, too. Each of its calls waits 200 ms for two others at the service,
    // and then runs for 10 ms. The new call waits for one such call, and then takes as long itself.
    assert!(waits(&quick, 522 * MS).is_none());
    let two = waits(&quick, 523 * MS).unwrap();
    assert_eq!((service.queued(), quick.queued()), (1, 1));
    drop((running, one, two));
    for gate in [&service, &slow, &quick] {
        assert_eq!((gate.running(), gate.queued()), (0, 0));
    }
}

/// Runs 100 000 steps in which calls of equal duration arrive with varying deadlines. Calls queued
/// for the single slot finish in time. Rejected calls would have missed their deadlines, given the
/// 25% margin on the wait. A call that finds a free slot is admitted without a check.
#[tokio::test(start_paused = true)]
async fn queued_calls_finish_in_time_and_only_late_or_excess_calls_are_rejected() {
    const HELD: Duration = MS.saturating_mul(10);
    let mut rng = rand::rngs::StdRng::seed_from_u64(21);
    let gate = Gate::new(1, 30);
    sample_hold_time(&gate, HELD).await;
    // The running call with its finish time, and the queued calls with their deadlines.
    let mut running: Option<(Instant, Permit)> = None;
    let mut line = std::collections::VecDeque::<(Instant, BoxFuture<'static, Permit>)>::new();
    let (mut waited, mut sent_away, mut full) = (0, 0, 0);
    for step in 0..100_000 {
        let now = Instant::now();
        if let Some((until, _)) = &running
            && *until <= now
        {
            assert_eq!(*until, now, "step {step}");
            running = None;
            if let Some((deadline, turn)) = line.pop_front() {
                assert!(
                    now + HELD <= deadline,
                    "step {step}: the call started too late for its deadline"
                );
                running = Some((now + HELD, turn.now_or_never().unwrap()));
                waited += 1;
            }
        }
        for _ in 0..rng.random_range(0..3) {
            let left = rng.random_range(10..600) * MS;
            match (gate.enter_for(|| left), &running) {
                (Entry::Admitted(permit), None) => running = Some((now + HELD, permit)),
                (Entry::Queued(waiting), Some(_)) => line.push_back((now + left, waiting)),
                (Entry::Refused { .. }, Some(_)) if line.len() == 30 => full += 1,
                (Entry::Refused { .. }, Some((until, _))) => {
                    let wait = *until - now + HELD * line.len() as u32;
                    // The estimate includes the running call's full hold time.
                    assert!((wait + HELD) * 5 / 4 + HELD > left, "step {step}");
                    sent_away += 1;
                }
                (other, _) => panic!("step {step}: {other:?}"),
            }
        }
        // Occasionally drop a queued call.
        if rng.random_range(0..20) == 0 && !line.is_empty() {
            drop(line.remove(rng.random_range(0..line.len())));
        }
        assert_eq!((gate.running(), gate.queued()), (running.iter().count(), line.len()));
        let next = running.as_ref().map_or(MS, |(until, _)| (*until - now).min(5 * MS));
        tokio::time::advance(next.max(MS)).await;
    }
    assert!(waited > 10_000 && sent_away > 1000 && full > 10, "{waited}, {sent_away}, {full}");
    drop((running, line));
    assert_eq!((gate.running(), gate.queued()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn call_without_shedding_keeps_its_place_before_it_is_polled() {
    let gate = Gate::new(1, 100);
    let running = admitted(&gate);
    let Admission::Queued(cast) = gate.admit_without_shedding() else { panic!("no slot is free") };
    let Admission::Queued(mut call) = gate.admit(|| (Flow::default(), Duration::MAX)) else {
        panic!("the queue has space")
    };

    drop(running);
    assert!(tokio::time::timeout(MS, &mut call).await.is_err(), "the call has overtaken");
    drop(cast.await.unwrap());
    call.await.unwrap();
}
