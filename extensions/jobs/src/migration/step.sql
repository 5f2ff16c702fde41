do $migration$
declare
    mode constant text := '{mode}';
    target text := quote_ident(current_schema());
    caller_path text := current_setting('search_path');
    caller_lock_timeout text := current_setting('lock_timeout');
    began timestamptz := clock_timestamp();
    new_tables text[];
    old_functions oid[];
    holders text[];
    blocker text;
    command text;
    path text;
    is_locked boolean := false;
    is_inherited boolean;
    is_current boolean;
begin
    if target is null then
        raise 'the search_path has no schema that exists and that this role may use';
    end if;

    <<locking>>
    loop
        if mode <> 'try' then
            perform pg_advisory_xact_lock(1852138101, 1);
        elsif not pg_try_advisory_xact_lock(1852138101, 1) then
            return;
        end if;
        -- Longer than the default `deadlock_timeout`, after which autovacuum gives way.
        perform set_config('search_path', target || ', pg_temp', true), set_config('lock_timeout', '2s', true);
        -- `to_regclass` would answer from a cache that the wait for an advisory lock does not refresh.
        if not exists (select from pg_class where relnamespace = to_regnamespace(target) and relname = 'nebula_jobs_format') then
            create table nebula_jobs_format (
                version int primary key,
                needs int not null,
                identity uuid not null default gen_random_uuid()
            );
        end if;
        exit when mode = 'prepare' or to_regclass(target || '.nebula_jobs') is null
            or exists (select from nebula_jobs_format where version > {format})
            or {has_fair_columns} and (mode <> 'atomic' or {index_step} is null);
        begin
            -- This lock blocks no reader or writer.
            lock table nebula_jobs in share update exclusive mode;
            perform set_config('lock_timeout', '250ms', true);
            holders := array(select virtualtransaction from {table_locks});
            for attempt in 1 .. 25 loop
                begin
                    lock table nebula_jobs nowait;
                    is_locked := true;
                    exit locking;
                exception when lock_not_available then
                    perform pg_sleep(0.01);
                end;
            end loop;
            -- All statements queue behind a waiting lock, so it waits only if all transactions are short.
            if holders && array(select virtualtransaction from {table_locks}) then
                raise lock_not_available;
            end if;
            lock table nebula_jobs;
            is_locked := true;
            exit;
        exception when lock_not_available then
            blocker := 'waiting for ' || coalesce({blocker}, 'a lock on nebula_jobs');
        end;
        if mode = 'try' then
            return;
        elsif mode = 'wait' then
            raise notice '%', blocker;
            commit;
            perform pg_sleep(1);
        elsif clock_timestamp() > began + interval '5 s' then
            raise lock_not_available using message = 'timed out ' || blocker,
                hint = 'The script of `nebula jobs migration --online` waits without blocking the queue.';
        end if;
    end loop;

    if not exists (select from nebula_jobs_format where version > {format}) then
        old_functions := array(select oid from pg_proc where pronamespace = to_regnamespace(target));
        is_inherited := (select {began_in_format_1} from nebula_jobs_format);
        is_current := not is_locked and {is_current};
        if to_regclass(target || '.nebula_jobs') is null then
            -- Its keys would refer to the jobs of a dropped table.
            drop table if exists nebula_jobs_unique;
            execute $sql$
{format_1}$sql$;
            is_locked := true;
        end if;

        if to_regclass(target || '.nebula_jobs_paused') is null then
            create table nebula_jobs_paused (method text collate "C" primary key);
            grant select on nebula_jobs_paused to public;
            new_tables := array_append(new_tables, 'nebula_jobs_paused');
        end if;
        if to_regclass(target || '.nebula_jobs_unique') is null then
            -- A key is taken until `until`, and for as long as its job is stored.
            create table nebula_jobs_unique (
                method text collate "C",
                key text collate "C",
                job bigint,
                until timestamptz not null,
                primary key (method, key)
            ) with (autovacuum_vacuum_scale_factor = 0.02);
            create index nebula_jobs_unique_until on nebula_jobs_unique (until);
            new_tables := array_append(new_tables, 'nebula_jobs_unique');
        end if;

        -- The user's triggers run with the path of these functions. So they keep the schemas that the table's
        -- creator and this session have in their paths, except those of other queues.
        select concat_ws(', ', target, string_agg(name, ', ' order by place), 'pg_temp') into path from (
            select entry[1] as name, min(place) as place
            from regexp_matches(concat_ws(',', (
                select substring(setting from '^search_path=(.*)') from pg_proc, unnest(proconfig) as setting
                where oid = to_regproc('nebula_jobs_deleted') and starts_with(setting, 'search_path=')
            ), caller_path), '(?:"[^"]+")+|[^", ]+', 'g') with ordinality as entries (entry, place)
            group by 1
        ) as schemas
        where name <> 'pg_temp'
            and not exists (select from pg_class where relname = 'nebula_jobs' and relnamespace = to_regnamespace(name))
            and exists (select from pg_trigger
                where tgrelid = 'nebula_jobs'::regclass and not tgisinternal and tgname <> 'nebula_jobs_deleted');
        perform set_config('search_path', path, true);

        if is_locked then
            execute $sql$
{columns}$sql$;
            -- A small table is indexed in milliseconds.
            while mode = 'atomic' or pg_relation_size('nebula_jobs') < 1000000 loop
                command := {index_step};
                exit when command is null;
                execute regexp_replace(command, '^([a-z]+ index) concurrently', E'\\1');
            end loop;
        end if;

        if not is_current then
            execute $sql$
{functions}$sql$;
            if {has_cron_columns} then
                execute $sql$
{fairness}
{runner}$sql$;
            else
                -- With the usual path on `nebula_jobs_claim`, a runner of format 2 would take the columns for granted.
                perform set_config('search_path', target || ', ' || path, true);
                execute $sql$
{interim}$sql$;
            end if;
            -- New objects get the owner and the grants of the old ones, whoever migrates and whatever the default privileges.
            for command in
                with added (object, acl, own_acl) as (
                    select 'table ' || name, coalesce(relacl, acldefault('r', relowner)),
                        (select relacl from pg_class where oid = name::regclass)
                    from unnest(new_tables) as name, pg_class where oid = 'nebula_jobs'::regclass
                    union all
                    select 'function nebula_jobs_' || name, coalesce(proacl, acldefault('f', proowner)),
                        (select coalesce(own.proacl, acldefault('f', own.proowner)) from pg_proc as own
                            where own.oid = to_regproc('nebula_jobs_' || name) and own.oid <> all (old_functions))
                    from (values ('add_unique', 'add'), ('heads', 'take'), ('heads', 'next_due'), ('horizon', 'take'),
                        ('horizon', 'next_due'), ('horizon', 'heads'), ('claim', 'take'), ('isolate', 'take'),
                        ('finish', 'end'), ('enqueue', 'add'), ('pick', 'take'), ('pick', 'claim'), ('sample', 'take'),
                        ('sample', 'claim')) as pair (name, model)
                    join pg_proc on oid = to_regproc('nebula_jobs_' || model)
                    where to_regproc('nebula_jobs_' || name) is not null
                        and (oid = any (old_functions) or to_regproc('nebula_jobs_add') <> all (old_functions))
                )
                select distinct format('revoke %s on %s from %s', privilege_type, object,
                    case when grantee = 0 then 'public' else grantee::regrole::text end)
                from added, aclexplode(own_acl)
                where grantee <> grantor and (object, grantee, privilege_type) <> ('table nebula_jobs_paused', 0, 'SELECT')
                union all
                select format('grant %s on %s to %s', privilege_type, object,
                    case when grantee = 0 then 'public' else grantee::regrole::text end)
                from added, aclexplode(acl)
                union all
                select format('grant %s (%I) on nebula_jobs to %s', privilege_type, name,
                    case when grantee = 0 then 'public' else grantee::regrole::text end)
                from (values ('losses', 'attempts'), ('failures', 'attempts'), ('counted', 'lease'), ('revoked', 'token'),
                    ('cron', 'period_ms'), ('time_zone', 'period_ms'), ('next_run', 'due'), ('fair_key', 'method'),
                    ('actor', 'method'), ('seen_due', 'due')) as pair (name, model)
                join pg_attribute on attrelid = 'nebula_jobs'::regclass and attname = model, aclexplode(attacl)
                where name in (select attname from pg_attribute where attrelid = 'nebula_jobs'::regclass)
                union all
                select format('alter %s owner to %s', object, relowner::regrole) from added, pg_class
                where oid = 'nebula_jobs'::regclass and has_schema_privilege(relowner, relnamespace, 'create')
            loop
                execute command;
            end loop;
        end if;

        insert into nebula_jobs_format (version, needs) values (1, 1) on conflict do nothing;
        if {has_cron_columns} then
            insert into nebula_jobs_format (version, needs) values (2, 1) on conflict do nothing;
            insert into nebula_jobs_format
            select 3, 1, case when is_inherited then identity else gen_random_uuid() end
            from nebula_jobs_format where version = 1 on conflict do nothing;
        end if;
        if {has_fair_columns} then
            insert into nebula_jobs_format (version, needs) values (4, 1) on conflict do nothing;
        end if;
    end if;
    perform set_config('search_path', caller_path, true), set_config('lock_timeout', caller_lock_timeout, true);
end $migration$;
