//! `#[service]`: reads a trait into a model, validates it, and generates the client and the dispatcher.

mod check;
pub(crate) mod expand;
mod keyed;
mod model;
mod read;
