//! Two releases of a service contract, and callers that check each reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nebula::Node;
use tokio::task::JoinSet;

use crate::until;

/// The timeout of a call, across all attempts.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Declares a release. Only the types differ between releases.
macro_rules! release {
    ($name:ident, $($coupon:ident)?, $($types:item)*) => {
        #[doc = concat!("The release `", stringify!($name), "`.")]
        pub mod $name {
            use nebula::prelude::*;
            use serde::{Deserialize, Serialize};

            $(
                #[allow(missing_docs)]
                #[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
                $types
            )*

            /// Takes orders.
            #[service(global, name = "Orders")]
            pub trait Orders {
                /// Returns the order, the values that the server has read, and its release.
                #[api]
                async fn place(
                    &self,
                    order: Order
                    $(, $coupon: Option<String>)?
                ) -> (String, String, Order);
            }

            /// Serves this release.
            #[derive(Debug)]
            pub struct Desk;

            impl Orders for Desk {
                async fn place(
                    &self,
                    order: Order
                    $(, $coupon: Option<String>)?
                ) -> (String, String, Order) {
                    $(drop($coupon);)?
                    let Order { id, net, gross, state, .. } = &order;
                    let read = format!("{id}: {net}, {gross}, {state:?}");
                    (stringify!($name).to_owned(), read, order)
                }
            }
        }
    };
}

release! { old, ,
    pub struct Order { pub id: u64, pub net: u64, pub gross: u64, pub state: State }
    pub enum State { Open, Paid }
}

release! { new, coupon,
    pub struct Order {
        pub gross: u64,
        pub id: u64,
        #[serde(default)]
        pub note: Option<String>,
        pub state: State,
        pub net: u64,
    }
    pub enum State { Open, Cancelled, Paid }
}

/// Callers of both releases. Each places orders sequentially until it is stopped.
#[derive(Debug)]
pub struct Orders {
    stop: Arc<AtomicBool>,
    /// The numbers of orders that were placed at servers of the old and of the new release.
    placed: Arc<[AtomicU64; 2]>,
    callers: JoinSet<()>,
}

impl Orders {
    /// Starts `callers` callers per release. A call that fails or returns a wrong value fails the
    /// test when the callers are stopped.
    pub fn start(node: &Node, callers: usize) -> Self {
        let mut orders =
            Self { stop: Arc::default(), placed: Arc::default(), callers: JoinSet::new() };
        for _ in 0..callers {
            let client = old::OrdersClient::new(node).with(|options| options.timeout(CALL_TIMEOUT));
            orders.place(move |id| {
                let client = client.clone();
                async move {
                    let (net, gross) = (id + 1, id + 2);
                    let state = if id % 2 == 0 { old::State::Open } else { old::State::Paid };
                    let order = old::Order { id, net, gross, state };
                    let (server, read, back) =
                        client.place(order.clone()).await.expect("the call failed");
                    assert_eq!(back, order, "from the {server} release");
                    (server, read)
                }
            });
            let client = new::OrdersClient::new(node).with(|options| options.timeout(CALL_TIMEOUT));
            orders.place(move |id| {
                let client = client.clone();
                async move {
                    let (net, gross) = (id + 1, id + 2);
                    let state = if id % 2 == 0 { new::State::Open } else { new::State::Paid };
                    let order = new::Order { gross, id, note: None, state, net };
                    let reply = client.place(order.clone(), None).await;
                    let (server, read, back) = reply.expect("the call failed");
                    assert_eq!(back, order, "from the {server} release");
                    (server, read)
                }
            });
        }
        orders
    }

    /// Places orders with `place`, which returns the release of the server and the values that it
    /// has read.
    fn place<P>(&mut self, place: impl Fn(u64) -> P + Send + 'static)
    where
        P: Future<Output = (String, String)> + Send + 'static,
    {
        let (stop, placed) = (Arc::clone(&self.stop), Arc::clone(&self.placed));
        self.callers.spawn(async move {
            for id in 0.. {
                let (server, read) = place(id).await;
                let state = if id % 2 == 0 { "Open" } else { "Paid" };
                assert_eq!(read, format!("{id}: {}, {}, {state}", id + 1, id + 2), "at {server}");
                placed[usize::from(server == "new")].fetch_add(1, Ordering::Relaxed);
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
    }

    /// Returns the numbers of orders that were placed at servers of the old and of the new release.
    pub fn placed(&self) -> [u64; 2] {
        [0, 1].map(|at| self.placed[at].load(Ordering::Relaxed))
    }

    /// Waits until `orders` more orders have been placed.
    pub async fn more(&self, orders: u64) {
        let goal = self.placed().iter().sum::<u64>() + orders;
        until(&format!("{orders} more orders"), async || self.placed().iter().sum::<u64>() >= goal)
            .await;
    }

    /// Stops the callers after their current calls.
    ///
    /// # Panics
    /// If any call failed or returned a wrong value.
    pub async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.callers.join_all().await;
    }
}
