-- The counters of the tables that are not protected
--
-- PostgreSQL counts the rows that a connection updates and deletes in each table. Those counters can include earlier transactions, so a
-- write needs their values from before its handler. Reading the catalog for that would cost more than all of the write's other checks, and
-- grow with the number of tables. So a connection keeps a list of the tables to count, if there are at most 64.
--
-- That list can be incomplete, and hides nothing: the end of a write finds its tables by their locks. If one of those is not on the list and
-- its counter is not zero, `check_tables` cannot tell, and asks for a retry. For a day, writes then count all tables.

-- Its value is the time until which they do, in Unix seconds. A sequence keeps it through the rollback.
CREATE SEQUENCE ringfence.counts_all_until;
GRANT SELECT, UPDATE ON SEQUENCE ringfence.counts_all_until TO PUBLIC;

-- Returns the counter of a table. A rollback to a savepoint does not lower it.
CREATE FUNCTION ringfence.replaced_rows(relation oid) RETURNS bigint LANGUAGE sql AS $$
    SELECT pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation)
$$;

-- Returns the application's ordinary tables that have no recorder, or at most so many of them.
CREATE FUNCTION ringfence.list_tables(max_tables integer) RETURNS oid[] LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN ARRAY(SELECT oid FROM pg_class AS class WHERE oid >= 16384 AND relkind = 'r' AND relpersistence <> 't'
        AND relnamespace <> 'ringfence'::regnamespace
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = class.oid AND ringfence.is_row_trigger(tgname, tgtype) OFFSET 0) LIMIT max_tables);
END $$;

-- Returns `{{OID, counter}, …}` for the tables to count. The connection's list is `{NEWEST, HISTORY, OID, …}`. It is made again after a
-- table with a higher ID than `NEWEST` has been created, or `history` has been updated, as by `unprotect`.
CREATE FUNCTION ringfence.table_counts() RETURNS text LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    list oid[] := ringfence.state('counted_tables');
BEGIN
    PERFORM FROM ringfence.history WHERE is_only_row AND xmin = list[2]::text::xid
        AND NOT EXISTS (SELECT FROM pg_class WHERE oid > list[1] AND relkind = 'r' AND relpersistence <> 't');
    IF NOT FOUND THEN
        SELECT ARRAY[(SELECT max(oid) FROM pg_class), xmin::text::oid] || ringfence.list_tables(64) INTO list FROM ringfence.history WHERE is_only_row;
        PERFORM ringfence.set_state('counted_tables', list::text, outlasts_transaction => true);
    END IF;

    list := CASE WHEN pg_sequence_last_value('ringfence.counts_all_until') > date_part('epoch', now()) THEN ringfence.list_tables(NULL) ELSE list[3:] END;
    IF list = '{}' THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT ARRAY[id::bigint, ringfence.replaced_rows(id)] FROM (SELECT unnest(list)) AS listed (id));
END $$;

-- Returns whether this transaction may have updated or deleted rows in a table that is not protected, given the result of `table_counts`.
-- That is only for an early check, because the list can be incomplete.
CREATE FUNCTION ringfence.have_counts_risen(counts bigint[]) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
DECLARE
    newest oid := (ringfence.state('counted_tables')::oid[])[1];
    earlier bigint[];
BEGIN
    PERFORM FROM pg_class WHERE oid > newest AND relkind = 'r' AND relpersistence <> 't' LIMIT 1;
    IF FOUND OR cardinality(counts) >= 2 * 64 THEN
        RETURN true;
    ELSIF counts = '{}' THEN
        RETURN false;
    END IF;

    FOREACH earlier SLICE 1 IN ARRAY counts LOOP
        IF ringfence.replaced_rows(earlier[1]::oid) > earlier[2] THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;
