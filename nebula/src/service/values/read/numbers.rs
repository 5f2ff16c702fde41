//! Converts numbers that were written with another type.

use serde::de::{Error as _, Unexpected};

use super::ReadError;
use crate::service::values::cbor::CborToken;

/// Converts a number to `f64`, or returns an error if that would change it.
pub(super) fn exact_f64(item: CborToken<'_>) -> Result<f64, ReadError> {
    let (number, is_exact) = match item {
        CborToken::Float64(number) => (number, true),
        CborToken::Float32(number) => (number.into(), true),
        CborToken::Unsigned(number) => (number as f64, (number as f64) as u128 == number.into()),
        CborToken::Negative(number) => {
            let number = !i128::from(number);
            (number as f64, (number as f64) as i128 == number)
        }
        item => return Err(ReadError::invalid_type(unexpected(item), &"a number")),
    };
    match is_exact {
        true => Ok(number),
        false => Err(ReadError::new("a number has more digits than its type takes")),
    }
}

/// Converts a number to `f32`, or returns an error if that would change it.
pub(super) fn exact_f32(item: CborToken<'_>) -> Result<f32, ReadError> {
    if let CborToken::Float32(number) = item {
        return Ok(number);
    }
    let number = exact_f64(item)?;
    let short = number as f32;
    match f64::from(short) == number || number.is_nan() {
        true => Ok(short),
        false => Err(ReadError::new("a number has more digits than its type takes")),
    }
}

/// Describes an unexpected item for an error.
pub(super) fn unexpected(item: CborToken<'_>) -> Unexpected<'_> {
    match item {
        CborToken::Unsigned(number) => Unexpected::Unsigned(number),
        CborToken::Negative(_) | CborToken::Big(_) | CborToken::BigNegative(_) => {
            Unexpected::Other("integer")
        }
        CborToken::Float32(number) => Unexpected::Float(number.into()),
        CborToken::Float64(number) => Unexpected::Float(number),
        CborToken::Bool(value) => Unexpected::Bool(value),
        CborToken::Null => Unexpected::Unit,
        CborToken::Text(text) => Unexpected::Str(text),
        CborToken::Bytes(bytes) => Unexpected::Bytes(bytes),
        CborToken::Array(_) => Unexpected::Seq,
        CborToken::Map(_) => Unexpected::Map,
        CborToken::Some => Unexpected::Option,
    }
}
