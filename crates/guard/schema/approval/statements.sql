-- Approval statements

-- Checks the attempt's approval statement. Returns a rejection if the statement is missing, used, withdrawn, for another write or
-- expired, and null otherwise. `other` names the first part of the write that differs from the statement.
CREATE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    further jsonb := jsonb_strip_nulls(jsonb_build_object(
        'further_actions', nullif(attempt->'further_actions', '[]'), 'covers', nullif(attempt->'covers', '[]')));
    advice CONSTANT text := 'include that in the request for approval, as a job does if it calls this service directly; the gateway does not, '
        'unless its route has the `further_actions` and `covers` that `gateway init --guarded` drafts';
    other text;
BEGIN
    -- A denied write gets this too. Its client then asks the cluster for an approval, and the cluster reports the denial.
    IF statement IS NULL THEN
        RETURN ringfence.refusal('approval_required', CASE WHEN further = '{}' THEN '{}'
            ELSE jsonb_build_object('detail', format('this write requires an approval that also names %s; %s', further, advice)) END);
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
    IF NOT statement @> further THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object(
            'what', CASE WHEN statement @> (further - 'covers') THEN 'the resource' ELSE 'the action' END,
            'detail', format('the approval must also name %s; %s', further, advice)));
    END IF;
    IF now_unix_ms >= (statement->>'exp')::bigint * 1000 THEN
        RETURN ringfence.refusal('approval_expired');
    END IF;
    RETURN NULL;
END $$;

-- Does the work of `lack_of_approval` for an attempt with `summary`. Without a statement, only a denial keeps it from its dry run.
--
-- A statement with a summary has another fingerprint than its command, so that a guard which cannot check the seal rejects it.
CREATE FUNCTION ringfence.lack_of_sealed_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    digest text := attempt #>> '{approval,summary,sha256}';
    seal text := attempt #>> '{approval,summary,seal}';
    rejection jsonb;
BEGIN
    IF attempt->>'approval' IS NULL THEN
        -- The caller knows that an approver has denied this command, and needs no summary to report that.
        RETURN coalesce(ringfence.denial(attempt, attempt->>'resource'), CASE WHEN attempt->>'denied' = attempt->>'fingerprint'
            THEN ringfence.refusal('approval_required', '{"skips_dry_run": true}') END);
    ELSIF attempt #>> '{approval,summary}' IS NULL THEN
        RETURN ringfence.lack_of_approval(attempt, now_unix_ms);
    END IF;

    rejection := ringfence.lack_of_approval(attempt || jsonb_build_object('fingerprint',
        'sha256:' || ringfence.digest_of(concat(attempt->>'fingerprint', ' ', digest))), now_unix_ms);
    -- Comparing digests takes a time that says nothing about the right seal.
    IF rejection IS NULL AND (ringfence.digest_of(seal)
        = ringfence.digest_of(ringfence.seal(attempt, digest, regexp_replace(seal, ';[^;]*$', '')))) IS NOT TRUE
    THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the summary', 'detail',
            'this service did not make the approval''s summary for this command; send the write without an approval, and request a new one '
            'with the `summary` of the response'));
    END IF;
    RETURN rejection;
END $$;
