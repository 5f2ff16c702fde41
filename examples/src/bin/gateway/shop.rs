//! Keeps the newest orders in memory.

use std::collections::VecDeque;
use std::time::SystemTime;

use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula::stream;

use crate::contract::{
    FindError, Item, Line, NewOrder, Order, OrderPlaced, Orders, PlaceError, Progress, Step,
};

const MAX_ORDERS: usize = 1000;
const MAX_COUNT: u16 = 100;

pub struct Shop {
    node: Node,
    first_id: u64,
    /// Newest first.
    orders: Mutex<VecDeque<Order>>,
}

impl Shop {
    pub fn new(node: &Node, first_id: u64) -> Self {
        Self { node: node.clone(), first_id, orders: Mutex::default() }
    }
}

impl Orders for Shop {
    async fn place(&self, details: NewOrder) -> Result<Order, PlaceError> {
        if details.lines.is_empty() {
            return Err(PlaceError::Empty);
        }
        let cents = details.lines.iter().map(price).sum::<Result<_, _>>()?;
        let city = details.customer.address.city.clone();
        let order = {
            let mut orders = self.orders.lock();
            let id = orders.front().map_or(self.first_id, |newest| newest.id + 1);
            let order = Order { id, placed_at: SystemTime::now().into(), cents, details };
            orders.push_front(order.clone());
            orders.truncate(MAX_ORDERS);
            order
        };
        if let Err(error) = self.node.publish(OrderPlaced { id: order.id, city, cents }).await {
            eprintln!("cannot publish the event for order {}: {error}", order.id);
        }
        Ok(order)
    }

    async fn find(&self, id: u64) -> Result<Order, FindError> {
        let order = self.orders.lock().iter().find(|order| order.id == id).cloned();
        order.ok_or(FindError::NoOrder { id })
    }

    async fn list(&self, limit: Option<u8>) -> Vec<Order> {
        self.orders.lock().iter().take(limit.unwrap_or(10).into()).cloned().collect()
    }

    async fn track(&self, id: u64) -> Result<impl Stream<Item = Progress>, FindError> {
        self.find(id).await?;
        let steps = [(Step::Packed, 20), (Step::Sent, 50), (Step::Delivered, 100)];
        Ok(stream::iter(steps.map(|(step, percent)| Progress { step, percent })))
    }
}

/// In cents.
fn price(&Line { item, count }: &Line) -> Result<u64, PlaceError> {
    let each = match item {
        Item::Tea => 450,
        Item::Cup => 1200,
    };
    if count <= MAX_COUNT {
        Ok(each * u64::from(count))
    } else {
        Err(PlaceError::TooMany { item, most: MAX_COUNT })
    }
}
