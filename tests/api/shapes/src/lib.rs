//! A service whose methods return their argument, one for each shape of type. `values.json` has
//! arguments for all of them, which `.ci/clients` sends with the official MCP clients.

pub mod types;

use std::collections::BTreeMap;

use nebula::prelude::{Node, Stream, service};
use nebula_gateway::{Gateway, Tool};

use crate::types::*;

macro_rules! shapes {
    ($($method:ident: $ty:ty,)*) => {
        #[service(global)]
        pub trait Shapes {
            $(
                /// Returns its argument.
                #[api]
                async fn $method(&self, value: $ty) -> $ty;
            )*

            /// Returns a variant that cannot be deserialized, if `value` is set.
            #[api]
            async fn level(&self, value: bool) -> Level;

            /// Counts up
            /// to a number. The count starts at zero.
            #[api]
            async fn count(
                &self,
                /// The number of items.
                value: u8,
            ) -> impl Stream<Item = Totals>;

            /// Fails.
            #[api]
            async fn fail(&self) -> Result<(), String>;

            /// Greets.
            #[api]
            async fn greet(&self) -> String;
        }

        impl Shapes for Mirror {
            $(async fn $method(&self, value: $ty) -> $ty { value })*

            async fn level(&self, value: bool) -> Level {
                if value { Level::Internal } else { Level::Low }
            }

            async fn count(&self, value: u8) -> impl Stream<Item = Totals> {
                let totals = |count| Totals { count, notes: vec![String::new(); count as usize % 2] };
                nebula::stream::iter((0..value.into()).map(totals))
            }

            async fn fail(&self) -> Result<(), String> {
                Err("deliberate failure".to_owned())
            }

            async fn greet(&self) -> String {
                "Hello".to_owned()
            }
        }

        /// The methods that take the argument `value`.
        pub const METHODS: &[&str] = &[$(stringify!($method),)* "level", "count"];
    };
}

pub struct Mirror;

shapes! {
    id: u64,
    numbers: Numbers,
    text: String,
    letter: char,
    unit: (),
    maybe: Option<u16>,
    bytes: Vec<u8>,
    pair: (f64, String),
    grid: [[i8; 2]; 2],
    scores: BTreeMap<u32, bool>,
    anything: serde_json::Value,
    ticket: Ticket,
    status: Status,
    payment: Payment,
    figure: Figure,
    command: Command,
    lookup: Key,
    flat: Flat,
    tree: Tree,
    times: Times,
    ids: Ids,
    network: Network,
    phone: Phone,
    receipt: Receipt,
    booking: Booking,
}

/// Exposes each method over HTTP and as a tool.
pub fn gateway(node: &Node) -> Gateway {
    let methods = || METHODS.iter().copied();
    Gateway::new(node)
        .expose("Shapes", methods())
        .expose_tools("Shapes", methods())
        // The MCP conformance suite calls these names.
        .tool(Tool::new("Shapes", "greet").name("test_simple_text").read_only())
        .tool(Tool::new("Shapes", "fail").name("test_error_handling").read_only())
}
