-- 7. Restores, failovers and other clusters

-- Returns the version that follows `current`, which is null for a new row. A service counts its versions with this function, so that
-- it issues none again that a restore has lost.
CREATE FUNCTION ringfence.next_version(current bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN greatest(current, (SELECT version_floor FROM ringfence.history WHERE is_only_row), 0) + 1;
END $$;

-- Raises the version floor past the versions that may have been lost, and returns it. It also outdates all read positions.
--
-- The fixed step covers 2^20 lost writes of each row. A restore can also lose an earlier call of this function, and the random step
-- keeps the two from continuing at the same number. Very large versions are not counters, and would overflow a 32-bit column.
CREATE FUNCTION ringfence.skip_versions() RETURNS bigint LANGUAGE sql SET enable_seqscan = on AS $$
    UPDATE ringfence.history SET version_floor = (1 << 20) + floor(random() * (1 << 22)) + greatest(version_floor,
        (SELECT max(changed_to) FROM ringfence.operations WHERE changed_to < version_floor + (1 << 30))),
        restored_unix_ms = greatest(restored_unix_ms + 1, ringfence.now_of('{}'))
    WHERE is_only_row RETURNING version_floor
$$;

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

-- Protects a restored database. `claims` are those of a lease that was acquired after the restore, and all earlier grants of its
-- tenant are rejected. `scopes` limits that, unless they cover none of the resources that have been written. Returns a report.
CREATE FUNCTION ringfence.reseed(claims jsonb, scopes text[] DEFAULT '{**}') RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_fence bigint := (claims->>'fence')::bigint;
    previous_fence bigint;
    resources bigint;
    uncovered bigint;
BEGIN
    PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
    PERFORM ringfence.reject_partial_restore();
    SELECT max(greatest(exclusive, shared, optimistic)) INTO previous_fence
    FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND NOT is_announced;
    SELECT count(*), count(*) FILTER (WHERE NOT coalesce('**' = ANY (scopes) OR scopes && (ringfence.covering(resource) || resource), false))
    INTO resources, uncovered
    FROM (SELECT DISTINCT resource FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant) AS written;
    IF uncovered = resources THEN
        scopes := '{**}';
        uncovered := 0;
    END IF;
    PERFORM ringfence.observe(claims);
    PERFORM ringfence.learn(of_cluster, of_tenant, jsonb_build_array(jsonb_build_object('fence', of_fence,
        'scopes', (SELECT jsonb_agg(jsonb_build_object('s', scope, 'm', 'x')) FROM unnest(scopes) AS scope))), 0);
    DELETE FROM ringfence.fence_holders WHERE cluster = of_cluster AND tenant = of_tenant AND fence < of_fence AND '**' = ANY (scopes);
    RETURN jsonb_build_object('fence', of_fence, 'previous_fence', previous_fence, 'scopes', scopes, 'resources', resources,
        'uncovered', uncovered, 'version_floor', ringfence.skip_versions());
END $$;

-- Returns what tells this database from its copies, except for physical ones. A copy from a template keeps the object IDs of its tables,
-- and a new server gives the same ones to each restore of a dump. A managed server may not reveal its system identifier.
--
-- The result cannot change during a connection, and with `IMMUTABLE`, `timeline` computes it only once for each.
CREATE FUNCTION ringfence.database_identity() RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    database_oid text := (SELECT oid FROM pg_database WHERE datname = current_database());
BEGIN
    RETURN concat(database_oid, '/', (pg_control_system()).system_identifier);
EXCEPTION WHEN OTHERS THEN
    RETURN database_oid;
END $$;

-- Returns `ORIGIN@START`. The origin changes with a promotion, a point-in-time recovery, and a restore from a dump or a template. The
-- start time changes with every start of the server, which may be one from a disk snapshot. The result is null on a standby, so that a
-- write fails there with the usual error for a read-only transaction.
CREATE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN concat(ringfence.server_timeline(), '/', 'ringfence.history'::regclass::oid, '/', ringfence.database_identity(), '@',
            (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint) END;
END $$;

ALTER TABLE ringfence.history ALTER timeline SET DEFAULT ringfence.timeline();
UPDATE ringfence.history SET timeline = DEFAULT;

-- Returns the time of the server's last start or recovery. Either may have lost commits and kept the timeline, as a start from a disk
-- snapshot does. A standby returns the time that its primary has stored, so that both have the same versions.
CREATE FUNCTION ringfence.last_start(stored_unix_ms bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN stored_unix_ms;
    END IF;
    -- If this transaction cannot store the time of a recovery, the present time keeps its versions above the lost ones.
    RETURN greatest(stored_unix_ms, (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint,
        coalesce((SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row), ringfence.notice_recovery(), ringfence.now_of('{}')));
END $$;

-- Stores `last_start` for the standbys.
CREATE FUNCTION ringfence.notice_start() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started_unix_ms bigint := (SELECT ringfence.last_start(last_start_unix_ms) FROM ringfence.history WHERE is_only_row AND has_protected_tables);
BEGIN
    UPDATE ringfence.history SET last_start_unix_ms = started_unix_ms WHERE is_only_row AND last_start_unix_ms < started_unix_ms;
END $$;

-- Protects the database if its timeline has changed. The marks may be too low, but the cluster signs a grant only for a live lease. So
-- every lease must present a grant that was signed after this call, which its holder gets with its next renewal.
CREATE FUNCTION ringfence.notice_failover() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    known_origin text := (SELECT split_part(timeline, '@', 1) FROM ringfence.history WHERE is_only_row);
BEGIN
    UPDATE ringfence.history SET timeline = ringfence.timeline(), failover_unix_ms = ringfence.now_of('{}')
    WHERE is_only_row AND timeline IS NOT NULL AND timeline <> ringfence.timeline();
    IF NOT FOUND THEN
        RETURN;
    END IF;
    DELETE FROM ringfence.fence_holders WHERE fence > 0;

    -- Most starts lose nothing, and raising the floor at each would use up a 32-bit version column.
    IF known_origin <> split_part(ringfence.timeline(), '@', 1) THEN
        RAISE WARNING 'ringfence: the database has a new timeline; leases must be renewed, and versions continue above %',
            ringfence.skip_versions();
    END IF;
END $$;

-- Returns whether `judge` has checks to make that `pass` lacks.
CREATE FUNCTION ringfence.needs_full_check(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_resource text, known_timeline text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    of_other text;
    adopted boolean;
BEGIN
    FOR of_other, adopted IN SELECT * FROM ringfence.other_clusters(of_cluster, of_tenant) LOOP
        IF EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_other AND tenant = of_tenant AND principal = of_principal AND key = of_key)
            OR adopted AND EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN known_timeline IS NOT NULL AND known_timeline <> ringfence.timeline();
END $$;

-- Returns the other clusters that have used this database, except for those whose records were discarded.
--
-- A recreated cluster has a new ID, which is part of each record's primary key and of its stable key for a provider. Records therefore
-- never move to another cluster. They are looked up where they are.
CREATE FUNCTION ringfence.other_clusters(of_cluster text, of_tenant text) RETURNS TABLE (other text, is_adopted boolean)
LANGUAGE sql STABLE AS $$
    SELECT lives.cluster, decision IS NOT NULL FROM ringfence.lives
    LEFT JOIN ringfence.cluster_decisions AS decided
        ON decided.cluster = of_cluster AND tenant = of_tenant AND decided.other = lives.cluster
    -- The first condition lets a caller without sequential scans use the index.
    WHERE lives.cluster > '' AND lives.cluster <> of_cluster AND decision IS DISTINCT FROM 'discard'
$$;

-- Returns `[{"cluster", "records", "unresolved"}]` for the other clusters whose records await `decide_cluster`.
CREATE FUNCTION ringfence.undecided_clusters(of_cluster text, of_tenant text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('cluster', other, 'records', records, 'unresolved', unresolved) ORDER BY other), '[]')
    FROM ringfence.other_clusters(of_cluster, of_tenant), LATERAL (
        SELECT count(*) AS records, count(*) FILTER (WHERE state IN ('running', 'unknown')) AS unresolved
        FROM ringfence.operations WHERE cluster = other AND tenant = of_tenant AND NOT is_adopted) AS counted
    WHERE records > 0
$$;

-- Makes the guard of `of_cluster` `adopt` or `discard` the records of `of_other`. Neither changes a record, so the other cluster can
-- keep using them, and a decision can be replaced.
CREATE FUNCTION ringfence.decide_cluster(of_cluster text, of_tenant text, of_other text, of_decision text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(of_decision, '') NOT IN ('adopt', 'discard') THEN
        RAISE 'the decision is %; use adopt or discard', of_decision USING ERRCODE = 'RF400';
    END IF;
    IF of_other = of_cluster OR NOT EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_other) THEN
        RAISE '% is not another cluster that has used this database; see ringfence.undecided_clusters', of_other USING ERRCODE = 'RF400';
    END IF;
    INSERT INTO ringfence.cluster_decisions VALUES (of_cluster, of_tenant, of_other, of_decision)
    ON CONFLICT (cluster, tenant, other) DO UPDATE SET decision = of_decision;
END $$;

-- Returns the verdict for a key that has a record under another cluster, or null. Without a decision, only a record for the same resource
-- counts, so that clusters which share the database can have equal keys. An unknown effect is never started again, because its provider
-- knows it by another stable key.
CREATE FUNCTION ringfence.key_in_other_cluster(attempt jsonb, retention_ms bigint, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    candidate record;
    known ringfence.operations;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(claims->>'iss', claims->>'tenant') ORDER BY other LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
        IF FOUND AND candidate.is_adopted THEN
            RETURN ringfence.earlier(known, attempt - 'lookup', retention_ms, now_unix_ms);
        ELSIF known.resource = attempt->>'resource' THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- The same for the attempt's business key, and for an adopted effect that blocks its resource.
CREATE FUNCTION ringfence.resource_in_other_cluster(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_tenant text := attempt #>> '{grant,tenant}';
    -- With these expressions in a query, the planner would prefer the primary key while the table is small.
    of_resource text := attempt->>'resource';
    of_action text := attempt->>'action';
    of_business_key text := attempt->>'business_key';
    candidate record;
    known ringfence.operations;
    verdict jsonb;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(attempt #>> '{grant,iss}', of_tenant) ORDER BY other LOOP
        CONTINUE WHEN NOT candidate.is_adopted AND of_business_key IS NULL;
        SELECT * INTO known FROM ringfence.operations WHERE of_business_key IS NOT NULL
            AND cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND action = of_action
            AND business_key = of_business_key AND outcome = 'created' AND state <> 'failed';
        IF FOUND AND NOT candidate.is_adopted THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        ELSIF known.account <> attempt->>'account' THEN
            RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
        ELSIF known.state IN ('running', 'unknown') THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        ELSIF FOUND THEN
            verdict := ringfence.told(known, 'reused', 9000000000000000, now_unix_ms);
            IF verdict->>'verdict' = 'done' THEN
                PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, known);
            END IF;
            RETURN verdict;
        END IF;
        -- As in `judge`, the first query spares most writes the second.
        CONTINUE WHEN NOT candidate.is_adopted OR NOT EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown')
            AND without_answer IS NULL;
        IF FOUND THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;
