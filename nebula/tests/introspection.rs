//! Queries about nodes, calls and routes, on clusters of several nodes. The ids in comments are
//! those of the cases that the tests cover.

mod introspect {
    pub(crate) mod calls;
    mod diagnostics;
    mod history;
    pub(crate) mod info;
    pub(crate) mod routes;
    pub(crate) mod site;
}
