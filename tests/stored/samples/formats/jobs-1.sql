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
CREATE FUNCTION public.nebula_jobs_deleted() RETURNS trigger
    LANGUAGE plpgsql
    SET search_path TO '$user', 'public'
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
CREATE FUNCTION public.nebula_jobs_give_turns() RETURNS void
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '1s'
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
CREATE FUNCTION public.nebula_jobs_lock_turns() RETURNS void
    LANGUAGE sql
    AS $$ select pg_advisory_xact_lock(1852138101, 2) $$;
CREATE FUNCTION public.nebula_jobs_next_due() RETURNS double precision
    LANGUAGE plpgsql
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    AS $$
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
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET enable_sort TO 'off'
    SET jit TO 'off'
    SET plan_cache_mode TO 'force_generic_plan'
    AS $$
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
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (1, '2026-12-26 11:05:49.17712+00', '2026-12-26 11:05:49.198517+00', 600000, 1, 1, 2, false, true, true, 'Mail.send', '\xa76773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735825a262746f666661696c6564666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a', NULL, NULL, NULL, 'node-1', NULL, '{"{\"at_ms\": 1798283149199, \"error\": \"failed: hello\", \"runner\": \"node-1\", \"attempt\": 1, \"outcome\": \"failed\"}"}', NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (2, '2026-12-26 11:05:49.235217+00', '2026-12-26 11:05:49.249787+00', 600000, 1, 20, 2, false, false, true, 'Mail.send', '\xa76773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735823a262746f646c6f7374666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a', NULL, 5, '2026-12-26 11:05:49.249787+00', 'gone', NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (3, '2026-12-26 11:05:49.263088+00', '2026-12-26 11:05:49.263088+00', 600000, 0, 20, 2, true, false, true, 'Mail.send', '\xa76773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735823a262746f6468656c64666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (4, '2026-12-26 11:05:49.264947+00', '2126-12-02 11:05:49.264947+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa76773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735824a262746f656c61746572666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (5, '2026-12-26 11:05:49.268807+00', '2026-12-26 11:05:49.268807+00', 600000, 0, 20, 2, false, false, NULL, 'Mail.send', '\xa96773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735824a262746f656669727374666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a6768656164657273a16674656e616e746461636d65626f6e67406e6f64652d31', 'k', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (6, '2026-12-26 11:05:49.269364+00', '2026-12-26 11:05:49.269364+00', 600000, 0, 20, 1, false, false, NULL, 'Mail.send', '\xa76773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735825a262746f667365636f6e64666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a', 'k', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO public.nebula_jobs OVERRIDING SYSTEM VALUE VALUES (7, '2026-12-26 11:05:49.274371+00', '2026-12-26 11:05:49.27366+00', 600000, 0, 20, 2, false, false, true, 'Mail.send', '\xa76773657276696365644d61696c666d6574686f646473656e64697369676e6174757265811b462870a868be73eb6866616c6c69626c65f564617267735828a262746f69726563757272696e67666c6574746572a264746578746568656c6c6f657061676573026a74696d656f75745f6d731a000927c06a657874656e73696f6e730a', NULL, NULL, NULL, NULL, NULL, NULL, 'report', 3153600000000, '2026-12-26 11:05:49.27366+00');
INSERT INTO public.nebula_jobs_format VALUES (1, 1, '544fae4a-61da-4c11-bc35-42f42a3c9846');
SELECT pg_catalog.setval('public.nebula_jobs_id_seq', 7, true);
ALTER TABLE ONLY public.nebula_jobs_format
    ADD CONSTRAINT nebula_jobs_format_pkey PRIMARY KEY (version);
ALTER TABLE ONLY public.nebula_jobs
    ADD CONSTRAINT nebula_jobs_pkey PRIMARY KEY (id);
CREATE INDEX nebula_jobs_due ON public.nebula_jobs USING btree (priority, due) WHERE (has_turn AND (NOT held) AND (NOT failed));
CREATE UNIQUE INDEX nebula_jobs_name ON public.nebula_jobs USING btree (name) WHERE (name IS NOT NULL);
CREATE UNIQUE INDEX nebula_jobs_turn ON public.nebula_jobs USING btree (key) WHERE (has_turn AND (key IS NOT NULL));
CREATE INDEX nebula_jobs_unseen ON public.nebula_jobs USING btree (id) WHERE (has_turn IS NULL);
CREATE INDEX nebula_jobs_waiting ON public.nebula_jobs USING btree (key, id) WHERE (has_turn IS NOT TRUE);
CREATE TRIGGER nebula_jobs_deleted AFTER DELETE ON public.nebula_jobs FOR EACH ROW WHEN (((old.key IS NOT NULL) AND old.has_turn)) EXECUTE FUNCTION public.nebula_jobs_deleted();
