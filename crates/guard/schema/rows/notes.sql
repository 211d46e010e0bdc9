-- The notes that the triggers take of an agent's rows

-- The changes of a guarded transaction to resources other than its subject, and all rows that it has written if it checks read
-- positions. No row is ever committed.
CREATE UNLOGGED TABLE ringfence.unchecked_changes (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    table_number integer NOT NULL,
    -- Null if a key column is null, or if the change affects the whole table.
    resource text COLLATE "C",
    -- The trigger's operation, `UNCHANGED` for an update that has changed nothing, or `ALTERED` if the trigger could not read the key.
    -- `RULES` is from `note_for_rules`, and `HIDDEN` and `UNHIDDEN` are from `note_hidden_row`.
    operation text NOT NULL,
    -- 1 if the resource has gained the row, and -1 if it has lost it.
    added_rows integer NOT NULL,
    is_first boolean NOT NULL,
    -- Whether the resource has lost a row before the write gave it one.
    removes_old_row boolean NOT NULL DEFAULT false,
    -- False if the row is noted only for `check_positions`.
    needs_grant boolean NOT NULL DEFAULT true,
    -- Whether the value of an independent column was replaced or deleted.
    sets_independent boolean NOT NULL DEFAULT false,
    -- The number of calls of `check_so_far` before this change.
    earlier_checks integer NOT NULL DEFAULT coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0')::integer
);
CREATE INDEX unchecked_changes_transaction ON ringfence.unchecked_changes (transaction_id, depth, earlier_checks);
CREATE INDEX unchecked_changes_added ON ringfence.unchecked_changes (resource, table_number) WHERE added_rows > 0;

-- Returns whether the transaction has an unchecked change that gave a resource a row in one of these tables.
CREATE FUNCTION ringfence.has_added_row(of_resource text, table_numbers integer[]) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    -- The addition keeps the planner from choosing the index of all changes of the transaction.
    RETURN EXISTS (SELECT FROM ringfence.unchecked_changes
        WHERE resource = of_resource AND table_number = ANY (table_numbers) AND transaction_id + 0 = txid_current() AND added_rows > 0);
END $$;

-- Returns whether a write may insert new resources outside its grant, given its `current_write()`.
CREATE FUNCTION ringfence.is_create_route(state jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT state #>> '{attempt,action}' = 'create'
        OR (state #>> '{attempt,expected_versions,0}' IS NULL AND state #>> '{verdict,version}' IS NULL)
$$;

-- Groups resources that no scope in `patterns` can tell apart, because they differ only in segments that it does not have. A bulk write
-- then checks one resource of each group. `patterns` is JSON text. The groups and their members are sorted.
CREATE FUNCTION ringfence.group_alike(patterns text, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
DECLARE
    named jsonb;
BEGIN
    IF cardinality(resources) <= 1 THEN
        RETURN QUERY SELECT resources WHERE resources <> '{}';
        RETURN;
    END IF;

    named := (SELECT jsonb_object_agg(segment, true) FROM unnest(string_to_array(translate(patterns, '"', '/'), '/')) AS segment);
    RETURN QUERY SELECT array_agg(resource ORDER BY resource COLLATE "C") FROM unnest(resources) AS resource
    GROUP BY ARRAY(SELECT CASE WHEN named ? segment THEN segment END FROM (SELECT unnest(string_to_array(resource, '/'))) AS split (segment))::text COLLATE "C"
    ORDER BY min(resource COLLATE "C");
END $$;

-- Groups resources for which `lack_of_cover`, `denial` and `check_summary` decide alike. The attempt's grant must be expanded.
CREATE FUNCTION ringfence.alike_for(attempt jsonb, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    blocked text[];
BEGIN
    IF cardinality(resources) > 1 THEN
        blocked := ARRAY(SELECT resource FROM ringfence.operations WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}'
            AND resource = ANY (resources) AND state IN ('running', 'unknown'));
    END IF;
    RETURN QUERY SELECT ringfence.group_alike(jsonb_build_array(attempt #> '{grant,scopes}', attempt #> '{grant,rules}', attempt->'resource',
        attempt #> '{grant,deletions}', attempt #> '{grant,omitted_rules}', attempt->'covers',
        attempt #> '{approval,resource}', attempt #> '{approval,covers}', blocked)::text, resources);
END $$;

-- Returns whether a write has inserted a resource, given the columns of its changes. If it has added as many rows as there are now,
-- there were none before. That excludes an upsert, a delete followed by an insert, and a new child of an old parent.
CREATE FUNCTION ringfence.is_new_resource(resource text, table_numbers integer[], added_rows integer[], removes_old_rows boolean[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    present record;
    total record;
BEGIN
    IF ringfence.is_parentless(resource) THEN
        RETURN 1 = ANY (added_rows) AND true <> ALL (removes_old_rows);
    END IF;

    present := ringfence.find_rows(resource);
    SELECT sum(added) AS added, bool_or(added > 0) AS has_added, bool_or(removes_old) AS has_removed_old INTO total
    FROM unnest(table_numbers, added_rows, removes_old_rows) AS change (number, added, removes_old) WHERE number = ANY (present.numbers);
    IF total.has_added IS NOT TRUE THEN
        RETURN false;
    END IF;
    IF present.row_count > 0 THEN
        RETURN present.row_count = total.added;
    END IF;

    -- Either the write has removed its own row again, or it has replaced one that the lookup misses.
    IF total.added = 0 THEN
        RETURN NOT total.has_removed_old;
    END IF;

    -- The lookup misses the new row, so only a unique key proves that it is the first.
    RETURN EXISTS (SELECT FROM ringfence.protected_tables AS protected WHERE number = ANY (present.numbers) GROUP BY family
        HAVING bool_and(is_parent AND 1 = (
            SELECT coalesce(sum(added), 0) FROM unnest(table_numbers, added_rows) AS change (number, added) WHERE number = protected.number)));
END $$;

-- Returns the rows that the subject has gained in these tables minus those that it has lost, or null if it has not changed there.
CREATE FUNCTION ringfence.rows_added_to_subject(table_numbers integer[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT sum(value::integer) FROM jsonb_each_text(ringfence.subject_rows())
    WHERE key::integer = ANY (table_numbers)
$$;

-- Returns whether a resource has, or has lost, a row that this transaction did not add. `losing_tables` have lost such a row.
CREATE FUNCTION ringfence.has_old_rows(of_resource text, losing_tables integer[]) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    present record := ringfence.find_rows(of_resource);
BEGIN
    -- As in `has_added_row`, the addition selects the index.
    RETURN coalesce(losing_tables && present.numbers, false) OR present.row_count > (SELECT count(*) FROM ringfence.unchecked_changes
        WHERE resource = of_resource AND table_number = ANY (present.numbers) AND transaction_id + 0 = txid_current() AND added_rows > 0);
END $$;
