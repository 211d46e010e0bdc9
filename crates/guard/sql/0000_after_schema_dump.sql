-- Run before every migration. A schema from `pg_dump --schema-only` lacks the rows that say which migrations it has and which tables are
-- protected, and this restores them. In any other database it does nothing.
DO $$
DECLARE
    last_step integer;
BEGIN
    IF to_regclass('ringfence.schema_version') IS NULL THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM ringfence.schema_version) THEN
        RETURN;
    END IF;

    IF to_regproc('ringfence.last_step') IS NOT NULL THEN
        last_step := ringfence.last_step();
    ELSE
        -- Migrations 5 to 15 each added one of these functions.
        SELECT 4 + max(ordinal) INTO last_step
        FROM unnest(ARRAY['pass', 'copy_privileges', 'withdraw', 'reject_unfinished', 'current_holder', 'enter', 'server_timeline',
            'sum_changes', 'settle', 'track_passed', 'protect']) WITH ORDINALITY AS added (name, ordinal)
        WHERE to_regproc('ringfence.' || name) IS NOT NULL;
    END IF;
    IF last_step IS NULL THEN
        RAISE 'the schema ringfence is incomplete; restore all of it, or drop it and migrate again' USING ERRCODE = 'RF500';
    END IF;

    INSERT INTO ringfence.schema_version VALUES (5);
    IF last_step >= 6 THEN
        INSERT INTO ringfence.migrations SELECT generate_series(6, last_step) ON CONFLICT DO NOTHING;
    END IF;
    IF last_step >= 10 THEN
        INSERT INTO ringfence.history DEFAULT VALUES ON CONFLICT DO NOTHING;
    END IF;
    IF last_step >= 11 THEN
        INSERT INTO ringfence.installation (timeline, server_start) VALUES (ringfence.server_timeline(), pg_postmaster_start_time())
        ON CONFLICT DO NOTHING;
    END IF;
    -- In an older schema, migration 17 does this.
    IF last_step >= 17 THEN
        PERFORM ringfence.refresh_protections();
    END IF;
END $$;
