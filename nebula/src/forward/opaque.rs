//! The route and the payload with which the driver forwards a call that it cannot decode.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::{Answer, CallControl, CallInput, DeadlineExtension};
use nebula_codec::wire::{Malformed, Unencodable};
use tokio::sync::mpsc::UnboundedSender;

use super::Target;
use crate::call::plan::proxy::{Dispatch, Outbound, ProxyRoute};
use crate::call::streams::source::OpenedStream;
use crate::contract::fields::{CallHints, MethodError};
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::streams::input::InputSlot;
use crate::contract::payload::streams::output::EncodeItems;
use crate::contract::payload::streams::progress::InputProgress;
use crate::contract::payload::types::TypesKey;
use crate::contract::payload::values::{CallPayload, TypedPayload};

/// The route to the targets of one call.
#[derive(Debug)]
pub(super) struct HopRoute {
    pub(super) targets: Vec<Target>,
    /// Empty if no target is preferred.
    preferences: Vec<u8>,
    /// The incoming call, whose deadline moves when a handler extends it.
    lease: CallControl,
    /// For a call with streams: receives the input of each attempt.
    pub(super) inputs: Option<UnboundedSender<CallInput>>,
}

impl HopRoute {
    pub(super) fn new(targets: Vec<Target>, lease: CallControl) -> Self {
        let preferences = targets.iter().map(|target| target.preference);
        let has_preference = preferences.clone().any(|distance| distance > 0);
        let preferences = if has_preference { preferences.collect() } else { Vec::new() };
        Self { targets, preferences, lease, inputs: None }
    }
}

impl ProxyRoute for HopRoute {
    fn wire_id(&self, node: &NodeId) -> Option<u64> {
        self.targets.iter().find(|target| target.node == *node).map(|target| target.method)
    }

    fn preferences(&self) -> Option<&[u8]> {
        Some(&*self.preferences).filter(|preferences| !preferences.is_empty())
    }

    fn dispatch(
        &self,
        mesh: &Mesh,
        mut outbound: Outbound,
        _: CallHints,
    ) -> Result<Dispatch, String> {
        if outbound.request.term.extensions() > 0 {
            outbound.request.moved = Some(DeadlineExtension::passed_to(self.lease.clone()));
        }
        let Some(inputs) = self.inputs.clone() else { return Ok(Dispatch::Send(outbound)) };

        // The receiver is gone only if the whole call is.
        let start = Box::new(move |input| drop(inputs.send(input)));
        let Outbound { node, request, tail, .. } = outbound;
        Ok(Dispatch::Sent(mesh.open_vectored(node, request, tail, Some(start))))
    }
}

/// Receives the reply of a forwarded call. Its arguments are already encoded.
pub(super) struct OpaquePayload {
    pub(super) answer: Answer,
    pub(super) stream: Option<Box<OpenedStream>>,
    input: Option<Arc<ForwardedInput>>,
}

impl OpaquePayload {
    pub(super) fn new(input: Option<Arc<ForwardedInput>>) -> Self {
        Self { answer: Answer::default(), stream: None, input }
    }
}

impl CallPayload for OpaquePayload {
    fn args(&mut self) -> Option<&mut dyn Any> {
        None
    }

    fn write_args(&self, _: CallCodec, _: &mut Vec<u8>) -> Result<(), Unencodable> {
        Err(Unencodable::taken())
    }

    fn read_reply(&mut self, _: CallCodec, _: &[u8]) -> Result<(), Malformed> {
        Err(Malformed::of("the reply of a forwarded call has no type"))
    }

    fn keep_answer(&mut self, answer: Answer) {
        self.answer = answer;
    }

    fn types_key(&self) -> TypesKey {
        TypesKey::Opaque
    }

    fn is_error(&mut self) -> bool {
        self.answer.headers.has_field::<MethodError>()
    }

    fn values(&mut self) -> Option<&mut dyn TypedPayload> {
        None
    }

    fn input(&self) -> Option<Arc<dyn InputSlot>> {
        Some(self.input.clone()?)
    }

    fn open(&mut self, stream: &mut dyn Any) {
        self.stream = stream.downcast_mut().and_then(Option::<OpenedStream>::take).map(Box::new);
    }
}

/// Tells the driver whether the caller's stream has been read. `streams.rs` moves its items.
#[derive(Default)]
pub(super) struct ForwardedInput {
    has_reader: AtomicBool,
    progress: InputProgress,
}

impl ForwardedInput {
    pub(super) fn set_reader(&self) {
        self.has_reader.store(true, Relaxed);
    }

    pub(super) fn has_reader(&self) -> bool {
        self.has_reader.load(Relaxed)
    }
}

impl InputSlot for ForwardedInput {
    fn take(&self) -> Option<Box<dyn EncodeItems>> {
        None
    }

    fn is_taken(&self) -> bool {
        self.has_reader()
    }

    fn progress(&self) -> &InputProgress {
        &self.progress
    }
}
