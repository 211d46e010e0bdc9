-- A write
--
-- It takes three round trips:
--   BEGIN; begin_write; SAVEPOINT
--   The handler's statement, and `checkpoint` if the handler takes that for committed
--   finish_write; COMMIT

-- Admits a write, and returns the verdict of `enter_write`. A guard keeps `handle` for its later calls about this write, and never reads it.
--
-- Most parameters are the members of an attempt, which docs/reference/guard-sql.md describes. The others are:
--   claims            The verified grant, also in its compact form.
--   spelling          The same for all IDs that may name one row. Default: `resource`.
--   is_protected      Sets `compare` and `check_tables`.
--   check_positions   `rows` or `direct`.
--   own_version       The version in the service's own column that the write expects, for the verdict's `is_latest`.
CREATE FUNCTION ringfence.begin_write(
    claims jsonb, key text, fingerprint text, resource text, action text, spelling text DEFAULT NULL, account text DEFAULT NULL,
    route text DEFAULT NULL, undecided_route text DEFAULT NULL, is_protected boolean DEFAULT NULL, check_statements boolean DEFAULT NULL,
    positions text DEFAULT NULL, check_positions text DEFAULT NULL, expected_versions text[] DEFAULT NULL, own_version bigint DEFAULT NULL,
    leeway_ms bigint DEFAULT 5000, retention_ms bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL,
    approval jsonb DEFAULT NULL, business_key text DEFAULT NULL, other_fingerprints text[] DEFAULT NULL, further_actions text[] DEFAULT NULL,
    covers text[] DEFAULT NULL, disregards_independent boolean DEFAULT NULL, atomic boolean DEFAULT NULL, summary boolean DEFAULT NULL,
    denied text DEFAULT NULL, preview boolean DEFAULT NULL, alone boolean DEFAULT NULL, deadline_ms bigint DEFAULT NULL,
    lookup boolean DEFAULT NULL, may_hold_rows boolean DEFAULT NULL,
    OUT verdict jsonb, OUT handle text
) LANGUAGE plpgsql AS $$
DECLARE
    attempt ringfence.attempt;
    entered record;
BEGIN
    IF claims ? 'groups' THEN
        claims := ringfence.expand_grant(claims);
    END IF;
    attempt := ROW(claims->>'iss', claims->>'tenant', claims->>'principal', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, claims::text,
        key, fingerprint, other_fingerprints, resource, action, account, route, undecided_route,
        is_protected, is_protected, check_statements, atomic, positions, check_positions, to_jsonb(expected_versions),
        leeway_ms, retention_ms, now_unix_ms, deadline_ms,
        ringfence.state('deferred') IS NULL AND deadline_ms IS NULL AND business_key IS NULL AND nullif(approval, 'null') IS NULL, NULL)::ringfence.attempt;
    IF num_nonnulls(approval, business_key, further_actions, covers, denied, deadline_ms) > 0
        OR disregards_independent OR summary OR preview OR alone OR lookup OR may_hold_rows
    THEN
        attempt := ringfence.typed_attempt(ringfence.document_of(attempt) || jsonb_strip_nulls(jsonb_build_object('approval', approval,
            'business_key', business_key, 'further_actions', further_actions, 'covers', covers, 'denied', denied, 'summary', summary,
            'disregards_independent', disregards_independent, 'preview', preview, 'alone', alone, 'lookup', lookup, 'may_hold_rows', may_hold_rows)));
    END IF;

    entered := ringfence.enter_write(attempt, claims, coalesce(spelling, resource), own_version);
    verdict := entered.verdict;
    handle := entered.handle;
END $$;

-- Raises the rejection that `finish_write` would raise for the changes so far, so that the handler does not act on them.
--
-- `retains_locks` makes the session's advisory locks last until the commit. That reads all of `pg_locks`, so a guard asks for it only before
-- a statement that may release one.
CREATE FUNCTION ringfence.checkpoint(checks_changes boolean DEFAULT true, retains_locks boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF retains_locks THEN
        PERFORM ringfence.retain_advisory_locks();
    END IF;
    IF checks_changes THEN
        ignored := ringfence.check_so_far() IS NULL;
    END IF;
END $$;

-- Checks a write before its handler's own commit, and records its key. Returns the argument of `resume_write`, or null if the transaction
-- has written nothing. `version` is the new one, if the service keeps its own.
CREATE FUNCTION ringfence.commit_write(handle text, version bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    attempt ringfence.attempt := ringfence.typed_attempt_of(handle);
    result jsonb := ringfence.settle_plain(attempt.key, before_commit => true);
BEGIN
    IF result IS NULL THEN
        RETURN ringfence.prepare_commit(ringfence.attempt_of(handle, now_unix_ms), version);
    END IF;
    attempt.now_unix_ms := coalesce(now_unix_ms, attempt.now_unix_ms);
    RETURN ringfence.store_commit(attempt, NULL, version, result, 1);
END $$;

-- Guards a later transaction of a write: with `earlier`, the one after its handler's commit, and otherwise that of a claimed effect.
CREATE FUNCTION ringfence.resume_write(handle text, earlier jsonb DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF earlier IS NOT NULL THEN
        PERFORM ringfence.continue_write(earlier, handle);
    ELSIF ringfence.verdict_of(handle) ? 'tracked' THEN
        PERFORM ringfence.resume(ringfence.attempt_of(handle), ringfence.verdict_of(handle));
    END IF;
END $$;

-- Checks a write, and stores its record and its receipt. Every failure is an error, so a guard sends `COMMIT` without waiting.
--
-- The parameters are those of `finish`, and the result is that of `settle`. On a protected route, the stored headers get the new version.
-- `receipt` has the members that are known in advance, and gains the changed resources and that version's ETag.
-- `is_deletion` lets `recent_writes` find a write that has deleted a row with its own version column, and so has made no version.
CREATE FUNCTION ringfence.finish_write(
    handle text, status integer, headers jsonb, body bytea, receipt jsonb DEFAULT NULL, state text DEFAULT 'succeeded',
    reference text DEFAULT NULL, version bigint DEFAULT NULL, fields jsonb DEFAULT '[]', now_unix_ms bigint DEFAULT NULL,
    is_deletion boolean DEFAULT false
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt ringfence.attempt := ringfence.typed_attempt_of(handle);
    result jsonb;
    response record;
    verdict jsonb;
    ignored boolean;
BEGIN
    attempt.now_unix_ms := coalesce(now_unix_ms, attempt.now_unix_ms);
    IF state = 'succeeded' THEN
        result := ringfence.settle_plain(attempt.key);
    END IF;
    IF result IS NULL THEN
        result := ringfence.settle_if_open(attempt, handle, state = 'succeeded');
    END IF;

    IF status IS NULL AND state = 'succeeded' THEN
        verdict := ringfence.verdict_of(handle);
        headers := coalesce(nullif(headers, 'null'), '[]');
        IF verdict ? 'position' AND NOT headers @> '[["ringfence-read-position"]]' THEN
            headers := headers || to_jsonb(ARRAY[['ringfence-read-position', verdict->>'position']]);
        END IF;
    END IF;
    response := ringfence.with_version(result, headers, version);
    IF attempt.is_deferred AND ringfence.state('continued_key') IS DISTINCT FROM attempt.key THEN
        ignored := ringfence.insert_record(attempt, status, response.headers, body, state, response.made, fields, reference);
    ELSE
        verdict := ringfence.verdict_of(handle);
        IF NOT ringfence.update_record(attempt, (verdict->>'begun')::integer, (verdict->>'deadline_unix_ms')::bigint, status, response.headers, body,
            state, response.made, fields, reference)
        THEN
            PERFORM ringfence.reject_resolved();
        END IF;
    END IF;
    IF is_deletion THEN
        UPDATE ringfence.operations SET changed_fields = '[]'
        WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key;
    END IF;

    IF receipt IS NOT NULL THEN
        ignored := ringfence.queue_receipt(attempt.cluster, attempt.tenant, ringfence.with_result(receipt, response.result)) IS NULL;
    END IF;
    RETURN response.result;
END $$;
