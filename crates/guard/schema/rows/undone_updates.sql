-- An update of an unprotected table that was rolled back to a savepoint
--
-- It has raised the table's counter, and a later insertion takes the same lock as it did. Only the rows show that it was undone: each row
-- from before the handler is still there, and each counted change has left the ID of its transaction on one of them.
--
-- That says nothing about a row that another transaction has inserted since. If the handler has replaced it, no snapshot shows it, and the
-- ID on an older row may be that of a mere lock. So the rows are proof only if no other transaction has committed during the handler.

-- Returns the caller's snapshot, and the places of a table's rows that any transaction has replaced or locked, or has tried to.
CREATE FUNCTION ringfence.touched_rows(relation regclass) RETURNS text[] LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
DECLARE
    places tid[];
BEGIN
    EXECUTE format('SELECT ARRAY(SELECT ctid FROM ONLY %s WHERE xmax <> 0)', relation) INTO places;
    RETURN ARRAY[txid_current_snapshot()::text, places::text];
END $$;

-- Returns whether a transaction or a subtransaction with this ID or a later one has the status `committed` or `aborted`.
CREATE FUNCTION ringfence.has_ended_since(first_id bigint, status text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    FOR id_offset IN 0..txid_snapshot_xmax(txid_current_snapshot()) - 1 - first_id LOOP
        IF txid_status(first_id + id_offset) = status THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

-- Returns whether a rollback has undone the `count` updates and deletions of the current write in a table, or null if a retry may tell.
-- `shapes` is its cursor. This reads the whole table while the write holds its locks, so it returns false for one of more than 64 MiB.
CREATE FUNCTION ringfence.are_undone(relation regclass, count bigint, shapes refcursor) RETURNS boolean LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    touched text[];
    before_handler txid_snapshot;
    is_undone boolean;
BEGIN
    -- A subtransaction has a later ID than its transaction. Most writes have rolled none back, and are spared the scan.
    IF shapes IS NULL OR NOT ringfence.has_ended_since(txid_current(), 'aborted')
        OR pg_relation_size(relation) > 64 << 20 OR NOT has_table_privilege(relation, 'SELECT') OR row_security_active(relation)
        OR NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = relation), 'USAGE')
    THEN
        RETURN false;
    END IF;

    PERFORM ringfence.set_state('scanned_table', relation::oid::text);
    FETCH shapes INTO touched;
    PERFORM ringfence.set_state('scanned_table', '');

    -- `age` counts from the ID of this transaction.
    EXECUTE format('SELECT count(*) = cardinality($1) AND count(*) FILTER (WHERE age(xmax) < 0) >= $2 FROM ONLY %s WHERE ctid = ANY ($1)', relation)
    INTO is_undone USING touched[2]::tid[], count;
    IF is_undone IS NOT TRUE THEN
        RETURN false;
    END IF;

    before_handler := touched[1];
    IF ringfence.has_ended_since(txid_snapshot_xmax(before_handler), 'committed')
        OR EXISTS (SELECT FROM txid_snapshot_xip(before_handler) AS id WHERE txid_status(id) = 'committed')
    THEN
        RETURN NULL;
    END IF;
    RETURN true;
END $$;
