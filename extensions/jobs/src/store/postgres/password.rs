//! Passwords that can change while the program runs, because a callback provides them.

use std::fmt::Display;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

type Fetch = dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync;

/// The application's callback.
pub(crate) struct PasswordSource(Box<Fetch>);

impl PasswordSource {
    pub(crate) fn new<F, E>(fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<String, E>> + Send + 'static,
        E: Display,
    {
        Self(Box::new(move || {
            fetch().map(|result| result.map_err(|error| error.to_string())).boxed()
        }))
    }

    pub(super) async fn fetch(&self) -> Result<String, String> {
        let fetched = AssertUnwindSafe(async { self.0().await }).catch_unwind().await;
        let fetched = fetched.unwrap_or_else(|_| Err("the callback panicked".into()));
        fetched.map_err(|error| format!("cannot get the password: {error}"))
    }
}
