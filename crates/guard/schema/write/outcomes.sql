-- Recording the outcome

-- Stores the state and response of an admitted write. `made` is the resource's new version, and `fields` is a JSON array of the
-- fields that changed. A null `of_status` means that the response is too large to store, unless the state is `unknown`.
--
-- An external effect is finished in a later transaction, and a retry may have taken over its record by then. The caller therefore
-- identifies its attempt by the verdict's `begun`, passed as `times`, and the verdict's `deadline_unix_ms`, added to `attempt`. The
-- number alone is not enough, because it starts at 1 again after `free`. Returns false and changes nothing if the record belongs
-- to another attempt or is already finished.
CREATE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.is_open(attempt) THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    RETURN ringfence.update_record(ringfence.typed_attempt(attempt), times, (attempt->>'deadline_unix_ms')::bigint, of_status, of_headers, of_body,
        of_state, made, fields, of_reference);
END $$;

-- Does the work of `finish` for a write that has been checked. After a handler's own commit, it also allows the last transaction to commit.
CREATE FUNCTION ringfence.update_record(
    attempt ringfence.attempt, times integer, claimed_until bigint, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint,
    fields jsonb, of_reference text
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    is_continued boolean := ringfence.state('continued_key') = attempt.key;
    now_unix_ms bigint := ringfence.now_after(attempt.now_unix_ms);
    is_updated boolean;
    ignored boolean;
BEGIN
    -- If the database has protected tables, `settle` has done this.
    IF is_continued AND NOT ringfence.is_guarded() THEN
        PERFORM ringfence.recheck(ringfence.document_of(attempt)) WHERE ringfence.has_written();
    END IF;

    -- `|| ''` keeps the planner from searching `operations_unresolved`, which has an entry for every recent write.
    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers ELSE ringfence.kept_headers(of_headers) END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN now_unix_ms END,
        continuation = CASE WHEN of_state = 'unknown' THEN continuation END
    WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key
        AND state || '' IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce(claimed_until, deadline_unix_ms);
    is_updated := FOUND;
    IF is_continued IS NOT TRUE THEN
        RETURN is_updated;
    END IF;

    IF NOT is_updated THEN
        PERFORM ringfence.reject_resolved() WHERE NOT EXISTS (SELECT FROM ringfence.operations WHERE cluster = attempt.cluster
            AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key AND state || '' IN ('running', 'unknown'));
    END IF;
    ignored := ringfence.abandon();
    ignored := ringfence.set_state('continued_key', '') IS NULL;
    RETURN is_updated;
END $$;

-- Deletes the record of an attempt that had no effect, so that its key can be used again. It identifies the attempt and returns
-- false as `finish` does.
CREATE FUNCTION ringfence.free(attempt jsonb, times integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF ringfence.is_open(attempt) THEN
        PERFORM ringfence.end_write();
    END IF;
    DELETE FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

-- Inserts the finished record of a write that `enter_write` has deferred. The parameters are those of `finish`. Every failure is an error, so
-- the caller can send `COMMIT` without waiting for the result.
CREATE FUNCTION ringfence.complete(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb,
    of_reference text DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- The handler's first commit has inserted the record.
    IF ringfence.is_continued(attempt) THEN
        RETURN ringfence.finish(attempt, of_status, of_headers, of_body, of_state, of_reference, made => made, fields => fields);
    END IF;
    IF ringfence.is_open(attempt) THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    RETURN ringfence.insert_record(ringfence.typed_attempt(attempt), of_status, of_headers, of_body, of_state, made, fields, of_reference);
END $$;

-- Inserts the finished record of a write that has none yet, and allows its transaction to commit.
CREATE FUNCTION ringfence.insert_record(
    attempt ringfence.attempt, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb, of_reference text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    now_unix_ms bigint := ringfence.now_after(attempt.now_unix_ms);
BEGIN
    IF of_status IS NULL THEN
        of_headers := ringfence.kept_headers(of_headers);
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, state, status,
        headers, body, without_answer, ended_unix_ms, changed_to, changed_fields, account, reference)
    VALUES (attempt.cluster, attempt.tenant, attempt.principal, attempt.key, attempt.fingerprint, attempt.resource, attempt.action, attempt.run,
        attempt.lease, attempt.fence, of_state, of_status, of_headers, of_body, CASE WHEN of_status IS NULL THEN 'too_large' END, now_unix_ms,
        made, CASE WHEN made IS NOT NULL THEN fields END, attempt.account, of_reference);
    RETURN ringfence.abandon();
END $$;

-- Allows the transaction of a deferred write to commit. Raises an error if a rollback has undone `enter_write` and released its locks.
CREATE FUNCTION ringfence.abandon() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    unfinished refcursor := 'ringfence_unfinished';
BEGIN
    -- Either the cursor or the setting proves the admission, because a handler may run `CLOSE ALL` or `RESET ALL`.
    BEGIN
        CLOSE unfinished;
    EXCEPTION WHEN invalid_cursor_name THEN
        IF ringfence.state('deferred') IS NULL THEN
            RAISE 'the transaction that admitted the write has ended' USING ERRCODE = 'RF500';
        END IF;
    END;
    -- A write with a summary cannot commit until it has ended, also if its subject has another spelling than its resource.
    IF ringfence.open_key() IS NOT NULL THEN
        PERFORM ringfence.end_write() WHERE split_part(ringfence.state('deferred'), ' ', 3)
            = CASE WHEN ringfence.has_summary() THEN ringfence.current_write() #>> '{attempt,resource}' ELSE ringfence.subject() END;
    END IF;
    RETURN ringfence.set_state('deferred', '') = '';
END $$;

-- Records that a write which was rolled back may have had an effect outside its transaction. It admits nothing, because the next holder
-- needs the record most if the lease has been lost. Returns false if another attempt has taken the key or the business key since.
-- Other keys can still write to the resource, because a correct handler that had nothing to change leaves the same record.
CREATE FUNCTION ringfence.record_unknown(attempt jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    -- After a rollback to a savepoint, the write is still open.
    IF ringfence.is_open(attempt) THEN
        PERFORM ringfence.end_write();
    END IF;
    IF ringfence.state('deferred') = concat_ws(' ', claims->>'iss', claims->>'tenant', attempt->>'resource') THEN
        PERFORM ringfence.abandon();
    END IF;

    PERFORM pg_advisory_xact_lock(ringfence.lock_of_key(claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key'));
    PERFORM ringfence.claim(attempt, 1, jsonb_build_object('approval', attempt #> '{approval,operation}'), ringfence.now_of(attempt));
    IF NOT ringfence.finish(attempt, NULL, of_state => 'unknown') THEN
        RETURN false;
    END IF;

    UPDATE ringfence.operations SET without_answer = 'rolled_back'
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
    RETURN true;
END $$;
