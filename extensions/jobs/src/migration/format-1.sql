create table nebula_jobs (
    id bigint generated always as identity primary key,
    added timestamptz not null default statement_timestamp(),
    -- A job that runs is due again when its lease ends.
    due timestamptz not null,
    timeout_ms bigint not null,
    attempts int not null default 0,
    max_attempts int not null,
    priority smallint not null check (priority between 1 and 3),
    held boolean not null default false,
    failed boolean not null default false,
    -- Whether it is the one job of its key that may run. True without a key, and null until a runner
    -- has looked at the key.
    has_turn boolean,
    method text not null,
    call bytea not null,
    key text collate "C",
    -- Random for each attempt, and null after its end. Only who has it can end the attempt.
    token bigint,
    -- Until then the handler may run.
    lease timestamptz,
    runner text,
    refused_since timestamptz,
    -- The newest entry is the first.
    log jsonb[],
    -- A recurring job is due at `origin` plus each multiple of its period.
    name text,
    period_ms bigint,
    origin timestamptz
) with (autovacuum_vacuum_scale_factor = 0.02);

create index nebula_jobs_due on nebula_jobs (priority, due) where has_turn and not held and not failed;
create index nebula_jobs_waiting on nebula_jobs (key, id) where has_turn is not true;
create index nebula_jobs_unseen on nebula_jobs (id) where has_turn is null;
create unique index nebula_jobs_turn on nebula_jobs (key) where has_turn and key is not null;
create unique index nebula_jobs_name on nebula_jobs (name) where name is not null;

create function nebula_jobs_next_time(origin timestamptz, period_ms bigint) returns timestamptz
language sql stable as $$
    select origin + interval '1 ms' * period_ms
        * greatest(0, floor(extract(epoch from now() - origin)::numeric * 1000 / period_ms) + 1)
$$;

create function nebula_jobs_entry(runner text, attempt int, outcome text, error text) returns jsonb
language sql stable as $$
    select jsonb_build_object('at_ms', (extract(epoch from now()) * 1000)::bigint,
        'runner', runner, 'attempt', attempt, 'outcome', outcome, 'error', error)
$$;

-- Each array has an entry for each job. A function keeps its plan, also behind a connection pooler.
create function nebula_jobs_add(
    methods text[], calls bytea[], timeouts_ms bigint[], priorities smallint[], most_attempts int[],
    keys text[], times_ms bigint[], delays_ms bigint[]
) returns table (id bigint, transaction_id bigint)
language plpgsql set plan_cache_mode = force_generic_plan as $$
begin
    return query
    insert into nebula_jobs as j (method, call, timeout_ms, priority, max_attempts, key, has_turn, due)
    select method, call, timeout_ms, priority, max_attempts, key, case when key is null then true end,
        greatest(to_timestamp(at_ms / 1000.0), statement_timestamp() + after_ms * interval '1 ms')
    from unnest(methods, calls, timeouts_ms, priorities, most_attempts, keys, times_ms, delays_ms)
        with ordinality as job (method, call, timeout_ms, priority, max_attempts, key, at_ms, after_ms, place)
    order by place
    returning j.id, pg_current_xact_id()::text::bigint;
end $$;

-- Who changes turns takes this lock before any row. Transactions that add jobs never take it.
create function nebula_jobs_lock_turns() returns void
language sql as $$ select pg_advisory_xact_lock(1852138101, 2) $$;

-- The statistics of a queue are always out of date, so these functions forbid plans that read all rows.
create function nebula_jobs_pass_turn(of_key text) returns void
language plpgsql set enable_seqscan = off set enable_bitmapscan = off set jit = off as $$
declare
    oldest record;
begin
    perform nebula_jobs_lock_turns();
    if not exists (select from nebula_jobs where key = of_key and has_turn) then
        select id, key into oldest from nebula_jobs
        where has_turn is not true and (key, id) > (of_key, 0) order by key, id limit 1;
        if oldest.key = of_key then
            update nebula_jobs set has_turn = true where id = oldest.id;
        end if;
    end if;
end $$;

create function nebula_jobs_deleted() returns trigger
language plpgsql set search_path from current as $$
begin
    perform nebula_jobs_pass_turn(old.key);
    return null;
end $$;

create trigger nebula_jobs_deleted after delete on nebula_jobs
for each row when (old.key is not null and old.has_turn) execute function nebula_jobs_deleted();

-- Looks at new jobs with keys. It does not wait long for the lock: `nebula_jobs_take` is sent behind it,
-- and would use up attempts if it ran after its runner has given up.
create function nebula_jobs_give_turns() returns void
language plpgsql set enable_seqscan = off set enable_bitmapscan = off set jit = off
set lock_timeout = '1s' as $$
declare
    keys text[];
begin
    if exists (select from nebula_jobs where has_turn is null) then
        perform set_config('synchronous_commit', 'off', true), nebula_jobs_lock_turns();
        with seen as (
            update nebula_jobs set has_turn = false
            where id = any(array(select id from nebula_jobs where has_turn is null order by id limit 1000))
            returning key
        )
        select array_agg(distinct key) into keys from seen;
        perform nebula_jobs_pass_turn(key) from unnest(keys) as key;
    end if;
end $$;

-- Leases at most `most` jobs that are due. `late` is for how many seconds a job has been due, and `place`
-- its position in the order in which the jobs are to begin.
create function nebula_jobs_take(most int, seed bigint, taker text, margin_ms bigint)
returns table (
    id bigint, token bigint, call bytea, timeout_ms bigint, attempts int, max_attempts int,
    has_key boolean, is_recurring boolean, refused_for float8, late float8, place int
)
language plpgsql set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off
set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    tids tid[];
    ids bigint[];
    dues timestamptz[];
begin
    select array_agg(picked.ctid), array_agg(picked.id), array_agg(picked.due) into tids, ids, dues
    from (
        select j.ctid, j.id, j.due from nebula_jobs j
        where j.has_turn and not j.held and not j.failed
            and j.priority = any('{1,2,3}'::smallint[]) and j.due <= now()
        order by j.priority, j.due limit most for update skip locked
    ) picked;
    if ids is null then
        return;
    end if;
    return query
    update nebula_jobs j set
        attempts = j.attempts + 1,
        token = seed # j.id,
        runner = taker,
        due = now() + (j.timeout_ms + margin_ms) * interval '1 ms',
        lease = now() + (j.timeout_ms + margin_ms) * interval '1 ms',
        refused_since = case when j.token is null then j.refused_since end,
        log = case when j.token is null then j.log else array_prepend(
            nebula_jobs_entry(j.runner, j.attempts, 'lost', 'the lease ended without a result'), j.log[1:19]
        ) end
    where j.ctid = any(tids)
    returning j.id, j.token, j.call, j.timeout_ms, j.attempts, j.max_attempts,
        j.key is not null, j.name is not null,
        coalesce(extract(epoch from now() - j.refused_since), 0)::float8,
        extract(epoch from now() - dues[array_position(ids, j.id)])::float8,
        array_position(ids, j.id);
end $$;

-- The seconds until there is something to take, or null.
create function nebula_jobs_next_due() returns float8
language plpgsql set enable_seqscan = off set enable_bitmapscan = off set enable_sort = off set jit = off as $$
begin
    if exists (select from nebula_jobs where has_turn is null) then
        return 0;
    end if;
    return extract(epoch from (
        select min((
            select due from nebula_jobs
            where has_turn and not held and not failed and priority = level order by due limit 1
        )) from unnest('{1,2,3}'::smallint[]) as level
    ) - now());
end $$;

-- Deletes the jobs that are done, and notes the ends of the others. Without a pause, a job has failed for
-- good, or waits for its next time if it recurs. Returns how many tokens were still valid.
create function nebula_jobs_end(
    has_keys boolean, done_ids bigint[], done_tokens bigint[],
    ids bigint[], tokens bigint[], outcomes text[], errors text[], pauses_ms bigint[]
) returns int
language plpgsql set enable_seqscan = off set enable_bitmapscan = off
set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    valid int;
begin
    -- An end that a crash of the database loses only lets the job run again.
    perform set_config('synchronous_commit', 'off', true);
    if has_keys then
        perform nebula_jobs_lock_turns();
    end if;
    delete from nebula_jobs where id = any(done_ids) and token = any(done_tokens);
    get diagnostics valid = row_count;
    for i in 1 .. cardinality(ids) loop
        update nebula_jobs set
            token = null,
            lease = case when outcomes[i] = 'unknown' then lease end,
            due = greatest(
                case when outcomes[i] = 'unknown' then lease end,
                least(now() + pauses_ms[i] * interval '1 ms', nebula_jobs_next_time(origin, period_ms)),
                now()
            ),
            failed = pauses_ms[i] is null and name is null,
            attempts = case
                when pauses_ms[i] is null and name is not null then 0
                when outcomes[i] = 'refused' then attempts - 1
                else attempts
            end,
            refused_since = case
                when outcomes[i] = 'refused' and pauses_ms[i] is not null then coalesce(refused_since, now())
            end,
            log = array_prepend(
                nebula_jobs_entry(runner, attempts, outcomes[i], errors[i]),
                -- Refusals in a row have one entry.
                case when outcomes[i] = 'refused' and refused_since is not null then log[2:20] else log[1:19] end
            )
        where id = ids[i] and token = tokens[i];
        valid := valid + found::int;
    end loop;
    return valid;
end $$;
