-- 11. Protecting a table
--
-- `protect` generates three functions for each table, because PL/pgSQL can read a column quickly only by a name in its source. They run
-- with the privileges of their owner, whom `transfer_functions` chooses, so a table's writers need none on this schema.

-- Makes every change to a table advance the version of the resource that `template` names, such as `note/{id}`. An update of only the
-- columns in `ignore` does not count. One of only the columns in `independent` does, but a write that checks read positions can disregard it.
-- A summary has the values of only the columns in `show`, and names a row by the first. An approval does not bind those in `generated`.
-- A second call replaces the first, and advances all versions of the family.
CREATE FUNCTION ringfence.protect(
    relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}', show text[] DEFAULT '{}',
    generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent, show, generated);
    PERFORM ringfence.reject_secret_key(relation, columns);
    key := ringfence.key_of(relation, of_family, columns);
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    -- The writes in progress already track a known family. They may be waiting for a table that this transaction has altered.
    IF NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = of_family) THEN
        PERFORM ringfence.pause_guarded_writes();
    END IF;

    -- The version of a resource in two families would fall when one of them is removed.
    SELECT * INTO earlier FROM ringfence.protected_tables
    WHERE table_name <> relation::text AND family <> of_family AND (family ~ key.pattern OR of_family ~ pattern)
        AND cardinality(string_to_array(family, '/')) = cardinality(string_to_array(of_family, '/'));
    IF FOUND THEN
        RAISE 'cannot protect %: the template % overlaps % of %; use the same form or another prefix',
            relation, template, earlier.template, earlier.table_name USING ERRCODE = 'RF400';
    END IF;

    FOR earlier IN SELECT * FROM ringfence.protections_of(relation::text) LOOP
        -- A second template for a join table must not silently replace the first. One that follows a renamed column does.
        IF earlier.template <> template AND ringfence.template_columns(earlier.template) <@ ringfence.columns_of(relation) THEN
            RAISE '% is already protected as %, and a table has one template; call ringfence.unprotect first', relation, earlier.template
                USING ERRCODE = 'RF400';
        END IF;
        IF earlier.family = of_family THEN
            table_number := earlier.number;
            PERFORM ringfence.uninstall(table_number);
        ELSE
            PERFORM ringfence.pause_guarded_writes();
            PERFORM ringfence.remove_protection(earlier);
        END IF;
    END LOOP;

    -- A table that has become a partition now has the resources of this one.
    FOR earlier IN SELECT * FROM ringfence.protected_tables WHERE to_regproc('ringfence.record_' || number) IN (
        SELECT tgfoid FROM pg_partition_tree(relation) JOIN pg_trigger ON tgrelid = relid WHERE level > 0 AND tgname = 'ringfence_record')
    LOOP
        PERFORM ringfence.pause_guarded_writes();
        PERFORM ringfence.remove_protection(earlier);
    END LOOP;

    IF table_number IS NULL THEN
        SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
        -- A dump without data can contain the functions of a dropped table.
        WHILE to_regproc('ringfence.record_' || table_number) IS NOT NULL LOOP
            table_number := table_number + 1;
        END LOOP;
    END IF;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, columns, ignore, independent, show, generated);
    PERFORM ringfence.create_finder(relation, table_number, of_family, columns);
    PERFORM ringfence.create_locker(relation, table_number, of_family, columns);
    PERFORM ringfence.create_triggers(relation, table_number);
    PERFORM ringfence.transfer_functions(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    -- The rows may have changed while the table was not protected.
    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true WHERE NOT has_protected_tables;
    DELETE FROM ringfence.excluded_tables WHERE table_name = relation::text;
    PERFORM ringfence.ensure_seal_key();
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected
    WHERE number = table_number AND current_setting('ringfence.defers_warnings', true) IS DISTINCT FROM 'on';
END $$;

-- Removes a table's triggers and functions, and the change records that no other table needs. It takes a name, so that it also works
-- for a table that has been dropped.
CREATE FUNCTION ringfence.unprotect(table_name text) RETURNS void LANGUAGE plpgsql SET client_min_messages = warning AS $$
BEGIN
    PERFORM ringfence.pause_guarded_writes();
    PERFORM ringfence.remove_protection(protected) FROM ringfence.protections_of(table_name) AS protected;
    IF NOT FOUND AND to_regclass(table_name) IS NULL THEN
        RAISE 'there is no table %; use a name from ringfence.protected_tables', table_name USING ERRCODE = 'RF400';
    END IF;
    UPDATE ringfence.history SET has_protected_tables = EXISTS (SELECT FROM ringfence.protected_tables);
END $$;

-- Waits for the guarded writes in progress and holds back new ones, because a write learns at its admission which tables are protected.
CREATE FUNCTION ringfence.pause_guarded_writes() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    FOR tries_left IN REVERSE 9..0 LOOP
        BEGIN
            PERFORM pg_advisory_xact_lock(hashtextextended(cluster, 0)) FROM ringfence.lives ORDER BY cluster;
            RETURN;
        EXCEPTION WHEN deadlock_detected THEN
            -- A handler is waiting for a table that this transaction has altered, and gives up at its lock timeout.
            IF tries_left = 0 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
END $$;

-- Returns the protections that were installed under a name, or on the table that has that name now.
CREATE FUNCTION ringfence.protections_of(name text) RETURNS SETOF ringfence.protected_tables LANGUAGE sql STABLE AS $$
    SELECT * FROM ringfence.protected_tables
    WHERE parse_ident(table_name) = parse_ident(name)
        OR CASE WHEN (parse_ident(table_name))[2:] = parse_ident(name) AND (parse_ident(table_name))[1] = ANY (current_schemas(false))
            THEN to_regclass(table_name) IS NOT DISTINCT FROM to_regclass(name) END
        OR EXISTS (SELECT FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid AND NOT relispartition
            WHERE tgrelid = to_regclass(name) AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || number))
$$;

-- Removes one protection. The weight of the deleted records is kept as one number, above which a later `protect` continues.
CREATE FUNCTION ringfence.remove_protection(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    removed_weight bigint;
BEGIN
    PERFORM ringfence.uninstall(protected.number);
    IF EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family) THEN
        INSERT INTO ringfence.changes VALUES (protected.family, 1, txid_current());
        RETURN;
    END IF;

    -- A family matches its own pattern, so its records stay for as long as another template that overlaps it.
    WITH removed AS (
        DELETE FROM ringfence.changes WHERE NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE resource ~ pattern) RETURNING *),
    summed AS (SELECT strpos(resource, '{') > 0 AS is_family, sum(weight) AS weight FROM removed GROUP BY resource)
    SELECT coalesce(max(weight) FILTER (WHERE is_family), 0) + coalesce(max(weight) FILTER (WHERE NOT is_family), 0)
    INTO removed_weight FROM summed;
    UPDATE ringfence.history SET unprotected_weight = greatest(unprotected_weight, removed_weight);
END $$;

-- Drops a table's triggers, functions and entry, and keeps its change records.
CREATE FUNCTION ringfence.uninstall(table_number integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.run_yielding(
        'remove the triggers of ' || (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number),
        ARRAY(SELECT DISTINCT format('DROP TRIGGER IF EXISTS ringfence_yield ON %s', tgrelid::regclass)
            FROM pg_trigger WHERE tgfoid = to_regproc('ringfence.record_' || table_number))
        || format('DROP FUNCTION IF EXISTS ringfence.record_%1$s(), ringfence.find_%1$s(text, text[]), ringfence.lock_%1$s(text, text[]) CASCADE',
            table_number));
    DELETE FROM ringfence.protected_tables WHERE number = table_number;
END $$;

-- Returns the column names in a template.
CREATE FUNCTION ringfence.template_columns(template text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT name[1] FROM regexp_matches(template, '[{]([^{}]+)[}]', 'g') AS name)
$$;

-- Returns the column names of a table.
CREATE FUNCTION ringfence.columns_of(relation regclass) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
$$;

-- Returns whether a table looks like the parent of its family: the key columns are unique, and are not a foreign key.
CREATE FUNCTION ringfence.is_parent(relation regclass, columns text[]) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM pg_index
            WHERE indrelid = relation AND indisunique AND indpred IS NULL AND (indkey::smallint[])[0:indnkeyatts - 1] <@ numbers)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND conkey @> numbers)
    FROM (SELECT array_agg(attnum) AS numbers FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)) AS key
$$;

-- Fails unless the arguments of `protect` are valid.
CREATE FUNCTION ringfence.check_protectable(
    relation regclass, template text, ignore text[], independent text[] DEFAULT '{}', show text[] DEFAULT '{}', generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    segment constant text := '(?![.][.]?(/|$))([A-Za-z0-9._:@+-]+|[A-Za-z0-9._:@+-]*[{][^{}]+[}][A-Za-z0-9._:@+-]*)';
    columns text[] := ringfence.template_columns(template);
    unknown text[] := ARRAY(SELECT unnest(columns || ignore || independent || show || generated) EXCEPT SELECT unnest(ringfence.columns_of(relation)));
    class pg_class;
    problem text;
BEGIN
    SELECT * INTO class FROM pg_class WHERE oid = relation;
    problem := CASE
        WHEN current_setting('server_version_num')::integer < 130000 THEN 'this needs PostgreSQL 13; upgrade the server'
        WHEN class.oid IS NULL OR class.relkind NOT IN ('r', 'p') OR class.relpersistence = 't' OR class.relnamespace = 'ringfence'::regnamespace
            THEN 'this is not a permanent table of your service; name the table that stores the rows'
        WHEN class.relispartition THEN format('this is a partition; protect %s', pg_partition_root(relation))
        WHEN class.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation)
            THEN 'other tables inherit from it, but not its triggers; protect those tables, or use declarative partitioning'
        WHEN columns = '{}' OR template COLLATE "C" !~ format('^%1$s(/%1$s)*$', segment)
            THEN format('the template %L is invalid; use a resource ID with at most one column in each segment, such as note/{id}', template)
        WHEN unknown <> '{}'
            THEN format('there is no column %L; use one of %s', unknown[1], array_to_string(ringfence.columns_of(relation), ', '))
        WHEN columns && ignore THEN 'a column of the template cannot be ignored; remove it from ignore'
        WHEN (columns || ignore) && independent THEN 'an ignored column, or one of the template, cannot be independent; remove it from independent'
        WHEN ignore && show THEN 'an ignored column cannot be shown, because its changes do not count; remove it from show or from ignore'
        WHEN EXISTS (SELECT FROM pg_attribute WHERE attrelid = relation AND attname = ANY (show) AND attgenerated = 'v')
            THEN 'triggers cannot read a virtual column; remove it from show'
        -- Otherwise the trigger would reject every writer.
        WHEN NOT (SELECT bool_and(has_table_privilege('ringfence.changes', needed)) FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed)
            OR NOT has_schema_privilege('ringfence', 'CREATE') OR NOT pg_has_role(class.relowner, 'USAGE')
            THEN format('the role %I lacks privileges; use the role that owns the table and the schema ringfence', current_user)
    END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %', relation, problem USING ERRCODE = 'RF400';
    END IF;
END $$;

-- Returns SQL expressions for the resource of the rows `OLD` and `NEW`, a condition that finds the rows `NEW` of the parts in
-- `$2`, the pattern that extracts those parts, and an expression for the resource that a row with those parts would have.
-- It accepts only types in which equal values have one text in every session.
CREATE FUNCTION ringfence.key_of(
    relation regclass, family text, columns text[],
    OUT old_name text, OUT new_name text, OUT condition text, OUT pattern text, OUT parts_name text
) LANGUAGE plpgsql AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
    escaped text[] := string_to_array(replace(replace(family, '.', '[.]'), '+', '[+]'), '{}');
    attribute pg_attribute;
    key_type pg_type;
    modifier integer;
    as_text text;
    part text;
    needs_escaping boolean := length(family) > 90;
BEGIN
    old_name := quote_literal(literals[1]);
    new_name := old_name;
    parts_name := old_name;
    pattern := '^' || escaped[1];
    FOR ordinal IN 1..cardinality(columns) LOOP
        SELECT * INTO attribute FROM pg_attribute WHERE attrelid = relation AND attname = columns[ordinal];
        SELECT * INTO key_type FROM pg_type WHERE oid = attribute.atttypid;
        modifier := attribute.atttypmod;
        WHILE key_type.typtype = 'd' LOOP
            modifier := key_type.typtypmod;
            SELECT * INTO key_type FROM pg_type WHERE oid = key_type.typbasetype;
        END LOOP;

        as_text := CASE
            WHEN key_type.typname IN ('int2', 'int4', 'int8', 'uuid', 'text', 'varchar', 'bpchar') OR key_type.typtype = 'e'
                OR (key_type.typname = 'numeric' AND modifier >= 0) THEN '%s::text'
            WHEN key_type.typname = 'citext' THEN 'lower(%s::text)'
            WHEN key_type.typname = 'date' THEN '(to_jsonb(%s) ->> 0)' END;
        IF as_text IS NULL OR EXISTS (SELECT FROM pg_collation WHERE oid = attribute.attcollation AND NOT collisdeterministic) THEN
            RAISE 'cannot protect %: a value of the column % (%) can have several spellings; use an integer, UUID, date or exact text column',
                relation, columns[ordinal], key_type.oid::regtype USING ERRCODE = 'RF400';
        END IF;

        needs_escaping := needs_escaping OR key_type.typname NOT IN ('int2', 'int4', 'int8', 'uuid');
        as_text := ' || ' || as_text || ' COLLATE "C" || %L';
        part := format('(ringfence.unescape($2[%s]))[1]::%s', ordinal, CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'bigint'
            ELSE format_type(key_type.oid, CASE key_type.typname WHEN 'numeric' THEN modifier ELSE -1 END) END);
        parts_name := parts_name || format(as_text, part, literals[ordinal + 1]);
        old_name := old_name || format(as_text, 'OLD.' || quote_ident(columns[ordinal]), literals[ordinal + 1]);
        new_name := new_name || format(as_text, 'NEW.' || quote_ident(columns[ordinal]), literals[ordinal + 1]);
        condition := concat_ws(' AND ', condition, format('NEW.%I%s OPERATOR(%s.=) ANY (%s::%s.%I[])', columns[ordinal],
            -- A domain over an enum has no operators.
            CASE key_type.typtype WHEN 'e' THEN '::' || key_type.oid::regtype END,
            CASE key_type.typname WHEN 'citext' THEN key_type.typnamespace::regnamespace::text ELSE 'pg_catalog' END,
            -- A resource ID has lost the slash at the end of a name.
            format(CASE WHEN key_type.typcategory = 'S' AND ordinal = cardinality(columns) AND literals[ordinal + 1] = ''
                THEN '(ringfence.unescape($2[%1$s]) || ringfence.unescape($2[%1$s] || ''/''))' ELSE 'ringfence.unescape($2[%s])' END, ordinal),
            key_type.typnamespace::regnamespace,
            -- The column may be widened later.
            CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'int8' ELSE key_type.typname END));
        pattern := pattern || CASE key_type.typcategory WHEN 'S' THEN '(.+)' ELSE '([^/]+)' END || escaped[ordinal + 1];
    END LOOP;
    pattern := pattern || '$';

    IF needs_escaping THEN
        old_name := format('ringfence.resource_id(%s)', old_name);
        new_name := format('ringfence.resource_id(%s)', new_name);
        parts_name := format('ringfence.resource_id(%s)', parts_name);
    END IF;
END $$;

-- Returns the source of `record_N`. Its blocks write nothing, so they use no transaction ID. They keep a later migration from
-- rejecting people: an ignored column that is gone is skipped, and a row whose key cannot be read advances the whole family.
-- The keys and the columns are read in one block, because each block adds a subtransaction to every row.
-- `*=` compares the stored bytes, which also works for types without equality, such as `json`. `installed_recorders` reads the
-- arguments back from this source, and tells the ignored columns from the independent ones by their assignment operators.
-- `generated_columns` is there only for that function, which skips the names between the two comments.
CREATE FUNCTION ringfence.recorder_source(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[], show text[], generated text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(ignore) COLLATE "C") AS listed (name));
    hide_independent text := (SELECT string_agg(format('BEGIN NEW.%1$I = OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(independent) COLLATE "C") AS listed (name));
    -- The rules also apply to an update of only ignored columns, so this compares the row before they are hidden.
    compare_whole text := CASE WHEN hide_ignored IS NOT NULL
        THEN 'IF current_setting(''ringfence.has_rules'', true) = ''on'' THEN has_changed := NEW *<> OLD; END IF; ' END;
    -- A person's update needs only the first comparison, and so skips this copy of the row.
    classify text := $classify$
                IF operation = 'UPDATE' THEN
                    DECLARE
                        written record := NEW;
                    BEGIN
                        $classify$ || hide_independent || $classify$
                        independent := CASE WHEN NEW *= OLD THEN 'only' WHEN NEW *<> written THEN 'also' END;
                        NEW := written;
                    END;
                ELSIF operation = 'DELETE' THEN
                    independent := 'also';
                END IF;$classify$;
    -- A seal needs the primary key of a row unless its resource has that. The lowercase `old` hides it from `installed_recorders`.
    read_row_key text := (
        SELECT 'BEGIN row_key := sha256(record_send(ROW(' || string_agg(format('old.%I', attname), ', ' ORDER BY attnum)
            || '))); EXCEPTION WHEN OTHERS THEN NULL; END;'
        FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::smallint[])[0:indnkeyatts - 1])
        WHERE indrelid = relation AND indisprimary HAVING bool_or(strpos(key.old_name, 'OLD.' || quote_ident(attname) || '::') = 0));
    body text := format($body$
        DECLARE
            operation text := TG_OP;
            independent text;
            old_resource text;
            new_resource text;
            has_read_keys boolean;
            has_changed boolean;
            changed text[];
            ignored boolean;
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    IF concat(current_setting('ringfence.checks_positions', true), current_setting('ringfence.summary', true), has_changed) = '' THEN
                        RETURN NULL;
                    END IF;
                    operation := 'UNCHANGED';
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
                has_read_keys := true;
                /* names */
                IF operation = 'UPDATE' THEN
                    %13$s
                ELSE
                    changed := CASE operation WHEN 'INSERT' THEN ARRAY['inserted ' || %14$L] WHEN 'DELETE' THEN ARRAY['deleted ' || %14$L] END;
                END IF;
                /* end of names */
            EXCEPTION WHEN OTHERS THEN
                operation := CASE WHEN has_read_keys THEN operation ELSE 'ALTERED' END;
            END;
            IF old_resource = new_resource AND coalesce(current_setting('ringfence.depth', true), '') = '' THEN
                %6$s
                ignored := ringfence.append_change(new_resource%7$s, changed => changed) IS NULL;
                RETURN NULL;
            END IF;

            IF has_changed AND operation = 'UNCHANGED' THEN
                PERFORM ringfence.note_for_rules(%1$s, coalesce(new_resource, replace(%2$L, '{}', '~null.row')), 0);
            END IF;
            IF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSIF current_setting('ringfence.summary', true) <> '' THEN
                DECLARE
                    new_place tid := NEW.ctid;
                    row_key bytea;
                    generated_columns text[] := %12$L;
                BEGIN
                    %8$s
                    %10$s
                    ignored := ringfence.note_row(%1$s, operation, TG_RELID, OLD.ctid, new_place, old_resource, new_resource,
                        OLD, NEW, independent IS NOT NULL, shown => %9$L, row_key => row_key) IS NULL;
                    %11$s
                END;
            ELSE
                %8$s
                %11$s
            END IF;
            RETURN NULL;
        END $body$, table_number, family, key.old_name, key.new_name, compare_whole || hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END, classify,
        ARRAY(SELECT name FROM unnest(show) WITH ORDINALITY AS listed (name, ordinal) GROUP BY name ORDER BY min(ordinal)), read_row_key,
        ringfence.recording_source(relation, table_number, family, columns), generated, ringfence.comparison_source(relation),
        (SELECT relname FROM pg_class WHERE oid = relation));
BEGIN
    RETURN body;
END $$;

-- Creates the trigger function `record_N`.
CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.recorder_source(relation, table_number, family, columns, ignore, independent, show, generated);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    -- The table's owner needs the privilege to add a partition.
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

-- Returns the source of `find_N`. A long segment ends in a hash, so only a scan can find its row. A part that is not
-- a value of its column's type names no row.
--
-- A null `resource` asks for any row instead of all, so partial indexes are tried first. Their columns may have been dropped since.
-- Under FORCE ROW LEVEL SECURITY, a policy can hide the row or fail for lack of a tenant. The name then comes from the parts.
CREATE FUNCTION ringfence.finder_source(relation regclass, family text, columns text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    query text := format('SELECT count(*), min(%s) INTO row_count, stored_name FROM %s AS NEW WHERE %s', key.new_name, relation, key.condition);
    try_partial_indexes text := (
        SELECT string_agg(format('BEGIN %s AND (%s); IF row_count > 0 THEN RETURN; END IF; '
            'EXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN NULL; END;', query, pg_get_expr(indpred, indrelid)), ' '
            ORDER BY pg_get_expr(indpred, indrelid) COLLATE "C")
        FROM ringfence.key_indexes(relation, columns) HAVING bool_and(indpred IS NOT NULL));
    body text := format($body$
        BEGIN
            IF $1 IS NULL THEN
                %4$s
            END IF;
            BEGIN
                IF strpos($1, '~~') > 0 THEN
                    SELECT count(*), min($1) INTO row_count, stored_name FROM %1$s AS NEW WHERE %2$s = $1;
                ELSE
                    %3$s;
                END IF;
            EXCEPTION WHEN data_exception OR undefined_object OR insufficient_privilege OR plpgsql_error THEN
                IF NOT row_security_active(%1$L::text) THEN
                    RAISE;
                END IF;
                row_count := 0;
            END;
            IF row_count = 0 AND row_security_active(%1$L::text) THEN
                stored_name := CASE WHEN strpos($1, '~~') > 0 THEN $1 ELSE %5$s END;
            END IF;
        EXCEPTION
            WHEN data_exception THEN
                row_count := 0;
            WHEN undefined_table OR undefined_column OR undefined_function OR undefined_object THEN
                PERFORM ringfence.reject_altered(%1$L);
        END $body$, relation, key.new_name, query, try_partial_indexes, key.parts_name);
BEGIN
    RETURN body;
END $$;

-- Creates `find_N(resource, parts)` for `find_rows`.
CREATE FUNCTION ringfence.create_finder(relation regclass, table_number integer, family text, columns text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.finder_source(relation, family, columns);
BEGIN
    -- If the key has no index, the callers' `enable_seqscan` makes the plan look expensive enough to compile.
    EXECUTE format('CREATE FUNCTION ringfence.find_%s(text, text[], OUT row_count bigint, OUT stored_name text) '
        'LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, body);
END $$;

-- Returns the indexes that begin with a key column.
CREATE FUNCTION ringfence.key_indexes(relation regclass, columns text[]) RETURNS SETOF pg_index LANGUAGE sql STABLE AS $$
    SELECT pg_index.* FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE indrelid = relation AND indisvalid AND attname = ANY (columns)
$$;

-- Creates a table's triggers. PostgreSQL copies a row trigger to all present and future partitions, but not a statement trigger.
-- ALWAYS makes them fire under `session_replication_role = replica` too, which bulk loaders set.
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
        || format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()',
            row_trigger, relation, table_number));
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

-- Returns whether a trigger records the changes of rows, given its name and type in `pg_trigger`.
CREATE FUNCTION ringfence.is_row_trigger(of_name name, of_type smallint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT starts_with(of_name, 'ringfence_record') AND of_type & 1 = 1
$$;

-- Returns whether a table and its partitions have the triggers as `create_triggers` leaves them.
CREATE FUNCTION ringfence.has_triggers(relation regclass, table_number integer) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT bool_and(3 = (SELECT count(*) FROM pg_trigger WHERE tgrelid = member AND CASE tgname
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

-- Warns of what a protection does not cover. These are not errors, because an application's old migrations must keep running.
CREATE FUNCTION ringfence.warn_of_gaps(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    relation regclass := protected.table_name;
    columns text[] := ringfence.template_columns(protected.template);
    names text;
BEGIN
    SELECT min(table_name) INTO names FROM ringfence.protected_tables
    WHERE family = protected.family AND number <> protected.number AND (parse_ident(table_name))[2] = (parse_ident(protected.table_name))[2];
    IF names IS NOT NULL THEN
        RAISE WARNING '% and % share the resources %; if each schema is a tenant, call ringfence.unprotect and name the tenant in the template, '
            'as in %', relation, names, protected.template, (parse_ident(protected.table_name))[1] || '/' || protected.template;
    END IF;

    WITH RECURSIVE reached (member, is_deleted) AS (
        SELECT relation::oid, true
        UNION
        SELECT conrelid, confdeltype = 'c' FROM pg_constraint JOIN reached ON confrelid = member
        WHERE is_deleted AND conparentid = 0 AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')))
    SELECT string_agg(DISTINCT member::regclass::text, ', ') INTO names FROM reached
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND ringfence.is_row_trigger(tgname, tgtype))
        AND ringfence.name_of(member) NOT IN (SELECT table_name FROM ringfence.excluded_tables);
    IF names IS NOT NULL THEN
        RAISE WARNING 'changes to % cascade to %, so the guard rejects them for agents; protect or exclude those tables', relation, names;
    END IF;

    -- A child table is not searched once its parent is protected.
    IF NOT EXISTS (SELECT FROM ringfence.key_indexes(relation, columns) WHERE indpred IS NULL)
        AND NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family AND is_parent)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f'
            AND conkey @> ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)))
    THEN
        RAISE WARNING 'no index has the keys of all rows of %, so looking up a resource can scan the table; run CREATE INDEX ON % (%)',
            relation, relation, (SELECT string_agg(quote_ident(name), ', ') FROM unnest(columns) AS name);
    END IF;

    BEGIN
        PERFORM ringfence.reject_virtual_key(protected);
    EXCEPTION WHEN SQLSTATE 'RF500' THEN
        RAISE WARNING '%', SQLERRM;
    END;
END $$;
