//! Holds the input stream of a call until the handler takes it or it is sent to a remote node.
//!
//! A stream can be read only once, but a call may need several attempts. So the stream waits in a
//! *slot*, and the call can fail over for as long as no attempt has taken it out.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use macula::rpc::CallControl;
use nebula_codec::shape::ShapeError;
use nebula_codec::wire::Wire;
use nebula_util::sync::Mutex;

use super::incoming::Incoming;
use super::item::ItemDecoder;
use super::output::EncodeItems;
use super::progress::InputProgress;
use crate::contract::context::Context;
#[cfg(feature = "testing")]
use crate::contract::payload::sampled::SampledType;
use crate::contract::payload::shape::{Shape, ShapeOf};

/// The stream that a method takes: [`Incoming`], or `()` for none.
pub trait MethodInput: Sized + Send + 'static {
    /// Holds the stream until it is taken.
    type Slot: Default + Send + 'static;

    /// Aborts the stream if it ends after the handler with this context was dropped.
    fn within(self, _parent: &Context) -> Self {
        self
    }
    /// Puts the stream into a slot.
    fn into_slot(self) -> Self::Slot;
    /// Takes the stream for the handler with this context.
    fn take(slot: &Self::Slot, cx: &Context) -> Option<Self>;
    /// The type-erased slot.
    fn erased(slot: &Self::Slot) -> Option<Arc<dyn InputSlot>>;
    /// Receives the stream of this call from another node.
    fn receive(call: &CallControl, decoder: ItemDecoder) -> Option<Self>;
    /// The hash of the item type; `None` if the method takes no stream.
    fn shape() -> Option<Result<u64, ShapeError>>;
    /// Sample items in the named encoding and their type, if the method takes a stream.
    #[cfg(feature = "testing")]
    fn samples() -> Option<(Vec<Vec<u8>>, SampledType)>;
}

impl MethodInput for () {
    type Slot = ();

    fn into_slot(self) {}

    fn take((): &(), _: &Context) -> Option<()> {
        Some(())
    }

    fn erased((): &()) -> Option<Arc<dyn InputSlot>> {
        None
    }

    fn receive(_: &CallControl, _: ItemDecoder) -> Option<()> {
        None
    }

    fn shape() -> Option<Result<u64, ShapeError>> {
        None
    }

    #[cfg(feature = "testing")]
    fn samples() -> Option<(Vec<Vec<u8>>, SampledType)> {
        None
    }
}

impl<T: Wire> MethodInput for Incoming<T> {
    type Slot = Arc<IncomingSlot<T>>;

    fn within(self, parent: &Context) -> Self {
        self.with_parent(parent.control())
    }

    fn into_slot(self) -> Self::Slot {
        Arc::new(IncomingSlot { input: Mutex::new(Some(self)), ..IncomingSlot::default() })
    }

    fn take(slot: &Self::Slot, cx: &Context) -> Option<Self> {
        let input = slot.take_input()?;
        Some(input.with_reader(cx.control(), Arc::clone(&slot.progress)))
    }

    fn erased(slot: &Self::Slot) -> Option<Arc<dyn InputSlot>> {
        Some(Arc::clone(slot) as _)
    }

    fn receive(call: &CallControl, decoder: ItemDecoder) -> Option<Self> {
        Some(Self::from_reader(call.input_items()?, decoder))
    }

    fn shape() -> Option<Result<u64, ShapeError>> {
        Some(<Shape<false> as ShapeOf<T>>::shape())
    }

    #[cfg(feature = "testing")]
    fn samples() -> Option<(Vec<Vec<u8>>, SampledType)> {
        Some((<Shape<false> as ShapeOf<T>>::samples(), SampledType::new::<T>()))
    }
}

/// The input stream of a call, held so that the call can fail over if a node rejects it.
pub trait InputSlot: Send + Sync {
    /// Takes the stream, to send its items.
    fn take(&self) -> Option<Box<dyn EncodeItems>>;
    /// Whether the stream was taken, so that the call cannot be retried.
    fn is_taken(&self) -> bool;
    /// The read progress of the local handler.
    fn progress(&self) -> &InputProgress;
}

/// Holds an [`Incoming`].
pub struct IncomingSlot<T> {
    input: Mutex<Option<Incoming<T>>>,
    is_taken: AtomicBool,
    progress: Arc<InputProgress>,
}

impl<T> IncomingSlot<T> {
    fn take_input(&self) -> Option<Incoming<T>> {
        let input = self.input.lock().take();
        self.is_taken.store(true, SeqCst);
        input
    }
}

impl<T> Default for IncomingSlot<T> {
    fn default() -> Self {
        Self { input: Mutex::new(None), is_taken: AtomicBool::new(false), progress: Arc::default() }
    }
}

impl<T: Wire> InputSlot for IncomingSlot<T> {
    fn take(&self) -> Option<Box<dyn EncodeItems>> {
        self.take_input().map(|input| Box::new(input) as _)
    }

    fn is_taken(&self) -> bool {
        self.is_taken.load(SeqCst)
    }

    fn progress(&self) -> &InputProgress {
        &self.progress
    }
}

impl<T> fmt::Debug for IncomingSlot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncomingSlot").field("is_taken", &self.is_taken).finish_non_exhaustive()
    }
}
