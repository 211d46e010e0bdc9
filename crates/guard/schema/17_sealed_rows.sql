-- 17. The rows and values in a seal
--
-- A handler can take a value, or its choice of rows, from a row that it only reads. No read position notices a change there, so the
-- approved write is compared with its summary. These are the fields of the seal for that:
--   rows      If the summary lists its rows: a digest of each, with the values that it shows. The write may change any subset of them.
--   hints     Short digests of those rows' identities and columns. They decide nothing, and only let a rejection name what differs.
--   unbound   The values that the digests leave out, as `ROW:COLUMN.COLUMN` with indexes into the summary, and `r` for a resource. They
--             are here because a console can reject a summary with a member that they do not know.
--   tables    Otherwise: `NUMBER:DIGEST` of the existing rows that change in each table.

-- Returns the value of a named field of a seal, or null.
CREATE FUNCTION ringfence.seal_field(limits text[], name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT substr(field, length(name) + 2) FROM unnest(limits[4:]) AS field WHERE starts_with(field, name || '=')
$$;

-- Returns a digest in base 64. It is keyed, so nobody can search for two rows with the same one, and a short one is enough.
CREATE FUNCTION ringfence.short_digest(message text, size integer) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT left(encode(sha256(secret || sha256(convert_to(message, 'UTF8'))), 'base64'), size) FROM ringfence.seal_key WHERE is_only_row);
END $$;

-- Returns whether a summary can list these rows.
CREATE FUNCTION ringfence.can_list(changes ringfence.row_change[]) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT count(*) <= 50 AND count(*) = count(old_values) FROM (SELECT old_values FROM unnest(changes) WHERE change IS NOT NULL LIMIT 51) AS listed
$$;

-- Returns whether a type is a date or a time, or a domain, array or range of those.
CREATE FUNCTION ringfence.is_time(type_id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    type pg_type;
BEGIN
    SELECT * INTO type FROM pg_type WHERE oid = type_id;
    RETURN CASE
        WHEN type.typtype = 'd' THEN ringfence.is_time(type.typbasetype)
        WHEN type.typcategory = 'A' THEN ringfence.is_time(type.typelem)
        WHEN type.typtype = 'r' THEN ringfence.is_time((SELECT rngsubtype FROM pg_range WHERE rngtypid = type_id))
        ELSE type.typcategory = 'D' END;
END $$;

-- Returns whether a new row gets a generated value in a column: from a sequence or another volatile default, or as a unique UUID, which
-- an ORM draws itself. Any other unique value can have been copied from somewhere, as an account number is.
CREATE FUNCTION ringfence.is_generated(relation oid, number smallint) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT attidentity <> ''
        OR EXISTS (SELECT FROM pg_attrdef, regexp_matches(adbin::text, ':funcid ([0-9]+)', 'g') AS called JOIN pg_proc ON pg_proc.oid = called[1]::oid
            WHERE adrelid = relation AND adnum = number AND provolatile = 'v')
        OR (atttypid = 'uuid'::regtype
            AND EXISTS (SELECT FROM pg_index WHERE indrelid = relation AND indisunique AND indkey[0] = number AND (indnkeyatts = 1 OR indisprimary))
            AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND number = ANY (conkey)))
    FROM pg_attribute WHERE attrelid = relation AND attnum = number
$$;

-- Returns whether a column's value is a foreign key to a row that the write has inserted. `new_places` are those of its new protected
-- rows. An unprotected table does not show whether the write has inserted or updated a row, so both count.
CREATE FUNCTION ringfence.refers_to_new_row(relation oid, number smallint, value text, new_places text[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    link record;
    is_new boolean;
BEGIN
    FOR link IN
        SELECT confrelid::regclass AS target, attname, format_type(atttypid, atttypmod) AS type
        FROM pg_constraint JOIN pg_attribute ON attrelid = confrelid AND attnum = confkey[array_position(conkey, number)]
        -- The other columns of a composite key name something that exists, such as a tenant.
        WHERE conrelid = relation AND contype = 'f' AND conparentid = 0 AND (cardinality(conkey) = 1 OR ringfence.is_generated(confrelid, attnum))
            AND confrelid IN (SELECT coalesce(pg_partition_root(oid)::oid, oid) FROM ringfence.written_tables()
                WHERE has_schema_privilege(relnamespace, 'USAGE'))
            AND has_table_privilege(confrelid, 'SELECT')
    LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE %I = $1::%s AND (tableoid || ctid::text = ANY ($2) OR ($3 AND age(xmin) <= 0)))',
            link.target, link.attname, link.type)
        INTO is_new USING value, new_places, link.target::oid = ANY (ringfence.unprotected_tables());
        IF is_new THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

-- Fills in `unbound` for rows that a summary can list: the shown columns whose new value differs in each run of the same write.
CREATE FUNCTION ringfence.mark_unbound(changes ringfence.row_change[]) RETURNS ringfence.row_change[] LANGUAGE plpgsql AS $$
DECLARE
    marked ringfence.row_change[] := '{}';
    new_places text[];
    item ringfence.row_change;
BEGIN
    IF NOT ringfence.can_list(changes) THEN
        RETURN changes;
    END IF;
    new_places := ARRAY(SELECT new_place FROM unnest(changes) WHERE change = 'inserted');

    FOREACH item IN ARRAY changes LOOP
        item.unbound := ARRAY(
            SELECT attname FROM pg_attribute JOIN jsonb_each_text(item.new_values) ON key = attname
            WHERE attrelid = (SELECT coalesce(pg_partition_root(own)::oid, own) FROM CAST(split_part(item.new_place, '(', 1) AS oid) AS own)
                AND value IS NOT NULL AND (item.change = 'inserted' OR key = ANY (item.changed_columns))
                AND (ringfence.is_time(atttypid) OR (item.change = 'inserted' AND ringfence.is_generated(attrelid, attnum))
                    OR (length(value) <= 256 AND ringfence.refers_to_new_row(attrelid, attnum, value, new_places))));
        marked := marked || item;
    END LOOP;
    RETURN marked;
END $$;

-- Returns what a seal binds of each listed row: its identity, and its columns without their unbound values. A new resource can have a
-- generated ID, so its rows are known only by their values. The name of an updated row is only a label: the write leaves it alone, and
-- another writer's change of it is a conflict anyway.
CREATE FUNCTION ringfence.bound_rows(changes ringfence.row_change[], written ringfence.written_resource[])
RETURNS TABLE (place bigint, table_name text, identity text, columns jsonb, unbound text, digest text) LANGUAGE sql STABLE AS $$
    -- The count keeps one approved row from standing for several equal ones.
    SELECT place, table_name, identity, columns, unbound,
        ringfence.short_digest(concat_ws(' ', identity, columns, row_number() OVER (PARTITION BY identity, columns ORDER BY place)), 12)
    FROM (
        SELECT place, entry->>'table' AS table_name, shown.columns,
            jsonb_build_array((item).table_number, (item).change, CASE WHEN NOT is_new THEN entry->'resource' END, (item).row_key)::text AS identity,
            nullif(concat_ws('.', CASE WHEN is_new THEN 'r' END, shown.unbound), '') AS unbound
        FROM ringfence.listed_rows(changes),
            LATERAL (SELECT (item).change = 'inserted'
                AND EXISTS (SELECT FROM unnest(written) AS own WHERE own.is_new AND own.resource = (item).new_resource)) AS resource (is_new),
            LATERAL (SELECT string_agg((ordinality - 1)::text, '.' ORDER BY ordinality) FILTER (WHERE is_unbound) AS unbound,
                    coalesce(jsonb_agg(CASE WHEN is_unbound THEN value - 'new' ELSE value || whole END ORDER BY ordinality), '[]') AS columns
                FROM jsonb_array_elements(entry->'columns') WITH ORDINALITY, LATERAL (SELECT value->>'name' = ANY ((item).unbound)) AS mark (is_unbound),
                    -- The entry has only the start of a long value.
                    LATERAL (SELECT CASE WHEN value ? 'truncated' THEN jsonb_build_object('whole', (item).new_values->(value->>'name')) ELSE '{}' END)
                        AS noted (whole)
            ) AS shown) AS described
$$;

-- Returns a digest of the existing rows that change in each table.
CREATE FUNCTION ringfence.table_digests(changes ringfence.row_change[]) RETURNS TABLE (table_name text, digest text) LANGUAGE sql STABLE AS $$
    SELECT table_name, table_number || ':' || ringfence.short_digest(identities, 16)
    FROM (
        SELECT table_number, string_agg(identity, ',' ORDER BY identity) AS identities
        FROM (SELECT table_number, concat(change, ' ', old_resource, ' ', row_key) COLLATE "C" AS identity FROM unnest(changes)
            WHERE change <> 'inserted') AS existing
        GROUP BY table_number) AS joined
    JOIN ringfence.protected_tables ON number = table_number
$$;

-- Returns the fields of a seal for a summary that lists its rows. A statement carries the seal in a header, so many hints are left out.
CREATE FUNCTION ringfence.seal_rows(changes ringfence.row_change[], written ringfence.written_resource[]) RETURNS text LANGUAGE sql STABLE AS $$
    WITH bound AS (SELECT * FROM ringfence.bound_rows(changes, written)),
    hints AS (
        SELECT ringfence.short_digest(identity, 4) AS hint FROM bound
        UNION SELECT ringfence.short_digest(identity || value::text, 4) FROM bound, jsonb_array_elements(columns))
    SELECT concat_ws(';', concat('rows=', string_agg(digest, ',' ORDER BY place)),
        (SELECT 'hints=' || string_agg(hint, ',' ORDER BY hint) FROM hints HAVING count(*) <= 250),
        'unbound=' || string_agg(place || ':' || unbound, ',' ORDER BY place))
    FROM bound
$$;

-- Returns the field of a seal for a summary that has only counts.
CREATE FUNCTION ringfence.seal_tables(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat('tables=', string_agg(digest, ',' ORDER BY table_name COLLATE "C")) FROM ringfence.table_digests(changes)
$$;

-- Describes the first row or value that differs from the summary, or returns null. A value may be random, but may as well be a changed
-- account number, so this gives no advice about `show`.
CREATE FUNCTION ringfence.difference_from(limits text[], changes ringfence.row_change[], written ringfence.written_resource[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    tables text[] := string_to_array(ringfence.seal_field(limits, 'tables'), ',');
    digests text[] := string_to_array(ringfence.seal_field(limits, 'rows'), ',');
    hints text[] := string_to_array(ringfence.seal_field(limits, 'hints'), ',');
    other record;
BEGIN
    IF tables IS NOT NULL THEN
        RETURN (SELECT 'the write changes other rows of ' || min(table_name) || ' than its summary' FROM ringfence.table_digests(changes)
            WHERE digest <> ALL (tables));
    ELSIF digests IS NULL THEN
        RETURN 'the summary was made before the service''s upgrade, and binds no values';
    ELSIF NOT ringfence.can_list(changes) THEN
        RETURN 'the write changes its rows too often to compare them with its summary';
    END IF;

    SELECT * INTO other FROM ringfence.bound_rows(ringfence.mark_unbound(changes), written) WHERE digest <> ALL (digests) ORDER BY place LIMIT 1;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF ringfence.short_digest(other.identity, 4) <> ALL (hints) THEN
        RETURN format('the write changes other rows of %s than its summary', other.table_name);
    END IF;
    RETURN coalesce(
        (SELECT format('the column %s of %s differs from the summary', value->>'name', other.table_name)
            FROM jsonb_array_elements(other.columns) WITH ORDINALITY
            WHERE ringfence.short_digest(other.identity || value::text, 4) <> ALL (hints) ORDER BY ordinality LIMIT 1),
        format('the rows of %s differ from the summary', other.table_name));
END $$;
