-- Checks at a commit that is only a savepoint
--
-- A commit is only a savepoint on an `atomic` route, and in autocommit mode; `handler_commits.sql` has the others.
-- The handler takes its changes for durable, and may go on to remove a file, which
-- no rollback restores. So the guard calls `check_so_far` at that commit, and the handler stops there if `settle` would reject the write.
--
-- The check leaves the notes in `unchecked_changes`, and `settle` checks all of them again. It can therefore pass whatever a later
-- statement may still put right, such as a row whose parent has yet to be inserted.

-- The notes of one resource since the last check.
CREATE TYPE ringfence.noted_resource AS (
    resource text COLLATE "C", family text COLLATE "C", needs_grant boolean, is_new boolean, sets_independent boolean
);

-- Raises the rejection that `settle` would raise for the changes since the last call. Outside a guarded write, it does nothing.
CREATE FUNCTION ringfence.check_so_far() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    admitted ringfence.plain_subject := ringfence.state('plain_subject')::ringfence.plain_subject;
BEGIN
    IF ringfence.open_key() IS NULL THEN
        RETURN;
    END IF;
    IF ringfence.may_have_altered_tables() OR ringfence.have_counts_risen(ringfence.state('counts')::bigint[]) THEN
        PERFORM ringfence.check_tables(ringfence.current_write()) WHERE ringfence.may_have_changed_others(coalesce(admitted.relations, '{}'));
    END IF;

    -- If the transaction has changed nothing, a conflict may be the handler's own write on a second connection. A guard that cannot
    -- tag that connection leaves the outcome of such a write unknown, which it decides at the end.
    IF NOT (ringfence.has_changed_subject() OR ringfence.has_notes()) THEN
        RETURN;
    END IF;
    IF admitted.version IS NOT NULL THEN
        IF ringfence.undisturbed_items(admitted, is_final => false) IS NOT NULL THEN
            RETURN;
        END IF;
        PERFORM ringfence.note_plain_updates();
    END IF;
    PERFORM ringfence.check_notes_so_far();
END $$;

-- Does the work of `check_so_far` if there is something to judge.
CREATE FUNCTION ringfence.check_notes_so_far() RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb;
    noted ringfence.noted_resource[];
    item ringfence.noted_resource;
    written ringfence.written_resource[] := '{}';
    existing text[] := '{}';
    needs_grant boolean := false;
    conflict jsonb;
    checks integer := ringfence.early_checks() + 1;
    ignored boolean;
BEGIN
    state := ringfence.current_write();
    noted := ringfence.noted_since(coalesce((state->>'early_checks')::integer, 0));
    FOREACH item IN ARRAY noted LOOP
        needs_grant := needs_grant OR item.needs_grant;
        written := written || (item.resource, item.family, item.is_new, item.sets_independent)::ringfence.written_resource;
        IF NOT item.is_new THEN
            existing := existing || item.resource;
        END IF;
    END LOOP;

    -- The order is that of `settle`, so that a write with several faults gets the same rejection.
    ignored := ringfence.reject(ringfence.check_shared(state->'attempt', is_admitted => true)) IS NULL;
    IF needs_grant THEN
        PERFORM ringfence.check_grant_so_far(state, noted);
    END IF;
    IF ringfence.checks_positions(state->'attempt') THEN
        ignored := ringfence.lock_early(existing) IS NULL;
        conflict := coalesce(ringfence.check_written(state, written), ringfence.check_same_body(state->'attempt', written));
    END IF;
    ignored := ringfence.reject_in_order(state, conflict,
        CASE WHEN ringfence.has_rules() THEN ringfence.check_rules(is_stopped => true) END) IS NULL;
    ignored := ringfence.check_version_so_far(state) IS NULL;

    ignored := concat(ringfence.set_state('early_checks', checks::text),
        ringfence.set_state('write', jsonb_set(ringfence.current_write(), '{early_checks}', to_jsonb(checks))::text)) IS NULL;
END $$;

-- Returns the resources that the current write has changed after so many checks. One counts as new unless it certainly is not.
CREATE FUNCTION ringfence.noted_since(checks integer) RETURNS ringfence.noted_resource[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    state jsonb := ringfence.current_write();
    known_new jsonb := coalesce(state->'created', '{}') || coalesce(state->'inserted', '{}');
BEGIN
    RETURN ARRAY(
        SELECT (resource, family, bool_or(needs_grant), CASE
                WHEN known_new ? resource THEN true
                WHEN ringfence.is_parentless(resource) THEN bool_or(added_rows > 0) AND NOT bool_or(removes_old_row)
                -- These two spare most resources the lookup, and also hold for a row that the lookup misses.
                WHEN bool_or(is_parent AND removes_old_row) THEN false
                WHEN bool_or(is_parent AND added_rows = 0) AND NOT ringfence.has_added_row(resource, array_agg(table_number)) THEN false
                ELSE NOT ringfence.has_old_rows(resource, array_agg(table_number) FILTER (WHERE removes_old_row)) END,
            bool_or(sets_independent))::ringfence.noted_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
            AND operation NOT IN ('RULES', 'HIDDEN', 'UNHIDDEN')
        GROUP BY resource, family ORDER BY resource);
END $$;

-- Raises a rejection unless the grant allows the changes of these resources.
CREATE FUNCTION ringfence.check_grant_so_far(state jsonb, noted ringfence.noted_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    is_create_route boolean := ringfence.is_create_route(state);
    created_earlier jsonb := coalesce(state->'created', '{}');
BEGIN
    PERFORM ringfence.check_cover(attempt, array_agg(resource) FILTER (WHERE (is_new AND is_create_route) IS NOT TRUE),
        array_agg(resource) FILTER (WHERE is_new AND is_create_route))
    FROM unnest(noted) WHERE needs_grant AND NOT created_earlier ? resource;
END $$;

-- Takes the locks of `lock_resources` for the first 64 resources of the transaction, and leaves any others to `settle`.
--
-- The handler may run for long after this, so it does not take the lock that all checked writes share. Holding that would make a large
-- write fail beside any slow handler, and two handlers that grow beyond 64 resources would deadlock. Two handlers can still lock the
-- same resources in different orders. The short `lock_timeout` ends that, and one of them would have conflicted with the other anyway.
CREATE FUNCTION ringfence.lock_early(resources text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    locked text[] := coalesce(ringfence.state('early_locks'), '{}');
    resource text;
    ignored boolean;
BEGIN
    FOREACH resource IN ARRAY resources LOOP
        EXIT WHEN cardinality(locked) >= 64;
        CONTINUE WHEN resource = ANY (locked);
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
        locked := locked || resource;
    END LOOP;
    ignored := ringfence.set_state('early_locks', locked::text) IS NULL;
END $$;

-- Raises a rejection if the subject has changed since the admission, and no later statement can make that acceptable.
CREATE FUNCTION ringfence.check_version_so_far(state jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- Without an expected version, the positions decide if the write goes on to change its subject.
    IF ringfence.checks_positions(state->'attempt') AND state #>> '{attempt,expected_versions}' IS NULL THEN
        RETURN;
    END IF;
    IF state #> '{attempt,compare}' = 'true' AND state #> '{verdict,protected}' = 'true' THEN
        PERFORM ringfence.final_version(state->'attempt', state->'verdict');
    END IF;
END $$;
