//! Fetches cluster state from a peer's diagnostics service.

use std::time::Duration;

use bytes::Bytes;
use macula::Mesh;
use macula::identity::NodeId;
use nebula_codec::Format;
use tokio::time::Instant;

use crate::contract::codec::{self, Wire};
use crate::contract::fields::Encoding;
use crate::contract::info::MethodInfo;
use crate::contract::payload::reflection::empty_request;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The arguments of a method that has none: an empty CBOR map.
const NO_ARGUMENTS: &[u8] = &[0xa0];

/// Calls a method without arguments directly on the mesh, so that the application's interceptors do
/// not see it.
pub(crate) async fn fetch<T: Wire>(
    mesh: &Mesh,
    peer: NodeId,
    method: &MethodInfo,
) -> Result<T, String> {
    let mut request = empty_request(method.wire_id(), method.key(), Instant::now() + FETCH_TIMEOUT);
    request.body = Bytes::from_static(NO_ARGUMENTS);
    request.headers.set_field(&Encoding::Cbor);

    let body = mesh.call_to(peer, request).await.result.map_err(|error| error.to_string())?;
    codec::decode(&body, Format::Cbor).map_err(|error| error.to_string())
}
