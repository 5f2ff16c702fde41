//! `#[service]`: reads a trait into a model, validates it, and generates the client and the dispatcher.

mod check;
mod conditional;
pub(crate) mod expand;
mod keyed;
mod model;
mod read;
