-- What a service calls around a write, in one transaction: `admit` before it, `finish` after it.
--
-- An attempt is one JSON object:
--   grant        the claims of the JWT in `Ringfence-Grant`, whose signature, cluster and tenant the service has checked
--   key          the `Idempotency-Key`, without quotes
--   fingerprint  `sha256:<hex>` of the validated command
--   resource, action
--   business_key       the thing in the world that it is about; absent: none
--   expected_versions  the versions of `If-Match`, as texts; none for `If-None-Match: *`; absent: neither was sent
--   approval           the claims of the JWT in `Ringfence-Approval`, checked likewise; absent: none was sent
--   deadline_ms        for an effect outside of this database: how long it may take; absent: the effect is inside
--   lookup             whether the service can find out what became of an unknown one, and so may begin it again
--   leeway_ms          how long after its end a grant is taken (5000); null: order alone decides
--   retention_ms       how long answers are given again (a day)
--   now_unix_ms        absent: this server's clock
--   alone              whether nobody else may write to what the grant covers until the end of the transaction: for rules
--                      that count rows
--   preview            whether nobody will write: a grant that may only propose serves

CREATE FUNCTION ringfence.now_of(attempt jsonb) RETURNS bigint
LANGUAGE sql VOLATILE AS $$
    -- Whoever brings a clock of their own read it before they waited for locks.
    SELECT coalesce(
        (attempt->>'now_unix_ms')::bigint
            + (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000)::bigint,
        (extract(epoch FROM clock_timestamp()) * 1000)::bigint)
$$;

CREATE FUNCTION ringfence.refusal(error text, more jsonb DEFAULT '{}') RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$ SELECT jsonb_build_object('verdict', 'refused', 'error', error) || more $$;

-- The state now: an effect outside of the database that nobody has told of in time is unknown.
CREATE FUNCTION ringfence.state_at(operation ringfence.operations, now_unix_ms bigint) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN operation.state = 'running' AND operation.deadline_unix_ms <= now_unix_ms THEN 'unknown'
        ELSE operation.state END
$$;

-- Why an operation that isn't over stands in the way.
CREATE FUNCTION ringfence.unresolved(operation ringfence.operations, now_unix_ms bigint) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN ringfence.state_at(operation, now_unix_ms) = 'unknown' THEN ringfence.refusal('outcome_unknown')
        ELSE ringfence.refusal('operation_in_progress',
            jsonb_build_object('left_ms', operation.deadline_unix_ms - now_unix_ms)) END
$$;

-- What is told of an operation that is over.
CREATE FUNCTION ringfence.told(operation ringfence.operations, told_as text, retention_ms bigint, now_unix_ms bigint)
RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN operation.without_answer = 'too_large' THEN
            ringfence.refusal('answer_too_large', jsonb_build_object('state', operation.state))
        WHEN operation.status IS NULL OR operation.ended_unix_ms + retention_ms <= now_unix_ms THEN
            ringfence.refusal('key_retired', jsonb_build_object('state', operation.state))
        ELSE jsonb_build_object('verdict', 'done', 'outcome', told_as, 'state', operation.state,
            'status', operation.status, 'headers', operation.headers, 'body', encode(operation.body, 'base64')) END
$$;

-- Scope and action: the entry of the grant under which the action may be done to the resource, or the refusal.
CREATE FUNCTION ringfence.cover(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    resource text := attempt->>'resource';
    claims jsonb := attempt->'grant';
    entry jsonb;
BEGIN
    -- `a/b/**` covers `a/b` and whatever begins with `a/b/`.
    SELECT scope INTO entry FROM jsonb_array_elements(claims->'scopes') AS scope
    WHERE scope->>'s' = resource
        OR (right(scope->>'s', 3) = '/**' AND starts_with(resource || '/', left(scope->>'s', -2)));
    IF entry IS NULL THEN
        RETURN ringfence.refusal('out_of_scope');
    END IF;
    IF entry->>'m' = 's' OR NOT coalesce(entry->'a', '["*"]') ?| ARRAY['*', attempt->>'action']
        OR (coalesce(claims->>'authority', 'write') <> 'write' AND NOT coalesce((attempt->>'preview')::boolean, false))
    THEN
        RETURN ringfence.refusal('action_not_permitted');
    END IF;
    RETURN jsonb_build_object('verdict', 'permitted', 'scope', entry->>'s', 'mode', entry->>'m', 'needs_approval',
        coalesce(entry->'apr', '[]') ?| ARRAY['*', attempt->>'action']);
END $$;

-- Whether the approval is for exactly this attempt, unused, and not over; null: it is.
CREATE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    other text;
BEGIN
    IF statement IS NULL THEN
        RETURN ringfence.refusal('approval_required');
    END IF;
    IF EXISTS (SELECT FROM ringfence.operations AS used
        WHERE used.cluster = statement->>'iss' AND used.tenant = statement->>'tenant'
            AND used.approval = statement->>'operation' AND used.key = statement->>'key'
            AND (used.principal, used.key) <> (claims->>'principal', attempt->>'key'))
    THEN
        RETURN ringfence.refusal('approval_consumed');
    END IF;
    other := CASE
        WHEN statement->>'requested_by' IS DISTINCT FROM claims->>'principal' THEN 'the principal'
        WHEN statement->>'fingerprint' IS DISTINCT FROM attempt->>'fingerprint' THEN 'the command'
        WHEN statement->>'key' IS DISTINCT FROM attempt->>'key' THEN 'the key'
        WHEN statement->>'resource' IS DISTINCT FROM attempt->>'resource' THEN 'the resource'
        WHEN statement->>'action' IS DISTINCT FROM attempt->>'action' THEN 'the action'
        WHEN statement->>'expected_version' IS NOT NULL
            AND versions <> jsonb_build_array(trim('"' FROM statement->>'expected_version')) THEN 'the version'
    END;
    IF other IS NOT NULL THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', other));
    END IF;
    IF now_unix_ms >= (statement->>'exp')::bigint * 1000 THEN
        RETURN ringfence.refusal('approval_expired');
    END IF;
    RETURN NULL;
END $$;

-- Why what takes back a step of an operation may not do so; null: it may, or takes none back. It needs a step that was done
-- here, and that nobody else has written since: their change would be taken back with it. Where versions don't grow by one it is
-- refused too often.
CREATE FUNCTION ringfence.lack_of_step(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    -- The step's key, and the operation.
    parts text[] := regexp_match(attempt->>'key', '^((op_[0-9A-Z]{26})\.[1-9][0-9]*)\.undo$');
    versions jsonb := nullif(attempt->'expected_versions', 'null');
    wanted numeric := CASE WHEN jsonb_array_length(versions) = 1 THEN (versions->>0)::numeric END;
    step ringfence.operations;
BEGIN
    IF parts IS NULL THEN
        RETURN NULL;
    END IF;
    SELECT * INTO step FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = parts[1]
        AND resource = attempt->>'resource' AND state = 'succeeded' AND outcome = 'created';
    IF step.key IS NULL THEN
        RETURN ringfence.refusal('invalid_transition');
    END IF;
    -- A route that compares no versions; what was deleted, and is made anew; all since is the operation's own.
    IF versions IS NULL OR (versions = '[]' AND step.changed_to IS NULL) OR wanted - step.changed_to = (
        SELECT count(*) FROM ringfence.operations
        -- `/` is the character after `.`.
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key > parts[2] || '.' AND key < parts[2] || '/' AND resource = attempt->>'resource'
            AND changed_to > step.changed_to AND changed_to <= wanted)
    THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.refusal('stale_version', jsonb_build_object('made', step.changed_to));
END $$;

-- The lock that holds a key: whoever comes second under it sees what became of the first. It is taken after those of the
-- scopes, and has the name of none: they have no line feed.
CREATE FUNCTION ringfence.lock_of_key(of_cluster text, of_tenant text, of_principal text, of_key text) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(of_principal || E'\n' || of_key, hashtextextended(of_tenant, hashtextextended(of_cluster, 0)))
$$;

-- Judges an attempt, in the order of the contract, and claims its key where it is permitted. Never raises for a refusal:
-- commit it, so that the marks that it raised stay. `admit` raises.
CREATE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
    outside boolean := coalesce(attempt->>'deadline_ms', '') <> '';
    retention_ms bigint := coalesce((attempt->>'retention_ms')::bigint, 86400000);
    newer jsonb;
    now_unix_ms bigint;
    verdict jsonb;
    known ringfence.operations;
    other ringfence.operations;
    taken boolean;
BEGIN
    -- What is compared has to be what is there once the locks are held, not at the beginning of the transaction.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    newer := ringfence.see(claims, outside OR coalesce((attempt->>'alone')::boolean, false));
    taken := pg_advisory_xact_lock(ringfence.lock_of_key(
        claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key')) IS NULL;
    now_unix_ms := ringfence.now_of(attempt);
    LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = attempt->>'key' FOR UPDATE;
        IF known.key IS NOT NULL THEN
            verdict := ringfence.earlier(known, attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        END IF;
        verdict := ringfence.cover(attempt);
        IF verdict->>'verdict' = 'refused' THEN
            RETURN verdict;
        END IF;
        IF newer IS NOT NULL THEN
            RETURN ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', newer));
        END IF;
        IF coalesce(attempt->'leeway_ms', '5000') <> 'null'
            AND now_unix_ms >= (claims->>'exp')::numeric * 1000 + coalesce((attempt->>'leeway_ms')::bigint, 5000)
        THEN
            RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
        END IF;
        IF attempt->>'business_key' IS NOT NULL THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND resource = attempt->>'resource'
                AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
                AND state <> 'failed' AND (principal, key) <> (claims->>'principal', attempt->>'key');
            IF other.key IS NOT NULL THEN
                IF other.state IN ('running', 'unknown') THEN
                    RETURN ringfence.unresolved(other, now_unix_ms);
                END IF;
                verdict := ringfence.told(other, 'reused', 9000000000000000, now_unix_ms);
                -- What is refused keeps nothing under the new key.
                IF verdict->>'verdict' = 'done' THEN
                    PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, other);
                END IF;
                RETURN verdict;
            END IF;
        END IF;
        SELECT * INTO other FROM ringfence.operations
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND resource = attempt->>'resource'
            AND state IN ('running', 'unknown') AND (principal, key) <> (claims->>'principal', attempt->>'key')
        LIMIT 1;
        IF other.key IS NOT NULL THEN
            RETURN ringfence.unresolved(other, now_unix_ms);
        END IF;
        IF (verdict->>'needs_approval')::boolean THEN
            newer := ringfence.lack_of_approval(attempt, now_unix_ms);
            IF newer IS NOT NULL THEN
                RETURN newer;
            END IF;
            verdict := verdict || jsonb_build_object('approval', attempt->'approval'->'operation');
        END IF;
        newer := ringfence.lack_of_step(attempt);
        IF newer IS NOT NULL THEN
            RETURN newer;
        END IF;
        verdict := verdict || jsonb_build_object('begun', coalesce(known.begun, 0) + 1,
            'deadline_unix_ms', now_unix_ms + (attempt->>'deadline_ms')::bigint);
        IF ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) THEN
            PERFORM set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), attempt->>'resource'), true);
            RETURN verdict;
        END IF;
        -- Somebody was quicker with the same business key or approval, and is done now: look again.
    END LOOP;
END $$;

-- What the record of the same key says; null: the operation may be begun (again). Another meaning comes first, even
-- while the first is under way.
CREATE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN known.fingerprint IS DISTINCT FROM attempt->>'fingerprint' THEN
            ringfence.refusal('fingerprint_conflict',
                jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)))
        WHEN known.state IN ('succeeded', 'failed', 'canceled') THEN
            ringfence.told(known, 'replayed', retention_ms, now_unix_ms)
        WHEN ringfence.state_at(known, now_unix_ms) = 'unknown' AND coalesce(attempt->>'deadline_ms', '') <> ''
            AND coalesce((attempt->>'lookup')::boolean, false)
        THEN
            -- Whoever asked the provider before that could find nothing of a call that is still on its way.
            CASE WHEN known.deadline_unix_ms > now_unix_ms THEN ringfence.refusal('operation_in_progress',
                jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms)) END
        ELSE ringfence.unresolved(known, now_unix_ms) END
$$;

-- Takes the key, or says that somebody else has taken it, the business key or the approval meanwhile. With `of` it takes
-- over the outcome of another operation.
CREATE FUNCTION ringfence.claim(
    attempt jsonb, times integer, verdict jsonb, now_unix_ms bigint, of ringfence.operations DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF times > 1 THEN
        UPDATE ringfence.operations SET state = 'running', run = claims->>'sub', lease = claims->>'lease',
            fence = (claims->>'fence')::bigint, begun = times, deadline_unix_ms = (verdict->>'deadline_unix_ms')::bigint,
            approval = verdict->>'approval'
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = attempt->>'key';
        RETURN true;
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, business_key, run,
        lease, fence, deadline_unix_ms, approval, state, outcome, reference, status, headers, body, without_answer,
        ended_unix_ms)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint',
        attempt->>'resource', attempt->>'action', attempt->>'business_key', claims->>'sub', claims->>'lease',
        (claims->>'fence')::bigint, (verdict->>'deadline_unix_ms')::bigint, verdict->>'approval',
        coalesce(of.state, 'running'), CASE WHEN of.key IS NULL THEN 'created' ELSE 'reused' END, of.reference,
        of.status, of.headers, of.body, of.without_answer, CASE WHEN of.key IS NOT NULL THEN now_unix_ms END)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- The same as `judge`, for services that would rather be stopped: a refusal is an error whose SQLSTATE is `RF` and the
-- HTTP status, and whose DETAIL is the refusal as JSON, with the `error` of the contract. The error ends the
-- transaction, and the marks that were raised go with it: roll back, then call `observe` and commit.
CREATE FUNCTION ringfence.admit(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.judge(attempt);
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        RAISE '%', verdict->>'error' USING DETAIL = verdict::text, ERRCODE = 'RF' || CASE verdict->>'error'
            WHEN 'out_of_scope' THEN '403' WHEN 'action_not_permitted' THEN '403'
            WHEN 'stale_version' THEN '412' WHEN 'fingerprint_conflict' THEN '422' WHEN 'answer_too_large' THEN '422' WHEN 'key_retired' THEN '422'
            ELSE '409' END;
    END IF;
    RETURN verdict;
END $$;

-- Raises the marks of a grant that came with a read, or with a request that was refused.
CREATE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM ringfence.see(claims); END $$;

-- Keeps what became of an operation and what its caller was told. False: it was begun anew since, or is over, and
-- nothing was changed. `times` is what `admit` gave as `begun`; for effects outside of this database it is needed, and so is
-- `deadline_unix_ms`, which `admit` gave too, in the attempt: a key that was freed begins to count anew. `made` is the
-- version that the resource has now, which what takes a step back has to know, and `fields` a JSON array with the names of
-- what was changed: `changed_since` tells them to whoever comes with an older version.
CREATE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN ringfence.now_of(attempt) END
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

-- The names of what was changed on a resource after a version, as far as the last hundred writes named it: for the answer
-- to a write that expected that version.
CREATE FUNCTION ringfence.changed_since(of_cluster text, of_tenant text, of_resource text, version bigint) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(DISTINCT field), '[]') FROM (
        SELECT changed_fields FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
            AND changed_fields IS NOT NULL AND changed_to > version
        ORDER BY changed_to DESC LIMIT 100) AS latest, jsonb_array_elements_text(changed_fields) AS field
$$;

-- Frees the key of an operation that had no effect, unless somebody else has begun it since: see `finish`.
CREATE FUNCTION ringfence.free(attempt jsonb, times integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    DELETE FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

-- Forgets the answers of operations that were over before then. The records themselves stay: a late key must be known.
CREATE FUNCTION ringfence.retire_before(of_cluster text, of_tenant text, then_unix_ms bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    retired bigint;
BEGIN
    UPDATE ringfence.operations SET status = NULL, headers = NULL, body = NULL, without_answer = 'retired'
    WHERE cluster = of_cluster AND tenant = of_tenant AND status IS NOT NULL AND ended_unix_ms < then_unix_ms;
    GET DIAGNOSTICS retired = ROW_COUNT;
    RETURN retired;
END $$;

-- Refuses to change a row that no guarded write of this transaction is about. Put it on a table with the beginning of
-- its resource ids and the column of the rest:
--   CREATE TRIGGER guarded BEFORE UPDATE OR DELETE ON releases
--       FOR EACH ROW EXECUTE FUNCTION ringfence.refuse_unguarded('release', 'id');
-- It stops code that forgot the guard, not a person who means to go around it.
CREATE FUNCTION ringfence.refuse_unguarded() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE
    resource text := TG_ARGV[0] || '/' || (to_jsonb(OLD)->>TG_ARGV[1]);
BEGIN
    IF resource = ANY (string_to_array(current_setting('ringfence.admitted', true), E'\n')) THEN
        RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE 'precondition_required' USING ERRCODE = 'RF428',
        DETAIL = ringfence.refusal('precondition_required', jsonb_build_object('resource', resource))::text,
        HINT = 'call ringfence.admit in this transaction before the write';
END $$;

UPDATE ringfence.schema_version SET version = 3;
