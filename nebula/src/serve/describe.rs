//! Describes a local service. Its schemas are inferred once, on a blocking thread.

use std::sync::Arc;

use bytes::Bytes;
#[cfg(feature = "json")]
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use nebula_codec::Format;
use nebula_codec::wire::{Unencodable, encode};

use super::served::ServedService;
#[cfg(feature = "json")]
use crate::contract::info::MethodInfo;
use crate::contract::info::description::ServiceDescription;
#[cfg(feature = "json")]
use crate::contract::info::schemas::MethodSchemas;
#[cfg(feature = "json")]
use crate::contract::payload::json::schemas::MethodTypes;

/// Maximum size of a description with schemas, in bytes. A larger description omits the schemas.
#[cfg(feature = "json")]
const MAX_DESCRIPTION_BYTES: usize = 2 << 20;

/// A description and its CBOR encoding.
pub(crate) struct EncodedDescription {
    #[cfg(feature = "json")]
    pub(crate) description: ServiceDescription,
    pub(crate) encoded: Result<Bytes, Unencodable>,
}

/// The future of a description, shared by concurrent requests.
#[cfg(feature = "json")]
pub(crate) type SharedDescription = Shared<BoxFuture<'static, Arc<EncodedDescription>>>;

impl EncodedDescription {
    fn new(description: ServiceDescription) -> Self {
        let mut out = Vec::new();
        let encoded = encode(&description, Format::Cbor, &mut out).map(|()| out.into());
        Self {
            #[cfg(feature = "json")]
            description,
            encoded,
        }
    }
}

#[cfg(not(feature = "json"))]
pub(crate) fn describe(served: &ServedService) -> std::future::Ready<Arc<EncodedDescription>> {
    let description = ServiceDescription::new(served.info(), served.version());
    std::future::ready(Arc::new(EncodedDescription::new(description)))
}

/// Must be called within a runtime.
#[cfg(feature = "json")]
pub(crate) fn describe(served: &ServedService) -> SharedDescription {
    let infer = || {
        let without_schemas = ServiceDescription::new(served.info(), served.version());
        let methods = served.info().methods().iter().map(|method| {
            let values = served.dispatch().empty_values(method.position()).ok()?;
            Some((*method, values.schema_types()?))
        });
        let methods = methods.collect();
        let description = without_schemas.clone();
        let inferred = tokio::task::spawn_blocking(|| with_schemas(description, methods));
        async move {
            let inferred = inferred.await.ok().flatten();
            Arc::new(inferred.unwrap_or_else(|| EncodedDescription::new(without_schemas)))
        }
        .boxed()
        .shared()
    };
    served.description().get_or_init(infer).clone()
}

/// `types` holds the types of each method. Returns `None` if the description
/// exceeds `MAX_DESCRIPTION_BYTES`.
#[cfg(feature = "json")]
fn with_schemas(
    mut description: ServiceDescription,
    types: Vec<Option<(&'static MethodInfo, MethodTypes)>>,
) -> Option<EncodedDescription> {
    for (method, types) in description.methods.iter_mut().zip(types) {
        let Some((info, types)) = types else { continue };
        let definitions = &mut description.definitions;
        method.schemas = MethodSchemas::find(info, &types, definitions);
    }
    let described = EncodedDescription::new(description);
    let is_within_limit =
        described.encoded.as_ref().is_ok_and(|bytes| bytes.len() <= MAX_DESCRIPTION_BYTES);
    if !is_within_limit {
        let service = &described.description.name;
        tracing::warn!(
            target: "nebula::service::describe",
            service,
            "service schemas are too large; omitting them from the description"
        );
    }
    is_within_limit.then_some(described)
}
