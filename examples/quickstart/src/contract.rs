//! The service contract that the quickstart's servers implement.

use nebula::prelude::*;
use serde::{Deserialize, Serialize};

use crate::zones::{CorrectionError, Zone};

/// Queries and corrects a table of the world's time zones.
#[service(global)]
pub trait TimeZones {
    /// Returns the zones that overlap a country, given by its case-insensitive two-letter code.
    #[api(idempotent)]
    async fn zones_of(&self, country: String) -> Vec<Zone>;

    /// Returns the zone whose named place is nearest to these coordinates, in degrees.
    #[api(idempotent)]
    async fn nearest(&self, lat: f64, lon: f64) -> Result<Zone, ZoneError>;

    /// Reloads the data file, which drops corrections. Returns the number of zones.
    #[api]
    async fn reload(&self) -> Result<u64, ZoneError>;

    /// Sets the comment of a zone, and returns the revision of the table. Setting the same comment
    /// again does not change the revision, so the method is idempotent.
    #[api(idempotent, timeout = "2s")]
    async fn correct(&self, zone: String, comment: String) -> Result<u64, ZoneError>;
}

/// An error of the service. The table is unchanged.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize, thiserror::Error)]
pub enum ZoneError {
    /// The coordinates are out of range.
    #[error("invalid coordinates: latitude {lat}, longitude {lon}")]
    NoPlace {
        /// The requested latitude in degrees.
        lat: f64,
        /// The requested longitude in degrees.
        lon: f64,
    },
    /// The correction was rejected.
    #[error("cannot apply the correction: {0}")]
    Correction(String),
    /// The data file cannot be loaded; the old table stays in use.
    #[error("cannot reload the table: {0}; the previous table stays in use")]
    Data(String),
}

impl From<CorrectionError> for ZoneError {
    fn from(error: CorrectionError) -> Self {
        Self::Correction(error.to_string())
    }
}
