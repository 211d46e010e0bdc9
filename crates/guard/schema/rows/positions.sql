-- Read positions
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
--   RESOURCE;body=POSITION      The request's body was first sent on the basis of this older position. See `same_body.sql`.
--   reads=checked               Each resource with a direct read must not have changed, even if the write leaves it alone.
--   writer=ID                   The writer whose own changes do not conflict.
--   RESOURCE;0=POSITION         They do if this is the route's resource, because the caller's read is older. The position has no meaning.
--
-- A position can miss a change that its read has shown, as it does beside many open transactions. A version depends on no snapshot, so a
-- resource that still has the version of its direct read does not conflict. If the version differs, the position decides.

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

-- Returns the kind of a header's item: `general`, `direct`, `version`, `body`, `checked`, `writer`, or null if it is invalid.
CREATE FUNCTION ringfence.position_kind(item text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN item ~ '^writer=[0-9a-f]{32}$' THEN 'writer'
        WHEN item = 'reads=checked' THEN 'checked'
        WHEN item !~ '^([A-Za-z0-9._:@+~/-]+(;[0-9]{1,19}|;body)?=)?[0-9a-f]{20}[.][0-9a-f]{13}(-[0-9a-f]{1,8}){0,8}$' THEN NULL
        WHEN strpos(item, ';body=') > 0 THEN 'body'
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
CREATE FUNCTION ringfence.parse_positions(
    header text, own_id text DEFAULT NULL, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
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
    IF own_id IS NULL THEN
        own_id := (SELECT database_id FROM ringfence.history WHERE is_only_row);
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

-- Returns whether the rows that an attempt changes are checked against its positions. A missing member counts as false. For an external
-- effect that would be too late, so `check_reads` checks only its resource.
CREATE FUNCTION ringfence.checks_positions(attempt jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->>'check_positions', 'false') <> 'false' AND attempt->>'deadline_ms' IS NULL
$$;

-- Returns what a header says about one resource: the `known` position of `position_for`, its `direct` read, the `general` positions as a
-- list, and the `writer`. An SDK's header can have 64 direct reads, so this finds the items in it without parsing the others.
CREATE FUNCTION ringfence.positions_of(
    header text, resource text, own_id text, OUT known text, OUT direct text, OUT general text, OUT writer text, OUT is_valid boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    pieces text[];
    sent record;
BEGIN
    -- Counted repetitions would make this expression many times slower, so the lengths are checked apart.
    IF header ~ '^[0-9a-f]+[.][0-9a-f]+(-[0-9a-f]+)*(,[A-Za-z0-9._:@+~/-]+(;[0-9]+)?=[0-9a-f]+[.][0-9a-f]+(-[0-9a-f]+)*)*'
        '(,reads=checked)?,writer=[0-9a-f]+$'
    THEN
        pieces := string_to_array(header, ',' || resource || '=');
        general := split_part(header, ',', 1);
        direct := split_part(pieces[2], ',', 1);
        known := coalesce(direct, general);
        writer := split_part(header, ',writer=', 2);
        is_valid := true;
        IF pieces[3] IS NULL AND octet_length(writer) = 32 AND (octet_length(header) <= 2400 OR ringfence.fits_limits(header))
            AND substr(known, 12, 4) = own_id
            AND ringfence.has_position_lengths(known) AND ringfence.has_position_lengths(general)
        THEN
            RETURN;
        END IF;
    END IF;

    sent := ringfence.parse_positions(header, own_id);
    known := ringfence.position_for(resource, sent.general, sent.direct);
    direct := sent.direct->>resource;
    general := nullif(array_to_string(sent.general, ','), '');
    writer := sent.writer;
    is_valid := sent.is_valid;
END $$;

-- Returns whether the parts of a position are certainly not too long or too short.
CREATE FUNCTION ringfence.has_position_lengths(read_position text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT read_position || '-' LIKE '____________________._____________-%' AND strpos(read_position || '-', '-') = 35
        AND (octet_length(read_position) = 34 OR read_position ~ '^[^-]*(-[^-]{1,8}){1,8}$')
$$;

-- Returns whether a well-formed header has at most 8,192 bytes and 64 direct reads. One of 2,400 bytes has no room for more.
CREATE FUNCTION ringfence.fits_limits(header text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN octet_length(header) <= 8192
        AND cardinality(string_to_array(header, '=')) - cardinality(string_to_array(header, ';')) <= 65 + (strpos(header, ',reads=checked') > 0)::integer;
END $$;
