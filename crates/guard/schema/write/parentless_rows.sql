-- Rows without a parent
--
-- A row with a null key, such as a part with an optional foreign key, is its own resource. `~null.TABLE.DIGEST` takes the place of that
-- key, as in `note/~null.comments.4e07408562bedb8b`, so a scope on the collection includes it. No value is escaped to `~n`. The digest
-- is that of the primary key, which may be a secret. If that key is missing or unfit for a template, the table's rows share one resource.
--
-- No route names such a resource, so it has no ETag, and only read positions can show that an agent has seen it:
--   Editing or deleting the row      Needs a grant and a position. A route that checks none rejects it in `reject_unnamed`.
--   Giving it a parent               Needs only the parent's grant. The position is checked for the row too.
--   Inserting or detaching the row   Needs no lease and no position, because it takes nothing from anyone.

-- Returns the resource of a row, given the escaped values of its template's columns. Returns null if none of them is null.
CREATE FUNCTION ringfence.parentless_resource(family text, keys text[], label text, primary_key text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT left(format(replace(family, '{}', '%s'),
        VARIADIC array_replace(keys, NULL, concat_ws('.', '~null', label, left(ringfence.digest_of(primary_key), 16)))), 513)
    WHERE array_position(keys, NULL) IS NOT NULL
$$;

-- Does the work of `record_row` if the row has no parent before or after the change. `old_name` and `new_name` are then its resources,
-- which `is_single` says no other row has. `sets_only_keys` means that an update has changed no column outside the template.
CREATE FUNCTION ringfence.record_parentless(
    table_number integer, operation text, old_resource text, new_resource text, independent text, old_name text, new_name text,
    is_single boolean, sets_only_keys boolean, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_guarded boolean := ringfence.is_guarded();
    is_checked boolean := is_guarded AND ringfence.notes_all_rows();
    writer uuid := CASE WHEN is_guarded THEN ringfence.writer() END;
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
