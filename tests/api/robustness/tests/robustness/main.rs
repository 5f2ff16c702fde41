//! Tables over the whole public API: every future is dropped early, and every duration and size
//! gets zero and its maximum. [`inventory`] fails if a public item has no row.

mod cancellation;
mod extremes;
mod inventory;
mod start_errors;
mod table;
mod world;
