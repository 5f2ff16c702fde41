//! Eviction from a full queue.

use std::assert_matches;

use super::*;

fn admit(gate: &Arc<Gate>, priority: Priority, caller: u64) -> Admission {
    gate.admit(|| (Flow { priority, method: 0, caller }, Duration::MAX))
}

fn waiting(admission: Admission) -> BoxFuture<'static, Result<Permit, Duration>> {
    match admission {
        Admission::Queued(turn) => turn,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn heavy_caller_is_evicted_only_under_sustained_overload_and_order_is_kept() {
    let gate = Gate::new(1, 4);
    let running = admitted(&gate);
    let mut heavy = Vec::from_iter((0..4).map(|_| waiting(admit(&gate, Priority::Normal, 1))));
    assert_matches!(admit(&gate, Priority::Normal, 2), Admission::Rejected(_), "a burst");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_matches!(admit(&gate, Priority::Normal, 1), Admission::Rejected(_));
    let quiet = waiting(admit(&gate, Priority::Normal, 2));
    heavy.retain_mut(|turn| turn.now_or_never().is_none());
    assert_eq!((heavy.len(), gate.queued()), (3, 4));
    drop(running);
    for turn in heavy.into_iter().chain([quiet]) {
        drop(turn.now_or_never().unwrap().unwrap());
    }
    assert_eq!((gate.running(), gate.queued()), (0, 0));
}

#[tokio::test]
async fn static_gate_evicts_nothing() {
    let gate = Gate::new(1, 1);
    gate.make_static();
    let _running = admitted(&gate);
    let mut low = waiting(admit(&gate, Priority::Low, 1));
    assert_matches!(admit(&gate, Priority::High, 1), Admission::Rejected(_));
    assert!(poll!(&mut low).is_pending());
}
