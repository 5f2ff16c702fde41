//! Deeply nested values cause an error quickly, without a stack overflow.

use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::Cluster;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[derive(Debug, Deserialize, Serialize)]
enum Expr {
    Zero,
    Not(Box<Expr>),
}

/// Returns an expression with this depth.
fn expr(depth: usize) -> Expr {
    (0..depth).fold(Expr::Zero, |inner, _| Expr::Not(Box::new(inner)))
}

/// Returns the depth. The value is dropped iteratively, since a recursive drop needs stack in
/// proportion to the depth.
fn drop_and_measure_depth(mut rule: Expr) -> usize {
    let mut depth = 0;
    while let Expr::Not(inner) = rule {
        (rule, depth) = (*inner, depth + 1);
    }
    depth
}

#[service(global)]
trait Rules {
    #[api(idempotent)]
    async fn check(&self, rule: Expr) -> usize;
    #[api(idempotent)]
    async fn make(&self, depth: usize) -> Expr;
}

struct RuleChecker;

impl Rules for RuleChecker {
    async fn check(&self, rule: Expr) -> usize {
        drop_and_measure_depth(rule)
    }

    async fn make(&self, depth: usize) -> Expr {
        expr(depth)
    }
}

#[tokio::test(start_paused = true)]
async fn call_fails_when_its_value_is_nested_too_deeply() {
    let mut cluster = Cluster::new(1);
    let _server = cluster.node("server").serve(RuleChecker).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    let rules = RulesClient::new(&caller);
    assert_eq!(rules.check(expr(100)).await.unwrap(), 100);
    assert_eq!(drop_and_measure_depth(rules.make(100).await.unwrap()), 100);
    // Dropping the deepest values recursively would overflow the thread's stack.
    for depth in [400, 3000, 200_000] {
        let error = rules.check(expr(depth)).await.unwrap_err();
        assert!(error.to_string().contains("is nested deeper than 320 levels"), "{error}");
        assert_eq!(error.executed(), Executed::No);
        let error = rules.make(depth).await.unwrap_err();
        assert!(error.to_string().contains("is nested deeper than 320 levels"), "{error}");
        assert_eq!(error.executed(), Executed::Yes);
        let error = caller.call_raw("Rules", "make", json!([depth])).await.unwrap_err();
        assert!(error.to_string().contains("is nested deeper than 320 levels"), "{error}");
    }
    let deep = (0..200_000).fold(json!(0), |inner, _| Value::Array(vec![inner]));
    let error = caller.call_raw("Rules", "check", deep).await.unwrap_err();
    assert!(error.to_string().contains("is nested deeper than 320 levels"), "{error}");
}

#[service(global)]
trait Sensors {
    #[api(idempotent)]
    async fn read(&self) -> Vec<f64>;
}

struct Broken;

impl Sensors for Broken {
    async fn read(&self) -> Vec<f64> {
        vec![1.0, f64::NAN]
    }
}

#[tokio::test(start_paused = true)]
async fn call_by_name_fails_when_the_reply_contains_nan() {
    let mut cluster = Cluster::new(1);
    let server = cluster.node("server").serve(Broken).start().await;
    let caller = cluster.node("caller").start().await;
    cluster.settle().await;
    for node in [&caller, &server] {
        let error = node.call_raw("Sensors", "read", json!([])).await.unwrap_err();
        assert!(error.to_string().contains("no form for NaN"), "{error}");
    }
}
