-- Gives the functions of a protected table to its owner, supports row-level security and partial indexes, and makes `protect` warn of
-- gaps. It also updates the tables that are already protected. `../schema.sql` explains the functions.

CREATE OR REPLACE FUNCTION ringfence.protect(relation regclass, template text, ignore text[] DEFAULT '{}') RETURNS void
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
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    IF NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = of_family) THEN
        PERFORM ringfence.pause_guarded_writes();
    END IF;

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
        IF earlier.family = of_family THEN
            table_number := earlier.number;
            PERFORM ringfence.uninstall(table_number);
        ELSE
            PERFORM ringfence.pause_guarded_writes();
            PERFORM ringfence.remove_protection(earlier);
        END IF;
    END LOOP;

    IF table_number IS NULL THEN
        SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
        WHILE to_regproc('ringfence.record_' || table_number) IS NOT NULL LOOP
            table_number := table_number + 1;
        END LOOP;
    END IF;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, key.old_name, key.new_name, ignore);
    PERFORM ringfence.create_finder(relation, table_number, of_family, columns);
    PERFORM ringfence.create_triggers(relation, table_number);
    PERFORM ringfence.transfer_functions(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true WHERE NOT has_protected_tables;
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected WHERE number = table_number;
END $$;

CREATE OR REPLACE FUNCTION ringfence.pause_guarded_writes() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    FOR tries_left IN REVERSE 9..0 LOOP
        BEGIN
            PERFORM pg_advisory_xact_lock(hashtextextended(cluster, 0)) FROM ringfence.lives ORDER BY cluster;
            RETURN;
        EXCEPTION WHEN deadlock_detected THEN
            IF tries_left = 0 THEN
                RAISE;
            END IF;
        END;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.remove_protection(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    removed_weight bigint;
BEGIN
    PERFORM ringfence.uninstall(protected.number);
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

CREATE FUNCTION ringfence.uninstall(table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    member regclass;
BEGIN
    FOR member IN SELECT DISTINCT tgrelid FROM pg_trigger WHERE tgfoid = to_regproc('ringfence.record_' || table_number) LOOP
        EXECUTE format('DROP TRIGGER IF EXISTS ringfence_yield ON %s', member);
    END LOOP;
    EXECUTE format('DROP FUNCTION IF EXISTS ringfence.record_%1$s(), ringfence.find_%1$s(text, text[]) CASCADE', table_number);
    DELETE FROM ringfence.protected_tables WHERE number = table_number;
END $$;

DROP FUNCTION ringfence.key_of;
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
        parts_name := format('ringfence.resource_id(%s)', parts_name);
    END IF;
END $$;

DROP FUNCTION ringfence.create_finder;
CREATE FUNCTION ringfence.create_finder(relation regclass, table_number integer, family text, columns text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    query text := format('SELECT count(*), min(%s) INTO row_count, stored_name FROM %s AS NEW WHERE %s', key.new_name, relation, key.condition);
    try_partial_indexes text := (
        SELECT string_agg(format('BEGIN %s AND (%s); IF row_count > 0 THEN RETURN; END IF; '
            'EXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN NULL; END;', query, pg_get_expr(indpred, indrelid)), ' ')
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
    EXECUTE format('CREATE FUNCTION ringfence.find_%s(text, text[], OUT row_count bigint, OUT stored_name text) '
        'LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, body);
END $$;

CREATE FUNCTION ringfence.key_indexes(relation regclass, columns text[]) RETURNS SETOF pg_index LANGUAGE sql STABLE AS $$
    SELECT pg_index.* FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE indrelid = relation AND indisvalid AND attname = ANY (columns)
$$;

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
        EXECUTE format('ALTER FUNCTION ringfence.record_%s OWNER TO %s', table_number, CASE WHEN can_own THEN table_owner ELSE guard_owner END);
        IF can_own AND NOT (is_superuser AND (SELECT relforcerowsecurity FROM pg_class WHERE oid = relation)) THEN
            EXECUTE format('ALTER FUNCTION ringfence.find_%s OWNER TO %s', table_number, table_owner);
        END IF;
    EXCEPTION WHEN insufficient_privilege THEN
        can_own := false;
    END;
    IF NOT can_own AND NOT is_superuser THEN
        RAISE WARNING 'the protection of % depends on the privileges of %; grant % all privileges on the schema ringfence and its tables, '
            'and call ringfence.protect again', relation, current_user, table_owner;
    END IF;
END $$;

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
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND tgname = 'ringfence_record');
    IF names IS NOT NULL THEN
        RAISE WARNING 'changes to % cascade to %, where an agent can remove rows that it has not seen; protect those tables too', relation, names;
    END IF;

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

CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (number integer, relation regclass, owner oid, family text, columns text[], ignore text[]) LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(prosrc FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name)
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
$$;

CREATE FUNCTION ringfence.refresh_protections() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
    protected ringfence.protected_tables;
BEGIN
    INSERT INTO ringfence.protected_tables
    SELECT number, relation::text, format(replace(family, '{}', '{%s}'), VARIADIC columns), family,
        '^' || replace(regexp_replace(family, '([.+])', E'[\\1]', 'g'), '{}', '(.+)') || '$', ringfence.is_parent(relation, columns),
        coalesce(ringfence.layout_of(relation), '')
    FROM ringfence.installed_recorders() ON CONFLICT DO NOTHING;
    IF FOUND THEN
        UPDATE ringfence.history SET has_protected_tables = true;
    END IF;

    FOR recorder IN SELECT * FROM ringfence.installed_recorders() ORDER BY number LOOP
        SELECT * INTO protected FROM ringfence.protected_tables WHERE number = recorder.number;
        BEGIN
            IF protected.table_name <> recorder.relation::text OR ringfence.layout_of(recorder.relation) IS NULL THEN
                PERFORM ringfence.reject_altered(protected.table_name);
            END IF;
            PERFORM ringfence.check_protectable(recorder.relation, protected.template, '{}');

            IF pg_has_role(recorder.owner, 'USAGE') THEN
                UPDATE ringfence.protected_tables SET pattern = (ringfence.key_of(recorder.relation, family, recorder.columns)).pattern
                WHERE number = recorder.number;
                EXECUTE format('DROP FUNCTION ringfence.find_%s', recorder.number);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

DO $$ BEGIN PERFORM ringfence.refresh_protections(); END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 17 $$;
INSERT INTO ringfence.migrations VALUES (17);
