-- The rows and values in a seal
--
-- A handler can take a value, or its choice of rows, from a row that it only reads. No read position notices a change there, so the
-- approved write is compared with its dry run, in every column that it writes. These are the fields of the seal for that:
--   salt      A random text in `values` and `hints`. Without it, an agent could compare two seals to test a guess of a hidden value.
--   free      The columns whose values differ in each run, as codes of `written_columns`. The approved write uses this list and not the
--             catalog, so a later change of the table cannot free a value that the approver saw as fixed.
--   values    One digest of all changed rows, with all other values.
--   unbound   The values of the listed rows that can still differ, as `ROW:COLUMN.COLUMN` with indexes into the summary, and `r` for a
--             resource. They are here because a console can reject a summary with a member that it does not know.
-- The other two decide nothing, and are left out of a seal that would be too long:
--   hints     A short digest of each table's rows and of each column, so that a rejection can name what differs.
--   tables    If the summary lists no rows: `NUMBER:DIGEST` of the existing rows that change in each table. The cluster compares these
--             to tell an approver why a write asks again.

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

-- Returns a digest of each value that a statement has written, by its column. A null stays null.
--
-- It splits the text of the row, in which a null is empty and a quote is doubled. `to_jsonb` would fail for some values of the type
-- `json`, and a query that names the columns would be planned again for each row.
CREATE FUNCTION ringfence.written_values(operation text, relation oid, old_row anyelement, new_row anyelement) RETURNS jsonb LANGUAGE plpgsql
SET plan_cache_mode = 'force_generic_plan' SET extra_float_digits = 3 SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC'
SET bytea_output = 'hex' AS $$
DECLARE
    field constant text := '[(,](?:"(?:[^"]|"")*"|[^,)"]*)';
    old_text text COLLATE "C" := CASE WHEN operation = 'UPDATE' THEN old_row::text END;
    new_text text COLLATE "C" := new_row::text;
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(name, left(ringfence.digest_of(nullif(substr(new_field[1], 2), '')), 32)), '{}')
        FROM ROWS FROM (
            unnest(ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum)),
            regexp_matches(old_text, field, 'g'), regexp_matches(new_text, field, 'g')) AS compared (name, old_field, new_field)
        WHERE old_field IS DISTINCT FROM new_field);
END $$;

-- Returns whether a type is a timestamp, or a domain, array or range of timestamps.
CREATE FUNCTION ringfence.is_timestamp(type_id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    type pg_type;
BEGIN
    SELECT * INTO type FROM pg_type WHERE oid = type_id;
    RETURN CASE
        WHEN type.typtype = 'd' THEN ringfence.is_timestamp(type.typbasetype)
        WHEN type.typcategory = 'A' THEN ringfence.is_timestamp(type.typelem)
        WHEN type.typtype = 'r' THEN ringfence.is_timestamp((SELECT rngsubtype FROM pg_range WHERE rngtypid = type_id))
        ELSE type_id IN ('timestamp'::regtype, 'timestamptz'::regtype) END;
END $$;

-- Returns whether a column holds the identity of a new row: a number from a sequence, a random UUID, or a UUID that is its key, which
-- an ORM draws itself. Any other default proves nothing, because the handler can replace it with a value that it has copied.
CREATE FUNCTION ringfence.is_identity(relation oid, number smallint) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND number = ANY (conkey))
        AND (attidentity <> ''
            OR coalesce((SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = relation AND adnum = number), typdefault, '')
                ~ '(^|[ (.])(nextval|gen_random_uuid|uuidv[47]|uuid_generate_v(1|1mc|4))[(]'
            -- The first columns of a composite key name something that exists, such as a tenant.
            OR ('uuid'::regtype IN (atttypid, typbasetype) AND EXISTS (SELECT FROM pg_index
                WHERE indrelid = relation AND indisunique AND indkey[indnkeyatts - 1] = number AND (indnkeyatts = 1 OR indisprimary))))
    FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = relation AND attnum = number
$$;

-- Returns the columns that a write sets, for each table and kind of change. `code` names one in a seal, as in `3i1`: the table's
-- number, `i`, `u` or for a soft delete `d`, and the column's number.
CREATE FUNCTION ringfence.written_columns(changes ringfence.row_change[])
RETURNS TABLE (table_number integer, change text, name text, relation oid, column_number smallint, code text) LANGUAGE sql STABLE AS $$
    SELECT table_number, change, name, attrelid, attnum, concat(table_number, left(change, 1), attnum)
    FROM (SELECT DISTINCT table_number, change, jsonb_object_keys(new_digests) AS name FROM unnest(changes) WHERE change IS NOT NULL) AS written
    JOIN ringfence.installed_recorders() ON number = table_number JOIN pg_attribute ON attrelid = relation AND attname = name
$$;

-- Returns the codes of the written columns that a seal does not bind.
CREATE FUNCTION ringfence.free_columns(changes ringfence.row_change[]) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT code FROM ringfence.written_columns(changes) AS written
        JOIN pg_attribute ON attrelid = relation AND attnum = column_number
        WHERE ringfence.is_timestamp(atttypid) OR attgenerated <> '' OR (change = 'inserted' AND ringfence.is_identity(attrelid, attnum))
            OR name IN (SELECT unnest(generated) FROM ringfence.installed_recorders() WHERE number = table_number)
        ORDER BY table_number, change, column_number)
$$;

-- Returns each written value as a seal binds it. `row_index` is the row's index in `changes`. Of a free column, only a null is bound.
-- A foreign key to a free column of a new row differs in each run too, so it stands for that row, whose index is `target`.
CREATE FUNCTION ringfence.bound_values(changes ringfence.row_change[], free text[])
RETURNS TABLE (row_index bigint, name text, value text, can_differ boolean, target bigint)
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH RECURSIVE columns AS MATERIALIZED (SELECT *, code = ANY (free) AS is_free FROM ringfence.written_columns(changes)),
    written AS MATERIALIZED (
        SELECT row_index, change, name, digest, relation, column_number, coalesce(is_free AND digest IS NOT NULL, false) AS is_free
        FROM (SELECT ordinality AS row_index, table_number, change, key AS name, value AS digest
            FROM unnest(changes) WITH ORDINALITY, jsonb_each_text(new_digests) WHERE change IS NOT NULL) AS noted
        LEFT JOIN columns USING (table_number, change, name)),
    links AS MATERIALIZED (
        SELECT conrelid, own_number, confrelid, other_number FROM pg_constraint, unnest(conkey, confkey) AS pair (own_number, other_number)
        WHERE contype = 'f' AND conrelid IN (SELECT relation FROM columns)),
    -- A key can be passed on, as by a row whose primary key is a foreign key. The first level has the keys themselves.
    copies (row_index, change, relation, column_number, digest, target) AS (
        SELECT NULL::bigint, change, relation, column_number, digest, min(row_index) FROM written
        WHERE is_free AND (relation, column_number) IN (SELECT confrelid, other_number FROM links)
        GROUP BY change, relation, column_number, digest HAVING count(*) = 1
        UNION
        SELECT own.row_index, own.change, own.relation, own.column_number, own.digest, other.target
        FROM copies AS other JOIN links ON (confrelid, other_number) = (other.relation, other.column_number)
        JOIN written AS own ON (own.relation, own.column_number, own.digest) = (conrelid, own_number, other.digest)
        WHERE other.change = 'inserted')
    SELECT row_index, name, CASE WHEN target IS NOT NULL THEN 'new row' WHEN is_free THEN 'free' ELSE digest END, is_free OR target IS NOT NULL, target
    FROM written LEFT JOIN (SELECT row_index, column_number, min(target) AS target FROM copies GROUP BY 1, 2) AS linked USING (row_index, column_number)
$$;

-- Returns the identity of each changed row. A new row has none of its own, and is known by its values.
CREATE FUNCTION ringfence.row_identities(changes ringfence.row_change[]) RETURNS TABLE (row_index bigint, table_number integer, identity text)
LANGUAGE sql STABLE AS $$
    SELECT ordinality, table_number, concat_ws(' ', table_number, change, old_resource, encode(row_key, 'hex'))
    FROM unnest(changes) WITH ORDINALITY WHERE change IS NOT NULL
$$;

-- Returns the field `values` of a seal. A row's label is the digest of its bound values, and its rank among equal rows. The digest
-- has every label, and the two labels of each foreign key to a new row, so two new rows cannot exchange their children.
CREATE FUNCTION ringfence.values_digest(changes ringfence.row_change[], free text[], salt text) RETURNS text
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH bound AS MATERIALIZED (SELECT * FROM ringfence.bound_values(changes, free)),
    -- The writer's own later changes are not conflicts, so they could replace an old value that the approver has seen.
    replaced AS (
        SELECT ordinality AS row_index, jsonb_object_agg(key, value) AS shown_values FROM unnest(changes) WITH ORDINALITY, jsonb_each(old_values)
        WHERE (SELECT ringfence.can_list(changes)) AND (change = 'deleted' OR (change = 'updated' AND new_digests ? key)) GROUP BY 1),
    contents AS MATERIALIZED (
        SELECT row_index, ringfence.digest_of(jsonb_build_array(identity, shown_values, new_values)::text) AS content
        FROM ringfence.row_identities(changes) LEFT JOIN replaced USING (row_index)
        LEFT JOIN (SELECT row_index, jsonb_object_agg(name, value) AS new_values FROM bound GROUP BY 1) AS written USING (row_index)),
    -- Equal rows with different parents get the same ranks in whatever order the handler writes them.
    parents AS (
        SELECT bound.row_index, string_agg(content, ',' ORDER BY name) AS parent_contents
        FROM bound JOIN contents ON contents.row_index = target GROUP BY 1),
    labels AS MATERIALIZED (
        SELECT row_index, content || row_number() OVER (PARTITION BY content ORDER BY parent_contents, ordinal, row_index) AS label
        FROM contents LEFT JOIN parents USING (row_index)
        JOIN (SELECT ordinality AS row_index, ordinal FROM unnest(changes) WITH ORDINALITY) AS noted USING (row_index)),
    parts (part) AS (
        SELECT label FROM labels
        UNION ALL
        SELECT jsonb_build_array(own.label, name, other.label)::text
        FROM bound JOIN labels AS own USING (row_index) JOIN labels AS other ON other.row_index = target)
    SELECT ringfence.short_digest(concat(salt, ' ', string_agg(part, ',' ORDER BY part COLLATE "C")), 22) FROM parts
$$;

-- Returns the hint of each written column, and with a null `name` that of each table's rows.
CREATE FUNCTION ringfence.value_hints(changes ringfence.row_change[], free text[], salt text) RETURNS TABLE (table_name text, name text, hint text)
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH identities AS MATERIALIZED (SELECT * FROM ringfence.row_identities(changes)),
    sums (table_number, name, total) AS (
        SELECT table_number, NULL, sum(hashtextextended(identity, 0)) FROM identities GROUP BY 1
        UNION ALL
        SELECT table_number, name, sum(hashtextextended(concat_ws(' ', identity, value), 0))
        FROM identities JOIN ringfence.bound_values(changes, free) USING (row_index) GROUP BY 1, 2)
    SELECT table_name, name, ringfence.short_digest(concat_ws(' ', salt, table_number, total, name), 4)
    FROM sums JOIN ringfence.protected_tables ON number = table_number
$$;

-- Fills in `unbound` for rows that a summary can list: the columns whose new value can still differ.
CREATE FUNCTION ringfence.mark_unbound(changes ringfence.row_change[], free text[]) RETURNS ringfence.row_change[] LANGUAGE plpgsql AS $$
DECLARE
    marks record;
    item ringfence.row_change;
BEGIN
    IF NOT ringfence.can_list(changes) THEN
        RETURN changes;
    END IF;
    FOR marks IN
        SELECT row_index, coalesce(array_agg(name) FILTER (WHERE can_differ), '{}') AS names FROM ringfence.bound_values(changes, free) GROUP BY 1
    LOOP
        item := changes[marks.row_index];
        item.unbound := marks.names;
        changes[marks.row_index] := item;
    END LOOP;
    RETURN changes;
END $$;

-- Returns the field `unbound` of a seal, or null if nothing can differ.
CREATE FUNCTION ringfence.seal_marks(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'unbound=' || string_agg(place || ':' || marks, ',' ORDER BY place)
    FROM ringfence.listed_rows(changes) JOIN ringfence.protected_tables ON number = (item).table_number,
        LATERAL (SELECT concat_ws('.', CASE WHEN (item).change = 'inserted' AND (item).unbound && ringfence.template_columns(template) THEN 'r' END,
                string_agg((ordinality - 1)::text, '.' ORDER BY ordinality))
            FROM jsonb_array_elements(entry->'columns') WITH ORDINALITY WHERE value->>'name' = ANY ((item).unbound)) AS marked (marks)
    WHERE marks <> '' AND (item).change <> 'deleted'
$$;

-- Returns the field `tables` of a seal.
CREATE FUNCTION ringfence.seal_tables(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat('tables=', string_agg(table_number || ':' || ringfence.short_digest(identities, 16), ',' ORDER BY table_name COLLATE "C"))
    FROM (
        SELECT table_number, string_agg(identity, ',' ORDER BY identity) AS identities
        FROM (SELECT table_number, concat(change, ' ', old_resource, ' ', row_key) COLLATE "C" AS identity FROM unnest(changes)
            WHERE change <> 'inserted') AS existing
        GROUP BY table_number) AS joined
    JOIN ringfence.protected_tables ON number = table_number
$$;

-- Describes how a write differs from its dry run, or returns nulls. Only the service's owner knows whether a column that differs is
-- random or a changed account number, so the advice depends on a second failure.
CREATE FUNCTION ringfence.difference_from(limits text[], changes ringfence.row_change[], OUT problem text, OUT advice text) LANGUAGE plpgsql AS $$
DECLARE
    salt text := ringfence.seal_field(limits, 'salt');
    free text[] := string_to_array(ringfence.seal_field(limits, 'free'), ',');
    hints text[] := string_to_array(ringfence.seal_field(limits, 'hints'), ',');
    other record;
BEGIN
    IF salt IS NULL THEN
        problem := 'the summary was made before the service''s upgrade, and does not bind every value';
        RETURN;
    ELSIF ringfence.values_digest(changes, free, salt) = ringfence.seal_field(limits, 'values') THEN
        RETURN;
    END IF;

    SELECT table_name, bool_or(name IS NULL) AS has_other_rows, array_agg(name ORDER BY name COLLATE "C") AS names INTO other
    FROM ringfence.value_hints(changes, free, salt) WHERE hint <> ALL (hints) GROUP BY table_name ORDER BY 2 DESC, 1 LIMIT 1;
    IF other.has_other_rows THEN
        problem := format('the write changes other rows of %s than its summary', other.table_name);
        RETURN;
    END IF;

    problem := CASE
        WHEN other.names IS NULL THEN 'the rows of the write differ from the summary'
        WHEN cardinality(other.names) = 1 THEN format('the column %s of %s differs from the summary', other.names[1], other.table_name)
        ELSE format('the columns %s of %s differ from the summary', ringfence.list_of(other.names, ' and '), other.table_name) END;
    advice := 'if the next approval fails in the same way, stop asking: the service''s owner must list each column that gets a new value '
        'in each run as `generated`';
END $$;
