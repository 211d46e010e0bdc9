-- Durable claims, no commit of an unfinished write, and respect for the caller's `lock_timeout`.

-- A record that is `running` and has no deadline would block its resource forever.
UPDATE ringfence.operations SET state = 'unknown' WHERE state = 'running' AND deadline_unix_ms IS NULL;

CREATE FUNCTION ringfence.reject_unfinished() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    IF (SELECT state = 'running' AND deadline_unix_ms IS NULL FROM ringfence.operations
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND principal = NEW.principal AND key = NEW.key)
    THEN
        RAISE 'the write to % was admitted but not finished', NEW.resource USING ERRCODE = 'RF500',
            HINT = 'Call ringfence.finish or ringfence.free before the commit. For an external effect, set deadline_ms.';
    END IF;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER unfinished AFTER INSERT ON ringfence.operations DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.state = 'running' AND NEW.deadline_unix_ms IS NULL) EXECUTE FUNCTION ringfence.reject_unfinished();

-- As in step 3. The claim of an external effect needs a positive deadline, and its commit is synchronous.
CREATE OR REPLACE FUNCTION ringfence.claim(
    attempt jsonb, times integer, verdict jsonb, now_unix_ms bigint, of ringfence.operations DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF (attempt->>'deadline_ms')::bigint <= 0 THEN
        RAISE 'deadline_ms is %, but must be positive', attempt->>'deadline_ms' USING ERRCODE = 'RF400',
            DETAIL = ringfence.refusal('invalid_field', '{"field": "deadline_ms"}')::text;
    END IF;
    IF attempt->>'deadline_ms' IS NOT NULL AND current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- The caller may have set all constraints to immediate.
    SET CONSTRAINTS ringfence.unfinished DEFERRED;
    IF times > 1 THEN
        UPDATE ringfence.operations SET state = 'running', run = claims->>'sub', lease = claims->>'lease',
            fence = (claims->>'fence')::bigint, begun = times, deadline_unix_ms = (verdict->>'deadline_unix_ms')::bigint,
            approval = verdict->>'approval'
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = attempt->>'key';
        RETURN true;
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, business_key, run,
        lease, fence, deadline_unix_ms, approval, state, outcome, reference, status, headers, body, without_answer,
        ended_unix_ms)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint',
        attempt->>'resource', attempt->>'action', attempt->>'business_key', claims->>'sub', claims->>'lease',
        (claims->>'fence')::bigint, (verdict->>'deadline_unix_ms')::bigint, verdict->>'approval',
        coalesce(of.state, 'running'), CASE WHEN of.key IS NULL THEN 'created' ELSE 'reused' END, of.reference,
        of.status, of.headers, of.body, of.without_answer, CASE WHEN of.key IS NOT NULL THEN now_unix_ms END)
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- As in step 3. A different business key is a conflict too.
CREATE OR REPLACE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN known.fingerprint IS DISTINCT FROM attempt->>'fingerprint' OR known.business_key <> attempt->>'business_key' THEN
            ringfence.refusal('fingerprint_conflict',
                jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)))
        WHEN known.state IN ('succeeded', 'failed', 'canceled') THEN
            ringfence.told(known, 'replayed', retention_ms, now_unix_ms)
        WHEN ringfence.state_at(known, now_unix_ms) = 'unknown' AND coalesce(attempt->>'deadline_ms', '') <> ''
            AND coalesce((attempt->>'lookup')::boolean, false)
        THEN
            -- Whoever asked the provider before that could find nothing of a call that is still on its way.
            CASE WHEN known.deadline_unix_ms > now_unix_ms THEN ringfence.refusal('operation_in_progress',
                jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms)) END
        ELSE ringfence.unresolved(known, now_unix_ms) END
$$;

-- As in step 5, with the default timeouts only if the caller has set none.
CREATE OR REPLACE FUNCTION ringfence.judge_at_once(
    attempt text, of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text,
    of_key text, of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[], sent_with_begin boolean
) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    -- A grant that comes for the first time has marks to raise: it need not wait to be told so.
    looking boolean := locks IS NOT NULL AND current_setting('transaction_isolation') = 'read committed'
        AND EXISTS (SELECT FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND scope = scopes[1]
            AND of_fence <= greatest(exclusive, shared, optimistic));
    tries integer := 1;
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    setting text := CASE WHEN has_no_timeout THEN set_config('lock_timeout', '3s', true) END;
    verdict jsonb;
BEGIN
    -- A `BEGIN` that was canceled lets what was sent behind it be done by itself: it would leave a record that nobody ends.
    IF sent_with_begin AND coalesce(current_setting('ringfence.begun', true), '') <> 'on' THEN
        RAISE 'the transaction was not begun' USING ERRCODE = 'no_active_sql_transaction';
    END IF;
    <<judging>> LOOP
        -- What fails in this block gives back the locks that it took: to ask for stronger ones while others hold the same
        -- weak ones would close a circle.
        BEGIN
            IF NOT looking THEN
                verdict := ringfence.judge(attempt::jsonb);
                EXIT judging;
            END IF;
            looking := ringfence.pass(of_cluster, of_tenant, of_life, of_lease, of_fence, of_principal, of_key, of_resource,
                locks, scopes, overlapping, shared_only, optimistic_only, low, high, modes);
            -- After the locks, so that it sees what was committed while this waited for them.
            IF NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key)
            THEN
                EXIT judging;
            END IF;
            RAISE 'the key was used before' USING ERRCODE = 'RF001';
        EXCEPTION
            WHEN SQLSTATE 'RF001' THEN
                looking := false;
            WHEN deadlock_detected THEN
                -- With statements of the service: those of these functions close no circle.
                tries := tries + 1;
                IF tries > 3 THEN
                    RAISE;
                END IF;
        END;
    END LOOP;
    setting := CASE WHEN has_no_timeout THEN set_config('lock_timeout', '1s', true) END;
    RETURN verdict;
END $$;

-- Likewise, as in step 6.
CREATE OR REPLACE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_all bigint := hashtextextended(of_cluster, 0);
    realm bigint := hashtextextended(of_tenant, of_all);
    name text;
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    setting text := CASE WHEN has_no_timeout THEN set_config('lock_timeout', '3s', true) END;
    idle text := CASE WHEN current_setting('idle_in_transaction_session_timeout') = '0'
        THEN set_config('idle_in_transaction_session_timeout', '10s', true) END;
    taken boolean := pg_advisory_xact_lock_shared(of_all) IS NULL;
BEGIN
    FOREACH name IN ARRAY locks LOOP
        taken := pg_advisory_xact_lock_shared(hashtextextended(name, realm)) IS NULL;
    END LOOP;
    taken := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;
    -- A query of its own, so that it sees what was committed while this waited.
    IF EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_life)
        AND NOT EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        AND (
            SELECT bool_and(exclusive <= of_fence AND (shared <= of_fence OR scope = ANY (shared_only))
                    AND (optimistic <= of_fence OR scope = ANY (optimistic_only)))
                -- Its own marks are raised.
                AND cardinality(scopes) = count(*) FILTER (WHERE scope = ANY (scopes) AND of_fence <= CASE
                    WHEN scope = ANY (shared_only) THEN shared WHEN scope = ANY (optimistic_only) THEN optimistic
                    ELSE exclusive END)
            FROM ringfence.marks WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant)
    THEN
        -- Queries that few need are not even made ready for the others.
        IF (of_lease IS NULL OR EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
                    AND NOT EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence)))
            AND (cardinality(low) = 0 OR NOT ringfence.is_newer_below(of_cluster, of_tenant, of_fence, low, high, modes))
        THEN
            setting := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true);
            setting := CASE WHEN has_no_timeout THEN set_config('lock_timeout', '1s', true) END;
            RETURN true;
        END IF;
    END IF;
    RAISE 'there is more to it' USING ERRCODE = 'RF001';
END $$;

INSERT INTO ringfence.migrations VALUES (8);
