//! The progress of a call while plugins process it.

use bytes::Bytes;

use crate::service::codec::CallCodec;
use crate::service::payload::TypedPayload;

/// What has happened to a call on its way through the plugins.
pub(super) struct HookProgress {
    /// Whether the arguments are unchanged, and may be needed to retry the call on another node.
    must_save_args: bool,
    /// The arguments from before a plugin could change them, if they could be encoded.
    original_args: Option<(CallCodec, Bytes)>,
    /// Whether the method has been started.
    pub(super) ran: bool,
}

impl HookProgress {
    /// Creates the progress of a call that has not run. `may_retry` keeps its original arguments,
    /// which are needed to retry it on another node.
    pub(super) fn new(may_retry: bool) -> Self {
        Self { must_save_args: may_retry, original_args: None, ran: false }
    }

    /// Saves the original arguments before the first plugin may change them.
    pub(super) fn save_args(&mut self, values: &dyn TypedPayload) {
        if std::mem::take(&mut self.must_save_args) {
            self.original_args = CallCodec::Cbor.write_args(values).ok();
        }
    }

    /// Restores the original arguments, if a plugin has looked at them.
    pub(super) fn restore_args(&mut self, values: &mut dyn TypedPayload) {
        if let Some((codec, bytes)) = self.original_args.take() {
            // Bytes that were encoded here can be decoded.
            let _ = codec.read_args(&bytes, values);
        }
    }
}
