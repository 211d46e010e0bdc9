-- Who changed which column
--
-- A change record lists what it has changed as items, and never a value:
--   updated TABLE.COLUMN   inserted TABLE   deleted TABLE   unknown
--
-- A sum keeps the newest change of each item, because a union would blame its last writer for all of them. A rejection lists the changes
-- that its write has not seen. Names and actors are the application's text, so they are only ever quoted.

-- Returns the statement in which `record_N` compares the columns of an update. It fails after a column was dropped or renamed, which leaves
-- the columns unknown.
CREATE FUNCTION ringfence.comparison_source(relation regclass) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'changed := ' || ringfence.changed_items_source(relation, '{}') || ';'
$$;

-- Returns an expression for the items in which the rows `old` and `new` differ, which is null if they are equal. Types such as `json` have
-- no equality, so their bytes are compared. Every name is quoted, because PL/pgSQL reserves more words than SQL does.
CREATE FUNCTION ringfence.changed_items_source(relation regclass, ignore text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT 'nullif(array_remove(ARRAY[' || string_agg(format('CASE WHEN %s THEN %L END', format(CASE
            WHEN atttypid = ANY ('{bool, int2, int4, int8, uuid, date, timestamp, timestamptz, bytea}'::regtype[])
                THEN 'new."%1$s" IS DISTINCT FROM old."%1$s"'
            WHEN atttypid = ANY ('{text, varchar}'::regtype[]) THEN 'new."%1$s" COLLATE "C" IS DISTINCT FROM old."%1$s"'
            ELSE 'record_image_ne(ROW(new."%1$s"), ROW(old."%1$s"))' END, replace(attname, '"', '""')),
        concat('updated ', relname, '.', attname)), ', ' ORDER BY attnum) || '], NULL), ''{}'')'
    FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
    WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND attname <> ALL (ignore));
END $$;

-- Returns whether a table of these families has other columns than its recorder compares, as it has from a migration to the next `protect`.
CREATE FUNCTION ringfence.lacks_columns(families text[]) RETURNS boolean LANGUAGE plpgsql STABLE SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.protected_tables WHERE CASE WHEN family = ANY (families) THEN
        (SELECT strpos(prosrc, ringfence.comparison_source(to_regclass(table_name))) FROM pg_proc
            WHERE oid = to_regproc('ringfence.record_' || number)) = 0 END);
END $$;

-- Returns the newest change of each item in these records, apart from the changes that `seen` sees. `later_weight` is how far the version
-- has certainly advanced since. A sum counts only if all of it is later, which is why its `changed_at` is that of its first part.
CREATE FUNCTION ringfence.newest_changes(records ringfence.changes[], seen txid_snapshot)
RETURNS TABLE (item text, id bigint, changed_at timestamptz, actor text, run text, later_weight bigint) LANGUAGE sql STABLE AS $$
    SELECT item, id, changed_at, actor, run,
        later_weight + (SELECT coalesce(sum(weight), 0)::bigint FROM unnest(records) AS other WHERE other.changed_at > latest.changed_at)
    FROM (
        SELECT DISTINCT ON (item) * FROM (
            SELECT unnest(coalesce(changed, '{unknown}')) COLLATE "C", coalesce(newest_merged_id, transaction_id), coalesce(changed_at, '-infinity'),
                actor, run, 0::bigint
            FROM unnest(records) WHERE newest IS NULL
            UNION ALL
            SELECT key COLLATE "C", (value->>0)::bigint, (value->>1)::timestamptz, value->>2, value->>3, (value->>4)::bigint
            FROM unnest(records), jsonb_each(newest)
        ) AS parts (item, id, changed_at, actor, run, later_weight)
        WHERE txid_visible_in_snapshot(id, seen) IS NOT TRUE ORDER BY item, changed_at DESC) AS latest
$$;

-- Converts items to `columns`, `inserted` and `deleted`, and omits an empty list. `is_incomplete` means that one of them is `unknown`.
CREATE FUNCTION ringfence.describe_items(items text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    item text;
    columns text[];
    inserted text[];
    deleted text[];
    is_incomplete boolean;
BEGIN
    IF cardinality(items) > 1 THEN
        items := ARRAY(SELECT DISTINCT listed COLLATE "C" FROM unnest(items) AS listed ORDER BY 1);
    END IF;

    FOREACH item IN ARRAY coalesce(items, '{unknown}') LOOP
        CASE split_part(item, ' ', 1)
            WHEN 'updated' THEN columns := columns || substr(item, strpos(item, ' ') + 1);
            WHEN 'inserted' THEN inserted := inserted || substr(item, strpos(item, ' ') + 1);
            WHEN 'deleted' THEN deleted := deleted || substr(item, strpos(item, ' ') + 1);
            ELSE is_incomplete := true;
        END CASE;
    END LOOP;
    RETURN jsonb_strip_nulls(jsonb_build_object('columns', columns, 'inserted', inserted, 'deleted', deleted, 'is_incomplete', is_incomplete));
END $$;

-- Returns the `edits` of these records, newest first, and `is_incomplete`. It has the changes that a snapshot does not see, or else those
-- that make up the last `unseen_weight` of the version. A version does not show the order of commits, so that goes by their times.
--
-- A snapshot is later than the last restore, but need not see the transaction IDs that were restored from another server.
CREATE FUNCTION ringfence.edits_in(records ringfence.changes[], seen txid_snapshot, unseen_weight bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    WITH items AS (
        SELECT *, row_number() OVER (ORDER BY changed_at DESC, item) AS place FROM ringfence.newest_changes(records, seen)
        WHERE later_weight < unseen_weight IS NOT FALSE AND (seen IS NOT NULL
            AND changed_at < (SELECT to_timestamp(restored_unix_ms / 1000.0) FROM ringfence.history WHERE is_only_row)) IS NOT TRUE),
    edits AS (
        SELECT row_number() OVER (ORDER BY min(place)) AS place, ringfence.describe_items(array_agg(item)) - 'is_incomplete'
            || jsonb_strip_nulls(jsonb_build_object('actor', actor, 'run', run,
                'at', to_char(max(changed_at) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'))) AS edit
        FROM items WHERE place <= 32 GROUP BY id, actor, run)
    SELECT jsonb_build_object('edits', coalesce(jsonb_agg(edit ORDER BY place) FILTER (WHERE place <= 8), '[]'), 'is_incomplete',
        count(*) NOT BETWEEN 1 AND 8 OR EXISTS (SELECT FROM items WHERE item = 'unknown' OR place > 32))
    FROM edits
$$;

-- Returns one member of a rejection's `changes`, or null for a resource outside the attempt's lease. Without `seen` or a `read_version`
-- that this history has had, the edits are unknown. `was_absent` means that the write expected no resource, and so has seen nothing.
CREATE FUNCTION ringfence.changes_of(
    attempt jsonb, of_resource text, is_new boolean, read_version text, seen txid_snapshot, of_writer uuid, was_absent boolean DEFAULT false
) RETURNS jsonb LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
DECLARE
    families text[];
    own_id bigint := txid_current_if_assigned();
    -- A test can have made earlier requests in this transaction.
    own_run text := CASE WHEN ringfence.is_open(attempt) THEN attempt #>> '{grant,sub}' END;
    own_weight bigint;
    present bigint;
    unseen_weight bigint;
    records ringfence.changes[];
    result jsonb;
BEGIN
    IF (ringfence.cover(jsonb_build_object('grant', ringfence.expand_grant(attempt->'grant'), 'resource', of_resource))->>'error' = 'out_of_scope') THEN
        RETURN NULL;
    END IF;
    families := coalesce((ringfence.tables_of(of_resource)).families, '{}');
    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id AND run = own_run);
    present := (ringfence.sum_changes(of_resource, families)).version - own_weight;

    records := ARRAY(SELECT change FROM ringfence.changes AS change
        WHERE resource = ANY (CASE WHEN was_absent THEN '{}' ELSE families END || of_resource) AND transaction_id >= coalesce(txid_snapshot_xmin(seen), 0)
            AND (writer = of_writer OR (run = own_run AND transaction_id = ANY (ringfence.earlier_ids() || own_id))) IS NOT TRUE
        ORDER BY transaction_id DESC LIMIT 1000);
    IF seen IS NULL AND NOT was_absent THEN
        unseen_weight := present - ringfence.earlier_weight() - substring(read_version FROM '^[0-9]{1,18}$')::bigint;
        -- A restart or a restore moves versions without a record.
        IF (unseen_weight <= (SELECT sum(weight) FROM unnest(records)) OR cardinality(records) = 1000) IS NOT TRUE OR unseen_weight IS NULL THEN
            unseen_weight := 0;
        END IF;
    END IF;

    result := ringfence.edits_in(records, seen, unseen_weight);
    IF (result #>> '{edits,-1,at}')::timestamptz
        < (SELECT date_trunc('milliseconds', max(columns_since)) FROM ringfence.protected_tables WHERE number > 0 AND family = ANY (families))
    THEN
        result := result || '{"is_incomplete": true}';
    END IF;
    RETURN jsonb_strip_nulls(result || jsonb_build_object('resource', of_resource, 'read_version', read_version,
        'current_version', CASE WHEN NOT is_new AND (own_weight > 0 OR (ringfence.find_rows(of_resource, needs_count => false)).stored_name IS NOT NULL)
            THEN present::text END,
        'is_incomplete', nullif(result->'is_incomplete' = 'true' OR cardinality(records) = 1000 OR ringfence.lacks_columns(families), false)));
END $$;

-- Adds what has changed since the positions in `header` to a rejection that lists `resources`.
CREATE FUNCTION ringfence.explain_positions(rejection jsonb, attempt jsonb, header text, written ringfence.written_resource[]) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    versions jsonb := ringfence.read_versions(header, sent.direct);
    epoch text := ringfence.epoch();
    general text := CASE WHEN cardinality(sent.general) = 1 THEN sent.general[1] END;
    new_resources text[] := ARRAY(SELECT resource FROM unnest(written) WHERE is_new AND rejection->'resources' ? resource);
    changes jsonb := '[]';
    name text;
BEGIN
    FOR name IN SELECT jsonb_array_elements_text(rejection->'resources') LOOP
        changes := changes || coalesce(ringfence.changes_of(attempt, name, name = ANY (new_resources), versions->>name,
            ringfence.snapshot_of(coalesce(sent.direct->>name, general), epoch), sent.writer::uuid), '[]');
        EXIT WHEN octet_length(changes::text) > 12288;
    END LOOP;
    RETURN ringfence.with_changes(rejection, changes);
END $$;

-- Adds what has changed since the newest version that an attempt expects to a rejection from `stale_version`.
CREATE FUNCTION ringfence.explain_version(rejection jsonb, attempt jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    read_version text := (SELECT version FROM jsonb_array_elements_text(nullif(attempt->'expected_versions', 'null')) AS version
        ORDER BY length(version) DESC, version COLLATE "C" DESC LIMIT 1);
    changes jsonb;
BEGIN
    changes := ringfence.changes_of(attempt, rejection->>'resource', false, read_version, NULL, NULL, was_absent => read_version IS NULL);
    IF changes IS NULL THEN
        RETURN rejection;
    END IF;
    RETURN ringfence.with_changes(rejection, jsonb_build_array(jsonb_strip_nulls(changes || jsonb_build_object('current_version', rejection->>'version'))));
END $$;

-- Adds `changes` to a rejection, and tells the first of them in its `detail`, which is all that a log or a model may get.
CREATE FUNCTION ringfence.with_changes(rejection jsonb, changes jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    told text := '';
BEGIN
    IF changes = '[]' THEN
        RETURN rejection;
    END IF;
    FOR place IN 0..jsonb_array_length(changes) - 1 LOOP
        IF length(told) > 600 THEN
            told := told || format('. `changes` lists %s more', jsonb_array_length(changes) - place);
            EXIT;
        END IF;
        told := told || '. ' || ringfence.changes_text(changes->place);
    END LOOP;
    RETURN rejection || jsonb_build_object('changes', changes, 'detail', (rejection->>'detail') || told);
END $$;

-- Returns a sentence such as: In note/7 (read at version 3, now at 4), "ann" changed "notes.title" at 2027-01-05T12:00:00.000Z
CREATE FUNCTION ringfence.changes_text(changes jsonb) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format('In %s (%s), %s', changes->>'resource',
        concat('read at version ' || (changes->>'read_version') || ', ', coalesce('now at version ' || (changes->>'current_version'), 'now absent')),
        coalesce(string_agg(concat_ws(' ', coalesce(edit->>'run', (edit->'actor')::text, 'an unknown writer'),
                coalesce((SELECT string_agg(verb || ' ' || substr(left((edit->list)::text, -1), 2), ' and ' ORDER BY rank)
                    FROM (VALUES (1, 'columns', 'changed'), (2, 'inserted', 'inserted into'), (3, 'deleted', 'deleted from')) AS lists (rank, list, verb)),
                    'changed unknown columns'),
                'at ' || (edit->>'at')), '; ' ORDER BY place) || CASE WHEN changes ? 'is_incomplete' THEN '; this list may be incomplete' ELSE '' END,
            'the changes are unknown'))
    FROM jsonb_array_elements(changes->'edits') WITH ORDINALITY AS edits (edit, place)
$$;
