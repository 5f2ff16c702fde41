//! A custom compile error that suggests the fix when a builder is used as a future.
//!
//! Builders such as `Call` implement `IntoFuture`, so they cannot implement `Future`. The
//! implementation here has a bound that never holds, and the compiler prints the message of that
//! bound instead of a bare "is not a future".

// A call's `into_future()` returns `Unicast`, and a type cannot implement both `Future` and a
// custom `IntoFuture`. To be passed to `tokio::spawn`, a call would also have to own its client,
// which costs two contended atomic operations. So the compiler error suggests the fix instead.
// Similarly, `CallError` has no `source()`, which would need a bound that `CallError<String>` does
// not satisfy.

/// Never implemented. If the bound were on the builder itself, the compiler would not print this
/// message.
#[diagnostic::on_unimplemented(
    message = "this request is a builder, not yet a future",
    label = "add `.into_future()`",
    note = "`.await` converts it implicitly; `join_all`, `buffer_unordered` and `.instrument(..)` \
     need `.into_future()`",
    note = "the request borrows its client or node; for `tokio::spawn`, clone the client or node and \
     write `async move {{ client.method(..).await }}`"
)]
pub trait NeedsIntoFuture {
    /// Cannot be called.
    fn never<T>(&self) -> T;
}

/// Enables the custom compile error for a type that implements `IntoFuture`.
macro_rules! not_a_future {
    ([$($generics:tt)*] $builder:ty) => {
        #[doc(hidden)]
        impl<'a, $($generics)*> Future for $builder
        where
            std::marker::PhantomData<Self>: $crate::call::options::not_a_future::NeedsIntoFuture,
        {
            type Output = std::convert::Infallible;

            fn poll(
                self: std::pin::Pin<&mut Self>,
                _: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Self::Output> {
                $crate::call::options::not_a_future::NeedsIntoFuture::never(&std::marker::PhantomData::<Self>)
            }
        }
    };
}

pub(crate) use not_a_future;
