-- The stages of `judge`, in its order

-- Returns the verdict for a key that has a record. That is null if the operation may start, after so many `earlier_attempts`.
CREATE FUNCTION ringfence.judge_retry(attempt jsonb, now_unix_ms bigint, has_several_clusters boolean, OUT verdict jsonb, OUT earlier_attempts integer)
LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_principal text := attempt #>> '{grant,principal}';
    of_key text := attempt->>'key';
    retention_ms bigint := coalesce((attempt->>'retention_ms')::bigint, 86400000);
    same_key ringfence.operations;
BEGIN
    SELECT * INTO same_key FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key FOR UPDATE;
    earlier_attempts := coalesce(same_key.begun, 0);
    IF FOUND THEN
        verdict := ringfence.earlier(same_key, attempt, retention_ms, now_unix_ms);
    ELSIF has_several_clusters THEN
        verdict := ringfence.key_in_other_cluster(attempt, retention_ms, now_unix_ms);
    END IF;
END $$;

-- Returns a rejection if the lease has been superseded, if its grant has expired, or if it may have ended during a failover.
CREATE FUNCTION ringfence.judge_lease(attempt jsonb, superseded_by jsonb, now_unix_ms bigint, has_failed_over boolean) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF superseded_by IS NOT NULL THEN
        RETURN ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by));
    END IF;
    IF coalesce(attempt->'leeway_ms', '5000') <> 'null'
        AND now_unix_ms >= (claims->>'exp')::numeric * 1000 + coalesce((attempt->>'leeway_ms')::bigint, 5000)
    THEN
        RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
    END IF;

    -- After a failover, `see` binds only a lease that is known to have outlived it.
    IF has_failed_over THEN
        IF NOT EXISTS (SELECT FROM ringfence.fence_holders
            WHERE fence = (claims->>'fence')::bigint AND cluster = claims->>'iss' AND tenant = claims->>'tenant')
        THEN
            -- A grant has the time of its signature in whole seconds.
            RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease', 'failover', true, 'retry_after_ms',
                (SELECT greatest((failover_unix_ms + 5999) / 1000 * 1000 - ringfence.now_after(NULL), 0) FROM ringfence.history WHERE is_only_row)));
        END IF;
    END IF;
    RETURN NULL;
END $$;

-- Returns the verdict if an operation under another key has the attempt's business key, or blocks its resource. Otherwise returns null.
CREATE FUNCTION ringfence.judge_others(attempt jsonb, now_unix_ms bigint, in_other_clusters boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_principal text := attempt #>> '{grant,principal}';
    of_key text := attempt->>'key';
    of_resource text := attempt->>'resource';
    other ringfence.operations;
    verdict jsonb;
BEGIN
    IF in_other_clusters THEN
        verdict := ringfence.resource_in_other_cluster(attempt, now_unix_ms);
        IF verdict IS NOT NULL THEN
            RETURN verdict;
        END IF;
    END IF;

    IF attempt->>'business_key' IS NOT NULL THEN
        SELECT * INTO other FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
            AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
            AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
        IF other.key IS NOT NULL THEN
            IF other.state IN ('running', 'unknown') THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            ELSIF other.principal = ringfence.personal_principal() THEN
                RETURN ringfence.repeated_effect(other, now_unix_ms);
            ELSIF other.account <> attempt->>'account' THEN
                RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
            END IF;
            -- Its response is reused for as long as it is stored, whatever the retention.
            verdict := ringfence.told(other, 'reused', 9000000000000000, now_unix_ms);
            -- Copy the response to the new key. A rejection leaves the new key unused.
            IF verdict->>'verdict' = 'done' THEN
                PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, other);
            END IF;
            RETURN verdict;
        END IF;
    END IF;

    -- An external effect that is in progress or has an unknown outcome blocks its resource.
    -- The first query spares most writes the second, for which the planner may choose to read all records of the tenant.
    IF EXISTS (SELECT FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
    THEN
        SELECT * INTO other FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
            AND state IN ('running', 'unknown') AND without_answer IS NULL AND (principal, key) <> (of_principal, of_key)
        LIMIT 1;
        IF other.key IS NOT NULL THEN
            RETURN ringfence.unresolved(other, now_unix_ms);
        END IF;
    END IF;
    RETURN NULL;
END $$;

-- Returns a rejection for the compensation of a saga, and for a route that has committed twice without declaring `atomic`.
CREATE FUNCTION ringfence.judge_route(attempt jsonb, repeated_commits text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    -- A saga of an earlier release undoes a step under the key `OPERATION.STEP.undo`. The approval of that write names no version, and
    -- is only valid if the step has taken effect and nobody else has written since. So it must not count as an ordinary approval.
    IF right(attempt->>'key', 5) = '.undo' AND attempt->>'key' ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$' THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('compensation', true, 'detail',
            'this key belongs to the compensation of a saga, which is no longer supported; check the resource, '
            'undo the step with a write under a new key, and resolve the saga'));
    END IF;
    IF attempt->>'undecided_route' = ANY (repeated_commits) THEN
        RETURN ringfence.lack_of_atomic(attempt->>'undecided_route');
    END IF;
    RETURN NULL;
END $$;

-- Returns a rejection, or adds the approval that the write uses to the verdict of `cover`.
CREATE FUNCTION ringfence.judge_approval(attempt jsonb, verdict jsonb, now_unix_ms bigint, has_protected_tables boolean) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    is_external boolean := coalesce(attempt->>'deadline_ms', '') <> '';
    approval jsonb := attempt #> '{approval,operation}';
    rejection jsonb;
    protection jsonb;
BEGIN
    IF attempt->'summary' = 'true' THEN
        IF is_external OR attempt->'compare' IS DISTINCT FROM 'true' OR NOT has_protected_tables THEN
            RAISE 'a summary needs compare and a protected table, and cannot undo an external effect; call ringfence.protect, or remove summary'
                USING ERRCODE = 'RF500';
        END IF;
        -- A changed row may need the approval, so a statement counts even if the route's own resource needs none.
        RETURN coalesce(ringfence.lack_of_sealed_approval(attempt, now_unix_ms),
            verdict || jsonb_strip_nulls(jsonb_build_object('summary', true, 'approval', approval)));
    ELSIF ringfence.binds_resources(attempt) THEN
        RETURN coalesce(ringfence.lack_of_sealed_approval(attempt, now_unix_ms),
            verdict || jsonb_build_object('needs_approval', true, 'approval', approval));
    ELSIF (verdict->>'needs_approval')::boolean IS NOT TRUE THEN
        RETURN verdict;
    END IF;

    rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
    -- A write that is already stale must not reach an approver.
    IF rejection->>'error' = 'approval_required' AND has_protected_tables
        AND (attempt->'compare' = 'true' OR (is_external AND attempt->>'check_positions' IN ('true', 'rows')))
    THEN
        protection := (ringfence.check_reads(ringfence.typed_attempt(attempt))).rejection;
        protection := coalesce(protection, ringfence.check_shared(attempt, is_admitted => false));
        IF protection->>'error' IN ('stale_version', 'precondition_required', 'invalid_precondition') THEN
            RETURN protection;
        END IF;
    END IF;
    RETURN coalesce(rejection, verdict || jsonb_build_object('approval', approval));
END $$;

-- Does the work of `check_reads` for an attempt with options, shared scopes or checked reads, and adds the checks that those need.
CREATE FUNCTION ringfence.judge_reads(attempt ringfence.attempt, claims jsonb, is_retry boolean) RETURNS ringfence.read_check LANGUAGE plpgsql AS $$
DECLARE
    document jsonb := attempt.document;
    has_summary boolean := document @> '{"summary": true}';
    needs_writer boolean := has_summary AND attempt.positions IS NULL AND NOT ringfence.checks_positions(document);
    checked_reads text[];
    reads ringfence.read_check;
    ignored boolean;
BEGIN
    IF ringfence.has_further_reads(attempt.positions, attempt.resource) THEN
        checked_reads := ringfence.checked_reads(attempt.positions);
        ignored := ringfence.queue_behind_readers(checked_reads, attempt.resource) IS NULL;
    END IF;

    -- A write with positions has a writer ID and compacts nothing. A sum could look like a change after the summary's position.
    IF needs_writer THEN
        attempt := ringfence.typed_attempt(document || '{"positions": ""}');
    END IF;
    reads := ringfence.check_reads(attempt);
    IF needs_writer THEN
        reads.response_position := NULL;
    END IF;

    IF (reads.plain).version IS NOT NULL AND reads.rejection IS NULL AND attempt.is_deferred AND has_summary IS NOT TRUE THEN
        reads.plain := ringfence.with_plain_reads(reads.plain, attempt, claims, checked_reads, reads.writer::uuid);
        IF (reads.plain).version IS NOT NULL THEN
            RETURN reads;
        END IF;
    END IF;
    reads.plain := NULL;

    document := ringfence.document_of(attempt);
    IF reads.rejection IS NULL THEN
        reads.rejection := ringfence.check_shared(document, is_admitted => false);
    END IF;
    -- Only the retry of an effect with an unknown outcome has a record by now.
    IF is_retry AND reads.rejection ? 'detail' THEN
        reads.rejection := reads.rejection || jsonb_build_object('detail', (reads.rejection->>'detail')
            || '. An earlier request with this key may have had its effect, so keep the key when you send it again');
    END IF;
    IF reads.rejection IS NULL AND attempt.deadline_ms IS NOT NULL AND document @> '{"compare": true, "grant": {"judges_rows": true}}' THEN
        reads.rejection := ringfence.check_rules_before_effect(document, ringfence.members_of(reads));
    END IF;
    RETURN reads;
END $$;
