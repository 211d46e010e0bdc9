-- Protected tables, for the integrations that declare them from an ORM's models

-- Returns a JSON array that describes each of these tables, whose names are quoted as in a statement:
--   columns       Empty if the table does not exist.
--   is_table      False also for a view.
--   is_excluded   Whether agents' handlers may change it unchecked.
--   installed     The `template`, `ignore`, `independent`, `show`, `generated` and `soft_delete` of its triggers. Null if it has none, if
--                 they are disabled, or if it was renamed.
--   entries       Its rows of `protected_tables`, also from before it was renamed or replaced. Each has a `table_name`, a `template`, and
--                 `has_columns`, which is false if that template names a column that is gone.
--
-- Without names, this returns all entries instead, each with a `table_name`, a `template` and `is_dropped`.
CREATE FUNCTION ringfence.describe_tables(names text[] DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    IF names IS NULL THEN
        RETURN to_jsonb(ARRAY(
            SELECT jsonb_build_object('table_name', table_name, 'template', template, 'is_dropped',
                to_regclass(table_name) IS NULL AND number NOT IN (SELECT number FROM ringfence.installed_recorders()))
            FROM ringfence.protected_tables ORDER BY template, table_name));
    END IF;

    RETURN to_jsonb(ARRAY(
        WITH wanted AS (SELECT name, place, to_regclass(name) AS relation FROM unnest(names) WITH ORDINALITY AS listed (name, place)),
        installed AS MATERIALIZED (
            SELECT relation, jsonb_build_object('template', template, 'ignore', ignore, 'independent', independent, 'show', show,
                'generated', generated, 'soft_delete', soft_delete) AS options
            FROM ringfence.installed_recorders() JOIN ringfence.protected_tables USING (number)
            WHERE relation IN (SELECT relation FROM wanted) AND to_regclass(table_name) = relation AND ringfence.layout_of(relation) IS NOT NULL)
        SELECT jsonb_build_object('columns', columns,
            'is_table', EXISTS (SELECT FROM pg_class WHERE oid = wanted.relation AND relkind IN ('r', 'p')),
            'is_excluded', EXISTS (SELECT FROM ringfence.excluded_tables WHERE table_name = ringfence.name_of(wanted.relation)),
            'installed', (SELECT options FROM installed WHERE installed.relation = wanted.relation LIMIT 1),
            'entries', ARRAY(SELECT jsonb_build_object('table_name', table_name, 'template', template,
                'has_columns', ringfence.template_columns(template) <@ columns) FROM ringfence.protections_of(name)))
        FROM wanted, ringfence.columns_of(wanted.relation) AS columns ORDER BY place));
END $$;

-- Returns whether a table is already protected as `protect` would protect it, and if so, lets its triggers name its new columns. A call of
-- `protect` would lock the table, and outdate every read of it.
CREATE FUNCTION ringfence.keep_protection(
    relation regclass, template text, ignore text[], independent text[], show text[], generated text[], soft_delete text[] DEFAULT '{}'
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT ringfence.is_protected_as(relation, template, ignore, independent, show, generated, soft_delete) THEN
        RETURN false;
    END IF;
    PERFORM ringfence.refresh_columns(relation);
    RETURN true;
END $$;
