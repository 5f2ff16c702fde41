mod adaptive;
mod fairness;
mod waits;

use std::assert_matches;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::future::BoxFuture;
use futures_util::poll;
use rand::{RngExt, SeedableRng};

use super::shedding::{DEFAULT_HOLD_TIME, STALE_AFTER};
use super::*;

/// The decision for a call without a flow, which is never evicted.
enum Entry {
    Admitted(Permit),
    Queued(BoxFuture<'static, Permit>),
    Refused { retry_after: Duration },
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admitted(_) => f.write_str("Admitted"),
            Self::Queued(_) => f.write_str("Queued"),
            Self::Refused { retry_after } => write!(f, "Refused({retry_after:?})"),
        }
    }
}

impl Gate {
    /// Requests a slot for a call without a deadline. Allocates only when the call has to wait.
    fn enter(self: &Arc<Self>) -> Entry {
        self.enter_for(|| Duration::ZERO)
    }

    /// Requests a slot for a call with a deadline.
    fn enter_for(self: &Arc<Self>, time_left: impl Fn() -> Duration) -> Entry {
        match self.enter_slots(&|| QueueRequest { flow: None, time_left: time_left() }) {
            Admission::Admitted(permit) => Entry::Admitted(permit),
            Admission::Rejected(retry_after) => Entry::Refused { retry_after },
            Admission::Queued(grant) => Entry::Queued(Box::pin(async {
                match grant.await {
                    Ok(permit) => permit,
                    // A call without a flow is never evicted.
                    Err(_) => std::future::pending().await,
                }
            })),
        }
    }
}

fn admitted(gate: &Arc<Gate>) -> Permit {
    match gate.enter() {
        Entry::Admitted(permit) => permit,
        other => panic!("{other:?}"),
    }
}

fn queued(gate: &Arc<Gate>) -> BoxFuture<'static, Permit> {
    match gate.enter() {
        Entry::Queued(waiting) => waiting,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn gate_admits_then_queues_fifo_then_rejects() {
    let gate = Gate::new(1, 2);
    let running = admitted(&gate);
    let (mut first, mut second) = (queued(&gate), queued(&gate));
    assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
    assert_matches!(gate.enter(), Entry::Refused { .. });
    assert_eq!((gate.running(), gate.queued()), (1, 2));
    drop(running);
    assert!(poll!(&mut second).is_pending());
    let running = first.await;
    assert_eq!((gate.running(), gate.queued()), (1, 1));
    drop(running);
    drop(second.await);
    assert_eq!((gate.running(), gate.queued()), (0, 0));
}

#[tokio::test]
async fn gate_frees_the_queue_entry_when_its_future_is_dropped() {
    let gate = Gate::new(1, 1);
    let running = admitted(&gate);
    let mut left = queued(&gate);
    assert!(poll!(&mut left).is_pending());
    drop(left);
    let mut next = queued(&gate);
    // A dropped future neither holds nor leaks a slot, whether or not it was polled.
    drop(queued_after(&gate, &mut next).await);
    drop(running);
    drop(next.await);
    drop(admitted(&gate));
}

async fn queued_after(gate: &Arc<Gate>, waiting: &mut BoxFuture<'static, Permit>) -> Entry {
    assert!(poll!(waiting).is_pending());
    let entry = gate.enter();
    assert_matches!(entry, Entry::Refused { .. });
    entry
}

#[tokio::test(start_paused = true)]
async fn retry_after_follows_the_duration_of_calls() {
    let gate = Gate::new(1, 0);
    let refused = |gate: &Arc<Gate>| match gate.enter() {
        Entry::Refused { retry_after } => retry_after,
        other => panic!("{other:?}"),
    };
    let running = admitted(&gate);
    assert_eq!(refused(&gate), DEFAULT_HOLD_TIME);
    tokio::time::advance(Duration::from_secs(2)).await;
    drop(running);
    let running = admitted(&gate);
    assert_eq!(refused(&gate), Duration::from_secs(2));
    drop(running);
}

#[tokio::test]
async fn nested_gates_admit_a_call_when_both_have_a_free_slot() {
    let service = Gate::new(2, 1);
    let (find, put) = (Gate::within(&service, 2, 1), Gate::within(&service, 1, 1));
    let (one, two) = (admitted(&find), admitted(&put));
    assert_eq!((service.running(), find.running(), put.running()), (2, 1, 1));
    // `find` has a slot left, the service has none.
    let mut third = queued(&find);
    assert!(poll!(&mut third).is_pending());
    assert_eq!((service.queued(), find.queued()), (1, 0));
    assert_matches!(service.enter(), Entry::Refused { .. });
    // `put` is full: its next call queues there, and then for the service regardless of its bound.
    let mut fourth = queued(&put);
    assert!(poll!(&mut fourth).is_pending());
    drop(two);
    let third = third.await;
    assert!(poll!(&mut fourth).is_pending());
    assert_eq!((service.queued(), put.queued()), (1, 0));
    drop((one, third));
    drop(fourth.await);
    for gate in [&service, &find, &put] {
        assert_eq!((gate.running(), gate.queued()), (0, 0));
    }
}

#[tokio::test]
async fn nested_gates_free_all_slots_when_waiting_calls_leave() {
    let service = Gate::new(1, 4);
    let method = Gate::within(&service, 1, 4);
    let running = admitted(&service);
    // The first call holds the method's slot and waits for the service; the second waits for the
    // method.
    let mut behind_service = queued(&method);
    let mut behind_method = queued(&method);
    assert!(poll!(&mut behind_service).is_pending() && poll!(&mut behind_method).is_pending());
    drop(behind_service);
    assert!(poll!(&mut behind_method).is_pending());
    assert_eq!((service.queued(), method.queued()), (1, 0));
    drop(behind_method);
    // A rejection by the service also releases the method's slot.
    let full = Gate::new(1, 0);
    let within = Gate::within(&full, 1, 0);
    let last = admitted(&full);
    for _ in 0..3 {
        assert_matches!(within.enter(), Entry::Refused { .. });
    }
    drop((running, last));
    drop((admitted(&method), admitted(&within)));
    for gate in [&service, &method, &full, &within] {
        assert_eq!((gate.running(), gate.queued()), (0, 0));
        let kept_by = if gate.outer.is_some() { 1 } else { 2 };
        assert_eq!(Arc::strong_count(gate), kept_by);
    }
}

#[tokio::test]
async fn gate_becomes_idle_when_its_last_call_has_ended() {
    let gate = Gate::new(3, 1);
    let (one, two) = (admitted(&gate), admitted(&gate));
    {
        let idle = gate.idle();
        tokio::pin!(idle);
        assert!(poll!(&mut idle).is_pending());
        drop(one);
        assert!(poll!(&mut idle).is_pending());
        drop(two);
        idle.await;
    }
    drop(admitted(&gate));
}

#[tokio::test]
async fn gate_passes_an_unused_slot_to_the_next_call() {
    let gate = Gate::new(1, 3);
    let running = admitted(&gate);
    let (mut gone, mut next) = (queued(&gate), queued(&gate));
    assert!(poll!(&mut gone).is_pending() && poll!(&mut next).is_pending());
    drop(running);
    // The first call has been granted the slot, and is dropped without being polled.
    drop(gone);
    let running = next.await;
    assert_eq!((gate.running(), gate.queued()), (1, 0));
    drop(running);
    assert_eq!((gate.running(), gate.queued()), (0, 0));
}

/// Calls enter, queue, leave and finish concurrently on several threads. The limit is never
/// exceeded, and all counts return to zero.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn gate_counts_are_exact_when_threads_enter_and_leave_concurrently() {
    const MOST: usize = 3;
    let service = Gate::new(MOST, 64);
    let gates = [Gate::within(&service, 2, 8), Gate::within(&service, 2, 8), service.clone()];
    let inside = Arc::new(AtomicUsize::new(0));
    let tasks: Vec<_> = (0..8_usize)
        .map(|task| {
            let (gates, inside) = (gates.clone(), Arc::clone(&inside));
            tokio::spawn(async move {
                for round in 0..2000_usize {
                    let step = task.wrapping_mul(31).wrapping_add(round.wrapping_mul(7));
                    let permit = match gates[step % 3].enter() {
                        Entry::Admitted(permit) => permit,
                        Entry::Queued(mut waiting) => {
                            if step % 5 == 0 {
                                let _ = poll!(&mut waiting);
                                tokio::task::yield_now().await;
                                continue;
                            }
                            waiting.await
                        }
                        Entry::Refused { .. } => {
                            tokio::task::yield_now().await;
                            continue;
                        }
                    };
                    assert!(inside.fetch_add(1, SeqCst) < MOST);
                    if step % 3 == 0 {
                        tokio::task::yield_now().await;
                    }
                    inside.fetch_sub(1, SeqCst);
                    drop(permit);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    for gate in &gates {
        gate.idle().await;
        assert_eq!((gate.running(), gate.queued()), (0, 0));
    }
    let all: Vec<_> = (0..MOST).map(|_| admitted(&service)).collect();
    assert_matches!(service.enter(), Entry::Queued(_));
    drop(all);
}

/// A model of a gate with a queue: the running calls, and the queued calls in FIFO order.
#[derive(Default)]
struct Model {
    running: Vec<u64>,
    waiting: Vec<u64>,
}

impl Model {
    fn ends(&mut self, call: u64) {
        self.running.retain(|running| *running != call);
        if !self.waiting.is_empty() {
            self.running.push(self.waiting.remove(0));
        }
    }
}

/// Compares the gate with the model over 100 000 random steps: calls arrive, get a slot, leave and
/// finish.
#[test]
fn gate_behaves_like_its_model_in_random_steps() {
    const SLOTS: usize = 4;
    const QUEUE: usize = 6;
    let mut rng = rand::rngs::StdRng::seed_from_u64(20);
    let (gate, mut model) = (Gate::new(SLOTS, QUEUE), Model::default());
    let mut permits = std::collections::BTreeMap::new();
    let mut line = std::collections::BTreeMap::new();
    for call in 0..100_000_u64 {
        let pick = |of: &[u64], draw: usize| of.get(draw % of.len().max(1)).copied();
        let draw = rng.random_range(0..1000_usize);
        match rng.random_range(0..10) {
            0..5 => match gate.enter() {
                Entry::Admitted(permit) => {
                    assert!(model.running.len() < SLOTS && model.waiting.is_empty());
                    model.running.push(call);
                    permits.insert(call, permit);
                }
                Entry::Queued(waiting) => {
                    assert!(model.running.len() == SLOTS && model.waiting.len() < QUEUE);
                    model.waiting.push(call);
                    line.insert(call, waiting);
                }
                Entry::Refused { .. } => {
                    assert_eq!((model.running.len(), model.waiting.len()), (SLOTS, QUEUE));
                }
            },
            5 => match gate.pass() {
                Some(pass) => {
                    assert!(model.running.len() < SLOTS);
                    model.running.push(call);
                    permits.insert(call, pass.keep());
                }
                None => assert_eq!(model.running.len(), SLOTS),
            },
            // A running call finishes, or a call that was granted a slot is dropped without being
            // polled.
            6..9 => {
                if let Some(ends) = pick(&model.running, draw) {
                    model.ends(ends);
                    let (permit, unseen) = (permits.remove(&ends), line.remove(&ends));
                    assert!(
                        permit.is_some() != unseen.is_some(),
                        "call {ends} must be in exactly one state"
                    );
                }
            }
            _ => {
                if let Some(gone) = pick(&model.waiting, draw) {
                    model.waiting.retain(|waiting| *waiting != gone);
                    drop(line.remove(&gone));
                }
            }
        }
        if draw % 2 == 0 {
            for (number, mut waiting) in std::mem::take(&mut line) {
                match (&mut waiting).now_or_never() {
                    Some(permit) => {
                        assert!(model.running.contains(&number));
                        permits.insert(number, permit);
                    }
                    None => {
                        assert!(model.waiting.contains(&number));
                        line.insert(number, waiting);
                    }
                }
            }
        }
        let counts = (model.running.len(), model.waiting.len());
        assert_eq!((gate.running(), gate.queued()), counts, "step {call}");
    }
    drop((permits, line));
    assert_eq!((gate.running(), gate.queued()), (0, 0));
    assert_eq!(Arc::strong_count(&gate), 1);
}
