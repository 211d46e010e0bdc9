-- Protecting a schema
--
-- `protect_schema` derives the arguments of `protect` from the catalog, so it serves every language and ORM. Its templates are those of
-- SQLAlchemy's `protect_models`. Its arguments name a column as `table.column`, without quotes.

-- Protects every table of a schema as `PREFIX/TABLE/{KEY}`, and returns the templates. `parts` names the foreign keys whose rows belong to
-- the resource that they refer to. The tables in `exclude` are passed to the function of that name.
-- `protect` locks a table and outdates every read of it, so this calls it only for those that have changed.
CREATE FUNCTION ringfence.protect_schema(
    prefix text, parts text[] DEFAULT '{}', exclude text[] DEFAULT '{}', ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', schema text DEFAULT current_schema(), generated text[] DEFAULT '{}', soft_delete text[] DEFAULT '{}'
) RETURNS TABLE (table_name text, template text, is_changed boolean) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[];
    changed text[] := '{}';
    scripts text[];
    wanted record;
BEGIN
    IF num_nulls(prefix, parts, exclude, ignore, independent, show, schema, generated, soft_delete) > 0 OR prefix !~ '^[^{}]+$' THEN
        RAISE 'cannot protect the schema %: an argument is null, or the prefix is invalid; use a prefix such as shop', schema USING ERRCODE = 'RF400';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    tables := ringfence.tables_in(schema, exclude);
    PERFORM ringfence.check_columns(tables, parts || ignore || independent || show || generated || soft_delete), ringfence.check_own_keys(tables, parts);
    PERFORM ringfence.exclude(oid) FROM pg_class
    WHERE relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = schema) AND relname = ANY (exclude) AND relkind IN ('r', 'p');

    -- The entry of a dropped table would fail every write to the resources of which it was a part. A table that has left its name to
    -- another one leaves its resources too.
    scripts := ARRAY(SELECT format('SELECT ringfence.unprotect(%L)', known.table_name)
        FROM ringfence.protected_tables AS known LEFT JOIN ringfence.installed_recorders() AS recorder USING (number)
        WHERE CASE WHEN (parse_ident(known.table_name))[1] <> schema THEN false
            WHEN relation IS NULL THEN to_regclass(known.table_name) IS NULL
            ELSE relation <> to_regclass(known.table_name) AND to_regclass(known.table_name) = ANY (tables) END);

    FOR wanted IN
        SELECT relation::regclass, ringfence.template_of(relation, prefix, parts, tables) AS template, ringfence.listed_columns(relation, ignore) AS ignore,
            ringfence.listed_columns(relation, independent) AS independent, ringfence.listed_columns(relation, show) AS show,
            ringfence.listed_columns(relation, generated) AS generated, ringfence.listed_columns(relation, soft_delete) AS soft_delete
        FROM unnest(tables) AS relation
    LOOP
        PERFORM ringfence.reject_table_of_secrets(wanted.relation, ringfence.template_columns(wanted.template));
        BEGIN
            IF ringfence.is_protected_as(wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated,
                wanted.soft_delete)
            THEN
                PERFORM ringfence.refresh_columns(wanted.relation);
                CONTINUE;
            END IF;
            PERFORM ringfence.check_protectable(wanted.relation, wanted.template, '{}');
            PERFORM ringfence.key_of(wanted.relation, '{}', ARRAY[name]) FROM unnest(ringfence.template_columns(wanted.template)) AS name;
        EXCEPTION WHEN SQLSTATE 'RF400' THEN
            RAISE '%, or list the table in exclude', SQLERRM USING ERRCODE = 'RF400';
        END;
        changed := changed || wanted.relation::text;
        scripts := scripts || format('SELECT ringfence.protect(%L, %L, %L, %L, %L, %L, %L)',
            wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated, wanted.soft_delete);
    END LOOP;

    -- All calls are one try, so the tables that are already locked are released while a busy one is awaited. A cascade is a gap only
    -- if it remains one after the last call.
    PERFORM ringfence.set_state('defers_warnings', 'on');
    PERFORM ringfence.run_yielding('protect the schema ' || schema, scripts);
    PERFORM ringfence.set_state('defers_warnings', '');
    PERFORM ringfence.warn_of_gaps(known) FROM ringfence.protected_tables AS known WHERE known.table_name = ANY (changed);

    RETURN QUERY SELECT known.table_name, known.template, known.table_name = ANY (changed) FROM ringfence.protected_tables AS known
    WHERE known.table_name IN (SELECT unnest(tables)::regclass::text) ORDER BY known.table_name COLLATE "C";
END $$;

-- Returns the tables of a schema, apart from partitions, those of extensions and those in `exclude`.
CREATE FUNCTION ringfence.tables_in(schema text, exclude text[]) RETURNS oid[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    namespace oid := (SELECT oid FROM pg_namespace WHERE nspname = schema);
    unknown text := (SELECT min(name) FROM unnest(exclude) AS name WHERE NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = namespace AND relname = name));
BEGIN
    IF namespace IS NULL THEN
        RAISE 'there is no schema %; name the one that has your tables', schema USING ERRCODE = 'RF400';
    ELSIF unknown IS NOT NULL THEN
        RAISE 'there is no table % in the schema %; remove it from exclude', unknown, schema USING ERRCODE = 'RF400';
    END IF;
    RETURN ARRAY(SELECT oid FROM pg_class
        WHERE relnamespace = namespace AND relkind IN ('r', 'p') AND NOT relispartition AND relname <> ALL (exclude)
            AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = pg_class.tableoid AND objid = pg_class.oid AND deptype = 'e')
        ORDER BY relname);
END $$;

-- Returns the columns of a table that a list names, in the list's order.
CREATE FUNCTION ringfence.listed_columns(relation oid, names text[]) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_class JOIN pg_attribute ON attrelid = oid, array_position(names, relname || '.' || attname) AS place
        WHERE oid = relation AND attnum > 0 AND NOT attisdropped AND place IS NOT NULL ORDER BY place)
$$;

-- Fails unless each name is a column of one of these tables.
CREATE FUNCTION ringfence.check_columns(tables oid[], names text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    unknown text[] := ARRAY(SELECT unnest(names) EXCEPT
        SELECT relname || '.' || name FROM pg_class, unnest(ringfence.columns_of(oid)) AS name WHERE oid = ANY (tables) ORDER BY 1);
BEGIN
    IF unknown <> '{}' THEN
        RAISE 'there is no column %; use the form table.column, for a table that is not excluded', array_to_string(unknown, ' or ', 'NULL')
            USING ERRCODE = 'RF400';
    END IF;
END $$;

-- Fails if a table is not a part, and has no key apart from foreign keys. Only the owner knows whose read shows the rows of a join table.
CREATE FUNCTION ringfence.check_own_keys(tables oid[], parts text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    problem text;
BEGIN
    SELECT string_agg(format('%s (%s)', relname, coalesce(links.names, 'no foreign key')), '; ' ORDER BY relname) INTO problem
    FROM pg_class LEFT JOIN pg_constraint AS own ON own.conrelid = pg_class.oid AND own.contype = 'p',
        LATERAL (SELECT string_agg(DISTINCT relname || '.' || attname, ' or ') AS names, array_agg(attnum) AS numbers
            FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
            WHERE conrelid = pg_class.oid AND contype = 'f') AS links
    WHERE pg_class.oid = ANY (tables) AND (own.conkey IS NULL OR own.conkey <@ links.numbers) AND ringfence.listed_columns(pg_class.oid, parts) = '{}';

    IF problem IS NOT NULL THEN
        RAISE 'these tables have no key of their own: %; list one foreign key of each in parts, or the table in exclude', problem USING ERRCODE = 'RF400';
    END IF;
END $$;

-- Returns the foreign key through which a table is a part, or null. `children` are the parts that have led here.
CREATE FUNCTION ringfence.link_of_part(relation oid, parts text[], tables oid[], children oid[]) RETURNS pg_constraint LANGUAGE plpgsql STABLE AS $$
DECLARE
    names text[] := ringfence.listed_columns(relation, parts);
    attribute pg_attribute;
    links oid[];
    link pg_constraint;
    problem text;
BEGIN
    IF names = '{}' THEN
        RETURN NULL;
    END IF;
    SELECT * INTO attribute FROM pg_attribute WHERE attrelid = relation AND attname = names[1];
    -- A longer foreign key can include the key of a grandparent.
    links := ARRAY(SELECT oid FROM pg_constraint
        WHERE conrelid = relation AND contype = 'f' AND conparentid = 0 AND attribute.attnum = ANY (conkey) AND confrelid = ANY (tables)
        ORDER BY cardinality(conkey) DESC, conname);

    problem := CASE
        WHEN cardinality(names) > 1 OR relation = ANY (children) THEN 'a row belongs to exactly one resource'
        WHEN (SELECT count(DISTINCT confrelid) FROM pg_constraint WHERE oid = ANY (links)) <> 1
            THEN format('%s is not a foreign key to one protected table', names[1]) END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %; correct parts', relation::regclass, problem USING ERRCODE = 'RF400';
    END IF;
    SELECT * INTO link FROM pg_constraint WHERE oid = links[1];
    RETURN link;
END $$;

-- Returns the template of a table. A part has that of its parent, unless it is a grandchild whose foreign key lacks a column of that template.
-- The grandchildren of one row then form a resource. By their own keys, a write could restore a deleted one under a new key unnoticed.
CREATE FUNCTION ringfence.template_of(relation oid, prefix text, parts text[], tables oid[], children oid[] DEFAULT '{}') RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    link pg_constraint := ringfence.link_of_part(relation, parts, tables, children);
    parent text;
    key text[];
BEGIN
    IF link.oid IS NOT NULL THEN
        parent := ringfence.template_of(link.confrelid, prefix, parts, tables, children || relation);
        key := ARRAY(SELECT own.attname FROM unnest(ringfence.template_columns(parent)) WITH ORDINALITY AS wanted (name, place)
            JOIN pg_attribute AS theirs ON theirs.attrelid = link.confrelid AND theirs.attname = wanted.name
            JOIN pg_attribute AS own ON own.attrelid = relation AND own.attnum = link.conkey[array_position(link.confkey, theirs.attnum)]
            ORDER BY place);
        IF cardinality(key) = cardinality(ringfence.template_columns(parent)) THEN
            RETURN format('%s/{%s}', split_part(parent, '/{', 1), array_to_string(key, '}/{'));
        ELSIF ringfence.listed_columns(link.confrelid, parts) = '{}' THEN
            RAISE 'cannot protect %: its foreign key lacks the key of %; refer to the primary key of %, or remove the column from parts',
                relation::regclass, parent, link.confrelid::regclass USING ERRCODE = 'RF400';
        ELSIF children = '{}' THEN
            RAISE NOTICE '% has its own resources, because its foreign key lacks the key of %', relation::regclass, parent;
        END IF;
    END IF;

    key := ARRAY(SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = relation AND coalesce(pg_constraint.oid = link.oid, contype = 'p') ORDER BY array_position(conkey, attnum));
    -- A join table without a primary key is identified by its foreign keys.
    IF key = '{}' THEN
        key := ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = relation
            AND EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND attnum = ANY (conkey)) ORDER BY attnum);
    END IF;
    RETURN format('%s/{%s}', ringfence.template_start(relation, prefix, key, tables), array_to_string(key, '}/{'));
END $$;

-- Returns the start of a table's own template. A renamed table keeps the one that it has, because rules and leases name its resources,
-- unless another table has taken its name.
CREATE FUNCTION ringfence.template_start(of_relation oid, prefix text, key text[], tables oid[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT prefix || '/' || coalesce((
        SELECT earlier FROM ringfence.protected_tables AS known
            JOIN pg_trigger ON tgrelid = of_relation AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || number),
            split_part(substr(family, length(prefix) + 2), '/', 1) AS earlier
        WHERE is_parent AND family = prefix || '/' || earlier || repeat('/{}', cardinality(key))
            AND NOT EXISTS (SELECT FROM pg_class WHERE oid = ANY (tables) AND relname = earlier)
            AND NOT EXISTS (SELECT FROM unnest(tables) AS other WHERE other <> of_relation AND other::regclass::text = known.table_name)),
        (SELECT relname::text FROM pg_class WHERE oid = of_relation))
$$;

-- Returns whether a call of `protect` with these arguments would change nothing that `refresh_columns` cannot.
-- Fails if `protect` would reject the key.
CREATE FUNCTION ringfence.is_protected_as(
    of_relation regclass, of_template text, of_ignore text[], of_independent text[], of_show text[], of_generated text[],
    of_soft_delete text[] DEFAULT '{}'
) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    columns text[] := ringfence.template_columns(of_template);
    known ringfence.protected_tables;
BEGIN
    PERFORM ringfence.reject_secret_key(of_relation, columns);
    SELECT * INTO known FROM ringfence.protected_tables WHERE table_name = of_relation::text AND template = of_template;
    IF NOT FOUND OR NOT columns <@ ringfence.columns_of(of_relation) OR NOT ringfence.has_triggers(of_relation, known.number)
        OR ringfence.is_new_layout(known.layout, ringfence.layout_of(of_relation)) IS NOT FALSE
        OR known.is_parent <> ringfence.is_parent(of_relation, columns)
    THEN
        RETURN false;
    END IF;

    -- The sources depend on the arguments, and on the table's keys, their types and their indexes.
    RETURN EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.record_' || known.number)
            AND ringfence.without_names(prosrc) = ringfence.without_names(
                ringfence.recorder_source(of_relation, known.number, known.family, columns, of_ignore, of_independent, of_show, of_generated, of_soft_delete))
            AND (pg_has_role(proowner, 'USAGE') OR strpos(prosrc, ringfence.comparison_source(of_relation)) > 0))
        AND EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.find_' || known.number)
            AND prosrc = ringfence.finder_source(of_relation, known.family, columns) AND has_table_privilege(proowner, of_relation, 'SELECT'));
END $$;
