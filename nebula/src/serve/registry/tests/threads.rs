//! Multi-threaded tests.

use std::assert_matches;
use std::sync::{Barrier, mpsc};
use std::thread;
use std::time::Duration;

use super::super::{Domain, Registry, ValueError};

const THREADS: i64 = 4;
const TIMES: i64 = 100;

/// Runs code that could deadlock on a dedicated thread, with a timeout.
pub(super) fn run_with_timeout(work: impl FnOnce() + Send + 'static) {
    let (done, result) = mpsc::channel();
    thread::spawn(move || {
        work();
        done.send(()).unwrap();
    });
    // Far longer than the code takes; only a deadlock times out.
    match result.recv_timeout(Duration::from_secs(60)) {
        Ok(()) => {}
        Err(mpsc::RecvTimeoutError::Timeout) => panic!("deadlock detected"),
        Err(mpsc::RecvTimeoutError::Disconnected) => panic!("the work panicked"),
    }
}

/// KV.2: only one of several concurrent registrations of a name succeeds.
#[test]
fn concurrent_registrations_have_one_winner() {
    run_with_timeout(|| {
        for _ in 0..20 {
            let (registry, start) = (Registry::default(), Barrier::new(THREADS as usize));
            let guards: Vec<_> = thread::scope(|scope| {
                let threads: Vec<_> = (0..THREADS)
                    .map(|number| {
                        let (registry, start) = (&registry, &start);
                        scope.spawn(move || {
                            start.wait();
                            registry.register("name", number)
                        })
                    })
                    .collect();
                threads.into_iter().map(|thread| thread.join().unwrap()).collect()
            });
            let has: Vec<_> = guards.iter().flatten().collect();
            assert_eq!(has.len(), 1);
            assert_eq!(registry.get::<i64>("name").as_deref(), Some(&***has[0]));
        }
    });
}

/// KV.4: no concurrent change is lost.
#[test]
fn no_concurrent_change_of_a_value_is_lost() {
    run_with_timeout(|| {
        let domain = Registry::default().domain("domain");
        domain.put("sum", 0_i64);
        thread::scope(|scope| {
            for number in 0..THREADS {
                let domain = &domain;
                scope.spawn(move || {
                    for time in 0..TIMES {
                        domain.increment("sum", 1).unwrap();
                        domain
                            .update("sum", |sum: &mut i64| {
                                thread::yield_now();
                                *sum += 1;
                            })
                            .unwrap();
                        // Half of these values are in the list already.
                        domain.insert_unique("list", (number / 2) * TIMES + time).unwrap();
                    }
                });
            }
        });
        assert_eq!(domain.get::<i64>("sum").as_deref(), Some(&(2 * THREADS * TIMES)));
        let mut list = Vec::clone(&domain.get::<Vec<i64>>("list").unwrap());
        list.sort_unstable();
        assert_eq!(list, (0..THREADS / 2 * TIMES).collect::<Vec<_>>());
    });
}

/// KV.4: a write waits for an update of the same value, and sees its result; reads, and writes of
/// other values, do not wait.
#[test]
fn writers_wait_for_an_update_and_readers_do_not() {
    type Writer = fn(&Domain) -> i64;
    let writers: [(Writer, i64); 4] = [
        (|domain| *domain.put("sum", 2_i64).unwrap(), 10),
        (|domain| domain.remove("sum").into(), 1),
        (|domain| domain.increment("sum", 5).unwrap(), 15),
        (|domain| domain.update("sum", |sum: &mut i64| *sum).unwrap(), 10),
    ];
    for (writer, seen) in writers {
        run_with_timeout(move || {
            let domain = Registry::default().domain("domain");
            domain.put("sum", 1_i64);
            domain.put("other", 1_i64);
            let ((begun, has_begun), (go, may_go)) = (mpsc::channel(), mpsc::channel::<()>());
            let (written, is_written) = mpsc::channel();
            thread::scope(|scope| {
                let domain = &domain;
                let update = scope.spawn(move || {
                    domain.update("sum", |sum: &mut i64| {
                        begun.send(()).unwrap();
                        may_go.recv().unwrap();
                        *sum *= 10;
                    })
                });
                has_begun.recv().unwrap();
                scope.spawn(move || written.send(writer(domain)).unwrap());

                assert_eq!(domain.get::<i64>("sum").as_deref(), Some(&1));
                assert!(!domain.put_new("sum", 3_i64));
                assert_eq!(domain.increment("other", 1), Ok(2));
                assert_eq!(domain.update("other", |other: &mut i64| *other), Ok(2));
                // The write cannot finish before the update.
                assert!(is_written.recv_timeout(Duration::from_millis(20)).is_err());
                go.send(()).unwrap();
                assert_eq!(update.join().unwrap(), Ok(()));
                assert_eq!(is_written.recv(), Ok(seen));
            });
        });
    }
}

/// `insert_unique` creates the list again if it is removed while the call waits.
#[test]
fn insert_unique_recreates_a_removed_list() {
    run_with_timeout(|| {
        let domain = Registry::default().domain("domain");
        domain.put("list", vec![1_u8]);
        let ((begun, has_begun), (go, may_go)) = (mpsc::channel(), mpsc::channel::<()>());
        let (inserted, is_inserted) = mpsc::channel();
        thread::scope(|scope| {
            let domain = &domain;
            scope.spawn(move || {
                let removed = domain.update("list", |_: &mut Vec<u8>| {
                    begun.send(()).unwrap();
                    may_go.recv().unwrap();
                    domain.remove("list")
                });
                assert_matches!(removed, Err(ValueError::Overtaken { .. }));
            });
            has_begun.recv().unwrap();
            scope.spawn(move || inserted.send(domain.insert_unique("list", 1_u8)).unwrap());
            assert!(is_inserted.recv_timeout(Duration::from_millis(20)).is_err());
            go.send(()).unwrap();
            assert_eq!(is_inserted.recv(), Ok(Ok(true)));
        });
        assert_eq!(*domain.get_or("list", Vec::<u8>::new()), [1]);
    });
}

/// Two updates in opposite orders: neither waits for the other.
#[test]
fn nested_updates_in_opposite_orders_do_not_deadlock() {
    run_with_timeout(|| {
        let domain = Registry::default().domain("domain");
        domain.put("a", 0_i64);
        domain.put("b", 0_i64);
        let both_are_in = Barrier::new(2);
        let cross = |mine: &str, theirs: &str| {
            domain.update(mine, |value: &mut i64| {
                *value += 1;
                both_are_in.wait();
                domain.increment(theirs, 1)
            })
        };
        let results = thread::scope(|scope| {
            let other = scope.spawn(|| cross("b", "a"));
            [cross("a", "b"), other.join().unwrap()]
        });
        for result in results {
            assert_matches!(result, Ok(Err(ValueError::Nested { .. })));
        }
        assert_eq!((*domain.get_or("a", 9_i64), *domain.get_or("b", 9_i64)), (1, 1));
    });
}

/// A write from inside another value's update supersedes a running update without blocking.
#[test]
fn put_inside_an_update_overtakes_the_update_of_another_value() {
    run_with_timeout(|| {
        let domain = Registry::default().domain("domain");
        domain.put("a", 0_i64);
        domain.put("b", 0_i64);
        let ((begun, has_begun), (go, may_go)) = (mpsc::channel(), mpsc::channel::<()>());
        let overtaken = thread::scope(|scope| {
            let (domain, begun) = (&domain, &begun);
            let update = scope.spawn(move || {
                domain.update("a", |a: &mut i64| {
                    begun.send(()).unwrap();
                    may_go.recv().unwrap();
                    *a = 1;
                })
            });
            has_begun.recv().unwrap();
            domain.update("b", |_: &mut i64| drop(domain.put("a", 7_i64))).unwrap();
            // The value is not being updated any more, so the increment does not wait.
            assert_eq!(domain.increment("a", 1), Ok(8));
            go.send(()).unwrap();
            update.join().unwrap()
        });
        assert_matches!(overtaken, Err(ValueError::Overtaken { .. }));
        assert_eq!(*domain.get_or("a", 9_i64), 8);
    });
}
