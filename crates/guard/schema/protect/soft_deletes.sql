-- Soft deletes
--
-- A row is hidden while one of its `soft_delete` columns is neither null nor false. It keeps its version, its lease and its read positions,
-- as any updated row does. Only the rules and the summaries see a deletion, in `resource_changes` and `row_changes`.

-- Fails unless each of these columns can show that a row is deleted.
CREATE FUNCTION ringfence.check_soft_delete(relation regclass, soft_delete text[], other_columns text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text;
    problem text;
BEGIN
    FOREACH name IN ARRAY coalesce(soft_delete, '{}') LOOP
        SELECT CASE
            WHEN name = ANY (other_columns) THEN 'is ignored, independent or in the template; remove it from there'
            WHEN attgenerated = 'v' THEN 'is virtual, so triggers cannot read it; name a stored column'
            WHEN typcategory <> 'B' AND (typcategory <> 'D' OR attnotnull) THEN 'must be a boolean, or a timestamp that can be null; name another column' END
        INTO problem FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = relation AND attname = name AND attnum > 0;

        IF problem IS NOT NULL OR NOT FOUND THEN
            RAISE 'cannot protect %: the column % in soft_delete %', relation, name, coalesce(problem, 'does not exist; name another column')
                USING ERRCODE = 'RF400';
        END IF;
    END LOOP;
END $$;

-- Returns the statement in which `record_N` sets `hidden_rows` to 1 if an agent has hidden the row, and to -1 if the hidden row is restored or
-- gone. Returns null for a table without such columns. If one is renamed, agents fail, because their deletions would pass for edits.
CREATE FUNCTION ringfence.soft_delete_source(soft_delete text[]) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT format($source$
            IF ringfence.is_guarded() THEN
                DECLARE
                    soft_delete_columns text[] := %L;
                BEGIN
                    hidden_rows := (%s)::integer - (%s)::integer;
                EXCEPTION WHEN undefined_column THEN
                    RAISE 'the protected table %% has lost a column of soft_delete; call ringfence.protect for it again', TG_RELID::regclass
                        USING ERRCODE = 'RF500';
                END;
            END IF;$source$, array_agg(name ORDER BY name),
        string_agg(format('coalesce(new.%I::text, ''false'') <> ''false''', name), ' OR ' ORDER BY name),
        string_agg(format('coalesce(old.%I::text, ''false'') <> ''false''', name), ' OR ' ORDER BY name))
    FROM (SELECT DISTINCT unnest(soft_delete) COLLATE "C") AS listed (name) HAVING count(*) > 0
$$;
