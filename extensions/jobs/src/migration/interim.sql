-- Stand-ins for the functions of `runner.sql`, so that runners work while a long transaction keeps the migration
-- from adding columns. They do not isolate jobs that crash their process.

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
    ids bigint[];
    dues timestamptz[];
begin
    for i in 1 .. cardinality(methods) loop
        continue when exists (select from nebula_jobs_paused where method = methods[i]);
        most := quotas[i];
        if cluster_limits[i] is not null then
            continue when not pg_try_advisory_xact_lock(1852138102, hashtext(methods[i]));
            select least(most, cluster_limits[i] - count(*)) into most from nebula_jobs j
            where j.method = methods[i] and j.lease > now();
            continue when most <= 0;
        end if;
        horizon := nebula_jobs_horizon(priorities[i]);
        select array_agg(p.id), array_agg(p.due) into ids, dues from (
            select *, sum(size) over (rows unbounded preceding) as bytes from (
                select j.id, j.due, octet_length(j.call) as size from nebula_jobs j
                where j.has_turn and not j.held and not j.failed
                    and j.method = methods[i] and j.priority = priorities[i] and j.due <= horizon
                    -- This call may have waited for the transaction that adds the columns of cron jobs.
                    and (j.name is null or j.period_ms is not null)
                order by j.due limit most for update skip locked
            ) as locked
        ) p where p.bytes <= greatest(quota_bytes, p.size);
        return query
        update nebula_jobs j set
            attempts = j.attempts + 1,
            token = seed # j.id,
            runner = taker,
            due = now() + least(lease_ms, j.timeout_ms + margin_ms) * interval '1 ms',
            lease = now() + least(lease_ms, j.timeout_ms + margin_ms) * interval '1 ms',
            refused_since = case when j.token is null then j.refused_since end,
            log = case when j.token is null then j.log else array_prepend(
                nebula_jobs_entry(j.runner, j.attempts, 'lost', 'the lease ended without a result'), j.log[1:19]
            ) end
        where j.id = any(ids)
        returning i - 1, j.id, j.token, j.call, j.timeout_ms, j.attempts, j.max_attempts, 0, 0,
            j.key is not null, j.refused_since, dues[array_position(ids, j.id)], now(),
            j.origin, j.period_ms, null::text, null::text;
    end loop;
end $$;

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
                    case when outcomes[i] <> 'snoozed' then nebula_jobs_next_time(origin, period_ms) end
                ),
                now()
            ),
            failed = backoffs_ms[i] is null and name is null,
            held = held or holds[i],
            attempts = new_attempts[i],
            refused_since = case when rejections[i] then coalesce(refused_since, now()) end,
            log = array_prepend(
                nebula_jobs_entry(runner, attempts, outcomes[i], errors[i]),
                case when outcomes[i] in ('refused', 'snoozed') and outcomes[i] = log[1] ->> 'outcome'
                    then log[2:20] else log[1:19] end
            )
        where id = ids[i] and token = tokens[i];
        valid := valid + found::int;
    end loop;
    return valid;
end $$;
