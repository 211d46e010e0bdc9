-- A handler's own commits
--
-- A handler that commits relies on that: it goes on to pay, to release a lock or to remove a file. So its guard calls `prepare_commit`,
-- commits, and calls `continue_write` in the next transaction. The write ends with `finish` as usual, or else with `fail_committed`.
--
-- Meanwhile the record is `running` with `without_answer = 'partial'`. That holds back a retry with the same key, but no other write, so
-- a crash does not block the resource. An external effect keeps the record of its claim.
--
-- A rejection after the first commit leaves half a write, and only the route's owner knows whether savepoints would be safe instead. So the
-- attempts of a route that has not declared `atomic` name it in `undecided_route`. Once it has committed twice, `judge` admits no new one.

-- Runs the deferred constraints and all checks of a write, and records its key. Raises a rejection, or returns the argument of
-- `continue_write`. Returns null if there is nothing to commit. `made` is the new version, if the service keeps its own.
CREATE FUNCTION ringfence.prepare_commit(attempt jsonb, made bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    state jsonb;
    result jsonb;
    weight integer := ringfence.earlier_weight();
BEGIN
    IF NOT ringfence.has_written() THEN
        RETURN NULL;
    END IF;
    -- A failure of the commit itself would end the transaction, and with it the admission.
    PERFORM ringfence.run_deferred();

    IF ringfence.is_open(attempt) THEN
        result := ringfence.settle(attempt);
        state := ringfence.current_write();
        weight := weight + (ringfence.has_changed_subject())::integer;
    ELSIF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    RETURN ringfence.store_commit(ringfence.typed_attempt(attempt), (attempt->>'deadline_unix_ms')::bigint, made, result, weight)
        || jsonb_build_object('write', state, 'latest', CASE WHEN attempt->'compare' IS DISTINCT FROM 'true' THEN ringfence.latest_change(attempt) END);
END $$;

-- Stores the `running` record of a write that is about to commit, and allows that commit. `claimed_until` identifies the claim of an effect.
-- Returns the argument of `continue_write`, with the `result` of `settle` and the `weight` of the write's changes to its subject.
CREATE FUNCTION ringfence.store_commit(attempt ringfence.attempt, claimed_until bigint, made bigint, result jsonb, weight integer) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    -- A retry waits until the deadline, and is then told that the outcome is unknown. A slower handler can still finish.
    deadline bigint := ringfence.now_after(attempt.now_unix_ms) + 30000;
    fields jsonb := CASE WHEN made IS NOT NULL THEN '[]' END;
    is_external boolean := attempt.deadline_ms IS NOT NULL;
    is_deferred boolean := ringfence.state('deferred') IS NOT NULL;
    is_stored boolean := false;
    ignored boolean;
BEGIN
    IF is_deferred THEN
        ignored := ringfence.abandon();
    END IF;
    IF is_deferred AND ringfence.state('continued_key') IS DISTINCT FROM attempt.key THEN
        INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, account,
            without_answer, deadline_unix_ms, changed_to, changed_fields)
        VALUES (attempt.cluster, attempt.tenant, attempt.principal, attempt.key, attempt.fingerprint, attempt.resource, attempt.action, attempt.run,
            attempt.lease, attempt.fence, attempt.account, 'partial', deadline, made, fields)
        ON CONFLICT DO NOTHING;
        is_stored := FOUND;
    END IF;

    IF NOT is_stored THEN
        UPDATE ringfence.operations SET without_answer = CASE WHEN is_external THEN without_answer ELSE 'partial' END,
            deadline_unix_ms = CASE WHEN is_external THEN deadline_unix_ms ELSE deadline END, changed_to = made, changed_fields = fields
        WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key
            AND state || '' IN ('running', 'unknown') AND (NOT is_external OR deadline_unix_ms = coalesce(claimed_until, deadline_unix_ms));
        IF NOT FOUND THEN
            PERFORM ringfence.reject_resolved();
        END IF;
    END IF;
    RETURN jsonb_build_object('key', attempt.key, 'result', result, 'weight', weight, 'ids', ringfence.earlier_ids() || txid_current(),
        'is_closed', ringfence.is_sealed(), 'deferred', attempt.cluster || ' ' || attempt.tenant || ' ' || attempt.resource,
        'admitted', ringfence.state('admitted'));
END $$;

CREATE FUNCTION ringfence.reject_resolved() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.reject(ringfence.refusal('invalid_transition',
        '{"detail": "the operation was resolved or claimed again while its handler ran; retry with the same key to get its outcome"}'));
END $$;

-- Continues a write in the transaction after its commit. It takes no lock, because the handler may now wait for a provider.
-- A plain write has established nothing beyond its `handle`, so `earlier` then lacks `write`.
CREATE FUNCTION ringfence.continue_write(earlier jsonb, handle text DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := nullif(earlier->'write', 'null');
    own_timeout text := current_setting('lock_timeout');
    attempt ringfence.attempt;
    ignored boolean;
BEGIN
    PERFORM ringfence.set_state('continued_key', earlier->>'key'), ringfence.set_state('earlier', (earlier - 'write')::text),
        ringfence.set_state('earlier_ids', translate(earlier->>'ids', '[]', '{}')),
        ringfence.set_state('admitted', coalesce(earlier->>'admitted', '')), ringfence.set_state('deferred', earlier->>'deferred');
    -- As after `enter_write`, this fails a commit that has not passed the checks.
    EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
    -- A person's request would have no transaction during that wait, so the server's limits on transactions must not end this one.
    PERFORM set_config(name, '0', true) FROM unnest('{idle_in_transaction_session_timeout, transaction_timeout}'::text[]) AS name
    WHERE current_setting(name, true) <> '0';

    IF NOT earlier ? 'write' THEN
        attempt := ringfence.typed_attempt_of(handle);
        ignored := ringfence.open_write(attempt, coalesce(attempt.claims::jsonb, attempt.document->'grant'), handle, attempt.resource,
            earlier #>> '{result,written,writer}', NULL);
    ELSIF state IS NULL THEN
        RETURN;
    ELSE
        PERFORM ringfence.resume(state->'attempt', state->'verdict');
        PERFORM ringfence.set_state('write', (ringfence.current_write()
            || jsonb_strip_nulls(jsonb_build_object('created', state->'created', 'inserted', state->'inserted',
                'approved', state->'approved', 'passed_stops', state->'passed_stops')))::text);
    END IF;
    -- Yielding to a person would now leave half a write, so this one waits for its locks as a person does.
    PERFORM ringfence.set_state('lock_timeout', own_timeout), set_config('lock_timeout', own_timeout, true);

    IF earlier->'is_closed' = 'true' THEN
        PERFORM ringfence.set_state('summary', 'closed');
    ELSIF state ? 'summary' THEN
        PERFORM ringfence.begin_summary(state #> '{summary,needs_approval}' = 'true');
    END IF;
END $$;

-- Returns the version of a resource that the current write has created, or null if another writer has changed it between two commits.
CREATE FUNCTION ringfence.own_version(of_resource text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.earlier_commit() IS NULL THEN
        RETURN ringfence.version(of_resource);
    END IF;
    -- One statement sees both.
    RETURN (SELECT ringfence.version(of_resource) WHERE NOT EXISTS (
        SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id <> ALL (ringfence.earlier_ids() || txid_current())));
END $$;

-- Identifies the latest of the other writes that have reported a version of the attempt's resource. A deletion sorts first.
CREATE FUNCTION ringfence.latest_change(attempt jsonb) RETURNS text LANGUAGE sql AS $$
    SELECT concat_ws(' ', changed_to, principal, key) FROM ringfence.operations
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND resource = attempt->>'resource'
        AND changed_fields IS NOT NULL AND (principal, key) <> (attempt #>> '{grant,principal}', attempt->>'key')
    ORDER BY changed_to DESC, ended_unix_ms DESC, key LIMIT 1
$$;

-- Takes the locks of the admission again for a later transaction that has changed rows, and raises a rejection if the write may not go on.
CREATE FUNCTION ringfence.recheck(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    earlier jsonb := ringfence.state('earlier');
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    superseded_by jsonb;
BEGIN
    PERFORM ringfence.note_repeated_commits(attempt->>'undecided_route');
    IF earlier->'is_closed' = 'true' THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the handler changes rows after its first commit, which the approved summary could not show; ask the service''s owner to '
            'declare the route `atomic`')));
    END IF;
    -- The claim of an external effect still blocks its resource, and `check_changes` checks the fence for any other.
    IF attempt->>'deadline_ms' IS NOT NULL THEN
        RETURN;
    END IF;

    superseded_by := ringfence.see(claims, coalesce((attempt->>'alone')::boolean, false));
    PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by)))
    WHERE superseded_by IS NOT NULL;

    IF attempt->'compare' = 'true' THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || ringfence.subject(), 0));
        RETURN;
    END IF;

    -- The handler has compared its own version column under a lock that ended with its commit.
    PERFORM pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', claims->>'tenant', attempt->>'resource'), 0));
    IF ringfence.latest_change(attempt) IS DISTINCT FROM earlier->>'latest' THEN
        PERFORM ringfence.reject(ringfence.refusal('stale_version', jsonb_build_object('resource', attempt->'resource', 'detail',
            format('%s changed between two commits of the write', attempt->>'resource'))));
    END IF;
END $$;

-- Records that a route commits twice. A guard also calls this for a person's request, and after a rejection has undone the call in `recheck`.
-- It never waits, and returns false if another transaction has locked the row.
CREATE FUNCTION ringfence.note_repeated_commits(route text) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM FROM ringfence.history WHERE is_only_row AND route <> ALL (repeated_commits) FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        UPDATE ringfence.history SET repeated_commits = repeated_commits || route WHERE is_only_row;
    END IF;
    RETURN (SELECT route = ANY (repeated_commits) FROM ringfence.history WHERE is_only_row);
END $$;

CREATE FUNCTION ringfence.lack_of_atomic(route text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the route %s commits more than once, so a rejection could leave half a write, and nothing was done; the service''s owner must set '
        'its option `atomic`: to true, which undoes all its commits together, or to false, which keeps them real. True is wrong if the '
        'handler has an effect outside the database, such as a payment or a mail', route)))
$$;

-- Ends a write that has failed after its guard sent a commit. A status is the handler's own 4xx, which retries then get. Without one,
-- the outcome is unknown. Returns the state of the record, or null if there is none, because that commit has failed.
CREATE FUNCTION ringfence.fail_committed(attempt jsonb, of_status integer, of_headers jsonb, of_body bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_principal text := attempt #>> '{grant,principal}';
    now_unix_ms bigint := ringfence.now_of(attempt);
BEGIN
    -- The first commit may still be in progress on a connection that the guard has lost.
    PERFORM pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, attempt->>'key'));
    UPDATE ringfence.operations SET state = CASE WHEN of_status IS NULL THEN 'unknown' ELSE 'failed' END,
        status = CASE WHEN of_body IS NOT NULL THEN of_status END, headers = of_headers, body = of_body,
        without_answer = CASE WHEN of_status IS NULL THEN without_answer WHEN of_body IS NULL THEN 'too_large' END,
        deadline_unix_ms = CASE WHEN without_answer = 'partial' THEN now_unix_ms ELSE deadline_unix_ms END,
        ended_unix_ms = CASE WHEN of_status IS NOT NULL THEN now_unix_ms END
    WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = attempt->>'key' AND state || '' IN ('running', 'unknown')
        AND deadline_unix_ms = coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN (SELECT state FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = attempt->>'key');
END $$;
