-- 15. Summaries
--
-- An attempt with `summary` promises that a rollback undoes all that its handler does. So it is admitted without the approval that it
-- needs, as a dry run. The triggers note each row, and `settle` rejects the write with a summary of those notes. Only the end of the
-- handler shows whether a write needs approval, so every such attempt is treated alike, and cannot commit until `settle` has passed it.
--
-- The dry run is rolled back and can store nothing. What the approved write must respect therefore travels in the summary's seal:
--   POSITION;COUNTS;UNPROTECTED;NAME=VALUE;…;MAC
--   POSITION      The read position from before the dry run, and the caller's writer ID if it has sent one.
--   COUNTS        `NUMBER:CHANGE:ROWS` for each protected table and kind of change, which is `i`, `u` or `d`.
--   UNPROTECTED   The object IDs of the other tables that the write may change.
--   NAME=VALUE    The fields of sections 17 and 18.
--
-- It adds these to the settings of section 10:
--   ringfence.summary        `on` during the write, and `closed` after one with a seal, when no protected row may change any more.
--   ringfence.changed_rows   The number of changes that the triggers have noted.
--   ringfence.lost_rows      The deleted rows minus the inserted ones. It stays at 51, when a summary can no longer list its rows.
--   ringfence.noted_kinds    The tables and operations of which a note has the shown values, as in ` 3DELETE 4INSERT`.
--   ringfence.write          Gains `summary`: the `position`, whether the route itself `needs_approval`, and `earlier_rows`, which is
--                            the number of changes that enclosing writes had made. If the route needs an approval that the write lacks,
--                            `earlier_tables` has the result of `written_tables` from before the handler.

-- One row with the random key of the seals, from which `command_key` is also derived.
CREATE TABLE ringfence.seal_key (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    secret bytea NOT NULL
);
INSERT INTO ringfence.seal_key VALUES (true, uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid()));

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
    new_digests jsonb
);
CREATE INDEX row_notes_place ON ringfence.row_notes (transaction_id, old_place);

-- The rejections that `lack_of_cover` has left to the end of a write: `out_of_scope` or `approval_required`. `lack_of_rules`
-- adds the changes that a rule holds, as `create`, `edit`, `delete` or `own_action`. No row is ever committed.
CREATE UNLOGGED TABLE ringfence.postponed_checks (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    error text NOT NULL,
    -- One group of `alike_for`.
    resources text[] COLLATE "C" NOT NULL
);
CREATE INDEX postponed_checks_transaction ON ringfence.postponed_checks (transaction_id, depth);

-- The net effect of a write on one row. `change` is `inserted`, `updated`, `deleted`, or null if the row was inserted and deleted again.
CREATE TYPE ringfence.row_change AS (
    ordinal bigint, table_number integer, change text, old_resource text COLLATE "C", new_resource text COLLATE "C", sets_independent boolean,
    shown text[], changed_columns text[], old_values jsonb, new_values jsonb, row_key bytea, new_digests jsonb, unbound text[]
);

-- Does the work of `lack_of_approval` for an attempt with `summary`. Without a statement, only a denial keeps it from its dry run.
--
-- A statement with a summary has another fingerprint than its command, so that a guard which cannot check the seal rejects it.
CREATE FUNCTION ringfence.lack_of_sealed_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    digest text := attempt #>> '{approval,summary,sha256}';
    seal text := attempt #>> '{approval,summary,seal}';
    rejection jsonb;
BEGIN
    IF attempt->>'approval' IS NULL THEN
        -- The caller knows that an approver has denied this command, and needs no summary to report that.
        RETURN coalesce(ringfence.denial(attempt, attempt->>'resource'), CASE WHEN attempt->>'denied' = attempt->>'fingerprint'
            THEN ringfence.refusal('approval_required', '{"skips_dry_run": true}') END);
    ELSIF attempt #>> '{approval,summary}' IS NULL THEN
        RETURN ringfence.lack_of_approval(attempt, now_unix_ms);
    END IF;

    rejection := ringfence.lack_of_approval(attempt || jsonb_build_object('fingerprint',
        'sha256:' || ringfence.digest_of(concat(attempt->>'fingerprint', ' ', digest))), now_unix_ms);
    -- Comparing digests takes a time that says nothing about the right seal.
    IF rejection IS NULL AND (ringfence.digest_of(seal)
        = ringfence.digest_of(ringfence.seal(attempt, digest, regexp_replace(seal, ';[^;]*$', '')))) IS NOT TRUE
    THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the summary', 'detail',
            'this service did not make the approval''s summary for this command; send the write without an approval, and request a new one '
            'with the `summary` of the response'));
    END IF;
    RETURN rejection;
END $$;

-- Returns the SHA-256 of a text, in hexadecimal.
CREATE FUNCTION ringfence.digest_of(message text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT encode(sha256(convert_to(message, 'UTF8')), 'hex')
$$;

-- Returns the HMAC-SHA-256 of RFC 2104, for a key of at most 64 bytes. PostgreSQL has it only in an extension.
CREATE FUNCTION ringfence.hmac(key bytea, message bytea) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    inner_pad bytea := decode(repeat('36', 64), 'hex');
    outer_pad bytea := decode(repeat('5c', 64), 'hex');
BEGIN
    FOR place IN 0..length(key) - 1 LOOP
        inner_pad := set_byte(inner_pad, place, get_byte(inner_pad, place) # get_byte(key, place));
        outer_pad := set_byte(outer_pad, place, get_byte(outer_pad, place) # get_byte(key, place));
    END LOOP;
    RETURN sha256(outer_pad || sha256(inner_pad || message));
END $$;

-- Creates the key of the seals, if the database has none. A dry run cannot, because it is rolled back.
CREATE FUNCTION ringfence.ensure_seal_key() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ringfence.seal_key VALUES (true, uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid())) ON CONFLICT DO NOTHING;
END $$;

-- Appends a MAC to the limits of a write. It does not bind the idempotency key, which a preview lacks.
CREATE FUNCTION ringfence.seal(attempt jsonb, digest text, limits text) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    key bytea := (SELECT secret FROM ringfence.seal_key WHERE is_only_row);
    message jsonb := jsonb_build_array('ringfence/summary/1', digest, limits, attempt->>'fingerprint', attempt #>> '{grant,iss}',
        attempt #>> '{grant,tenant}', attempt #>> '{grant,principal}', attempt->>'account', attempt->>'route');
BEGIN
    IF key IS NULL THEN
        RAISE 'the database has no key for summaries; run SELECT ringfence.refresh_protections()' USING ERRCODE = 'RF500';
    END IF;
    RETURN limits || ';' || left(encode(ringfence.hmac(key, convert_to(message::text, 'UTF8')), 'hex'), 32);
END $$;

-- Makes the triggers note the rows of the write that `resume` has just begun.
CREATE FUNCTION ringfence.begin_summary(needs_approval boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    earlier_rows bigint := CASE WHEN state #>> '{outer,summary}' = 'on' THEN current_setting('ringfence.changed_rows')::bigint ELSE 0 END;
    writer text := (ringfence.parse_positions(state #>> '{attempt,positions}')).writer;
BEGIN
    -- The promise of the route leaves no reason to stop its handler at a statement.
    state := state #- '{attempt,check_statements}' || jsonb_build_object('summary', jsonb_build_object('needs_approval', needs_approval,
        'position', concat_ws(',', ringfence.read_position(), 'writer=' || writer), 'earlier_rows', earlier_rows));
    IF needs_approval AND state #>> '{attempt,approval}' IS NULL THEN
        state := jsonb_set(state, '{summary,earlier_tables}', to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables())));
    END IF;
    PERFORM set_config('ringfence.write', state::text, true), set_config('ringfence.summary', 'on', true),
        set_config('ringfence.changed_rows', earlier_rows::text, true),
        CASE WHEN earlier_rows = 0 THEN set_config('ringfence.lost_rows', '0', true) || set_config('ringfence.noted_kinds', '', true) END;
    PERFORM ringfence.forbid_commit();
END $$;

-- Makes a commit fail until `end_summary`. A commit runs the query of every open cursor `WITH HOLD`. A deferred trigger that fails
-- would also fail a handler that makes its constraints immediate.
CREATE FUNCTION ringfence.forbid_commit() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    cursor_name text := 'ringfence_unsettled_' || current_setting('ringfence.depth');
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
    IF current_setting('ringfence.summary', true) = 'on' THEN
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
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[], row_key bytea DEFAULT NULL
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
    IF current_setting('ringfence.summary') = 'closed' THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write changes %s after its handler has ended, which its summary could not show; ask the service''s owner to make that '
            'change in the handler', relation::regclass))))
        WHERE is_changed;
        RETURN;
    END IF;

    ordinal := current_setting('ringfence.changed_rows')::bigint + 1;
    IF NOT is_changed THEN
        SELECT '{}', '{}', '{}' INTO changed_columns, old_values, new_values;
    ELSE
        ignored := set_config('ringfence.changed_rows', ordinal::text, true) IS NULL;
        IF operation <> 'DELETE' THEN
            new_digests := ringfence.written_values(operation, relation, old_row, new_row);
        END IF;

        is_first := strpos(concat(current_setting('ringfence.noted_kinds', true)), kind) = 0;
        IF is_first THEN
            ignored := set_config('ringfence.noted_kinds', concat(current_setting('ringfence.noted_kinds', true), kind), true) IS NULL;
        END IF;
        IF is_first OR (ordinal <= 500 AND (operation = 'UPDATE' OR current_setting('ringfence.lost_rows', true)::integer <= 50)) THEN
            lost_rows := current_setting('ringfence.lost_rows', true)::integer + CASE operation WHEN 'DELETE' THEN 1 WHEN 'INSERT' THEN -1 ELSE 0 END;
            ignored := set_config('ringfence.lost_rows', coalesce(lost_rows, 0)::text, true) IS NULL;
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
        is_changed, sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests);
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

-- Leaves a rejection of `lack_of_cover` to `check_summary`, if the attempt is the current write and has `summary`. Returns whether it has.
-- Without `denials`, a denial looks like a rule that requires approval, so no approval can cover further scopes.
CREATE FUNCTION ringfence.postpone(attempt jsonb, resources text[], error text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (current_setting('ringfence.summary', true) = 'on' AND current_setting('ringfence.open_key', true) = attempt->>'key'
        AND (error = 'out_of_scope' OR attempt #> '{grant,denials}' = 'true')) IS NOT TRUE
    THEN
        RETURN false;
    END IF;
    INSERT INTO ringfence.postponed_checks VALUES (txid_current(), current_setting('ringfence.depth')::integer, error, resources);
    RETURN true;
END $$;

-- Returns the application's tables that this transaction has locked in order to change them. A cascade takes such a lock too, as does a
-- statement that finds no row.
CREATE FUNCTION ringfence.written_tables() RETURNS SETOF pg_class LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN QUERY SELECT * FROM pg_class
    WHERE oid = ANY (ARRAY(SELECT relation FROM pg_locks
            WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')))
        AND relkind IN ('r', 'p', 'f') AND relnamespace NOT IN ('ringfence'::regnamespace, 'pg_catalog'::regnamespace);
END $$;

-- Returns those of them whose rows are not noted. A partition counts as its table.
CREATE FUNCTION ringfence.unprotected_tables() RETURNS oid[] LANGUAGE sql SET enable_seqscan = on SET jit = off AS $$
    SELECT ARRAY(SELECT DISTINCT coalesce(pg_partition_root(written.oid)::oid, written.oid) FROM ringfence.written_tables() AS written
        WHERE relpersistence <> 't' AND NOT EXISTS (SELECT FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
            WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype) AND strpos(prosrc, 'ringfence.note_row') > 0
                AND (tgenabled = 'A' OR (tgenabled = 'O' AND current_setting('session_replication_role') <> 'replica')))
        ORDER BY 1)
$$;

-- Returns whether the application has a deferrable constraint trigger. Every write asks, and `pg_constraint` has no index for that. But
-- the constraint of such a trigger depends on it, and `pg_depend` has an index.
CREATE FUNCTION ringfence.has_deferrable_triggers() RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_trigger'::regclass AND CASE WHEN classid = 'pg_constraint'::regclass
        THEN (SELECT condeferrable AND connamespace <> 'ringfence'::regnamespace FROM pg_constraint WHERE oid = objid) END);
END $$;

-- Runs the application's deferred constraints and triggers, which can fail the write or change further rows. It names them, because
-- `ALL` would include the guard's own, and could not be undone for the rest of the transaction.
-- `only_triggers` leaves out the constraints, which change no row.
CREATE FUNCTION ringfence.run_deferred(only_triggers boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'auto' SET enable_seqscan = on SET jit = off AS $$
DECLARE
    immediate text[] := '{}';
    deferred text[] := '{}';
    due text[];
    due_deferred text[];
BEGIN
    -- Most databases have none, and these queries are cheaper than the next.
    IF only_triggers THEN
        IF NOT ringfence.has_deferrable_triggers() THEN
            RETURN;
        END IF;
    ELSIF NOT EXISTS (SELECT FROM pg_constraint WHERE condeferrable AND connamespace <> 'ringfence'::regnamespace) THEN
        RETURN;
    END IF;

    -- A trigger can write to a further table, which has deferred triggers of its own.
    LOOP
        SELECT array_agg(DISTINCT name), array_agg(DISTINCT name) FILTER (WHERE NOT EXISTS (SELECT FROM pg_constraint AS namesake
            WHERE namesake.conname = own.conname AND namesake.connamespace = own.connamespace AND NOT namesake.condeferred))
        INTO due, due_deferred
        FROM pg_trigger JOIN pg_constraint AS own ON own.oid = tgconstraint, format('%s.%I', connamespace::regnamespace, conname) AS name
        WHERE tgrelid = ANY (ARRAY(SELECT oid FROM ringfence.written_tables())) AND tgdeferrable AND name <> ALL (immediate)
            AND has_schema_privilege(connamespace, 'USAGE') AND (contype = 't' OR NOT only_triggers);
        EXIT WHEN due IS NULL;

        EXECUTE format('SET CONSTRAINTS %s IMMEDIATE', array_to_string(due, ', '));
        immediate := immediate || due;
        deferred := deferred || due_deferred;
    END LOOP;

    IF deferred <> '{}' THEN
        EXECUTE format('SET CONSTRAINTS %s DEFERRED', array_to_string(deferred, ', '));
    END IF;
END $$;

-- Returns the `change` of a row, given its first and its last place.
CREATE FUNCTION ringfence.change_between(old_place text, new_place text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN starts_with(old_place, '+') THEN CASE WHEN new_place IS NOT NULL THEN 'inserted' END
        WHEN new_place IS NULL THEN 'deleted' ELSE 'updated' END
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
        RETURN ARRAY(SELECT (ordinal, table_number, ringfence.change_between(old_place, new_place), old_resource, new_resource, sets_independent,
                shown, changed_columns, old_values, new_values, row_key, new_digests, NULL)::ringfence.row_change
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
                note.old_values || known.old_values, known.new_values || note.new_values, known.row_key, known.new_digests || note.new_digests
            FROM followed AS known,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = known.new_place LIMIT 1) AS note)
        SELECT (ordinal, table_number, change, old_resource, CASE WHEN change IS DISTINCT FROM 'deleted' THEN new_resource END,
            sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests, NULL)::ringfence.row_change
        FROM (
            SELECT DISTINCT ON (old_place) *, ringfence.change_between(old_place, new_place) AS change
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

-- Returns the scope in which a new resource of a family gets its ID, or null if the family starts with its last key.
CREATE FUNCTION ringfence.collection_of(resource text, family text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(array_to_string((string_to_array(resource, '/'))[:cardinality(string_to_array(substring(family FROM '^.*[{]'), '/')) - 1], '/'),
        '') || '/**'
$$;

-- Returns sorted scopes that include these resources, and are at most `room` if that is possible. They travel in a header, so they are
-- also merged until they have at most `room_bytes`. A new resource gets another ID in the next run of the write, so its collection stands
-- for it and for all that is below it.
CREATE FUNCTION ringfence.scopes_for(resources text[], written ringfence.written_resource[], room integer, room_bytes integer DEFAULT 1024) RETURNS text[]
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    collections jsonb := (SELECT jsonb_object_agg(resource || '/**', ringfence.collection_of(resource, family)) FROM unnest(written) WHERE is_new);
    scopes text[] := resources;
    subtrees jsonb;
BEGIN
    IF collections IS NOT NULL THEN
        scopes := ARRAY(SELECT DISTINCT coalesce((SELECT collections->>above FROM unnest(ringfence.covering(resource)) AS above
            WHERE collections->>above IS NOT NULL ORDER BY length(above) LIMIT 1), resource) FROM unnest(resources) AS resource);
        subtrees := (SELECT coalesce(jsonb_object_agg(scope, true), '{}') FROM unnest(scopes) AS scope WHERE right(scope, 3) = '/**');
        scopes := ARRAY(SELECT scope FROM unnest(scopes) AS scope
            WHERE NOT subtrees ?| array_remove(ringfence.covering(ringfence.resource_of(scope)), scope));
    END IF;

    -- Merge the scopes that share their first segments, the longest such prefixes first.
    FOR segments IN REVERSE (SELECT coalesce(max(cardinality(string_to_array(scope, '/'))), 0) - 1 FROM unnest(scopes) AS scope)..1 LOOP
        EXIT WHEN cardinality(scopes) <= room AND octet_length(to_json(scopes)::text) <= room_bytes;
        scopes := ARRAY(SELECT CASE count(*) WHEN 1 THEN min(scope) ELSE prefix || '/**' END
            FROM unnest(scopes) AS scope, array_to_string((string_to_array(ringfence.resource_of(scope), '/'))[:segments], '/') AS prefix
            GROUP BY prefix);
    END LOOP;
    RETURN ARRAY(SELECT scope FROM unnest(scopes) AS scope ORDER BY scope COLLATE "C");
END $$;

-- Returns the resources for which the current write has postponed an error, apart from those in the scopes `covered`.
CREATE FUNCTION ringfence.postponed(of_error text, covered jsonb DEFAULT '[]') RETURNS text[] LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
BEGIN
    RETURN ARRAY(SELECT DISTINCT unnest(resources) FROM ringfence.postponed_checks
        WHERE transaction_id = own_id AND depth = of_depth AND error = of_error AND NOT covered ?| (ringfence.covering(resources[1]) || resources[1])
        ORDER BY 1);
END $$;

-- Returns a rejection unless the current write may commit, given its `ringfence.write`. The other checks of `settle` have passed.
CREATE FUNCTION ringfence.check_summary(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    attempt jsonb := state->'attempt';
    needs_approval boolean := state #> '{summary,needs_approval}';
    unleased text[] := ringfence.postponed('out_of_scope');
    -- An approval covers these scopes without naming the changed resources.
    covered jsonb := coalesce(nullif(attempt->'covers', 'null'), '[]') || coalesce(nullif(attempt #> '{approval,covers}', 'null'), '[]')
        || CASE WHEN needs_approval THEN jsonb_build_array((attempt->>'resource') || '/**') ELSE '[]' END;
    uncovered text[] := ringfence.postponed('approval_required', covered);
    is_clear boolean := unleased = '{}' AND uncovered = '{}'
        AND CASE WHEN attempt->>'approval' IS NULL THEN NOT needs_approval ELSE attempt #>> '{approval,summary}' IS NULL END;
    held_as text[] := ARRAY(SELECT DISTINCT error FROM ringfence.postponed_checks
        WHERE transaction_id = txid_current() AND depth = current_setting('ringfence.depth')::integer AND error IN ('create', 'edit', 'delete', 'own_action'));
    changes ringfence.row_change[];
    written ringfence.written_resource[];
BEGIN
    IF is_clear AND held_as = '{}' THEN
        RETURN NULL;
    END IF;
    IF held_as <> '{}' THEN
        uncovered := ARRAY(SELECT unnest(uncovered) COLLATE "C" UNION
            SELECT unnest(ringfence.postponed(error, CASE error WHEN 'own_action' THEN covered ELSE '[]' END)) FROM unnest(held_as) AS error ORDER BY 1);
    END IF;
    changes := ringfence.row_changes((state #>> '{summary,earlier_rows}')::bigint);
    written := ringfence.resources_of(state, changes);

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN ringfence.request_approval(state, changes, written, uncovered, array_remove(held_as, 'own_action'));
    END IF;
    RETURN ringfence.exceeds_approval(state, changes, written, uncovered);
END $$;

-- Builds the rejection for a write that has changed resources outside its grant. It names all of them, so that one more lease is enough.
CREATE FUNCTION ringfence.lack_of_scopes(unleased text[], written ringfence.written_resource[]) RETURNS jsonb LANGUAGE sql AS $$
    SELECT ringfence.refusal('out_of_scope', jsonb_build_object('resource', unleased[1], 'scopes', scopes[:64], 'detail',
        format('the write changes %s, which no scope of the grant covers; acquire a lease that includes %s',
            unleased[1] || CASE WHEN cardinality(unleased) > 1 THEN format(' and %s more', cardinality(unleased) - 1) ELSE '' END,
            array_to_string(scopes[:64], ', '))))
    FROM ringfence.scopes_for(unleased, written, 64) AS scopes
$$;

-- Returns the resources that another writer has changed after a position.
CREATE FUNCTION ringfence.changed_after(attempt jsonb, read_position text, written ringfence.written_resource[]) RETURNS text[] LANGUAGE sql AS $$
    SELECT (ringfence.find_conflicts(read_position, written, coalesce(attempt->'disregards_independent' = 'true', false))).resources
$$;

-- Counts rows by their table and kind of change. `code` names both in a seal.
CREATE FUNCTION ringfence.count_changes(changes ringfence.row_change[])
RETURNS TABLE (table_number integer, table_name text, change text, code text, row_count bigint) LANGUAGE sql STABLE AS $$
    SELECT table_number, table_name, change, table_number || ':' || left(change, 1), row_count
    FROM (SELECT table_number, change, count(*) AS row_count FROM unnest(changes) WHERE change IS NOT NULL GROUP BY 1, 2) AS counted
    JOIN ringfence.protected_tables ON number = table_number
$$;

-- Builds the rejection that ends a dry run. `row_actions` are those of section 18 for which a rule holds the write.
CREATE FUNCTION ringfence.request_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[], row_actions text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := state->'attempt';
    overtaken text[] := ringfence.changed_after(attempt, state #>> '{summary,position}', written);
    actions text[] := (ringfence.actions_of(attempt))[2:];
    rejection jsonb;
BEGIN
    -- The approved write would be rejected for this change, so nobody is asked.
    IF overtaken <> '{}' THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', overtaken[1],
            'detail', format('%s changed during the request; retry with the same key', overtaken[1])));
    END IF;

    rejection := ringfence.repeated_failure(attempt, changes);
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;

    -- A cluster below level 17 also expects a deletion among the further actions.
    IF 'delete' = ANY (row_actions) AND attempt #> '{grant,judges_rows}' IS NULL THEN
        actions := actions || 'delete'::text;
    END IF;
    RETURN ringfence.approval_request(ringfence.sealed_summary(state, changes, row_actions), ringfence.covers_for(attempt, uncovered, written), actions);
END $$;

-- Returns the scopes that a request for approval must cover: those of its route, and these resources.
CREATE FUNCTION ringfence.covers_for(attempt jsonb, resources text[], written ringfence.written_resource[]) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    covers text[] := ARRAY(SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')));
BEGIN
    RETURN ARRAY(SELECT DISTINCT scope COLLATE "C"
        FROM unnest(covers || ringfence.scopes_for(resources, written, 64 - cardinality(covers), 1024 - octet_length(to_json(covers)::text)))
            AS scope ORDER BY 1);
END $$;

-- Builds the rejection that asks for approval. A null summary was too large.
CREATE FUNCTION ringfence.approval_request(summary jsonb, covers text[], actions text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF cardinality(covers) > 64 OR summary IS NULL THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the write changes too many tables or collections for one approval; split it into smaller writes'));
    END IF;
    RETURN ringfence.refusal('approval_required', jsonb_build_object('summary', summary,
        'detail', 'this write requires an approval; request one with the `summary` and any `covers` and `further_actions` of this response, '
            'and send the statement in `Ringfence-Approval`'))
        || jsonb_strip_nulls(jsonb_build_object('covers', nullif(covers, '{}'), 'further_actions', nullif(actions, '{}')));
END $$;

-- Returns the summary with its seal, and with its rows if the cluster accepts that size. Returns null if even the counts are too large.
-- A seal has at most 2 KiB, and `covers` and the read positions 1 KiB each, so that the statement leaves room for the grant in the 8 KiB
-- that a proxy allows.
CREATE FUNCTION ringfence.sealed_summary(state jsonb, changes ringfence.row_change[], row_actions text[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    unprotected oid[] := ringfence.unprotected_tables();
    free text[] := ringfence.free_columns(changes);
    salt text := left(ringfence.digest_of(gen_random_uuid()::text), 16);
    limits text := format('%s;%s;%s%s;salt=%s;free=%s;values=%s', state #>> '{summary,position}',
        (SELECT string_agg(code || ':' || row_count, ',' ORDER BY code) FROM ringfence.count_changes(changes)), array_to_string(unprotected, ','),
        ringfence.action_fields(row_actions), salt, array_to_string(free, ','), ringfence.values_digest(changes, free, salt));
    hints text := (SELECT 'hints=' || string_agg(hint, ',' ORDER BY hint) FROM ringfence.value_hints(changes, free, salt));
    lists_rows boolean;
    summary jsonb;
    canonical text;
    explanation text;
    seal text;
BEGIN
    changes := ringfence.mark_unbound(changes, free);
    FOREACH lists_rows IN ARRAY CASE WHEN ringfence.can_list(changes) THEN ARRAY[true, false] ELSE ARRAY[false] END LOOP
        summary := ringfence.summarize(state, changes, unprotected, lists_rows);
        canonical := ringfence.canonical_json(summary);
        CONTINUE WHEN length(convert_to(canonical, 'UTF8')) > 16384;

        FOREACH explanation IN ARRAY ARRAY[CASE WHEN lists_rows THEN hints ELSE concat_ws(';', hints, ringfence.seal_tables(changes)) END, NULL] LOOP
            seal := ringfence.seal(state->'attempt', ringfence.digest_of(canonical),
                concat_ws(';', limits, CASE WHEN lists_rows THEN ringfence.seal_marks(changes) END, explanation));
            IF length(seal) <= 2048 THEN
                RETURN summary || jsonb_build_object('seal', seal);
            END IF;
        END LOOP;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns a rejection if an approved write has done anything that its approver did not see. Admission has verified the seal, if there is one.
CREATE FUNCTION ringfence.exceeds_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    limits text[] := string_to_array(state #>> '{attempt,approval,summary,seal}', ';');
    resources text[];
    problem text;
    advice text;
BEGIN
    IF limits IS NOT NULL THEN
        PERFORM ringfence.lock_resources(written);
        resources := ringfence.changed_after(state->'attempt', limits[1], written);
        IF resources <> '{}' THEN
            RETURN ringfence.explain_positions(ringfence.outdated_approval(resources, format(ringfence.describe_change(limits[1], resources),
                CASE WHEN cardinality(resources) > 64 THEN 'more than 64 resources' ELSE array_to_string(resources, ', ') END)
                || ' after the summary was made'), state->'attempt', limits[1], written);
        END IF;
        problem := ringfence.excess_over(limits, changes);
    END IF;

    problem := coalesce(problem, 'the write changes ' || uncovered[1] || ', which its approval does not cover');
    IF problem IS NULL AND limits IS NOT NULL THEN
        SELECT difference.* INTO problem, advice FROM ringfence.difference_from(limits, changes) AS difference;
    END IF;
    IF problem IS NULL THEN
        DELETE FROM ringfence.failed_approvals WHERE command_id = ringfence.command_id(state->'attempt');
        RETURN NULL;
    END IF;
    RETURN ringfence.outdated_approval(ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource LIMIT 64), problem, advice)
        || CASE WHEN advice IS NULL THEN '{}' ELSE ringfence.differing_columns(limits, changes) END;
END $$;

-- Describes the first change that the parts of a seal do not allow, or returns null.
CREATE FUNCTION ringfence.excess_over(limits text[], changes ringfence.row_change[]) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(
        (SELECT format('the write has %s %s of %s, but its summary counted %s', change, ringfence.count_of(row_count, 'row'), table_name, allowed)
            FROM ringfence.count_changes(changes), coalesce(substring(',' || limits[2] FROM ',' || code || ':([0-9]+)')::bigint, 0) AS allowed
            WHERE row_count > allowed ORDER BY table_name, change LIMIT 1),
        (SELECT format('the write may change the unprotected table %s, which its summary did not name', ringfence.name_of(relation))
            FROM unnest(ringfence.unprotected_tables()) AS relation WHERE relation::text <> ALL (string_to_array(limits[3], ',')) LIMIT 1));
END $$;

-- Builds the rejection for a write that no longer fits its approval. It names the resources to read.
CREATE FUNCTION ringfence.outdated_approval(resources text[], problem text, advice text DEFAULT NULL) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('stale_version', jsonb_strip_nulls(jsonb_build_object('resource', resources[1], 'resources', nullif(resources[:64], '{}'),
        'detail', concat_ws('; ', problem || ', so the write needs a new approval',
            'read its resources again, and check whether your change is still needed', advice))))
$$;

-- Allows the current write to commit. One that has failed may commit its fence and its record only after a rollback to a savepoint, which
-- also releases the handler's locks on tables. An enclosing write with a summary keeps the notes, because it commits those rows.
CREATE FUNCTION ringfence.end_summary(is_settled boolean) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    unsettled refcursor := 'ringfence_unsettled_' || of_depth;
BEGIN
    IF NOT is_settled THEN
        IF current_setting('ringfence.changed_rows') <> state #>> '{summary,earlier_rows}'
            OR NOT state #> '{summary,earlier_tables}' @> to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables()))
        THEN
            PERFORM ringfence.forbid_commit();
            RETURN;
        END IF;
    END IF;

    DELETE FROM ringfence.postponed_checks WHERE transaction_id = own_id AND depth = of_depth;
    IF state #>> '{outer,summary}' IS DISTINCT FROM 'on' THEN
        DELETE FROM ringfence.row_notes WHERE transaction_id = own_id;
    END IF;
    IF EXISTS (SELECT FROM pg_cursors WHERE name = unsettled::text) THEN
        CLOSE unsettled;
    END IF;
    PERFORM set_config('ringfence.summary', CASE WHEN is_settled AND state #>> '{attempt,approval,summary}' IS NOT NULL THEN 'closed' ELSE '' END, true);
END $$;
