//! The production version of the contract and its service.

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

#[service(global, version = "1.0.0", policy = "round_robin")]
pub trait Shipping {
    #[api(idempotent)]
    async fn quote(&self, parcel: Parcel) -> Quote;
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Parcel {
    pub grams: u32,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Quote {
    pub cents: u64,
}

pub struct Tariff;

impl Shipping for Tariff {
    async fn quote(&self, parcel: Parcel) -> Quote {
        Quote { cents: 400 + u64::from(parcel.grams) / 10 }
    }
}
