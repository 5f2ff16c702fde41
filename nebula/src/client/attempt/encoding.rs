//! Negotiates the encoding in which a node takes the calls of a method.
//!
//! Most nodes have the same types as the caller. So the first request carries the key of the
//! caller's types, and its arguments are encoded by position. A node with other types refuses it
//! before anything runs, and returns its own key. The caller then requests samples of the node's
//! replies. If it can read them, it sends the call again with field names, and does so for each
//! later call. A wrong guess does no harm: for a call by position the node compares the key of the
//! types, so that a node which was replaced by another release refuses the call.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::convert::Infallible;

use bytes::Bytes;
use macula::rpc::{Headers, RpcError};
use nebula_util::panics::catch_panic;

use super::encoded_args::EncodedArgs;
use crate::payload::args::leave_out;
use crate::payload::codec::{CBOR, CallCodec, HEADER};
use crate::payload::reply_samples::{self, SAMPLES};
use crate::payload::types::{NO_KEY, OTHER_TYPES, TYPES_HEADER, TypesKey, key_text};
use crate::payload::values::CallPayload;

/// The encoding and the key with which a node takes calls of a method.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum NegotiatedEncoding {
    /// By position, under the key of the types, which are the same on that node.
    SameTypes([u8; 8]),
    /// The call itself is not sent yet: the types of the node have another key, so the caller
    /// requests samples of its replies. Also remembered for a node whose replies were unreadable,
    /// so that the next call requests samples first.
    Samples(Option<[u8; 8]>),
    /// With field names, since the types of the node have another key, as far as it is known.
    Names(Option<[u8; 8]>),
    /// By position, under the key of the method: the node runs a release that knows no other key.
    /// The key of the types is sent too, in case the node has been replaced by a later release.
    OldRelease([u8; 8]),
    /// As JSON, whatever the types of the node.
    #[cfg(feature = "json")]
    Json,
}

impl NegotiatedEncoding {
    /// The encoding for the first call to a node.
    pub(crate) fn first(types: TypesKey) -> Self {
        match types {
            TypesKey::Known(key) => Self::SameTypes(key),
            TypesKey::Unknown | TypesKey::NeedNames => Self::Names(None),
            #[cfg(feature = "json")]
            TypesKey::Json => Self::Json,
        }
    }

    /// Returns the body of a request and its encoding: arguments that cannot be written by position
    /// are written with names. `missing` is the number of trailing arguments that the node does not
    /// know.
    ///
    /// # Errors
    ///
    /// Returns the reason as text if the arguments cannot be sent.
    #[inline]
    pub(super) fn encode(
        self,
        (args, payload): (&mut EncodedArgs, &mut dyn CallPayload),
        missing: usize,
        keep: bool,
    ) -> Result<(Self, Bytes), String> {
        match self {
            Self::Samples(_) => Ok((self, Bytes::new())),
            Self::Names(_) | Self::OldRelease(_) if missing > 0 => {
                self.encode_without((args, payload), missing, keep)
            }
            _ => {
                let (codec, body) = args.encode(payload, self.codec(), keep)?;
                Ok((self.for_body(codec), body))
            }
        }
    }

    /// Like `encode`, but without the last arguments if they are `None`. Otherwise the node gets
    /// all of them with their names, and names the unknown one in its error.
    #[cold]
    fn encode_without(
        self,
        (args, payload): (&mut EncodedArgs, &mut dyn CallPayload),
        missing: usize,
        keep: bool,
    ) -> Result<(Self, Bytes), String> {
        let (_, named) = args.clone().encode(payload, CallCodec::Cbor, false)?;
        let Some(shorter) = leave_out(missing, &named) else {
            return Ok((Self::Names(None), named));
        };
        match args.encode(payload, self.codec(), keep)? {
            // `None` takes one byte.
            (CallCodec::Postcard, body) => {
                Ok((self, body.slice(..body.len().saturating_sub(missing))))
            }
            (codec, _) => Ok((self.for_body(codec), shorter)),
        }
    }

    /// Returns the encoding of a body that this codec wrote. It may differ from the requested one.
    fn for_body(self, codec: CallCodec) -> Self {
        match (self, codec) {
            (Self::SameTypes(_) | Self::OldRelease(_), CallCodec::Cbor) => Self::Names(None),
            _ => self,
        }
    }

    pub(super) fn codec(self) -> CallCodec {
        match self {
            Self::SameTypes(_) | Self::OldRelease(_) => CallCodec::Postcard,
            Self::Names(_) | Self::Samples(_) => CallCodec::Cbor,
            #[cfg(feature = "json")]
            Self::Json => CallCodec::Json,
        }
    }

    /// Returns the key to send, where the method has this key.
    pub(crate) fn key(self, method: [u8; 8]) -> [u8; 8] {
        match self {
            Self::SameTypes(types) => types,
            _ => method,
        }
    }

    /// Returns the headers of a call with those that describe its body. Fails if there is no room
    /// for them.
    #[inline]
    pub(crate) fn describe(self, headers: &Headers) -> Result<Headers, String> {
        let (key, value) = match self {
            Self::Names(_) => (HEADER, CBOR.to_owned()),
            Self::Samples(_) => (HEADER, SAMPLES.to_owned()),
            Self::OldRelease(types) => (TYPES_HEADER, key_text(types)),
            _ => return Ok(headers.clone()),
        };
        let mut headers = headers.clone();
        headers.insert(key, &value).map_err(|full| full.to_string())?;
        Ok(headers)
    }

    /// Returns the encoding for the next request to a node that has refused this one before
    /// anything ran. `None` if another encoding would change nothing.
    pub(crate) fn after(
        self,
        failure: &RpcError,
        method: [u8; 8],
        types: TypesKey,
    ) -> Option<Self> {
        match (self, failure) {
            (Self::SameTypes(own), RpcError::Incompatible { theirs }) if *theirs == method => {
                Some(Self::OldRelease(own))
            }
            (Self::SameTypes(_), RpcError::Incompatible { theirs }) => {
                Some(Self::Samples(Some(*theirs)))
            }
            (Self::OldRelease(_), RpcError::Malformed(why)) if why == OTHER_TYPES => {
                Some(Self::Samples(None))
            }
            // The node runs a release without samples.
            (Self::Samples(theirs), RpcError::Malformed(_)) => Some(Self::Names(theirs)),
            // The types have no key, so nothing indicates that the node would read other values by
            // position.
            (Self::Names(None), RpcError::Malformed(why))
                if types == TypesKey::Unknown && why.starts_with(UNREAD) =>
            {
                Some(Self::OldRelease(NO_KEY))
            }
            _ => None,
        }
    }
}

/// The start of the error text of a node that does not know the encoding, as 0.1.0-alpha
/// writes it.
const UNREAD: &str = "they are in the form `cbor`";

/// Checks that this node can read the replies of a method on another node, before the method runs.
/// Reads the samples into the types of the caller.
///
/// A node with other types is asked once for samples of its replies, and the `Deserialize` of this
/// node decides. Differences that depend on the value, such as a new variant, show only in the
/// reply itself.
///
/// # Errors
///
/// Returns the reason why the replies of that node cannot be read here.
pub(super) fn check_replies(samples: &Bytes, payload: &mut dyn CallPayload) -> Result<(), String> {
    let Some(values) = payload.values() else { return Ok(()) };
    let mut reads = |sample: &[u8]| {
        let mut values = values.empty();
        // The code of the application may panic at a value that its own nodes never send.
        let read = catch_panic(|| Ok::<_, Infallible>(values.read_reply(CallCodec::Cbor, sample)));
        match read {
            Ok(Err(error)) if error.is_other_type() => Err(error.to_string()),
            _ => Ok(()),
        }
    };
    reply_samples::read(samples).into_iter().try_for_each(&mut reads)
}

#[cfg(test)]
mod tests {
    use super::*;

    const METHOD: [u8; 8] = [1; 8];
    const OWN: [u8; 8] = [2; 8];

    #[test]
    fn encoding_changes_when_a_node_refuses_the_current_one() {
        let incompatible = |theirs| RpcError::Incompatible { theirs };
        let first = NegotiatedEncoding::first(TypesKey::Known(OWN));
        assert_eq!((first.key(METHOD), first.codec()), (OWN, CallCodec::Postcard));
        let known = TypesKey::Known(OWN);
        let samples = first.after(&incompatible([3; 8]), METHOD, known).unwrap();
        assert_eq!(samples, NegotiatedEncoding::Samples(Some([3; 8])));
        let unread = RpcError::Malformed("they are in the form `samples`".into());
        let names = samples.after(&unread, METHOD, known).unwrap();
        assert_eq!(names, NegotiatedEncoding::Names(Some([3; 8])));
        assert_eq!((names.key(METHOD), names.codec()), (METHOD, CallCodec::Cbor));
        let old = first.after(&incompatible(METHOD), METHOD, known).unwrap();
        assert_eq!((old.key(METHOD), old.codec()), (METHOD, CallCodec::Postcard));
        assert_eq!(
            old.after(&RpcError::Malformed(OTHER_TYPES.into()), METHOD, known).unwrap(),
            NegotiatedEncoding::Samples(None)
        );
    }

    #[test]
    fn encoding_is_positional_for_an_old_release_when_types_are_unknown() {
        let unread = RpcError::Malformed(format!("{UNREAD}, which this node does not know"));
        let after = |types| NegotiatedEncoding::first(types).after(&unread, METHOD, types);
        assert_eq!(after(TypesKey::Unknown), Some(NegotiatedEncoding::OldRelease(NO_KEY)));
        assert_eq!(after(TypesKey::NeedNames), None, "it would be read as another value");
    }

    #[test]
    fn call_is_not_sent_again_when_another_encoding_would_not_help() {
        let malformed = RpcError::Malformed("in `net`: no".into());
        for encoding in [
            NegotiatedEncoding::Names(None),
            NegotiatedEncoding::OldRelease(OWN),
            NegotiatedEncoding::SameTypes(OWN),
        ] {
            assert_eq!(encoding.after(&malformed, METHOD, TypesKey::Unknown), None);
            assert_eq!(encoding.after(&RpcError::Draining, METHOD, TypesKey::Unknown), None);
        }
        let still = RpcError::Incompatible { theirs: [3; 8] };
        assert_eq!(
            NegotiatedEncoding::Names(None).after(&still, METHOD, TypesKey::Known(OWN)),
            None
        );
    }
}
