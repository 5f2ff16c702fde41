//! What is new in `nebula_gateway`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula_gateway::Login as _0;
    use nebula_gateway::Tool as _1;
}

fn is_clone<T: Clone>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_send<T: Send>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_gateway_gateway_struct() {
    let _ = <nebula_gateway::Gateway>::tool;
    let _ = <nebula_gateway::Gateway>::check_tool_arguments;
    let _ = <nebula_gateway::Gateway>::adapt_schemas;
    let _ = <nebula_gateway::Gateway>::login;
    let _ = <nebula_gateway::Gateway>::compression;
}

#[test]
fn nebula_gateway_login_struct() {
    is_clone::<nebula_gateway::Login>();
    is_debug::<nebula_gateway::Login>();
    is_send::<nebula_gateway::Login>();
    is_sync::<nebula_gateway::Login>();
    is_unpin::<nebula_gateway::Login>();
    let _ = <nebula_gateway::Login>::bearer;
    let _ = <nebula_gateway::Login>::basic;
}

#[test]
fn nebula_gateway_tool_struct() {
    is_clone::<nebula_gateway::Tool>();
    is_debug::<nebula_gateway::Tool>();
    is_send::<nebula_gateway::Tool>();
    is_sync::<nebula_gateway::Tool>();
    is_unpin::<nebula_gateway::Tool>();
    let _ = <nebula_gateway::Tool>::read_only;
    let _ = <nebula_gateway::Tool>::destructive;
    let _ = <nebula_gateway::Tool>::open_world;
}
