//! Runs the rows of a table, each in a new [`World`], and detects panics and busy loops.

use std::cell::RefCell;
use std::sync::{Arc, Once, mpsc};
use std::time::Duration;
use std::{panic, thread};

use futures_util::future::LocalBoxFuture;

use crate::world::World;

/// The real time after which a row counts as spinning. A busy loop stops the virtual clock.
const WATCHDOG: Duration = Duration::from_secs(100);

type Test<P, T> = dyn for<'a> Fn(&'a mut World, P) -> LocalBoxFuture<'a, T> + Send + Sync;

/// A test with a parameter `P`.
pub(crate) struct Row<P, T> {
    /// The public items that the test covers, separated by spaces.
    pub(crate) items: &'static str,
    test: Arc<Test<P, T>>,
}

impl<P: Send + 'static, T: Send + 'static> Row<P, T> {
    pub(crate) fn new(
        items: &'static str,
        test: impl AsyncFn(&mut World, P) -> T + Copy + Send + Sync + 'static,
    ) -> Self {
        let test: Arc<Test<P, T>> =
            Arc::new(move |world, input| Box::pin(async move { test(world, input).await }));
        Self { items, test }
    }

    /// Runs the test and [closes](World::close) its world. Fails if any task panics.
    pub(crate) fn run(&self, input: P) -> Result<T, String> {
        record_panics();
        let test = Arc::clone(&self.test);
        let (sender, result) = mpsc::channel();
        thread::spawn(move || {
            let output = panic::catch_unwind(panic::AssertUnwindSafe(|| {
                nebula::testing::run(1, async |cluster| {
                    let mut world = World::start(cluster).await;
                    let limit = Duration::from_secs(300);
                    let output = tokio::time::timeout(limit, test(&mut world, input)).await;
                    let output = output.expect("the test hangs");
                    world.close().await;
                    output
                })
            }));
            let panics = PANICS.take();
            let _ = sender.send(output.ok().filter(|_| panics.is_empty()).ok_or(panics.join("; ")));
        });
        result.recv_timeout(WATCHDOG).unwrap_or_else(|_| Err("busy loop".to_owned()))
    }
}

thread_local! {
    /// The panics of this thread, including those that tokio or a supervisor has caught.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

fn record_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
            print(panic);
        }));
    });
}
