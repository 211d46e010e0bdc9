-- Restores that lack the guard's tables

-- Lists the service's tables. Each age is the number of transactions since the table was created, because ALTER TABLE does not touch
-- the catalog row of a system column.
CREATE FUNCTION ringfence.service_tables() RETURNS TABLE (relation regclass, is_public boolean, table_age integer)
LANGUAGE sql STABLE AS $$
    SELECT pg_class.oid::regclass, nspname = 'public', age(pg_attribute.xmin)
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace JOIN pg_attribute ON attrelid = pg_class.oid AND attname = 'ctid'
    WHERE relkind = 'r' AND nspname !~ '^pg_' AND nspname NOT IN ('ringfence', 'information_schema')
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = pg_class.oid AND deptype = 'e')
$$;

-- Returns whether a table has rows that are older than its primary key, which is the order in which a dump restores them. The result
-- is null if the table has rows, but has no primary key or cannot be read in full.
CREATE FUNCTION ringfence.has_restored_rows(relation regclass) RETURNS boolean LANGUAGE plpgsql SET row_security = off AS $$
DECLARE
    key_age integer;
    key_command bigint;
    is_restored boolean;
BEGIN
    IF pg_relation_size(relation) = 0 THEN
        RETURN false;
    END IF;
    SELECT age(xmin), cmin::text::bigint INTO key_age, key_command FROM pg_constraint WHERE conrelid = relation AND contype = 'p';
    EXECUTE format('SELECT count(*) > 0 AND bool_or(row_age > $1 OR (row_age = $1 AND command < $2)) '
        'FROM (SELECT age(xmin) AS row_age, cmin::text::bigint AS command FROM ONLY %s LIMIT 1000) AS sample', relation)
    INTO is_restored USING key_age, key_command;
    RETURN is_restored;
EXCEPTION WHEN insufficient_privilege THEN
    RETURN NULL;
END $$;

-- Returns a table that was restored into a database in which the guard's tables are new, or null.
CREATE FUNCTION ringfence.restored_without_records() RETURNS regclass LANGUAGE plpgsql AS $$
DECLARE
    installed ringfence.installation;
    has_records boolean := EXISTS (SELECT FROM ringfence.operations);
    candidate regclass;
BEGIN
    SELECT * INTO installed FROM ringfence.installation WHERE is_only_row;
    IF installed.accepts_partial_restore THEN
        RETURN NULL;
    END IF;

    -- The guard's tables came from a dump too. A dump creates all tables before any index, and the migrations do not.
    IF 'ringfence.lives_pkey'::regclass::oid > 'ringfence.operations'::regclass::oid THEN
        RETURN NULL;
    END IF;

    -- A replica has all schemas, and so has a disk snapshot, which looks like a restart.
    IF installed.timeline <> ringfence.server_timeline()
        OR (has_records AND installed.server_start IS DISTINCT FROM pg_postmaster_start_time())
    THEN
        RETURN NULL;
    END IF;

    -- If the rows give no evidence, a table counts only if it is older than an unused guard.
    FOR candidate IN SELECT relation FROM ringfence.service_tables() ORDER BY relation LOOP
        IF coalesce(ringfence.has_restored_rows(candidate), NOT has_records AND candidate::oid < 'ringfence.operations'::regclass::oid) THEN
            RETURN candidate;
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns whether all tables of the service, or all in `public`, were created after the guard's last record.
CREATE FUNCTION ringfence.records_outlived_tables() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    guard_age integer;
BEGIN
    -- Evicting a response makes an old record look new. An age is negative if the transaction IDs have wrapped around since.
    SELECT coalesce(min(age(xmin)) FILTER (WHERE without_answer IS DISTINCT FROM 'retired'), min(age(xmin))) INTO guard_age
    FROM ringfence.operations WHERE age(xmin) >= 0;
    IF guard_age IS NULL THEN
        RETURN false;
    END IF;

    -- pg_upgrade keeps the rows and creates all tables again, followed by their keys.
    guard_age := least(guard_age,
        (SELECT age(xmin) FROM pg_constraint WHERE conrelid = 'ringfence.operations'::regclass AND contype = 'p' AND age(xmin) >= 0),
        (SELECT age(xmin) FROM ringfence.installation WHERE accepts_partial_restore AND age(xmin) >= 0));
    RETURN (SELECT coalesce(bool_and(is_newer) FILTER (WHERE is_public), bool_and(is_newer), false)
        FROM (SELECT is_public, table_age >= 0 AND table_age < guard_age AS is_newer FROM ringfence.service_tables()) AS compared);
END $$;

-- Fails if the service's tables were restored without the guard's, as from `pg_dump -n public`.
CREATE FUNCTION ringfence.reject_partial_restore() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    restored regclass;
    remedy text := 'restore the schema ringfence from the same backup, or stop all retries of earlier writes and run '
        '`SELECT ringfence.accept_partial_restore()`; then reseed again';
BEGIN
    IF ringfence.records_outlived_tables() THEN
        RAISE 'the service''s tables are newer than the guard''s records, so the retry of a lost write would be skipped; %', remedy
            USING ERRCODE = 'RF500';
    END IF;
    restored := ringfence.restored_without_records();
    IF restored IS NOT NULL THEN
        RAISE 'the table % seems to have been restored without the guard''s records, so a retried write would run twice; %', restored, remedy
            USING ERRCODE = 'RF500';
    END IF;
END $$;

-- Lets `reseed` continue with the tables as they are. The age of the updated row limits this to the restores so far.
CREATE FUNCTION ringfence.accept_partial_restore() RETURNS void LANGUAGE sql AS $$
    UPDATE ringfence.installation SET accepts_partial_restore = true WHERE is_only_row
$$;
