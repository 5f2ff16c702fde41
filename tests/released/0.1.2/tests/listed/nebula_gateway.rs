//! What is new in `nebula_gateway`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula_gateway::Keys as _0;
    use nebula_gateway::Scope as _1;
}

fn is_clone<T: Clone>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_eq<T: Eq>() {}
fn is_ord<T: Ord>() {}
fn is_partialeq<T: PartialEq>() {}
fn is_partialord<T: PartialOrd>() {}
fn is_send<T: Send>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_gateway_gateway_struct() {
    let _ = <nebula_gateway::Gateway>::trace_ids;
}

#[test]
fn nebula_gateway_keys_struct() {
    is_clone::<nebula_gateway::Keys>();
    is_debug::<nebula_gateway::Keys>();
    is_eq::<nebula_gateway::Keys>();
    is_ord::<nebula_gateway::Keys>();
    is_partialeq::<nebula_gateway::Keys>();
    is_partialord::<nebula_gateway::Keys>();
    is_send::<nebula_gateway::Keys>();
    is_sync::<nebula_gateway::Keys>();
    is_unpin::<nebula_gateway::Keys>();
    let _ = <nebula_gateway::Keys>::all;
}

#[test]
fn nebula_gateway_scope_struct() {
    is_clone::<nebula_gateway::Scope>();
    is_debug::<nebula_gateway::Scope>();
    is_send::<nebula_gateway::Scope>();
    is_sync::<nebula_gateway::Scope>();
    is_unpin::<nebula_gateway::Scope>();
    let _ = <nebula_gateway::Scope>::none;
    let _ = <nebula_gateway::Scope>::all;
}
