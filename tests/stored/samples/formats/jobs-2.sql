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
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    SET search_path TO 'public', 'pg_temp'
    AS $$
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
    SET jit TO 'off'
    AS $$
begin
    if exists (select from nebula_jobs where has_turn is null) then
        return 0;
    end if;
    return (select extract(epoch from min(due) - now()) from nebula_jobs_heads());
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
CREATE FUNCTION public.nebula_jobs_take(most integer, seed bigint, taker text, margin_ms bigint) RETURNS TABLE(id bigint, token bigint, call bytea, timeout_ms bigint, attempts integer, max_attempts integer, has_key boolean, is_recurring boolean, refused_for double precision, late double precision, place integer)
    LANGUAGE plpgsql
    SET search_path TO 'public', 'pg_temp'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
    method text NOT NULL COLLATE pg_catalog."C",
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
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (1, '2026-12-28 07:54:48.443339+00', '2026-12-28 07:54:48.480263+00', 600000, 1, 1, 2, false, true, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735825a262746f666661696c6564666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, 'node-1', NULL, '{"{\"at_ms\": 1798444488480, \"error\": \"failed: hello\", \"runner\": \"node-1\", \"attempt\": 1, \"outcome\": \"failed\"}"}', NULL, NULL, NULL, 0, 3, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (2, '2026-12-28 07:54:48.509959+00', '2026-12-28 07:54:48.525487+00', 600000, 1, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735823a262746f646c6f7374666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, 5, '2026-12-28 07:54:48.525487+00', 'gone', NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (3, '2026-12-28 07:54:48.534734+00', '2026-12-28 07:54:48.534734+00', 600000, 0, 20, 2, true, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735823a262746f6468656c64666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (4, '2026-12-28 07:54:48.545453+00', '2126-12-04 07:54:48.545453+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735824a262746f656c61746572666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (5, '2026-12-28 07:54:48.546845+00', '2026-12-28 07:54:48.546845+00', 600000, 0, 20, 2, false, false, NULL, 'Mail.send', '\xaa6773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735824a262746f656669727374666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a6768656164657273a16674656e616e746461636d65626f6e67406e6f64652d3170696e6865726974735f74696d656f7574f5', 'k', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (6, '2026-12-28 07:54:48.5478+00', '2026-12-28 07:54:48.5478+00', 600000, 0, 20, 1, false, false, NULL, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735825a262746f667365636f6e64666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', 'k', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (7, '2026-12-28 07:54:48.550149+00', '2026-12-28 07:54:48.548704+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735828a262746f69726563757272696e67666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, 'report', 3153600000000, '2026-12-28 07:54:48.548704+00', 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (8, '2026-12-28 07:54:48.567831+00', '2172-02-29 07:00:00+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa86773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735823a262746f6463726f6e666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, 'leap', NULL, '2169-11-13 00:00:00+00', 0, 0, false, NULL, '0 8 29 2 *', 'Europe/Berlin', NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (9, '2026-12-28 07:54:48.569731+00', '2026-12-28 07:54:48.569731+00', 1800000, 0, 20, 2, false, false, true, 'Mail.weigh', '\xa96773657276696365644d61696c666d6574686f64657765696768697369676e6174757265811bc803a8625d822bf96866616c6c69626c65f4646172677349a1666f756e636573016a74696d656f75745f6d731a001b77406a657874656e73696f6e730a70696e6865726974735f74696d656f7574f5736861735f64656661756c745f74696d656f7574f5', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0, 0, false, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs_format VALUES (1, 1, '778fe39e-24bd-4b86-82e8-992b101d7cc4');
INSERT INTO public.nebula_jobs_format VALUES (2, 1, '2347b7fd-e1dc-41c3-b62e-980131b5ad29');
INSERT INTO public.nebula_jobs_paused VALUES ('Mail.weigh');
INSERT INTO public.nebula_jobs_unique VALUES ('Mail.weigh', 'parcel', 9, '2026-12-28 08:04:48.569731+00');
SELECT pg_catalog.setval('public.nebula_jobs_id_seq', 9, true);
ALTER TABLE ONLY public.nebula_jobs_format
    ADD CONSTRAINT nebula_jobs_format_pkey PRIMARY KEY (version);
ALTER TABLE ONLY public.nebula_jobs_paused
    ADD CONSTRAINT nebula_jobs_paused_pkey PRIMARY KEY (method);
ALTER TABLE ONLY public.nebula_jobs
    ADD CONSTRAINT nebula_jobs_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.nebula_jobs_unique
    ADD CONSTRAINT nebula_jobs_unique_pkey PRIMARY KEY (method, key);
CREATE INDEX nebula_jobs_counted ON public.nebula_jobs USING btree (method) WHERE (counted AND (lease IS NOT NULL));
CREATE UNIQUE INDEX nebula_jobs_name ON public.nebula_jobs USING btree (name) WHERE (name IS NOT NULL);
CREATE INDEX nebula_jobs_ready ON public.nebula_jobs USING btree (method, priority, due) WHERE (has_turn AND (NOT held) AND (NOT failed));
CREATE UNIQUE INDEX nebula_jobs_turn ON public.nebula_jobs USING btree (key) WHERE (has_turn AND (key IS NOT NULL));
CREATE INDEX nebula_jobs_unique_until ON public.nebula_jobs_unique USING btree (until);
CREATE INDEX nebula_jobs_unseen ON public.nebula_jobs USING btree (id) WHERE (has_turn IS NULL);
CREATE INDEX nebula_jobs_waiting ON public.nebula_jobs USING btree (key, id) WHERE (has_turn IS NOT TRUE);
CREATE TRIGGER nebula_jobs_deleted AFTER DELETE ON public.nebula_jobs FOR EACH ROW WHEN (((old.key IS NOT NULL) AND old.has_turn)) EXECUTE FUNCTION public.nebula_jobs_deleted();
GRANT SELECT ON TABLE public.nebula_jobs_paused TO PUBLIC;
