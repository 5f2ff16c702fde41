//! The contract of a store. Each test runs against Postgres, and in memory on a paused clock.

/// Makes two tests of each function. An unlisted function is dead code, which fails the build.
macro_rules! on_both_stores {
    ($($test:ident,)*) => {
        mod postgres {$(
            #[tokio::test]
            #[ignore = "needs Postgres"]
            async fn $test() {
                let url = crate::fixture::shared_server().database(&super::super::database_name());
                super::$test(super::Backend::Postgres(url)).await;
            }
        )*}

        mod memory {$(
            #[tokio::test(start_paused = true)]
            async fn $test() {
                super::$test(super::Backend::Memory(Default::default())).await;
            }
        )*}
    };
}

mod adding;
mod basics;
mod fairness;
mod handlers;
mod scheduling;

use std::sync::atomic::{AtomicU32, Ordering};

fn database_name() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    format!("contract_{}", COUNT.fetch_add(1, Ordering::Relaxed))
}
