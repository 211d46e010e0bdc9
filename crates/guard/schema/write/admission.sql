-- Admitting a write

-- Calls `judge`, and raises a rejection as an error. Its SQLSTATE is `RF` followed by the HTTP status, and its DETAIL is the
-- verdict. The error aborts the transaction, which also undoes the marks that `judge` raised, so the caller rolls back and then
-- commits a call of `observe`.
CREATE FUNCTION ringfence.admit(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.judge(attempt);
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        PERFORM ringfence.reject(verdict);
    END IF;
    RETURN verdict;
END $$;

-- Decides whether an attempt may write, and returns a verdict. If the attempt is permitted, this inserts its `running` record and
-- holds locks until the end of the transaction. A rejection is returned, not raised, so that the caller can commit the marks.
--
-- The order of the checks decides which error a request gets, and is the same in the guard's other stores.
CREATE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_principal text := claims->>'principal';
    of_key text := attempt->>'key';
    of_resource text := attempt->>'resource';
    is_external boolean := coalesce(attempt->>'deadline_ms', '') <> '';
    has_summary boolean := attempt->'summary' = 'true';
    retention_ms bigint := coalesce((attempt->>'retention_ms')::bigint, 86400000);
    superseded_by jsonb;
    now_unix_ms bigint;
    verdict jsonb;
    rejection jsonb;
    protection jsonb;
    same_key ringfence.operations;
    other ringfence.operations;
    past ringfence.history;
    ignored boolean;
BEGIN
    -- The checks must see what was committed while they waited for locks. A stricter level would show an older snapshot.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    superseded_by := ringfence.see(claims, is_external OR coalesce((attempt->>'alone')::boolean, false));
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;
    SELECT * INTO past FROM ringfence.history WHERE is_only_row;
    IF past.timeline IS NOT NULL AND past.timeline <> ringfence.timeline() THEN
        PERFORM ringfence.notice_failover();
        SELECT * INTO past FROM ringfence.history WHERE is_only_row;
    END IF;
    now_unix_ms := ringfence.now_of(attempt);
    LOOP
        -- Is this a retry? This comes first, so that a client learns the outcome of its write even after it has lost the lease.
        SELECT * INTO same_key FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key FOR UPDATE;
        IF same_key.key IS NOT NULL THEN
            verdict := ringfence.earlier(same_key, attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        ELSIF past.has_several_clusters THEN
            verdict := ringfence.key_in_other_cluster(attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        END IF;

        -- Does the grant cover the write, and is it still current?
        verdict := ringfence.cover(attempt);
        IF verdict->>'verdict' = 'refused' THEN
            RETURN verdict;
        END IF;
        IF superseded_by IS NOT NULL THEN
            RETURN ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by));
        END IF;
        IF coalesce(attempt->'leeway_ms', '5000') <> 'null'
            AND now_unix_ms >= (claims->>'exp')::numeric * 1000 + coalesce((attempt->>'leeway_ms')::bigint, 5000)
        THEN
            RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
        END IF;

        -- After a failover, `see` binds only a lease that is known to have outlived it.
        IF past.failover_unix_ms IS NOT NULL THEN
            IF NOT EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = (claims->>'fence')::bigint AND cluster = of_cluster AND tenant = of_tenant)
            THEN
                RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease', 'failover', true));
            END IF;
        END IF;

        IF past.has_several_clusters AND same_key.key IS NULL THEN
            rejection := ringfence.resource_in_other_cluster(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
        END IF;

        -- Does an operation under another key already have this business key?
        IF attempt->>'business_key' IS NOT NULL THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
                AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
            IF other.key IS NOT NULL THEN
                IF other.state IN ('running', 'unknown') THEN
                    RETURN ringfence.unresolved(other, now_unix_ms);
                END IF;
                IF other.principal = ringfence.personal_principal() THEN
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

        -- Is the resource blocked by an external effect that is in progress or has an unknown outcome?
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

        -- A saga of an earlier release undoes a step under the key `OPERATION.STEP.undo`. The approval of that write names no version, and
        -- is only valid if the step has taken effect and nobody else has written since. So it must not count as an ordinary approval.
        IF right(of_key, 5) = '.undo' AND of_key ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$' THEN
            RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('compensation', true, 'detail',
                'this key belongs to the compensation of a saga, which is no longer supported; check the resource, '
                'undo the step with a write under a new key, and resolve the saga'));
        END IF;

        IF attempt->>'undecided_route' = ANY (past.repeated_commits) THEN
            RETURN ringfence.lack_of_atomic(attempt->>'undecided_route');
        END IF;

        -- Is the write approved, if it needs to be?
        IF has_summary THEN
            IF is_external OR attempt->'compare' IS DISTINCT FROM 'true' OR NOT past.has_protected_tables THEN
                RAISE 'a summary needs compare and a protected table, and cannot undo an external effect; call ringfence.protect, or remove summary'
                    USING ERRCODE = 'RF500';
            END IF;
            -- A changed row may need the approval, so a statement counts even if the route's own resource needs none.
            rejection := ringfence.lack_of_sealed_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_strip_nulls(jsonb_build_object('summary', true, 'approval', attempt #> '{approval,operation}'));
        ELSIF ringfence.binds_resources(attempt) THEN
            rejection := ringfence.lack_of_sealed_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('needs_approval', true, 'approval', attempt #> '{approval,operation}');
        ELSIF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            -- A write that is already stale must not reach an approver.
            IF rejection->>'error' = 'approval_required' AND past.has_protected_tables
                AND (attempt->'compare' = 'true' OR (is_external AND attempt->'check_positions' = 'true'))
            THEN
                protection := ringfence.compare_reads(attempt);
                IF protection->>'error' IN ('stale_version', 'precondition_required', 'invalid_precondition') THEN
                    RETURN protection;
                END IF;
            END IF;
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('approval', attempt->'approval'->'operation');
        END IF;

        -- Is a resource of a protected table at the expected version?
        IF past.has_protected_tables THEN
            -- A write with positions has a writer ID and compacts nothing. A sum could look like a change after the summary's position.
            protection := CASE WHEN has_summary AND attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)
                THEN ringfence.compare_reads(attempt || '{"positions": ""}') - 'position' ELSE ringfence.compare_reads(attempt) END;
            IF protection->>'verdict' = 'refused' THEN
                -- Only the retry of an effect with an unknown outcome has a record by now.
                IF same_key.key IS NOT NULL AND protection ? 'detail' THEN
                    protection := protection || jsonb_build_object('detail', (protection->>'detail')
                        || '. An earlier request with this key may have had its effect, so keep the key when you send it again');
                END IF;
                RETURN protection;
            END IF;
            IF is_external AND attempt @> '{"compare": true, "grant": {"judges_rows": true}}' THEN
                rejection := ringfence.check_rules_before_effect(attempt, protection);
                IF rejection IS NOT NULL THEN
                    RETURN rejection;
                END IF;
            END IF;
            verdict := verdict || CASE WHEN attempt->'compare' = 'true' THEN protection
                ELSE protection - '{protected, version, subject, families, sum}'::text[] END;
        END IF;

        verdict := verdict || jsonb_build_object('begun', coalesce(same_key.begun, 0) + 1,
            'deadline_unix_ms', now_unix_ms + (attempt->>'deadline_ms')::bigint);
        IF past.version_floor > 0 THEN
            verdict := verdict || jsonb_build_object('version_floor', past.version_floor);
        END IF;
        -- Only `enter` sets `record_deferred`.
        IF (CASE WHEN attempt ? 'record_deferred' THEN true
            ELSE ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) END)
        THEN
            -- The trigger function `refuse_unguarded` reads this list of resources.
            ignored := ringfence.set_state('admitted',
                concat_ws(E'\n', ringfence.state('admitted'), of_resource)) IS NULL;
            IF past.has_protected_tables THEN
                ignored := ringfence.resume(attempt, protection);
            END IF;
            IF has_summary THEN
                PERFORM ringfence.begin_summary(verdict->'needs_approval' = 'true');
            END IF;
            RETURN verdict;
        END IF;
        -- A concurrent transaction has just committed the same business key or approval. Check again, to report its outcome.
    END LOOP;
END $$;

-- Admits a write of the Python or TypeScript guard: calls `judge`, and then locks the resource under two names. The locks make a
-- handler's read, version check and write atomic, even if there is no row to lock yet. `spelling` is the same for all IDs that may
-- name one row, and the exact ID is the name that earlier releases lock. A `permitted` verdict has two more members:
--   record_deferred   No record was inserted. The caller ends the write with `complete` or `abandon`, not `finish` or `free`.
--   is_latest         No record has a version above `version`, or is a deletion. Present only if `version` is given and the
--                     resource is not protected.
--
-- Other transactions cannot see an uncommitted record, so a copy of the request waits for the key's lock either way. The record is
-- needed early only to claim an external effect, or to occupy a business key or an approval in its unique index.
CREATE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_resource text := attempt->>'resource';
    -- Set if the handler of a deferred write makes another guarded write in its transaction.
    enclosing text := ringfence.state('deferred');
    deferral jsonb := CASE WHEN enclosing IS NULL AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL
        THEN '{"record_deferred": true}'::jsonb ELSE '{}' END;
    verdict jsonb;
    highest bigint;
    ignored boolean;
BEGIN
    IF enclosing = concat_ws(' ', of_cluster, of_tenant, of_resource) THEN
        RETURN ringfence.refusal('operation_in_progress', '{"left_ms": null}');
    END IF;
    verdict := ringfence.judge(jsonb_set(attempt, '{grant}', ringfence.expand_grant(attempt->'grant')) || deferral);
    IF verdict->>'verdict' <> 'permitted' THEN
        RETURN verdict;
    END IF;
    ignored := pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', of_tenant, spelling), 0)) IS NULL;
    IF spelling <> of_resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', of_tenant, of_resource), 0)) IS NULL;
    END IF;
    IF deferral <> '{}' THEN
        -- A commit runs the query of every open cursor `WITH HOLD`, so this one does the job of the trigger `unfinished` without a row.
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := ringfence.set_state('deferred', concat_ws(' ', of_cluster, of_tenant, of_resource)) IS NULL;
    END IF;
    IF version IS NULL OR verdict ? 'protected' THEN
        RETURN verdict || deferral;
    END IF;
    -- This query starts after the locks are held. A deletion has no version, and sorts first.
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN verdict || deferral || jsonb_build_object('is_latest', NOT FOUND OR coalesce(highest <= version, false));
END $$;

-- Records a grant without admitting a write, so that older holders are rejected from now on. A service calls it for a read that
-- carries a grant, and after it has rolled back a write. That rollback has also undone what the write had noticed, so this notices it again.
CREATE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.see(claims);
    PERFORM ringfence.notice_failover();
    PERFORM ringfence.notice_layouts(), ringfence.notice_start() FROM ringfence.history WHERE is_only_row AND has_protected_tables;
END $$;

-- Marks the transaction as that of a permitted attempt. Admission calls it, and so does the second transaction of an external effect.
CREATE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    writer text := verdict->>'writer';
    lock_timeout_ms text := ringfence.set_state('lock_timeout', ringfence.yield_timeout_ms());
    ignored boolean;
BEGIN
    IF ringfence.open_key() <> attempt->>'key' THEN
        IF ringfence.has_summary() AND attempt->'summary' IS DISTINCT FROM 'true' THEN
            PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
                'a route with `summary` makes a write to %s, whose route has not promised that a rollback undoes it; '
                'ask the service''s owner to declare both alike', attempt->>'resource'))));
        END IF;
        depth := ringfence.write_depth() + 1;
        state := state || jsonb_build_object('outer', ringfence.saved_write());
        writer := coalesce(ringfence.writer(), writer);
    ELSIF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;

    IF attempt->'check_tables' = 'true' THEN
        state := state || jsonb_build_object('counters', ringfence.table_counters(), 'shapes', ringfence.remember_shapes());
    END IF;

    ignored := ringfence.set_state('has_rules', CASE WHEN ringfence.row_rules(attempt) IS NULL THEN '' ELSE 'on' END) IS NULL;
    ignored := concat(ringfence.set_state('write', state::text), ringfence.set_state('depth', depth::text),
        ringfence.set_state('subject', coalesce(verdict->>'subject', attempt->>'resource')),
        ringfence.set_state('subject_state', ''), ringfence.set_state('subject_rows', '{}'),
        ringfence.set_state('run', attempt #>> '{grant,sub}'),
        ringfence.set_state('open_key', attempt->>'key'), ringfence.set_state('writer', coalesce(writer, '')),
        ringfence.set_state('summary', ''), ringfence.set_state('checks_positions', CASE WHEN ringfence.checks_positions(attempt) THEN 'on' ELSE '' END)) IS NULL;

    -- A handler may lock its rows before it changes one. Other routes keep their timeout until they change a protected table.
    IF verdict->'protected' = 'true' OR ringfence.checks_positions(attempt) THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

-- Returns the attempt in a handle from `begin_write`, with the deadline that identifies the claim of an effect.
CREATE FUNCTION ringfence.attempt_of(handle text, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    parts jsonb := handle;
BEGIN
    RETURN (parts->'attempt') || jsonb_strip_nulls(jsonb_build_object('deadline_unix_ms', parts #> '{verdict,deadline_unix_ms}', 'now_unix_ms', now_unix_ms));
END $$;

-- Returns the verdict in a handle, without a stored response.
CREATE FUNCTION ringfence.verdict_of(handle text) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$ SELECT handle::jsonb->'verdict' $$;
