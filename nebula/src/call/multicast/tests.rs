use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending};
use macula::rpc::{CallControl, DeadlineBudget, DeadlineExtension};

use super::target_attempt::{AttemptDeadline, TargetAttempt};
use super::*;
use crate::call::reply::tests::node;
use crate::contract::info::{MethodInfo, ServiceInfo};
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::method::Service;
use crate::contract::payload::shape::Shape;

pub(crate) struct Api;
pub(crate) struct Next;

impl Service for Api {
    const INFO: &'static ServiceInfo = &ServiceInfo::new("Api", &[Next::INFO]);
}

impl Method for Next {
    type Api = Api;
    type Args = ();
    type Input = ();
    type Reply = u8;
    type Shape = Shape<false>;
    const INFO: &'static MethodInfo = &MethodInfo::new("Api", "next", "()->u8");
}

/// Creates a call to two nodes with these deadlines and results.
fn call(
    deadlines: [Instant; 2],
    results: [BoxFuture<'static, AttemptReply>; 2],
) -> Box<FanoutCall> {
    let targets = Targets::exactly([node(1), node(2)].into());
    let mut call =
        FanoutCall::new(CalledMethod::typed::<Next>(None), targets, None, Instant::now());
    for (index, result) in results.into_iter().enumerate() {
        let deadline = AttemptDeadline::Remote(deadlines[index], DeadlineExtension::default());
        call.in_flight.add(index, Ok(TargetAttempt { bytes: 0, deadline, result }));
    }
    call
}

/// Returns the result of an attempt that replied with its index.
fn replied(index: usize) -> AttemptReply {
    let mut values = CallValues::<Next>::new((), ());
    values.read_reply(CallCodec::Postcard, &[index as u8]).unwrap();
    Ok((Box::new(values), Headers::new()))
}

/// Runs one attempt that replies immediately and one that replies after `slow`. Returns whether the
/// slow attempt had finished ten seconds after the first reply decided the call.
async fn straggler_finishes(stragglers: Stragglers, slow: Duration) -> bool {
    let ended = Arc::new(AtomicBool::new(false));
    let straggler = {
        let ended = Arc::clone(&ended);
        async move {
            tokio::time::sleep(slow).await;
            ended.store(true, SeqCst);
            replied(1)
        }
    };
    let results = [async { replied(0) }.boxed(), straggler.boxed()];
    let deadline = Instant::now() + Duration::from_secs(5);
    let mut call = call([deadline; 2], results);
    call.stragglers = stragglers;
    assert!(call.receive(1, 1).await);
    let pending_results: Vec<_> = call
        .take_results(&ReplyClassifier { decode: decode_typed::<Next>, success: None })
        .collect();
    assert!(matches!(pending_results[..], [(TargetResult { index: 0, result: Ok(0), .. }, _)]));
    call.finish_stragglers(super::stragglers::StragglerResults::Discard);
    tokio::time::sleep(Duration::from_secs(10)).await;
    ended.load(SeqCst)
}

#[tokio::test(start_paused = true)]
async fn stragglers_are_cancelled_or_finish_before_the_deadline() {
    let second = Duration::from_secs(1);
    assert!(!straggler_finishes(Stragglers::Cancel, second).await);
    assert!(straggler_finishes(Stragglers::Finish, second).await);
    assert!(!straggler_finishes(Stragglers::Finish, 6 * second).await);
}

/// Returns the indices of the attempts that timed out.
async fn late(call: &mut FanoutCall) -> Vec<usize> {
    assert!(call.receive(1, 1).await);
    let late = call
        .in_flight
        .results
        .drain(..)
        .filter(|entry| matches!(entry.result, Err(CallError::Deadline(_))));
    late.map(|came| came.index).collect()
}

#[tokio::test(start_paused = true)]
async fn deadline_expires_only_its_own_attempts() {
    let (start, second) = (Instant::now(), Duration::from_secs(1));
    let mut call =
        call([start + 3 * second, start + 2 * second], [pending().boxed(), pending().boxed()]);
    assert_eq!(late(&mut call).await, [1]);
    assert_eq!(start.elapsed(), 2 * second);
    assert_eq!(late(&mut call).await, [0]);
    assert_eq!(start.elapsed(), 3 * second);
}

#[tokio::test(start_paused = true)]
async fn extended_attempt_expires_at_its_new_deadline() {
    let (start, second) = (Instant::now(), Duration::from_secs(1));
    let control = CallControl::new(DeadlineBudget::new(start + second, 9 * second, 9));
    let mut call = call([start + second; 2], [async { replied(0) }.boxed(), pending().boxed()]);
    assert!(late(&mut call).await.is_empty());
    let deadline = AttemptDeadline::Local(control.clone());
    let attempt = TargetAttempt { bytes: 0, deadline, result: pending().boxed() };
    call.in_flight.add(0, Ok(attempt));
    control.extend(second).unwrap();
    assert_eq!((late(&mut call).await, start.elapsed()), (vec![1], second));
    assert_eq!((late(&mut call).await, start.elapsed()), (vec![0], 2 * second));
    assert!(control.extend(second).is_err(), "an expired deadline must not be extended");
}

/// Attempts that expire at the same deadline are returned together, whether the attempt's timer or
/// the call's timer fires first.
#[tokio::test(start_paused = true)]
async fn attempts_with_one_deadline_expire_together() {
    let deadline = Instant::now() + Duration::from_secs(2);
    for own_timer in [false, true] {
        let late_attempt = async move {
            if own_timer {
                tokio::time::sleep_until(deadline).await;
            } else {
                std::future::pending::<()>().await;
            }
            Err(CallError::Deadline(AttemptLog::default()))
        };
        let mut call = call([deadline; 2], [pending().boxed(), late_attempt.boxed()]);
        let mut ended = late(&mut call).await;
        ended.sort_unstable();
        assert_eq!(ended, [0, 1], "{own_timer}");
    }
}
