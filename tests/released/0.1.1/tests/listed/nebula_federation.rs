//! What is new in `nebula_federation`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
}


#[test]
fn nebula_federation_bridgebuilder_struct() {
    let _ = <nebula_federation::BridgeBuilder>::full_mesh;
}

#[test]
fn nebula_federation_bridgeerror_enum() {
    let _ = |it: nebula_federation::BridgeError| match it {
        nebula_federation::BridgeError::Cluster(_) => {}
        nebula_federation::BridgeError::Export(_) => {}
        nebula_federation::BridgeError::Import(_) => {}
        nebula_federation::BridgeError::SameRealm => {}
        nebula_federation::BridgeError::Node(_) => {}
        nebula_federation::BridgeError::CallsCutOff(_) => {}
        nebula_federation::BridgeError::MissingTag(_) => {}
        _ => {}
    };
}
