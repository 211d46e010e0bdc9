-- The end of a write to protected tables

-- Ends a successful write: checks its changes and compares the version again. Raises a rejection, or returns `protected` and the `version`
-- for the ETag. `created` names the new resource if the version is not the subject's, and `unchanged` means that it has not advanced.
-- `receipts.sql` describes `written`, `changed` and `created_resources`.
CREATE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(ringfence.settle_plain(attempt->>'key'), ringfence.settle_committed(attempt->>'key'), ringfence.settle_changes(attempt));
END $$;

-- Ends a write that has changed nothing since its handler's last commit, and returns the result of that. Nothing that has happened since can
-- reject it, or advance its ETag. Returns null for any other write.
CREATE FUNCTION ringfence.settle_committed(of_key text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF ringfence.state('continued_key') IS DISTINCT FROM of_key OR ringfence.has_written() THEN
        RETURN NULL;
    END IF;
    -- A dropped table does not count as written.
    IF ringfence.is_guarded() AND ringfence.may_have_altered_tables() THEN
        PERFORM ringfence.check_shapes(ringfence.current_write());
    END IF;
    ignored := ringfence.end_write() IS NULL;
    RETURN ringfence.state('earlier')::jsonb->'result';
END $$;

-- Does the work of `settle` if there is something to judge.
CREATE FUNCTION ringfence.settle_changes(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    has_summary boolean := ringfence.has_summary();
    ignored boolean;
BEGIN
    IF ringfence.state('plain_subject') IS NOT NULL THEN
        PERFORM ringfence.note_plain_updates();
    END IF;
    IF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    IF has_summary THEN
        PERFORM ringfence.run_deferred();
    ELSIF attempt->'check_tables' = 'true' AND ringfence.write_depth() = 0 THEN
        -- At the commit, it would be too late for `check_tables` to see what they change.
        ignored := ringfence.run_deferred(only_triggers => true) IS NULL;
    END IF;
    ignored := ringfence.reject(ringfence.check_shared(ringfence.current_write()->'attempt', is_admitted => true, is_final => true)) IS NULL;
    IF ringfence.has_notes() THEN
        ignored := ringfence.check_changes() IS NULL;
    END IF;
    state := ringfence.current_write();
    IF state #>> '{attempt,key}' IS DISTINCT FROM attempt->>'key' THEN
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt->>'key' USING ERRCODE = 'RF500';
    END IF;
    ignored := ringfence.check_tables(state) IS NULL;

    IF state #> '{attempt,compare}' = 'true' THEN
        IF state #> '{attempt,expected_versions}' = '[]' THEN
            PERFORM ringfence.check_absence(state->'attempt');
        END IF;
        IF state #> '{verdict,protected}' = 'true' THEN
            result := ringfence.final_version(state->'attempt', state->'verdict');
        ELSIF ringfence.has_changed_subject() OR ringfence.earlier_weight() > 0 THEN
            -- A key with a slash counts as protected only once it has a row.
            result := jsonb_build_object('protected', true, 'version', ringfence.own_version(ringfence.subject()));
        END IF;

        -- The server chose the ID. The response describes the new resource, if all others are below it.
        IF state ? 'created' AND result->>'version' IS NULL THEN
            SELECT min(name COLLATE "C") INTO created FROM jsonb_object_keys(state->'created') AS name;
            IF NOT EXISTS (SELECT FROM jsonb_object_keys(state->'created') AS name WHERE NOT starts_with(name || '/', created || '/')) THEN
                result := jsonb_build_object('protected', true, 'version', ringfence.own_version(created), 'created', created);
            END IF;
        END IF;
    END IF;

    IF has_summary THEN
        PERFORM ringfence.reject(ringfence.check_summary(state));
        PERFORM ringfence.end_summary(is_settled => true);
    END IF;
    result := result || jsonb_build_object('written', ringfence.written(state));
    IF ringfence.writer() IS NOT NULL THEN
        result := result || jsonb_build_object('changed', ringfence.changed_header(state, nullif(result->'written', 'null')));
    END IF;
    result := result || jsonb_strip_nulls(jsonb_build_object('created_resources', ringfence.created_header(state, nullif(result->'written', 'null'))));
    ignored := ringfence.end_write() IS NULL;

    -- The caller gets only the response of the enclosing write.
    IF state ? 'outer' THEN
        state := ringfence.current_write();
        PERFORM ringfence.set_state('write', (state || jsonb_build_object(
            'nested_changes', coalesce(state->'nested_changes', '[]') || coalesce(result->>'changed', '[]')::jsonb,
            'nested_creations', coalesce(state->'nested_creations', '[]') || coalesce(result->>'created_resources', '[]')::jsonb))::text);
    END IF;
    RETURN result;
END $$;

-- Rejects a write that expected no resource, if its changes show that there was one. Admission cannot tell if its lookup misses the row.
CREATE FUNCTION ringfence.check_absence(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject text := ringfence.subject();
    is_changed boolean := ringfence.has_changed_subject();
    present record := ringfence.find_rows(subject);
    added bigint := ringfence.rows_added_to_subject(present.numbers);
    has_existed boolean;
BEGIN
    has_existed := CASE
        -- An earlier commit of this write has created the resource, or has checked all that concerns it.
        WHEN ringfence.earlier_weight() > 0 OR (NOT is_changed AND ringfence.is_continued(attempt)) THEN false
        -- An external effect has happened by now, and has overwritten nothing.
        WHEN NOT is_changed AND attempt->>'deadline_ms' IS NOT NULL THEN false
        -- The triggers spell the resource differently, so `check_changes` has checked it as another one.
        WHEN present.stored_name <> subject THEN false
        -- The handler may have made the row visible, by setting its tenant.
        WHEN present.row_count > coalesce(added, 0) THEN true
        WHEN added IS NOT NULL THEN added <= 0
        -- The write has changed only children, whose parent may be hidden.
        ELSE is_changed AND present.stored_name IS NOT NULL END;
    IF has_existed THEN
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            (ringfence.sum_changes(subject, (ringfence.tables_of(subject)).families)).version - is_changed::integer, attempt));
    END IF;
END $$;

-- Compares the subject's version with the admitted one, and returns the result of `settle`. The version counts only the write's own
-- change, so it never covers one that the agent has not seen.
CREATE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := ringfence.subject();
    own_weight integer := (ringfence.has_changed_subject())::integer + ringfence.earlier_weight();
    -- A template has no character that JSON or an array literal escapes.
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
    present record;
    added bigint;
    -- `check_positions` has already judged the changes since the admission, and may have disregarded them.
    is_checked boolean := own_weight > 0 AND attempt->>'expected_versions' IS NULL AND ringfence.checks_positions(attempt);
BEGIN
    IF ringfence.is_continued(attempt) THEN
        is_present := ringfence.earlier_commit() #>> '{result,version}' IS NOT NULL AND ringfence.earlier_commit() #> '{result,created}' IS NULL;
        -- A later transaction that leaves the subject alone overwrites nothing in it.
        IF NOT ringfence.has_changed_subject() THEN
            committed := admitted;
        END IF;
    END IF;

    -- An external effect has happened by now, so it is rejected only if it may have overwritten something.
    IF committed <> admitted AND NOT is_checked AND (own_weight > 0 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject_changed_subject(attempt, ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            CASE WHEN own_weight > 0 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END, attempt));
    END IF;

    IF ringfence.has_resized_subject() THEN
        -- The write's own changes decide if the lookup misses the row.
        present := ringfence.find_rows(subject, needs_count => false);
        added := coalesce(ringfence.rows_added_to_subject(present.numbers), 0);
        is_present := present.row_count > 0 OR added > 0 OR (is_present AND added = 0);
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

-- Raises the rejection of a write whose subject has changed since its admission. If its transaction has written to no protected table, the
-- handler may have made that change through a driver that the guard cannot tag. With `wrote_nothing`, the guard then calls `record_unknown`.
CREATE FUNCTION ringfence.reject_changed_subject(attempt jsonb, verdict jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- An effect and a write that has committed have a record already.
    IF attempt->>'deadline_ms' IS NULL AND NOT ringfence.is_continued(attempt) AND attempt->'preview' IS DISTINCT FROM 'true'
        AND NOT EXISTS (SELECT FROM ringfence.written_tables() AS written JOIN pg_trigger ON tgrelid = written.oid
            WHERE ringfence.is_row_trigger(tgname, tgtype))
    THEN
        verdict := verdict || '{"wrote_nothing": true}';
    END IF;
    PERFORM ringfence.reject(verdict);
END $$;

-- Ends the current write, and returns to the enclosing one if there is one.
CREATE FUNCTION ringfence.end_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF ringfence.state('plain_subject') IS NOT NULL THEN
        PERFORM ringfence.note_plain_updates();
    END IF;
    IF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF ringfence.has_summary() THEN
        PERFORM ringfence.end_summary(is_settled => false);
    END IF;
    ignored := ringfence.set_state('open_key', '') IS NULL;
    IF ringfence.write_depth() > 0 THEN
        PERFORM ringfence.set_state(key, value) FROM jsonb_each_text(ringfence.current_write()->'outer');
    END IF;
END $$;

-- Calls `settle`, puts the version into the headers and stores the record, in one round trip. Returns the result of `settle` and `finished`.
-- `is_deferred` is the verdict's `record_deferred`. The other parameters are those of `finish`.
CREATE FUNCTION ringfence.conclude(
    attempt jsonb, status integer, headers jsonb, body bytea, made bigint, fields jsonb, is_deferred boolean,
    reference text DEFAULT NULL, times integer DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    response record := ringfence.with_version(ringfence.settle(attempt), headers, made);
BEGIN
    RETURN response.result || jsonb_build_object('finished', CASE
        WHEN is_deferred THEN ringfence.complete(attempt, status, response.headers, body, 'succeeded', response.made, fields, reference)
        ELSE ringfence.finish(attempt, status, response.headers, body, 'succeeded', reference, times, response.made, fields) END);
END $$;

-- Applies the result of `settle` to the headers of a response, and to the version that its record gets.
CREATE FUNCTION ringfence.with_version(INOUT result jsonb, INOUT headers jsonb, INOUT made bigint) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    added text[] := CASE WHEN result ? 'changed' THEN ARRAY[['ringfence-changed', result->>'changed']] END;
    version text := result->>'version';
    is_created boolean := result ? 'created';
BEGIN
    IF result ? 'created_resources' THEN
        added := added || ARRAY[['ringfence-created', result->>'created_resources']];
    END IF;
    IF is_created THEN
        IF made IS NOT NULL THEN
            -- A route with its own version column keeps its ETag, whatever else it creates.
            result := '{"protected": false, "version": null}' || jsonb_strip_nulls(jsonb_build_object('created_resources', result->'created_resources'));
        ELSIF headers @? 'strict $[*] ? (@[0] like_regex "^ringfence-resource$" flag "i")' THEN
            -- The guard has named the route's resource, but the version is that of the new one.
            headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^ringfence-resource$" flag "i"))');
            added := added || ARRAY[['ringfence-resource', result->>'created']];
        END IF;
    END IF;

    IF result @> '{"protected": true}' THEN
        made := CASE WHEN NOT is_created THEN version END;
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^(etag|ringfence-version)$" flag "i"))');
        IF version IS NOT NULL THEN
            added := added || ARRAY[['etag', '"' || version || '"'], ['ringfence-version', version]];
        END IF;
    END IF;
    headers := headers || to_jsonb(coalesce(added, '{}'));
END $$;

-- Makes the rest of the transaction a person's. It is for tests that run several requests in one transaction.
CREATE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.note_plain_updates() WHERE ringfence.state('plain_subject') IS NOT NULL;
    IF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM ringfence.set_state(name, '') FROM jsonb_object_keys(ringfence.saved_write()) AS name;
END $$;

-- Ends the write of a handle, and returns the result of `settle`. That is empty if the database has no protected tables, if the write has
-- not succeeded, and for an effect whose handler had no transaction.
CREATE FUNCTION ringfence.settle_if_open(attempt ringfence.attempt, handle text, has_succeeded boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.open_key() = attempt.key THEN
        IF has_succeeded THEN
            RETURN coalesce(ringfence.settle_committed(attempt.key), ringfence.settle_changes(ringfence.attempt_of(handle, attempt.now_unix_ms)));
        END IF;
        PERFORM ringfence.end_write();
    ELSIF has_succeeded AND attempt.deadline_ms IS NULL AND ringfence.verdict_of(handle) ? 'tracked' THEN
        PERFORM ringfence.current_write();
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt.key USING ERRCODE = 'RF500';
    END IF;
    RETURN '{"protected": false, "version": null}';
END $$;
