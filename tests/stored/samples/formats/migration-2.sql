-- Every statement can be repeated, which repairs a schema that was renamed or partly dropped.
alter table nebula_jobs
    alter method type text collate "C",
    -- Attempts in a row during which a process was lost.
    add if not exists losses int not null default 0,
    -- Unsuccessful attempts since the last success.
    add if not exists failures int not null default 0,
    -- Whether the lease counts against a cluster-wide limit.
    add if not exists counted boolean not null default false,
    -- The token of a cancelled attempt, until its runner confirms the cancellation.
    add if not exists revoked bigint,
    -- The schedule of a recurring job that has no period.
    add if not exists cron text,
    add if not exists time_zone text,
    -- Replaces the next run that the runner computes, if the schedule changed during the attempt.
    add if not exists next_run timestamptz;

create index if not exists nebula_jobs_ready on nebula_jobs (method, priority, due)
where has_turn and not held and not failed;
create index if not exists nebula_jobs_counted on nebula_jobs (method) where counted and lease is not null;
drop index if exists nebula_jobs_due;

create table if not exists nebula_jobs_paused (method text collate "C" primary key);

-- A key is taken until `until`, and for as long as its job is stored.
create table if not exists nebula_jobs_unique (
    method text collate "C",
    key text collate "C",
    job bigint,
    until timestamptz not null,
    primary key (method, key)
) with (autovacuum_vacuum_scale_factor = 0.02);
create index if not exists nebula_jobs_unique_until on nebula_jobs_unique (until);

-- Roles keep working without new grants: they get the privileges that they have on `nebula_jobs`.
grant select on nebula_jobs_paused to public;
do $grants$
declare
    granted record;
begin
    for granted in
        select privilege_type, case when grantee = 0 then 'public' else grantee::regrole::text end as role
        from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        where oid = 'nebula_jobs'::regclass
    loop
        execute format('grant %s on nebula_jobs_paused, nebula_jobs_unique to %s',
            granted.privilege_type, granted.role);
    end loop;
end $grants$;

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

-- The earliest job of each method and priority, unless the method is paused. This is a skip scan, whose cost
-- does not depend on the number of jobs.
create or replace function nebula_jobs_heads() returns table (method text, priority smallint, due timestamptz)
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set enable_sort = off set jit = off set plan_cache_mode = force_generic_plan as $$
begin
    method := '';
    priority := 0;
    loop
        select j.method, j.priority, j.due into method, priority, due from nebula_jobs j
        where j.has_turn and not j.held and not j.failed
            and (j.method, j.priority) > (nebula_jobs_heads.method, nebula_jobs_heads.priority)
        order by j.method, j.priority, j.due limit 1;
        exit when not found;
        if not exists (select from nebula_jobs_paused p where p.method = nebula_jobs_heads.method) then
            return next;
        end if;
    end loop;
end $$;

-- Decides whether a due job that was lost before may start, and returns how much of `spare` it uses, or null.
-- This is the SQL form of `runner/isolation.rs`. It runs in the claim's transaction, because the job may crash
-- the runner before the runner can send another statement.
create or replace function nebula_jobs_isolate(job bigint, spare int, backoff_ms bigint) returns int
language plpgsql set search_path from current as $$
declare
    j record;
    weight int;
begin
    update nebula_jobs set
        token = null, lease = null, refused_since = null, losses = losses + 1, failures = failures + 1,
        attempts = greatest(0, attempts - (losses + 1 in (2, 3))::int),
        due = case when losses + 1 > 3 and attempts < max_attempts
            then now() + least(3600000, backoff_ms * 2 ^ least(losses - 3, 32)) * interval '1 ms' else due end,
        log = array_prepend(nebula_jobs_entry(runner, attempts, 'lost', 'the lease ended without a result'), log[1:19])
    where id = job and token is not null;
    select due, losses, attempts >= max_attempts as is_spent into j from nebula_jobs where id = job;
    weight := case when j.is_spent or j.losses < 2 then 0 when j.losses = 2 then 1 else 16 end;
    if j.due > now() then
        return null;
    elsif weight > spare then
        update nebula_jobs set due = now() + (1 + random()) * interval '1 s' where id = job;
        return null;
    end if;
    return weight;
end $$;

-- Leases due jobs. Each quota is an entry in the first four arrays, and gets at least one job however large.
create or replace function nebula_jobs_claim(
    methods text[], priorities smallint[], quotas int[], cluster_limits int[], quota_bytes bigint, spare int,
    seed bigint, taker text, lease_ms bigint, margin_ms bigint, backoff_ms bigint
) returns table (
    quota int, id bigint, token bigint, call bytea, timeout_ms bigint, attempts int, max_attempts int,
    losses int, failures int, has_key boolean, refused_since timestamptz, was_due timestamptz,
    claimed timestamptz, origin timestamptz, period_ms bigint, cron text, time_zone text
)
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set enable_sort = off set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    most int;
    tids tid[];
    ids bigint[];
    dues timestamptz[];
    bytes bigint;
    has_losses boolean;
    candidate record;
    weight int;
begin
    for i in 1 .. cardinality(methods) loop
        continue when exists (select from nebula_jobs_paused where method = methods[i]);
        most := quotas[i];
        if cluster_limits[i] is not null then
            continue when not pg_try_advisory_xact_lock(1852138102, hashtext(methods[i]));
            select least(most, cluster_limits[i] - count(*)) into most from nebula_jobs j
            where j.counted and j.method = methods[i] and j.lease > now();
            continue when most <= 0;
        end if;
        select array_agg(p.ctid), array_agg(p.id), array_agg(p.due), sum(p.size), bool_or(p.was_lost)
        into tids, ids, dues, bytes, has_losses
        from (
            select j.ctid, j.id, j.due, octet_length(j.call) as size, j.token is not null or j.losses > 1 as was_lost
            from nebula_jobs j
            where j.has_turn and not j.held and not j.failed
                and j.method = methods[i] and j.priority = priorities[i] and j.due <= now()
            order by j.due limit most for update skip locked
        ) p;
        continue when ids is null;
        if has_losses or bytes > quota_bytes then
            tids := '{}';
            bytes := 0;
            for n in 1 .. cardinality(ids) loop
                select octet_length(j.call) as size, j.token is not null or j.losses > 1 as was_lost
                into candidate from nebula_jobs j where j.id = ids[n];
                exit when bytes > 0 and bytes + candidate.size > quota_bytes;
                weight := case when candidate.was_lost then nebula_jobs_isolate(ids[n], spare, backoff_ms) else 0 end;
                continue when weight is null;
                spare := spare - weight;
                bytes := bytes + candidate.size;
                tids := tids || (select j.ctid from nebula_jobs j where j.id = ids[n]);
            end loop;
        end if;
        return query
        update nebula_jobs j set
            attempts = j.attempts + 1,
            token = seed # j.id,
            runner = taker,
            counted = cluster_limits[i] is not null,
            revoked = null,
            next_run = null,
            due = now() + least(lease_ms, j.timeout_ms + margin_ms) * interval '1 ms',
            lease = now() + least(lease_ms, j.timeout_ms + margin_ms) * interval '1 ms'
        where j.ctid = any(tids)
        returning i - 1, j.id, j.token, j.call, j.timeout_ms, j.attempts, j.max_attempts, j.losses, j.failures,
            j.key is not null, j.refused_since, dues[array_position(ids, j.id)], now(),
            j.origin, j.period_ms, j.cron, j.time_zone;
    end loop;
end $$;

-- Deletes the completed jobs and updates the others. Without a backoff, a job has failed permanently, or waits
-- for its next run. Returns how many tokens were still valid.
create or replace function nebula_jobs_finish(
    has_keys boolean, done_ids bigint[], done_tokens bigint[],
    ids bigint[], tokens bigint[], outcomes text[], errors text[], backoffs_ms bigint[], next_runs timestamptz[],
    leases_ms bigint[], new_attempts int[], new_losses int[], new_failures int[], rejections boolean[], holds boolean[]
) returns int
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    valid int;
    lease_end timestamptz;
begin
    -- If a crash of the database loses a result, the job only runs again.
    perform set_config('synchronous_commit', 'off', true);
    if has_keys then
        perform nebula_jobs_lock_turns();
    end if;
    delete from nebula_jobs where id = any(done_ids) and token = any(done_tokens);
    get diagnostics valid = row_count;
    for i in 1 .. cardinality(ids) loop
        lease_end := now() + leases_ms[i] * interval '1 ms';
        update nebula_jobs set
            token = null,
            lease = case when lease_end is not null then least(lease, lease_end) end,
            due = greatest(
                case when lease_end is not null then least(lease, lease_end) end,
                least(
                    now() + backoffs_ms[i] * interval '1 ms',
                    case when outcomes[i] <> 'snoozed' then coalesce(next_run, next_runs[i]) end
                ),
                now()
            ),
            failed = backoffs_ms[i] is null and name is null,
            held = held or holds[i],
            attempts = new_attempts[i],
            losses = new_losses[i],
            failures = new_failures[i],
            refused_since = case when rejections[i] then coalesce(refused_since, now()) end,
            log = array_prepend(
                nebula_jobs_entry(runner, attempts, outcomes[i], errors[i]),
                -- Outcomes that use no attempt do not push the errors out of the log.
                case when outcomes[i] in ('refused', 'snoozed') and outcomes[i] = log[1] ->> 'outcome'
                    then log[2:20] else log[1:19] end
            )
        where id = ids[i] and token = tokens[i];
        if not found then
            update nebula_jobs set
                revoked = null,
                lease = least(lease, coalesce(lease_end, now())),
                due = greatest(least(lease, coalesce(lease_end, now())), coalesce(next_run, next_runs[i]))
            where id = ids[i] and revoked = tokens[i] and token is null;
        end if;
        valid := valid + found::int;
    end loop;
    return valid;
end $$;

-- Runners of format 1 call these two functions. The new bodies use the new index, respect paused methods, and
-- leave cron jobs to the runners that can schedule them.
create or replace function nebula_jobs_take(most int, seed bigint, taker text, margin_ms bigint)
returns table (
    id bigint, token bigint, call bytea, timeout_ms bigint, attempts int, max_attempts int,
    has_key boolean, is_recurring boolean, refused_for float8, late float8, place int
)
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    head record;
    ids bigint[] := '{}';
    dues timestamptz[] := '{}';
begin
    for head in select * from nebula_jobs_heads() h where h.due <= now() order by h.priority, h.due loop
        exit when cardinality(ids) >= most;
        select ids || array_agg(p.id), dues || array_agg(p.due) into ids, dues
        from (
            select j.id, j.due from nebula_jobs j
            where j.has_turn and not j.held and not j.failed
                and j.method = head.method and j.priority = head.priority and j.due <= now()
                and (j.cron is null or j.period_ms is not null)
            order by j.due limit most - cardinality(ids) for update skip locked
        ) p;
    end loop;
    return query
    update nebula_jobs j set
        attempts = j.attempts + 1,
        token = seed # j.id,
        runner = taker,
        counted = false,
        due = now() + (j.timeout_ms + margin_ms) * interval '1 ms',
        lease = now() + (j.timeout_ms + margin_ms) * interval '1 ms',
        refused_since = case when j.token is null then j.refused_since end,
        log = case when j.token is null then j.log else array_prepend(
            nebula_jobs_entry(j.runner, j.attempts, 'lost', 'the lease ended without a result'), j.log[1:19]
        ) end
    where j.id = any(ids)
    returning j.id, j.token, j.call, j.timeout_ms, j.attempts, j.max_attempts,
        j.key is not null, j.name is not null,
        coalesce(extract(epoch from now() - j.refused_since), 0)::float8,
        extract(epoch from now() - dues[array_position(ids, j.id)])::float8,
        array_position(ids, j.id);
end $$;

create or replace function nebula_jobs_next_due() returns float8
language plpgsql set search_path from current set enable_seqscan = off set jit = off as $$
begin
    if exists (select from nebula_jobs where has_turn is null) then
        return 0;
    end if;
    return (select extract(epoch from min(due) - now()) from nebula_jobs_heads());
end $$;
