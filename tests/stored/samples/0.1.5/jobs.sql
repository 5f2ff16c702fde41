SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE FUNCTION public.nebula_jobs_add(methods text[], calls bytea[], timeouts_ms bigint[], priorities smallint[], most_attempts integer[], keys text[], times_ms bigint[], delays_ms bigint[]) RETURNS TABLE(id bigint, transaction_id bigint)
    LANGUAGE plpgsql
    SET plan_cache_mode TO 'force_generic_plan'
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_add_unique(methods text[], calls bytea[], timeouts_ms bigint[], priorities smallint[], most_attempts integer[], keys text[], times_ms bigint[], delays_ms bigint[], unique_keys text[], windows_ms bigint[], wait_ms integer) RETURNS TABLE(id bigint, transaction_id bigint, is_new boolean)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_claim(methods text[], priorities smallint[], quotas integer[], cluster_limits integer[], quota_bytes bigint, spare integer, seed bigint, taker text, lease_ms bigint, margin_ms bigint, backoff_ms bigint) RETURNS TABLE(quota integer, id bigint, token bigint, call bytea, timeout_ms bigint, attempts integer, max_attempts integer, losses integer, failures integer, has_key boolean, refused_since timestamp with time zone, was_due timestamp with time zone, claimed timestamp with time zone, origin timestamp with time zone, period_ms bigint, cron text, time_zone text)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_deleted() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
begin
    perform nebula_jobs_pass_turn(old.key);
    return null;
end $$;
CREATE FUNCTION public.nebula_jobs_end(has_keys boolean, done_ids bigint[], done_tokens bigint[], ids bigint[], tokens bigint[], outcomes text[], errors text[], pauses_ms bigint[]) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_enqueue(methods text[], calls bytea[], timeouts_ms bigint[], priorities smallint[], most_attempts integer[], keys text[], times_ms bigint[], delays_ms bigint[], unique_keys text[], windows_ms bigint[], wait_ms integer, fair_keys bigint[], actors bigint[], debounces boolean[]) RETURNS TABLE(id bigint, transaction_id bigint, is_new boolean)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET jit TO 'off'
    AS $$
declare
    added record;
begin
    if array_remove(unique_keys, null) = '{}' then
        return query
        with inserted as (
            insert into nebula_jobs as j
                (method, call, timeout_ms, priority, max_attempts, key, has_turn, due, fair_key, actor, seen_due)
            select method, call, timeout_ms, priority, max_attempts, key, case when key is null then true end, due,
                fair_key, actor, case when fair_key is not null then statement_timestamp() end
            from unnest(methods, calls, timeouts_ms, priorities, most_attempts, keys, times_ms, delays_ms, fair_keys, actors)
                with ordinality as job (method, call, timeout_ms, priority, max_attempts, key, at_ms, after_ms, fair_key, actor, place),
                greatest(to_timestamp(at_ms / 1000.0), statement_timestamp() + after_ms * interval '1 ms') as due
            order by place
            returning j.id
        )
        select i.id, pg_current_xact_id()::text::bigint, true from inserted i order by 1;
        return;
    end if;
    if wait_ms is not null then
        perform set_config('lock_timeout', wait_ms::text, true);
    end if;
    for added in
        select * from rows from (
            nebula_jobs_add_unique(methods, calls, timeouts_ms, priorities, most_attempts, keys, times_ms, delays_ms,
                unique_keys, windows_ms, wait_ms),
            unnest(methods), unnest(calls), unnest(timeouts_ms), unnest(priorities), unnest(most_attempts), unnest(times_ms),
            unnest(delays_ms), unnest(unique_keys), unnest(fair_keys), unnest(actors), unnest(debounces)
        ) as job (id, transaction_id, is_new, method, call, timeout_ms, priority, max_attempts, at_ms,
            after_ms, unique_key, fair_key, actor, is_debounced)
    loop
        id := added.id;
        transaction_id := added.transaction_id;
        is_new := added.is_new;
        while added.is_debounced and not is_new loop
            update nebula_jobs j set
                call = added.call, timeout_ms = added.timeout_ms, priority = added.priority,
                max_attempts = added.max_attempts, fair_key = added.fair_key, actor = added.actor,
                attempts = 0, refused_since = null,
                due = greatest(
                    to_timestamp(added.at_ms / 1000.0), statement_timestamp() + added.after_ms * interval '1 ms', j.lease
                )
            where j.id = nebula_jobs_enqueue.id and j.token is null and not j.held and not j.failed;
            exit when found;
            delete from nebula_jobs_unique where method = added.method and key = added.unique_key and job = id;
            select a.id, a.is_new into id, is_new from nebula_jobs_add_unique(
                array[added.method], array[added.call], array[added.timeout_ms], array[added.priority],
                array[added.max_attempts], '{null}', array[added.at_ms], array[added.after_ms], array[added.unique_key],
                '{0}', wait_ms
            ) a;
        end loop;
        if is_new and added.fair_key is not null then
            update nebula_jobs j set fair_key = added.fair_key, actor = added.actor, seen_due = statement_timestamp()
            where j.id = nebula_jobs_enqueue.id;
        end if;
        return next;
    end loop;
end $$;
CREATE FUNCTION public.nebula_jobs_entry(runner text, attempt integer, outcome text, error text) RETURNS jsonb
    LANGUAGE sql STABLE
    AS $$
    select jsonb_build_object('at_ms', (extract(epoch from now()) * 1000)::bigint,
        'runner', runner, 'attempt', attempt, 'outcome', outcome, 'error', error)
$$;
CREATE FUNCTION public.nebula_jobs_finish(has_keys boolean, done_ids bigint[], done_tokens bigint[], ids bigint[], tokens bigint[], outcomes text[], errors text[], backoffs_ms bigint[], next_runs timestamp with time zone[], leases_ms bigint[], new_attempts integer[], new_losses integer[], new_failures integer[], rejections boolean[], holds boolean[]) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_give_turns() RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '1s'
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_heads() RETURNS TABLE(method text, priority smallint, due timestamp with time zone)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_horizon(level integer) RETURNS timestamp with time zone
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_isolate(job bigint, spare integer, backoff_ms bigint) RETURNS integer
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_lock_turns() RETURNS void
    LANGUAGE sql
    AS $$ select pg_advisory_xact_lock(1852138101, 2) $$;
CREATE FUNCTION public.nebula_jobs_next_due() RETURNS double precision
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_next_time(origin timestamp with time zone, period_ms bigint) RETURNS timestamp with time zone
    LANGUAGE sql STABLE
    AS $$
    select origin + interval '1 ms' * period_ms
        * greatest(0, floor(extract(epoch from now() - origin)::numeric * 1000 / period_ms) + 1)
$$;
CREATE FUNCTION public.nebula_jobs_pass_turn(of_key text) RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
CREATE FUNCTION public.nebula_jobs_pick(of_method text, level smallint, most integer, most_retries integer) RETURNS bigint[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
declare
    first_attempts constant bigint := -1;
    retries constant bigint := -2;
    -- A sample is larger than needed, because the gaps between hashes would otherwise favour some of them.
    extra constant int := 16;
    sampled bigint[];
    flows bigint[];
    unfinished bigint[];
    share int;
    taken bigint[];
    picked bigint[] := '{}';
    actors bigint[] := '{}';
    candidate bigint;
begin
    if num_nulls(to_regclass('nebula_jobs_fair'), to_regclass('nebula_jobs_leased'), to_regclass('nebula_jobs_plain'),
        to_regclass('nebula_jobs_upcoming')) > 0
    then
        return null;
    end if;
    -- Only due jobs enter `nebula_jobs_fair`, so that no claim reads the timers of idle actors.
    taken := array(
        select id from nebula_jobs
        where coalesce(has_turn and not held and not failed, false) and fair_key is not null and seen_due is distinct from due
            and method collate "C" = of_method and priority = level and due <= now()
        order by due limit 5000 for update skip locked
    );
    if taken <> '{}' then
        update nebula_jobs set seen_due = due where id = any(taken);
    end if;
    sampled := nebula_jobs_sample(of_method, level, null, most + extra, '{}');
    flows := sampled || array[first_attempts, retries];
    if sampled = '{}' and most_retries is null then
        return null;
    end if;
    while flows <> '{}' loop
        flows := array(
            select flow from unnest(flows) as flow left join (
                select fair_key as flow, count(*) as in_flight from nebula_jobs
                where cardinality(sampled) > 1 and fair_key is not null and lease > now() and method = of_method group by 1
            ) as loads using (flow)
            order by coalesce(in_flight, 0), random()
        );
        unfinished := '{}';
        for n in 1 .. cardinality(flows) loop
            share := ceil((most - cardinality(picked))::float8 / (cardinality(flows) - n + 1));
            if flows[n] in (first_attempts, retries) then
                taken := array(
                    select id from nebula_jobs
                    where coalesce(has_turn and not held and not failed, false) and fair_key is null
                        and method collate "C" = of_method and priority = level
                        and least(attempts, 1) = (flows[n] = retries)::int and due <= now() and id <> all(picked)
                    order by due limit least(share, case when flows[n] = retries then most_retries end) for update skip locked
                );
                if flows[n] = retries then
                    most_retries := most_retries - cardinality(taken);
                end if;
            else
                taken := array(
                    select id from nebula_jobs
                    where coalesce(has_turn and not held and not failed, false) and seen_due = due
                        and method collate "C" = of_method and priority = level and fair_key = flows[n] and actor = 0
                        and id <> all(picked)
                    order by due limit share for update skip locked
                );
                for candidate in
                    select * from unnest(nebula_jobs_sample(of_method, level, flows[n], share + extra, actors)) order by random()
                loop
                    exit when cardinality(taken) = share;
                    actors := actors || candidate;
                    -- Striped locks cannot exhaust the lock table. The next statement sees the claim of the last holder.
                    continue when not pg_try_advisory_xact_lock(1852138103, (candidate % 1024)::int);
                    taken := taken || array(
                        select id from nebula_jobs
                        where coalesce(has_turn and not held and not failed, false) and seen_due = due
                            and method collate "C" = of_method and priority = level and fair_key = flows[n] and actor = candidate
                            and not exists (select from nebula_jobs where fair_key is not null and lease > now() and actor = candidate)
                        order by due, id limit 1 for update skip locked
                    );
                end loop;
            end if;
            picked := picked || taken;
            if cardinality(picked) = most then
                return picked;
            elsif cardinality(taken) = share then
                unfinished := unfinished || flows[n];
            end if;
        end loop;
        flows := unfinished;
        if flows = '{}' and cardinality(sampled) >= most + extra then
            flows := nebula_jobs_sample(of_method, level, null, cardinality(sampled), sampled);
            sampled := sampled || flows;
        end if;
    end loop;
    return picked;
end $$;
CREATE FUNCTION public.nebula_jobs_sample(of_method text, level smallint, of_key bigint, wanted integer, skipped bigint[]) RETURNS bigint[]
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    AS $$
declare
    start constant bigint := random() * 2 ^ 62;
    hash bigint := start;
    has_wrapped boolean := false;
    sample bigint[] := '{}';
begin
    while cardinality(sample) < wanted loop
        if of_key is null then
            select fair_key into hash from nebula_jobs
            where coalesce(has_turn and not held and not failed, false) and seen_due = due
                and method collate "C" = of_method and priority = level and fair_key > hash
            order by fair_key limit 1;
        else
            select actor into hash from nebula_jobs
            where coalesce(has_turn and not held and not failed, false) and seen_due = due
                and method collate "C" = of_method and priority = level and fair_key = of_key and actor > hash
            order by actor limit 1;
        end if;
        exit when has_wrapped and (hash is null or hash > start);
        if hash is null then
            has_wrapped := true;
            hash := 0;
        elsif hash <> all(skipped) and (of_key is null or not exists (
            select from nebula_jobs where fair_key is not null and lease > now() and actor = hash
        )) then
            sample := sample || hash;
        end if;
    end loop;
    return sample;
end $$;
CREATE FUNCTION public.nebula_jobs_take(most integer, seed bigint, taker text, margin_ms bigint) RETURNS TABLE(id bigint, token bigint, call bytea, timeout_ms bigint, attempts integer, max_attempts integer, has_key boolean, is_recurring boolean, refused_for double precision, late double precision, place integer)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE public.nebula_jobs (
    id bigint NOT NULL,
    added timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    due timestamp with time zone NOT NULL,
    timeout_ms bigint NOT NULL,
    attempts integer DEFAULT 0 NOT NULL,
    max_attempts integer NOT NULL,
    priority smallint NOT NULL,
    held boolean DEFAULT false NOT NULL,
    failed boolean DEFAULT false NOT NULL,
    has_turn boolean,
    method text NOT NULL,
    call bytea NOT NULL,
    key text COLLATE pg_catalog."C",
    token bigint,
    lease timestamp with time zone,
    runner text,
    refused_since timestamp with time zone,
    log jsonb[],
    name text,
    period_ms bigint,
    origin timestamp with time zone,
    losses integer DEFAULT 0 NOT NULL,
    failures integer DEFAULT 0 NOT NULL,
    counted boolean DEFAULT false NOT NULL,
    revoked bigint,
    cron text,
    time_zone text,
    next_run timestamp with time zone,
    fair_key bigint,
    actor bigint,
    seen_due timestamp with time zone,
    CONSTRAINT nebula_jobs_priority_check CHECK (((priority >= 1) AND (priority <= 3)))
)
WITH (autovacuum_vacuum_scale_factor='0.02');
CREATE TABLE public.nebula_jobs_format (
    version integer NOT NULL,
    needs integer NOT NULL,
    identity uuid DEFAULT gen_random_uuid() NOT NULL
);
ALTER TABLE public.nebula_jobs ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME public.nebula_jobs_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE public.nebula_jobs_paused (
    method text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE public.nebula_jobs_unique (
    method text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    job bigint,
    until timestamp with time zone NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.02');
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (1, '2027-01-09 06:59:53.185763+00', '2027-01-09 07:51:40.744865+00', 600000, 1, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735845a262746f6772657472696564666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, 'web', NULL, '{"{\"at_ms\": 1799477993241, \"error\": \"the office is closed\", \"runner\": \"web\", \"attempt\": 1, \"outcome\": \"failed\"}"}', NULL, NULL, NULL, 0, 1, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (2, '2027-01-09 06:59:53.252193+00', '2027-01-09 06:59:53.252193+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xaa6773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735841a262746f63616461666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a6768656164657273a16674656e616e746461636d65626f6e6526706f737470696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL, 3237603203751698127, 0, '2027-01-09 06:59:53.252193+00');
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (3, '2027-01-09 06:59:53.254036+00', '2169-11-13 00:00:00+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735845a262746f6764656c61796564666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (4, '2027-01-09 06:59:53.254977+00', '2027-01-09 06:59:53.254977+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735844a262746f66756e69717565666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (5, '2027-01-09 06:59:53.256744+00', '2027-01-09 06:59:53.256744+00', 600000, 0, 20, 3, false, false, NULL, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735843a262746f656669727374666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', 'order-8', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (6, '2027-01-09 06:59:53.257507+00', '2027-01-09 06:59:53.257507+00', 600000, 0, 20, 1, false, false, NULL, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735844a262746f667365636f6e64666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', 'order-8', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (7, '2027-01-09 06:59:53.259447+00', '2027-01-09 06:59:53.258593+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735844a262746f667265706f7274666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, 'report', 3153600000000, '2027-01-09 06:59:53.258593+00', 0, 0, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (8, '2027-01-09 06:59:53.266275+00', '2028-02-28 23:00:00+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735842a262746f6463726f6e666c6574746572a36474657874674772c3bcc39f6564706f7374a167496e7375726564a16563656e74731b0000010000000000646e6f7465f66a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, 'leap day', NULL, '2027-01-09 06:59:53.260658+00', 0, 0, false, NULL, '0 8 29 2 *', 'Asia/Tokyo', NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (9, '2027-01-09 06:59:53.267246+00', '2027-01-09 06:59:53.267246+00', 15000, 0, 20, 2, false, false, true, 'Cart.remind', '\xa967736572766963656443617274666d6574686f646672656d696e64697369676e6174757265811bc7203d3b821d4a9c6866616c6c69626c65f4646172677341a06a74696d656f75745f6d73193a986a657874656e73696f6e730a6768656164657273a16a6e6562756c612d6b65796361646170696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL, 4480770134463558531, 3951977322777123120, '2027-01-09 06:59:53.267246+00');
INSERT INTO public.nebula_jobs_format VALUES (1, 1, 'a63a7117-c9a2-4794-8b6e-3ddf21a5a063');
INSERT INTO public.nebula_jobs_format VALUES (2, 1, 'a0b4a981-3aa7-40c4-bcc1-97d8bd1bef23');
INSERT INTO public.nebula_jobs_format VALUES (3, 1, '72654bfa-0ac4-45ea-b57b-90aba08659a6');
INSERT INTO public.nebula_jobs_format VALUES (4, 1, '320a3052-8910-454a-9344-739fdeaf1f09');
INSERT INTO public.nebula_jobs_unique VALUES ('Mail.send', 'invoice-7', 4, '2027-01-09 07:09:53.254977+00');
SELECT pg_catalog.setval('public.nebula_jobs_id_seq', 9, true);
ALTER TABLE ONLY public.nebula_jobs_format
    ADD CONSTRAINT nebula_jobs_format_pkey PRIMARY KEY (version);
ALTER TABLE ONLY public.nebula_jobs_paused
    ADD CONSTRAINT nebula_jobs_paused_pkey PRIMARY KEY (method);
ALTER TABLE ONLY public.nebula_jobs
    ADD CONSTRAINT nebula_jobs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.nebula_jobs_unique
    ADD CONSTRAINT nebula_jobs_unique_pkey PRIMARY KEY (method, key);
CREATE INDEX nebula_jobs_counted ON public.nebula_jobs USING btree (method COLLATE "C") WHERE (counted AND (lease IS NOT NULL));
CREATE INDEX nebula_jobs_fair ON public.nebula_jobs USING btree (method COLLATE "C", priority, fair_key, actor, due, id) WHERE (COALESCE((has_turn AND (NOT held) AND (NOT failed)), false) AND (seen_due = due));
CREATE INDEX nebula_jobs_leased ON public.nebula_jobs USING btree (actor) WHERE ((fair_key IS NOT NULL) AND (lease IS NOT NULL));
CREATE UNIQUE INDEX nebula_jobs_name ON public.nebula_jobs USING btree (name) WHERE (name IS NOT NULL);
CREATE INDEX nebula_jobs_plain ON public.nebula_jobs USING btree (method COLLATE "C", priority, LEAST(attempts, 1), due) WHERE (COALESCE((has_turn AND (NOT held) AND (NOT failed)), false) AND (fair_key IS NULL));
CREATE INDEX nebula_jobs_ready ON public.nebula_jobs USING btree (method COLLATE "C", priority, due) WHERE (has_turn AND (NOT held) AND (NOT failed));
CREATE UNIQUE INDEX nebula_jobs_turn ON public.nebula_jobs USING btree (key) WHERE (has_turn AND (key IS NOT NULL));
CREATE INDEX nebula_jobs_unique_until ON public.nebula_jobs_unique USING btree (until);
CREATE INDEX nebula_jobs_unrefused ON public.nebula_jobs USING btree (method COLLATE "C", priority, due) WHERE (COALESCE(has_turn, false) AND (NOT held) AND (NOT failed) AND (refused_since IS NULL) AND (token IS NULL));
CREATE INDEX nebula_jobs_unseen ON public.nebula_jobs USING btree (id) WHERE (has_turn IS NULL);
CREATE INDEX nebula_jobs_upcoming ON public.nebula_jobs USING btree (method COLLATE "C", priority, due) WHERE (COALESCE((has_turn AND (NOT held) AND (NOT failed)), false) AND (fair_key IS NOT NULL) AND (seen_due IS DISTINCT FROM due));
CREATE INDEX nebula_jobs_waiting ON public.nebula_jobs USING btree (key, id) WHERE (has_turn IS NOT TRUE);
CREATE TRIGGER nebula_jobs_deleted AFTER DELETE ON public.nebula_jobs FOR EACH ROW WHEN (((old.key IS NOT NULL) AND old.has_turn)) EXECUTE FUNCTION public.nebula_jobs_deleted();
GRANT SELECT ON TABLE public.nebula_jobs_paused TO PUBLIC;
