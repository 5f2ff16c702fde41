//! Replaces the errors among the items of a stream by their public status, for gateways.

use std::any::Any;

use macula::rpc::ItemBuffer;

use crate::service::encoding::codec::CallCodec;
use crate::service::payload::TypedPayload;

/// Appends the public status of an item as JSON. Returns whether the item is an error that has one.
pub(crate) type WriteStatus = fn(&dyn Any, &mut Vec<u8>) -> Result<bool, String>;

/// How the errors among the items of one call are sent.
#[derive(Clone, Copy, Default)]
pub(crate) struct ItemErrors(Option<WriteStatus>);

impl ItemErrors {
    pub(crate) fn of(codec: CallCodec, values: &dyn TypedPayload) -> Self {
        match (codec, values) {
            #[cfg(feature = "json")]
            (CallCodec::PublicJson, values) => Self(Some(values.item_status())),
            _ => Self(None),
        }
    }

    /// Appends the status of the item in its place, behind the byte `form`. Returns whether it has.
    ///
    /// # Errors
    ///
    /// Returns the reason as text if the status cannot be encoded.
    #[inline]
    pub(super) fn replace(
        self,
        item: &dyn Any,
        form: u8,
        items: &mut ItemBuffer,
    ) -> Result<bool, String> {
        self.0.map_or(Ok(false), |write| push_status(write, item, form, items))
    }
}

fn push_status(
    write: WriteStatus,
    item: &dyn Any,
    form: u8,
    items: &mut ItemBuffer,
) -> Result<bool, String> {
    let mut status = Vec::new();
    if !write(item, &mut status)? {
        return Ok(false);
    }
    let pushed = items.push(|out| {
        out.push(form);
        out.append(&mut status);
        Ok(None)
    });
    pushed.map(|()| true)
}
