//! Generic methods and trait methods, which `listed.py` omits, and which no other program here
//! uses. They only need to compile.

#![allow(dead_code)]

use std::time::Duration;

use bytes::Bytes;
use macula::identity::NodeId;
use macula::rpc::admission::{Admission, Flow, Gate};
use macula::rpc::{Handled, Handler, Incoming};
use macula::{Mesh, MeshBuilder};
use nebula::bridging::{ObserverGuard, OpaqueBatch};
use nebula::plugin::Inbound;
use nebula::pubsub::OpaqueEvents;

fn mesh(builder: MeshBuilder, mesh: &Mesh, peer: NodeId, handler: &dyn Handler) {
    let _: MeshBuilder = builder.certs("certs");
    mesh.keep_connected([peer], Some(peer));
    let _: Vec<Option<(Bytes, Duration)>> = mesh.broadcast_facts([peer]);
    let _: Admission = Gate::adaptive(8, 8).admit(|| (Flow::default(), Duration::MAX));
    let _: bool = handler.is_open_to_leaves() && handler.keeps_order();
    let _ = |call: Incoming| -> Handled { handler.prepare(call, [0; 8]) };
}

async fn observe(events: OpaqueEvents) -> ObserverGuard {
    events.observe(|_: &OpaqueBatch| {}).await.unwrap()
}

fn plugin(call: &mut Inbound<'_>) {
    call.insert_extension(7_u8);
}
