-- Effect routes
--
-- In Rust, an agent's handler runs as an ordinary protected write, with all of its checks. `claim_effect` then turns the write's record into
-- the claim of an external effect, which commits together with the handler's rows. After the call to the provider, a second transaction
-- saves the outcome between `resume_effect` and `settle_effect`, and ends with `resolve_operation`.
--
-- A retry must not run the handler again, so `operations.continuation` has what the second transaction needs: the guard's own members,
-- the `subject`, the `writer`, and the `result` of the first `settle`. The guard reads it with `find_operations`.
--
-- In every guard, a person's effect runs between `claim_personal_effect` and `end_personal_effect`. If it has an idempotency key or a
-- business key, it gets a record in `operations`, which blocks agents and is resolved as theirs are.

-- Checks the current write, and stores its claim. Raises a rejection.
CREATE FUNCTION ringfence.claim_effect(of_continuation jsonb, of_deadline_unix_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := state->'attempt';
    subject text := ringfence.subject();
    writer text := ringfence.writer();
    families jsonb := state #> '{verdict,families}';
    is_untouched boolean := NOT ringfence.has_changed_subject();
    result jsonb;
BEGIN
    -- A person who is changing the resource commits first, or else waits for the claim.
    PERFORM ringfence.wait_for_rows(attempt);

    -- An effect acts on its resource even if the handler has changed no row of it. That counts as an edit, so positions and rules apply.
    IF is_untouched AND state #>> '{verdict,version}' IS NOT NULL THEN
        PERFORM ringfence.record_change(number, 'UPDATE', subject, 0)
        FROM (SELECT number FROM ringfence.protected_tables WHERE number > 0 AND families ? family ORDER BY is_parent DESC, number LIMIT 1) AS parent;
    ELSIF is_untouched AND families IS NOT NULL AND ringfence.checks_positions(attempt) THEN
        -- The resource may have been deleted since the read.
        PERFORM ringfence.reject(ringfence.check_written(state,
            ARRAY(SELECT (subject, family, true, false)::ringfence.written_resource FROM jsonb_array_elements_text(families) AS family)));
    END IF;
    result := ringfence.settle(attempt);

    IF attempt ? 'record_deferred' THEN
        PERFORM ringfence.abandon(), ringfence.claim(attempt, 1, '{}', ringfence.now_of(attempt));
    END IF;
    UPDATE ringfence.operations SET deadline_unix_ms = of_deadline_unix_ms, continuation = of_continuation
        || jsonb_build_object('subject', coalesce(result->>'created', subject), 'writer', writer, 'result', result)
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key';

    -- As in `claim`, the record must survive a crash.
    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Begins the transaction that saves an effect's outcome. `attempt` has the record's key, `begun` and `deadline_unix_ms`. Raises a rejection
-- if the claim is no longer that attempt's.
--
-- The effect has happened, so a lost lease or a person's edit must not keep it from being recorded. Instead of the agent's grant, the
-- transaction gets one for the resources that have passed the handler's checks.
CREATE FUNCTION ringfence.resume_effect(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    claimed ringfence.operations;
    written jsonb;
    scopes jsonb;
BEGIN
    SELECT * INTO claimed FROM ringfence.operations
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = (attempt->>'begun')::integer
        AND deadline_unix_ms = (attempt->>'deadline_unix_ms')::bigint FOR UPDATE;
    IF NOT FOUND THEN
        PERFORM ringfence.reject_resolved();
    END IF;

    written := claimed.continuation #> '{result,written}';
    SELECT coalesce(jsonb_agg(jsonb_build_object('s', scope, 'm', 'x')), '[]') INTO scopes FROM (
        SELECT jsonb_array_elements(written->'changes')->>'resource'
        UNION SELECT jsonb_array_elements_text(written->'change_scopes')) AS changed (scope);

    PERFORM ringfence.continue_write(jsonb_build_object('key', claimed.key, 'result', claimed.continuation->'result', 'write', jsonb_build_object(
        'verdict', jsonb_build_object('subject', claimed.continuation->'subject', 'writer', claimed.continuation->'writer'),
        'attempt', jsonb_build_object('key', claimed.key, 'resource', claimed.resource, 'action', claimed.action, 'check_tables', true,
            'grant', (attempt->'grant') || jsonb_build_object('sub', claimed.run, 'scopes', scopes)))));
END $$;

-- Checks the changes since `resume_effect`. Returns the result of `settle` for both transactions together. Its version counts only the
-- effect's own changes, so it never covers one that the agent has not seen.
CREATE FUNCTION ringfence.settle_effect(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    first_result jsonb := ringfence.state('earlier')::jsonb->'result';
    -- With `deadline_ms`, `recheck` leaves the lease alone.
    result jsonb := ringfence.settle(attempt || '{"deadline_ms": 1, "check_tables": true}');
    version bigint := (first_result->>'version')::bigint + (ringfence.has_changed_subject())::integer;
BEGIN
    IF ringfence.has_resized_subject() THEN
        version := CASE WHEN (ringfence.find_rows(ringfence.subject(), needs_count => false)).row_count > 0 THEN version END;
    END IF;
    RETURN first_result || jsonb_build_object('version', version, 'written', result->'written', 'changed', result->'changed')
        || jsonb_strip_nulls(jsonb_build_object('created_resources', result->'created_resources'));
END $$;

-- Admits a person's effect, and returns a verdict. A `permitted` one is the argument of `end_personal_effect`, and has an `attempt` if the
-- effect has a record. Raises the rejection of `admit_personal_effect`.
--
-- `effect` has `tenant`, `resource`, `action`, `deadline_ms`, `retention_ms`, and if known `cluster`, `key` and `business_key`. Its `request`
-- is a digest that includes the caller's credentials. Only an equal request gets the stored response, so that no other person can read it.
CREATE FUNCTION ringfence.claim_personal_effect(effect jsonb) RETURNS jsonb LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
DECLARE
    of_tenant text := effect->>'tenant';
    of_resource text := coalesce((ringfence.find_rows(effect->>'resource', needs_count => false)).stored_name, effect->>'resource');
    -- A guard serves people before it has reached its cluster.
    of_cluster text := coalesce(effect->>'cluster', (SELECT min(cluster) FROM ringfence.lives HAVING count(*) = 1), '');
    clusters text[] := ARRAY[of_cluster, ''] || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant));
    verdict jsonb := jsonb_build_object('verdict', 'permitted', 'resource', of_resource);
    now_unix_ms bigint := ringfence.now_of(effect);
    attempt jsonb;
    known ringfence.operations;
BEGIN
    IF coalesce(nullif(effect->>'key', ''), effect->>'business_key') IS NULL THEN
        PERFORM ringfence.admit_personal_effect(of_resource);
        RETURN verdict;
    END IF;

    -- All people share one principal, so a key counts only for one resource and action. The run, lease and fence are placeholders.
    attempt := jsonb_build_object('resource', of_resource, 'action', effect->'action', 'business_key', effect->'business_key',
        'key', encode(sha256(convert_to(concat_ws(' ', of_resource, effect->>'action',
            coalesce(nullif(effect->>'key', ''), gen_random_uuid()::text)), 'UTF8')), 'hex'),
        'fingerprint', 'sha256:' || encode(sha256(convert_to(ringfence.command_key() || (effect->>'request'), 'UTF8')), 'hex'),
        'deadline_ms', effect->'deadline_ms', 'deadline_unix_ms', now_unix_ms + (effect->>'deadline_ms')::bigint,
        'now_unix_ms', effect->'now_unix_ms', 'grant', jsonb_build_object('iss', of_cluster, 'tenant', of_tenant,
            'principal', ringfence.personal_principal(), 'sub', 'run_' || repeat('0', 26), 'lease', 'lse_' || repeat('0', 26), 'fence', 1));
    LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = ANY (clusters) AND tenant = of_tenant AND principal = ringfence.personal_principal() AND key = attempt->>'key';
        IF NOT FOUND THEN
            SELECT * INTO known FROM ringfence.operations
            WHERE cluster = ANY (clusters) AND tenant = of_tenant AND resource = of_resource AND action = effect->>'action'
                AND business_key = effect->>'business_key' AND outcome = 'created' AND state <> 'failed';
        END IF;
        EXIT WHEN FOUND;

        PERFORM ringfence.admit_personal_effect(of_resource);
        IF ringfence.claim(attempt, 1, attempt, now_unix_ms) THEN
            RETURN verdict || jsonb_build_object('attempt', attempt);
        END IF;
        -- A concurrent request has just committed the same key. Check again, to report its outcome.
    END LOOP;

    verdict := CASE WHEN known.fingerprint = attempt->>'fingerprint' THEN ringfence.told(known,
        CASE WHEN known.key = attempt->>'key' THEN 'replayed' ELSE 'reused' END, (effect->>'retention_ms')::bigint, now_unix_ms) END;
    RETURN CASE WHEN verdict->>'verdict' = 'done' THEN verdict ELSE ringfence.repeated_effect(known, now_unix_ms) END;
END $$;

-- Ends a person's effect. A 4xx means that nothing has happened, and frees its keys. After a 5xx, or without a status, the outcome is unknown.
-- A null body means that the response is not stored.
CREATE FUNCTION ringfence.end_personal_effect(verdict jsonb, of_status integer, of_headers jsonb, of_body bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := verdict->'attempt';
    subject text := (ringfence.find_rows(verdict->>'resource', needs_count => false)).stored_name;
BEGIN
    IF of_status BETWEEN 400 AND 499 THEN
        PERFORM ringfence.free(attempt) WHERE attempt IS NOT NULL;
        RETURN;
    END IF;

    PERFORM ringfence.finish(attempt, CASE WHEN of_status < 400 AND of_body IS NOT NULL THEN of_status END, of_headers, of_body,
        CASE WHEN of_status < 400 THEN 'succeeded' ELSE 'unknown' END) WHERE attempt IS NOT NULL;
    -- An agent that has read the resource during the call has not seen the effect either.
    PERFORM ringfence.append_change(subject) WHERE subject IS NOT NULL;
END $$;
