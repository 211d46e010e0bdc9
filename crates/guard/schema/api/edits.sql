-- Who changed a resource, for an operator

-- Lists the changes of a resource that its change records still hold, with one row for each transaction, newest first. A sum holds only the
-- newest change of each item. `is_whole_table` flags a record of the whole family, which need not have changed this resource.
CREATE FUNCTION ringfence.edits_of(resource text)
RETURNS TABLE (changed_at timestamptz, actor text, run text, columns text[], inserted text[], deleted text[], is_whole_table boolean)
LANGUAGE plpgsql STABLE STRICT SET jit = off AS $$
#variable_conflict use_column
DECLARE
    families text[] := (ringfence.tables_of(resource)).families;
    name text := coalesce((ringfence.find_version(resource)).stored_name, resource);
BEGIN
    RETURN QUERY
    WITH items AS (
        SELECT DISTINCT part.*, record.resource <> name AS is_whole_table
        FROM ringfence.changes AS record, ringfence.newest_changes(ARRAY[record], NULL) AS part WHERE record.resource = ANY (families || name)),
    named AS (SELECT *, split_part(item, ' ', 1) AS verb, substr(item, strpos(item, ' ') + 1) AS object FROM items)
    SELECT nullif(max(changed_at), '-infinity'), actor, run, array_agg(DISTINCT object COLLATE "default") FILTER (WHERE verb = 'updated'),
        array_agg(DISTINCT object COLLATE "default") FILTER (WHERE verb = 'inserted'),
        array_agg(DISTINCT object COLLATE "default") FILTER (WHERE verb = 'deleted'), is_whole_table
    FROM named GROUP BY id, actor, run, is_whole_table ORDER BY max(changed_at) DESC, id DESC;
END $$;
