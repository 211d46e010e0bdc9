-- Restarts and failovers, which can lose marks and versions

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

-- These two results cannot change during a connection. With `IMMUTABLE`, each caller computes them once, when it is planned.
CREATE FUNCTION ringfence.server_start_ms() RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint
$$;

CREATE FUNCTION ringfence.database_oid() RETURNS oid LANGUAGE sql IMMUTABLE AS $$ SELECT oid FROM pg_database WHERE datname = current_database() $$;

-- Returns what tells this database from its copies, except for physical ones. A copy from a template keeps the object IDs of its tables,
-- and a new server gives the same ones to each restore of a dump. A managed server may not reveal its system identifier.
--
-- The result cannot change during a connection, and with `IMMUTABLE`, `timeline` computes it only once for each.
CREATE FUNCTION ringfence.database_identity() RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    database_oid text := ringfence.database_oid();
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
            ringfence.server_start_ms()) END;
END $$;

ALTER TABLE ringfence.history ALTER timeline SET DEFAULT ringfence.timeline();
UPDATE ringfence.history SET timeline = DEFAULT;

-- Returns the time of the server's last start or recovery. Either may have lost commits and kept the timeline, as a start from a disk
-- snapshot does. A standby returns the time that its primary has stored, so that both have the same versions.
-- A caller that has read `last_recovery` passes its time.
CREATE FUNCTION ringfence.last_start(stored_unix_ms bigint, recovered_unix_ms bigint DEFAULT NULL) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF recovered_unix_ms IS NULL THEN
        IF pg_is_in_recovery() THEN
            RETURN stored_unix_ms;
        END IF;
        -- If this transaction cannot store the time of a recovery, the present time keeps its versions above the lost ones.
        recovered_unix_ms := coalesce((SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row), ringfence.notice_recovery(),
            ringfence.now_of('{}'));
    END IF;
    RETURN greatest(stored_unix_ms, ringfence.server_start_ms(), recovered_unix_ms);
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

-- One row with the time at which the guard noticed the last recovery. PostgreSQL empties an unlogged table in every crash recovery and
-- promotion, also if only one process has crashed, which leaves the server's start time as it was.
CREATE UNLOGGED TABLE ringfence.last_recovery (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    noticed_unix_ms bigint NOT NULL
);
INSERT INTO ringfence.last_recovery VALUES (true, 0);

-- Refills `last_recovery` if it is empty, and returns its time. Returns null if this transaction cannot do that. The function runs with
-- its owner's privileges, so a role that may only read can take positions.
--
-- If the caller rolls back, the next refill has a later time, so the positions of the lost one are foreign.
CREATE FUNCTION ringfence.notice_recovery() RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET lock_timeout = '500ms' AS $$
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN
        RETURN NULL;
    END IF;

    IF NOT EXISTS (SELECT FROM ringfence.last_recovery WHERE is_only_row) THEN
        -- Callers take turns before they read the clock, so that the times rise.
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.last_recovery', 0));
        INSERT INTO ringfence.last_recovery VALUES (true, ringfence.now_of('{}')) ON CONFLICT DO NOTHING;
    END IF;
    RETURN (SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row);
EXCEPTION WHEN lock_not_available OR deadlock_detected OR serialization_failure THEN
    -- Another transaction has refilled the table, and is still open or is newer than this one's snapshot.
    RETURN NULL;
END $$;
