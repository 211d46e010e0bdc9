-- Protecting a table
--
-- `protect` generates three functions for each table, because PL/pgSQL can read a column quickly only by a name in its source. They run
-- with the privileges of their owner, whom `transfer_functions` chooses, so a table's writers need none on this schema.

-- Makes every change to a table advance the version of the resource that `template` names, such as `note/{id}`. An update of only the
-- columns in `ignore` does not count. One of only the columns in `independent` does, but a write that checks read positions can disregard it.
-- A summary has the values of only the columns in `show`, and names a row by the first. An approval does not bind those in `generated`.
-- Setting a column in `soft_delete` counts as a deletion. A second call replaces the first, and advances all versions of the family.
CREATE FUNCTION ringfence.protect(
    relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}', show text[] DEFAULT '{}',
    generated text[] DEFAULT '{}', soft_delete text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent, show, generated);
    PERFORM ringfence.check_soft_delete(relation, soft_delete, columns || ignore || independent);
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
    PERFORM ringfence.create_recorder(relation, table_number, of_family, columns, ignore, independent, show, generated, soft_delete);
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
    WHERE number = table_number AND ringfence.state('defers_warnings') IS DISTINCT FROM 'on';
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
        AND NOT ringfence.is_excluded(member);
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
