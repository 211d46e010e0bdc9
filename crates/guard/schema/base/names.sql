-- The names of tables, columns and triggers

-- Returns the column names in a template.
CREATE FUNCTION ringfence.template_columns(template text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT name[1] FROM regexp_matches(template, '[{]([^{}]+)[}]', 'g') AS name)
$$;

-- Returns the column names of a table.
CREATE FUNCTION ringfence.columns_of(relation regclass) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
$$;

-- Returns whether a trigger records the changes of rows, given its name and type in `pg_trigger`.
CREATE FUNCTION ringfence.is_row_trigger(of_name name, of_type smallint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT starts_with(of_name, 'ringfence_record') AND of_type & 1 = 1
$$;

-- Returns the SHA-256 of a text, in hexadecimal.
CREATE FUNCTION ringfence.digest_of(message text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT encode(sha256(convert_to(message, 'UTF8')), 'hex')
$$;

-- Returns the qualified name of a table, as `protected_tables` has it.
CREATE FUNCTION ringfence.name_of(relation oid) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT relation::regclass::text
$$;
