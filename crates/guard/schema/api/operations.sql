-- Idempotency records, and questions about a write in progress

-- Answers the lookup with which a job's worker learns which of its writes the database has. The guard must commit before it responds.
-- Returns a `refused` verdict for an expired grant. Otherwise, `fenced` says whether no earlier holder can write any more, and `records`
-- has the `state`, `status`, `headers` and `body` (in base64) for each known key.
--
-- The last two need `responses`, a grant that covers the resource, and the record's own account. Another account still gets the rest: a
-- worker that takes over a job may have no credentials yet, and would repeat a write whose record is hidden.
--
-- A record without `headers` has `kept_headers`. Unless those three conditions hold, that is only the position, without which the job's
-- later writes would conflict with this one.
CREATE FUNCTION ringfence.look_up(
    claims jsonb, keys text[], responses boolean DEFAULT false, account text DEFAULT NULL,
    leeway_ms bigint DEFAULT 5000, retention_ms bigint DEFAULT 86400000, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    clock jsonb := jsonb_build_object('now_unix_ms', now_unix_ms);
BEGIN
    IF ringfence.now_of(clock) >= (claims->>'exp')::numeric * 1000 + leeway_ms THEN
        RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
    END IF;

    -- This waits for an earlier holder's open write, whose record only a later query can see.
    claims := ringfence.expand_grant(claims);
    PERFORM ringfence.observe(claims);
    -- A crash must not undo the fence. The row lock forces a flush even if an earlier commit has raised the high-water marks.
    PERFORM set_config('synchronous_commit', 'on', true) FROM ringfence.installation WHERE current_setting('synchronous_commit') = 'off' FOR KEY SHARE;

    now_unix_ms := ringfence.now_of(clock);
    RETURN jsonb_build_object('fenced', claims @> '{"scopes": [{"m": "x"}]}', 'records', (
        SELECT coalesce(jsonb_object_agg(key, jsonb_build_object('state', ringfence.state_at(operation, now_unix_ms), 'status', status,
            'headers', CASE WHEN is_shown THEN headers END, 'body', CASE WHEN is_shown THEN replace(encode(body, 'base64'), E'\n', '') END)
            || jsonb_strip_nulls(jsonb_build_object('kept_headers', CASE WHEN is_shown THEN NULL WHEN may_see THEN ringfence.kept_headers(headers)
                ELSE nullif(jsonb_path_query_array(ringfence.kept_headers(headers), 'strict $[*] ? (@[0] like_regex "position$" flag "i")'), '[]') END))), '{}')
        FROM ringfence.operations AS operation,
            LATERAL (SELECT responses AND (operation.account <> look_up.account) IS NOT TRUE
                AND jsonb_path_query_array(claims, '$.scopes[*].s') ?| (ringfence.covering(resource) || resource) AS may_see) AS allowed,
            LATERAL (SELECT may_see AND status IS NOT NULL AND now_unix_ms < ended_unix_ms + retention_ms AS is_shown) AS checked
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = ANY (keys)));
END $$;

-- Returns a JSON array of records. With a key, it has that key's record, if there is one. Without a key, it has those whose outcome is
-- unknown, earliest deadline first. `with_adopted` includes the clusters that this one has adopted, and prefers its own record of a key.
--
-- A record has the columns of `operations`, with `body` in base64. `current_state` is `unknown` also for a running one whose deadline has
-- passed, and `left_ms` is the time until that deadline.
CREATE FUNCTION ringfence.find_operations(
    cluster text, tenant text, principal text DEFAULT NULL, key text DEFAULT NULL, with_adopted boolean DEFAULT true,
    for_update boolean DEFAULT false, max_count integer DEFAULT 100, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    clusters text[] := cluster || ARRAY(SELECT known.other FROM ringfence.other_clusters(cluster, tenant) AS known WHERE with_adopted AND known.is_adopted);
    records ringfence.operations[];
BEGIN
    now_unix_ms := ringfence.now_of(jsonb_build_object('now_unix_ms', now_unix_ms));
    IF key IS NULL THEN
        records := ARRAY(SELECT stored FROM ringfence.operations AS stored
            WHERE stored.cluster = ANY (clusters) AND stored.tenant = tenant AND stored.state IN ('running', 'unknown')
                AND ringfence.state_at(stored, now_unix_ms) = 'unknown' ORDER BY stored.deadline_unix_ms LIMIT max_count);
    ELSE
        PERFORM FROM ringfence.operations AS stored
        WHERE for_update AND stored.cluster = ANY (clusters) AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key FOR UPDATE;
        records := ARRAY(SELECT stored FROM ringfence.operations AS stored
            WHERE stored.cluster = ANY (clusters) AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key
            ORDER BY stored.cluster <> cluster, stored.cluster LIMIT 1);
    END IF;

    RETURN to_jsonb(ARRAY(SELECT to_jsonb(stored) || jsonb_build_object('body', encode(stored.body, 'base64'),
        'current_state', ringfence.state_at(stored, now_unix_ms), 'left_ms', stored.deadline_unix_ms - now_unix_ms) FROM unnest(records) AS stored));
END $$;

-- Stores the outcome of an operation for which the guard has no handle, with its receipt. Returns null, or a `refused` verdict:
-- `not_found`, `invalid_transition` with the record's `state`, or `operation_in_progress` with `left_ms`.
--
--   state                     `succeeded`, `failed`, `canceled` or `unknown`. `freed` deletes the record, and `running` stores only `reference`.
--                             So does `referred`, in any state, for the ID that a receiver has given to the operation's outbox message.
--   begun, deadline_unix_ms   Identify a claim, because evidence about an earlier one says nothing about a later one. Null matches any, and 0 no deadline.
--   is_own_claim              Whether the caller has made that claim. An operator can resolve only an unknown outcome, and cannot free it
--                             before its deadline, because the call may still be on its way to the provider.
--   journal                   The cluster that gets the receipt, if the record is that of an adopted one.
CREATE FUNCTION ringfence.resolve_operation(
    cluster text, tenant text, principal text, key text, state text, status integer DEFAULT NULL, headers jsonb DEFAULT NULL,
    body bytea DEFAULT NULL, reference text DEFAULT NULL, receipt jsonb DEFAULT NULL, begun integer DEFAULT NULL,
    deadline_unix_ms bigint DEFAULT NULL, is_own_claim boolean DEFAULT false, journal text DEFAULT NULL, version bigint DEFAULT NULL,
    fields jsonb DEFAULT NULL, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    attempt jsonb := jsonb_build_object('key', key, 'now_unix_ms', now_unix_ms,
        'grant', jsonb_build_object('iss', cluster, 'tenant', tenant, 'principal', principal));
    known ringfence.operations;
BEGIN
    SELECT * INTO known FROM ringfence.operations AS stored
    WHERE stored.cluster = cluster AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key FOR UPDATE;
    IF NOT FOUND THEN
        RETURN ringfence.refusal('not_found');
    END IF;

    now_unix_ms := ringfence.now_of(attempt);
    IF NOT (ringfence.state_at(known, now_unix_ms) = 'unknown' OR (is_own_claim AND known.state = 'running') OR state = 'referred')
        OR known.begun <> begun OR coalesce(known.deadline_unix_ms, 0) <> deadline_unix_ms
    THEN
        RETURN ringfence.refusal('invalid_transition', jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)));
    END IF;
    IF state = 'freed' AND NOT is_own_claim AND known.deadline_unix_ms > now_unix_ms THEN
        RETURN ringfence.refusal('operation_in_progress', jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms));
    END IF;

    IF state = 'freed' THEN
        PERFORM ringfence.free(attempt);
    ELSIF state IN ('running', 'referred') THEN
        UPDATE ringfence.operations AS stored SET reference = reference
        WHERE stored.cluster = cluster AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key;
    ELSE
        PERFORM ringfence.finish(attempt, status, headers, body, state, reference, made => version, fields => fields);
    END IF;
    PERFORM ringfence.queue_receipt(coalesce(journal, cluster), tenant, receipt);
    RETURN NULL;
END $$;

-- Returns a JSON array of the writes of the last `window_ms` that a handler may have missed, because it has read its own version column
-- before the resource's lock. Each has a `resource`, a `principal`, a `key` and the version that it has `made`, as text. `search` is:
--   replacement   The write that has replaced `version` of the resource, if any. A deletion has made none, and 0 stands for an absent resource.
--   spellings     Those that have made a version above `version` under a similar ID.
--   latest        The last one to the resource, if it has made at least `version`, and each that has only partly committed such a version.
--   any_latest    Those, and the last one to each similar ID, also if it has made no version.
-- No index has the spellings, so a search for similar IDs scans the recent records. The guard decides which of them can name the same row.
CREATE FUNCTION ringfence.recent_writes(handle text, search text, version bigint, window_ms bigint, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := ringfence.attempt_of(handle, now_unix_ms);
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    own text := attempt->>'resource';
    folded text := translate(lower(own), '0+-._', '');
    since_unix_ms bigint := ringfence.now_of(attempt) - window_ms;
    writes ringfence.operations[];
BEGIN
    CASE search
    WHEN 'replacement' THEN
        -- A later write without a version may have deleted the resource, which can then be created again.
        writes := ARRAY(
            WITH indexed AS NOT MATERIALIZED (
                SELECT stored, changed_to, ended_unix_ms FROM ringfence.operations AS stored
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = own AND changed_fields IS NOT NULL AND ended_unix_ms >= since_unix_ms)
            SELECT stored FROM (
                SELECT * FROM indexed WHERE changed_to >= version UNION ALL SELECT * FROM indexed WHERE changed_to IS NULL
                ORDER BY ended_unix_ms DESC, changed_to DESC LIMIT 1) AS latest
            WHERE CASE WHEN changed_to IS NULL THEN version > 0 WHEN version > 0 THEN changed_to > version ELSE NOT EXISTS (
                SELECT FROM ringfence.operations AS later
                WHERE later.status IS NOT NULL AND later.ended_unix_ms >= latest.ended_unix_ms AND later.cluster = of_cluster AND later.tenant = of_tenant
                    AND later.resource = own AND later.changed_to IS NULL AND later.state = 'succeeded' AND later.outcome = 'created' OFFSET 0) END);
    WHEN 'spellings' THEN
        writes := ARRAY(SELECT stored FROM ringfence.operations AS stored
            WHERE cluster = of_cluster AND tenant = of_tenant AND status IS NOT NULL AND changed_to > version AND ended_unix_ms >= since_unix_ms
                AND resource <> own AND translate(lower(resource), '0+-._', '') = folded);
    WHEN 'latest', 'any_latest' THEN
        writes := ARRAY(
            WITH recent AS NOT MATERIALIZED (
                SELECT stored, resource, status, changed_to, changed_fields, ended_unix_ms FROM ringfence.operations AS stored
                WHERE cluster = of_cluster AND tenant = of_tenant AND state = 'succeeded' AND outcome = 'created' AND ended_unix_ms >= since_unix_ms)
            SELECT DISTINCT ON (resource) stored FROM (
                SELECT * FROM recent WHERE resource = own AND changed_fields IS NOT NULL AND changed_to >= version
                UNION ALL SELECT * FROM recent WHERE search = 'any_latest' AND status IS NOT NULL AND translate(lower(resource), '0+-._', '') = folded) AS listed
            ORDER BY resource, ended_unix_ms DESC, changed_to DESC);
    END CASE;

    -- A partial write can commit again, which moves its deadline. So its `key` includes that, and it has `made` nothing for certain.
    RETURN to_jsonb(ARRAY(
        SELECT jsonb_build_object('resource', resource, 'principal', principal, 'key', key, 'made', changed_to::text) FROM unnest(writes)
        UNION ALL SELECT jsonb_build_object('resource', resource, 'principal', principal, 'key', key || ' ' || deadline_unix_ms) FROM ringfence.operations
        WHERE search IN ('latest', 'any_latest') AND cluster = of_cluster AND tenant = of_tenant AND resource = own AND changed_fields IS NOT NULL
            AND changed_to >= version AND state <> 'succeeded' AND deadline_unix_ms >= since_unix_ms
            AND (principal, key) <> (attempt #>> '{grant,principal}', attempt->>'key')));
END $$;

-- Answers a question about an admitted write. `resource`, `action` and `relation` are the question's arguments.
--   running_effects   The other resources on which an effect may still be running. Needs `handle`.
--   left_ms           The time until the deadline of the write's claim. Needs `handle`.
--   inner_resource    The rejection, if any, of an inner route on another `resource`. Needs `handle`.
--   inner_action      The rejection, if any, of an inner route with another `action` on `resource`. Needs `handle`. The changed rows are
--                     checked against the outer action, so the inner one must be allowed wherever that is. If it is not, `scope` says where.
--   has_changes       Whether the write has changed a protected row.
--   missed_changes    Whether the transaction has written nothing, while a protected row has changed without a guard.
--   checks_rows       Whether an update of `relation` that keeps its values is checked against the read positions.
CREATE FUNCTION ringfence.inspect_write(
    question text, handle text DEFAULT NULL, resource text DEFAULT NULL, action text DEFAULT NULL, relation text DEFAULT NULL,
    now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := CASE WHEN handle IS NOT NULL THEN ringfence.attempt_of(handle, now_unix_ms) END;
BEGIN
    CASE question
    WHEN 'running_effects' THEN
        now_unix_ms := ringfence.now_of(attempt);
        RETURN to_jsonb(ARRAY(SELECT other.resource FROM ringfence.operations AS other
            WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND other.resource <> attempt->>'resource'
                AND state IN ('running', 'unknown') AND deadline_unix_ms > now_unix_ms));
    WHEN 'left_ms' THEN
        RETURN to_jsonb((attempt->>'deadline_unix_ms')::bigint - ringfence.now_of(attempt));
    WHEN 'inner_resource' THEN
        RETURN ringfence.lack_of_cover(attempt, resource);
    WHEN 'inner_action' THEN
        -- Without `rules`, a scope needs approval if any of its resources does.
        RETURN coalesce(ringfence.denial(attempt || jsonb_build_object('action', action), resource), (
            SELECT ringfence.refusal(coalesce(own->>'error', 'approval_required'), jsonb_build_object('scope', scope->>'s'))
            FROM ringfence.expand_grant(attempt->'grant') AS claims, jsonb_array_elements(claims->'scopes') AS scope,
                jsonb_build_object('grant', claims - 'rules', 'resource', scope->>'s', 'covers', NULL) AS whole_scope,
                ringfence.cover(attempt || whole_scope) AS enclosing,
                ringfence.cover(attempt || whole_scope || jsonb_build_object('action', action, 'further_actions', NULL)) AS own
            WHERE enclosing->>'verdict' = 'permitted' AND (own->>'verdict' = 'refused' OR own->'needs_approval' = 'true')
            ORDER BY scope->>'s' LIMIT 1));
    WHEN 'has_changes' THEN
        RETURN to_jsonb(ringfence.has_changed_subject() OR ringfence.has_notes());
    WHEN 'missed_changes' THEN
        RETURN to_jsonb(NOT EXISTS (SELECT FROM ringfence.written_tables()) AND EXISTS (SELECT FROM ringfence.changes
            WHERE changed_at >= transaction_timestamp() AND run IS NULL AND transaction_id IS DISTINCT FROM txid_current_if_assigned()));
    WHEN 'checks_rows' THEN
        RETURN to_jsonb(ringfence.notes_all_rows()
            AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass(relation) AND starts_with(tgname, 'ringfence_record')));
    END CASE;
END $$;

-- Makes the transaction's commit fail, or allows it again. Admission does that for an ordinary write, but an effect's claim has already
-- committed. Returns false if a rollback has undone the hold that this call should release.
CREATE FUNCTION ringfence.hold_commit(resource text, holds boolean DEFAULT true) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- The trigger `unfinished` rejects a running record without a deadline. No cluster has an empty ID.
    IF holds THEN
        SET CONSTRAINTS ringfence.unfinished DEFERRED;
        INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence)
        VALUES ('', '', '', txid_current() || ' ' || resource, '', resource, '', '', '', 0) ON CONFLICT DO NOTHING;
        RETURN true;
    END IF;
    DELETE FROM ringfence.operations
    WHERE cluster = '' AND tenant = '' AND principal = '' AND key = (SELECT txid_current() || ' ' || hold_commit.resource);
    RETURN FOUND;
END $$;

-- Makes the rest of the transaction a person's, after a write has finished. It is for tests that run several requests in one transaction.
CREATE FUNCTION ringfence.leave_write() RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.leave()
$$;
