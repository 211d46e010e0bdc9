-- 26. The tables of a direct read
--
-- A direct read vouches for all of its resource. If it omits a join table, an agent reads again after a conflict, never sees the tag that
-- a person has added, and erases it. So a guard compares the statements of the read with the tables of the resource.

-- Describes the families with several tables, or with a `resource` only its own. Each has the `pattern` of its resources, and `tables`,
-- which maps each table to the names by which a statement can read it: its own, and those of the views on it and of its partitions.
CREATE FUNCTION ringfence.resource_tables(resource text DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    families text[] := ARRAY(SELECT family FROM ringfence.protected_tables WHERE resource IS NULL OR resource ~ pattern GROUP BY family HAVING count(*) > 1);
BEGIN
    IF families = '{}' THEN
        RETURN '[]';
    END IF;

    RETURN (
        WITH RECURSIVE readers (number, relation) AS (
            SELECT number, tgrelid FROM ringfence.protected_tables JOIN pg_trigger ON tgfoid = to_regproc('ringfence.record_' || number)
            WHERE family = ANY (families)
            UNION
            SELECT number, ev_class FROM readers
            JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = relation AND classid = 'pg_rewrite'::regclass
            JOIN pg_rewrite ON pg_rewrite.oid = objid JOIN pg_class ON pg_class.oid = ev_class AND relkind = 'v'),
        named AS (SELECT number, jsonb_agg(DISTINCT relname) AS names FROM readers JOIN pg_class ON oid = relation GROUP BY number)
        SELECT coalesce(jsonb_agg(jsonb_build_object('pattern', pattern, 'tables', tables) ORDER BY segments DESC), '[]') FROM (
            SELECT min(pattern) AS pattern, jsonb_object_agg(table_name, names) AS tables, cardinality(string_to_array(family, '/')) AS segments
            FROM ringfence.protected_tables JOIN named USING (number) GROUP BY family) AS described);
END $$;
