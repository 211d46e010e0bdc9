-- The content of a summary
--
-- docs/reference/guard.md describes its members. The title is made here, so that every guard and every reader has the same one.

-- Returns the summary of a write, without its seal.
CREATE FUNCTION ringfence.summarize(state jsonb, changes ringfence.row_change[], unprotected oid[], lists_rows boolean) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    summary jsonb;
BEGIN
    summary := jsonb_strip_nulls(jsonb_build_object(
        'title', ringfence.title_of(state #>> '{attempt,action}', changes, cardinality(unprotected), names_columns => NOT lists_rows),
        'account', nullif(left(state #>> '{attempt,account}', 256), ''),
        'tables', (SELECT coalesce(jsonb_agg('{"inserted": 0, "updated": 0, "deleted": 0}' || counts || jsonb_build_object('table', table_name)
                ORDER BY table_name COLLATE "C"), '[]')
            FROM (SELECT table_name, jsonb_object_agg(change, row_count) AS counts FROM ringfence.count_changes(changes) GROUP BY 1) AS counted),
        'unprotected_tables', (SELECT jsonb_agg(name ORDER BY name COLLATE "C") FROM unnest(unprotected) AS relation, ringfence.name_of(relation) AS name)));

    IF NOT lists_rows THEN
        RETURN summary;
    END IF;
    RETURN summary || jsonb_build_object('rows', (SELECT coalesce(jsonb_agg(entry ORDER BY place), '[]') FROM ringfence.listed_rows(changes)));
END $$;

-- Returns the entries of a summary's `rows`, with their indexes.
CREATE FUNCTION ringfence.listed_rows(changes ringfence.row_change[]) RETURNS TABLE (place bigint, item ringfence.row_change, entry jsonb)
LANGUAGE sql STABLE AS $$
    SELECT row_number() OVER (ORDER BY ringfence.distance_of(changed, ringfence.subject()), NOT is_parent, ordinal) - 1,
        changed, ringfence.describe_row(changed, table_name)
    FROM unnest(changes) AS changed JOIN ringfence.protected_tables ON number = table_number WHERE change IS NOT NULL
$$;

-- Orders rows for a reader: those of the write's own resource, then those below it, as in a bulk write, and then the others.
CREATE FUNCTION ringfence.distance_of(item ringfence.row_change, subject text) RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN coalesce(item.old_resource, item.new_resource) = subject THEN 0
        WHEN starts_with(coalesce(item.old_resource, item.new_resource), subject || '/') THEN 1
        ELSE 2 END
$$;

-- Returns the value of a row's first shown column, or null. A value that can still differ names no row.
CREATE FUNCTION ringfence.row_name(item ringfence.row_change) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(left(CASE WHEN item.change <> 'inserted' THEN item.old_values WHEN item.shown[1] <> ALL (item.unbound) THEN item.new_values END
        ->> item.shown[1], 256), '')
$$;

-- Returns one entry of a summary's `rows`.
CREATE FUNCTION ringfence.describe_row(item ringfence.row_change, table_name text) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    names text[] := CASE item.change WHEN 'updated' THEN item.changed_columns ELSE item.shown END;
    present text[] := (SELECT ringfence.columns_of(relation) FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid, CAST(tgrelid AS regclass) AS relation
        WHERE item.change = 'updated' AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || item.table_number)
            AND NOT relispartition);
    columns jsonb := '[]';
    name text;
    sides jsonb;
BEGIN
    FOR name IN SELECT listed FROM unnest(names) AS listed ORDER BY array_position(coalesce(present, names), listed) LOOP
        SELECT jsonb_object_agg(side, left(shown_values->>name, 256))
            || CASE WHEN max(length(shown_values->>name)) > 256 THEN '{"truncated": true}'::jsonb ELSE '{}' END
        INTO sides FROM (VALUES ('old', item.old_values, 'inserted'), ('new', item.new_values, 'deleted')) AS known (side, shown_values, absent_if)
        WHERE shown_values ? name AND item.change <> absent_if;

        -- A shown column may be gone, or may have been changed back.
        CONTINUE WHEN (sides IS NULL AND item.change <> 'updated') OR (sides->'old' = sides->'new' AND NOT sides ? 'truncated');
        columns := columns || (jsonb_build_object('name', name) || coalesce(sides, '{}'));
    END LOOP;
    RETURN jsonb_build_object('columns', columns) || jsonb_strip_nulls(jsonb_build_object('table', table_name,
        'resource', coalesce(item.old_resource, item.new_resource), 'change', item.change, 'name', ringfence.row_name(item)));
END $$;

-- Returns a sentence such as "Delete device core-1 and 48 ports". It starts with the change of the write's own resource.
CREATE FUNCTION ringfence.title_of(action text, changes ringfence.row_change[], unprotected_tables integer, names_columns boolean) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    subject text := ringfence.subject();
    caveat text := CASE WHEN unprotected_tables > 0
        THEN ', and possibly rows in ' || ringfence.count_of(unprotected_tables, 'unprotected table') ELSE '' END;
    title text;
BEGIN
    WITH groups AS (
        SELECT change, table_number, count(*) AS row_count, min(ringfence.row_name(item)) AS name, min(old_resource) AS resource,
            min(ringfence.distance_of(item, subject)) AS distance
        FROM unnest(changes) AS item WHERE change IS NOT NULL GROUP BY change, table_number),
    clauses AS (
        SELECT change, min(distance) AS distance, bool_or(distance = 0 AND is_parent) AS has_own_row,
            CASE change WHEN 'inserted' THEN 'create ' WHEN 'updated' THEN 'update ' ELSE 'delete ' END || ringfence.list_of(array_agg(
                concat(ringfence.describe_rows(protected, row_count, name, resource),
                    CASE WHEN names_columns AND change = 'updated' THEN ringfence.describe_columns(changes, table_number) END)
                ORDER BY distance, NOT is_parent, row_count, table_name), ' and ')
            AS clause
        FROM groups JOIN ringfence.protected_tables AS protected ON number = table_number GROUP BY change)
    SELECT ringfence.list_of(array_agg(clause ORDER BY NOT has_own_row, distance, change), ', and ') INTO title FROM clauses;

    IF title IS NULL THEN
        title := 'change no protected row';
        caveat := replace(caveat, ', and', ', but');
    ELSIF length(ringfence.with_action(action, title) || caveat) > 256 THEN
        SELECT format('change %s in %s', ringfence.count_of(count(*), 'row'), ringfence.count_of(count(DISTINCT table_number), 'table'))
        INTO title FROM unnest(changes) WHERE change IS NOT NULL;
    END IF;
    -- A name can have line breaks and other control characters.
    title := regexp_replace(ringfence.with_action(action, title), E'[\\u0001-\\u001f\\u007f-\\u009f\\u2028\\u2029]+', ' ', 'g');
    RETURN upper(left(title, 1) COLLATE "C") || substr(title, 2) || caveat;
END $$;

-- Puts the route's action before a title, because the rows can hide the act: a cancellation is an update. A title that starts with a
-- deletion, or with the action's own verb, hides nothing. Words that say no more than a method, and path parameters, are left out.
CREATE FUNCTION ringfence.with_action(action text, title text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN words = '{}' OR split_part(title, ' ', 1) IN ('delete', lower(words[cardinality(words)] COLLATE "C")) THEN title
        ELSE array_to_string(words, ' ') || ': ' || title END
    FROM (SELECT ARRAY(SELECT word FROM regexp_split_to_table(action, '[._-]') AS word
        WHERE lower(word COLLATE "C") NOT IN ('', 'put', 'patch', 'post', 'edit', 'write'))) AS split (words)
$$;

-- Names the columns that a write updates in a table. Only the first 500 changes are compared, so later ones may have others.
CREATE FUNCTION ringfence.describe_columns(changes ringfence.row_change[], of_table integer) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ' (' || array_to_string(names[:5], ', ') || CASE
        WHEN cardinality(names) > 5 THEN ' and other columns'
        WHEN ringfence.changed_rows() > 500 THEN ' and possibly other columns' ELSE '' END || ')'
    FROM (SELECT ARRAY(SELECT DISTINCT unnest(changed_columns) COLLATE "C" FROM unnest(changes) WHERE table_number = of_table AND change = 'updated' ORDER BY 1))
        AS updated (names)
    WHERE names <> '{}'
$$;

-- Returns a number with a noun, in the regular English plural if it needs one. A noun that already looks plural stays as it is.
CREATE FUNCTION ringfence.count_of(number bigint, noun text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT number::text || ' ' || CASE
        WHEN number = 1 THEN noun
        WHEN noun ~ '(ss|tus|x|ch|sh)$' THEN noun || 'es'
        WHEN noun ~ 's$' THEN noun
        WHEN noun ~ '[^aeiou]y$' THEN left(noun, -1) || 'ies'
        ELSE noun || 's' END
$$;

-- Names the rows of a table in a title. If a row is a resource, the template has the word for it, as `port` in `device/{a}/port/{b}`.
-- `name` and `resource` are those of the only row. A new row has no resource here, because its ID may differ in the approved write.
CREATE FUNCTION ringfence.describe_rows(protected ringfence.protected_tables, row_count bigint, name text, resource text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN noun IS NULL OR NOT protected.is_parent THEN ringfence.count_of(row_count, 'row') || ' of ' || (parse_ident(protected.table_name))[2]
        WHEN row_count > 1 THEN ringfence.count_of(row_count, noun)
        -- The noun is already plural, as the names of tables often are.
        WHEN ringfence.count_of(2, noun) = '2 ' || noun THEN coalesce(short_name || ' in ', 'row ' || key || ' of ', '1 row of ') || noun
        ELSE coalesce(noun || ' ' || coalesce(short_name, key), '1 ' || noun) END
    FROM (SELECT translate(substring(protected.family FROM '(?:^|/)([^/{}]+)/[{][}]$'), '_-', '  '), substring(resource FROM '[^/]*$'),
        CASE WHEN length(name) > 64 THEN left(name, 61) || '...' ELSE name END) AS words (noun, key, short_name)
$$;

-- Joins items with commas, and the last with `last_separator`.
CREATE FUNCTION ringfence.list_of(items text[], last_separator text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(nullif(array_to_string(items[:cardinality(items) - 1], ', '), '') || last_separator, '') || items[cardinality(items)]
$$;

-- Returns the form of RFC 8785, for a value whose keys are ASCII and whose numbers are integers. PostgreSQL escapes strings in that way.
CREATE FUNCTION ringfence.canonical_json(document jsonb) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF jsonb_typeof(document) = 'object' THEN
        RETURN (SELECT concat('{', string_agg(to_jsonb(key)::text || ':' || ringfence.canonical_json(value), ',' ORDER BY key COLLATE "C"), '}')
            FROM jsonb_each(document));
    ELSIF jsonb_typeof(document) = 'array' THEN
        RETURN (SELECT concat('[', string_agg(ringfence.canonical_json(value), ',' ORDER BY ordinality), ']')
            FROM jsonb_array_elements(document) WITH ORDINALITY);
    END IF;
    RETURN document::text;
END $$;
