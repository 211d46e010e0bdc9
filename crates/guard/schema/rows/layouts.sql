-- Changes of a protected table that fire no trigger

-- Returns the protected tables whose family can have a resource, given the subtrees that cover it. PostgreSQL inlines this, and reads only
-- the tables of the collections above the resource.
CREATE FUNCTION ringfence.tables_matching(resource text, subtrees text[]) RETURNS SETOF ringfence.protected_tables LANGUAGE sql STABLE AS $$
    SELECT * FROM ringfence.protected_tables
    WHERE coalesce(substring(family FROM '^[^{]*/'), '') || '**' = ANY (subtrees) AND resource LIKE replace(family, '{}', '%')
$$;

-- Returns a hash that changes with a table's triggers and its file.
CREATE FUNCTION ringfence.stamp_of(relation oid) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT hash_array_extended(ARRAY(SELECT xmin FROM pg_trigger WHERE tgrelid = relation AND tgenabled <> 'D' AND tgenabled <> 'R' ORDER BY tgname),
        pg_relation_filenode(relation)::bigint)
$$;

-- Describes the protected tables whose template matches a resource, and fails if one of them no longer records its changes.
--   families         Their families, or null if there is no such table. An exact match hides the others.
--   is_exact         Whether a template matches with one segment for each key. If not, `note/a/b` may be the note `a/b` or something else.
--   has_new_layout   Whether `notice_layouts` has work to do.
--   relations        Their object IDs, if each matches exactly and still has its stamp. `stamps` then has those.
--   may_hide_rows    Whether one has row-level security.
CREATE FUNCTION ringfence.tables_of(
    resource text, OUT families text[], OUT is_exact boolean, OUT has_new_layout boolean, OUT relations oid[], OUT stamps bigint[],
    OUT may_hide_rows boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
    listed record;
    is_stamped boolean := true;
    inexact_families text[];
BEGIN
    has_new_layout := false;
    FOR listed IN
        SELECT number, family, pattern, stamp, class.oid AS relation, relrowsecurity AS has_row_security,
            relnatts = stamped_columns AND NOT relhassubclass AND stamp = (SELECT * FROM ringfence.stamp_of(class.oid)) AS is_stamped
        FROM ringfence.tables_matching(resource, subtrees)
        LEFT JOIN LATERAL (SELECT oid, relnatts, relhassubclass, relrowsecurity FROM pg_class WHERE oid = to_regclass(table_name) OFFSET 0) AS class ON true
    LOOP
        CONTINUE WHEN resource !~ listed.pattern;
        IF listed.is_stamped IS NOT TRUE THEN
            is_stamped := false;
            has_new_layout := ringfence.has_new_layout(listed.number) OR has_new_layout;
        END IF;

        IF cardinality(string_to_array(resource, '/')) = cardinality(string_to_array(listed.family, '/')) THEN
            families := families || listed.family;
            relations := relations || listed.relation;
            stamps := stamps || listed.stamp;
            may_hide_rows := may_hide_rows IS TRUE OR listed.has_row_security;
        ELSE
            inexact_families := inexact_families || listed.family;
            is_stamped := false;
        END IF;
    END LOOP;

    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
    IF NOT is_stamped THEN
        relations := NULL;
    END IF;
END $$;

-- Returns whether the rows of a table may have changed without a trigger. Fails if the table no longer records its changes.
CREATE FUNCTION ringfence.has_new_layout(table_number integer) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    layout text;
BEGIN
    SELECT * INTO protected FROM ringfence.protected_tables WHERE number = table_number;
    layout := ringfence.layout_of(to_regclass(protected.table_name), known => protected.layout);
    IF layout IS NULL THEN
        PERFORM ringfence.reject_altered(protected.table_name);
    END IF;
    IF current_setting('server_version_num')::integer >= 180000 THEN
        PERFORM ringfence.reject_virtual_key(protected);
    END IF;
    RETURN ringfence.is_new_layout(protected.layout, layout);
END $$;

-- Stamps those tables of a resource on which a write has nothing to check: each is an ordinary one with its known layout, its recorder
-- compares all columns, and it has no deferrable trigger. Later writes only compare the stamp. A stamp describes the catalog and is
-- compared with it every time, so one that is outdated, restored or replicated merely fails to match.
CREATE FUNCTION ringfence.stamp_tables(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
    checked record;
BEGIN
    -- One statement sees one state of the catalog, except that `pg_relation_filenode` uses a cache.
    FOR checked IN
        SELECT number, relnatts, (SELECT * FROM ringfence.stamp_of(class.oid)) AS stamp
        FROM ringfence.tables_matching(resource, subtrees), LATERAL (SELECT * FROM pg_class WHERE oid = to_regclass(table_name) OFFSET 0) AS class
        WHERE CASE
            WHEN resource !~ pattern OR relkind <> 'r' OR relhassubclass OR relfilenode <> pg_relation_filenode(class.oid) THEN false
            WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = class.oid AND tgdeferrable AND NOT tgisinternal) THEN false
            ELSE has_table_privilege('ringfence.protected_tables', 'UPDATE')
                AND NOT ringfence.has_new_layout(number) AND NOT ringfence.lacks_columns(ARRAY[family]) END
    LOOP
        UPDATE ringfence.protected_tables SET stamp = checked.stamp, stamped_columns = checked.relnatts
        WHERE number = (SELECT number FROM ringfence.protected_tables WHERE number = checked.number
            AND (stamp, stamped_columns) IS DISTINCT FROM (checked.stamp, checked.relnatts) FOR UPDATE SKIP LOCKED);
    END LOOP;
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
    -- Most tables have no partitions.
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
