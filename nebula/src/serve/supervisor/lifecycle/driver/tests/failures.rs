//! Tests hooks and children that fail, hang and panic.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use futures_util::FutureExt;

use super::fake::{Hook, Start};
use super::*;
use crate::serve::supervisor::lifecycle::Failure;

#[tokio::test(start_paused = true)]
async fn failed_start_returns_the_error_and_is_retried_with_backoff() {
    // Gotchas 8 and 21.
    let fake = Fake::starting([Start::Fails, Start::Fails, Start::Fails]);
    let users = service(&fake);
    let began = Instant::now();
    let LifecycleError::Failed(failure) = users.start().await.unwrap_err() else { panic!() };
    assert_eq!((&*failure.who, &*failure.message, failure.attempt), ("db", "no route", 1));
    assert!(failure.retry_at.is_some());
    assert_eq!(fake.log(), "stopped>starting start stop starting>failed");
    assert_eq!(users.status().running, ServiceState::Failed);
    wait_for_status(&users, ServiceState::Running).await;
    // 1 + 2 + 4 seconds, ± 10 %.
    let took = began.elapsed();
    assert!(took >= 7 * SECOND * 9 / 10 && took <= 7 * SECOND * 11 / 10 + 10 * MS, "{took:?}");
    assert_eq!(users.start().await, Ok(()));
    assert_eq!(users.status().error, None);
}

#[tokio::test(start_paused = true)]
async fn pausing_a_failed_service_returns_the_failure_and_ends_its_retries() {
    let fake = Fake::starting([Start::Fails]);
    let users = service(&fake);
    let failed = users.start().await.unwrap_err();
    // A failed service does not become paused, but is no longer retried.
    let LifecycleError::Failed(failed) = failed else { panic!() };
    let untried = LifecycleError::Failed(Failure { retry_at: None, ..failed });
    assert_eq!(users.set_admin(DesiredState::Paused, "later").await, Err(untried));
    fake.log();
    tokio::time::sleep(1000 * SECOND).await;
    assert_eq!(fake.log(), "");
    assert_eq!(users.set_admin(DesiredState::Active, "now").await, Ok(()));
    assert_eq!(fake.log(), "failed>starting start starting>running advertise");
}

#[tokio::test(start_paused = true)]
async fn activation_restarts_a_failed_service_immediately() {
    let fake = Fake::starting([Start::Fails, Start::Fails, Start::Fails]);
    let users = service(&fake);
    users.start().await.unwrap_err();
    let began = Instant::now();
    for attempts in 1..3 {
        let LifecycleError::Failed(failed) =
            users.set_admin(DesiredState::Active, "please").await.unwrap_err()
        else {
            panic!()
        };
        assert!(failed.attempt == 1 && failed.retry_at.is_some(), "{attempts}: {failed}");
    }
    assert_eq!(users.set_admin(DesiredState::Active, "please").await, Ok(()));
    assert_eq!((began.elapsed(), &*users.status().reason), (Duration::ZERO, "please"));
}

#[tokio::test(start_paused = true)]
async fn stop_hooks_run_after_a_failed_or_panicked_start() {
    for (start, who, why) in [
        (Start::Panics, "service", "start hook did not complete: panicked: oh"),
        (Start::Fails, "db", "no route"),
    ] {
        let fake = Fake::starting([start]);
        let users = service(&fake);
        let LifecycleError::Failed(failure) = users.start().await.unwrap_err() else { panic!() };
        assert_eq!((&*failure.who, &*failure.message), (who, why));
        assert_eq!(fake.log(), "stopped>starting start stop starting>failed");
        wait_for_status(&users, ServiceState::Running).await;
    }
}

#[tokio::test(start_paused = true)]
async fn reported_failure_restarts_the_service() {
    let fake = Fake::new();
    let users = service(&fake);
    users.start().await.unwrap();
    fake.log();
    let old = fake.reporter.lock().unwrap().clone().unwrap();
    fake.report("mails", "3 restarts in 5 s");
    let failed = wait_for_status(&users, ServiceState::Failed).await;
    assert_eq!(&*failed.error.as_ref().unwrap().who, "mails");
    wait_for_status(&users, ServiceState::Running).await;
    let said = "withdraw running>failed stop failed>starting start starting>running advertise";
    tokio::time::sleep(MS).await;
    assert_eq!(fake.log(), said);
    // Reports of an earlier start are ignored.
    old.failed("mails", "again");
    tokio::time::sleep(1000 * SECOND).await;
    assert_eq!(fake.log(), "");
}

#[tokio::test(start_paused = true)]
async fn reported_failure_during_a_start_fails_the_start() {
    let fake = Fake::starting([Start::Slow]);
    let users = service(&fake);
    let reported = async {
        tokio::time::sleep(500 * MS).await;
        fake.report("mails", "3 restarts in 5 s");
    };
    let (started, ()) = futures_util::future::join(users.start(), reported).await;
    assert_matches!(started, Err(LifecycleError::Failed(failure)) if &*failure.who == "mails");
    assert_eq!(fake.log(), "stopped>starting start starting>failed stop");
}

#[tokio::test(start_paused = true)]
async fn stop_completes_when_a_stop_hook_panics_or_hangs() {
    for hangs in [true, false] {
        let fake = Fake::new();
        fake.stop_hangs.store(hangs, SeqCst);
        fake.stop_panics.store(!hangs, SeqCst);
        let users = service(&fake);
        users.start().await.unwrap();
        fake.log();
        assert_eq!(users.stop("move").await, Ok(()));
        assert_eq!(fake.log(), "withdraw running>stopping stop stopping>stopped");
    }
}

#[tokio::test(start_paused = true)]
async fn service_starts_although_a_status_hook_panics_hangs_or_waits_for_it() {
    let reads: Hook = |users| {
        async move {
            let _ = (users.status(), users.readiness().await);
        }
        .boxed()
    };
    let waits: Hook = |users| {
        async move {
            let within = Err(LifecycleError::WithinHook);
            assert_eq!(users.set_admin(DesiredState::Paused, "no").await, within);
            assert_eq!(users.start().await, within);
            assert_eq!(users.stop("no").await, within);
            assert_eq!(users.drain(SECOND).await, within);
        }
        .boxed()
    };
    let panics: Hook = |_| async { panic!("oh") }.boxed();
    let hangs: Hook = |_| std::future::pending().boxed();
    // This deadlock cannot be detected, so the hook times out as usual.
    let joins: Hook = |users| {
        async move {
            let waiting = tokio::spawn(async move { users.start().await });
            let _ = waiting.await;
        }
        .boxed()
    };
    for (hook, seconds) in [(reads, 0), (waits, 0), (panics, 0), (hangs, 10), (joins, 10)] {
        let fake = Fake::new();
        *fake.hook.lock().unwrap() = Some(hook);
        let users = service(&fake);
        let began = Instant::now();
        assert_eq!(users.start().await, Ok(()));
        assert_eq!(began.elapsed().as_secs(), seconds);
        assert_eq!(fake.log(), "stopped>starting start starting>running advertise");
    }
}

#[tokio::test(start_paused = true)]
async fn hook_can_set_admin_from_a_spawned_task() {
    let fake = Fake::new();
    *fake.hook.lock().unwrap() = Some(|users| {
        if users.status().running == ServiceState::Failed {
            tokio::spawn(async move { users.set_admin(DesiredState::Inactive, "enough").await });
        }
        async {}.boxed()
    });
    let users = service(&fake);
    users.start().await.unwrap();
    fake.report("mails", "3 restarts in 5 s");
    wait_for_status(&users, ServiceState::Stopped).await;
    assert_eq!(&*users.status().reason, "enough");
}
