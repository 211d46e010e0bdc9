-- 13. Read positions
--
-- A position is a snapshot from before a read. A write conflicts on a resource if another writer's change record is not visible in the
-- position from which the caller knows that resource. The check runs after the handler, which then holds its row locks. So a person has
-- either committed, which the check sees, or writes after the agent. Nothing is stored for a read.
--
-- A position is `EPOCH.ENDED-AGE-AGE…` in hexadecimal. ENDED counts the transactions that it sees, which only rises within an epoch, so
-- positions sort by age. Each AGE is the distance from the snapshot's `xmax` to a transaction that was in progress.
--
-- EPOCH has 11 digits of a time, 4 of the database's ID and 5 of a hash. One host can serve several databases, and a caller cannot tell to
-- which of them a URL leads. So it sends the positions of all, and each database picks its own. Epochs from before migration 25 have no
-- ID, start with a digit below 8, and count for every database.
--
-- The header `Ringfence-Read-Position` is a list of these items:
--   POSITION                    Applies to every resource that has none of its own.
--   RESOURCE=POSITION           From a direct read, which has shown all of the resource.
--   RESOURCE;VERSION=POSITION   The version of that read. The position ties it to the read and to its epoch.
--   writer=ID                   The writer whose own changes do not conflict.
--   RESOURCE;0=POSITION         They do if this is the route's resource, because the caller's copy is older. The position has no meaning.
--
-- A position can miss a change that its read has shown, as it does beside many open transactions. A version depends on no snapshot, so a
-- resource that still has the version of its direct read does not conflict. If the version differs, the position decides.
--
-- A write adds these to the settings of section 10:
--   ringfence.writer             The ID for its change records.
--   ringfence.checks_positions   `on` if the triggers must note every row, also one of the subject or one that keeps its values.
--   ringfence.subject_read       An array for `may_have_missed`: a header, a resource, the snapshot from which that header knows the resource,
--                                its writer, and the `restored_unix_ms` of that snapshot's epoch. It holds for any write in the transaction.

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

-- Names the period in which the transaction IDs of this database can be compared. A restore or a crash can reuse IDs, so a reseed and
-- each start or recovery of the server begin a new epoch. It starts with a time, so that epochs rise. The start time covers a
-- restored copy of a stopped server, which needs no recovery. The result is null if the epoch is unknown.
CREATE FUNCTION ringfence.epoch() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    started_unix_ms bigint := 1000 * date_part('epoch', pg_postmaster_start_time());
    restored_unix_ms bigint;
    recovered_unix_ms bigint;
    database_id text;
    database_oid oid;
    database text;
    rest bigint;
BEGIN
    -- A standby cannot read an unlogged table.
    IF pg_is_in_recovery() THEN
        RETURN NULL;
    END IF;
    SELECT history.restored_unix_ms, history.database_id, (SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row),
        (SELECT oid FROM pg_database WHERE datname = current_database())
    INTO restored_unix_ms, database_id, recovered_unix_ms, database_oid FROM ringfence.history WHERE is_only_row;
    recovered_unix_ms := coalesce(recovered_unix_ms, ringfence.notice_recovery());
    IF recovered_unix_ms IS NULL THEN
        RETURN NULL;
    END IF;

    database := concat_ws(' ', started_unix_ms, recovered_unix_ms, 'ringfence.changes'::regclass::oid, database_oid);
    -- The time of a reseed is added and not hashed, so the epoch also rises if the reseed began before a refill and commits after it.
    rest := ('x' || encode(sha256(database::bytea), 'hex'))::bit(20)::bigint + coalesce(restored_unix_ms, 0);
    RETURN to_hex((1::bigint << 43) + greatest(started_unix_ms, restored_unix_ms, recovered_unix_ms) + (rest >> 20))
        || database_id || lpad(to_hex(rest & x'fffff'::bigint), 5, '0');
END $$;

-- Returns whether a position can be from the database with this ID.
CREATE FUNCTION ringfence.is_of_database(read_position text, database_id text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT read_position COLLATE "C" < '8' OR substr(read_position, 12, 4) = database_id
$$;

-- Returns the position for a read that starts now. It lists at most 8 transactions in progress, and sees nothing from the ninth on.
-- It is STABLE so that it uses the snapshot of the caller's statement, which may also load the content.
CREATE FUNCTION ringfence.read_position() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    snapshot txid_snapshot := txid_current_snapshot();
    first_unseen bigint := txid_snapshot_xmax(snapshot);
    -- A snapshot omits its own transaction, whose later changes the read does not show.
    running bigint[] := ARRAY(
        SELECT id FROM (SELECT txid_snapshot_xip(snapshot) UNION SELECT txid_current_if_assigned()) AS listed (id)
        WHERE id < first_unseen ORDER BY id LIMIT 9);
    epoch text := ringfence.epoch();
BEGIN
    -- A standby's snapshot does not list the transactions in progress.
    IF pg_is_in_recovery() THEN
        RAISE 'a standby has no read positions; send the reads of agents to the primary' USING ERRCODE = 'RF500';
    END IF;
    -- No database has this epoch, so the position conflicts with everything.
    IF epoch IS NULL THEN
        RETURN '00000000000000000000.0000000000000';
    END IF;

    first_unseen := coalesce(running[9], first_unseen);
    running := running[:8];
    RETURN concat(epoch, '.', lpad(to_hex(first_unseen - cardinality(running)), 13, '0'),
        (SELECT string_agg('-' || to_hex(first_unseen - id), '' ORDER BY id) FROM unnest(running) AS id));
END $$;

-- Returns the header for a direct read that starts now. It has no version if the resource certainly has no row.
-- One statement takes both values, because a version from before a failover must not get a position from after it.
--
-- A conflict names a row as the triggers spell it, so the header does too, even if the URL has an uppercase UUID.
CREATE FUNCTION ringfence.direct_read(resource text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    read_position text := ringfence.read_position();
    current_row record := ringfence.find_version(resource);
BEGIN
    resource := coalesce(current_row.stored_name, resource);
    RETURN concat_ws(',', resource || '=' || read_position, resource || ';' || current_row.version || '=' || read_position);
END $$;

-- Returns the snapshot of a position, or null if the position is not from the past of this epoch.
CREATE FUNCTION ringfence.snapshot_of(read_position text, epoch text) RETURNS txid_snapshot LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    numbers text[] := string_to_array(split_part(read_position, '.', 2), '-');
    ended bigint := ('x' || lpad(numbers[1], 16, '0'))::bit(64)::bigint;
    first_unseen bigint := ended + cardinality(numbers) - 1;
    running bigint[] := '{}';
    first_running bigint;
BEGIN
    IF cardinality(numbers) > 1 THEN
        running := ARRAY(SELECT first_unseen - ('x' || lpad(age, 16, '0'))::bit(64)::bigint FROM unnest(numbers[2:]) AS age ORDER BY 1);
    END IF;
    first_running := coalesce(running[1], first_unseen);

    IF NOT starts_with(read_position, epoch) OR first_unseen > txid_snapshot_xmax(txid_current_snapshot())
        OR first_running < 1 OR ended = 0 OR first_unseen = ANY (running)
    THEN
        RETURN NULL;
    END IF;
    RETURN format('%s:%s:%s', first_running, first_unseen, array_to_string(running, ','));
END $$;

-- Returns the kind of a header's item: `general`, `direct`, `version`, `writer`, or null if it is invalid.
CREATE FUNCTION ringfence.position_kind(item text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN item ~ '^writer=[0-9a-f]{32}$' THEN 'writer'
        WHEN item !~ '^([A-Za-z0-9._:@+~/-]+(;[0-9]{1,19})?=)?[0-9a-f]{20}[.][0-9a-f]{13}(-[0-9a-f]{1,8}){0,8}$' THEN NULL
        WHEN strpos(item, ';') > 0 THEN 'version'
        WHEN strpos(item, '=') > 0 THEN 'direct'
        ELSE 'general' END
$$;

-- Splits a header into its items.
CREATE FUNCTION ringfence.position_items(header text) RETURNS TABLE (kind text, resource text, value text, ordinal bigint)
LANGUAGE sql IMMUTABLE AS $$
    SELECT ringfence.position_kind(item), split_part(item, '=', 1), substr(item, strpos(item, '=') + 1), ordinal
    FROM unnest(string_to_array(header, ',')) WITH ORDINALITY AS items (padded, ordinal), btrim(padded COLLATE "C", E' \t') AS item
    WHERE item <> ''
$$;

-- Parses a header. `general` has the oldest position of each epoch, of which two are enough to show that one is foreign. `direct` maps
-- resources to their positions.
--
-- A direct read counts towards `general` too, because its caller can build any write on it. The exception is a header that starts with a
-- plain position and ends with a writer, as those of a gateway, an SDK and a write's response do. Its sender has already chosen the
-- oldest position, and can have kept older direct reads from an earlier attempt.
--
-- The positions of other databases are left out, unless `general` would then be empty. The caller may have read a database that this one
-- has replaced, so its write must not pass for one that is based on no read.
CREATE FUNCTION ringfence.parse_positions(header text, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    own_id text := (SELECT database_id FROM ringfence.history WHERE is_only_row);
    item text COLLATE "C";
    kind text;
    value text COLLATE "C";
    starts_plain boolean;
    direct_values text[] := '{}';
BEGIN
    is_valid := coalesce(octet_length(header), 0) <= 8192;
    IF NOT is_valid THEN
        RETURN;
    END IF;

    -- Each write parses its header, and PostgreSQL takes longer to start a query for that than to run this loop.
    general := '{}';
    FOREACH item IN ARRAY coalesce(string_to_array(header, ','), '{}') LOOP
        item := btrim(item, E' \t');
        CONTINUE WHEN item = '';
        kind := ringfence.position_kind(item);
        value := substr(item, strpos(item, '=') + 1);
        starts_plain := coalesce(starts_plain, kind = 'general', false);

        IF kind = 'general' THEN
            general := general || value;
        ELSIF kind = 'writer' THEN
            writer := coalesce(writer, value);
        ELSIF kind = 'direct' THEN
            direct_values := direct_values || value;
            IF ringfence.is_of_database(value, own_id) THEN
                direct := coalesce(direct, '{}') || jsonb_build_object(split_part(item, '=', 1), least(value, direct->>split_part(item, '=', 1)));
            END IF;
        ELSIF kind IS NULL THEN
            is_valid := false;
        END IF;
    END LOOP;
    is_valid := is_valid AND cardinality(direct_values) <= 64;

    IF (starts_plain AND kind = 'writer') IS NOT TRUE THEN
        general := general || direct_values;
    END IF;
    IF cardinality(general) > 1 THEN
        general := ARRAY(
            SELECT min(sent COLLATE "C") FROM (
                SELECT sent, is_own, bool_or(is_own) OVER () AS has_own FROM unnest(general) AS sent, ringfence.is_of_database(sent, own_id) AS is_own
            ) AS counted
            WHERE is_own OR NOT has_own GROUP BY split_part(sent, '.', 1) ORDER BY 1 LIMIT 2);
    END IF;
END $$;

-- Returns the position from which a parsed header knows a resource, or null if it has none or those of several epochs. A null resource
-- stands for any that has no direct read.
CREATE FUNCTION ringfence.position_for(resource text, general text[], direct jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(direct->>resource, CASE WHEN cardinality(general) = 1 THEN general[1] END)
$$;

-- Returns the positions of an attempt's approval, in the form whose plain position stands for all other reads. The cluster reorders a
-- long header when it shortens it, and the write's own header has been checked in full.
CREATE FUNCTION ringfence.approved_positions(attempt jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT concat_ws(',', min(value COLLATE "C") FILTER (WHERE kind = 'general'), attempt #>> '{approval,read_positions}',
        'writer=' || min(value) FILTER (WHERE kind = 'writer'))
    FROM ringfence.position_items(attempt #>> '{approval,read_positions}')
$$;

-- Maps resources to the versions of their direct reads. `direct` is from `parse_positions`. A client that has limited a read to an older
-- position has thereby voided its version.
CREATE FUNCTION ringfence.read_versions(header text, direct jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(name, version), '{}') FROM (
        SELECT name, min(version) AS version
        FROM ringfence.position_items(header), split_part(resource, ';', 1) AS name, split_part(resource, ';', 2) AS version
        WHERE kind = 'version' GROUP BY name HAVING min(version) = max(version) AND bool_or(value = direct->>name)) AS agreed);
END $$;

-- Adds `matched` to an attempt whose `If-Match` has passed the admission: the `resource`, its admitted `version`, and the `present` one
-- without the write's own change. `lack_of_read` takes that for a read if there is no position.
CREATE FUNCTION ringfence.with_match(attempt jsonb, verdict jsonb, is_admitted boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    present bigint := verdict->>'version';
BEGIN
    IF present IS NULL OR attempt #>> '{expected_versions,0}' IS NULL THEN
        RETURN attempt - 'matched';
    END IF;

    IF is_admitted THEN
        present := (ringfence.sum_changes(verdict->>'subject', ARRAY(SELECT jsonb_array_elements_text(verdict->'families')))).version
            - (current_setting('ringfence.subject_state') <> '')::integer - ringfence.earlier_weight();
    END IF;
    RETURN attempt || jsonb_build_object('matched',
        jsonb_build_object('resource', verdict->'subject', 'version', verdict->'version', 'present', present));
END $$;

-- Returns whether the rows that an attempt changes are checked against its positions. A missing member counts as false. For an external
-- effect that would be too late, so `compare_reads` checks only its resource.
CREATE FUNCTION ringfence.checks_positions(attempt jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->>'check_positions', 'false') <> 'false' AND attempt->>'deadline_ms' IS NULL
$$;

-- Calls `compare_version`, and checks the attempt's positions for its own resource. That keeps a stale write from its handler and its
-- approver, and covers an ORM that skips the UPDATE because a person has set the same value. Returns a rejection, or the members to
-- add to the verdict.
CREATE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_checked boolean := coalesce(attempt->>'check_positions', 'false') <> 'false';
    is_effect boolean := is_checked AND attempt->>'deadline_ms' IS NOT NULL;
    verdict jsonb;
    subject text;
    sent record;
    own ringfence.written_resource[];
    is_outdated boolean;
    database_id text;
    restored_unix_ms bigint;
    rejection jsonb;
    ignored boolean;
BEGIN
    IF is_effect THEN
        PERFORM ringfence.wait_for_rows(attempt);
    END IF;
    verdict := ringfence.compare_version(attempt);
    subject := verdict->>'subject';
    IF verdict->>'verdict' = 'refused' THEN
        RETURN verdict;
    END IF;

    -- The route of an effect need not be protected, and cannot know whether a protected table has its resource.
    IF is_effect AND attempt->'compare' IS DISTINCT FROM 'true' THEN
        is_checked := subject IS NOT NULL AND attempt->>'positions' IS NOT NULL;
        IF NOT is_checked AND verdict->>'version' IS NOT NULL THEN
            RAISE 'an external effect on the protected resource % cannot be checked, because the service returns no read positions; '
                'declare the route `protected`, or set `positions` to false if the effect depends on no read', subject USING ERRCODE = 'RF500';
        END IF;
    END IF;
    IF attempt->>'positions' IS NULL AND NOT is_checked THEN
        RETURN coalesce(ringfence.check_shared(attempt, is_admitted => false), verdict);
    END IF;
    sent := ringfence.parse_positions(attempt->>'positions');
    -- This precedes the call of `epoch`, so that a reseed between the two voids `ringfence.subject_read`.
    SELECT history.database_id, history.restored_unix_ms INTO database_id, restored_unix_ms FROM ringfence.history WHERE is_only_row;

    IF is_checked THEN
        IF (CASE WHEN is_effect THEN attempt->'disregards_independent' = 'true' ELSE attempt->'compare' IS DISTINCT FROM 'true' END) THEN
            RAISE 'check_positions needs compare, and an external effect cannot disregard independent columns' USING ERRCODE = 'RF500';
        END IF;
        IF NOT sent.is_valid THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                '`Ringfence-Read-Position` is invalid; send the values from the service''s responses, with at most 64 direct reads and 8,192 bytes'));
        END IF;
        IF subject IS NULL AND attempt #>> '{expected_versions,0}' IS NOT NULL THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                format('%s has no version; remove `If-Match`, and send `Ringfence-Read-Position`', attempt->>'resource')));
        END IF;

        attempt := ringfence.with_match(attempt, verdict, is_admitted => false);
        IF verdict->>'version' IS NOT NULL AND attempt->>'check_positions' = 'direct' AND sent.direct->>subject IS NULL
            AND NOT (attempt ? 'matched' AND sent.general = '{}')
        THEN
            RETURN ringfence.conflict_rejection('precondition_required', ARRAY[subject], 'this route needs a direct read of %s');
        END IF;
        -- The handler may change other resources again, as each save of an order does with the stock.
        is_outdated := strpos(',' || translate(attempt->>'positions', E' \t', ''), ',' || subject || ';0=') > 0;
        -- An effect has no later check, so this one also covers a resource that was deleted, and every action.
        IF is_outdated OR (CASE WHEN is_effect THEN subject IS NOT NULL ELSE verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' END) THEN
            FOR place IN 0..jsonb_array_length(verdict->'families') - 1 LOOP
                own := own || (subject, verdict->'families'->>place, verdict->>'version' IS NULL, false)::ringfence.written_resource;
            END LOOP;
            ignored := set_config('ringfence.subject_read', ARRAY[attempt->>'positions', subject,
                ringfence.snapshot_of(ringfence.position_for(subject, sent.general, sent.direct), ringfence.epoch())::text,
                sent.writer, restored_unix_ms::text]::text, true) IS NULL;
            rejection := ringfence.lack_of_read(CASE WHEN is_outdated
                THEN jsonb_set(attempt, '{positions}', to_jsonb(replace(attempt->>'positions', coalesce(sent.writer, ''), repeat('0', 32))))
                ELSE attempt END, own);
        END IF;
    END IF;

    rejection := coalesce(rejection, ringfence.check_shared(attempt, is_admitted => false));

    -- The response must not advance the caller's position, because it shows nothing of the other resources that the caller has read.
    -- It has no version either, which would cover a change that this write has disregarded.
    -- A caller that has read only other databases gets its first position of this one.
    IF NOT ringfence.is_of_database(sent.general[1], database_id) THEN
        sent.general := '{}';
    END IF;
    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
END $$;

-- Waits for the open changes of an effect's resource, which no position shows yet. A person may be in the middle of the same refund. With
-- `may_hold_rows`, the request has another open transaction that has written or locked a row, so it could be waiting for itself.
CREATE FUNCTION ringfence.wait_for_rows(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    tables record := ringfence.tables_of(attempt->>'resource');
BEGIN
    IF tables.families IS NULL OR attempt->'may_hold_rows' = 'true' THEN
        RETURN;
    END IF;
    IF tables.has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    PERFORM set_config('lock_timeout', ringfence.yield_timeout_ms(), true);
    PERFORM ringfence.lock_rows(attempt->>'resource', family) FROM unnest(tables.families) AS family;
    PERFORM set_config('lock_timeout', own_timeout, true);
END $$;

-- A resource in which a write has inserted, updated or deleted a row. `is_new` means that it had no row before.
CREATE TYPE ringfence.written_resource AS (resource text COLLATE "C", family text COLLATE "C", is_new boolean, sets_independent boolean);

-- Checks the rows that the triggers have noted for the current write. Returns a rejection, or null.
CREATE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    -- A deferred trigger can change a new resource again, after the note of its insertion is gone.
    inserted jsonb := coalesce(state->'inserted', '{}');
    has_added boolean := current_setting('ringfence.has_added', true) = 'on';
    written ringfence.written_resource[];
    ignored boolean;
BEGIN
    written := ARRAY(
        SELECT (resource, family, CASE
                WHEN inserted ? resource THEN true
                WHEN bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource, array_agg(table_number) FILTER (WHERE has_added),
                    array_agg(added_rows) FILTER (WHERE has_added), array_agg(removes_old_row) FILTER (WHERE has_added))
                ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL AND operation <> 'RULES' GROUP BY resource, family);
    IF has_added THEN
        PERFORM set_config('ringfence.write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text, true)
        FROM unnest(written) WHERE is_new HAVING count(*) > 0;
    END IF;

    ignored := ringfence.lock_resources(written) IS NULL;
    RETURN ringfence.check_written(state, written);
END $$;

-- Returns a rejection unless the positions of a write allow it to change these resources. `state` is its `ringfence.write`.
CREATE FUNCTION ringfence.check_written(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    has_new_layout boolean;
BEGIN
    IF cardinality(written) = 1 THEN
        has_new_layout := (ringfence.tables_of((written[1]).resource)).has_new_layout;
    ELSE
        has_new_layout := (SELECT bool_or((ringfence.tables_of(example)).has_new_layout)
            FROM (SELECT min(resource) AS example FROM unnest(written) GROUP BY family) AS families);
    END IF;
    IF has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    state := jsonb_set(state, '{attempt}', ringfence.with_match(state->'attempt', state->'verdict', is_admitted => true));
    IF state #> '{attempt,disregards_independent}' = 'true' THEN
        RETURN ringfence.check_independent(state, written);
    END IF;
    RETURN ringfence.lack_of_read(state->'attempt', written);
END $$;

-- Makes two agents that change different rows of one resource take turns, so that the second sees the record of the first. PostgreSQL
-- has room for few locks, so a large write leaves out the resources that have only one row, whose row lock does the same. If many
-- remain, it takes one lock that excludes all other checked writes.
CREATE FUNCTION ringfence.lock_resources(written ringfence.written_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    single_rows text[] := '{}';
    resources text[];
    name text;
    ignored boolean;
BEGIN
    IF cardinality(written) > 64 THEN
        single_rows := ARRAY(SELECT family FROM ringfence.protected_tables WHERE number > 0 GROUP BY family HAVING count(*) = 1 AND bool_and(is_parent));
    END IF;
    IF cardinality(written) = 1 AND NOT (written[1]).is_new THEN
        resources := ARRAY[(written[1]).resource];
    ELSE
        resources := ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new AND family <> ALL (single_rows) ORDER BY resource);
    END IF;

    IF cardinality(resources) > 64 THEN
        PERFORM ringfence.lock_all_resources();
    ELSIF cardinality(resources) > 0 THEN
        ignored := pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0)) IS NULL;
        FOREACH name IN ARRAY resources LOOP
            ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || name, 0)) IS NULL;
        END LOOP;
    END IF;
END $$;

-- Waits for the other large writes, because giving up would repeat a long handler only to meet them again. The short timeout of an agent
-- is not needed here: the holders are agents, which do not wait long for a person.
CREATE FUNCTION ringfence.lock_all_resources() RETURNS void LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subjects', 0));
END $$;

-- Does the work of `lack_of_read` for a write that is declared to leave the independent columns alone, and rejects it if it has not.
CREATE FUNCTION ringfence.check_independent(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    changed text := (SELECT min(resource) FROM unnest(written) WHERE sets_independent AND NOT is_new);
BEGIN
    IF changed IS NULL THEN
        RETURN ringfence.lack_of_read(state->'attempt', written);
    END IF;

    -- A handler that saves whole rows puts back the quantity that it has loaded. A retry loads it again, and keeps its approval.
    IF ringfence.has_unseen_change(changed, (state #>> '{verdict,snapshot}')::txid_snapshot, NULL, false) THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', changed,
            'detail', format('%s changed during the request; retry with the same key', changed)));
    END IF;

    -- Middleware can have loaded the row before the admission. Only without any conflict is the declaration certainly wrong.
    RETURN coalesce(ringfence.lack_of_read(state->'attempt', written), ringfence.refusal('action_not_permitted', jsonb_build_object(
        'resource', changed, 'detail', format('the write changes an independent column of %s, but its route declares that this command '
            'does not; change that column in another write, or ask the service''s owner to correct the route', changed))));
END $$;

-- Returns the start of a conflict's message. A position from another epoch conflicts even if nothing has changed.
CREATE FUNCTION ringfence.describe_change(header text, resources text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
BEGIN
    IF NOT ringfence.is_of_database(sent.general[1], (SELECT database_id FROM ringfence.history WHERE is_only_row)) THEN
        RETURN '%s is in a database from which the caller has no position, so it may have changed';
    ELSIF EXISTS (SELECT FROM unnest(resources) AS resource WHERE NOT starts_with(coalesce(sent.direct->>resource, sent.general[1]), epoch)) THEN
        RETURN '%s may have changed, because the database restarted or was replaced';
    END IF;
    RETURN '%s changed';
END $$;

-- Spares most writes `find_conflicts`, which parses the header and computes the epoch again. It returns false only if that would find
-- nothing: the write has changed just its subject, no record of another writer is newer than its read, and the epoch is the same. Only a
-- reseed can begin an epoch during a transaction, because a restart or a recovery ends that.
CREATE FUNCTION ringfence.may_have_missed(header text, written ringfence.written_resource[]) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    known text[] := nullif(current_setting('ringfence.subject_read', true), '');
    subject text := known[2];
    snapshot txid_snapshot := known[3];
    of_writer uuid := known[4];
    known_restore bigint := known[5];
    item ringfence.written_resource := written[1];
BEGIN
    IF (cardinality(written) = 1 AND header = known[1] AND item.resource = subject AND snapshot IS NOT NULL) IS NOT TRUE THEN
        RETURN true;
    END IF;
    RETURN NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row AND restored_unix_ms IS NOT DISTINCT FROM known_restore)
        OR EXISTS (SELECT FROM ringfence.changes
            WHERE resource = ANY (ARRAY[subject, item.family]) AND transaction_id >= txid_snapshot_xmin(snapshot)
                AND NOT txid_visible_in_snapshot(transaction_id, snapshot) AND (resource = subject AND writer = of_writer) IS NOT TRUE);
END $$;

-- Returns a rejection unless the caller has seen the present state of these resources, and had seen it when it requested its approval.
--
-- Beside a position, `If-Match` excuses nothing, because a tool may just have fetched an ETag whose content its model has not seen.
CREATE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean;
    result record;
    matched text;
    has_changed boolean;
BEGIN
    IF attempt->>'approval' IS NULL AND NOT ringfence.may_have_missed(attempt->>'positions', written) THEN
        RETURN NULL;
    END IF;

    disregards := coalesce(attempt->'disregards_independent' = 'true', false);
    result := ringfence.find_conflicts(attempt->>'positions', written, disregards);
    matched := attempt #>> '{matched,resource}';
    has_changed := attempt #> '{matched,present}' <> attempt #> '{matched,version}';
    IF NOT result.has_position AND matched = ANY (result.resources) THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint, attempt);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources <> '{}' AND NOT result.has_position THEN
        RETURN ringfence.conflict_rejection('precondition_required', result.resources,
            'the write changes %s, but has no `Ringfence-Read-Position` from a read');
    ELSIF result.resources <> '{}' THEN
        RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources,
                ringfence.describe_change(attempt->>'positions', result.resources) || ' after the read on which this write is based'),
            attempt, attempt->>'positions', written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN NULL;
    END IF;

    result := ringfence.find_conflicts(ringfence.approved_positions(attempt), written, disregards);
    -- An approval that names no version would also fit a write that has read a change from during the wait.
    IF NOT result.has_position AND matched = ANY (result.resources)
        AND trim('"' FROM attempt #>> '{approval,expected_version}') = attempt #>> '{matched,version}'
    THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint, attempt);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources = '{}' THEN
        RETURN NULL;
    ELSIF result.has_position THEN
        RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources,
                ringfence.describe_change(ringfence.approved_positions(attempt), result.resources)
                    || ' after the read on which the approval is based, so the write needs a new approval'),
            attempt, ringfence.approved_positions(attempt), written);
    END IF;
    RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the version', 'detail',
        'the approval has no read positions; request a new one with the write''s `Ringfence-Read-Position` in `read_positions`, '
        'or for a write with only `If-Match`, with that version in `expected_version`'));
END $$;

-- Returns the resources that conflict with the positions in a header. It stops at 65, which is more than a caller can read directly.
CREATE FUNCTION ringfence.find_conflicts(
    header text, written ringfence.written_resource[], disregards_independent boolean, OUT resources text[], OUT has_position boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
    general txid_snapshot := ringfence.snapshot_of(ringfence.position_for(NULL, sent.general, sent.direct), epoch);
    snapshot txid_snapshot;
    item ringfence.written_resource;
    conflicts boolean;
    versions jsonb;
BEGIN
    resources := '{}';
    has_position := coalesce(sent.general <> '{}', false);
    IF general IS NOT NULL AND cardinality(written) > 64 THEN
        written := ringfence.may_conflict(written, general, sent.direct);
    END IF;
    IF cardinality(written) IS DISTINCT FROM 1 THEN
        written := ARRAY(SELECT DISTINCT listed FROM unnest(written) AS listed ORDER BY listed);
    END IF;

    FOREACH item IN ARRAY written LOOP
        snapshot := CASE WHEN sent.direct ? item.resource THEN ringfence.snapshot_of(sent.direct->>item.resource, epoch) ELSE general END;

        IF NOT has_position THEN
            conflicts := NOT item.is_new;
        ELSIF snapshot IS NULL THEN
            -- The position is foreign, so the caller may have read anything that has ever existed.
            conflicts := ringfence.has_existed(item);
        ELSE
            -- A record of the whole family spares an unused ID, because the caller cannot read one that the server has yet to choose.
            conflicts := ringfence.has_unseen_change(item.resource, snapshot, sent.writer::uuid, disregards_independent AND NOT item.sets_independent)
                OR (ringfence.has_unseen_change(item.family, snapshot, NULL, false) AND ringfence.has_existed(item));

            -- Most writes have no conflict, and are spared the versions.
            IF conflicts AND sent.direct ? item.resource THEN
                versions := coalesce(versions, ringfence.read_versions(header, sent.direct));
                conflicts := NOT ringfence.is_at_version(item, versions->>item.resource);
            END IF;
        END IF;

        IF conflicts AND item.resource <> ALL (resources) THEN
            resources := resources || item.resource;
            EXIT WHEN cardinality(resources) > 64;
        END IF;
    END LOOP;
END $$;

-- Spares a bulk write most of its checks. It returns the resources that have a direct read, or for which `has_unseen_change` could find
-- a record, also of their family.
CREATE FUNCTION ringfence.may_conflict(written ringfence.written_resource[], general txid_snapshot, direct jsonb) RETURNS ringfence.written_resource[]
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(general);
    names text[] := ARRAY(SELECT resource FROM unnest(written) UNION ALL SELECT DISTINCT family FROM unnest(written));
    suspects jsonb;
BEGIN
    SELECT coalesce(jsonb_object_agg(resource, true), '{}') || coalesce(direct, '{}') INTO suspects FROM ringfence.changes
    WHERE resource = ANY (names) AND transaction_id >= first_running
        AND (transaction_id IS DISTINCT FROM own_id OR newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0);
    RETURN ARRAY(SELECT item FROM unnest(written) AS item WHERE suspects <> '{}' AND suspects ?| ARRAY[resource, family]);
END $$;

-- Returns whether a resource is at a version, apart from the changes of this transaction's writes. A sum or a new layout that this
-- transaction has recorded counts, because it stands for the changes of other transactions.
CREATE FUNCTION ringfence.is_at_version(item ringfence.written_resource, version text) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    own_writer uuid := nullif(current_setting('ringfence.writer', true), '');
    families text[];
    own_weight bigint;
BEGIN
    IF version IS NULL THEN
        RETURN false;
    END IF;

    -- If another template hides the row's own, the version does not count a `TRUNCATE` of its table.
    families := (ringfence.tables_of(item.resource)).families;
    IF (item.family = ANY (families)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes
        WHERE resource = item.resource AND transaction_id = ANY (ringfence.earlier_ids() || own_id) AND writer = own_writer AND newest_merged_id IS NULL);
    RETURN ((ringfence.sum_changes(item.resource, families)).version - own_weight)::text = version;
END $$;

-- Returns whether a resource had a row or a change record before this transaction.
CREATE FUNCTION ringfence.has_existed(item ringfence.written_resource) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN NOT item.is_new OR EXISTS (
        SELECT FROM ringfence.changes WHERE resource = item.resource AND transaction_id IS DISTINCT FROM txid_current_if_assigned()
            AND transaction_id <> ALL (ringfence.earlier_ids()));
END $$;

-- Returns whether another writer has made a change to a resource, or to a family, that a snapshot does not see.
CREATE FUNCTION ringfence.has_unseen_change(of_resource text, snapshot txid_snapshot, of_writer uuid, disregards_independent boolean)
RETURNS boolean LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(snapshot);
    present txid_snapshot := txid_current_snapshot();
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id >= first_running AND CASE
        WHEN txid_visible_in_snapshot(transaction_id, snapshot) OR newest_merged_id < first_running THEN false
        WHEN writer = of_writer OR (is_independent AND disregards_independent) THEN false
        -- This transaction can stand for others, if it has compacted their records before its admission or has noticed a new layout.
        WHEN transaction_id = own_id OR transaction_id = ANY (ringfence.earlier_ids()) THEN newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0
        -- A record that was restored from another server can have an ID that this one has not reached.
        ELSE txid_visible_in_snapshot(transaction_id, present) END);
END $$;

-- Builds a rejection that names the resources to read. They replace `%s` in `problem`.
CREATE FUNCTION ringfence.conflict_rejection(error text, resources text[], problem text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(error, jsonb_build_object('resource', resources[1], 'resources', resources[:64], 'detail', CASE
        WHEN cardinality(resources) > 64 THEN format(problem, 'more than 64 resources')
            || '; split the write into parts of at most 64, and read the resources of each part'
        ELSE format(problem, array_to_string(resources, ', '))
            || '; read each resource at its own URL, without a query, and check whether your change is still needed'
            || CASE WHEN ringfence.is_parentless(array_to_string(resources, ','))
                THEN '; `~null` marks a row without a parent, which has no such URL, so repeat all reads in a new run' ELSE '' END END))
$$;
