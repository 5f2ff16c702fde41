//! Cluster-wide operations: labels, filters, gauges, scores, preferences, shares, agreement,
//! rolling calls and scatter.

mod agreed;
mod declining;
mod filters;
mod fixture;
mod gauges;
mod labels;
mod latency;
mod replica_sets;
mod rolling;
mod routing;
mod scatter;
mod slow_reader;
mod totals;
