//! Values arrive unchanged, whatever release the other node runs. The tests use two releases of one
//! contract in one cluster, and types that formats without field names cannot carry.

#[path = "values/changes.rs"]
mod changes;
#[path = "values/depth.rs"]
mod depth;
#[path = "values/kinds.rs"]
mod kinds;
#[path = "values/schemas/edges.rs"]
mod schema_edges;
#[path = "values/schemas/mixed.rs"]
mod schema_mixed;
#[path = "values/schemas.rs"]
mod schemas;
