-- The functions that use the columns of format 2.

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
-- `quotas` may have a second entry for each, which older functions ignore: 1 if nodes refuse most of its jobs.
-- A third entry limits how many of its jobs may be retries.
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
    horizon timestamptz;
    tids tid[];
    ids bigint[];
    dues timestamptz[];
    bytes bigint;
    has_losses boolean;
    has_refused boolean;
    overtaking bigint[];
    picked bigint[];
    candidate record;
    weight int;
begin
    for i in 1 .. cardinality(methods) loop
        continue when exists (select from nebula_jobs_paused where method = methods[i]);
        most := quotas[i];
        if cluster_limits[i] is not null then
            continue when not pg_try_advisory_xact_lock(1852138102, hashtext(methods[i]));
            select least(most, cluster_limits[i] - count(*)) into most from nebula_jobs j
            where j.counted and j.method collate "C" = methods[i] and j.lease > now();
            continue when most <= 0;
        end if;
        picked := nebula_jobs_pick(methods[i], priorities[i], most, quotas[2 * cardinality(methods) + i]);
        continue when picked = '{}';
        if picked is null then
            horizon := nebula_jobs_horizon(priorities[i]);
            select array_agg(p.ctid), array_agg(p.id), array_agg(p.due), sum(p.size), bool_or(p.was_lost), bool_or(p.was_refused)
            into tids, ids, dues, bytes, has_losses, has_refused
            from (
                select j.ctid, j.id, j.due, octet_length(j.call) as size, j.token is not null or j.losses > 1 as was_lost,
                    j.refused_since is not null as was_refused
                from nebula_jobs j
                where j.has_turn and not j.held and not j.failed
                    and j.method collate "C" = methods[i] and j.priority = priorities[i] and j.due <= horizon
                order by j.due limit most for update skip locked
            ) p;
            continue when ids is null;
            -- Jobs that no node accepts must not delay the others, nor starve. So in half of the claims, others overtake
            -- the refused jobs. In a quarter, the newest overtake a backlog that is still to be refused (adaptive LIFO).
            overtaking := '{}';
            if seed & 1 = 1 and has_refused and to_regclass('nebula_jobs_unrefused') is not null then
                overtaking := array(
                    select j.id from nebula_jobs j
                    where coalesce(j.has_turn, false) and not j.held and not j.failed
                        and j.refused_since is null and j.token is null
                        and j.method collate "C" = methods[i] and j.priority = priorities[i] and j.due <= horizon
                    order by j.due limit most for update skip locked
                );
            elsif seed & 3 = 2 and quotas[cardinality(methods) + i] = 1 and to_regclass('nebula_jobs_unrefused') is not null then
                overtaking := array(
                    select j.id from nebula_jobs j
                    where coalesce(j.has_turn, false) and not j.held and not j.failed
                        and j.refused_since is null and j.token is null
                        and j.method collate "C" = methods[i] and j.priority = priorities[i] and j.due <= horizon
                    order by j.due desc limit most for update skip locked
                );
            end if;
            if overtaking <> '{}' then
                picked := (overtaking || array(select other from unnest(ids) as other where other <> all(overtaking)))[:most];
            end if;
        end if;
        if picked is not null then
            ids := picked;
            select array_agg(j.ctid), array_agg(j.due order by array_position(ids, j.id)), sum(octet_length(j.call)),
                bool_or(j.token is not null or j.losses > 1)
            into tids, dues, bytes, has_losses from nebula_jobs j where j.id = any(ids);
        end if;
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

-- `nebula_jobs_finish` for runners of format 1. A job may have become a cron job during their attempt.
create or replace function nebula_jobs_end(
    has_keys boolean, done_ids bigint[], done_tokens bigint[],
    ids bigint[], tokens bigint[], outcomes text[], errors text[], pauses_ms bigint[]
) returns int
language plpgsql set search_path from current set enable_seqscan = off set enable_bitmapscan = off
set jit = off set plan_cache_mode = force_generic_plan as $$
declare
    valid int;
begin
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
                least(now() + pauses_ms[i] * interval '1 ms', coalesce(nebula_jobs_next_time(origin, period_ms), next_run)),
                now()
            ),
            failed = pauses_ms[i] is null and name is null,
            attempts = case
                when pauses_ms[i] is null and name is not null then 0
                when outcomes[i] = 'refused' then attempts - 1
                else attempts
            end,
            losses = case when outcomes[i] = 'done' then 0 else losses end,
            failures = case outcomes[i] when 'done' then 0 when 'refused' then failures else failures + 1 end,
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
