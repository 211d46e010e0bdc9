-- Approvals that fail repeatedly
--
-- If a handler draws a new value for a column in each run, no approved write matches its summary, and a client that retries would ask its
-- approvers for ever. One failure proves nothing, because a person may have changed the row from which the value comes. So a command
-- gets no third request for approval after two have failed for the same column.

-- One row for each column in which an approved write has differed from its summary. A row counts for a day.
CREATE TABLE ringfence.failed_approvals (
    -- The result of `command_id`.
    command_id text COLLATE "C" NOT NULL,
    -- `TABLE.COLUMN`, or `*` if the seal had no room for hints.
    column_name text COLLATE "C" NOT NULL,
    approval text COLLATE "C" NOT NULL,
    until_unix_ms bigint NOT NULL,
    PRIMARY KEY (command_id, column_name, approval)
);

-- Identifies a principal's command, whatever its key and its run.
CREATE FUNCTION ringfence.command_id(attempt jsonb) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ringfence.digest_of(jsonb_build_array(attempt #> '{grant,iss}', attempt #> '{grant,principal}', attempt->'fingerprint')::text)
$$;

-- Returns the member `columns` of the rejection for a write whose values differ from its seal. Other rows are not the fault of a column.
CREATE FUNCTION ringfence.differing_columns(limits text[], changes ringfence.row_change[]) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT CASE WHEN count(name) < count(*) THEN '{}'
            ELSE jsonb_build_object('columns', coalesce(jsonb_agg(table_name || '.' || name ORDER BY table_name, name), '["*"]')) END
        FROM ringfence.value_hints(changes, string_to_array(ringfence.seal_field(limits, 'free'), ','), ringfence.seal_field(limits, 'salt'))
        WHERE hint <> ALL (string_to_array(ringfence.seal_field(limits, 'hints'), ',')));
END $$;

-- Stores the `columns` of a rejection. The rejection has aborted its transaction, so the guard calls this after the rollback.
CREATE FUNCTION ringfence.note_failed_approval(attempt jsonb, columns jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    now_unix_ms bigint := ringfence.now_of(attempt);
BEGIN
    DELETE FROM ringfence.failed_approvals
    WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.failed_approvals WHERE until_unix_ms <= now_unix_ms FOR UPDATE SKIP LOCKED));
    INSERT INTO ringfence.failed_approvals
    SELECT ringfence.command_id(attempt), column_name, failed.approval, now_unix_ms + 86400000
    FROM jsonb_array_elements_text(columns) AS column_name,
        coalesce(attempt #>> '{approval,approval}', attempt #>> '{approval,operation}') AS failed (approval)
    WHERE failed.approval IS NOT NULL ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- Returns a rejection if two approvals of a dry run's command have failed for a column that its seal would still bind.
CREATE FUNCTION ringfence.repeated_failure(attempt jsonb, changes ringfence.row_change[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_command text := ringfence.command_id(attempt);
    now_unix_ms bigint := ringfence.now_of(attempt);
    names text[] := ARRAY(SELECT column_name FROM ringfence.failed_approvals
        WHERE command_id = of_command AND until_unix_ms > now_unix_ms GROUP BY 1 HAVING count(*) > 1);
    free text[];
BEGIN
    IF names = '{}' THEN
        RETURN NULL;
    END IF;

    free := ringfence.free_columns(changes);
    names := ARRAY(SELECT failed FROM unnest(names) AS failed WHERE failed = '*' OR failed IN (
        SELECT table_name || '.' || name FROM ringfence.written_columns(changes) JOIN ringfence.protected_tables ON number = table_number
        WHERE code <> ALL (free)) ORDER BY 1);
    IF names = '{}' THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'two approvals of this write have failed because %s differed from the summary, so it gets no further approval for a day; '
        'the service''s owner must list each column that gets a new value in each run as `generated`',
        ringfence.list_of(array_replace(names, '*', 'a value'), ' and '))));
END $$;
