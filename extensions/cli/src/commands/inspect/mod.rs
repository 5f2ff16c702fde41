//! Commands that show the cluster and change nothing.

pub(crate) mod calls;
pub(crate) mod cluster;
pub(crate) mod events;
pub(crate) mod keys;
pub(crate) mod leaves;
pub(crate) mod lookup;
pub(crate) mod routes;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod why;
pub(crate) mod why_from;
pub(crate) mod work;
