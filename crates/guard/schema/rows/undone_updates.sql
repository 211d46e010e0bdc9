-- An update of an unprotected table that was rolled back to a savepoint
--
-- It has raised the table's counter, and a later insertion takes the same lock as it did. Only the rows show that it was undone: each row
-- from before the handler is still there, and each counted change has left the ID of its transaction on one of them.

-- Returns the places of a table's rows that any transaction has replaced or locked, or has tried to.
CREATE FUNCTION ringfence.touched_rows(relation regclass) RETURNS tid[] LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
DECLARE
    places tid[];
BEGIN
    EXECUTE format('SELECT ARRAY(SELECT ctid FROM ONLY %s WHERE xmax <> 0)', relation) INTO places;
    RETURN places;
END $$;

-- Returns whether a rollback has undone the `count` updates and deletions of the current write in a table. `shapes` is its cursor.
-- This reads the whole table while the write holds its locks, so it returns false for one of more than 64 MiB.
CREATE FUNCTION ringfence.are_undone(relation regclass, count bigint, shapes refcursor) RETURNS boolean LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    places tid[];
    is_undone boolean;
BEGIN
    IF shapes IS NULL OR pg_relation_size(relation) > 64 << 20 OR NOT has_table_privilege(relation, 'SELECT') OR row_security_active(relation)
        OR NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = relation), 'USAGE')
    THEN
        RETURN false;
    END IF;

    PERFORM ringfence.set_state('scanned_table', relation::oid::text);
    FETCH shapes INTO places;
    PERFORM ringfence.set_state('scanned_table', '');

    -- A subtransaction has a later ID than its transaction, from which `age` counts.
    EXECUTE format('SELECT count(*) = cardinality($1) AND count(*) FILTER (WHERE age(xmax) < 0) >= $2 FROM ONLY %s WHERE ctid = ANY ($1)', relation)
    INTO is_undone USING places, count;
    RETURN is_undone IS TRUE;
END $$;
