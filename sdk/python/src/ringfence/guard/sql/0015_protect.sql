-- Adds `protect` and `unprotect`. `../schema.sql` explains the functions.

CREATE FUNCTION ringfence.protect(relation regclass, template text, ignore text[] DEFAULT '{}') RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore);
    key := ringfence.key_of(relation, of_family, columns);
    PERFORM ringfence.pause_guarded_writes();

    SELECT * INTO earlier FROM ringfence.protected_tables
    WHERE table_name <> relation::text AND family <> of_family AND (family ~ key.pattern OR of_family ~ pattern)
        AND cardinality(string_to_array(family, '/')) = cardinality(string_to_array(of_family, '/'));
    IF FOUND THEN
        RAISE 'cannot protect %: the template % overlaps % of %; use the same form or another prefix',
            relation, template, earlier.template, earlier.table_name USING ERRCODE = 'RF400';
    END IF;

    FOR earlier IN SELECT * FROM ringfence.protections_of(relation::text) LOOP
        IF earlier.template <> template AND ringfence.template_columns(earlier.template) <@ ringfence.columns_of(relation) THEN
            RAISE '% is already protected as %, and a table has one template; call ringfence.unprotect first', relation, earlier.template
                USING ERRCODE = 'RF400';
        END IF;
        PERFORM ringfence.remove_protection(earlier);
    END LOOP;

    SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, key.old_name, key.new_name, ignore);
    PERFORM ringfence.create_finder(relation, table_number, key.new_name, key.condition);
    PERFORM ringfence.create_triggers(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true;
END $$;

CREATE FUNCTION ringfence.unprotect(table_name text) RETURNS void LANGUAGE plpgsql SET client_min_messages = warning AS $$
BEGIN
    PERFORM ringfence.pause_guarded_writes();
    PERFORM ringfence.remove_protection(protected) FROM ringfence.protections_of(table_name) AS protected;
    IF NOT FOUND AND to_regclass(table_name) IS NULL THEN
        RAISE 'there is no table %; use a name from ringfence.protected_tables', table_name USING ERRCODE = 'RF400';
    END IF;
    UPDATE ringfence.history SET has_protected_tables = EXISTS (SELECT FROM ringfence.protected_tables);
END $$;

CREATE FUNCTION ringfence.pause_guarded_writes() RETURNS void LANGUAGE sql AS $$
    SELECT pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    SELECT count(pg_advisory_xact_lock(hashtextextended(cluster, 0))) FROM (SELECT cluster FROM ringfence.lives ORDER BY cluster) AS sorted;
$$;

CREATE FUNCTION ringfence.protections_of(name text) RETURNS SETOF ringfence.protected_tables LANGUAGE sql STABLE AS $$
    SELECT * FROM ringfence.protected_tables
    WHERE parse_ident(table_name) = parse_ident(name)
        OR CASE WHEN (parse_ident(table_name))[2:] = parse_ident(name) AND (parse_ident(table_name))[1] = ANY (current_schemas(false))
            THEN to_regclass(table_name) IS NOT DISTINCT FROM to_regclass(name) END
        OR EXISTS (SELECT FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid AND NOT relispartition
            WHERE tgrelid = to_regclass(name) AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || number))
$$;

CREATE FUNCTION ringfence.remove_protection(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    member regclass;
    removed_weight bigint;
BEGIN
    FOR member IN SELECT DISTINCT tgrelid FROM pg_trigger WHERE tgfoid = to_regproc('ringfence.record_' || protected.number) LOOP
        EXECUTE format('DROP TRIGGER IF EXISTS ringfence_yield ON %s', member);
    END LOOP;
    EXECUTE format('DROP FUNCTION IF EXISTS ringfence.record_%1$s(), ringfence.find_%1$s(text, text[]) CASCADE', protected.number);
    DELETE FROM ringfence.protected_tables WHERE number = protected.number;
    IF EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family) THEN
        INSERT INTO ringfence.changes VALUES (protected.family, 1, txid_current());
        RETURN;
    END IF;

    WITH removed AS (
        DELETE FROM ringfence.changes WHERE NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE resource ~ pattern) RETURNING *),
    summed AS (SELECT strpos(resource, '{') > 0 AS is_family, sum(weight) AS weight FROM removed GROUP BY resource)
    SELECT coalesce(max(weight) FILTER (WHERE is_family), 0) + coalesce(max(weight) FILTER (WHERE NOT is_family), 0)
    INTO removed_weight FROM summed;
    UPDATE ringfence.history SET unprotected_weight = greatest(unprotected_weight, removed_weight);
END $$;

CREATE FUNCTION ringfence.template_columns(template text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT name[1] FROM regexp_matches(template, '[{]([^{}]+)[}]', 'g') AS name)
$$;

CREATE FUNCTION ringfence.columns_of(relation regclass) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
$$;

CREATE FUNCTION ringfence.is_parent(relation regclass, columns text[]) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM pg_index
            WHERE indrelid = relation AND indisunique AND indpred IS NULL AND (indkey::smallint[])[0:indnkeyatts - 1] <@ numbers)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND conkey @> numbers)
    FROM (SELECT array_agg(attnum) AS numbers FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)) AS key
$$;

CREATE FUNCTION ringfence.check_protectable(relation regclass, template text, ignore text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    segment constant text := '(?![.][.]?(/|$))([A-Za-z0-9._:@+-]+|[A-Za-z0-9._:@+-]*[{][^{}]+[}][A-Za-z0-9._:@+-]*)';
    columns text[] := ringfence.template_columns(template);
    unknown text[] := ARRAY(SELECT unnest(columns || ignore) EXCEPT SELECT unnest(ringfence.columns_of(relation)));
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
        WHEN NOT (SELECT bool_and(has_table_privilege('ringfence.changes', needed)) FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed)
            OR NOT has_schema_privilege('ringfence', 'CREATE') OR NOT pg_has_role(class.relowner, 'USAGE')
            THEN format('the role %I lacks privileges; use the role that owns the table and the schema ringfence', current_user)
    END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %', relation, problem USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.key_of(
    relation regclass, family text, columns text[], OUT old_name text, OUT new_name text, OUT condition text, OUT pattern text
) LANGUAGE plpgsql AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
    escaped text[] := string_to_array(replace(replace(family, '.', '[.]'), '+', '[+]'), '{}');
    attribute pg_attribute;
    key_type pg_type;
    as_text text;
    needs_escaping boolean := length(family) > 90;
BEGIN
    old_name := quote_literal(literals[1]);
    new_name := old_name;
    pattern := '^' || escaped[1];
    FOR ordinal IN 1..cardinality(columns) LOOP
        SELECT * INTO attribute FROM pg_attribute WHERE attrelid = relation AND attname = columns[ordinal];
        SELECT * INTO key_type FROM pg_type WHERE oid = attribute.atttypid;
        WHILE key_type.typtype = 'd' LOOP
            SELECT * INTO key_type FROM pg_type WHERE oid = key_type.typbasetype;
        END LOOP;

        as_text := CASE
            WHEN key_type.typname IN ('int2', 'int4', 'int8', 'uuid', 'text', 'varchar', 'bpchar') OR key_type.typtype = 'e'
                OR (key_type.typname = 'numeric' AND attribute.atttypmod >= 0) THEN '%s.%I::text'
            WHEN key_type.typname = 'citext' THEN 'lower(%s.%I::text)'
            WHEN key_type.typname = 'date' THEN '(to_jsonb(%s.%I) ->> 0)' END;
        IF as_text IS NULL OR EXISTS (SELECT FROM pg_collation WHERE oid = attribute.attcollation AND NOT collisdeterministic) THEN
            RAISE 'cannot protect %: a value of the column % (%) can have several spellings; use an integer, UUID, date or exact text column',
                relation, columns[ordinal], key_type.oid::regtype USING ERRCODE = 'RF400';
        END IF;

        needs_escaping := needs_escaping OR key_type.typname NOT IN ('int2', 'int4', 'int8', 'uuid');
        old_name := old_name || format(' || ' || as_text || ' COLLATE "C" || %L', 'OLD', columns[ordinal], literals[ordinal + 1]);
        new_name := new_name || format(' || ' || as_text || ' COLLATE "C" || %L', 'NEW', columns[ordinal], literals[ordinal + 1]);
        condition := concat_ws(' AND ', condition, format('NEW.%I%s OPERATOR(%s.=) ANY (%s::%s.%I[])', columns[ordinal],
            CASE key_type.typtype WHEN 'e' THEN '::' || key_type.oid::regtype END,
            CASE key_type.typname WHEN 'citext' THEN key_type.typnamespace::regnamespace::text ELSE 'pg_catalog' END,
            format(CASE WHEN key_type.typcategory = 'S' AND ordinal = cardinality(columns) AND literals[ordinal + 1] = ''
                THEN '(ringfence.unescape($2[%1$s]) || ringfence.unescape($2[%1$s] || ''/''))' ELSE 'ringfence.unescape($2[%s])' END, ordinal),
            key_type.typnamespace::regnamespace,
            CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'int8' ELSE key_type.typname END));
        pattern := pattern || CASE key_type.typcategory WHEN 'S' THEN '(.+)' ELSE '([^/]+)' END || escaped[ordinal + 1];
    END LOOP;
    pattern := pattern || '$';

    IF needs_escaping THEN
        old_name := format('ringfence.resource_id(%s)', old_name);
        new_name := format('ringfence.resource_id(%s)', new_name);
    END IF;
END $$;

CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, old_name text, new_name text, ignore text[]
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ')
        FROM unnest(ignore) AS name);
    body text := format($body$
        DECLARE
            operation text := TG_OP;
            old_resource text;
            new_resource text;
            ignored boolean;
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    RETURN NULL;
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
            EXCEPTION WHEN OTHERS THEN
                operation := 'ALTERED';
            END;
            IF old_resource = new_resource AND coalesce(current_setting('ringfence.depth', true), '') = '' THEN
                ignored := ringfence.append_change(new_resource) IS NULL;
            ELSIF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSE
                ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource) IS NULL;
            END IF;
            RETURN NULL;
        END $body$, table_number, family, old_name, new_name, hide_ignored);
BEGIN
    EXECUTE format('CREATE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

CREATE FUNCTION ringfence.create_finder(relation regclass, table_number integer, name text, condition text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    body text := format($body$
        BEGIN
            IF strpos($1, '~~') > 0 THEN
                SELECT count(*), min($1) INTO row_count, stored_name FROM %1$s AS NEW WHERE %2$s = $1;
            ELSE
                SELECT count(*), min(%2$s) INTO row_count, stored_name FROM %1$s AS NEW WHERE %3$s;
            END IF;
        EXCEPTION
            WHEN data_exception THEN
                row_count := 0;
            WHEN undefined_table OR undefined_column OR undefined_function OR undefined_object THEN
                PERFORM ringfence.reject_altered(%1$L);
        END $body$, relation, name, condition);
BEGIN
    EXECUTE format('CREATE FUNCTION ringfence.find_%s(text, text[], OUT row_count bigint, OUT stored_name text) '
        'LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, body);
END $$;

CREATE FUNCTION ringfence.create_triggers(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    member regclass;
BEGIN
    EXECUTE format('CREATE TRIGGER ringfence_record AFTER INSERT OR UPDATE OR DELETE ON %s '
        'FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()', relation, table_number);
    FOR member IN SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) LOOP
        EXECUTE format($commands$
            CREATE TRIGGER ringfence_truncate AFTER TRUNCATE ON %1$s EXECUTE FUNCTION ringfence.record_%2$s();
            CREATE TRIGGER ringfence_yield BEFORE INSERT OR UPDATE OR DELETE ON %1$s EXECUTE FUNCTION ringfence.yield_to_people();
            ALTER TABLE %1$s ENABLE ALWAYS TRIGGER ringfence_record, ENABLE ALWAYS TRIGGER ringfence_truncate
            $commands$, member, table_number);
    END LOOP;
EXCEPTION WHEN object_in_use THEN
    RAISE 'cannot protect %: this transaction has deferred checks on it; run SET CONSTRAINTS ALL IMMEDIATE first', relation USING ERRCODE = 'RF400';
END $$;

INSERT INTO ringfence.migrations VALUES (15);
