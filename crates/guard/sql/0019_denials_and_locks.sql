-- Adds `retain_advisory_locks`. It locks no table. `../schema.sql` explains the functions.

CREATE FUNCTION ringfence.retain_advisory_locks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM CASE
        WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
        WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
        WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
        ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
    FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 19 $$;
INSERT INTO ringfence.migrations VALUES (19);
