//! The encoded arguments of a call, kept while another attempt may need them.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use bytes::Bytes;
use nebula_codec::vectored::VectoredBody;

use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::values::CallPayload;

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

impl EncodedArgs {
    /// Encodes the arguments with `codec`, falling back to CBOR if `codec` cannot represent them.
    /// Keeps a copy if they are needed again, since a local handler may consume the payload's
    /// arguments.
    ///
    /// # Errors
    ///
    /// Returns an error message if the arguments cannot be sent.
    #[inline]
    pub(crate) fn encode(
        &mut self,
        payload: &mut dyn CallPayload,
        codec: CallCodec,
        retains_args: bool,
    ) -> Result<(CallCodec, VectoredBody), String> {
        if let Some(copy) =
            self.retained.iter().chain(self.previous.as_deref()).find(|it| it.0 == codec)
        {
            return Ok(copy.clone());
        }

        // A failure is remembered, so that later attempts do not encode again.
        let written = self.error.take().map_or_else(|| self.write(payload, codec), Err);
        let args = written.map_err(|error| {
            let error = self.error.insert(error);
            format!("cannot encode the arguments: {error}; fix their `Serialize` impl")
        })?;

        if retains_args {
            self.previous = self.retained.replace(args.clone()).map(Box::new);
        }
        Ok(args)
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
        let (mut args, mut payload) = (EncodedArgs::default(), CallValues::<Next>::new((), ()));
        for codec in [CallCodec::Cbor, CallCodec::Postcard, CallCodec::Cbor] {
            let (written, _) = args.encode(&mut payload, codec, true).unwrap();
            assert_eq!(written, codec);
        }
    }
}
