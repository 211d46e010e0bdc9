-- The shared scopes and checked reads of a plain write
--
-- `check_shared` finds nothing if each of those resources exists, and has no change record that the caller's read has missed. The admission
-- then adds them to the `plain_subject` of `plain_updates.sql`, so that the one question about the subject covers them too. Their rows are
-- locked before that question. This file rejects nothing: any doubt leaves the write to `check_shared`.

-- Returns `plain` with the resources that the write has only read, or null in case of doubt. `checked_reads` is null if the header has
-- no further reads.
CREATE FUNCTION ringfence.with_plain_reads(
    plain ringfence.plain_subject, attempt ringfence.attempt, claims jsonb, checked_reads text[], of_writer uuid
) RETURNS ringfence.plain_subject LANGUAGE plpgsql AS $$
DECLARE
    resources text[] := array_remove(checked_reads, attempt.resource);
    counted text[] := plain.names;
    own_timeout text := current_setting('lock_timeout');
    seen txid_snapshot;
    read_rows record;
    names text[];
    added_weight bigint;
    may_conflict boolean;
    ignored boolean;
BEGIN
    IF claims @> '{"scopes": [{"m": "s"}]}' OR claims ? 'groups' THEN
        resources := resources || ringfence.shared_scopes(ringfence.expand_grant(claims));
    END IF;
    IF (resources <> '{}') IS NOT TRUE THEN
        RETURN plain;
    END IF;

    seen := ringfence.oldest_snapshot(attempt.positions, resources, plain.epoch);
    IF seen IS NULL THEN
        RETURN NULL;
    END IF;
    -- A migration may have locked a table, and go on to wait for this write.
    ignored := set_config('lock_timeout', ringfence.shared_timeout_ms(), true) IS NULL;
    read_rows := ringfence.find_plain_reads(resources);
    ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
    IF read_rows.located IS NULL THEN
        RETURN NULL;
    END IF;

    names := resources || read_rows.families;
    SELECT sum(weight) FILTER (WHERE resource <> ALL (counted)),
        bool_or((txid_visible_in_snapshot(transaction_id, seen) OR newest_merged_id < txid_snapshot_xmin(seen)
            OR (writer = of_writer AND resource = ANY (resources))) IS NOT TRUE)
    INTO added_weight, may_conflict FROM ringfence.changes WHERE resource = ANY (names);
    IF may_conflict THEN
        RETURN NULL;
    END IF;
    RETURN (counted || names, plain.relations || read_rows.relations, plain.stamps || read_rows.stamps, plain.weight + coalesce(added_weight, 0),
        plain.version, plain.epoch, plain.restored_unix_ms, read_rows.located,
        CASE WHEN checked_reads IS NOT NULL THEN resources END)::ringfence.plain_subject;
END $$;

-- Returns the oldest snapshot from which a header knows one of these resources, or null unless all are from the past of this epoch.
CREATE FUNCTION ringfence.oldest_snapshot(header text, resources text[], epoch text) RETURNS txid_snapshot LANGUAGE plpgsql STABLE AS $$
DECLARE
    own_id text := substr(epoch, 12, 4);
    oldest text COLLATE "C";
    newest text COLLATE "C";
    general text;
    are_valid boolean;
    are_direct boolean;
BEGIN
    SELECT min(read_position COLLATE "C"), max(read_position COLLATE "C"), bool_and(ringfence.has_position_lengths(read_position)),
        array_agg(resource) @> resources
    INTO oldest, newest, are_valid, are_direct
    FROM ringfence.direct_items(header) WHERE resource = ANY (resources) AND ringfence.is_of_database(read_position, own_id);

    IF are_direct IS NOT TRUE THEN
        general := (ringfence.positions_of(header, '', own_id)).known;
        are_valid := are_valid IS NOT FALSE AND general IS NOT NULL;
        oldest := least(oldest, general);
        newest := greatest(newest, general);
    END IF;
    RETURN CASE WHEN NOT are_valid THEN NULL WHEN newest = oldest OR ringfence.snapshot_of(newest, epoch) IS NOT NULL
        THEN ringfence.snapshot_of(oldest, epoch) END;
END $$;

-- Looks up the protected ones among these resources. `located` has `{table number, resource, keys}` for each table in which one has rows,
-- and the other results are those of `tables_of`. `located` is null unless each resource has a row, is spelled as the triggers spell
-- it, and has only stamped tables.
CREATE FUNCTION ringfence.find_plain_reads(resources text[], OUT located text[], OUT families text[], OUT relations oid[], OUT stamps bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    found_so_far text[] := '{}';
    name text;
    subtrees text[];
    listed record;
    tables record;
    found_rows record;
    has_row boolean;
BEGIN
    FOREACH name IN ARRAY resources LOOP
        subtrees := ringfence.covering(name) || '**'::text;
        has_row := NULL;
        FOR listed IN SELECT number, family, regexp_match(name, pattern) AS keys FROM ringfence.tables_matching(name, subtrees) LOOP
            CONTINUE WHEN listed.keys IS NULL;
            IF (listed.family = ANY (families)) IS NOT TRUE THEN
                IF ringfence.can_use_tables(name) IS NOT TRUE THEN
                    RETURN;
                END IF;
                tables := ringfence.tables_of(name);
                IF tables.relations IS NULL THEN
                    PERFORM ringfence.stamp_tables(name) WHERE tables.is_exact;
                    RETURN;
                END IF;
                families := families || tables.families;
                relations := relations || tables.relations;
                stamps := stamps || tables.stamps;
            END IF;

            EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', listed.number) INTO found_rows USING name, listed.keys;
            -- A key with a slash can be divided in several ways, and a name without a row means that the row may be hidden.
            IF strpos(listed.keys::text, '/') > 0 OR found_rows.stored_name IS DISTINCT FROM (CASE WHEN found_rows.row_count > 0 THEN name END) THEN
                RETURN;
            END IF;
            has_row := has_row IS TRUE OR found_rows.row_count > 0;
            IF found_rows.row_count > 0 THEN
                found_so_far := found_so_far || ARRAY[[listed.number::text, name, listed.keys::text]];
            END IF;
        END LOOP;
        IF NOT has_row THEN
            RETURN;
        END IF;
    END LOOP;
    located := found_so_far;
END $$;

-- Takes the locks of `check_shared`. A row that is newer than the admission needs none, because it has a change record. A rollback to a
-- savepoint releases the locks, and also restores the list of unlocked rows.
CREATE FUNCTION ringfence.lock_plain_reads(admitted ringfence.plain_subject, is_final boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    located text[];
    ignored boolean;
BEGIN
    ignored := set_config('lock_timeout', ringfence.shared_timeout_ms(), true) IS NULL;
    IF admitted.unlocked_rows <> '{}' THEN
        FOREACH located SLICE 1 IN ARRAY admitted.unlocked_rows LOOP
            EXECUTE format('SELECT ringfence.lock_%s($1, $2)', located[1]::integer) USING located[2], located[3]::text[];
        END LOOP;
        admitted.unlocked_rows := '{}';
        ignored := ringfence.set_state('plain_subject', admitted::text) IS NULL;
    END IF;
    IF is_final AND admitted.checked_reads IS NOT NULL THEN
        ignored := ringfence.lock_insertions(admitted.checked_reads) IS NULL;
    END IF;
    ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
END $$;
