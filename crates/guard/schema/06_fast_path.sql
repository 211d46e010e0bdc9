-- 6. The fast path of the Rust guard
--
-- Most writes use a grant that the database has already seen, and nothing conflicts with them. `pass` confirms that with far fewer
-- queries than `judge` needs. The Rust guard makes the checks that need no database, and computes the arrays below, in
-- src/store/postgres/fast_path.rs. It also inserts the finished record itself after the write.

-- Takes the locks that `judge` would take, and returns true if the write can proceed without raising a mark. Otherwise it raises
-- `RF001`, which is not a rejection: the caller rolls back to release the locks, and then calls `judge`. This function does not
-- check whether the key has been used. If it has, the caller's insert of the record fails.
--   of_life           The grant's incarnation.
--   of_lease          The grant's lease. Null gets the full check.
--   locks             The sorted names of the scope locks.
--   scopes            The grant's scopes.
--   overlapping       The scopes that overlap them, except for those below a subtree.
--   shared_only       The members of `overlapping` that overlap only shared entries, so that their shared marks do not conflict.
--   optimistic_only   The same for optimistic entries and marks.
--   low, high, modes  For each subtree in the grant, the range of the scopes below it, and its mode.
CREATE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    cluster_lock bigint := hashtextextended(of_cluster, 0);
    tenant_seed bigint := hashtextextended(of_tenant, cluster_lock);
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    -- Changes to protected tables are checked against the attempt, which only `judge_at_once` has.
    lacks_attempt boolean := current_setting('ringfence.has_attempt', true) IS DISTINCT FROM 'on';
    lock_name text;
    can_pass boolean;
    ignored boolean;
BEGIN
    -- The same default timeouts as in `lock_scopes`.
    IF has_no_timeout THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true) IS NULL;
    END IF;
    ignored := pg_advisory_xact_lock_shared(cluster_lock) IS NULL;
    FOREACH lock_name IN ARRAY locks LOOP
        ignored := CASE WHEN right(lock_name, 1) <> '/' THEN pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) END IS NULL;
    END LOOP;
    IF cardinality(low) > 0 THEN
        FOREACH lock_name IN ARRAY locks LOOP
            ignored := CASE WHEN right(lock_name, 1) = '/' THEN ringfence.lock_below(hashtextextended(lock_name, tenant_seed), false) END IS NULL;
        END LOOP;
    END IF;
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;

    -- These queries start after the locks are held, so they see what was committed during the wait. PostgreSQL initializes every
    -- scan of a query, even one that it skips, so a grant with only exclusive scopes has a smaller query of its own.
    IF of_lease IS NOT NULL AND shared_only = '{}' AND optimistic_only = '{}' THEN
        can_pass := EXISTS (SELECT FROM ringfence.current_holder(of_cluster, of_tenant, of_life, of_lease, of_fence, scopes, overlapping))
            AND NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
                AND ((has_protected_tables AND lacks_attempt) OR ((has_several_clusters OR timeline IS NOT NULL)
                    AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))))
            -- No external effect blocks the resource.
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
    ELSE
        can_pass := EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_life)
            AND NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
                AND ((has_protected_tables AND lacks_attempt) OR ((has_several_clusters OR timeline IS NOT NULL)
                    AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))))
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
            AND (
                -- No conflicting mark is higher than the fence.
                SELECT bool_and(exclusive <= of_fence AND (shared <= of_fence OR scope = ANY (shared_only))
                        AND (optimistic <= of_fence OR scope = ANY (optimistic_only)))
                    -- The marks of all of the grant's own scopes have already been raised.
                    AND cardinality(scopes) = count(DISTINCT scope) FILTER (WHERE scope = ANY (scopes) AND of_fence <= CASE
                        WHEN scope = ANY (shared_only) THEN shared WHEN scope = ANY (optimistic_only) THEN optimistic
                        WHEN NOT is_announced THEN exclusive END)
                FROM ringfence.marks WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant)
            -- The fence is bound to this lease, and the lease has not ended.
            AND EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
                    AND NOT EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence));
    END IF;
    -- No scope below one of the grant's subtrees has a newer holder.
    IF can_pass AND (cardinality(low) = 0 OR NOT ringfence.is_newer_below(of_cluster, of_tenant, of_fence, low, high, modes)) THEN
        ignored := set_config('ringfence.admitted',
            concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
        -- The service's own statements wait for locks while the guard's are held, so they get a shorter timeout.
        IF has_no_timeout THEN
            ignored := set_config('lock_timeout', '1s', true) IS NULL;
        END IF;
        RETURN true;
    END IF;
    RAISE 'the fast path cannot admit this write; call ringfence.judge' USING ERRCODE = 'RF001';
END $$;

-- Tries `pass` and falls back to `judge`, in one round trip. Returns null if the fast path has admitted the write, and otherwise the
-- verdict of `judge`. `locks` is null if the caller knows that the fast path does not apply. `sent_with_begin` means that the caller
-- sent this call without waiting for the result of its `BEGIN`, which also sets `ringfence.begun`.
CREATE FUNCTION ringfence.judge_at_once(
    attempt text, of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text,
    of_key text, of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[], sent_with_begin boolean
) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    -- The first write of a grant has marks to raise, so it skips the fast path instead of waiting for locks that it cannot use.
    use_fast_path boolean := locks IS NOT NULL AND current_setting('transaction_isolation') = 'read committed'
        AND EXISTS (SELECT FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND scope = scopes[1]
            AND (NOT is_announced OR shared_only <> '{}' OR optimistic_only <> '{}')
            AND of_fence <= greatest(exclusive, shared, optimistic));
    tries integer := 1;
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    verdict jsonb;
    is_tracked boolean;
    ignored boolean;
BEGIN
    IF has_no_timeout THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    -- If the `BEGIN` was canceled, this call would commit by itself and leave a record that is never finished.
    IF sent_with_begin AND coalesce(current_setting('ringfence.begun', true), '') <> 'on' THEN
        RAISE 'the transaction was not begun' USING ERRCODE = 'no_active_sql_transaction';
    END IF;
    LOOP
        -- An error in this block releases the locks that the block took. That matters before `judge` takes exclusive locks: two
        -- transactions that each upgrade a shared lock would deadlock.
        BEGIN
            IF NOT use_fast_path THEN
                verdict := ringfence.judge(attempt::jsonb);
                EXIT;
            END IF;
            ignored := set_config('ringfence.has_attempt', 'on', true) IS NULL;
            ignored := ringfence.pass(of_cluster, of_tenant, of_life, of_lease, of_fence, of_principal, of_key, of_resource,
                locks, scopes, overlapping, shared_only, optimistic_only, low, high, modes);
            -- The key's lock is held now, so this sees a copy of the request that committed during the wait.
            SELECT has_protected_tables INTO is_tracked FROM ringfence.history WHERE is_only_row AND NOT EXISTS (
                SELECT FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key);
            EXIT WHEN FOUND;
            RAISE 'the key was used before' USING ERRCODE = 'RF001';
        EXCEPTION
            WHEN SQLSTATE 'RF001' THEN
                use_fast_path := false;
            WHEN deadlock_detected THEN
                -- The guard's locks cannot deadlock with each other, but they can with locks that the service takes.
                tries := tries + 1;
                IF tries > 3 THEN
                    RAISE;
                END IF;
        END;
    END LOOP;
    IF is_tracked THEN
        verdict := ringfence.track_passed(attempt::jsonb);
    END IF;
    -- A write to a protected resource already has a shorter timeout.
    IF has_no_timeout AND current_setting('lock_timeout') = '3s' THEN
        ignored := set_config('lock_timeout', '1s', true) IS NULL;
    END IF;
    RETURN verdict;
END $$;

-- Completes the fast path in a database with protected tables. Returns a rejection, a `passed` verdict with the members of
-- `compare_version`, or null for a guard that sends neither `compare` nor `check_tables`.
CREATE FUNCTION ringfence.track_passed(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    protection jsonb := ringfence.compare_reads(attempt);
    ignored boolean;
BEGIN
    IF protection->>'verdict' = 'refused' THEN
        RETURN protection;
    END IF;
    ignored := ringfence.resume(attempt, protection);
    RETURN CASE WHEN attempt->'compare' = 'true' OR attempt ? 'check_tables' THEN protection || '{"verdict": "passed"}' END;
END $$;

-- Returns whether a scope in one of the ranges has a conflicting mark above the fence. The parameters are those of `pass`.
CREATE FUNCTION ringfence.is_newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM unnest(low, high, modes) AS below (low, high, mode), ringfence.newer_below(of_cluster, of_tenant, of_fence, below.low, below.high)
        WHERE exclusive > of_fence OR (shared > of_fence AND mode <> 's') OR (optimistic > of_fence AND mode <> 'o'));
END $$;

-- Finishes the record that `judge` inserted in this transaction. Unlike `finish`, it raises an error if there is no such record, so
-- the caller can send `COMMIT` without waiting for the result.
CREATE FUNCTION ringfence.keep(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_state text, of_reference text, of_status integer,
    of_headers jsonb, of_body bytea, of_ended_unix_ms bigint, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
BEGIN
    UPDATE ringfence.operations SET state = of_state, reference = of_reference, status = of_status, headers = of_headers,
        body = of_body, without_answer = CASE WHEN of_status IS NULL THEN 'too_large' END, ended_unix_ms = of_ended_unix_ms,
        changed_to = made, changed_fields = fields
    WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key AND state = 'running';
    IF NOT FOUND THEN
        RAISE 'no operation is running under this idempotency key' USING ERRCODE = 'RF500';
    END IF;
    RETURN true;
END $$;

-- Returns whether a lease is listed in `ends`. No guard or function calls it.
CREATE FUNCTION ringfence.is_over(of_cluster text, of_lease text, of_fence bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence);
END $$;
