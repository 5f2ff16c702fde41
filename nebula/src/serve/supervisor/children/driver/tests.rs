use std::convert::Infallible;
use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::oneshot;
use tokio::time::sleep;

use super::*;
use crate::serve::supervisor::children::Restart;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Records events in their order.
#[derive(Clone, Default)]
struct Journal(Arc<Mutex<Vec<String>>>);

impl Journal {
    fn note(&self, what: impl Into<String>) {
        self.0.lock().unwrap().push(what.into());
    }

    fn read(&self) -> String {
        std::mem::take(&mut *self.0.lock().unwrap()).join(" ")
    }
}

/// Logs to the journal when dropped.
struct NoteOnDrop(Journal, &'static str);

impl Drop for NoteOnDrop {
    fn drop(&mut self) {
        self.0.note(format!("{} gone", self.1));
    }
}

/// The names of the children that must fail next.
type PendingFailures = Arc<Mutex<Vec<&'static str>>>;

/// Adds children that run until they are stopped. Each child polls `fails` every 10 ms, and fails
/// if its name is listed.
fn with(
    mut children: Children,
    journal: &Journal,
    names: &[(&'static str, Restart)],
    fails: &PendingFailures,
) -> Children {
    for &(name, restart) in names {
        let (journal, fails) = (journal.clone(), Arc::clone(fails));
        children = children.child(name, restart, move |stop| {
            journal.note(format!("{name}+"));
            let (journal, fails) = (journal.clone(), Arc::clone(&fails));
            async move {
                while stop.run_until_cancelled(sleep(10 * MS)).await.is_some() {
                    let mut fails = fails.lock().unwrap();
                    if let Some(found) = fails.iter().position(|one| *one == name) {
                        fails.remove(found);
                        return Err("oh");
                    }
                }
                journal.note(format!("{name}-"));
                Ok(())
            }
        });
    }
    children
}

fn start(children: Children) -> ChildrenHandle {
    children.start("mails", |why| panic!("{why}")).unwrap()
}

#[tokio::test(start_paused = true)]
async fn children_start_in_order_and_stop_in_reverse() {
    // LC-4
    let (journal, fails) = (Journal::default(), PendingFailures::default());
    let names = [("a", Restart::Always), ("b", Restart::OnFailure), ("c", Restart::Never)];
    let running = start(with(Children::new(), &journal, &names, &fails));
    assert_eq!(journal.read(), "a+ b+ c+");
    sleep(SECOND).await;
    running.stop(60 * SECOND).await;
    assert_eq!(journal.read(), "c- b- a-");
    sleep(SECOND).await;
    assert_eq!(journal.read(), "");
}

#[tokio::test(start_paused = true)]
async fn failed_child_restarts_alone() {
    let names = [
        ("a", Restart::Always),
        ("b", Restart::OnFailure),
        ("c", Restart::Never),
        ("d", Restart::Always),
    ];
    let (journal, fails) = (Journal::default(), PendingFailures::default());
    let running = start(with(Children::new(), &journal, &names, &fails));
    journal.read();
    fails.lock().unwrap().push("b");
    sleep(SECOND).await;
    assert_eq!(journal.read(), "b+");
    running.stop(60 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn on_failure_child_restarts_after_an_error_or_panic_but_not_after_success() {
    let runs = Arc::new(AtomicUsize::new(0));
    let counted = |ends: fn(usize) -> Result<(), String>| {
        let runs = Arc::clone(&runs);
        Children::new().child("a", Restart::OnFailure, move |_| {
            let run = runs.fetch_add(1, SeqCst);
            async move { ends(run) }
        })
    };
    for (ends, expected) in [
        ((|_| Ok(())) as fn(usize) -> _, 1),
        (|run| if run < 2 { Err("oh".into()) } else { Ok(()) }, 3),
        (|run| if run < 2 { panic!("oh") } else { Ok(()) }, 3),
    ] {
        runs.store(0, SeqCst);
        let running = start(counted(ends));
        sleep(SECOND).await;
        assert_eq!(runs.load(SeqCst), expected);
        running.stop(60 * SECOND).await;
    }
    // A panic in the closure that creates the future is a failure, too.
    let (failed, told) = oneshot::channel();
    let children = Children::new().child("a", Restart::OnFailure, |_| {
        if true {
            panic!("oh");
        }
        async {}
    });
    let running = children.start("mails", |why| failed.send(why).unwrap()).unwrap();
    let said = "child `a` exited: panicked: oh; more than 3 restarts within 5s";
    assert_eq!(told.await.unwrap(), said);
    running.stop(60 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn exceeded_restart_limit_is_reported_once_and_other_children_keep_running() {
    let (journal, fails) = (Journal::default(), PendingFailures::default());
    let children = with(Children::new(), &journal, &[("a", Restart::Always)], &fails);
    let runs = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&runs);
    let children = children.child("b", Restart::Always, move |_| {
        counter.fetch_add(1, SeqCst);
        async { Err("no route") }
    });
    let (failed, told) = oneshot::channel();
    let began = Instant::now();
    let running = children.start("mails", |why| failed.send(why).unwrap()).unwrap();
    let said = "child `b` exited: no route; more than 3 restarts within 5s";
    assert_eq!(told.await.unwrap(), said);
    // There is no busy loop: the second restart waits 0.1 s, the third 0.2 s.
    assert_eq!((began.elapsed().as_millis() / 10, runs.load(SeqCst)), (30, 4));
    sleep(60 * SECOND).await;
    assert_eq!((journal.read().as_str(), runs.load(SeqCst)), ("a+", 4));
    running.stop(60 * SECOND).await;
    assert_eq!(journal.read(), "a-");
}

#[tokio::test(start_paused = true)]
async fn child_is_aborted_after_its_grace_period() {
    let journal = Journal::default();
    let (deaf, polite) = (journal.clone(), journal.clone());
    let children = Children::new()
        .child("polite", Restart::Always, move |stop| {
            let journal = polite.clone();
            async move {
                stop.cancelled().await;
                sleep(SECOND).await;
                journal.note("polite-");
            }
        })
        .child("deaf", Restart::Always, move |_| {
            let gone = NoteOnDrop(deaf.clone(), "deaf");
            async move {
                let _gone = gone;
                std::future::pending::<Result<(), Infallible>>().await
            }
        });
    let running = start(children.grace(2 * SECOND));
    let began = Instant::now();
    running.stop(60 * SECOND).await;
    // Each child has its own grace period.
    assert_eq!(began.elapsed().as_secs(), 3);
    assert_eq!(journal.read(), "deaf gone polite-");
}

#[tokio::test(start_paused = true)]
async fn dropping_running_children_aborts_them() {
    let journal = Journal::default();
    let noted = journal.clone();
    let children = Children::new().child("a", Restart::Always, move |_| {
        let gone = NoteOnDrop(noted.clone(), "a");
        async move {
            let _gone = gone;
            loop {
                sleep(SECOND).await;
            }
        }
    });
    let running = start(children);
    sleep(10 * SECOND).await;
    drop(running);
    sleep(MS).await;
    assert_eq!(journal.read(), "a gone");
}

#[tokio::test(start_paused = true)]
async fn dropping_the_stop_future_aborts_the_children() {
    let journal = Journal::default();
    let noted = journal.clone();
    let children = Children::new().child("a", Restart::Always, move |_| {
        let gone = NoteOnDrop(noted.clone(), "a");
        async move {
            let _gone = gone;
            std::future::pending::<()>().await
        }
    });
    let running = start(children);
    assert!(timeout(SECOND, running.stop(60 * SECOND)).await.is_err());
    sleep(MS).await;
    assert_eq!(journal.read(), "a gone");
}

#[tokio::test(start_paused = true)]
async fn stop_cancels_the_pending_restart_of_a_child() {
    let (journal, fails) = (Journal::default(), PendingFailures::default());
    let running = start(with(Children::new(), &journal, &[("a", Restart::Always)], &fails));
    *fails.lock().unwrap() = vec!["a", "a"];
    // The second restart waits a tenth of a second.
    sleep(60 * MS).await;
    assert_eq!(journal.read(), "a+ a+");
    running.stop(60 * SECOND).await;
    sleep(SECOND).await;
    assert_eq!(journal.read(), "");
}

#[tokio::test(start_paused = true)]
async fn children_share_one_grace_period_after_the_limit_of_a_stop() {
    let mut children = Children::new().grace(10 * SECOND);
    for name in ["b", "c", "d", "e"] {
        children = children.child(name, Restart::Always, |_| std::future::pending::<()>());
    }
    let running = start(children);
    let began = Instant::now();
    running.stop(SECOND).await;
    // At most the current child's remaining grace period, plus the shared grace period.
    assert!(began.elapsed() <= 20 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn plugin_can_have_at_most_1024_children() {
    let many = |count| {
        (0..count).fold(Children::new(), |all, _| all.child("a", Restart::Never, |_| async {}))
    };
    let error = many(1025).start("mails", |_| {}).unwrap_err();
    assert_eq!(error, "too many children: the limit per plugin is 1024, found 1025");
    let running = many(1024).start("mails", |_| {}).unwrap();
    sleep(MS).await;
    running.stop(60 * SECOND).await;
    start(Children::new()).stop(60 * SECOND).await;
}
