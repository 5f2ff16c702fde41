//! Tests of the checks of certificates and revocations.
