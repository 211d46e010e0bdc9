-- The two forms of an attempt, and the handle of a write
--
-- The rules read an attempt as JSON, which docs/reference/guard-sql.md describes. Most writes reach none of them, and reading a member of
-- JSON costs PostgreSQL far more than reading a field. So the stages that every write passes have this type, and convert it only for a rule.

-- The first fields repeat members of `claims`, which has the expanded grant. `is_deferred` is `record_deferred`.
-- `options` is null for most writes, and otherwise has the members without a field. For an attempt that arrived as JSON, it has all of them.
CREATE TYPE ringfence.attempt AS (
    cluster text, tenant text, principal text, run text, lease text, fence bigint, claims text,
    key text, fingerprint text, other_fingerprints text[], resource text, action text, account text, route text, undecided_route text,
    compare boolean, check_tables boolean, check_statements boolean, atomic boolean,
    positions text, check_positions text, expected_versions jsonb,
    leeway_ms bigint, retention_ms bigint, now_unix_ms bigint, deadline_ms bigint, is_deferred boolean, options jsonb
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
    IF attempt.claims IS NULL THEN
        RETURN attempt.options;
    END IF;
    -- A null `leeway_ms` disables the check of the expiry.
    RETURN jsonb_strip_nulls(to_jsonb(attempt) - '{cluster, tenant, principal, run, lease, fence, claims, is_deferred, options}'::text[])
        || jsonb_build_object('grant', attempt.claims::jsonb, 'leeway_ms', attempt.leeway_ms) || coalesce(attempt.options, '{}')
        || CASE WHEN attempt.is_deferred THEN '{"record_deferred": true}'::jsonb ELSE '{}' END;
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
BEGIN
    RETURN ringfence.document_of(ringfence.typed_attempt_of(handle))
        || jsonb_strip_nulls(jsonb_build_object('deadline_unix_ms', ringfence.verdict_of(handle)->'deadline_unix_ms', 'now_unix_ms', now_unix_ms));
END $$;
