//! What is new in `nebula_jobs`, as `listed.py` found it. Not written by hand.

#![allow(clippy::all, unused_imports, deprecated)]

/// Each path by which something can be had.
mod paths {
    use nebula_jobs::AddJobs as _0;
    use nebula_jobs::CurrentJob as _1;
    use nebula_jobs::migration_sql as _2;
    use nebula_jobs::testing::EnqueuedJob as _3;
    use nebula_jobs::testing::MemoryStore as _4;
    use nebula_jobs::testing::MemoryTransaction as _5;
}

fn is_clone<T: Clone>() {}
fn is_copy<T: Copy>() {}
fn is_debug<T: std::fmt::Debug>() {}
fn is_default<T: Default>() {}
fn is_intofuture<T: IntoFuture>() {}
fn is_send<T: Send>() {}
fn is_sync<T: Sync>() {}
fn is_unpin<T: Unpin>() {}

#[test]
fn nebula_jobs_admin_jobadminclient_struct() {
    let _ = <nebula_jobs::admin::JobAdminClient>::set_paused;
    let _ = <nebula_jobs::admin::JobAdminClient>::paused;
    let _ = <nebula_jobs::admin::JobAdminClient>::problems;
}

#[test]
fn nebula_jobs_admin_change_enum() {
    let _ = |it: nebula_jobs::admin::Change| match it {
        nebula_jobs::admin::Change::Repeat => {}
        nebula_jobs::admin::Change::Hold => {}
        nebula_jobs::admin::Change::Delete => {}
        nebula_jobs::admin::Change::Cancel => {}
        _ => {}
    };
}

#[test]
fn nebula_jobs_admin_jobcount_struct() {
    let _ = |it: nebula_jobs::admin::JobCount| { let _ = &it.failing; };
    let _ = |it: nebula_jobs::admin::JobCount| { let _ = &it.is_paused; };
}

#[test]
fn nebula_jobs_admin_job_struct() {
    let _ = |it: nebula_jobs::admin::Job| { let _ = &it.cron; };
    let _ = |it: nebula_jobs::admin::Job| { let _ = &it.time_zone; };
}

#[test]
fn nebula_jobs_testing_memorystore_struct() {
    is_clone::<nebula_jobs::testing::MemoryStore>();
    is_debug::<nebula_jobs::testing::MemoryStore>();
    is_default::<nebula_jobs::testing::MemoryStore>();
    is_send::<nebula_jobs::testing::MemoryStore>();
    is_sync::<nebula_jobs::testing::MemoryStore>();
    is_unpin::<nebula_jobs::testing::MemoryStore>();
    let _ = <nebula_jobs::testing::MemoryStore>::new;
    let _ = <nebula_jobs::testing::MemoryStore>::starting_at;
    let _ = <nebula_jobs::testing::MemoryStore>::connect;
    let _ = <nebula_jobs::testing::MemoryStore>::now;
    let _ = <nebula_jobs::testing::MemoryStore>::begin;
    let _ = <nebula_jobs::testing::MemoryStore>::enqueued;
    let _ = <nebula_jobs::testing::MemoryStore>::until_idle;
}

#[test]
fn nebula_jobs_testing_enqueuedjob_struct() {
    is_clone::<nebula_jobs::testing::EnqueuedJob>();
    is_debug::<nebula_jobs::testing::EnqueuedJob>();
    is_send::<nebula_jobs::testing::EnqueuedJob>();
    is_sync::<nebula_jobs::testing::EnqueuedJob>();
    is_unpin::<nebula_jobs::testing::EnqueuedJob>();
    let _ = |it: nebula_jobs::testing::EnqueuedJob| { let _ = &it.job; };
    let _ = |it: nebula_jobs::testing::EnqueuedJob| { let _ = &it.call; };
}

#[test]
fn nebula_jobs_testing_memorytransaction_struct() {
    is_debug::<nebula_jobs::testing::MemoryTransaction>();
    is_send::<nebula_jobs::testing::MemoryTransaction>();
    is_sync::<nebula_jobs::testing::MemoryTransaction>();
    is_unpin::<nebula_jobs::testing::MemoryTransaction>();
    let _ = <nebula_jobs::testing::MemoryTransaction>::commit;
}

#[test]
fn nebula_jobs_addjob_struct() {
    let _ = <nebula_jobs::AddJob<'static>>::unique_for;
}

#[test]
fn nebula_jobs_addjobs_struct() {
    is_debug::<nebula_jobs::AddJobs<'static>>();
    is_intofuture::<nebula_jobs::AddJobs<'static>>();
    is_send::<nebula_jobs::AddJobs<'static>>();
    is_sync::<nebula_jobs::AddJobs<'static>>();
    is_unpin::<nebula_jobs::AddJobs<'static>>();
}

#[test]
fn nebula_jobs_jobsbuilder_struct() {
    let _ = <nebula_jobs::JobsBuilder>::default_timeout;
    let _ = <nebula_jobs::JobsBuilder>::lease;
}

#[test]
fn nebula_jobs_jobs_struct() {
    let _ = <nebula_jobs::Jobs>::remove_recurring;
    let _ = <nebula_jobs::Jobs>::pause;
    let _ = <nebula_jobs::Jobs>::resume;
    let _ = <nebula_jobs::Jobs>::paused;
}

#[test]
fn nebula_jobs_currentjob_struct() {
    is_clone::<nebula_jobs::CurrentJob<'static>>();
    is_copy::<nebula_jobs::CurrentJob<'static>>();
    is_debug::<nebula_jobs::CurrentJob<'static>>();
    is_send::<nebula_jobs::CurrentJob<'static>>();
    is_sync::<nebula_jobs::CurrentJob<'static>>();
    is_unpin::<nebula_jobs::CurrentJob<'static>>();
    let _ = <nebula_jobs::CurrentJob<'static>>::from_context;
    let _ = <nebula_jobs::CurrentJob<'static>>::id;
    let _ = <nebula_jobs::CurrentJob<'static>>::attempt;
    let _ = <nebula_jobs::CurrentJob<'static>>::max_attempts;
    let _ = <nebula_jobs::CurrentJob<'static>>::discard;
    let _ = <nebula_jobs::CurrentJob<'static>>::snooze;
}
