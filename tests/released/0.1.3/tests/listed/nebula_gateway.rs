//! What is new in `nebula_gateway`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
}


#[test]
fn nebula_gateway_gateway_struct() {
    let _ = <nebula_gateway::Gateway>::multiplex_events;
    let _ = <nebula_gateway::Gateway>::mcp_sessions;
    let _ = <nebula_gateway::Gateway>::redact_errors;
}
