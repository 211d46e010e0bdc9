-- 12. Migration support

-- One row with the schema's version. The version rises only if older guards cannot use the new schema.
CREATE TABLE ringfence.schema_version (version integer NOT NULL);
-- A published table without a primary key cannot be updated unless it has a replica identity.
ALTER TABLE ringfence.schema_version REPLICA IDENTITY FULL;
INSERT INTO ringfence.schema_version VALUES (5);

-- The migrations that were applied after that version. Older guards can still use the schema after these.
CREATE TABLE ringfence.migrations (step integer PRIMARY KEY);
INSERT INTO ringfence.migrations VALUES (6), (7), (8), (9), (10), (11), (12), (13), (14), (15), (16), (17), (18), (19), (20), (21), (22), (23), (24), (25),
    (26);

-- Returns the number of the last migration, from which `sql/0000_after_schema_dump.sql` refills that table. Each migration replaces it.
CREATE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 26 $$;

-- Runs scripts that lock tables which people use. `task` completes the words "cannot …" in the error.
--
-- While a statement waits for a table's lock, all later users of the table wait behind it. So each try waits only briefly, and then
-- releases its locks. The wait grows to 2 s, because overlapping transactions may never leave a shorter gap. The caller's `lock_timeout`
-- limits the time of all tries together.
CREATE FUNCTION ringfence.run_yielding(task text, scripts text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    time_limit interval := coalesce(nullif(own_timeout, '0'), '2 min');
    deadline timestamptz := clock_timestamp() + time_limit;
    wait_ms integer := 50;
    script text;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', least(wait_ms, ceil(1000 * date_part('epoch', time_limit)))::text, true);
            FOREACH script IN ARRAY scripts LOOP
                EXECUTE script;
            END LOOP;
            PERFORM set_config('lock_timeout', own_timeout, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() >= deadline THEN
                RAISE 'cannot %: other transactions have kept a table in use for %; end the long ones in pg_stat_activity, and try again, '
                    'or set a longer lock_timeout', task, time_limit USING ERRCODE = 'lock_not_available';
            END IF;
        END;

        -- If someone waits for a table or row that the caller locked earlier, a pause only delays them, and short waits hide a deadlock.
        IF EXISTS (SELECT FROM pg_locks WHERE NOT granted AND locktype <> 'advisory' AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
            wait_ms := 2000;
        ELSE
            PERFORM pg_sleep_for(least(interval '4 ms' * wait_ms, '1 s', deadline - clock_timestamp()));
            wait_ms := least(wait_ms + 50, 2000);
        END IF;
    END LOOP;
END $$;

-- Returns the array whose literal follows a pattern in a function's source. It undoes `quote_literal`, which doubles every quote and backslash.
CREATE FUNCTION ringfence.array_after(source text, pattern text) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT coalesce(regexp_replace(substring(source FROM pattern || 'E?''((?:[^'']|'''')*)'''), E'([''\\\\])\\1', E'\\1', 'g'), '{}')::text[]
$$;

-- Returns the arguments with which the recorder of each table was generated. Unlike `protected_tables`, its source is in a dump without data.
CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (
    number integer, relation regclass, owner oid, family text, columns text[], ignore text[], independent text[], show text[], generated text[]
) LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(source FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ARRAY(SELECT DISTINCT (parse_ident(name[1]))[1] FROM regexp_matches(source, ' = OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ringfence.array_after(source, 'shown => '), ringfence.array_after(source, 'generated_columns text[[][]] := ')
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid,
        ringfence.without_names(prosrc) AS source
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
$$;

-- Brings every table with triggers to the state in which `protect` would leave it, after a migration or a dump without data. If it
-- can, it keeps the versions and the triggers, whose replacement would lock the table.
CREATE FUNCTION ringfence.refresh_protections() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
    key record;
    protected ringfence.protected_tables;
BEGIN
    -- The loop corrects `pattern`. A table that it skips still needs an entry, so that writes are checked.
    INSERT INTO ringfence.protected_tables
    SELECT number, relation::text, format(replace(family, '{}', '{%s}'), VARIADIC columns), family,
        '^' || replace(regexp_replace(family, '([.+])', E'[\\1]', 'g'), '{}', '(.+)') || '$', ringfence.is_parent(relation, columns),
        coalesce(ringfence.layout_of(relation), '')
    FROM ringfence.installed_recorders() ON CONFLICT DO NOTHING;
    IF FOUND THEN
        UPDATE ringfence.history SET has_protected_tables = true;
    END IF;
    PERFORM ringfence.ensure_seal_key();

    FOR recorder IN SELECT * FROM ringfence.installed_recorders() ORDER BY number LOOP
        SELECT * INTO protected FROM ringfence.protected_tables WHERE number = recorder.number;
        BEGIN
            IF protected.table_name <> recorder.relation::text OR ringfence.layout_of(recorder.relation) IS NULL THEN
                PERFORM ringfence.reject_altered(protected.table_name);
            END IF;
            PERFORM ringfence.check_protectable(recorder.relation, protected.template, '{}');

            IF pg_has_role(recorder.owner, 'USAGE') THEN
                PERFORM ringfence.refresh_columns(recorder.relation);
                key := ringfence.key_of(recorder.relation, recorder.family, recorder.columns);
                UPDATE ringfence.protected_tables SET pattern = key.pattern WHERE number = recorder.number;
                PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, recorder.columns,
                    recorder.ignore, recorder.independent, recorder.show, recorder.generated);
                EXECUTE format('DROP FUNCTION IF EXISTS ringfence.find_%1$s, ringfence.lock_%1$s', recorder.number);
                PERFORM ringfence.create_locker(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                -- The owner of a schema can drop another role's function, but cannot take it over.
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.independent) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT name FROM unnest(recorder.show) AS name WHERE name = ANY (ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.generated) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

-- Copies the privileges of one table to another. A migration calls it for each new table, so that a service keeps working after
-- another role has migrated the schema.
CREATE FUNCTION ringfence.copy_privileges(source regclass, target regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    item record;
BEGIN
    FOR item IN
        SELECT acl.* FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) AS acl WHERE oid = source
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s', item.privilege_type, target,
            CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END);
    END LOOP;
END $$;

-- Rejects the compensation of a saga. Only a write that was in progress during migration 25 calls this, because it continues in the
-- earlier body of its function. A later migration can drop it.
CREATE FUNCTION ringfence.lack_of_step(attempt jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('invalid_transition') WHERE attempt->>'key' ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$'
$$;
