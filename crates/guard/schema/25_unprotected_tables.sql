-- 25. Tables that are not protected
--
-- No trigger sees a change in such a table, so an agent's handler, or a cascade, could overwrite a person's edit there. An attempt with
-- `check_tables` may therefore only insert into it, unless the owner has excluded it. A route with its own version column does not set that.
--
-- PostgreSQL counts the rows that a connection updates and deletes in each table. Those counters can include earlier transactions, so
-- `resume` stores their values as `counters` in `ringfence.write`.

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

-- Returns the counter of a table. A rollback to a savepoint does not lower it.
CREATE FUNCTION ringfence.replaced_rows(relation oid) RETURNS bigint LANGUAGE sql AS $$
    SELECT pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation)
$$;

-- Maps the object IDs of the application's tables to their counters, if those are not zero.
CREATE FUNCTION ringfence.table_counters() RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(oid, ringfence.replaced_rows(oid)), '{}') FROM pg_class
        WHERE oid >= 16384 AND CASE WHEN relkind = 'r' THEN ringfence.replaced_rows(oid) > 0 END);
END $$;

-- Returns whether this transaction has truncated a table, which resets its counter. Only that leaves a new, empty file behind an old ID.
CREATE FUNCTION ringfence.is_truncated(class pg_class) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF class.relfilenode = class.oid OR class.relpages > 0 THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM pg_class WHERE oid = class.oid AND age(xmin) <= 0) AND EXISTS (SELECT FROM pg_locks
        WHERE locktype = 'relation' AND relation = class.oid AND pid = pg_backend_pid() AND mode = 'AccessExclusiveLock');
END $$;

-- Raises a rejection if the current write has updated or deleted a row in a table that is neither protected nor excluded. A rollback to a
-- savepoint releases the lock by which this finds the table. An extension's own tables are not the application's to protect.
CREATE FUNCTION ringfence.check_tables(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    counts_rows boolean := current_setting('track_counts');
    written pg_class;
    name text;
BEGIN
    IF NOT state ? 'counters' THEN
        RETURN;
    END IF;

    FOR written IN SELECT * FROM ringfence.written_tables() WHERE relkind = 'r' AND relpersistence <> 't' ORDER BY oid LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype));
        CONTINUE WHEN counts_rows AND ringfence.replaced_rows(written.oid) <= coalesce((state->'counters'->>written.oid::text)::bigint, 0)
            AND NOT ringfence.is_truncated(written);
        CONTINUE WHEN EXISTS (SELECT FROM (SELECT written.oid UNION SELECT relid FROM pg_partition_ancestors(written.oid)) AS tree (member)
            WHERE ringfence.name_of(member) IN (SELECT table_name FROM ringfence.excluded_tables)
                OR EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e'));

        name := ringfence.name_of(coalesce(pg_partition_root(written.oid), written.oid));
        IF NOT counts_rows THEN
            RAISE 'the guard cannot tell how the write changes %, which is not protected; turn track_counts on, or protect or exclude that table',
                name USING ERRCODE = 'RF500';
        END IF;
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write updates or deletes rows of %s, which is not protected, so it could overwrite an edit; the service''s owner must protect '
            'that table, or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked', name))));
    END LOOP;
END $$;
