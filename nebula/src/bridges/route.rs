//! Tells a bridge what it needs to choose a node as the caller would.

use macula::identity::NodeId;
use macula::rpc::Headers;

use crate::call::encoding::NegotiatedEncoding;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::ProxyRoute;
use crate::contract::fields::{CallHints, ReadableTypes, RequiredVersion};
use crate::contract::payload::types::TypesKey;

/// Holds the wire id of the method on the bridges.
#[derive(Debug)]
pub(super) struct BridgeRoute(pub(super) u64);

impl ProxyRoute for BridgeRoute {
    fn chooses_provider(&self) -> bool {
        true
    }

    fn wire_id(&self, _: &NodeId) -> Option<u64> {
        Some(self.0)
    }

    fn add_fields(
        &self,
        call: &OutgoingCall,
        encoding: NegotiatedEncoding,
        hints: CallHints,
        headers: &mut Headers,
    ) -> Result<(), String> {
        if let Some(version) = call.version.as_ref().map(ToString::to_string) {
            if version.len() > RequiredVersion::MAX_BYTES {
                return Err(
                    "a version requirement for another cluster must be at most 1 KiB".into()
                );
            }
            headers.set_field(&RequiredVersion(version));
        }

        headers.set_field(&hints);

        // A types key is a fingerprint of a method's types. A caller that has met other types lists
        // the keys of the nodes that may get this request: the other key for sample replies, and
        // both that key and its own for a call with field names.
        let readable = match (encoding, call.types_key) {
            (NegotiatedEncoding::Samples(theirs), _) => vec![theirs],
            (NegotiatedEncoding::FieldNames(Some(theirs)), TypesKey::Known(ours)) => {
                vec![theirs, ours]
            }
            _ => return Ok(()),
        };
        headers.set_field(&ReadableTypes(readable));
        Ok(())
    }
}
