//! The guarantee suite runs each [operation](operations) on each [path](paths) under each
//! [condition](conditions), with some [options]. It records a [history], and has the [checker] judge
//! it. A [script] is also compared with a simpler twin. See `README.md`.

mod access;
mod cells;
mod checker;
mod conditions;
mod history;
mod known_failures;
mod ledger;
mod load;
mod operations;
mod options;
mod overload;
mod paths;
mod report;
mod scenario;
mod script;
mod selection;
mod starvation;
mod tiers;
mod views;
mod work_record;
mod workload;
mod world;

/// What the functions of adapters return.
type Task<T = ()> = futures_util::future::BoxFuture<'static, T>;
