//! Finds the job that crashes a process, without using up the attempts of the jobs beside it.
//!
//! A crash loses all jobs in flight, and does not show which one caused it. After one loss, a job
//! runs again as usual. After more losses in a row it is a *suspect*, and a runner runs fewer
//! suspects together: 16 after two losses, and one after three. The losses that narrow the search
//! use no attempt. A suspect that is lost while it runs alone is retried with backoff.
//!
//! `nebula_jobs_isolate` in `migration/runner.sql` has the same numbers.

/// The total weight of the suspects that a runner has in flight.
pub(crate) const SUSPECT_BUDGET: u32 = 16;

/// The weight of a job after this many losses in a row.
pub(crate) fn weight(losses: u32) -> u32 {
    match losses {
        ..2 => 0,
        2 => 1,
        3.. => SUSPECT_BUDGET,
    }
}

/// Whether the last of this many losses in a row uses an attempt.
pub(crate) fn uses_attempt(losses: u32) -> bool {
    !matches!(losses, 2 | 3)
}

/// How often a job with this many losses in a row was lost with no other suspect beside it.
pub(crate) fn isolated_losses(losses: u32) -> u32 {
    losses.saturating_sub(3)
}
