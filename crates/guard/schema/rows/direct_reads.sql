-- The tables of a direct read
--
-- A direct read vouches for all of its resource. If it omits a join table, an agent reads again after a conflict, never sees the tag that
-- a person has added, and erases it. So a guard compares the statements of the read with the tables of the resource.

-- Returns whether a read may omit a table that has at most one row for each resource, such as that of a model's subclass. No ORM reads all
-- of those. The table must have no row for this resource, unless only the response will name the resource.
CREATE FUNCTION ringfence.is_unused_extension(protected ringfence.protected_tables, resource text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    found_rows record;
BEGIN
    IF protected.is_parent OR NOT EXISTS (SELECT FROM pg_trigger JOIN pg_index ON indrelid = tgrelid
        WHERE tgfoid = to_regproc('ringfence.record_' || protected.number) AND indisunique AND indpred IS NULL
            AND (indkey::smallint[])[0:indnkeyatts - 1] <@ ARRAY(
                SELECT attnum FROM pg_attribute WHERE attrelid = indrelid AND attname = ANY (ringfence.template_columns(protected.template))))
    THEN
        RETURN false;
    ELSIF resource IS NULL THEN
        RETURN true;
    END IF;
    EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows USING resource, regexp_match(resource, protected.pattern);
    RETURN found_rows.row_count = 0;
END $$;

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
            FROM ringfence.protected_tables AS protected JOIN named USING (number)
            WHERE CASE WHEN family = ANY (families) THEN NOT ringfence.is_unused_extension(protected, resource) END GROUP BY family) AS described);
END $$;
