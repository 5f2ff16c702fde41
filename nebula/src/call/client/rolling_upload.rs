//! Rolling calls of a method that takes a stream. Each attempt is a unicast call with its own input.

use std::future::poll_fn;

use crate::call::builder::Call;
use crate::call::multicast::rolling::Rolling;
use crate::call::quorum::threshold::ChoosesNodes;
use crate::call::unicast::future::UnicastState;
use crate::contract::payload::method::{Error, Method, Value};
use crate::contract::payload::streams::SentToMany;
use crate::contract::payload::values::{CallPayload, CallValues};

/// Like [`All::rolling`](crate::call::All::rolling), for a method that takes a stream.
///
/// A stream can be read only once, so `call` recreates the call for each attempt. It also runs
/// once immediately: that call selects the targets, and its stream is not read. Interceptors see
/// all of these calls.
///
/// A running upload has no deadline, so give the method an `idle` timeout, or a stalled node keeps
/// its slot. If an upload to a [device](crate::guide::fleets) loses its connection, an `idempotent`
/// method starts again from the first item, up to three times. The method cannot return a stream,
/// and its providers must be in this cluster.
///
/// ```
/// use std::io::Cursor;
///
/// use bytes::Bytes;
/// use nebula::call::rolling_upload;
/// use nebula::prelude::*;
///
/// #[service(global)]
/// trait Firmware {
///     #[api(idempotent, idle = "1m")]
///     async fn install(&self, image: Incoming<Bytes>) -> Result<(), String>;
/// }
///
/// async fn update(firmware: &FirmwareClient, image: Bytes) -> nebula::Result<bool> {
///     let chunks = || nebula::stream::from_reader(Cursor::new(image.clone()));
///     let rollout = rolling_upload(50, || firmware.install(chunks()).on(sel!(&eu)));
///     Ok(rollout.max_failures(3).await?.is_complete())
/// }
/// ```
pub fn rolling_upload<'a, 'c: 'a, M, Targets>(
    batch: usize,
    mut call: impl FnMut() -> Call<'c, M, Targets> + Send + 'a,
) -> Rolling<'a, Value<M>, Error<M>>
where
    M: Method,
    M::Shape: SentToMany,
    Targets: ChoosesNodes,
{
    let first: Call<'a, M, Targets> = call();
    first.into_unsent().multicast().rolling(batch).with_unicast(Box::new(move |node| {
        let Call { mut spec, args, input, .. } = call();
        spec.spawns_local = batch > 1;
        spec.set_chosen_node(node.id);
        // The rolling call waits for a node by its name, which may return with another id.
        spec.options = spec.options.no_wait();

        let metadata = spec.options.request_metadata();
        let mut payload: Box<dyn CallPayload> = Box::new(CallValues::<M>::new(args, input));
        let mut state = UnicastState::New(spec);
        Box::pin(async move {
            poll_fn(|cx| state.poll(&mut *payload, cx)).await?;
            Ok((payload, metadata.headers()))
        })
    }))
}
