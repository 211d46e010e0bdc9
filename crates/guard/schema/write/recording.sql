-- Recording the changed rows for the triggers of a protected table

-- Records the change of a row for a table's trigger. A resource is null if the row belongs to none before or after the change.
-- `independent` is `only` if nothing but independent columns has changed, `also` if more has, and null if they have not.
CREATE FUNCTION ringfence.record_row(
    table_number integer, operation text, old_resource text, new_resource text, independent text DEFAULT NULL, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF old_resource IS NOT DISTINCT FROM new_resource THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 0, independent, changed => changed) IS NULL;
        RETURN;
    END IF;
    IF old_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, old_resource, -1, independent, changed => changed) IS NULL;
    END IF;
    IF new_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 1, changed => changed) IS NULL;
    END IF;
END $$;

-- Advances a resource's version and, in a guarded transaction, notes the change for `check_changes`. `is_only_noted` leaves the version
-- as it is, and needs no grant.
CREATE FUNCTION ringfence.record_change(
    table_number integer, operation text, resource text, added_rows integer, independent text DEFAULT NULL, is_only_noted boolean DEFAULT false,
    changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    writer uuid;
    needs_grant boolean;
    is_first boolean;
    removes_old_row boolean;
    depth integer;
    earlier_checks integer;
    ignored boolean;
BEGIN
    IF NOT ringfence.is_guarded() THEN
        IF resource IS NOT NULL THEN
            ignored := ringfence.append_change(resource, changed => changed) IS NULL;
        END IF;
        RETURN;
    END IF;

    writer := ringfence.writer();
    IF ringfence.state('plain_subject') IS NOT NULL THEN
        IF operation = 'UPDATE' AND resource = ringfence.subject() AND added_rows = 0 AND independent IS NULL AND NOT is_only_noted THEN
            ignored := ringfence.record_subject(table_number, resource, 0, NULL, writer, changed) IS NULL;
            RETURN;
        END IF;
        PERFORM ringfence.note_plain_updates();
    END IF;

    needs_grant := operation <> 'UNCHANGED' AND NOT is_only_noted;
    IF needs_grant AND resource = ringfence.subject() THEN
        ignored := ringfence.record_subject(table_number, resource, added_rows, nullif(independent = 'only', false), writer, changed) IS NULL;
        IF NOT (ringfence.notes_all_rows() OR ringfence.has_rules()) THEN
            RETURN;
        END IF;
        needs_grant := false;
    ELSIF needs_grant AND resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource, nullif(independent = 'only', false), writer, changed) IS NULL;
    END IF;

    -- A new row without a resource takes nothing from anyone.
    IF resource IS NULL AND operation = 'INSERT' THEN
        PERFORM ringfence.reject_virtual_key(protected) FROM ringfence.protected_tables AS protected
        WHERE number = table_number AND current_setting('server_version_num')::integer >= 180000;
        RETURN;
    END IF;

    is_first := NOT ringfence.has_notes();
    IF is_first THEN
        -- The handler may have made all constraints immediate, and could then catch the rejection.
        SET CONSTRAINTS ringfence.covered DEFERRED;
        ignored := ringfence.set_state('has_unchecked', 'on') IS NULL;
    END IF;
    IF added_rows > 0 THEN
        ignored := ringfence.set_state('has_added', 'on') IS NULL;
    END IF;
    -- The application's own trigger can change the key of a new row before that row is noted.
    removes_old_row := added_rows < 0 AND pg_trigger_depth() = 1
        AND (NOT ringfence.has_added_rows() OR NOT ringfence.has_added_row(resource, ARRAY[table_number]));
    -- PostgreSQL would prepare these expressions again for each row if they were in the INSERT or in a default.
    depth := ringfence.write_depth();
    earlier_checks := ringfence.early_checks();
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), depth, table_number, resource, operation, added_rows, is_first, removes_old_row, needs_grant, independent IS NOT NULL,
        earlier_checks);

    IF needs_grant AND operation <> 'INSERT' AND NOT ringfence.has_summary() THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

-- Records a change of the subject, which advances by one however many rows change, because `settle` counts on that.
CREATE FUNCTION ringfence.record_subject(
    table_number integer, subject text, added_rows integer, independent boolean, of_writer uuid, items text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The second transaction of an external effect can have begun before the migration that added this setting.
    subject_rows jsonb := ringfence.subject_rows();
    ignored boolean;
BEGIN
    items := coalesce(items, '{unknown}');
    IF ringfence.has_changed_subject() THEN
        ignored := ringfence.add_subject_items(subject, items) IS NULL;
    END IF;

    IF NOT ringfence.has_changed_subject() THEN
        IF hashint8(txid_current()) & 15 = 0 THEN
            PERFORM ringfence.compact_once(subject, txid_current(), independent) WHERE of_writer IS NOT NULL;
        END IF;
        INSERT INTO ringfence.changes
        VALUES (subject, 1, txid_current(), DEFAULT, of_writer, independent, NULL, items, NULL, ringfence.current_run());
        ignored := concat(ringfence.set_state('subject_state', 'changed'),
            ringfence.set_state('subject_kind', CASE WHEN independent THEN 'independent' ELSE '' END)) IS NULL;
    ELSIF independent IS NULL AND ringfence.state('subject_kind') = 'independent' THEN
        UPDATE ringfence.changes SET is_independent = NULL WHERE resource = subject AND transaction_id = txid_current() AND newest_merged_id IS NULL;
        ignored := ringfence.set_state('subject_kind', '') IS NULL;
    END IF;

    IF added_rows <> 0 THEN
        ignored := ringfence.set_state('subject_state', 'resized') IS NULL;
    END IF;
    subject_rows := subject_rows || jsonb_build_object(table_number, coalesce((subject_rows->>table_number::text)::bigint, 0) + added_rows);
    ignored := ringfence.set_state('subject_rows', subject_rows::text) IS NULL;
END $$;

-- Fails the handler's statement if `check_changes` is going to reject its change, and the attempt has `check_statements`.
CREATE FUNCTION ringfence.check_row(table_number integer, operation text, resource text) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    rejection jsonb;
    present record;
BEGIN
    IF state #> '{attempt,check_statements}' IS DISTINCT FROM 'true' OR state->'created' ? resource THEN
        RETURN;
    END IF;
    IF resource IS NULL THEN
        PERFORM ringfence.reject_unnamed(table_number, operation);
    END IF;
    rejection := ringfence.lack_of_cover(state->'attempt', resource);
    IF rejection IS NULL THEN
        RETURN;
    END IF;

    -- Only the end of the write shows whether a resource is new. A denial applies either way.
    IF ringfence.is_create_route(state) AND NOT rejection ? 'denied' THEN
        -- A trigger or function of an INSERT can change the new row before that is noted.
        IF ringfence.state('last_insert') = date_part('epoch', statement_timestamp())::text THEN
            RETURN;
        END IF;
        present := ringfence.find_rows(resource, needs_count => false);
        IF ringfence.has_added_row(resource, present.numbers) THEN
            RETURN;
        END IF;
        -- Under a deferred foreign key, the parent of this row may be inserted later.
        IF present.row_count = 0 AND table_number <> ALL (present.numbers) THEN
            RETURN;
        END IF;
    END IF;
    PERFORM ringfence.reject(rejection);
END $$;

-- Notes a change that needs neither a lease nor a position, and to which only the rules apply.
CREATE FUNCTION ringfence.note_for_rules(table_number integer, resource text, added_rows integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.has_rules() THEN
        PERFORM ringfence.record_change(table_number, 'RULES', resource, added_rows, is_only_noted => true);
    END IF;
END $$;

-- Notes for the rules that a soft delete has hidden a row, or with -1, that a hidden row is restored or gone. This also ends a plain write.
CREATE FUNCTION ringfence.note_hidden_row(table_number integer, old_resource text, new_resource text, hidden_rows integer) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF hidden_rows = 0 OR NOT ringfence.has_rules() THEN
        RETURN;
    ELSIF hidden_rows > 0 THEN
        PERFORM ringfence.record_change(table_number, 'HIDDEN', new_resource, 0, is_only_noted => true);
    ELSE
        PERFORM ringfence.record_change(table_number, 'UNHIDDEN', old_resource, 0, is_only_noted => true);
    END IF;
END $$;

-- Adds the items of a further row to the record of the write's subject.
CREATE FUNCTION ringfence.add_subject_items(subject text, items text[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    UPDATE ringfence.changes SET changed = ARRAY(SELECT DISTINCT unnest(changed || items)), changed_at = clock_timestamp()
    WHERE resource = subject AND transaction_id = own_id AND run IS NOT NULL AND NOT changed @> items;
END $$;
