-- Functions that only the guards of the previous release call, while their replicas are replaced

-- Calls `enter_write` for an attempt in JSON.
CREATE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    attempt := jsonb_set(attempt, '{grant}', ringfence.expand_grant(attempt->'grant'));
    IF ringfence.state('deferred') IS NULL AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL THEN
        attempt := attempt || '{"record_deferred": true}';
    END IF;
    RETURN (ringfence.enter_write(ringfence.typed_attempt(attempt), attempt->'grant', spelling, version)).verdict;
END $$;

-- Sends the caller to `judge`, as `RF001` always has.
CREATE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'call ringfence.judge' USING ERRCODE = 'RF001';
END $$;

-- Calls `judge`. `sent_with_begin` means that the caller has not waited for the result of its `BEGIN`.
CREATE FUNCTION ringfence.judge_at_once(
    attempt text, of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text,
    of_key text, of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[], sent_with_begin boolean
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    verdict jsonb;
BEGIN
    -- If the `BEGIN` was canceled, this call would commit by itself and leave a record that is never finished.
    IF sent_with_begin AND ringfence.state('begun') IS DISTINCT FROM 'on' THEN
        RAISE 'the transaction was not begun' USING ERRCODE = 'no_active_sql_transaction';
    END IF;
    verdict := ringfence.judge(attempt::jsonb);
    -- A write to a protected resource already has a shorter timeout.
    IF has_no_timeout AND current_setting('lock_timeout') = '3s' THEN
        PERFORM set_config('lock_timeout', '1s', true);
    END IF;
    RETURN verdict;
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
