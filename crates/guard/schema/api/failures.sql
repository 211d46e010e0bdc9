-- A write that has not succeeded

-- Records the end of a write, and stores its receipt. It raises no rejection. `ending` is one of:
--   rolled_back   A rollback has undone the admission, or the write was refused. There is no record.
--   freed         The write had no effect, so its key can be used again. Either it is still admitted, after a rollback to a savepoint, or it
--                 is a claimed effect.
--   unexplained   The write was undone, but its handler may have had an effect outside the transaction. This blocks the key.
--   committed     The guard has sent a commit of the handler's. `status` is the handler's own 4xx, which retries then get. Without one,
--                 the outcome is unknown.
--   failed        The provider has refused a claimed effect for good, and retries get this response.
--   unknown       A claimed effect may have happened.
--
-- The other parameters are:
--   handle            Null if `begin_write` has not returned. The write then counts as `rolled_back`.
--   claims            The grant, if a rollback has undone its high-water marks. A preview raises none.
--   receipt           Stored unless the record belongs to another attempt by now. After `unexplained`, it always is.
--   columns           That member of the rejection, for an approved write that has differed from its summary.
--   seen_version      The highest version that a write with `stale_version` has expected.
--   repeats_commits   Whether changes after the handler's commit were rejected, which shows that its route commits twice.
--
-- Returns `is_recorded`, which is false if the record belongs to another attempt. After `committed`, `state` is that of the record, or null
-- if that commit has failed. With `seen_version`, `changed_fields` lists the fields that have changed since.
CREATE FUNCTION ringfence.fail_write(
    handle text, ending text DEFAULT 'rolled_back', receipt jsonb DEFAULT NULL, claims jsonb DEFAULT NULL,
    status integer DEFAULT NULL, headers jsonb DEFAULT NULL, body bytea DEFAULT NULL, reference text DEFAULT NULL,
    columns jsonb DEFAULT NULL, seen_version bigint DEFAULT NULL, repeats_commits boolean DEFAULT false, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := CASE WHEN handle IS NOT NULL THEN ringfence.attempt_of(handle, now_unix_ms) END;
    verdict jsonb := CASE WHEN handle IS NOT NULL THEN ringfence.verdict_of(handle) END;
    of_cluster text := coalesce(claims, attempt->'grant')->>'iss';
    of_tenant text := coalesce(claims, attempt->'grant')->>'tenant';
    is_recorded boolean := true;
    state text;
BEGIN
    IF claims IS NOT NULL THEN
        PERFORM ringfence.observe(ringfence.expand_grant(claims));
    ELSIF verdict ? 'failover' THEN
        -- Until the failover's time is committed, no grant counts as renewed after it.
        PERFORM ringfence.notice_failover();
    END IF;

    CASE (CASE WHEN handle IS NULL THEN 'rolled_back' ELSE ending END)
    WHEN 'rolled_back' THEN
        NULL;
    WHEN 'freed' THEN
        is_recorded := CASE WHEN verdict ? 'record_deferred' THEN ringfence.abandon() ELSE ringfence.free(attempt, (verdict->>'begun')::integer) END;
    WHEN 'unexplained' THEN
        is_recorded := ringfence.record_unknown(attempt);
    WHEN 'committed' THEN
        state := ringfence.fail_committed(attempt, status, headers, body);
        is_recorded := coalesce(state = CASE WHEN status IS NULL THEN 'unknown' ELSE 'failed' END, false);
        PERFORM ringfence.note_repeated_commits(attempt->>'undecided_route') WHERE repeats_commits AND state IS NOT NULL;
    WHEN 'failed', 'unknown' THEN
        is_recorded := ringfence.finish(attempt, status, headers, body, ending, reference, (verdict->>'begun')::integer);
    END CASE;

    IF columns IS NOT NULL AND handle IS NOT NULL THEN
        PERFORM ringfence.note_failed_approval(attempt, columns);
    END IF;
    IF is_recorded OR ending = 'unexplained' THEN
        PERFORM ringfence.queue_receipt(of_cluster, of_tenant, receipt);
    END IF;
    RETURN jsonb_build_object('is_recorded', is_recorded, 'state', state, 'changed_fields',
        CASE WHEN seen_version IS NOT NULL THEN ringfence.changed_since(of_cluster, of_tenant, attempt->>'resource', seen_version) END);
END $$;

-- Records that a route has committed twice for a person, so that it refuses agents until its owner sets `atomic`. It never waits, and
-- returns false if it would have to.
CREATE FUNCTION ringfence.close_route(undecided_route text) RETURNS boolean LANGUAGE sql AS $$
    SELECT ringfence.note_repeated_commits(undecided_route)
$$;
