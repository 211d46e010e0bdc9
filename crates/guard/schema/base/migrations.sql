-- The version of the schema, and helpers for migrations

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
