//! Cluster-wide operations: gauges, scores, preferences, shares, agreement, rolling calls and
//! scatter.

mod agreed;
mod fixture;
mod gauges;
mod replica_sets;
mod rolling;
mod routing;
mod scatter;
mod slow_reader;
mod totals;
