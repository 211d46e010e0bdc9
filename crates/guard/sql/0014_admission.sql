-- Makes every guarded write run those checks, and binds its key to an account. `../schema.sql` explains the functions.

CREATE FUNCTION ringfence.reject(verdict jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    RAISE '%', verdict->>'error' USING DETAIL = verdict::text, ERRCODE = 'RF' || CASE verdict->>'error'
        WHEN 'out_of_scope' THEN '403' WHEN 'action_not_permitted' THEN '403'
        WHEN 'stale_version' THEN '412' WHEN 'fingerprint_conflict' THEN '422' WHEN 'answer_too_large' THEN '422' WHEN 'key_retired' THEN '422'
        WHEN 'busy' THEN '503' ELSE '409' END;
END $$;

CREATE FUNCTION ringfence.insert_record(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, state, status,
        headers, body, without_answer, ended_unix_ms, changed_to, changed_fields, account)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint', attempt->>'resource',
        attempt->>'action', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, of_state, of_status, of_headers, of_body,
        CASE WHEN of_status IS NULL THEN 'too_large' END, ringfence.now_of(attempt), made, CASE WHEN made IS NOT NULL THEN fields END,
        attempt->>'account');
    RETURN true;
END $$;

CREATE FUNCTION ringfence.track_passed(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    protection jsonb := ringfence.compare_version(attempt);
    ignored boolean;
BEGIN
    IF protection->>'verdict' = 'refused' THEN
        RETURN protection;
    END IF;
    ignored := ringfence.resume(attempt, protection);
    RETURN CASE WHEN attempt->'compare' = 'true' THEN protection || '{"verdict": "passed"}' END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.admit(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.judge(attempt);
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        PERFORM ringfence.reject(verdict);
    END IF;
    RETURN verdict;
END $$;

CREATE OR REPLACE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_principal text := claims->>'principal';
    of_key text := attempt->>'key';
    of_resource text := attempt->>'resource';
    is_external boolean := coalesce(attempt->>'deadline_ms', '') <> '';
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

        IF attempt->>'business_key' IS NOT NULL THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
                AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
            IF other.key IS NOT NULL THEN
                IF other.state IN ('running', 'unknown') THEN
                    RETURN ringfence.unresolved(other, now_unix_ms);
                END IF;
                IF other.account <> attempt->>'account' THEN
                    RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
                END IF;
                verdict := ringfence.told(other, 'reused', 9000000000000000, now_unix_ms);
                IF verdict->>'verdict' = 'done' THEN
                    PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, other);
                END IF;
                RETURN verdict;
            END IF;
        END IF;

        IF EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND state IN ('running', 'unknown') AND (principal, key) <> (of_principal, of_key)
            LIMIT 1;
            IF other.key IS NOT NULL THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            END IF;
        END IF;

        IF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('approval', attempt->'approval'->'operation');
        END IF;
        rejection := CASE WHEN right(of_key, 5) = '.undo' THEN ringfence.lack_of_step(attempt) END;
        IF rejection IS NOT NULL THEN
            RETURN rejection;
        END IF;

        IF past.has_protected_tables THEN
            protection := ringfence.compare_version(attempt);
            IF protection->>'verdict' = 'refused' THEN
                RETURN protection;
            END IF;
            verdict := verdict || CASE WHEN attempt->'compare' = 'true' THEN protection ELSE '{"tracked": true}' END;
        END IF;

        verdict := verdict || jsonb_build_object('begun', coalesce(same_key.begun, 0) + 1,
            'deadline_unix_ms', now_unix_ms + (attempt->>'deadline_ms')::bigint);
        IF past.version_floor > 0 THEN
            verdict := verdict || jsonb_build_object('version_floor', past.version_floor);
        END IF;
        IF (CASE WHEN attempt ? 'record_deferred' THEN true
            ELSE ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) END)
        THEN
            ignored := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
            IF past.has_protected_tables THEN
                ignored := ringfence.resume(attempt, protection);
            END IF;
            RETURN verdict;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_resource text := attempt->>'resource';
    enclosing text := coalesce(current_setting('ringfence.deferred', true), '');
    deferral jsonb := CASE WHEN enclosing = '' AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL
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
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := set_config('ringfence.deferred', concat_ws(' ', of_cluster, of_tenant, of_resource), true) IS NULL;
    END IF;
    IF version IS NULL OR verdict ? 'protected' THEN
        RETURN verdict || deferral;
    END IF;
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN verdict || deferral || jsonb_build_object('is_latest', NOT FOUND OR coalesce(highest <= version, false));
END $$;

CREATE OR REPLACE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN known.account <> attempt->>'account' THEN ringfence.refusal('fingerprint_conflict', '{"other_account": true}')
        WHEN known.fingerprint IS DISTINCT FROM attempt->>'fingerprint' OR known.business_key <> attempt->>'business_key' THEN
            ringfence.refusal('fingerprint_conflict',
                jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)))
        WHEN known.state IN ('succeeded', 'failed', 'canceled') THEN
            ringfence.told(known, 'replayed', retention_ms, now_unix_ms)
        WHEN ringfence.state_at(known, now_unix_ms) = 'unknown' AND coalesce(attempt->>'deadline_ms', '') <> ''
            AND coalesce((attempt->>'lookup')::boolean, false)
        THEN
            CASE WHEN known.deadline_unix_ms > now_unix_ms THEN ringfence.refusal('operation_in_progress',
                jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms)) END
        ELSE ringfence.unresolved(known, now_unix_ms) END
$$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_step(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    parts text[] := regexp_match(attempt->>'key', '^((op_[0-9A-Z]{26})\.[1-9][0-9]*)\.undo$');
    versions jsonb := nullif(attempt->'expected_versions', 'null');
    wanted numeric := CASE WHEN jsonb_array_length(versions) = 1 THEN (versions->>0)::numeric END;
    step ringfence.operations;
BEGIN
    IF parts IS NULL THEN
        RETURN NULL;
    END IF;
    SELECT * INTO step FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = parts[1]
        AND resource = attempt->>'resource' AND state = 'succeeded' AND outcome = 'created';
    IF step.key IS NULL THEN
        RETURN ringfence.refusal('invalid_transition');
    END IF;
    IF versions IS NULL OR (versions = '[]' AND step.changed_to IS NULL) OR wanted - step.changed_to = (
        SELECT count(*) FROM ringfence.operations
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key > parts[2] || '.' AND key < parts[2] || '/' AND resource = attempt->>'resource'
            AND changed_to > step.changed_to AND changed_to <= wanted AND is_unchanged IS NOT TRUE)
    THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.refusal('stale_version', jsonb_build_object('made', step.changed_to));
END $$;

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
        ended_unix_ms, account)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint',
        attempt->>'resource', attempt->>'action', attempt->>'business_key', claims->>'sub', claims->>'lease',
        (claims->>'fence')::bigint, (verdict->>'deadline_unix_ms')::bigint, verdict->>'approval',
        coalesce(of.state, 'running'), CASE WHEN of.key IS NULL THEN 'created' ELSE 'reused' END, of.reference,
        of.status, of.headers, of.body, of.without_answer, CASE WHEN of.key IS NOT NULL THEN now_unix_ms END, attempt->>'account')
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN ringfence.now_of(attempt) END
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION ringfence.free(attempt jsonb, times integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM ringfence.end_write();
    END IF;
    DELETE FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION ringfence.complete(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    ignored := ringfence.insert_record(attempt, of_status, of_headers, of_body, of_state, made, fields);
    RETURN ringfence.abandon();
END $$;

CREATE OR REPLACE FUNCTION ringfence.abandon() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    unfinished refcursor := 'ringfence_unfinished';
BEGIN
    BEGIN
        CLOSE unfinished;
    EXCEPTION WHEN invalid_cursor_name THEN
        IF coalesce(current_setting('ringfence.deferred', true), '') = '' THEN
            RAISE 'the transaction that admitted the write has ended' USING ERRCODE = 'RF500';
        END IF;
    END;
    IF current_setting('ringfence.open_key', true) <> ''
        AND current_setting('ringfence.subject', true) = split_part(current_setting('ringfence.deferred', true), ' ', 3)
    THEN
        PERFORM ringfence.end_write();
    END IF;
    RETURN set_config('ringfence.deferred', '', true) = '';
END $$;

CREATE OR REPLACE FUNCTION ringfence.retire_before(of_cluster text, of_tenant text, then_unix_ms bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    retired bigint;
BEGIN
    UPDATE ringfence.operations SET status = NULL, headers = NULL, body = NULL, without_answer = 'retired'
    WHERE tenant = of_tenant AND status IS NOT NULL AND ended_unix_ms < then_unix_ms
        AND cluster = ANY (of_cluster || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant) WHERE is_adopted));
    GET DIAGNOSTICS retired = ROW_COUNT;
    PERFORM ringfence.compact_all() FROM ringfence.history WHERE has_protected_tables;
    RETURN retired;
END $$;

CREATE OR REPLACE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.see(claims);
    PERFORM ringfence.notice_failover();
    PERFORM ringfence.notice_layouts() FROM ringfence.history WHERE is_only_row AND has_protected_tables;
END $$;

CREATE OR REPLACE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    cluster_lock bigint := hashtextextended(of_cluster, 0);
    tenant_seed bigint := hashtextextended(of_tenant, cluster_lock);
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    lacks_attempt boolean := current_setting('ringfence.has_attempt', true) IS DISTINCT FROM 'on';
    lock_name text;
    can_pass boolean;
    ignored boolean;
BEGIN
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

    IF of_lease IS NOT NULL AND shared_only = '{}' AND optimistic_only = '{}' THEN
        can_pass := EXISTS (SELECT FROM ringfence.current_holder(of_cluster, of_tenant, of_life, of_lease, of_fence, scopes, overlapping))
            AND NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
                AND ((has_protected_tables AND lacks_attempt) OR ((has_several_clusters OR timeline IS NOT NULL)
                    AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))))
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
                SELECT bool_and(exclusive <= of_fence AND (shared <= of_fence OR scope = ANY (shared_only))
                        AND (optimistic <= of_fence OR scope = ANY (optimistic_only)))
                    AND cardinality(scopes) = count(DISTINCT scope) FILTER (WHERE scope = ANY (scopes) AND of_fence <= CASE
                        WHEN scope = ANY (shared_only) THEN shared WHEN scope = ANY (optimistic_only) THEN optimistic
                        WHEN NOT is_announced THEN exclusive END)
                FROM ringfence.marks WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant)
            AND EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
                    AND NOT EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence));
    END IF;
    IF can_pass AND (cardinality(low) = 0 OR NOT ringfence.is_newer_below(of_cluster, of_tenant, of_fence, low, high, modes)) THEN
        ignored := set_config('ringfence.admitted',
            concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
        IF has_no_timeout THEN
            ignored := set_config('lock_timeout', '1s', true) IS NULL;
        END IF;
        RETURN true;
    END IF;
    RAISE 'the fast path cannot admit this write; call ringfence.judge' USING ERRCODE = 'RF001';
END $$;

CREATE OR REPLACE FUNCTION ringfence.judge_at_once(
    attempt text, of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text,
    of_key text, of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[], sent_with_begin boolean
) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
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
    IF sent_with_begin AND coalesce(current_setting('ringfence.begun', true), '') <> 'on' THEN
        RAISE 'the transaction was not begun' USING ERRCODE = 'no_active_sql_transaction';
    END IF;
    LOOP
        BEGIN
            IF NOT use_fast_path THEN
                verdict := ringfence.judge(attempt::jsonb);
                EXIT;
            END IF;
            ignored := set_config('ringfence.has_attempt', 'on', true) IS NULL;
            ignored := ringfence.pass(of_cluster, of_tenant, of_life, of_lease, of_fence, of_principal, of_key, of_resource,
                locks, scopes, overlapping, shared_only, optimistic_only, low, high, modes);
            SELECT has_protected_tables INTO is_tracked FROM ringfence.history WHERE is_only_row AND NOT EXISTS (
                SELECT FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key);
            EXIT WHEN FOUND;
            RAISE 'the key was used before' USING ERRCODE = 'RF001';
        EXCEPTION
            WHEN SQLSTATE 'RF001' THEN
                use_fast_path := false;
            WHEN deadlock_detected THEN
                tries := tries + 1;
                IF tries > 3 THEN
                    RAISE;
                END IF;
        END;
    END LOOP;
    IF is_tracked THEN
        verdict := ringfence.track_passed(attempt::jsonb);
    END IF;
    IF has_no_timeout AND current_setting('lock_timeout') = '3s' THEN
        ignored := set_config('lock_timeout', '1s', true) IS NULL;
    END IF;
    RETURN verdict;
END $$;

CREATE OR REPLACE FUNCTION ringfence.resource_in_other_cluster(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_tenant text := attempt #>> '{grant,tenant}';
    of_resource text := attempt->>'resource';
    of_action text := attempt->>'action';
    of_business_key text := attempt->>'business_key';
    candidate record;
    known ringfence.operations;
    verdict jsonb;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(attempt #>> '{grant,iss}', of_tenant) ORDER BY other LOOP
        CONTINUE WHEN NOT candidate.is_adopted AND of_business_key IS NULL;
        SELECT * INTO known FROM ringfence.operations WHERE of_business_key IS NOT NULL
            AND cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND action = of_action
            AND business_key = of_business_key AND outcome = 'created' AND state <> 'failed';
        IF FOUND AND NOT candidate.is_adopted THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        ELSIF known.account <> attempt->>'account' THEN
            RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
        ELSIF known.state NOT IN ('running', 'unknown') THEN
            verdict := ringfence.told(known, 'reused', 9000000000000000, now_unix_ms);
            IF verdict->>'verdict' = 'done' THEN
                PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, known);
            END IF;
            RETURN verdict;
        END IF;
        CONTINUE WHEN NOT candidate.is_adopted OR NOT EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown');
        IF FOUND THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

INSERT INTO ringfence.migrations VALUES (14);
