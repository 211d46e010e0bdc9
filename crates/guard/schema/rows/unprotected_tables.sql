-- Tables that are not protected
--
-- No trigger sees a change in such a table, so an agent's handler, or a cascade, could overwrite a person's edit there. An attempt with
-- `check_tables` may therefore only insert into it, unless the owner has excluded it. A route with its own version column does not set that.
--
-- The guard tells those changes by the counters of `table_counts.sql`.
--
-- `TRUNCATE`, `DROP` and `ALTER` replace rows without being counted. They change the catalog, so the guard compares that with its state
-- before the handler. Few handlers need this, so `open_write` only opens a cursor, whose snapshot keeps that state, and stores its name as `shapes`.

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
    ELSIF NOT EXISTS (SELECT FROM ringfence.written_tables() AS written,
        LATERAL (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND tgdeferrable LIMIT 1) AS deferrable_trigger)
    THEN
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

-- The tables in which an agent's write may change rows unchecked. A renamed table must be excluded again.
CREATE TABLE ringfence.excluded_tables (table_name text COLLATE "C" PRIMARY KEY);

-- Lets the handlers of protected routes update and delete in a table that is not protected, such as one of sessions or of queued tasks.
CREATE FUNCTION ringfence.exclude(relation regclass) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = relation AND relkind IN ('r', 'p')) THEN
        RAISE 'cannot exclude %: this is not a table; name the table that stores the rows', relation USING ERRCODE = 'RF400';
    END IF;
    INSERT INTO ringfence.excluded_tables VALUES (ringfence.name_of(relation)) ON CONFLICT DO NOTHING;
END $$;

-- Returns whether a table is excluded, or is a partition or a child of one that is.
CREATE FUNCTION ringfence.is_excluded(relation oid) RETURNS boolean LANGUAGE sql STABLE AS $$
    WITH RECURSIVE tree (member) AS (SELECT relation UNION SELECT inhparent FROM tree JOIN pg_inherits ON inhrelid = member)
    SELECT EXISTS (SELECT FROM tree WHERE ringfence.name_of(member) IN (SELECT table_name FROM ringfence.excluded_tables))
$$;

-- Describes the permanent tables that this transaction may have altered, by their object IDs. If `shape` loses or changes a member, rows
-- or values have gone. `tree` has the table's name, and those of the tables from which it inherits.
--
-- This reads the catalog only through queries, which have the caller's snapshot. A cast to `regclass` would see the latest state.
CREATE FUNCTION ringfence.table_shapes() RETURNS jsonb LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN (
        WITH RECURSIVE tree (id, member, depth, is_part) AS (
            SELECT oid, oid, 0, true FROM pg_class
            WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND relnamespace <> 'ringfence'::regnamespace
                -- Renaming a schema locks none of its tables.
                AND (ringfence.replaced_rows('pg_namespace'::regclass) > 0 OR oid = ANY (ARRAY(SELECT relation FROM pg_locks
                    WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode = 'AccessExclusiveLock')))
            UNION ALL
            SELECT id, inhparent, depth + 1, relispartition FROM tree JOIN pg_inherits ON inhrelid = member JOIN pg_class ON oid = member),
        named AS (
            SELECT id, array_agg(format('%I.%I', nspname, relname) ORDER BY depth) AS names,
                bool_or(is_part AND EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e')) AS is_of_extension
            FROM tree JOIN pg_class ON pg_class.oid = member JOIN pg_namespace ON pg_namespace.oid = relnamespace GROUP BY id)
        SELECT jsonb_object_agg(id, jsonb_build_object('tree', names,
            'is_protected', EXISTS (SELECT FROM pg_trigger WHERE tgrelid = id AND ringfence.is_row_trigger(tgname, tgtype)),
            'shape', jsonb_build_object('name', names[1], 'file', relfilenode, 'parents', ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = id),
                'columns', (SELECT jsonb_object_agg(attname, attnum) FROM pg_attribute WHERE attrelid = id AND NOT attisdropped))))
        FROM named JOIN pg_class ON oid = id WHERE NOT is_of_extension);
END $$;

-- Returns `touched_rows` for the table in the setting `scanned_table`, or without one, `table_shapes`.
CREATE FUNCTION ringfence.shapes_or_rows() RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF ringfence.state('scanned_table') IS NULL THEN
        RETURN ringfence.table_shapes();
    END IF;
    RETURN ringfence.touched_rows(ringfence.state('scanned_table')::oid);
END $$;

-- Returns a cursor, of which each fetch runs `shapes_or_rows` as of now. PostgreSQL closes it with the transaction. The subquery hides
-- the number of rows from the planner, which would otherwise compile the query.
CREATE FUNCTION ringfence.remember_shapes() RETURNS refcursor LANGUAGE plpgsql AS $$
DECLARE
    shapes refcursor;
BEGIN
    OPEN shapes NO SCROLL FOR SELECT ringfence.shapes_or_rows() FROM (SELECT generate_series(1, (SELECT 2147483647))) AS fetches;
    RETURN shapes;
END $$;

-- Returns whether this transaction may have changed a table in one of the ways of `check_shapes`. Each changes a row in one of these catalogs.
CREATE FUNCTION ringfence.may_have_altered_tables() RETURNS boolean LANGUAGE sql AS $$
    SELECT current_setting('track_counts') = 'off' OR ringfence.replaced_rows('pg_class'::regclass) + ringfence.replaced_rows('pg_attribute'::regclass)
        + ringfence.replaced_rows('pg_inherits'::regclass) + ringfence.replaced_rows('pg_namespace'::regclass) > 0
$$;

-- Raises a rejection if the current write has truncated, rewritten, dropped, renamed or detached a table that is not excluded, or has
-- dropped or renamed one of its columns. A table that the write has created has no edit to lose.
CREATE FUNCTION ringfence.check_shapes(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    shapes refcursor := state->>'shapes';
    earlier jsonb;
    present jsonb;
    replaced jsonb;
BEGIN
    IF shapes IS NULL OR NOT ringfence.may_have_altered_tables() THEN
        RETURN;
    END IF;

    FETCH shapes INTO earlier;
    IF earlier IS NULL THEN
        RETURN;
    END IF;
    present := ringfence.table_shapes();
    SELECT value INTO replaced FROM jsonb_each(earlier)
    WHERE (present->key->'shape' @> (value->'shape')) IS NOT TRUE
        AND (value->'is_protected' = 'true' OR NOT EXISTS (SELECT FROM ringfence.excluded_tables WHERE value->'tree' ? table_name));
    IF NOT FOUND THEN
        RETURN;
    END IF;

    PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the write truncates, drops or alters %s, so it could overwrite an edit; the service''s owner must do that outside a guarded route'
        || CASE WHEN replaced->'is_protected' = 'true' THEN '' ELSE ', or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked' END,
        replaced->'tree'->>-1))));
END $$;

-- Raises a rejection if the current write has updated or deleted a row in a table that is neither protected nor excluded. A rollback to a
-- savepoint releases the lock by which this finds the table, unless `are_undone` has to decide. An extension's own tables are not the application's to protect.
CREATE FUNCTION ringfence.check_tables(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    counts_rows boolean := current_setting('track_counts');
    written pg_class;
    replaced bigint;
    is_undone boolean;
    name text;
    ignored boolean;
BEGIN
    IF NOT state ? 'counters' THEN
        RETURN;
    END IF;
    ignored := ringfence.check_shapes(state) IS NULL;

    FOR written IN SELECT * FROM ringfence.written_tables() WHERE relkind = 'r' AND relpersistence <> 't' ORDER BY oid LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype));
        replaced := ringfence.replaced_rows(written.oid) - coalesce((state->'counters'->>written.oid::text)::bigint, 0);
        CONTINUE WHEN counts_rows AND replaced <= 0;
        CONTINUE WHEN ringfence.is_excluded(written.oid)
            OR EXISTS (SELECT FROM (SELECT written.oid UNION SELECT relid FROM pg_partition_ancestors(written.oid)) AS tree (member)
                WHERE EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e'));

        name := ringfence.name_of(coalesce(pg_partition_root(written.oid), written.oid));
        IF NOT counts_rows THEN
            RAISE 'the guard cannot tell how the write changes %, which is not protected; turn track_counts on, or protect or exclude that table',
                name USING ERRCODE = 'RF500';
        END IF;
        -- A table that is newer than the list had no counter before the handler.
        IF NOT state->'counters' ? written.oid::text AND written.oid <= (ringfence.state('counted_tables')::oid[])[1] THEN
            PERFORM setval('ringfence.counts_all_until', date_part('epoch', now() + interval '1 day')::bigint);
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('detail', format(
                'the guard could not tell whether the write updates or deletes rows of %s, which is not protected; retry with the same key', name))));
        END IF;
        is_undone := ringfence.are_undone(written.oid, replaced, (state->>'shapes')::refcursor);
        CONTINUE WHEN is_undone;
        IF is_undone IS NULL THEN
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('detail', format(
                'the guard could not tell whether the write has rolled back its update of %s, which is not protected, because other '
                'transactions committed meanwhile; retry with the same key, and if that keeps failing, the service''s owner must protect '
                'that table, or run SELECT ringfence.exclude(%1$L)', name))));
        END IF;
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write updates or deletes rows of %s, which is not protected, so it could overwrite an edit; the service''s owner must protect '
            'that table, or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked', name))));
    END LOOP;
END $$;

-- Returns whether this transaction may have changed rows in a table other than the `known` ones and the guard's, or altered a table. It
-- reads no catalog, and spares most writes `check_tables` and `run_deferred`.
CREATE FUNCTION ringfence.may_have_changed_others(known oid[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    own_pid integer := pg_backend_pid();
BEGIN
    known := known || ARRAY['ringfence.changes'::regclass, 'ringfence.marks'::regclass, 'ringfence.fence_holders'::regclass]::oid[];
    RETURN ringfence.may_have_altered_tables() OR EXISTS (SELECT FROM pg_lock_status()
        WHERE CASE WHEN pid = own_pid AND mode = 'RowExclusiveLock' AND relation <> ALL (known)
            THEN pg_stat_get_xact_tuples_inserted(relation) + ringfence.replaced_rows(relation) > 0 END);
END $$;

-- Returns whether `written_tables` has a row. The two tests spare most callers its scan of all locks.
CREATE FUNCTION ringfence.has_written() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF txid_current_if_assigned() IS NULL THEN
        RETURN false;
    ELSIF ringfence.has_changed_subject() THEN
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM ringfence.written_tables());
END $$;
