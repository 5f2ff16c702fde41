//! Calls to an actor that other actors keep busy with nested calls.

use std::future::ready;

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::keyed::Key;
use nebula::prelude::*;
use nebula::testing::ms;
use tokio::time::sleep;

use crate::history::{Contract, Outcome, Receipt, Targets, WORK_TIME};
use crate::operations::Operation;
use crate::workload::{Caller, Provider, Ticket};

const NAME: &str = "hot_actor";
const HOT_KEY: &str = "tea";
/// With two, the actor always has a call to run.
const SHOPPERS: [&str; 2] = ["ada", "bob"];
/// The actors between a shopper and the hot one.
const DEPTH: u32 = 2;

pub(crate) const HOT_ACTOR: Operation = Operation {
    contract: Contract {
        targets: Targets::Owner,
        latency: WORK_TIME.saturating_mul(5),
        ..Contract::CALL
    },
    rate: 2,
    volley: 1,
    serve: |node, provider| serve(node, provider).boxed(),
    prepare: |caller| start_shoppers(caller).boxed(),
    ..Operation::new(NAME, |it, ticket| call(it, ticket).boxed())
};

#[service(global, keyed)]
trait Stock {
    #[api(timeout = "5s")]
    async fn reserve(&mut self, cx: &Context, ticket: Ticket) -> Result<Receipt, String>;
}

struct Shelf(Provider);

impl Stock for Shelf {
    async fn reserve(&mut self, cx: &Context, ticket: Ticket) -> Result<Receipt, String> {
        self.0.begin_call(ticket, cx).work().await
    }
}

#[service(global, keyed)]
trait Cart {
    #[api]
    async fn add(&mut self, depth: u32) -> Result<(), String>;
}

struct Step(Key);

impl Cart for Step {
    async fn add(&mut self, depth: u32) -> Result<(), String> {
        let node = self.0.node().map_err(|error| error.to_string())?;
        let result = if depth < DEPTH {
            CartClient::new(&node).key(format!("{}+", self.0.as_str())).add(depth + 1).await
        } else {
            let stock = StockClient::named(&node, NAME).unwrap();
            stock.key(HOT_KEY).reserve(Ticket::Neighbour).await.map(drop)
        };
        result.map_err(|error| error.to_string())
    }
}

async fn serve(node: Node, provider: Provider) {
    let load = move |_: Key| ready(Ok::<_, String>(Shelf(provider.clone())));
    node.serve(Service::keyed(load).name(NAME)).await.unwrap();
}

/// The shoppers and their actors run on the calling node, until the repair.
async fn start_shoppers(caller: Caller) {
    caller.node.serve(Service::keyed(|key: Key| ready(Ok::<_, String>(Step(key))))).await.unwrap();

    for shopper in SHOPPERS {
        let cart = CartClient::new(&caller.node).key(shopper);
        let workload = caller.workload.clone();
        caller.world.spawn(async move {
            while workload.history.lock().repaired.is_none() {
                // Only the user's requests are judged.
                if cart.add(1).await.is_err() {
                    sleep(ms(100)).await;
                }
            }
        });
    }
}

async fn call(caller: Caller, ticket: Ticket) -> Outcome {
    let stock = StockClient::named(&caller.node, NAME).unwrap().key(HOT_KEY);
    stock.reserve(ticket).await.map_or_else(Outcome::from, Outcome::replied)
}
