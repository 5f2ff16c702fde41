use super::*;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: WorkOutcome = WorkOutcome::Failed("timeout");

fn own() -> (NodeId, Arc<str>) {
    (NodeId::from_bytes([255; 32]), "own".into())
}

fn record(
    method: &MethodStatistics,
    node: u8,
    outcome: WorkOutcome,
    elapsed: Duration,
    at: Instant,
) {
    let (id, name) = (NodeId::from_bytes([node; 32]), Arc::from(format!("n{node}")));
    let calls = FinishedCalls { outcome, count: 1, elapsed, at };
    let describe = &mut || (FailureCause::Timeout, "é".repeat(1000));
    method.record(None, Some((id, &name)), calls, describe);
}

#[test]
fn table_is_bounded_with_1000_methods_on_200_nodes_and_keeps_failing_edges() {
    let (all, now) = (CallTable::default(), Instant::now());
    let method = |n: usize| all.get("Users", &format!("m{n}"), false, &own()).unwrap();
    for n in 0..1000 {
        let method = method(n);
        (0..200).for_each(|node| record(&method, node, WorkOutcome::Succeeded, SECOND, now));
    }
    record(&method(999), 7, TIMEOUT, SECOND, now);
    assert!(all.edge_count.load(Relaxed) <= MAX_EDGES + 1001);
    let mut calls = 0;
    all.flush(now, |_, _, flushed| calls += flushed.outcomes.iter().sum::<u64>());
    assert_eq!(calls, 200_001, "calls beyond the limit must still be counted");

    let (_, edges) = all.report(now);
    assert_eq!(edges.len(), MAX_REPORTED_EDGES);
    assert_eq!((&*edges[0].method, edges[0].node.as_deref()), ("m999", Some("n7")));
    assert_eq!(edges[0].last_failure.as_ref().unwrap().message.len(), 512);

    (0..=4).for_each(|n| all.rotate(now + WINDOW * n, Vec::new));
    assert_eq!((all.edge_count.load(Relaxed), all.all().len()), (0, 0));
}

#[test]
fn calls_by_name_add_a_bounded_number_of_methods() {
    let all = CallTable::default();
    let added = (0..3000).filter_map(|n| all.get("Users", &n.to_string(), false, &own()));
    assert_eq!(added.count(), MAX_METHODS);
    assert!(all.get("Users", "typed", true, &own()).is_some());
    assert!(all.get("nebula.node", "report", true, &own()).is_none());
}

#[test]
fn span_of_a_series_is_measured_between_call_starts() {
    let (all, now) = (CallTable::default(), Instant::now());
    let method = all.get("Users", "find", true, &own()).unwrap();
    let symptom = |at| all.report(at).1[0].last_failure.clone().unwrap();
    // A burst: some calls are rejected immediately, and others time out later.
    record(&method, 1, TIMEOUT, Duration::ZERO, now);
    record(&method, 1, TIMEOUT, 5 * SECOND, now + 5 * SECOND);
    let burst = symptom(now + 6 * SECOND);
    assert_eq!((burst.span, burst.age, burst.consecutive), (Duration::ZERO, SECOND, 2));
    // Without a success, the series continues across any gap.
    record(&method, 1, TIMEOUT, SECOND, now + 21 * SECOND);
    assert_eq!(symptom(now + 21 * SECOND).span, 20 * SECOND);
    record(&method, 1, WorkOutcome::Succeeded, SECOND, now + 22 * SECOND);
    record(&method, 1, TIMEOUT, SECOND, now + 40 * SECOND);
    let next = symptom(now + 40 * SECOND);
    assert_eq!((next.span, next.consecutive), (Duration::ZERO, 1));
}

#[test]
fn local_calls_are_counted_exactly_although_few_are_sampled() {
    let (all, now) = (CallTable::default(), Instant::now());
    let method = all.get("Users", "find", true, &own()).unwrap();
    for calls in [1, 31, 33, 1000] {
        (0..calls).for_each(|_| method.count_local(now, || None));
        let mut flushed = FlushedCalls::default();
        all.flush(now, |_, _, calls| flushed = calls);
        assert_eq!((flushed.local.ended, flushed.outcomes), (calls, [calls, 0, 0]));
    }
    assert_eq!(all.report(now).1[0].calls, 1065);
}

#[test]
fn cancelled_local_call_is_not_a_failure_of_the_method() {
    let (all, now) = (CallTable::default(), Instant::now());
    let method = all.get("Users", "find", true, &own()).unwrap();
    for outcome in [WorkOutcome::Cancelled, WorkOutcome::Unanswered] {
        // Node 255 is the local node.
        record(&method, 255, outcome, SECOND, now);
    }
    let mut flushed = FlushedCalls::default();
    all.flush(now, |_, _, calls| flushed = calls);
    assert_eq!((flushed.local.ended, flushed.local.failed, flushed.outcomes), (1, 1, [0; 3]));
}

#[tokio::test(start_paused = true)]
async fn served_and_outgoing_calls_share_a_window() {
    let all = CallTable::default();
    let method = all.get("Users", "find", true, &own()).unwrap();
    all.rotate(Instant::now(), Vec::new);
    for second in 1..100 {
        tokio::time::sleep(SECOND).await;
        let now = Instant::now();
        method.count_local(now, || None);
        all.flush(now, |_, _, _| {});
        all.rotate(now, Vec::new);
        let calls = if second < 30 { second } else { 30 + second % 30 };
        let expected = (Duration::from_secs(calls), calls);
        let (window, served) = all.recently_served(Vec::new());
        assert_eq!((window, served[0].counts.ended), expected);
        let (window, outgoing) = all.report(now);
        assert_eq!((window, outgoing[0].calls), expected);
    }
}
