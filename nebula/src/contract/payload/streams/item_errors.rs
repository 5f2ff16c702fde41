//! Hides internal errors in stream items from gateway clients.

use std::any::Any;

use macula::rpc::ItemBuffer;
use nebula_codec::size_limit::with_size_limit;

use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::values::TypedPayload;
use crate::contract::status::withheld::with_public_reply;

/// Appends the public status of an item as JSON. Returns whether the item is an error with a public
/// status.
pub(crate) type WriteStatus = fn(&dyn Any, &mut Vec<u8>) -> Result<bool, String>;

/// How the error items of one call are sent. For a gateway call, it holds the service name.
#[derive(Clone, Copy, Default)]
pub(crate) struct ItemErrors(Option<(&'static str, WriteStatus)>);

impl ItemErrors {
    pub(crate) fn new(codec: CallCodec, values: &dyn TypedPayload) -> Self {
        match (codec, values) {
            #[cfg(feature = "json")]
            (CallCodec::PublicJson, values) => Self(Some(values.item_status())),
            _ => Self(None),
        }
    }

    /// Appends `format_byte`, followed by the item (encoded with `write`) or the status that
    /// replaces it.
    ///
    /// # Errors
    ///
    /// Returns the reason if the item or its status cannot be encoded.
    #[inline]
    pub(super) fn write<R: 'static>(
        self,
        item: R,
        format_byte: u8,
        items: &mut ItemBuffer,
        write: impl FnOnce(R, &mut ItemBuffer) -> Result<(), String>,
    ) -> Result<(), String> {
        let Some((service, write_status)) = self.0 else { return write(item, items) };
        with_public_reply(service, || {
            if push_status(write_status, &item, format_byte, items)? {
                Ok(())
            } else {
                write(item, items)
            }
        })
    }
}

fn push_status(
    write: WriteStatus,
    item: &dyn Any,
    format_byte: u8,
    items: &mut ItemBuffer,
) -> Result<bool, String> {
    let mut status = Vec::new();
    if !with_size_limit(items.max_item_bytes(), || write(item, &mut status))? {
        return Ok(false);
    }
    let pushed = items.push(|out| {
        out.push(format_byte);
        out.append(&mut status);
        Ok(None)
    });
    pushed.map(|()| true)
}
