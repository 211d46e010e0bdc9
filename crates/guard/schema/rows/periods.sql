-- The period since the last start, recovery or restore of the database

-- Returns what all versions and positions of the present period depend on:
--   epoch          Names the period in which the transaction IDs of this database can be compared. It is null if that is unknown.
--   version_base   The version of a resource without change records.
--
-- A restore or a crash can reuse IDs, so a reseed and each start or recovery of the server begin a new epoch. It starts with a time, so
-- that epochs rise. The start time covers a restored copy of a stopped server, which needs no recovery.
--
-- Versions start above 10^10, so that an ETag from a version column never matches and `skip_versions` ignores them. One bulk statement
-- can add a million, so a reseed moves them 1,024 times as far as it moves the floor. A start or a recovery moves them by 1,024 for each
-- millisecond since the previous one, which is more than it can have lost. That needs no write, so a read has the new version at once.
-- It leaves the floor alone, for which a 32-bit column has little room.
CREATE FUNCTION ringfence.current_period(OUT epoch text, OUT version_base bigint, OUT database_id text, OUT restored_unix_ms bigint)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    floor_of_versions bigint;
    first_start bigint;
    stored_start bigint;
    recovered_unix_ms bigint;
    rest bigint;
BEGIN
    -- A standby cannot read an unlogged table.
    IF pg_is_in_recovery() THEN
        SELECT version_floor, first_start_unix_ms, last_start_unix_ms, history.database_id, history.restored_unix_ms
        INTO floor_of_versions, first_start, stored_start, database_id, restored_unix_ms FROM ringfence.history WHERE is_only_row;
    ELSE
        SELECT version_floor, first_start_unix_ms, last_start_unix_ms, history.database_id, history.restored_unix_ms,
            (SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row)
        INTO floor_of_versions, first_start, stored_start, database_id, restored_unix_ms, recovered_unix_ms FROM ringfence.history WHERE is_only_row;
        IF recovered_unix_ms IS NULL THEN
            recovered_unix_ms := ringfence.notice_recovery();
        END IF;
    END IF;
    version_base := 10000000000 + (floor_of_versions + ringfence.last_start(stored_start, recovered_unix_ms) - first_start) * 1024;
    IF recovered_unix_ms IS NULL THEN
        RETURN;
    END IF;

    -- The time of a reseed is added and not hashed, so the epoch also rises if the reseed began before a refill and commits after it.
    rest := ('x' || encode(sha256(concat_ws(' ', ringfence.server_start_ms(), recovered_unix_ms, 'ringfence.changes'::regclass::oid,
        ringfence.database_oid())::bytea), 'hex'))::bit(20)::bigint + coalesce(restored_unix_ms, 0);
    epoch := concat(to_hex((1::bigint << 43) + greatest(ringfence.server_start_ms(), restored_unix_ms, recovered_unix_ms) + (rest >> 20)),
        database_id, lpad(to_hex(rest & x'fffff'::bigint), 5, '0'));
END $$;

CREATE FUNCTION ringfence.epoch() RETURNS text LANGUAGE sql STABLE AS $$ SELECT (ringfence.current_period()).epoch $$;
