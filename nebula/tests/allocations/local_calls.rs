//! Counts the allocations of an in-process call: one for the method's future, plus those of the
//! plugins around it.

use std::borrow::Cow;
use std::hint::black_box;
use std::net::SocketAddr;

use macula::MemoryNetwork;
use nebula::plugin::{Around, Finished, Inbound, Plugin, Refusal};
use nebula::prelude::*;
use nebula::{NodeBuilder, Service, plugin};
use stats_alloc::Region;

use crate::ALLOCATOR;

/// Counts.
#[service(global)]
pub(crate) trait Counter {
    /// The next number.
    #[api]
    async fn next(&self, after: u64) -> u64;
    /// Like `next`, but with a context.
    #[api]
    async fn left(&self, cx: &Context, after: u64) -> u64;
}

struct Up;

impl Counter for Up {
    async fn next(&self, after: u64) -> u64 {
        after + 1
    }

    async fn left(&self, cx: &Context, after: u64) -> u64 {
        after + u64::from(!cx.remaining().is_zero())
    }
}

/// Returns the minimum allocation count over many calls, because other threads can only inflate the
/// count.
async fn allocations(call: impl AsyncFn(u64) -> u64) -> usize {
    let mut least = usize::MAX;
    for n in 0..100 {
        let region = Region::new(ALLOCATOR);
        assert_eq!(black_box(call(n).await), n + 1);
        least = least.min(region.change().allocations);
    }
    least
}

fn node(name: &str) -> NodeBuilder {
    let addr = SocketAddr::from(([10, 0, 0, 1], 1));
    let node = Node::builder(name).memory(MemoryNetwork::new(1), addr).cookie("allocations");
    // This is the behaviour of a build without debug assertions.
    node.encode_local_calls(false)
}

#[tokio::test]
async fn local_call_allocates_only_the_future_of_the_method() {
    test_support::isolate!();
    let alone = CounterClient::local(Up);
    assert_eq!(allocations(async |n| alone.next(n).await.unwrap()).await, 1);
    assert_eq!(allocations(async |n| alone.left(n).await.unwrap()).await, 1);
    let node = node("one").serve(Up).start().await.unwrap();
    let here = CounterClient::new(&node);
    assert_eq!(allocations(async |n| here.next(n).await.unwrap()).await, 1);
    assert_eq!(allocations(async |n| here.left(n).await.unwrap()).await, 1);
}

/// Only calls that set reply headers pay for them, by allocating the call's control state and the
/// headers.
#[tokio::test]
async fn call_without_reply_headers_allocates_nothing_for_them() {
    test_support::isolate!();
    #[service(global)]
    trait Odd {
        #[api]
        async fn say(&self, cx: &Context, after: u64) -> u64;
        #[api]
        async fn hear(&self, cx: &Context, after: u64) -> u64;
    }
    struct SetsReplyHeaders;
    impl Odd for SetsReplyHeaders {
        async fn say(&self, cx: &Context, after: u64) -> u64 {
            cx.reply_header("odd", "yes").unwrap();
            after + 1
        }

        async fn hear(&self, cx: &Context, after: u64) -> u64 {
            assert!(cx.reply_headers().is_empty());
            after + 1
        }
    }
    let node = node("three").serve(SetsReplyHeaders).start().await.unwrap();
    let here = OddClient::new(&node);
    assert_eq!(allocations(async |n| here.hear(n).await.unwrap()).await, 1);
    assert_eq!(allocations(async |n| here.say(n).await.unwrap()).await, 4);
    let node = self::node("four").start().await.unwrap();
    node.serve(Service::new(Up).plugin(ReadsReplyHeaders)).await.unwrap();
    let here = CounterClient::new(&node);
    assert_eq!(allocations(async |n| here.next(n).await.unwrap()).await, 1);
}

/// A plugin that reads the reply headers.
struct ReadsReplyHeaders;

#[plugin]
impl Plugin for ReadsReplyHeaders {
    fn after(&self, call: &mut Finished<'_>) {
        assert!(call.context().reply_headers().is_empty());
    }
}

/// A plugin without call hooks.
struct NoCallHooks;

#[plugin]
impl Plugin for NoCallHooks {
    async fn stop(&self, _: &plugin::Host) -> nebula::Result<()> {
        Ok(())
    }
}

/// A plugin whose `before` hook does not read the arguments. Reading them would force them to be
/// encoded first, if the call can be routed to another node. The first field is the name of the
/// plugin.
struct Before(&'static str);

#[plugin]
impl Plugin for Before {
    fn name(&self) -> Cow<'static, str> {
        self.0.into()
    }

    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        black_box(call.method());
        Ok(())
    }
}

/// Observes the completion of a call.
struct After;

#[plugin]
impl Plugin for After {
    fn after(&self, call: &mut Finished<'_>) {
        black_box(call.reply::<u64>());
    }
}

/// Has an `around` hook. The first field is the name of the plugin.
struct Wraps(&'static str);

#[plugin]
impl Plugin for Wraps {
    fn name(&self) -> Cow<'static, str> {
        self.0.into()
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        call.next().await
    }
}

/// A missing hook costs nothing, and a `before` hook allocates nothing. An `after` hook adds no
/// allocation: the call still needs only one boxed future. Each `around` hook needs one box for
/// itself, plus one shared box for the wrapped method.
#[tokio::test]
async fn only_around_hooks_add_allocations_to_a_local_call() {
    test_support::isolate!();
    let with = async |plugins: fn(Service) -> Service| {
        let node = node("two").start().await.unwrap();
        node.serve(plugins(Service::new(Up))).await.unwrap();
        let here = CounterClient::new(&node);
        allocations(async |n| here.next(n).await.unwrap()).await
    };
    assert_eq!(with(|service| service).await, 1);
    assert_eq!(with(|service| service.plugin(NoCallHooks)).await, 1);
    assert_eq!(with(|service| service.plugin(Before("a"))).await, 1);
    let seven = with(|service| {
        let names = ["a", "b", "c", "d", "e", "f", "g"];
        names.into_iter().fold(service, |service, name| service.plugin(Before(name)))
    });
    assert_eq!(seven.await, 1);
    assert_eq!(with(|service| service.plugin(After)).await, 1);
    assert_eq!(with(|service| service.plugin(Wraps("a"))).await, 3);
    assert_eq!(with(|service| service.plugin(Wraps("a")).plugin(Wraps("b"))).await, 4);
    assert_eq!(with(|service| service.plugin(Wraps("a")).plugin(After)).await, 3);
}
