-- Admitting a write

-- Calls `judge`, and raises a rejection as an error. Its SQLSTATE is `RF` followed by the HTTP status, and its DETAIL is the
-- verdict. The error aborts the transaction, which also undoes the fences that `judge` raised, so the caller rolls back and then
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
-- holds locks until the end of the transaction. A rejection is returned, not raised, so that the caller can commit the fences.
CREATE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (ringfence.run_stages(ringfence.typed_attempt(attempt), attempt->'grant')).verdict;
END $$;

-- Does the work of `judge`. A permitted attempt also gets its `handle`.
--
-- The order of the stages decides which error a request gets, and is the same in the guard's other stores. PostgreSQL sets up each
-- expression that a transaction reaches, so a stage is called only if it may have something to judge.
CREATE FUNCTION ringfence.run_stages(attempt ringfence.attempt, claims jsonb, OUT verdict jsonb, OUT handle text)
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    has_options boolean := attempt.document IS NOT NULL;
    superseded_by jsonb;
    past record;
    has_failed_over boolean := false;
    now_unix_ms bigint;
    earlier_attempts integer := 0;
    entry jsonb;
    reads ringfence.read_check;
    ignored boolean;
BEGIN
    -- The checks must see what was committed while they waited for locks. A stricter level would show an older snapshot.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    superseded_by := ringfence.check_fence(claims, attempt.cluster, attempt.tenant, attempt.lease, attempt.fence,
        attempt.deadline_ms IS NOT NULL OR (attempt.document->>'alone')::boolean IS TRUE);
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(attempt.cluster, attempt.tenant, attempt.principal, attempt.key)) IS NULL;

    LOOP
        SELECT timeline, failover_unix_ms, has_several_clusters, has_protected_tables, version_floor, repeated_commits,
            EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key) AS has_key,
            EXISTS (SELECT FROM ringfence.operations WHERE cluster = attempt.cluster AND tenant = attempt.tenant
                AND resource = attempt.resource AND state IN ('running', 'unknown')) AS has_unresolved
        INTO past FROM ringfence.history WHERE is_only_row;
        IF past.timeline <> ringfence.timeline() AND NOT has_failed_over THEN
            PERFORM ringfence.notice_failover();
            has_failed_over := true;
            CONTINUE;
        END IF;
        now_unix_ms := ringfence.now_after(attempt.now_unix_ms);

        -- 1. Is this a retry? This comes first, so that a client learns the outcome of its write even after it has lost the lease.
        verdict := NULL;
        IF past.has_key OR past.has_several_clusters THEN
            SELECT * INTO verdict, earlier_attempts FROM ringfence.judge_retry(ringfence.document_of(attempt), now_unix_ms, past.has_several_clusters);
            EXIT WHEN verdict IS NOT NULL;
        END IF;

        -- 2. Does the grant cover the write?
        entry := ringfence.entry_for(claims->'scopes', attempt.resource);
        IF has_options OR NOT ringfence.allows_freely(claims, entry, attempt.action) THEN
            verdict := ringfence.cover(ringfence.document_of(attempt));
            EXIT WHEN verdict ? 'error';
        END IF;

        -- 3. Is its lease still current?
        IF superseded_by IS NOT NULL OR now_unix_ms >= (claims->>'exp')::float8 * 1000 + least(attempt.leeway_ms, 0) OR has_options
            OR has_failed_over OR coalesce((claims->>'iat')::float8, 0) * 1000 < past.failover_unix_ms + 5000
        THEN
            verdict := coalesce(ringfence.judge_lease(ringfence.document_of(attempt), superseded_by, now_unix_ms,
                past.failover_unix_ms IS NOT NULL), verdict);
            EXIT WHEN verdict ? 'error';
        END IF;

        -- 4. Has another operation done the same, or does one block the resource?
        IF past.has_unresolved OR past.has_several_clusters OR attempt.document->>'business_key' IS NOT NULL THEN
            verdict := coalesce(ringfence.judge_others(ringfence.document_of(attempt), now_unix_ms,
                past.has_several_clusters AND earlier_attempts = 0), verdict);
            EXIT WHEN verdict->>'verdict' <> 'permitted';
        END IF;

        -- 5. Can agents use this route?
        IF attempt.key LIKE '%.undo' OR has_options OR attempt.undecided_route = ANY (past.repeated_commits) THEN
            verdict := coalesce(ringfence.judge_route(ringfence.document_of(attempt), past.repeated_commits), verdict);
            EXIT WHEN verdict ? 'error';
        END IF;

        -- 6. Is the write approved, if it needs to be?
        IF verdict IS NOT NULL THEN
            verdict := ringfence.judge_approval(ringfence.document_of(attempt), verdict, now_unix_ms, past.has_protected_tables);
            EXIT WHEN verdict ? 'error';
        END IF;

        -- 7. Has its resource changed since the caller's read?
        IF past.has_protected_tables THEN
            reads := CASE WHEN has_options OR claims @> '{"scopes": [{"m": "s"}]}'
                    OR ringfence.has_further_reads(attempt.positions, CASE WHEN attempt.compare THEN attempt.resource ELSE '' END)
                THEN ringfence.judge_reads(attempt, claims, earlier_attempts > 0) ELSE ringfence.check_reads(attempt) END;
            IF reads.rejection IS NOT NULL THEN
                verdict := reads.rejection;
                EXIT;
            END IF;
        END IF;

        -- If a concurrent transaction has just committed the same business key or approval, check again, to report its outcome.
        IF NOT attempt.is_deferred THEN
            CONTINUE WHEN NOT ringfence.claim(ringfence.document_of(attempt), earlier_attempts + 1,
                jsonb_build_object('approval', verdict->'approval', 'deadline_unix_ms', now_unix_ms + attempt.deadline_ms), now_unix_ms);
        END IF;
        handle := ringfence.permit(attempt, claims, entry, verdict, reads, past.has_protected_tables,
            earlier_attempts + 1, now_unix_ms + attempt.deadline_ms, past.version_floor);
        verdict := ringfence.verdict_of(handle);
        RETURN;
    END LOOP;
END $$;

-- Begins a write that has passed all stages, and returns its handle. `further` has the members that the stages have added to its verdict.
-- The verdict is built as text, because the handle needs that, and each change of a JSON value copies it.
CREATE FUNCTION ringfence.permit(
    attempt ringfence.attempt, claims jsonb, entry jsonb, further jsonb, reads ringfence.read_check, is_tracked boolean, begun integer,
    deadline_unix_ms bigint, version_floor bigint
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    verdict text := concat('{"verdict": "permitted", "needs_approval": false, "scope": ', entry->'s', ', "mode": "', entry->>'m', '", "begun": ', begun,
        ', "deadline_unix_ms": ' || coalesce(deadline_unix_ms::text, 'null') || CASE WHEN attempt.is_deferred THEN ', "record_deferred": true' ELSE '' END,
        ', "version_floor": ' || nullif(version_floor, 0)::text, CASE WHEN is_tracked THEN ', ' || ringfence.members_text(reads) END, '}');
    handle text;
    ignored boolean;
BEGIN
    IF further IS NOT NULL THEN
        verdict := verdict::jsonb || further;
    END IF;
    handle := ringfence.handle_of(attempt, verdict);
    -- The trigger function `refuse_unguarded` reads this list of resources.
    ignored := ringfence.set_state('admitted', coalesce(ringfence.state('admitted') || E'\n', '') || attempt.resource) IS NULL;
    IF NOT is_tracked THEN
        RETURN handle;
    END IF;

    ignored := ringfence.open_write(attempt, claims, handle, reads.subject, reads.writer, reads.plain);
    IF further ? 'summary' THEN
        PERFORM ringfence.begin_summary(further->'needs_approval' = 'true');
    END IF;
    -- A route that keeps its own version must not take the guard's for it.
    IF attempt.compare IS NOT TRUE THEN
        RETURN ringfence.handle_of(attempt, (verdict::jsonb - '{protected, version, subject, families, sum}'::text[])::text);
    END IF;
    RETURN handle;
END $$;

-- Admits a write for a guard library: calls `judge`, and then locks the resource under two names. The locks make a
-- handler's read, version check and write atomic, even if there is no row to lock yet. `spelling` is the same for all IDs that may
-- name one row, and the exact ID is the name that earlier releases lock. A `permitted` verdict has two more members:
--   record_deferred   No record was inserted. The caller ends the write with `complete` or `abandon`, not `finish` or `free`.
--   is_latest         No record has a version above `version`, or is a deletion. Present only if `version` is given and the
--                     resource is not protected.
--
-- Other transactions cannot see an uncommitted record, so a resend of the request waits for the key's lock either way. The record is
-- needed early only to claim an external effect, or to occupy a business key or an approval in its unique index.
CREATE FUNCTION ringfence.enter_write(
    attempt ringfence.attempt, claims jsonb, spelling text, version bigint, OUT verdict jsonb, OUT handle text
) LANGUAGE plpgsql AS $$
DECLARE
    own_name text := attempt.cluster || ' ' || attempt.tenant || ' ' || attempt.resource;
    lock_prefix text := 'ringfence.resource ' || attempt.tenant || ' ';
    judged record;
    ignored boolean;
BEGIN
    -- The handler of a deferred write can make another guarded write in its transaction.
    IF ringfence.state('deferred') = own_name THEN
        verdict := ringfence.refusal('operation_in_progress', '{"left_ms": null}');
    ELSE
        judged := ringfence.run_stages(attempt, claims);
        verdict := judged.verdict;
        handle := judged.handle;
    END IF;
    IF handle IS NULL THEN
        handle := ringfence.handle_of(attempt, (verdict - '{headers, body}'::text[])::text);
        RETURN;
    END IF;

    ignored := pg_advisory_xact_lock(hashtextextended(lock_prefix || spelling, 0)) IS NULL;
    IF spelling <> attempt.resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended(lock_prefix || attempt.resource, 0)) IS NULL;
    END IF;
    IF attempt.is_deferred THEN
        -- A commit runs the query of every open cursor `WITH HOLD`, so this one does the job of the trigger `unfinished` without a row.
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := ringfence.set_state('deferred', own_name) IS NULL;
    END IF;
    IF version IS NOT NULL THEN
        IF NOT verdict ? 'protected' THEN
            verdict := verdict || jsonb_build_object('is_latest', ringfence.is_latest(attempt, version));
        END IF;
    END IF;
END $$;

-- Returns whether no record of the attempt's resource has a higher version, or is a deletion, which has none and sorts first.
CREATE FUNCTION ringfence.is_latest(attempt ringfence.attempt, version bigint) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    highest bigint;
BEGIN
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND resource = attempt.resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN NOT FOUND OR coalesce(highest <= version, false);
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
