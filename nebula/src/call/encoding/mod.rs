//! Per-node negotiation of a method's wire encoding.
//!
//! Most nodes have the same types as the caller, so the first request uses positional encoding and
//! carries the caller's types key, a fingerprint of the method's types. A node with different types
//! rejects the request before anything runs, and returns its own types key. The caller then
//! requests sample replies from the node. If the caller can decode them, it resends the call with
//! field names, and uses field names for all later calls. A wrong guess is harmless: the node
//! checks the types key of every positional call, so a node that was replaced by another release
//! rejects the call.
//!
//! A caller without a types key starts with field names and the spelling of its signature, and requests
//! samples if the node has another.
//!
//! A request also carries a wire key. That is the types key for `SameTypes`, and otherwise the
//! *method key*, which identifies the method's signature.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(crate) mod encoded_args;
pub(crate) mod signature_change;

use bytes::Bytes;
use macula::rpc::{Headers, RpcError};
use nebula_codec::annotations;
use nebula_codec::vectored::VectoredBody;
use nebula_util::probing;

use self::encoded_args::Arguments;
use crate::contract::fields::{Encoding, Reflection};
use crate::contract::info::MethodInfo;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::reply_samples;
use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::CallPayload;

/// The encoding and wire key with which a node accepts calls of a method.
///
/// `SameTypes` holds the caller's types key. `Samples` and `FieldNames` hold the remote node's, if
/// it is known.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NegotiatedEncoding {
    /// Positional encoding under the types key, because the node has the same types.
    SameTypes([u8; 8]),
    /// The node's types key differs, so the caller requests sample replies before sending the call.
    /// Also cached for a node whose replies could not be decoded, so that the next call requests
    /// samples first.
    Samples([u8; 8]),
    /// Encoding with field names, because the node's types key differs, as far as is known.
    FieldNames(Option<[u8; 8]>),
    /// The encoding in which a forwarded call has arrived. Its caller negotiates.
    Opaque,
    /// JSON, regardless of the node's types.
    #[cfg(feature = "json")]
    Json,
}

impl NegotiatedEncoding {
    /// The encoding for the first call to a node.
    pub(crate) fn initial(types: TypesKey) -> Self {
        match types {
            TypesKey::Known(key) => Self::SameTypes(key),
            TypesKey::Unknown | TypesKey::NeedNames => Self::FieldNames(None),
            TypesKey::Opaque => Self::Opaque,
            #[cfg(feature = "json")]
            TypesKey::Json => Self::Json,
        }
    }

    /// Returns the request body and its encoding. Arguments that cannot be encoded positionally are
    /// encoded with field names.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline]
    pub(super) fn encode(self, args: &mut Arguments<'_>) -> Result<(Self, VectoredBody), String> {
        match self {
            Self::Samples(_) => {
                // A request for samples has no body. The arguments are encoded anyway, because an
                // attempt of a multicast call has no other access to them later.
                if args.is_retained {
                    args.encode(self.codec())?;
                }
                Ok((self, VectoredBody::default()))
            }
            _ => {
                let (codec, body) = args.encode(self.codec())?;
                Ok((self.for_body(codec), body))
            }
        }
    }

    /// Returns the actual encoding of a body written by `codec`, which may differ from the
    /// requested encoding.
    fn for_body(self, codec: CallCodec) -> Self {
        match (self, codec) {
            (Self::SameTypes(_), CallCodec::Cbor) => Self::FieldNames(None),
            _ => self,
        }
    }

    pub(super) fn codec(self) -> CallCodec {
        match self {
            Self::SameTypes(_) | Self::Opaque => CallCodec::Postcard,
            Self::FieldNames(_) | Self::Samples(_) => CallCodec::Cbor,
            #[cfg(feature = "json")]
            Self::Json => CallCodec::Json,
        }
    }

    /// Returns the key to send, given the method key.
    pub(crate) fn key(self, method_key: [u8; 8]) -> [u8; 8] {
        match self {
            Self::SameTypes(types) => types,
            _ => method_key,
        }
    }

    /// Returns the call's headers plus the field that describes its body.
    #[inline]
    pub(crate) fn add_fields(self, headers: &Headers) -> Headers {
        let mut headers = headers.clone();
        match self {
            Self::FieldNames(_) => headers.set_field(&Encoding::Cbor),
            Self::Samples(_) => headers.set_field(&Reflection::ReplySamples),
            _ => return headers,
        };
        headers
    }

    /// Returns the encoding to try next after the node rejected this encoding before anything ran.
    /// `None` if no other encoding would help.
    pub(crate) fn fallback_after(self, failure: &RpcError) -> Option<Self> {
        match (self, failure) {
            (Self::SameTypes(_) | Self::FieldNames(None), RpcError::Incompatible { theirs }) => {
                Some(Self::Samples(*theirs))
            }
            _ => None,
        }
    }
}

/// Checks, before the method runs, that this node can decode a remote node's replies, by decoding
/// samples into the caller's types.
///
/// Sample replies are requested once from a node with different types, and checked with the local
/// `Deserialize` impl. Value-dependent differences, such as a new variant, show up only in the real
/// reply.
///
/// # Errors
///
/// Returns why the remote node's replies cannot be decoded locally.
pub(super) fn check_replies(
    samples: &Bytes,
    method: Option<&'static MethodInfo>,
    payload: &mut dyn CallPayload,
) -> Result<(), String> {
    let Some((method, values)) = method.zip(payload.values()) else { return Ok(()) };
    let values = values.empty();

    let samples = samples.clone();
    let subject = format!("replies of {}.{}", method.service_name(), method.method_name());
    let probe = move || {
        let samples = reply_samples::read(&samples);
        // Like a new variant, a field that can be omitted fails only the replies that have it.
        let is_omitted =
            |field: &str| samples.iter().any(|sample| annotations::omits(sample, field));

        for sample in &samples {
            // Application code may panic on a value that its own nodes never send. Such a panic, and
            // any error but a mismatch of types, may be due to the sample's value.
            if let Some(Err(error)) =
                probing::catch(|| values.empty().read_reply(CallCodec::Cbor, sample))
                && error.is_other_type()
                && !error.unknown_field().is_some_and(is_omitted)
            {
                return Err(error.to_string());
            }
        }
        Ok(())
    };
    // If the probe panics, or probing is disabled, the replies count as readable.
    probing::isolate(&subject, probe).unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: [u8; 8] = [1; 8];
    const OURS: [u8; 8] = [2; 8];
    const THEIRS: [u8; 8] = [3; 8];

    #[test]
    fn encoding_changes_when_a_node_rejects_the_current_one() {
        let first = NegotiatedEncoding::initial(TypesKey::Known(OURS));
        assert_eq!((first.key(METHOD), first.codec()), (OURS, CallCodec::Postcard));

        let samples = first.fallback_after(&RpcError::Incompatible { theirs: THEIRS }).unwrap();
        assert_eq!(samples, NegotiatedEncoding::Samples(THEIRS));
        assert_eq!(samples.key(METHOD), METHOD);
    }

    #[test]
    fn encoding_has_field_names_when_there_is_no_types_key() {
        for types in [TypesKey::Unknown, TypesKey::NeedNames] {
            let names = NegotiatedEncoding::initial(types);
            assert_eq!((names.key(METHOD), names.codec()), (METHOD, CallCodec::Cbor));
        }
    }

    #[test]
    fn call_is_not_sent_again_when_another_encoding_would_not_help() {
        let malformed = RpcError::Malformed("in `net`: no".into());
        for encoding in [
            NegotiatedEncoding::FieldNames(None),
            NegotiatedEncoding::Samples(THEIRS),
            NegotiatedEncoding::SameTypes(OURS),
        ] {
            assert_eq!(encoding.fallback_after(&malformed), None);
            assert_eq!(encoding.fallback_after(&RpcError::Draining), None);
        }
        let still = RpcError::Incompatible { theirs: THEIRS };
        assert_eq!(NegotiatedEncoding::FieldNames(Some(THEIRS)).fallback_after(&still), None);
    }
}
