-- Idempotency records, and the verdict for a key that has one

-- Returns the verdict for an attempt whose key already has the record `known`. Returns null if the operation may start again,
-- which is allowed only for an external effect with an unknown outcome that the service can look up at its provider.
-- A different command is a conflict, even while the first one is in progress. `other_fingerprints` are those of the same command's
-- other forms, such as that of an earlier release. No approval is accepted for them.
CREATE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        -- A record or an attempt without an account matches any, so that retries keep working while a service is upgraded.
        WHEN known.account <> attempt->>'account' THEN ringfence.refusal('fingerprint_conflict', '{"other_account": true}')
        WHEN (known.fingerprint = attempt->>'fingerprint' OR attempt->'other_fingerprints' ? known.fingerprint) IS NOT TRUE
            OR known.business_key <> attempt->>'business_key'
        THEN
            ringfence.refusal('fingerprint_conflict',
                jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)))
        WHEN known.state IN ('succeeded', 'failed', 'canceled') THEN
            ringfence.told(known, 'replayed', retention_ms, now_unix_ms)
        WHEN ringfence.state_at(known, now_unix_ms) = 'unknown' AND coalesce(attempt->>'deadline_ms', '') <> ''
            AND coalesce((attempt->>'lookup')::boolean, false)
        THEN
            -- Wait for the deadline. An earlier lookup could miss a call that is still on its way to the provider.
            CASE WHEN known.deadline_unix_ms > now_unix_ms THEN ringfence.refusal('operation_in_progress',
                jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms)) END
        ELSE ringfence.unresolved(known, now_unix_ms) END
$$;

-- Stores the `running` record of an attempt. `times` is the attempt's number: 1 inserts a record, and a higher number takes over
-- the existing one. With `of`, the new record is instead a finished copy of that operation, which has the same business key.
-- Returns false if a concurrent transaction has taken the key, business key or approval.
--
-- The record of an external effect must survive a crash, or the effect could run twice, so its commit is made synchronous.
CREATE FUNCTION ringfence.claim(
    attempt jsonb, times integer, verdict jsonb, now_unix_ms bigint, of ringfence.operations DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF (attempt->>'deadline_ms')::bigint <= 0 THEN
        RAISE 'deadline_ms is %, but must be positive', attempt->>'deadline_ms' USING ERRCODE = 'RF400',
            DETAIL = ringfence.refusal('invalid_field', '{"field": "deadline_ms"}')::text;
    END IF;
    IF attempt->>'deadline_ms' IS NOT NULL AND current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- The caller may have made all constraints immediate, which would reject the record before `finish` can complete it.
    SET CONSTRAINTS ringfence.unfinished DEFERRED;
    IF times > 1 THEN
        UPDATE ringfence.operations SET state = 'running', run = claims->>'sub', lease = claims->>'lease',
            fence = (claims->>'fence')::bigint, begun = times, deadline_unix_ms = (verdict->>'deadline_unix_ms')::bigint,
            approval = coalesce(verdict->>'approval', approval)
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = attempt->>'key';
        RETURN true;
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, business_key, run,
        lease, fence, deadline_unix_ms, approval, state, outcome, reference, status, headers, body, without_answer,
        ended_unix_ms, account)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint',
        attempt->>'resource', attempt->>'action', attempt->>'business_key', claims->>'sub', claims->>'lease',
        (claims->>'fence')::bigint, (verdict->>'deadline_unix_ms')::bigint, verdict->>'approval',
        coalesce(of.state, 'running'), CASE WHEN of.key IS NULL THEN 'created' ELSE 'reused' END, of.reference,
        of.status, of.headers, of.body, of.without_answer, CASE WHEN of.key IS NOT NULL THEN now_unix_ms END, attempt->>'account')
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- Returns the headers that a record keeps even if its response is not stored, or null if there are none. With them, a caller that has lost
-- the response learns what its write has created, and that those changes are its own.
CREATE FUNCTION ringfence.kept_headers(headers jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(jsonb_path_query_array(headers, 'strict $[*] ? (@[0] like_regex "^ringfence-(read-position|changed|created)$" flag "i")',
        silent => true), '[]')
$$;

-- Returns the verdict that replays a finished operation, or a rejection if its response is not stored or is past its retention.
-- `told_as` is the outcome to report: `replayed` or `reused`.
CREATE FUNCTION ringfence.told(operation ringfence.operations, told_as text, retention_ms bigint, now_unix_ms bigint)
RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN operation.without_answer = 'too_large' THEN
            ringfence.refusal('answer_too_large',
                jsonb_strip_nulls(jsonb_build_object('state', operation.state, 'kept_headers', ringfence.kept_headers(operation.headers))))
        WHEN operation.status IS NULL OR operation.ended_unix_ms + retention_ms <= now_unix_ms THEN
            ringfence.refusal('key_retired', jsonb_build_object('state', operation.state))
        ELSE jsonb_build_object('verdict', 'done', 'outcome', told_as, 'state', operation.state,
            'status', operation.status, 'headers', operation.headers, 'body', encode(operation.body, 'base64')) END
$$;

-- Returns the rejection for a write that is blocked by an operation that is in progress or has an unknown outcome.
CREATE FUNCTION ringfence.unresolved(operation ringfence.operations, now_unix_ms bigint) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN ringfence.state_at(operation, now_unix_ms) = 'unknown' THEN ringfence.refusal('outcome_unknown',
            jsonb_build_object('unknown', jsonb_build_array(operation.principal, operation.key), 'detail', format(
                '%s; the service''s owner must resolve the key `%s` of %s',
                CASE WHEN operation.without_answer = 'partial' THEN 'an earlier attempt committed a part of this write, and did not finish; '
                    'read its resources in a new run before you write again'
                ELSE 'an operation on this resource has an unknown outcome' END,
                operation.key, operation.principal)))
        ELSE ringfence.refusal('operation_in_progress',
            jsonb_build_object('left_ms', operation.deadline_unix_ms - now_unix_ms)) END
$$;

-- Returns the current state of an operation. An external effect that has no outcome by its deadline is `unknown`.
CREATE FUNCTION ringfence.state_at(operation ringfence.operations, now_unix_ms bigint) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN operation.state = 'running' AND operation.deadline_unix_ms <= now_unix_ms THEN 'unknown'
        ELSE operation.state END
$$;

-- Returns a JSON array of the fields that were changed after `version`, for the response to a write that expected that version.
-- It reads the latest 100 writes that reported their fields.
CREATE FUNCTION ringfence.changed_since(of_cluster text, of_tenant text, of_resource text, version bigint) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(DISTINCT field), '[]') FROM (
        SELECT changed_fields FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
            AND changed_fields IS NOT NULL AND changed_to > version
        ORDER BY changed_to DESC LIMIT 100) AS latest, jsonb_array_elements_text(changed_fields) AS field
$$;

-- Fails the commit of an ordinary write that was admitted but not finished. Its `running` record has no deadline, so it would block
-- the resource forever.
CREATE FUNCTION ringfence.reject_unfinished() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    IF (SELECT state = 'running' AND deadline_unix_ms IS NULL FROM ringfence.operations
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND principal = NEW.principal AND key = NEW.key)
    THEN
        RAISE 'the write to % was admitted but not finished', NEW.resource USING ERRCODE = 'RF500',
            HINT = 'Call ringfence.finish or ringfence.free before the commit. For an external effect, set deadline_ms.';
    END IF;
    RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER unfinished AFTER INSERT ON ringfence.operations DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.state = 'running' AND NEW.deadline_unix_ms IS NULL) EXECUTE FUNCTION ringfence.reject_unfinished();

-- The principal of people's records. No grant has it, because a target cannot acquire a lease.
CREATE FUNCTION ringfence.personal_principal() RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT 'target:people'::text $$;

-- Returns the rejection of a request that has the key of an earlier operation, but does not get its response.
CREATE FUNCTION ringfence.repeated_effect(known ringfence.operations, now_unix_ms bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(
        CASE state WHEN 'running' THEN 'operation_in_progress' WHEN 'unknown' THEN 'outcome_unknown' ELSE 'fingerprint_conflict' END,
        jsonb_build_object('resource', known.resource, 'detail', format('an operation on %s with the same key %s', known.resource, CASE state
            WHEN 'running' THEN 'is in progress, so this request did nothing; retry later'
            WHEN 'unknown' THEN 'has an unknown outcome, so this request did nothing; ask the service''s owner to resolve it'
            ELSE 'has already run, so this request did nothing; read the resource to see its result' END)))
    FROM ringfence.state_at(known, now_unix_ms) AS state
$$;
