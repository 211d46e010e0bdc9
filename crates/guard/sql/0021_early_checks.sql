-- Adds the check at a handler's own commit, and makes every crash recovery end the epoch. It rewrites no table.
-- `../schema/` explains the tables and functions.

ALTER TABLE ringfence.unchecked_changes
    ADD earlier_checks integer NOT NULL DEFAULT coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0')::integer;
DROP INDEX ringfence.unchecked_changes_transaction;
CREATE INDEX unchecked_changes_transaction ON ringfence.unchecked_changes (transaction_id, depth, earlier_checks);
CREATE TYPE ringfence.noted_resource AS (
    resource text COLLATE "C", family text COLLATE "C", needs_grant boolean, is_new boolean, sets_independent boolean
);

CREATE UNLOGGED TABLE ringfence.last_recovery (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    noticed_unix_ms bigint NOT NULL
);
DO $$ BEGIN PERFORM ringfence.copy_privileges('ringfence.history', 'ringfence.last_recovery'); END $$;
-- The epoch so far may have missed a crash, so it ends here, and the next one must sort after it.
INSERT INTO ringfence.last_recovery
SELECT true, CASE WHEN EXISTS (SELECT FROM ringfence.protected_tables) THEN ringfence.now_of('{}') ELSE 0 END;

CREATE FUNCTION ringfence.notice_recovery() RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET lock_timeout = '500ms' AS $$
BEGIN
    IF current_setting('transaction_read_only')::boolean THEN
        RETURN NULL;
    END IF;

    IF NOT EXISTS (SELECT FROM ringfence.last_recovery WHERE is_only_row) THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.last_recovery', 0));
        INSERT INTO ringfence.last_recovery VALUES (true, ringfence.now_of('{}')) ON CONFLICT DO NOTHING;
    END IF;
    RETURN (SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row);
EXCEPTION WHEN lock_not_available OR deadlock_detected OR serialization_failure THEN
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.epoch() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    started_unix_ms bigint := 1000 * date_part('epoch', pg_postmaster_start_time());
    restored_unix_ms bigint := (SELECT history.restored_unix_ms FROM ringfence.history WHERE is_only_row);
    recovered_unix_ms bigint;
    database text;
    rest bigint;
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN NULL;
    END IF;
    recovered_unix_ms := coalesce((SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row), ringfence.notice_recovery());
    IF recovered_unix_ms IS NULL THEN
        RETURN NULL;
    END IF;

    database := concat_ws(' ', started_unix_ms, recovered_unix_ms, 'ringfence.changes'::regclass::oid,
        (SELECT oid FROM pg_database WHERE datname = current_database()));
    rest := ('x' || encode(sha256(database::bytea), 'hex'))::bit(36)::bigint + coalesce(restored_unix_ms, 0);
    RETURN lpad(to_hex(greatest(started_unix_ms, restored_unix_ms, recovered_unix_ms) + (rest >> 36)), 11, '0')
        || lpad(to_hex(rest & x'fffffffff'::bigint), 9, '0');
END $$;

CREATE OR REPLACE FUNCTION ringfence.read_position() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    snapshot txid_snapshot := txid_current_snapshot();
    first_unseen bigint := txid_snapshot_xmax(snapshot);
    running bigint[] := ARRAY(
        SELECT id FROM (SELECT txid_snapshot_xip(snapshot) UNION SELECT txid_current_if_assigned()) AS listed (id)
        WHERE id < first_unseen ORDER BY id LIMIT 9);
    epoch text := ringfence.epoch();
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'a standby has no read positions; send the reads of agents to the primary' USING ERRCODE = 'RF500';
    END IF;
    IF epoch IS NULL THEN
        RETURN '00000000000000000000.0000000000000';
    END IF;

    first_unseen := coalesce(running[9], first_unseen);
    running := running[:8];
    RETURN concat(epoch, '.', lpad(to_hex(first_unseen - cardinality(running)), 13, '0'),
        (SELECT string_agg('-' || to_hex(first_unseen - id), '' ORDER BY id) FROM unnest(running) AS id));
END $$;

CREATE OR REPLACE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.see(claims);
    PERFORM ringfence.notice_failover();
    PERFORM ringfence.notice_layouts(), ringfence.notice_recovery() FROM ringfence.history WHERE is_only_row AND has_protected_tables;
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    inserted jsonb := coalesce(state->'inserted', '{}');
    written ringfence.written_resource[];
BEGIN
    written := ARRAY(
        SELECT (resource, family, CASE
                WHEN inserted ? resource THEN true
                WHEN bool_or(operation = 'INSERT')
                    THEN ringfence.is_new_resource(resource, array_agg(table_number), array_agg(added_rows), array_agg(removes_old_row))
                ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL GROUP BY resource, family);
    PERFORM set_config('ringfence.write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text, true)
    FROM unnest(written) WHERE is_new HAVING count(*) > 0;

    PERFORM ringfence.lock_resources(ARRAY(SELECT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource));
    RETURN ringfence.check_written(state, written);
END $$;

CREATE FUNCTION ringfence.check_written(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    IF (SELECT bool_or((ringfence.tables_of(example)).has_new_layout)
        FROM (SELECT min(resource) AS example FROM unnest(written) GROUP BY family) AS families)
    THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    IF state #> '{attempt,disregards_independent}' = 'true' THEN
        RETURN ringfence.check_independent(state, written);
    END IF;
    RETURN ringfence.lack_of_read(state->'attempt', written);
END $$;

CREATE FUNCTION ringfence.check_so_far() RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb;
    noted ringfence.noted_resource[];
    checks integer := coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0')::integer + 1;
BEGIN
    IF coalesce(current_setting('ringfence.open_key', true), '') = ''
        OR concat(current_setting('ringfence.subject_state', true), current_setting('ringfence.has_unchecked', true)) = ''
    THEN
        RETURN;
    END IF;
    state := ringfence.current_write();
    noted := ringfence.noted_since(coalesce((state->>'early_checks')::integer, 0));

    PERFORM ringfence.check_grant_so_far(state, noted);
    IF ringfence.checks_positions(state->'attempt') THEN
        PERFORM ringfence.lock_early(ARRAY(SELECT resource FROM unnest(noted) WHERE NOT is_new ORDER BY resource));
        PERFORM ringfence.reject(ringfence.check_written(state,
            ARRAY(SELECT (resource, family, is_new, sets_independent)::ringfence.written_resource FROM unnest(noted))));
    END IF;
    PERFORM ringfence.check_version_so_far(state);

    PERFORM set_config('ringfence.early_checks', checks::text, true),
        set_config('ringfence.write', jsonb_set(state, '{early_checks}', to_jsonb(checks))::text, true);
END $$;

CREATE FUNCTION ringfence.noted_since(checks integer) RETURNS ringfence.noted_resource[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    state jsonb := ringfence.current_write();
    known_new jsonb := coalesce(state->'created', '{}') || coalesce(state->'inserted', '{}');
BEGIN
    RETURN ARRAY(
        SELECT (resource, family, bool_or(needs_grant), CASE
                WHEN known_new ? resource THEN true
                WHEN bool_or(is_parent AND removes_old_row) THEN false
                WHEN bool_or(is_parent AND added_rows = 0) AND NOT ringfence.has_added_row(resource, array_agg(table_number)) THEN false
                ELSE NOT ringfence.has_old_rows(resource, array_agg(table_number) FILTER (WHERE removes_old_row)) END,
            bool_or(sets_independent))::ringfence.noted_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
        GROUP BY resource, family ORDER BY resource);
END $$;

CREATE FUNCTION ringfence.has_old_rows(of_resource text, losing_tables integer[]) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    present record := ringfence.find_rows(of_resource);
BEGIN
    RETURN coalesce(losing_tables && present.numbers, false) OR present.row_count > (SELECT count(*) FROM ringfence.unchecked_changes
        WHERE resource = of_resource AND table_number = ANY (present.numbers) AND transaction_id + 0 = txid_current() AND added_rows > 0);
END $$;

CREATE FUNCTION ringfence.check_grant_so_far(state jsonb, noted ringfence.noted_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    item ringfence.noted_resource;
BEGIN
    FOREACH item IN ARRAY noted LOOP
        CONTINUE WHEN NOT item.needs_grant OR state->'created' ? item.resource;
        PERFORM ringfence.reject(CASE WHEN item.is_new AND ringfence.is_create_route(state)
            THEN ringfence.denial(attempt, item.resource) ELSE ringfence.lack_of_cover(attempt, item.resource) END);
    END LOOP;
END $$;

CREATE FUNCTION ringfence.lock_early(resources text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    locked text[] := coalesce(nullif(current_setting('ringfence.early_locks', true), ''), '{}');
    resource text;
BEGIN
    FOREACH resource IN ARRAY resources LOOP
        EXIT WHEN cardinality(locked) >= 64;
        CONTINUE WHEN resource = ANY (locked);
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0));
        locked := locked || resource;
    END LOOP;
    PERFORM set_config('ringfence.early_locks', locked::text, true);
END $$;

CREATE FUNCTION ringfence.check_version_so_far(state jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.checks_positions(state->'attempt') AND state #>> '{attempt,expected_versions}' IS NULL THEN
        RETURN;
    END IF;
    IF state #> '{attempt,compare}' = 'true' AND state #> '{verdict,protected}' = 'true' THEN
        PERFORM ringfence.final_version(state->'attempt', state->'verdict');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 21 $$;
INSERT INTO ringfence.migrations VALUES (21);
