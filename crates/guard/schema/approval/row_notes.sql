-- The rows that a write with a summary has changed

-- One note for each row that a statement has written. No note is ever committed, and none has a value of a column that is not shown.
CREATE UNLOGGED TABLE ringfence.row_notes (
    transaction_id bigint NOT NULL,
    ordinal bigint NOT NULL,
    table_number integer NOT NULL,
    -- The physical places of the row before and after the statement. They link the notes of one row, even if it has no primary key,
    -- or if the application's own trigger changes it again before it is noted. For an insert, the first is `+` and the second.
    old_place text COLLATE "C" NOT NULL,
    new_place text COLLATE "C",
    old_resource text COLLATE "C",
    new_resource text COLLATE "C",
    -- False for an update that has only moved the row to another place.
    is_changed boolean NOT NULL,
    sets_independent boolean NOT NULL,
    -- The next four columns are null after 500 changes or 50 lost rows, because a summary of so many has only counts. The first
    -- row of each table and operation still has them, so that the title names a parent that an ORM deletes after all its children.
    shown text[],
    changed_columns text[],
    old_values jsonb,
    new_values jsonb,
    -- A digest of the primary key before the statement, if the resource does not determine that.
    row_key bytea,
    -- The result of `written_values`, for any number of rows.
    new_digests jsonb,
    -- 1 for a soft delete, and -1 if such a row is restored or gone.
    hidden_rows integer NOT NULL DEFAULT 0
);
CREATE INDEX row_notes_place ON ringfence.row_notes (transaction_id, old_place);

-- The net effect of a write on one row. `change` is `inserted`, `updated`, `deleted`, or null if the row was inserted and deleted again.
-- A soft delete is `deleted` too, but keeps its `new_resource` and `new_digests`, so that a seal binds what else it writes.
CREATE TYPE ringfence.row_change AS (
    ordinal bigint, table_number integer, change text, old_resource text COLLATE "C", new_resource text COLLATE "C", sets_independent boolean,
    shown text[], changed_columns text[], old_values jsonb, new_values jsonb, row_key bytea, new_digests jsonb, unbound text[]
);

-- Makes the triggers note the rows of the write that `open_write` has just begun.
CREATE FUNCTION ringfence.begin_summary(needs_approval boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    earlier_rows bigint := CASE WHEN state #>> '{outer,summary}' = 'on' THEN ringfence.changed_rows() ELSE 0 END;
    writer text := (ringfence.parse_positions(state #>> '{attempt,positions}')).writer;
BEGIN
    -- The promise of the route leaves no reason to stop its handler at a statement.
    state := state #- '{attempt,check_statements}' || jsonb_build_object('summary', jsonb_build_object('needs_approval', needs_approval,
        'position', concat_ws(',', ringfence.read_position(), 'writer=' || writer), 'earlier_rows', earlier_rows));
    IF needs_approval AND state #>> '{attempt,approval}' IS NULL THEN
        state := jsonb_set(state, '{summary,earlier_tables}', to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables())));
    END IF;
    PERFORM ringfence.set_state('write', state::text), ringfence.set_state('summary', 'on'),
        ringfence.set_state('changed_rows', earlier_rows::text),
        CASE WHEN earlier_rows = 0 THEN ringfence.set_state('lost_rows', '0') || ringfence.set_state('noted_kinds', '') END;
    PERFORM ringfence.forbid_commit();
END $$;

-- Makes a commit fail until `end_summary`. A commit runs the query of every open cursor `WITH HOLD`. A deferred trigger that fails
-- would also fail a handler that makes its constraints immediate.
CREATE FUNCTION ringfence.forbid_commit() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    cursor_name text := 'ringfence_unsettled_' || ringfence.write_depth();
BEGIN
    IF NOT EXISTS (SELECT FROM pg_cursors WHERE name = cursor_name) THEN
        EXECUTE format('DECLARE %I NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_unsettled()', cursor_name);
    END IF;
END $$;

CREATE FUNCTION ringfence.reject_unsettled() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'a write with a summary can commit only after ringfence.settle has passed it; roll it back' USING ERRCODE = 'RF500';
END $$;

-- Opens that cursor again at the commit, because a handler may have run `CLOSE ALL`.
CREATE FUNCTION ringfence.keep_commit_forbidden() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF ringfence.has_summary() THEN
        PERFORM ringfence.forbid_commit();
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.keep_commit_forbidden() FROM PUBLIC;

CREATE CONSTRAINT TRIGGER unsettled AFTER INSERT ON ringfence.row_notes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.ordinal = 1 AND NEW.is_changed) EXECUTE FUNCTION ringfence.keep_commit_forbidden();
ALTER TABLE ringfence.row_notes ENABLE ALWAYS TRIGGER unsettled;

-- Notes a row for a table's trigger, which has already given the ignored columns of `new_row` their old values.
CREATE FUNCTION ringfence.note_row(
    table_number integer, operation text, relation oid, old_place tid, new_place tid, old_resource text, new_resource text,
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[], row_key bytea DEFAULT NULL, hidden_rows integer DEFAULT 0
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_changed boolean := operation <> 'UNCHANGED';
    ordinal bigint;
    lost_rows integer;
    kind text := concat(' ', table_number, operation);
    is_first boolean;
    place_before text;
    place_after text;
    changed_columns text[];
    old_values jsonb;
    new_values jsonb;
    new_digests jsonb := '{}';
    ignored boolean;
BEGIN
    IF ringfence.is_sealed() THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write changes %s after its handler has ended, which its summary could not show; ask the service''s owner to make that '
            'change in the handler', relation::regclass))))
        WHERE is_changed;
        RETURN;
    END IF;

    ordinal := ringfence.changed_rows() + 1;
    IF NOT is_changed THEN
        SELECT '{}', '{}', '{}' INTO changed_columns, old_values, new_values;
    ELSE
        ignored := ringfence.set_state('changed_rows', ordinal::text) IS NULL;
        IF operation <> 'DELETE' THEN
            new_digests := ringfence.written_values(operation, relation, old_row, new_row);
        END IF;

        is_first := strpos(concat(ringfence.state('noted_kinds')), kind) = 0;
        IF is_first THEN
            ignored := ringfence.set_state('noted_kinds', concat(ringfence.state('noted_kinds'), kind)) IS NULL;
        END IF;
        IF is_first OR (ordinal <= 500 AND (operation = 'UPDATE' OR ringfence.state('lost_rows')::integer <= 50)) THEN
            lost_rows := ringfence.state('lost_rows')::integer + CASE operation WHEN 'DELETE' THEN 1 WHEN 'INSERT' THEN -1 ELSE 0 END;
            ignored := ringfence.set_state('lost_rows', coalesce(lost_rows, 0)::text) IS NULL;
            SELECT compared.* INTO changed_columns, old_values, new_values
            FROM ringfence.compare_rows(operation, relation, old_row, new_row, shown) AS compared;
        END IF;
    END IF;

    -- PostgreSQL prepares the expressions of an INSERT for each row, and those of an assignment only once.
    place_before := coalesce(relation::text || old_place::text, '+' || relation::text || new_place::text);
    place_after := relation::text || new_place::text;
    shown := CASE WHEN changed_columns IS NOT NULL THEN shown END;
    row_key := CASE WHEN operation <> 'INSERT' THEN row_key END;
    INSERT INTO ringfence.row_notes VALUES (txid_current(), ordinal, table_number, place_before, place_after, old_resource, new_resource,
        is_changed, sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests, hidden_rows);
END $$;

-- Returns the columns that an update has changed, and the values of the shown ones. A value keeps one character more than a summary
-- has, to show that it is cut. The columns are read by their present names, so one that was dropped or renamed is just not shown.
CREATE FUNCTION ringfence.compare_rows(
    operation text, relation oid, old_row anyelement, new_row anyelement, shown text[],
    OUT changed_columns text[], OUT old_values jsonb, OUT new_values jsonb
) LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET extra_float_digits = 3 SET DateStyle = 'ISO' SET TimeZone = 'UTC' AS $$
DECLARE
    names text[] := ARRAY(SELECT attname FROM pg_attribute
        WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND (operation = 'UPDATE' OR attname = ANY (shown)) ORDER BY attnum);
    olds text[];
    news text[];
BEGIN
    IF names <> '{}' THEN
        EXECUTE (SELECT format('SELECT ARRAY[%s], ARRAY[%s]', string_agg(format('($1).%I::text COLLATE "C"', name), ', '),
            string_agg(format('($2).%I::text COLLATE "C"', name), ', ')) FROM unnest(names) AS name)
        INTO olds, news USING old_row, new_row;
    END IF;

    SELECT coalesce(array_agg(name) FILTER (WHERE operation = 'UPDATE' AND old_text IS DISTINCT FROM new_text), '{}'),
        coalesce(jsonb_object_agg(name, ringfence.noted_value(old_text)) FILTER (WHERE name = ANY (shown)), '{}'),
        coalesce(jsonb_object_agg(name, ringfence.noted_value(new_text)) FILTER (WHERE name = ANY (shown)), '{}')
    INTO changed_columns, old_values, new_values FROM unnest(names, olds, news) AS compared (name, old_text, new_text);
END $$;

-- Returns the 256 characters of a value that a summary shows. A longer value is followed by its digest, so that a seal binds all of it.
CREATE FUNCTION ringfence.noted_value(value text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN length(value) > 256 THEN left(value, 256) || ringfence.digest_of(value) ELSE value END
$$;

-- Returns the `change` of a row, given its first and its last place.
CREATE FUNCTION ringfence.change_between(old_place text, new_place text, hidden_rows integer) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN starts_with(old_place, '+') THEN CASE WHEN new_place IS NOT NULL THEN 'inserted' END
        WHEN new_place IS NULL OR hidden_rows > 0 THEN 'deleted' ELSE 'updated' END
$$;

-- Returns the net effect on each row of the changes after the first `earlier_rows`. It follows each row from its first place to its last.
CREATE FUNCTION ringfence.row_changes(earlier_rows bigint) RETURNS ringfence.row_change[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    -- Most writes change no row twice.
    IF NOT EXISTS (SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id AND new_place IS NOT NULL)
        OR NOT EXISTS (SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id
            INTERSECT SELECT old_place FROM ringfence.row_notes WHERE transaction_id = own_id)
    THEN
        RETURN ARRAY(SELECT (ordinal, table_number, ringfence.change_between(old_place, new_place, hidden_rows), old_resource, new_resource,
                sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests, NULL)::ringfence.row_change
            FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows AND is_changed);
    END IF;

    RETURN ARRAY(
        WITH RECURSIVE first_places (place) AS (
            SELECT old_place FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows
            EXCEPT SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows),
        -- `LIMIT` makes each step an index lookup, whatever the planner believes about this table, which is always empty to it.
        followed AS (
            SELECT 1 AS step, note.* FROM first_places,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = place LIMIT 1) AS note
            UNION ALL
            SELECT step + 1, own_id, known.ordinal, known.table_number, known.old_place, note.new_place, known.old_resource,
                CASE WHEN note.new_place IS NULL THEN known.new_resource ELSE note.new_resource END,
                known.is_changed OR note.is_changed, known.sets_independent OR note.sets_independent, known.shown,
                ARRAY(SELECT DISTINCT unnest(known.changed_columns || note.changed_columns)),
                note.old_values || known.old_values, known.new_values || note.new_values, known.row_key, known.new_digests || note.new_digests,
                known.hidden_rows + note.hidden_rows
            FROM followed AS known,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = known.new_place LIMIT 1) AS note)
        SELECT (ordinal, table_number, change, old_resource, CASE WHEN new_place IS NOT NULL OR change IS NULL THEN new_resource END, sets_independent,
            shown, changed_columns, old_values, new_values, row_key, CASE WHEN new_place IS NULL THEN '{}' ELSE new_digests END, NULL)::ringfence.row_change
        FROM (
            SELECT DISTINCT ON (old_place) *, ringfence.change_between(old_place, new_place, hidden_rows) AS change
            FROM followed ORDER BY old_place, step DESC) AS net
        WHERE is_changed);
END $$;

-- Returns the resources of changed rows, and the write's own resource if it exists, because the handler has probably read it.
CREATE FUNCTION ringfence.resources_of(state jsonb, changes ringfence.row_change[]) RETURNS ringfence.written_resource[]
LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    written ringfence.written_resource[];
BEGIN
    -- Only a resource that has gained a row can be new.
    IF NOT EXISTS (SELECT FROM unnest(changes) WHERE new_resource IS DISTINCT FROM old_resource AND new_resource IS NOT NULL) THEN
        written := ARRAY(SELECT (old_resource, family, false, bool_or(sets_independent))::ringfence.written_resource
            FROM unnest(changes) JOIN ringfence.protected_tables ON number = table_number WHERE old_resource IS NOT NULL GROUP BY old_resource, family);
    ELSE
        written := ARRAY(
            SELECT (resource, family, CASE WHEN bool_or(added_rows > 0) THEN ringfence.is_new_resource(
                    resource, array_agg(table_number), array_agg(added_rows), array_agg(added_rows < 0 AND change IS NOT NULL)) ELSE false END,
                bool_or(sets_independent))::ringfence.written_resource
            FROM unnest(changes) JOIN ringfence.protected_tables ON number = table_number,
                LATERAL (VALUES (CASE WHEN change IS NULL THEN new_resource ELSE old_resource END, -1), (new_resource, 1)) AS side (resource, sign),
                LATERAL (SELECT CASE WHEN old_resource = new_resource THEN 0 ELSE sign END) AS effect (added_rows)
            WHERE resource IS NOT NULL GROUP BY resource, family);
    END IF;

    RETURN written || ARRAY(
        SELECT (state #>> '{verdict,subject}', family, false, false)::ringfence.written_resource
        FROM jsonb_array_elements_text(state #> '{verdict,families}') AS family
        WHERE state #>> '{verdict,version}' IS NOT NULL AND state #>> '{attempt,action}' <> 'create');
END $$;
