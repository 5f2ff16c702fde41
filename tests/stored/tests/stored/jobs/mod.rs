//! The tables of `nebula-jobs`.

mod contracts;
mod dumps;
#[expect(dead_code, reason = "the tests of nebula-jobs use the rest")]
#[path = "../../../../../extensions/jobs/tests/jobs/fixture.rs"]
mod fixture;
mod migrations;
