//! The codec's tests of dropped fields, for `.ci/serde` to run with other releases of serde.

use nebula_codec::*;

#[path = "../../../nebula/codec/src/dropped_fields/tests.rs"]
mod tests;
