-- Summaries
--
-- An attempt with `summary` promises that a rollback undoes all that its handler does. So it is admitted without the approval that it
-- needs, as a dry run. The triggers note each row, and `settle` rejects the write with a summary of those notes. Only the end of the
-- handler shows whether a write needs approval, so every such attempt is treated alike, and cannot commit until `settle` has passed it.
--
-- The dry run is rolled back and can store nothing. What the approved write must respect therefore travels in the summary's seal:
--   POSITION;COUNTS;UNPROTECTED;NAME=VALUE;…;MAC
--   POSITION      The read position from before the dry run, and the caller's writer ID if it has sent one.
--   COUNTS        `NUMBER:CHANGE:ROWS` for each protected table and kind of change, which is `i`, `u` or `d`.
--   UNPROTECTED   The object IDs of the other tables that the write may change.
--   NAME=VALUE    The fields of `sealed_rows.sql` and `row_rules.sql`.

-- The rejections that `lack_of_cover` has left to the end of a write: `out_of_scope` or `approval_required`. `lack_of_rules`
-- adds the changes that a rule holds, as `create`, `edit`, `delete` or `own_action`. No row is ever committed.
CREATE UNLOGGED TABLE ringfence.postponed_checks (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    error text NOT NULL,
    -- One group of `alike_for`.
    resources text[] COLLATE "C" NOT NULL
);
CREATE INDEX postponed_checks_transaction ON ringfence.postponed_checks (transaction_id, depth);

-- Leaves a rejection of `lack_of_cover` to `check_summary`, if the attempt is the current write and has `summary`. Returns whether it has.
-- Without `denials`, a denial looks like a rule that requires approval, so no approval can cover further scopes.
CREATE FUNCTION ringfence.postpone(attempt jsonb, resources text[], error text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (ringfence.has_summary() AND ringfence.is_open(attempt)
        AND (error = 'out_of_scope' OR attempt #> '{grant,denials}' = 'true')) IS NOT TRUE
    THEN
        RETURN false;
    END IF;
    INSERT INTO ringfence.postponed_checks VALUES (txid_current(), ringfence.write_depth(), error, resources);
    RETURN true;
END $$;

-- Returns the scope in which a new resource of a family gets its ID, or null if the family starts with its last key.
CREATE FUNCTION ringfence.collection_of(resource text, family text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(array_to_string((string_to_array(resource, '/'))[:cardinality(string_to_array(substring(family FROM '^.*[{]'), '/')) - 1], '/'),
        '') || '/**'
$$;

-- Returns sorted scopes that include these resources, and are at most `room` if that is possible. They travel in a header, so they are
-- also merged until they have at most `room_bytes`. A new resource gets another ID in the next run of the write, so its collection stands
-- for it and for all that is below it.
CREATE FUNCTION ringfence.scopes_for(resources text[], written ringfence.written_resource[], room integer, room_bytes integer DEFAULT 1024) RETURNS text[]
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    collections jsonb := (SELECT jsonb_object_agg(resource || '/**', ringfence.collection_of(resource, family)) FROM unnest(written) WHERE is_new);
    scopes text[] := resources;
    subtrees jsonb;
BEGIN
    IF collections IS NOT NULL THEN
        scopes := ARRAY(SELECT DISTINCT coalesce((SELECT collections->>above FROM unnest(ringfence.covering(resource)) AS above
            WHERE collections->>above IS NOT NULL ORDER BY length(above) LIMIT 1), resource) FROM unnest(resources) AS resource);
        subtrees := (SELECT coalesce(jsonb_object_agg(scope, true), '{}') FROM unnest(scopes) AS scope WHERE right(scope, 3) = '/**');
        scopes := ARRAY(SELECT scope FROM unnest(scopes) AS scope
            WHERE NOT subtrees ?| array_remove(ringfence.covering(ringfence.resource_of(scope)), scope));
    END IF;

    -- Merge the scopes that share their first segments, the longest such prefixes first.
    FOR segments IN REVERSE (SELECT coalesce(max(cardinality(string_to_array(scope, '/'))), 0) - 1 FROM unnest(scopes) AS scope)..1 LOOP
        EXIT WHEN cardinality(scopes) <= room AND octet_length(to_json(scopes)::text) <= room_bytes;
        scopes := ARRAY(SELECT CASE count(*) WHEN 1 THEN min(scope) ELSE prefix || '/**' END
            FROM unnest(scopes) AS scope, array_to_string((string_to_array(ringfence.resource_of(scope), '/'))[:segments], '/') AS prefix
            GROUP BY prefix);
    END LOOP;
    RETURN ARRAY(SELECT scope FROM unnest(scopes) AS scope ORDER BY scope COLLATE "C");
END $$;

-- Returns the resources for which the current write has postponed an error, apart from those in the scopes `covered`.
CREATE FUNCTION ringfence.postponed(of_error text, covered jsonb DEFAULT '[]') RETURNS text[] LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
BEGIN
    RETURN ARRAY(SELECT DISTINCT unnest(resources) FROM ringfence.postponed_checks
        WHERE transaction_id = own_id AND depth = of_depth AND error = of_error AND NOT covered ?| (ringfence.covering(resources[1]) || resources[1])
        ORDER BY 1);
END $$;

-- Returns a rejection unless the current write may commit, given its `current_write()`. The other checks of `settle` have passed.
CREATE FUNCTION ringfence.check_summary(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    attempt jsonb := state->'attempt';
    needs_approval boolean := state #> '{summary,needs_approval}';
    unleased text[] := ringfence.postponed('out_of_scope');
    -- An approval covers these scopes without naming the changed resources.
    covered jsonb := coalesce(nullif(attempt->'covers', 'null'), '[]') || coalesce(nullif(attempt #> '{approval,covers}', 'null'), '[]')
        || CASE WHEN needs_approval THEN jsonb_build_array((attempt->>'resource') || '/**') ELSE '[]' END;
    uncovered text[] := ringfence.postponed('approval_required', covered);
    is_clear boolean := unleased = '{}' AND uncovered = '{}'
        AND CASE WHEN attempt->>'approval' IS NULL THEN NOT needs_approval ELSE attempt #>> '{approval,summary}' IS NULL END;
    held_as text[] := ARRAY(SELECT DISTINCT error FROM ringfence.postponed_checks
        WHERE transaction_id = txid_current() AND depth = ringfence.write_depth() AND error IN ('create', 'edit', 'delete', 'own_action'));
    changes ringfence.row_change[];
    written ringfence.written_resource[];
BEGIN
    IF is_clear AND held_as = '{}' THEN
        RETURN NULL;
    END IF;
    IF held_as <> '{}' THEN
        uncovered := ARRAY(SELECT unnest(uncovered) COLLATE "C" UNION
            SELECT unnest(ringfence.postponed(error, CASE error WHEN 'own_action' THEN covered ELSE '[]' END)) FROM unnest(held_as) AS error ORDER BY 1);
    END IF;
    changes := ringfence.row_changes((state #>> '{summary,earlier_rows}')::bigint);
    written := ringfence.resources_of(state, changes);

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN ringfence.request_approval(state, changes, written, uncovered, array_remove(held_as, 'own_action'));
    END IF;
    RETURN ringfence.exceeds_approval(state, changes, written, uncovered);
END $$;

-- Builds the rejection for a write that has changed resources outside its grant. It names all of them, so that one more lease is enough.
CREATE FUNCTION ringfence.lack_of_scopes(unleased text[], written ringfence.written_resource[]) RETURNS jsonb LANGUAGE sql AS $$
    SELECT ringfence.refusal('out_of_scope', jsonb_build_object('resource', unleased[1], 'scopes', scopes[:64], 'detail',
        format('the write changes %s, which no scope of the grant covers; acquire a lease that includes %s',
            unleased[1] || CASE WHEN cardinality(unleased) > 1 THEN format(' and %s more', cardinality(unleased) - 1) ELSE '' END,
            array_to_string(scopes[:64], ', '))
        || CASE WHEN EXISTS (SELECT FROM unnest(written) WHERE is_new AND resource = ANY (unleased)) THEN ringfence.advice_on_insertions() ELSE '' END))
    FROM ringfence.scopes_for(unleased, written, 64) AS scopes
$$;

-- Returns the end of the message for a new resource outside the grant.
CREATE FUNCTION ringfence.advice_on_insertions() RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT '. A new row can get another ID in each try. If such rows belong to another resource, the service''s owner can list their '
        'foreign key in `parts`, and if they are only a log, their table in `exclude`'::text
$$;

-- Returns the resources that another writer has changed after a position.
CREATE FUNCTION ringfence.changed_after(attempt jsonb, read_position text, written ringfence.written_resource[]) RETURNS text[] LANGUAGE sql AS $$
    SELECT (ringfence.find_conflicts(read_position, written, coalesce(attempt->'disregards_independent' = 'true', false))).resources
$$;

-- Counts rows by their table and kind of change. `code` names both in a seal.
CREATE FUNCTION ringfence.count_changes(changes ringfence.row_change[])
RETURNS TABLE (table_number integer, table_name text, change text, code text, row_count bigint) LANGUAGE sql STABLE AS $$
    SELECT table_number, table_name, change, table_number || ':' || left(change, 1), row_count
    FROM (SELECT table_number, change, count(*) AS row_count FROM unnest(changes) WHERE change IS NOT NULL GROUP BY 1, 2) AS counted
    JOIN ringfence.protected_tables ON number = table_number
$$;

-- Builds the rejection that ends a dry run. `row_actions` are those of `row_rules.sql` for which a rule holds the write.
CREATE FUNCTION ringfence.request_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[], row_actions text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := state->'attempt';
    overtaken text[] := ringfence.changed_after(attempt, state #>> '{summary,position}', written);
    actions text[] := (ringfence.actions_of(attempt))[2:];
    rejection jsonb;
BEGIN
    -- The approved write would be rejected for this change, so nobody is asked.
    IF overtaken <> '{}' THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', overtaken[1],
            'detail', format('%s changed during the request; retry with the same key', overtaken[1])));
    END IF;

    rejection := ringfence.repeated_failure(attempt, changes);
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;

    -- A cluster below level 17 also expects a deletion among the further actions.
    IF 'delete' = ANY (row_actions) AND attempt #> '{grant,judges_rows}' IS NULL THEN
        actions := actions || 'delete'::text;
    END IF;
    RETURN ringfence.approval_request(ringfence.sealed_summary(state, changes, row_actions), ringfence.covers_for(attempt, uncovered, written), actions);
END $$;

-- Returns the scopes that a request for approval must cover: those of its route, and these resources.
CREATE FUNCTION ringfence.covers_for(attempt jsonb, resources text[], written ringfence.written_resource[]) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    covers text[] := ARRAY(SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')));
BEGIN
    RETURN ARRAY(SELECT DISTINCT scope COLLATE "C"
        FROM unnest(covers || ringfence.scopes_for(resources, written, 64 - cardinality(covers), 1024 - octet_length(to_json(covers)::text)))
            AS scope ORDER BY 1);
END $$;

-- Builds the rejection that asks for approval. A null summary was too large.
CREATE FUNCTION ringfence.approval_request(summary jsonb, covers text[], actions text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF cardinality(covers) > 64 OR summary IS NULL THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the write changes too many tables or collections for one approval; split it into smaller writes'));
    END IF;
    RETURN ringfence.refusal('approval_required', jsonb_build_object('summary', summary,
        'detail', 'this write requires an approval; request one with the `summary` and any `covers` and `further_actions` of this response, '
            'and send the statement in `Ringfence-Approval`'))
        || jsonb_strip_nulls(jsonb_build_object('covers', nullif(covers, '{}'), 'further_actions', nullif(actions, '{}')));
END $$;

-- Returns the summary with its seal, and with its rows if the cluster accepts that size. Returns null if even the counts are too large.
-- A seal has at most 2 KiB, and `covers` and the read positions 1 KiB each, so that the statement leaves room for the grant in the 8 KiB
-- that a proxy allows.
CREATE FUNCTION ringfence.sealed_summary(state jsonb, changes ringfence.row_change[], row_actions text[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    unprotected oid[] := ringfence.unprotected_tables();
    free text[] := ringfence.free_columns(changes);
    salt text := left(ringfence.digest_of(gen_random_uuid()::text), 16);
    limits text := format('%s;%s;%s%s;salt=%s;free=%s;values=%s', state #>> '{summary,position}',
        (SELECT string_agg(code || ':' || row_count, ',' ORDER BY code) FROM ringfence.count_changes(changes)), array_to_string(unprotected, ','),
        ringfence.action_fields(row_actions), salt, array_to_string(free, ','), ringfence.values_digest(changes, free, salt));
    hints text := (SELECT 'hints=' || string_agg(hint, ',' ORDER BY hint) FROM ringfence.value_hints(changes, free, salt));
    lists_rows boolean;
    summary jsonb;
    canonical text;
    explanation text;
    seal text;
BEGIN
    changes := ringfence.mark_unbound(changes, free);
    FOREACH lists_rows IN ARRAY CASE WHEN ringfence.can_list(changes) THEN ARRAY[true, false] ELSE ARRAY[false] END LOOP
        summary := ringfence.summarize(state, changes, unprotected, lists_rows);
        canonical := ringfence.canonical_json(summary);
        CONTINUE WHEN length(convert_to(canonical, 'UTF8')) > 16384;

        FOREACH explanation IN ARRAY ARRAY[CASE WHEN lists_rows THEN hints ELSE concat_ws(';', hints, ringfence.seal_tables(changes)) END, NULL] LOOP
            seal := ringfence.seal(state->'attempt', ringfence.digest_of(canonical),
                concat_ws(';', limits, CASE WHEN lists_rows THEN ringfence.seal_marks(changes) END, explanation));
            IF length(seal) <= 2048 THEN
                RETURN summary || jsonb_build_object('seal', seal);
            END IF;
        END LOOP;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns a rejection if an approved write has done anything that its approver did not see. Admission has verified the seal, if there is one.
CREATE FUNCTION ringfence.exceeds_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    limits text[] := string_to_array(state #>> '{attempt,approval,summary,seal}', ';');
    resources text[];
    problem text;
    advice text;
BEGIN
    IF limits IS NOT NULL THEN
        PERFORM ringfence.lock_resources(written);
        resources := ringfence.changed_after(state->'attempt', limits[1], written);
        IF resources <> '{}' THEN
            RETURN ringfence.explain_positions(ringfence.outdated_approval(resources, format(ringfence.describe_change(limits[1], resources),
                CASE WHEN cardinality(resources) > 64 THEN 'more than 64 resources' ELSE array_to_string(resources, ', ') END)
                || ' after the summary was made'), state->'attempt', limits[1], written);
        END IF;
        problem := ringfence.excess_over(limits, changes);
    END IF;

    problem := coalesce(problem, 'the write changes ' || uncovered[1] || ', which its approval does not cover');
    IF problem IS NULL AND limits IS NOT NULL THEN
        SELECT difference.* INTO problem, advice FROM ringfence.difference_from(limits, changes) AS difference;
    END IF;
    IF problem IS NULL THEN
        DELETE FROM ringfence.failed_approvals WHERE command_id = ringfence.command_id(state->'attempt');
        RETURN NULL;
    END IF;
    RETURN ringfence.outdated_approval(ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource LIMIT 64), problem, advice)
        || CASE WHEN advice IS NULL THEN '{}' ELSE ringfence.differing_columns(limits, changes) END;
END $$;

-- Describes the first change that the parts of a seal do not allow, or returns null.
CREATE FUNCTION ringfence.excess_over(limits text[], changes ringfence.row_change[]) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(
        (SELECT format('the write has %s %s of %s, but its summary counted %s', change, ringfence.count_of(row_count, 'row'), table_name, allowed)
            FROM ringfence.count_changes(changes), coalesce(substring(',' || limits[2] FROM ',' || code || ':([0-9]+)')::bigint, 0) AS allowed
            WHERE row_count > allowed ORDER BY table_name, change LIMIT 1),
        (SELECT format('the write may change the unprotected table %s, which its summary did not name', ringfence.name_of(relation))
            FROM unnest(ringfence.unprotected_tables()) AS relation WHERE relation::text <> ALL (string_to_array(limits[3], ',')) LIMIT 1));
END $$;

-- Builds the rejection for a write that no longer fits its approval. It names the resources to read.
CREATE FUNCTION ringfence.outdated_approval(resources text[], problem text, advice text DEFAULT NULL) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('stale_version', jsonb_strip_nulls(jsonb_build_object('resource', resources[1], 'resources', nullif(resources[:64], '{}'),
        'detail', concat_ws('; ', problem || ', so the write needs a new approval',
            'read its resources again, and check whether your change is still needed', advice))))
$$;

-- Allows the current write to commit. One that has failed may commit its fence and its record only after a rollback to a savepoint, which
-- also releases the handler's locks on tables. An enclosing write with a summary keeps the notes, because it commits those rows.
CREATE FUNCTION ringfence.end_summary(is_settled boolean) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    unsettled refcursor := 'ringfence_unsettled_' || of_depth;
BEGIN
    IF NOT is_settled THEN
        IF ringfence.state('changed_rows') <> state #>> '{summary,earlier_rows}'
            OR NOT state #> '{summary,earlier_tables}' @> to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables()))
        THEN
            PERFORM ringfence.forbid_commit();
            RETURN;
        END IF;
    END IF;

    DELETE FROM ringfence.postponed_checks WHERE transaction_id = own_id AND depth = of_depth;
    IF state #>> '{outer,summary}' IS DISTINCT FROM 'on' THEN
        DELETE FROM ringfence.row_notes WHERE transaction_id = own_id;
    END IF;
    IF EXISTS (SELECT FROM pg_cursors WHERE name = unsettled::text) THEN
        CLOSE unsettled;
    END IF;
    PERFORM ringfence.set_state('summary', CASE WHEN is_settled AND state #>> '{attempt,approval,summary}' IS NOT NULL THEN 'closed' ELSE '' END);
END $$;
