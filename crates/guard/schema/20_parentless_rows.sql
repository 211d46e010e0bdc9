-- 20. Rows without a parent
--
-- A row with a null key, such as a part with an optional foreign key, is its own resource. `~null.TABLE.DIGEST` takes the place of that
-- key, as in `note/~null.comments.4e07408562bedb8b`, so a scope on the collection includes it. No value is escaped to `~n`. The digest
-- is that of the primary key, which may be a secret. If that key is missing or unfit for a template, the table's rows share one resource.
--
-- No route names such a resource, so it has no ETag, and only read positions can show that an agent has seen it:
--   Editing or deleting the row      Needs a grant and a position. A route that checks none rejects it in `reject_unnamed`.
--   Giving it a parent               Needs only the parent's grant. The position is checked for the row too.
--   Inserting or detaching the row   Needs no lease and no position, because it takes nothing from anyone.

-- Returns whether a resource is a row without a parent.
CREATE FUNCTION ringfence.is_parentless(resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT strpos(resource, '~null.') > 0
$$;

-- Returns the resource of a row, given the escaped values of its template's columns. Returns null if none of them is null.
CREATE FUNCTION ringfence.parentless_resource(family text, keys text[], label text, primary_key text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT left(format(replace(family, '{}', '%s'),
        VARIADIC array_replace(keys, NULL, concat_ws('.', '~null', label, left(ringfence.digest_of(primary_key), 16)))), 513)
    WHERE array_position(keys, NULL) IS NOT NULL
$$;

-- Returns a SQL expression for an array with the escaped values of these columns in the row `old` or `new`. Those names are in lowercase,
-- which hides them from `installed_recorders`.
CREATE FUNCTION ringfence.keys_source(relation regclass, columns text[], of_row text) RETURNS text LANGUAGE sql AS $$
    SELECT 'ARRAY[' || string_agg(regexp_replace((ringfence.key_of(relation, '{}', ARRAY[name])).old_name, 'OLD[.]', of_row || '.'), ', '
        ORDER BY place) || ']'
    FROM unnest(columns) WITH ORDINALITY AS listed (name, place)
$$;

-- Returns the statement with which `record_N` ends. If a migration has renamed the primary key, the rows share one resource.
CREATE FUNCTION ringfence.recording_source(relation regclass, table_number integer, family text, columns text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    label text := (SELECT left(regexp_replace(relname, '[^A-Za-z0-9_]', '_', 'g'), 40) FROM pg_class WHERE oid = relation);
    primary_key text[] := ARRAY(SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = relation AND contype = 'p' ORDER BY attnum);
    read_primary_keys text;
BEGIN
    BEGIN
        read_primary_keys := 'old_key := ' || ringfence.keys_source(relation, primary_key, 'old') || '::text; '
            || 'new_key := ' || ringfence.keys_source(relation, primary_key, 'new') || '::text;';
    EXCEPTION WHEN SQLSTATE 'RF400' THEN
        read_primary_keys := NULL;
    END;

    RETURN format($source$
        IF (old_resource IS NOT NULL OR operation = 'INSERT') AND (new_resource IS NOT NULL OR operation = 'DELETE') THEN
            ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent, changed) IS NULL;
        ELSE
            DECLARE
                old_key text;
                new_key text;
                old_name text;
                new_name text;
            BEGIN
                BEGIN %4$s EXCEPTION WHEN OTHERS THEN NULL; END;
                old_name := CASE WHEN operation <> 'INSERT' THEN ringfence.parentless_resource(%2$L, %5$s, %3$L, old_key) END;
                new_name := CASE WHEN operation <> 'DELETE' THEN ringfence.parentless_resource(%2$L, %6$s, %3$L, new_key) END;
                IF operation = 'UPDATE' THEN
                    %7$s
                END IF;
                ignored := ringfence.record_parentless(%1$s, operation, old_resource, new_resource, independent, old_name, new_name,
                    old_key IS NOT NULL, CASE WHEN operation = 'UPDATE' THEN NEW *= OLD ELSE false END, changed) IS NULL;
            END;
        END IF;$source$, table_number, family, label, read_primary_keys,
        ringfence.keys_source(relation, columns, 'old'), ringfence.keys_source(relation, columns, 'new'),
        (SELECT string_agg(format('new.%1$I := old.%1$I;', name), ' ') FROM unnest(columns) AS name));
END $$;

-- Does the work of `record_row` if the row has no parent before or after the change. `old_name` and `new_name` are then its resources,
-- which `is_single` says no other row has. `sets_only_keys` means that an update has changed no column outside the template.
CREATE FUNCTION ringfence.record_parentless(
    table_number integer, operation text, old_resource text, new_resource text, independent text, old_name text, new_name text,
    is_single boolean, sets_only_keys boolean, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_guarded boolean := coalesce(current_setting('ringfence.depth', true), '') <> '';
    is_checked boolean := is_guarded AND coalesce(current_setting('ringfence.checks_positions', true), '') = 'on';
    writer uuid := CASE WHEN is_guarded THEN nullif(current_setting('ringfence.writer', true), '') END;
    is_moved boolean := old_name IS DISTINCT FROM new_name;
    -- A write may go on to change a row that it has inserted.
    needs_check boolean := is_checked AND old_name IS NOT NULL AND NOT (is_single AND ringfence.has_added_row(old_name, ARRAY[table_number]));
    is_edit boolean := needs_check AND new_resource IS NULL AND operation <> 'UNCHANGED';
BEGIN
    IF NOT is_checked OR operation = 'INSERT' OR coalesce(old_resource, new_resource) IS NOT NULL THEN
        PERFORM ringfence.record_row(table_number, operation, old_resource, new_resource, independent, changed);
    END IF;

    IF is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name, -is_moved::integer, independent, changed => changed);
    ELSIF old_name IS NOT NULL AND operation <> 'UNCHANGED' THEN
        PERFORM ringfence.append_change(old_name, nullif(independent = 'only', false), writer, changed);
    END IF;
    IF is_moved AND new_name IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name, NULL, writer, changed);
    END IF;
    -- A write that only sets the parent can overwrite no edit but this one, which therefore has its own record.
    IF old_resource IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name || '.detached', NULL, writer, changed);
    END IF;

    IF is_checked AND is_single AND operation = 'INSERT' THEN
        -- The insertion may undo a deletion that the agent has not seen.
        PERFORM ringfence.record_change(table_number, operation, new_name, 1, is_only_noted => true);
    ELSIF needs_check AND NOT is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name || CASE WHEN sets_only_keys THEN '.detached' ELSE '' END, 0,
            independent, is_only_noted => true);
    END IF;
    IF is_guarded AND operation = 'INSERT' THEN
        PERFORM ringfence.note_for_rules(table_number, new_name, 1);
    END IF;
END $$;
