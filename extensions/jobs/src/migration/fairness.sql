-- Fair queuing, one job in flight per actor, and debouncing: the functions that use the columns of format 4.
-- The conditions repeat those of the partial indexes exactly, so that each query can use only one index.

-- Like `nebula_jobs_add_unique`, with the columns of format 4. A debounced job replaces the job that has its unique
-- key if that job is waiting, and otherwise takes over the key.
create or replace function nebula_jobs_enqueue(
    methods text[], calls bytea[], timeouts_ms bigint[], priorities smallint[], most_attempts int[],
    keys text[], times_ms bigint[], delays_ms bigint[], unique_keys text[], windows_ms bigint[], wait_ms int,
    fair_keys bigint[], actors bigint[], debounces boolean[]
) returns table (id bigint, transaction_id bigint, is_new boolean)
language plpgsql set search_path from current set enable_seqscan = off set jit = off as $$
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

-- Samples the fairness keys that have due jobs or, given `of_key`, its actors that have due jobs and none in flight.
-- This is a skip scan around the ring of hashes from a random point, whose cost does not depend on the backlog.
create or replace function nebula_jobs_sample(of_method text, level smallint, of_key bigint, wanted int, skipped bigint[])
returns bigint[]
language plpgsql set search_path from current as $$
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

-- Chooses and locks the jobs of a claim, or returns null if the oldest jobs will do. Each fairness key is a flow.
-- Jobs without one form two more: first attempts, and retries, of which `most_retries` may start. The flows with
-- the fewest jobs in flight go first, and ties are random, so no state is kept. `testing/fairness.rs` does the same.
create or replace function nebula_jobs_pick(of_method text, level smallint, most int, most_retries int) returns bigint[]
language plpgsql set search_path from current as $$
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
