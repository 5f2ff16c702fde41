use nebula::{Node, event};
use serde::{Deserialize, Serialize};

#[event]
#[derive(Deserialize, Serialize)]
struct NoKey;

#[event(key = sensor)]
#[derive(Deserialize, Serialize)]
struct NumberKey {
    sensor: u32,
}

#[derive(Deserialize, Serialize)]
struct NoEvent;

async fn wrong(node: &Node) {
    let _ = node.subscribe::<NoKey>().key(7).await;
    let _ = node.subscribe::<NumberKey>().matching("a.*").await;
    let _ = node.subscribe::<NumberKey>().key("seven").await;
    let _ = node.subscribe::<NumberKey>().key(7).group("billing");
    let _ = node.publish(NoEvent).await;
    let _ = node.subscribe::<NoEvent>().await;
    node.publish(NoKey);
}

fn main() {}
