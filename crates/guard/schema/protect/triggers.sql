-- The triggers of a protected table, and the owner of its functions

-- Creates a table's triggers. PostgreSQL copies a row trigger to all present and future partitions, but not a statement trigger.
-- An ordinary table also gets those of `bulk_statements.sql`. ALWAYS makes them fire under `session_replication_role = replica` too,
-- which bulk loaders set.
--
-- A protected table is recognized by a trigger named `ringfence_record`, which is normally its row trigger. But a table cannot become a
-- partition if it already has a trigger with the name of such a copy. So the row trigger of a partitioned table has the table's number in
-- its name, and its TRUNCATE trigger takes the plain name.
CREATE FUNCTION ringfence.create_triggers(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_partitioned boolean := (SELECT relkind = 'p' FROM pg_class WHERE oid = relation);
    row_trigger text := 'ringfence_record' || CASE WHEN is_partitioned THEN '_' || table_number ELSE '' END;
    member regclass;
BEGIN
    -- This also locks the partitions, so the other statements do not wait. A table that has been a partition of another one still has
    -- its statement triggers.
    PERFORM ringfence.run_yielding('protect ' || relation, ARRAY(
            SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
            WHERE tgrelid IN (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AND tgname IN ('ringfence_truncate', 'ringfence_yield'))
        || CASE WHEN ringfence.takes_statement_triggers(relation) THEN ringfence.statement_triggers_script(relation, table_number)
            ELSE format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()',
                row_trigger, relation, table_number) END);
    FOR member IN SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) LOOP
        EXECUTE format($commands$
            CREATE TRIGGER %4$I AFTER TRUNCATE ON %1$s EXECUTE FUNCTION ringfence.record_%2$s();
            CREATE TRIGGER ringfence_yield BEFORE INSERT OR UPDATE OR DELETE ON %1$s EXECUTE FUNCTION ringfence.yield_to_people();
            ALTER TABLE %1$s ENABLE ALWAYS TRIGGER %3$I, ENABLE ALWAYS TRIGGER %4$I
            $commands$, member, table_number, row_trigger,
            CASE WHEN is_partitioned AND member = relation THEN 'ringfence_record' ELSE 'ringfence_truncate' END);
    END LOOP;
EXCEPTION WHEN object_in_use THEN
    RAISE 'cannot protect %: this transaction has deferred checks on it; run SET CONSTRAINTS ALL IMMEDIATE first', relation USING ERRCODE = 'RF400';
END $$;

-- Returns whether a table and its partitions have the triggers as `create_triggers` leaves them.
CREATE FUNCTION ringfence.has_triggers(relation regclass, table_number integer) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT bool_and(CASE WHEN ringfence.takes_statement_triggers(relation) THEN 6 ELSE 3 END = (
        SELECT count(*) FROM pg_trigger WHERE tgrelid = member AND CASE tgname
            WHEN 'ringfence_yield' THEN tgenabled IN ('A', 'O')
            ELSE tgenabled = 'A' AND tgfoid = to_regproc('ringfence.record_' || table_number) END))
    FROM (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AS tree (member)
$$;

-- Gives a table's functions to its owner, because the role that called `protect` may lose its privileges, and every write would then fail.
CREATE FUNCTION ringfence.transfer_functions(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    table_owner regrole := (SELECT relowner FROM pg_class WHERE oid = relation);
    guard_owner regrole := (SELECT relowner FROM pg_class WHERE oid = 'ringfence.changes'::regclass);
    is_superuser boolean := (SELECT rolsuper FROM pg_roles WHERE rolname = current_user);
    can_own boolean := has_schema_privilege(table_owner, 'ringfence', 'USAGE') AND has_schema_privilege(table_owner, 'ringfence', 'CREATE')
        AND (SELECT bool_and(has_table_privilege(table_owner, 'ringfence.' || name, needed))
            FROM unnest('{changes, unchecked_changes, protected_tables, operations}'::text[]) AS name,
                unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed);
BEGIN
    BEGIN
        -- People depend only on the recorder, which needs no privilege on their table.
        EXECUTE format('ALTER FUNCTION ringfence.record_%s OWNER TO %s', table_number, CASE WHEN can_own THEN table_owner ELSE guard_owner END);
        -- A superuser's finder sees the rows that a policy hides from the owner.
        IF can_own AND NOT (is_superuser AND (SELECT relforcerowsecurity FROM pg_class WHERE oid = relation)) THEN
            EXECUTE format('ALTER FUNCTION ringfence.find_%1$s OWNER TO %2$s; ALTER FUNCTION ringfence.lock_%1$s OWNER TO %2$s', table_number, table_owner);
        END IF;
    EXCEPTION WHEN insufficient_privilege THEN
        can_own := false;
    END;
    IF NOT can_own AND NOT is_superuser THEN
        RAISE WARNING 'the protection of % depends on the privileges of %; grant % all privileges on the schema ringfence and its tables, '
            'and call ringfence.protect again', relation, current_user, table_owner;
    END IF;
END $$;
