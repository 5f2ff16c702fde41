//! Tells a bridge what it needs to choose a node as the caller would.

use macula::rpc::Headers;

use crate::call::encoding::NegotiatedEncoding;
use crate::call::plan::CallPlan;
use crate::call::plan::proxy::ProxyRoute;
use crate::contract::info::hints::CallHints;
use crate::contract::payload::types::{TypesKey, key_text};
use crate::contract::wire_keys::{HINTS_HEADER, READABLE_TYPES_HEADER, VERSION_HEADER};

/// Holds the wire id of the method on the bridges.
#[derive(Debug)]
pub(super) struct BridgeRoute(pub(super) u64);

impl ProxyRoute for BridgeRoute {
    fn forwarded_id(&self) -> Option<u64> {
        Some(self.0)
    }

    fn add_headers(
        &self,
        plan: &CallPlan,
        encoding: NegotiatedEncoding,
        hints: CallHints,
        headers: &mut Headers,
    ) -> Result<(), String> {
        if let Some(version) = &plan.version {
            headers
                .insert(VERSION_HEADER, &version.to_string())
                .map_err(|full| full.to_string())?;
        }

        headers.insert_optional(HINTS_HEADER, &hints.to_header_value());

        // A types key is a fingerprint of a method's types. A caller that has met other types lists
        // the keys of the nodes that may get this request: the other key for sample replies, and
        // both that key and its own for a call with field names.
        let readable = match (encoding, plan.types_key) {
            (NegotiatedEncoding::Samples(theirs), _) => key_text(theirs),
            (NegotiatedEncoding::FieldNames(Some(theirs)), TypesKey::Known(ours)) => {
                format!("{},{}", key_text(theirs), key_text(ours))
            }
            _ => return Ok(()),
        };
        headers.insert_optional(READABLE_TYPES_HEADER, &readable);
        Ok(())
    }
}
