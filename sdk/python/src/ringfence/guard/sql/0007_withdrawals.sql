-- Withdrawn approvals, statements that are bound to a run, and the `rules` and `groups` claims of grants.

-- Rows are kept until the statements of the approval have expired.
CREATE TABLE ringfence.withdrawals (
    cluster text COLLATE "C" NOT NULL,
    approval text COLLATE "C" NOT NULL,
    until_unix_ms bigint NOT NULL,
    PRIMARY KEY (approval, cluster)
);
CREATE INDEX withdrawals_until ON ringfence.withdrawals (until_unix_ms);
DO $$ BEGIN
    PERFORM ringfence.copy_privileges('ringfence.ends', 'ringfence.withdrawals');
END $$;

-- Records the withdrawals in a message of `/v1/fences?withdrawals=true`. Pass the other items to `learn`.
CREATE FUNCTION ringfence.withdraw(of_cluster text, events jsonb, now_unix_ms bigint) RETURNS void LANGUAGE sql AS $$
    DELETE FROM ringfence.withdrawals WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.withdrawals (cluster, approval, until_unix_ms)
    SELECT of_cluster, withdrawn, until_unix_ms FROM jsonb_to_recordset(events) AS event (withdrawn text, until_unix_ms bigint)
    WHERE withdrawn IS NOT NULL ORDER BY withdrawn
    ON CONFLICT DO NOTHING;
$$;

-- Expands the claims of a compact grant. Other claims are returned unchanged.
CREATE FUNCTION ringfence.expand_grant(claims jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT jsonb_set(claims - 'groups', '{scopes}', (claims->'scopes') || coalesce(
        jsonb_agg((parent - 'n') || jsonb_build_object('s', concat_ws('/', parent->>'s', nullif(name, '')))), '[]'))
    FROM jsonb_array_elements(claims->'groups') AS parent, jsonb_array_elements_text(parent->'n') AS name
$$;

-- Whether the first matching rule of a grant requires approval. Such a rule matches its actions in any case.
CREATE FUNCTION ringfence.rules_require_approval(rules jsonb, resource text, action text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce((
        SELECT (rule->>'apr')::boolean FROM jsonb_array_elements(rules) WITH ORDINALITY AS listed (rule, number)
        WHERE rule->>'s' = ANY (ringfence.covering(resource) || resource)
            AND (coalesce(rule->'a', '["*"]') ?| ARRAY['*', action]
                OR ((rule->>'apr')::boolean AND lower((rule->>'a') COLLATE "C")::jsonb ? lower(action COLLATE "C")))
        ORDER BY number LIMIT 1), false)
$$;

-- As in step 3, with `rules`, and with `apr` compared in any case.
CREATE OR REPLACE FUNCTION ringfence.cover(attempt jsonb) RETURNS jsonb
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
        lower(coalesce(entry->>'apr', '[]') COLLATE "C")::jsonb ?| ARRAY['*', lower((attempt->>'action') COLLATE "C")]
            AND (claims->'rules' IS NULL OR ringfence.rules_require_approval(claims->'rules', resource, attempt->>'action')));
END $$;

-- As in step 3, with the withdrawal and the run.
CREATE OR REPLACE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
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
    IF EXISTS (SELECT FROM ringfence.withdrawals WHERE approval = statement->>'approval' AND cluster = statement->>'iss') THEN
        RETURN ringfence.refusal('approval_expired', '{"withdrawn": true}');
    END IF;
    other := CASE
        WHEN statement->>'requested_by' IS DISTINCT FROM claims->>'principal' THEN 'the principal'
        WHEN statement->>'fingerprint' IS DISTINCT FROM attempt->>'fingerprint' THEN 'the command'
        WHEN statement->>'key' IS DISTINCT FROM attempt->>'key' THEN 'the key'
        WHEN statement->>'resource' IS DISTINCT FROM attempt->>'resource' THEN 'the resource'
        WHEN statement->>'action' IS DISTINCT FROM attempt->>'action' THEN 'the action'
        WHEN statement->>'expected_version' IS NOT NULL
            AND versions <> jsonb_build_array(trim('"' FROM statement->>'expected_version')) THEN 'the version'
        WHEN statement->>'run' <> claims->>'sub' THEN 'the run'
    END;
    IF other IS NOT NULL THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', other));
    END IF;
    IF now_unix_ms >= (statement->>'exp')::bigint * 1000 THEN
        RETURN ringfence.refusal('approval_expired');
    END IF;
    RETURN NULL;
END $$;

INSERT INTO ringfence.migrations VALUES (7);
