//! Tests operator commands and their replies.

use std::pin::pin;

use futures_util::FutureExt;
use futures_util::future::{join, join_all, join3};
use tokio::time::timeout;

use super::fake::Start;
use super::*;

#[tokio::test(start_paused = true)]
async fn start_returns_when_the_service_runs() {
    // LC-29, LC-31, gotcha 21.
    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    assert_eq!(users.status().running, ServiceState::Stopped);
    let began = Instant::now();
    assert_eq!(users.start().await, Ok(()));
    assert_eq!(began.elapsed(), SECOND);
    assert!(users.status().accepts_calls());
    assert_eq!(fake.log(), "stopped>starting start starting>running advertise");
    // A second start is a no-op that only waits for the result.
    assert_eq!(users.start().await, Ok(()));
    assert_eq!(fake.log(), "");
}

#[tokio::test(start_paused = true)]
async fn paused_start_runs_no_start_hook() {
    // LC-18
    let fake = Fake::new();
    let users = with(&fake, DesiredState::Paused);
    assert_eq!(users.start().await, Ok(()));
    assert_eq!(
        (users.status().admin, users.status().running),
        (DesiredState::Paused, ServiceState::Paused)
    );
    assert_eq!(fake.log(), "stopped>pausing pausing>paused");
    assert_eq!(users.set_admin(DesiredState::Active, "go").await, Ok(()));
    assert_eq!(fake.log(), "paused>starting start starting>running advertise");
}

#[tokio::test(start_paused = true)]
async fn set_admin_returns_when_the_requested_state_is_reached() {
    // LC-6 to LC-10, LC-12, LC-14.
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    fake.log();
    for (admin, running, done) in [
        (DesiredState::Paused, ServiceState::Paused, "withdraw running>pausing pausing>paused"),
        (DesiredState::Paused, ServiceState::Paused, ""),
        (DesiredState::Active, ServiceState::Running, "paused>starting starting>running advertise"),
        (
            DesiredState::Inactive,
            ServiceState::Stopped,
            "withdraw running>stopping stop stopping>stopped",
        ),
        (DesiredState::Inactive, ServiceState::Stopped, ""),
        (
            DesiredState::Active,
            ServiceState::Running,
            "stopped>starting start starting>running advertise",
        ),
    ] {
        let reason = format!("to be {admin}");
        assert_eq!(users.set_admin(admin, reason.as_str()).await, Ok(()));
        let status = users.status();
        assert_eq!((status.admin, status.running), (admin, running));
        assert_eq!(*status.reason, *reason);
        assert_eq!(fake.log(), done);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_during_a_start_is_carried_out_after_it() {
    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    let (started, paused) =
        join(users.start(), users.set_admin(DesiredState::Paused, "wait")).await;
    assert_eq!((started, paused), (Ok(()), Ok(())));
    let said = "stopped>starting start starting>pausing pausing>paused";
    assert_eq!(fake.log(), said);

    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    let (activated, stopped) = join(
        users.set_admin(DesiredState::Active, "go"),
        users.set_admin(DesiredState::Inactive, "no, do not"),
    )
    .await;
    assert_eq!((activated, stopped), (Err(LifecycleError::Superseded), Ok(())));
    assert_eq!(fake.log(), "stopped>starting start starting>stopping stop stopping>stopped");
}

#[tokio::test(start_paused = true)]
async fn dropped_caller_does_not_cancel_its_command() {
    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    {
        let start = pin!(users.start());
        assert_eq!(start.now_or_never(), None);
    }
    wait_for_status(&users, ServiceState::Running).await;
    // Dropping the last handle does not stop the service either.
    let mut watch = users.watch();
    *fake.lifecycle.lock().unwrap() = None;
    drop(users);
    tokio::time::sleep(SECOND).await;
    assert!(watch.borrow_and_update().accepts_calls());
    fake.log();
    fake.report("db", "gone");
    watch.wait_for(|status| status.running == ServiceState::Failed).await.unwrap();
    watch.wait_for(|status| status.accepts_calls()).await.unwrap();
}

/// Callers that dropped their futures do not count towards the limit of waiting callers.
#[tokio::test(start_paused = true)]
async fn dropped_callers_free_their_waiter_slots() {
    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    let gone = timeout(SECOND / 2, join_all((0..2 * MAX_WAITERS).map(|_| users.start()))).await;
    assert!(gone.is_err());
    let drained = timeout(SECOND / 4, users.drain(SECOND))
        .await
        .expect("the driver should accept the command");
    assert_eq!(drained, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn stop_drains_the_service_and_ends_its_driver() {
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    fake.log();
    let call = fake.calls.acquire().await.unwrap();
    let began = Instant::now();
    let (stopped, again, ()) = join3(users.stop("move"), users.stop("move"), async {
        tokio::time::sleep(SECOND).await;
        // The in-flight call continues; new calls are rejected.
        assert_eq!(fake.log(), "withdraw");
        assert!(!users.status().accepts_calls() && users.status().draining);
        drop(call);
    })
    .await;
    assert_eq!((stopped, again), (Ok(()), Ok(())));
    assert_eq!(began.elapsed(), SECOND);
    assert_eq!(fake.log(), "running>stopping stop stopping>stopped");
    let status = users.status();
    assert_eq!((status.admin, status.running), (DesiredState::Inactive, ServiceState::Stopped));
    assert_eq!(&*status.reason, "move");
    // No references to the service are left, and further commands return an error.
    assert_eq!(Arc::strong_count(&fake), 1);
    assert_eq!(users.set_admin(DesiredState::Active, "go").await, Err(LifecycleError::Stopped));
    assert_eq!(users.start().await, Err(LifecycleError::Stopped));
    assert_eq!(users.stop("again").await, Err(LifecycleError::Stopped));
    assert_eq!(users.drain(SECOND).await, Err(LifecycleError::Stopped));
    assert_eq!(users.readiness().await.len(), 1);
    assert_eq!(fake.log(), "");
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_calls_at_most_the_grace_period() {
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    fake.log();
    let _call = fake.calls.acquire().await.unwrap();
    let began = Instant::now();
    let (stopped, other, ()) = join3(
        users.stop("move"),
        async {
            tokio::time::sleep(SECOND).await;
            users.set_admin(DesiredState::Active, "no").await
        },
        async {
            tokio::time::sleep(9 * SECOND).await;
            assert_eq!(fake.log(), "withdraw");
        },
    )
    .await;
    assert_eq!((stopped, other), (Ok(()), Err(LifecycleError::Stopped)));
    assert_eq!(began.elapsed(), 10 * SECOND);
    assert_eq!(fake.log(), "running>stopping stop stopping>stopped");
}

#[tokio::test(start_paused = true)]
async fn activation_cancels_a_deactivation_that_still_drains() {
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    fake.log();
    let _call = fake.calls.acquire().await.unwrap();
    let (gone, back) = join(users.set_admin(DesiredState::Inactive, "move"), async {
        tokio::time::sleep(SECOND).await;
        users.set_admin(DesiredState::Active, "no").await
    })
    .await;
    assert_eq!((gone, back), (Err(LifecycleError::Superseded), Ok(())));
    assert_eq!(fake.log(), "withdraw advertise");
    assert!(users.status().accepts_calls());
}

#[tokio::test(start_paused = true)]
async fn drain_can_be_retried_and_lists_unfinished_work() {
    // LC-23
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    fake.log();
    let call = fake.calls.acquire().await.unwrap();
    let calls = NotReady::new("calls", "1 running");
    assert_eq!(users.drain(SECOND).await, Err(LifecycleError::NotDrained(vec![calls])));
    drop(call);
    let mails = NotReady::new("mails", "3 to send");
    *fake.busy.lock().unwrap() = vec![mails.clone()];
    let error = users.drain(SECOND).await.unwrap_err();
    assert_eq!(error, LifecycleError::NotDrained(vec![mails]));
    assert_eq!(error.to_string(), "the service is not drained: mails: 3 to send");
    let (drained, ()) = join(users.drain(5 * SECOND), async {
        tokio::time::sleep(SECOND).await;
        fake.busy.lock().unwrap().clear();
    })
    .await;
    assert_eq!(drained, Ok(()));
    // The service keeps running and rejects calls until it is activated.
    let status = users.status();
    assert!(status.running == ServiceState::Running && status.draining);
    assert_eq!(fake.log(), "withdraw");
    assert_eq!(users.drain(Duration::ZERO).await, Ok(()));
    assert_eq!(users.set_admin(DesiredState::Active, "back").await, Ok(()));
    assert!(users.status().accepts_calls());
    assert_eq!(fake.log(), "advertise");
}

#[tokio::test(start_paused = true)]
async fn waiting_drain_returns_superseded_when_the_service_is_activated() {
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    let _call = fake.calls.acquire().await.unwrap();
    let (drained, back) = join(users.drain(Duration::MAX), async {
        tokio::time::sleep(SECOND).await;
        users.set_admin(DesiredState::Active, "back").await
    })
    .await;
    assert_eq!((drained, back), (Err(LifecycleError::Superseded), Ok(())));
}

#[tokio::test(start_paused = true)]
async fn callers_beyond_the_waiter_limit_are_all_answered() {
    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    let all = (0..3 * MAX_WAITERS).map(|_| users.start());
    let all = join_all(all).await;
    assert!(all.iter().all(Result::is_ok));
    assert_eq!(fake.log(), "stopped>starting start starting>running advertise");
}
