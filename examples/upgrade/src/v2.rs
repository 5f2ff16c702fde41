//! The next version: a new field in each direction, and a new method.

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

#[service(global, version = "2.0.0", policy = "round_robin")]
pub trait Shipping {
    #[api(idempotent)]
    async fn quote(&self, parcel: Parcel) -> Quote;

    /// New. Calls are routed only to nodes that serve this method.
    #[api(idempotent)]
    async fn max_grams(&self) -> u32;
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Parcel {
    pub grams: u32,
    /// New. Old callers do not send it, and old servers ignore it.
    #[serde(default)]
    pub express: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Quote {
    pub cents: u64,
    /// New. `None` if an old server replied.
    pub days: Option<u8>,
}

pub struct Tariff;

impl Shipping for Tariff {
    async fn quote(&self, parcel: Parcel) -> Quote {
        let (base, days) = if parcel.express { (900, 1) } else { (400, 3) };
        Quote { cents: base + u64::from(parcel.grams) / 10, days: Some(days) }
    }

    async fn max_grams(&self) -> u32 {
        30_000
    }
}
