//! Values arrive unchanged, regardless of which release the other node runs. The tests use two
//! releases of one contract in one cluster, and types that require a self-describing format.

mod compatible_changes;
mod depth;
mod kinds;
mod schema_edges;
mod schema_mixed;
mod schemas;
mod signatures;
mod type_changes;
