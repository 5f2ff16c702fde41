-- The functions that use only the columns of format 1.

-- The migration has set the search path to the table's schema, so no function depends on its caller's path.
alter function nebula_jobs_add set search_path from current;
alter function nebula_jobs_pass_turn set search_path from current;
alter function nebula_jobs_deleted set search_path from current;
alter function nebula_jobs_give_turns set search_path from current;
alter function nebula_jobs_end set search_path from current;

-- Like `nebula_jobs_add`, for a batch with unique keys. Returns a row for each job, in order.
create or replace function nebula_jobs_add_unique(
    methods text[], calls bytea[], timeouts_ms bigint[], priorities smallint[], most_attempts int[],
    keys text[], times_ms bigint[], delays_ms bigint[], unique_keys text[], windows_ms bigint[], wait_ms int
) returns table (id bigint, transaction_id bigint, is_new boolean)
language plpgsql set search_path from current set enable_seqscan = off set jit = off as $$
declare
    added record;
    taken record;
begin
    if wait_ms is not null then
        perform set_config('lock_timeout', wait_ms::text, true);
    end if;
    -- Keys are reserved in sorted order, so that two batches cannot deadlock.
    for added in
        select method, key, statement_timestamp() + max(window_ms) * interval '1 ms' as until
        from unnest(methods, unique_keys, windows_ms) as job (method, key, window_ms)
        where key is not null group by 1, 2 order by 1, 2
    loop
        loop
            insert into nebula_jobs_unique (method, key, until) values (added.method, added.key, added.until)
            on conflict do nothing;
            exit when found;
            select job, until into taken from nebula_jobs_unique where method = added.method and key = added.key;
            continue when not found;
            exit when taken.until > statement_timestamp()
                or exists (select from nebula_jobs j where j.id = taken.job);
            delete from nebula_jobs_unique
            where method = added.method and key = added.key and job is not distinct from taken.job;
        end loop;
    end loop;
    transaction_id := pg_current_xact_id()::text::bigint;
    for added in
        select * from unnest(methods, calls, timeouts_ms, priorities, most_attempts, keys, times_ms, delays_ms, unique_keys)
            as job (method, call, timeout_ms, priority, max_attempts, key, at_ms, after_ms, unique_key)
    loop
        select job into id from nebula_jobs_unique where method = added.method and key = added.unique_key;
        is_new := id is null;
        if is_new then
            insert into nebula_jobs as j (method, call, timeout_ms, priority, max_attempts, key, has_turn, due)
            values (added.method, added.call, added.timeout_ms, added.priority, added.max_attempts, added.key,
                case when added.key is null then true end,
                greatest(to_timestamp(added.at_ms / 1000.0), statement_timestamp() + added.after_ms * interval '1 ms'))
            returning j.id into id;
            update nebula_jobs_unique set job = id where method = added.method and key = added.unique_key;
        end if;
        return next;
    end loop;
end $$;

-- The latest due time that a claim considers. Until the index per method is built, runners see only the oldest
-- due jobs, so that no claim reads a whole backlog.
create or replace function nebula_jobs_horizon(level int) returns timestamptz
language plpgsql set search_path from current as $$
begin
    if to_regclass('nebula_jobs_ready') is not null then
        return now();
    end if;
    return coalesce((
        select due from nebula_jobs
        where has_turn and not held and not failed and priority = level and due <= now()
            and method not in (select p.method from nebula_jobs_paused p)
        order by due offset 10000 limit 1
    ), now());
end $$;

-- The earliest job of each method and priority, unless the method is paused. This is a skip scan, whose cost
-- does not depend on the number of jobs.
create or replace function nebula_jobs_heads() returns table (method text, priority smallint, due timestamptz)
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set enable_sort = off set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    horizon timestamptz;
begin
    if to_regclass('nebula_jobs_ready') is null then
        for level in 1 .. 3 loop
            horizon := nebula_jobs_horizon(level);
            return query
            with ready as not materialized (
                select j.method, j.due from nebula_jobs j
                where j.has_turn and not j.held and not j.failed and j.priority = level
            )
            select seen.method, level::smallint, min(seen.due) from (
                select * from ready r where r.due <= horizon
                union all
                (select * from ready r where r.due > now() order by r.due limit 1)
            ) as seen
            where seen.method not in (select p.method from nebula_jobs_paused p) group by 1;
        end loop;
        return;
    end if;
    method := '';
    priority := 0;
    loop
        select j.method, j.priority, j.due into method, priority, due from nebula_jobs j
        where j.has_turn and not j.held and not j.failed
            and (j.method collate "C", j.priority) > (nebula_jobs_heads.method, nebula_jobs_heads.priority)
        order by j.method collate "C", j.priority, j.due limit 1;
        exit when not found;
        if not exists (select from nebula_jobs_paused p where p.method = nebula_jobs_heads.method) then
            return next;
        end if;
    end loop;
end $$;

-- Runners of format 1 call these two functions. Both skip paused methods, and cron jobs, which have a name but no
-- period: a runner polls without a pause while a job is due that it cannot claim.
create or replace function nebula_jobs_take(most int, seed bigint, taker text, margin_ms bigint)
returns table (
    id bigint, token bigint, call bytea, timeout_ms bigint, attempts int, max_attempts int,
    has_key boolean, is_recurring boolean, refused_for float8, late float8, place int
)
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set enable_sort = off set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    head record;
    horizon timestamptz;
    ids bigint[] := '{}';
    dues timestamptz[] := '{}';
begin
    for head in select * from nebula_jobs_heads() h where h.due <= now() order by h.priority, h.due loop
        exit when cardinality(ids) >= most;
        horizon := nebula_jobs_horizon(head.priority);
        select ids || array_agg(p.id), dues || array_agg(p.due) into ids, dues
        from (
            select j.id, j.due from nebula_jobs j
            where j.has_turn and not j.held and not j.failed
                and j.method collate "C" = head.method and j.priority = head.priority and j.due <= horizon
                and (j.name is null or j.period_ms is not null)
            order by j.due limit most - cardinality(ids) for update skip locked
        ) p;
    end loop;
    return query
    update nebula_jobs j set
        attempts = j.attempts + 1,
        token = seed # j.id,
        runner = taker,
        -- These runners use the timeout as their lease, so with the queue's default of 30 minutes, a crash would
        -- delay the job for as long. Such a job gets 15 s, until that has proved too short or its last attempt.
        (due, lease) = (
            select until, until from (select now() + interval '1 ms' * (margin_ms + case
                when j.timeout_ms = 1800000 and position('has_default_timeout'::bytea in j.call) > 0
                    and j.attempts + 1 < j.max_attempts
                    and not exists (select from unnest(j.log) as entry where entry ->> 'outcome' = 'unknown')
                then 15000 else j.timeout_ms
            end) as until) as chosen
        ),
        refused_since = case when j.token is null then j.refused_since end,
        log = case when j.token is null then j.log else array_prepend(
            nebula_jobs_entry(j.runner, j.attempts, 'lost', 'the lease ended without a result'), j.log[1:19]
        ) end
    where j.id = any(ids)
    returning j.id, j.token, j.call, (extract(epoch from j.lease - now()) * 1000)::bigint - margin_ms,
        j.attempts, j.max_attempts, j.key is not null, j.name is not null,
        coalesce(extract(epoch from now() - j.refused_since), 0)::float8,
        extract(epoch from now() - dues[array_position(ids, j.id)])::float8,
        array_position(ids, j.id);
end $$;

create or replace function nebula_jobs_next_due() returns float8
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set enable_sort = off set jit = off as $$
begin
    if exists (select from nebula_jobs where has_turn is null) then
        return 0;
    end if;
    return (
        select extract(epoch from min(case when h.due > now() then h.due else (
            select j.due from nebula_jobs j
            where j.has_turn and not j.held and not j.failed
                and j.method collate "C" = h.method and j.priority = h.priority
                and j.due <= (select nebula_jobs_horizon(h.priority) + interval '1 min')
                and (j.name is null or j.period_ms is not null)
            order by j.due limit 1
        ) end) - now())
        from nebula_jobs_heads() h
    );
end $$;
