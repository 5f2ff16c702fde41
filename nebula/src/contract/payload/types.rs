//! The types key of a method: a fingerprint with which two nodes check that their types are equal.
//!
//! Nodes find each other by a method's signature key, which covers no type. The *types* key covers
//! all fields and variants. Values are encoded by position only between nodes with the same types key.

use std::any::TypeId;
use std::collections::BTreeMap;

use nebula_codec::shape::ShapeError;
use nebula_util::fnv::{fnv1a, fnv1a_text};
use nebula_util::sync::RwLock;

use super::method::Method;
use crate::contract::info::MethodInfo;
use crate::contract::payload::args::Args as _;
use crate::contract::payload::shape::ShapeOf as _;
use crate::contract::payload::streams::input::MethodInput as _;

/// The types key of a method, or the reason why it has none.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TypesKey {
    /// The arguments and the reply have this key.
    Known([u8; 8]),
    /// The shape of the types cannot be determined.
    Unknown,
    /// The values round-trip only in the named encoding.
    NeedNames,
    /// The values belong to a forwarded call, and stay encoded.
    #[cfg_attr(not(any(feature = "bridges", feature = "fleets")), allow(dead_code))]
    Opaque,
    /// The values are in JSON.
    #[cfg(feature = "json")]
    Json,
}

impl TypesKey {
    /// Whether the values use the method's Rust types rather than JSON.
    pub(crate) fn is_typed(self) -> bool {
        match self {
            #[cfg(feature = "json")]
            Self::Json => false,
            Self::Opaque => false,
            _ => true,
        }
    }

    /// The key, if there is one.
    pub(crate) fn key(self) -> Option<[u8; 8]> {
        match self {
            Self::Known(key) => Some(key),
            _ => None,
        }
    }
}

/// The sentinel key for types that require the named encoding.
pub(crate) const NO_KEY: [u8; 8] = [0; 8];

/// The cached result for each method.
static TYPES_KEY_CACHE: RwLock<BTreeMap<TypeId, TypesKey>> = RwLock::new(BTreeMap::new());

/// Returns the key of the types of `M`. The first call takes some microseconds for each type, and
/// runs the application's `Deserialize` and `Serialize` with samples.
pub(super) fn types_key_of<M: Method>() -> TypesKey {
    get_or_compute(TypeId::of::<M>(), M::INFO, [M::Args::shape, M::Shape::shape], M::Input::shape)
}

/// Returns the cached result for the method with this marker type. If there is none, the key is
/// computed from the `shapes` of the arguments and of the reply, and from that of the items of the
/// `input` stream, if the method takes one.
fn get_or_compute(
    method: TypeId,
    info: &'static MethodInfo,
    shapes: [fn() -> Result<u64, ShapeError>; 2],
    input: fn() -> Option<Result<u64, ShapeError>>,
) -> TypesKey {
    if let Some(types) = TYPES_KEY_CACHE.read().get(&method) {
        return *types;
    }

    // No lock is held while the application's code runs.
    let names_hash = u64::from_le_bytes(info.key());
    let names_hash = info.arguments().iter().fold(names_hash, |hash, name| fnv1a_text(hash, name));
    let mut shapes = shapes.iter().map(|shape| shape()).chain(input());
    let hash = shapes.try_fold(names_hash, |hash, shape| Ok(fnv1a(hash, &shape?.to_le_bytes())));

    let types = match hash {
        Ok(hash) => TypesKey::Known(hash.to_le_bytes()),
        Err(why) => {
            let service = info.service_name();
            let method = info.method_name();
            tracing::debug!(
                target: "nebula::service::types",
                service,
                method,
                %why,
                "method values are encoded with field names"
            );
            match why {
                ShapeError::Unknown(_) => TypesKey::Unknown,
                ShapeError::Asymmetric(_) => TypesKey::NeedNames,
            }
        }
    };

    TYPES_KEY_CACHE.write().insert(method, types);
    types
}
