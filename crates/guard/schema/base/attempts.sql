-- The two forms of an attempt, and the handle of a write
--
-- The rules read an attempt as JSON, which docs/reference/guard-sql.md describes. Most writes reach none of them, and reading a member of
-- JSON costs PostgreSQL far more than reading a field. So the stages that every write passes have this type, and convert it only for a rule.

-- The first fields repeat members of `claims`, which has the expanded grant. `is_deferred` is `record_deferred`. If the attempt has a
-- member without a field, or has arrived as JSON, `document` has all of it, and the fields that only the rules need can be null.
CREATE TYPE ringfence.attempt AS (
    cluster text, tenant text, principal text, run text, lease text, fence bigint, claims text,
    key text, fingerprint text, other_fingerprints text[], resource text, action text, account text, route text, undecided_route text,
    compare boolean, check_tables boolean, check_statements boolean, atomic boolean,
    positions text, check_positions text, expected_versions jsonb,
    leeway_ms bigint, retention_ms bigint, now_unix_ms bigint, deadline_ms bigint, is_deferred boolean, document jsonb
);

CREATE FUNCTION ringfence.typed_attempt(document jsonb) RETURNS ringfence.attempt LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    claims jsonb := document->'grant';
BEGIN
    RETURN ROW(claims->>'iss', claims->>'tenant', claims->>'principal', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, NULL,
        document->>'key', document->>'fingerprint', NULL, document->>'resource', document->>'action', document->>'account', NULL, NULL,
        document->'compare' = 'true', document->'check_tables' = 'true', NULL, NULL,
        document->>'positions', nullif(document->>'check_positions', 'false'), nullif(document->'expected_versions', 'null'),
        NULL, NULL, (document->>'now_unix_ms')::bigint, nullif(document->>'deadline_ms', '')::bigint, document ? 'record_deferred',
        document)::ringfence.attempt;
END $$;

CREATE FUNCTION ringfence.document_of(attempt ringfence.attempt) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt.document IS NOT NULL THEN
        RETURN attempt.document;
    END IF;
    -- A null `leeway_ms` disables the check of the expiry.
    RETURN jsonb_strip_nulls(jsonb_build_object('key', attempt.key, 'fingerprint', attempt.fingerprint, 'resource', attempt.resource,
            'action', attempt.action, 'account', attempt.account, 'other_fingerprints', attempt.other_fingerprints, 'route', attempt.route,
            'undecided_route', attempt.undecided_route, 'compare', attempt.compare, 'check_tables', attempt.check_tables,
            'check_statements', attempt.check_statements, 'atomic', attempt.atomic, 'positions', attempt.positions,
            'check_positions', attempt.check_positions, 'expected_versions', attempt.expected_versions, 'retention_ms', attempt.retention_ms,
            'now_unix_ms', attempt.now_unix_ms, 'deadline_ms', attempt.deadline_ms, 'record_deferred', nullif(attempt.is_deferred, false)))
        || concat('{"grant": ', attempt.claims, ', "leeway_ms": ', coalesce(attempt.leeway_ms::text, 'null'), '}')::jsonb;
END $$;

-- A handle has the verdict on its first line, as JSON without a stored response, and then the attempt.
CREATE FUNCTION ringfence.handle_of(attempt ringfence.attempt, verdict text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT verdict || E'\n' || attempt::text
$$;

CREATE FUNCTION ringfence.verdict_of(handle text) RETURNS jsonb LANGUAGE sql STABLE AS $$ SELECT split_part(handle, E'\n', 1)::jsonb $$;

CREATE FUNCTION ringfence.typed_attempt_of(handle text) RETURNS ringfence.attempt LANGUAGE sql STABLE AS $$
    SELECT substr(handle, strpos(handle, E'\n') + 1)::ringfence.attempt
$$;

-- Returns the attempt in a handle as JSON, with the deadline that identifies the claim of an effect, and the caller's present time.
CREATE FUNCTION ringfence.attempt_of(handle text, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    attempt ringfence.attempt := ringfence.typed_attempt_of(handle);
BEGIN
    IF attempt.deadline_ms IS NULL AND now_unix_ms IS NULL THEN
        RETURN ringfence.document_of(attempt);
    END IF;
    RETURN ringfence.document_of(attempt)
        || jsonb_strip_nulls(jsonb_build_object('deadline_unix_ms', ringfence.verdict_of(handle)->'deadline_unix_ms', 'now_unix_ms', now_unix_ms));
END $$;
