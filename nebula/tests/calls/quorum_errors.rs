//! Assertions on quorums that are rejected before any call is sent.

use std::fmt::Debug;

use nebula::call::QuorumError;

/// Checks that the quorum was rejected because only `live` of the `required` nodes are live.
#[track_caller]
pub(super) fn assert_too_few_live<T: Debug, E: Debug>(
    error: &QuorumError<T, E>,
    live: usize,
    required: usize,
) {
    let QuorumError::NoTarget(why) = error else { panic!("{error:?}") };
    let verb = if live == 1 { "is" } else { "are" };
    let expected =
        format!("quorum of {required} rejected before any call was sent: {live} {verb} live; ");
    assert!(why.to_string().starts_with(&expected), "expected `{expected}` in: {why}");
}
