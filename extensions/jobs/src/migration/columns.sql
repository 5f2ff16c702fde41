-- Constant defaults do not rewrite the table.
alter table nebula_jobs
    -- Attempts in a row during which a process was lost.
    add if not exists losses int not null default 0,
    -- Unsuccessful attempts since the last success.
    add if not exists failures int not null default 0,
    -- Whether the lease counts against a cluster-wide limit. Those of the stand-in functions must.
    add if not exists counted boolean not null default true,
    -- The token of a cancelled attempt, until its runner confirms the cancellation.
    add if not exists revoked bigint,
    -- The schedule of a recurring job that has no period.
    add if not exists cron text,
    add if not exists time_zone text,
    -- Replaces the next run that the runner computes, if the schedule changed during the attempt.
    add if not exists next_run timestamptz,
    -- The hashes of the fairness key and of the actor, which is 0 without one. Both are null if the job has neither.
    add if not exists fair_key bigint,
    add if not exists actor bigint,
    -- Equals `due` once such a job is known to be due.
    add if not exists seen_due timestamptz;
alter table nebula_jobs alter counted set default false;

do $$
-- A trigger that copies whole rows, as into an archive, would now fail for every job. This trial is rolled back.
begin
    insert into nebula_jobs (id, due, timeout_ms, max_attempts, priority, method, call) overriding system value
    values (-1, now(), 1, 1, 2, 'nebula.migration', '');
    update nebula_jobs set attempts = 1, failed = true where id = -1;
    delete from nebula_jobs where id = -1;
    raise 'roll back';
exception
    when syntax_error or datatype_mismatch or cannot_coerce or ambiguous_column then
        raise 'a trigger on nebula_jobs would fail with the new columns (%); make it name its columns', sqlerrm;
    when lock_not_available then
        raise;
    when others then
        -- A trigger may also reject the invented job.
        null;
end $$;
