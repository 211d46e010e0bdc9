-- The arguments of `protect`, as read back from the source of a recorder

-- Returns the array whose literal follows a pattern in a function's source. It undoes `quote_literal`, which doubles every quote and backslash.
CREATE FUNCTION ringfence.array_after(source text, pattern text) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT coalesce(regexp_replace(substring(source FROM pattern || 'E?''((?:[^'']|'''')*)'''), E'([''\\\\])\\1', E'\\1', 'g'), '{}')::text[]
$$;

-- Returns the arguments with which the recorder of each table was generated. Unlike `protected_tables`, its source is in a dump without data.
CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (
    number integer, relation regclass, owner oid, family text, columns text[], ignore text[], independent text[], show text[], generated text[],
    soft_delete text[]
) LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(source FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ARRAY(SELECT DISTINCT (parse_ident(name[1]))[1] FROM regexp_matches(source, ' = OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ringfence.array_after(source, 'shown => '), ringfence.array_after(source, 'generated_columns text[[][]] := '),
        ringfence.array_after(source, 'soft_delete_columns text[[][]] := ')
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid,
        ringfence.without_names(prosrc) AS source
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
$$;

-- Returns the source of a recorder without the part that has the names of all columns.
CREATE FUNCTION ringfence.without_names(source text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT regexp_replace(source, '/[*] names [*]/.*/[*] end of names [*]/', '')
$$;
