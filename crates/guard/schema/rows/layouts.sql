-- Changes of a protected table that fire no trigger

-- Describes the protected tables whose template matches a resource, and fails if one of them no longer records its changes.
--   families         Their families, or null if there is no such table. An exact match hides the others.
--   is_exact         Whether a template matches with one segment for each key. If not, `note/a/b` may be the note `a/b` or something else.
--   has_new_layout   Whether `notice_layouts` has work to do.
CREATE FUNCTION ringfence.tables_of(resource text, OUT families text[], OUT is_exact boolean, OUT has_new_layout boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    layout text;
    inexact_families text[];
BEGIN
    has_new_layout := false;
    -- The first condition lets a caller without sequential scans use the index.
    FOR protected IN SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') LOOP
        CONTINUE WHEN resource !~ protected.pattern;
        layout := ringfence.layout_of(to_regclass(protected.table_name), known => protected.layout);
        IF layout IS NULL THEN
            PERFORM ringfence.reject_altered(protected.table_name);
        END IF;
        IF current_setting('server_version_num')::integer >= 180000 THEN
            PERFORM ringfence.reject_virtual_key(protected);
        END IF;
        IF cardinality(string_to_array(resource, '/')) = cardinality(string_to_array(protected.family, '/')) THEN
            families := families || protected.family;
        ELSE
            inexact_families := inexact_families || protected.family;
        END IF;
        has_new_layout := has_new_layout OR ringfence.is_new_layout(protected.layout, layout);
    END LOOP;
    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
END $$;

-- Fails a read or a guarded write whose table differs from what `protect` saw. The writes of people never get here.
CREATE FUNCTION ringfence.reject_altered(table_name text) RETURNS void LANGUAGE plpgsql STABLE AS $$
BEGIN
    RAISE 'the protected table % has lost its name, a key column or a trigger; call ringfence.protect for it again, or ringfence.unprotect',
        table_name USING ERRCODE = 'RF500',
        HINT = 'If each tenant has its own schema, name the tenant in the template, so that a change to one does not stop the others.';
END $$;

-- Fails if a key column is a virtual generated one. Such a column is null in a trigger, so no change would advance a version.
CREATE FUNCTION ringfence.reject_virtual_key(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    virtual text := (SELECT min(attname::text) FROM pg_attribute
        WHERE attrelid = to_regclass(protected.table_name) AND attgenerated = 'v' AND strpos(protected.template, '{' || attname || '}') > 0);
BEGIN
    IF virtual IS NOT NULL THEN
        RAISE 'agents cannot use %, because triggers cannot read its virtual column %; use a STORED column, and call ringfence.protect again',
            protected.table_name, virtual USING ERRCODE = 'RF500';
    END IF;
END $$;

-- Returns three digests, of a table's triggers, files and columns, from which `is_new_layout` tells whether rows may have changed
-- without a trigger. Returns null if the row trigger is missing or disabled now.
--
-- No trigger fires when a partition is attached, detached or dropped, or when one that is newer than `protect` is truncated. `xmin`
-- changes with each update of a catalog row, so it also shows that a trigger was disabled and enabled again.
--
-- The columns matter only if the files have changed, so this returns the `known` layout if its triggers and files are the same.
CREATE FUNCTION ringfence.layout_of(relation regclass, known text DEFAULT '') RETURNS text
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    members oid[] := ARRAY[relation];
    member oid;
    own record;
    file oid;
    triggers text := '';
    files text := '';
    digests text;
BEGIN
    -- Every read and write gets here, and most tables have no partitions.
    IF EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation) THEN
        members := ARRAY(
            WITH RECURSIVE tree (id) AS (SELECT relation::oid UNION ALL SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = id)
            SELECT id FROM tree ORDER BY id);
    END IF;

    FOREACH member IN ARRAY members LOOP
        SELECT bool_or(ringfence.is_row_trigger(tgname, tgtype)) AS sees_rows, bool_or(tgname = 'ringfence_truncate') AS sees_truncate,
            sum(hashtext(xmin::text || tgname)) AS revisions
        INTO own FROM pg_trigger
        WHERE tgrelid = member AND tgname >= 'ringfence_record' AND tgname <= 'ringfence_truncate' AND tgenabled IN ('A', 'O');
        IF own.sees_rows IS NOT TRUE THEN
            RETURN NULL;
        END IF;
        file := pg_relation_filenode(member);
        triggers := concat_ws(' ', triggers, member, own.revisions, CASE WHEN NOT own.sees_truncate THEN file END);
        files := concat_ws(' ', files, file);
    END LOOP;

    digests := concat_ws(' ', hashtextextended(triggers, 0), hashtextextended(files, 0));
    IF starts_with(known, digests || ' ') THEN
        RETURN known;
    END IF;
    RETURN concat_ws(' ', digests, (SELECT sum(hashtext(xmin::text || attname)) FROM pg_attribute WHERE attrelid = relation AND attnum > 0));
END $$;

-- Compares two results of `layout_of`. `ALTER COLUMN … TYPE … USING` changes the values, and both the files and the columns. `VACUUM FULL`
-- and `TRUNCATE` change only the files, and most other migrations only the columns.
CREATE FUNCTION ringfence.is_new_layout(known text, present text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT split_part(known, ' ', 1) <> split_part(present, ' ', 1)
        OR (split_part(known, ' ', 2) <> split_part(present, ' ', 2) AND split_part(known, ' ', 3) <> split_part(present, ' ', 3))
$$;

-- Advances all versions of the tables whose layout has changed.
CREATE FUNCTION ringfence.notice_layouts() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH changed AS (
        UPDATE ringfence.protected_tables SET layout = ringfence.layout_of(to_regclass(table_name))
        -- Another service may have protected tables in a schema that this role cannot use.
        WHERE number > 0 AND CASE WHEN has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE')
            THEN ringfence.is_new_layout(layout, ringfence.layout_of(to_regclass(table_name))) END
        RETURNING family)
    INSERT INTO ringfence.changes SELECT family, 1, txid_current() FROM changed;
END $$;
