//! The encoded arguments of a call, kept while another attempt may need them.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use bytes::Bytes;
use nebula_codec::vectored::VectoredBody;

use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::values::CallPayload;

/// The arguments of a call, as one attempt gets them.
pub(crate) struct Arguments<'a> {
    pub(crate) payload: &'a mut dyn CallPayload,
    pub(crate) encoded: &'a mut EncodedArgs,
    /// Whether `encoded` must keep a copy, because other attempts may run alongside this one.
    pub(crate) is_retained: bool,
}

#[derive(Clone, Default)]
pub(crate) struct EncodedArgs {
    /// A copy for later attempts, including a local attempt after an earlier handler has consumed
    /// the payload's arguments.
    pub(crate) retained: Option<(CallCodec, VectoredBody)>,
    /// The copy in another encoding, so that targets with different types share two copies.
    previous: Option<Box<(CallCodec, VectoredBody)>>,
    /// The error message, if the arguments cannot be encoded.
    error: Option<String>,
}

impl Arguments<'_> {
    /// Encodes the arguments with `codec`, falling back to CBOR if `codec` cannot represent them.
    /// Keeps a copy if they are needed again, since a local handler may consume the payload's
    /// arguments.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline]
    pub(crate) fn encode(&mut self, codec: CallCodec) -> Result<(CallCodec, VectoredBody), String> {
        let Self { payload, encoded, is_retained } = self;
        let mut copies = encoded.retained.iter().chain(encoded.previous.as_deref());
        if let Some(copy) = copies.find(|(copy_codec, _)| *copy_codec == codec) {
            return Ok(copy.clone());
        }

        // A failure is remembered, so that later attempts do not encode again.
        let written = encoded.error.take().map_or_else(|| encoded.write(*payload, codec), Err);
        let args = written.map_err(|error| {
            let error = encoded.error.insert(error);
            format!("cannot encode the arguments: {error}")
        })?;

        if *is_retained {
            encoded.previous = encoded.retained.replace(args.clone()).map(Box::new);
        }
        Ok(args)
    }
}

impl EncodedArgs {
    /// The arguments of a forwarded call, for [`Opaque`](super::NegotiatedEncoding::Opaque) requests.
    #[cfg(any(feature = "bridges", feature = "fleets"))]
    pub(crate) fn opaque(body: Bytes) -> Self {
        Self { retained: Some((CallCodec::Postcard, body.into())), ..Self::default() }
    }

    pub(crate) fn retained_bytes(&self) -> usize {
        let Some((_, body)) = &self.retained else { return 0 };
        body.first.len() + body.tail.iter().map(Bytes::len).sum::<usize>()
    }

    /// Returns the kept arguments in one piece, if a handler has consumed those of the payload.
    pub(crate) fn retained_if_consumed(
        &self,
        payload: &mut dyn CallPayload,
    ) -> Option<(CallCodec, Bytes)> {
        let (codec, body) = self.retained.as_ref().filter(|_| !has_args(payload))?;
        Some((*codec, body.clone().join()))
    }

    fn write(
        &self,
        payload: &mut dyn CallPayload,
        codec: CallCodec,
    ) -> Result<(CallCodec, VectoredBody), String> {
        if let Some((retained, body)) = &self.retained
            && let Some(values) = payload.values()
        {
            // The payload's arguments may have been consumed.
            let mut values = values.empty();
            return match retained.read_args(&body.clone().join(), &mut *values) {
                Ok(()) => codec.write_args_vectored(&*values),
                // The copy is incomplete if it exceeds the size limit.
                Err(_) if has_args(payload) => codec.write_args_vectored(payload),
                Err(error) => Err(error),
            };
        }
        codec.write_args_vectored(payload)
    }
}

/// Whether the payload still has the arguments. A call by name always does.
pub(crate) fn has_args(payload: &mut dyn CallPayload) -> bool {
    payload.values().is_none_or(|values| values.args().is_some())
}

/// Whether a node has started reading the call's input stream.
pub(crate) fn is_input_taken(payload: &dyn CallPayload) -> bool {
    payload.input().is_some_and(|input| input.is_taken())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::multicast::tests::Next;
    use crate::contract::payload::values::CallValues;

    #[test]
    fn arguments_are_encoded_again_when_another_codec_is_requested() {
        let mut encoded = EncodedArgs::default();
        let mut payload = CallValues::<Next>::new((), ());
        let mut args =
            Arguments { payload: &mut payload, encoded: &mut encoded, is_retained: true };
        for codec in [CallCodec::Cbor, CallCodec::Postcard, CallCodec::Cbor] {
            let (written, _) = args.encode(codec).unwrap();
            assert_eq!(written, codec);
        }
    }
}
