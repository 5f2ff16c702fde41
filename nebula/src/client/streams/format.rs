//! The formats in which the items of a stream are read.

use std::any::Any;
use std::marker::PhantomData;
use std::task::{Context, Poll};

use bytes::Bytes;
#[cfg(feature = "json")]
use macula::rpc::ItemBuffer;

use super::source::{DecodedItem, ItemFormat};
use crate::service::codec::CallCodec;
use crate::service::shape::ShapeOf;
use crate::service::streams::item::read_item;
use crate::service::streams::output::{EncodeItems, HandlerItems};
#[cfg(feature = "json")]
use crate::service::wire::Wire;

/// Items of the type `R`, whose shape is `S`.
pub(super) struct TypedItems<S, R>(PhantomData<fn() -> (S, R)>);

impl<S: ShapeOf<R>, R: Send + 'static> ItemFormat for TypedItems<S, R> {
    type Here = HandlerItems<S, R>;
    type Value = S::Value;
    type Error = S::Error;

    fn here(items: Box<dyn EncodeItems>) -> Option<Self::Here> {
        let items: Box<dyn Any> = items;
        items.downcast().ok().map(|items| *items)
    }

    fn poll_here(here: &mut Self::Here, task: &mut Context<'_>) -> Poll<Option<DecodedItem<Self>>> {
        here.items.poll_recv(task).map(|item| item.map(|item| Ok(S::split(item))))
    }

    fn read(item: &Bytes, codec: CallCodec) -> DecodedItem<Self> {
        read_item::<S, R>(item, codec).map(S::split)
    }
}

/// Items as JSON, for callers that do not know the types: as a value or as its text.
#[cfg(feature = "json")]
pub(crate) struct JsonItems<V>(PhantomData<fn() -> V>);

#[cfg(feature = "json")]
impl<V: Wire> ItemFormat for JsonItems<V> {
    type Here = Box<dyn EncodeItems>;
    type Value = V;
    type Error = V;

    fn here(items: Box<dyn EncodeItems>) -> Option<Self::Here> {
        Some(items)
    }

    fn poll_here(here: &mut Self::Here, task: &mut Context<'_>) -> Poll<Option<DecodedItem<Self>>> {
        let mut items = ItemBuffer::default();
        let encoded = here.poll_encode(CallCodec::Json, &mut items, task);
        let mut read = || {
            let item = items.take_items().pop().unwrap_or_default();
            Self::read(&item, CallCodec::Json)
        };
        encoded.map(|encoded| encoded.map(|encoded| encoded.and_then(|()| read())))
    }

    fn read(item: &Bytes, codec: CallCodec) -> DecodedItem<Self> {
        use crate::service::streams::item::split;

        let (_, value) = split(item, codec).map_err(|error| error.to_string())?;
        serde_json::from_slice(&value).map_err(|error| error.to_string())
    }
}
