-- What most writes need: the grant has been seen before, nothing newer has, and nobody is at the resource. That takes one
-- query here, where `judge` takes a dozen; it is asked about whatever this finds to be otherwise.
-- The functions here plan their queries once, for tables that grow after that: what is found by an index now must be
-- found so when there are a million rows.

-- Lets a write pass that its grant covers, where nothing is in its way: locks what `judge` would lock, and looks. Whether the
-- key was used before it leaves to whoever inserts the record: that fails then. An error `RF001` says nothing yet but that there is more to it: whoever catches it gives back the locks with all since, and asks
-- `judge`. It waits for each lock for three seconds at most, in the order of arrival; the statements after it wait for one.
--   of_lease        null where the marks tell of its end: where one of its scopes is exclusive
--   scopes          those of the grant
--   overlapping     all scopes that overlap one of them, but for those below
--   low, high, mode the ranges of what is below those that end in `/**`, and their modes
--   shared_only     those of `overlapping` that count for nothing but shared entries of the grant, and so for nothing
--   optimistic_only against other shared marks; likewise
CREATE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_all bigint := hashtextextended(of_cluster, 0);
    realm bigint := hashtextextended(of_tenant, of_all);
    name text;
    setting text := set_config('lock_timeout', '3s', true);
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
        IF (of_lease IS NULL OR NOT ringfence.is_over(of_cluster, of_lease, of_fence))
            AND (cardinality(low) = 0 OR NOT ringfence.is_newer_below(of_cluster, of_tenant, of_fence, low, high, modes))
        THEN
            setting := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true);
            setting := set_config('lock_timeout', '1s', true);
            RETURN true;
        END IF;
    END IF;
    RAISE 'there is more to it' USING ERRCODE = 'RF001';
END $$;

-- Whether the lease has ended since.
CREATE FUNCTION ringfence.is_over(of_cluster text, of_lease text, of_fence bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence);
END $$;

CREATE FUNCTION ringfence.is_newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM unnest(low, high, modes) AS below (low, high, mode)
        JOIN ringfence.marks AS mark
            ON cluster = of_cluster AND tenant = of_tenant AND scope >= below.low AND scope < below.high
        WHERE exclusive > of_fence OR (shared > of_fence AND mode <> 's') OR (optimistic > of_fence AND mode <> 'o'));
END $$;

-- Judges an attempt as `judge` does; null: it may be made, and nothing has been written of it: its record is
-- for the caller to insert. `locks` is null where the caller knows that there is more to it. It waits as `pass` does.
-- `sent_with_begin`: nobody has waited to hear whether the transaction was begun, which sets `ringfence.begun`.
CREATE FUNCTION ringfence.judge_at_once(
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
    setting text := set_config('lock_timeout', '3s', true);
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
                RETURN NULL;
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
    setting := set_config('lock_timeout', '1s', true);
    RETURN verdict;
END $$;

-- Ends the record that `judge` has begun in this transaction. True, or an error.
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
        RAISE 'the operation under this key is over' USING ERRCODE = 'RF500';
    END IF;
    RETURN true;
END $$;

UPDATE ringfence.schema_version SET version = 5;
