-- Limits `fence_holders` to the 100,000 highest fencing tokens of each cluster and tenant. A live lease whose row was
-- deleted is bound again by its next write.

DELETE FROM ringfence.fence_holders AS holder
USING (
    SELECT fence, cluster, tenant, row_number() OVER (PARTITION BY cluster, tenant ORDER BY fence DESC) AS rank
    FROM ringfence.fence_holders
) AS ranked
WHERE ranked.rank > 100000 AND (holder.fence, holder.cluster, holder.tenant) = (ranked.fence, ranked.cluster, ranked.tenant);

-- Runs with the owner's privileges, so that a service's role needs no new ones. Skipping locked rows keeps concurrent
-- writers from waiting for each other.
CREATE FUNCTION ringfence.prune_fence_holders() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lowest_kept bigint := (SELECT fence FROM ringfence.fence_holders
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant ORDER BY fence DESC OFFSET 99999 LIMIT 1);
BEGIN
    DELETE FROM ringfence.fence_holders WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND fence IN (
        SELECT fence FROM ringfence.fence_holders
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND fence < lowest_kept AND fence <> NEW.fence
        FOR UPDATE SKIP LOCKED);
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.prune_fence_holders() FROM PUBLIC;

-- Lease IDs end in random base 32 digits, so one lease in 1,024 pays for the scan. As a trigger, this also covers the
-- guards of earlier releases.
CREATE TRIGGER prune AFTER INSERT ON ringfence.fence_holders
    FOR EACH ROW WHEN (right(NEW.lease, 2) = '00') EXECUTE FUNCTION ringfence.prune_fence_holders();

-- The functions below return the same results as before. They are cheaper for a repeated grant, and have clearer variable
-- names and error messages. `crates/guard/schema.sql` explains them.

CREATE FUNCTION ringfence.current_holder(
    of_cluster text, of_tenant text, of_incarnation text, of_lease text, of_fence bigint, scopes text[], overlapping text[]
) RETURNS SETOF boolean LANGUAGE sql STABLE AS $$
    SELECT true FROM ringfence.fence_holders
    WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
        AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_incarnation)
        AND array_fill(of_fence, ARRAY[cardinality(scopes)]) = ARRAY(
            SELECT greatest(exclusive, shared, optimistic) FROM ringfence.marks
            WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant
                AND (greatest(exclusive, shared, optimistic) > of_fence OR (exclusive = of_fence AND scope = ANY (scopes))))
$$;

CREATE OR REPLACE FUNCTION ringfence.expand_grant(claims jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF claims ? 'scopes' AND NOT claims ? 'groups' THEN
        RETURN claims;
    END IF;
    RETURN (
        SELECT jsonb_set(claims - 'groups', '{scopes}', (claims->'scopes') || coalesce(
            jsonb_agg((parent - 'n') || jsonb_build_object('s', concat_ws('/', parent->>'s', nullif(name, '')))), '[]'))
        FROM jsonb_array_elements(claims->'groups') AS parent, jsonb_array_elements_text(parent->'n') AS name);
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
    same_key ringfence.operations;
    other ringfence.operations;
    ignored boolean;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    superseded_by := ringfence.see(claims, is_external OR coalesce((attempt->>'alone')::boolean, false));
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;
    now_unix_ms := ringfence.now_of(attempt);
    LOOP
        SELECT * INTO same_key FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key FOR UPDATE;
        IF same_key.key IS NOT NULL THEN
            verdict := ringfence.earlier(same_key, attempt, retention_ms, now_unix_ms);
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

        IF attempt->>'business_key' IS NOT NULL THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
                AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
            IF other.key IS NOT NULL THEN
                IF other.state IN ('running', 'unknown') THEN
                    RETURN ringfence.unresolved(other, now_unix_ms);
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

        verdict := verdict || jsonb_build_object('begun', coalesce(same_key.begun, 0) + 1,
            'deadline_unix_ms', now_unix_ms + (attempt->>'deadline_ms')::bigint);
        IF ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) THEN
            ignored := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
            RETURN verdict;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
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

CREATE OR REPLACE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_incarnation text := claims->>'inc';
    of_fence bigint := (claims->>'fence')::bigint;
    first_scope text := claims #>> '{scopes,0,s}';
    resource text;
    overlapping text[];
    is_new_incarnation boolean;
    newest ringfence.lives;
    entry record;
    marks record;
    conflicting record;
    highest_fence bigint := of_fence;
    superseded_by jsonb;
    ignored boolean;
BEGIN
    is_new_incarnation := NOT EXISTS (SELECT FROM ringfence.lives
        WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence));

    IF NOT is_new_incarnation AND jsonb_array_length(claims->'scopes') = 1 AND claims #>> '{scopes,0,m}' = 'x'
        AND EXISTS (SELECT FROM ringfence.marks
            WHERE scope = first_scope AND cluster = of_cluster AND tenant = of_tenant AND exclusive >= of_fence)
    THEN
        ignored := ringfence.lock_scopes(of_cluster, of_tenant, ARRAY[first_scope], exclusively) IS NULL;
        resource := ringfence.resource_of(first_scope);
        overlapping := ringfence.covering(resource) || resource;
        IF EXISTS (SELECT FROM ringfence.current_holder(
            of_cluster, of_tenant, of_incarnation, claims->>'lease', of_fence, ARRAY[first_scope], overlapping))
        THEN
            IF first_scope = resource OR NOT ringfence.is_newer_below(
                of_cluster, of_tenant, of_fence, ARRAY[resource || '/'], ARRAY[resource || '0'], '{x}')
            THEN
                RETURN NULL;
            END IF;
        END IF;
    ELSE
        PERFORM ringfence.raise_marks(of_cluster, of_tenant, claims->'scopes', of_fence, exclusively, is_new_incarnation);
    END IF;
    IF is_new_incarnation THEN
        INSERT INTO ringfence.lives AS known (cluster, incarnation, witness) VALUES (of_cluster, of_incarnation, of_fence)
        ON CONFLICT (cluster) DO UPDATE SET incarnation = excluded.incarnation, witness = excluded.witness
        WHERE known.incarnation <> excluded.incarnation AND known.witness <= excluded.witness;
    END IF;
    SELECT * INTO newest FROM ringfence.lives WHERE cluster = of_cluster;
    IF newest.incarnation <> of_incarnation THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', newest.witness);
    END IF;

    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s);
        CONTINUE WHEN coalesce(greatest(marks.exclusive, marks.shared, marks.optimistic), 0) <= highest_fence;
        SELECT mark.fence, mark.mode INTO conflicting
        FROM (VALUES ('x', marks.exclusive), ('s', marks.shared), ('o', marks.optimistic)) AS mark (mode, fence)
        WHERE mark.fence > highest_fence AND (entry.m = 'x' OR entry.m <> mark.mode) ORDER BY mark.fence DESC LIMIT 1;
        IF FOUND THEN
            highest_fence := conflicting.fence;
            superseded_by := jsonb_build_object(
                'kind', 'grant', 'scope', entry.s, 'mode', conflicting.mode, 'fence', highest_fence);
        END IF;
    END LOOP;

    IF superseded_by IS NULL AND NOT claims @> '{"scopes": [{"m": "x"}]}' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO superseded_by
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = claims->>'lease' AND fence > of_fence;
    END IF;

    IF superseded_by IS NULL THEN
        INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease)
        VALUES (of_cluster, of_tenant, of_fence, claims->>'lease') ON CONFLICT DO NOTHING;
        SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) INTO superseded_by
        FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> claims->>'lease';
    END IF;
    RETURN superseded_by;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lock_scopes(
    of_cluster text, of_tenant text, scopes text[], rising boolean, entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    cluster_lock bigint := hashtextextended(of_cluster, 0);
    tenant_seed bigint := hashtextextended(of_tenant, cluster_lock);
    lock_names text[] := '{}';
    exclusive_names text[] := '{}';
    scope text;
    segment text;
    prefix text;
    lock_name text;
    ignored boolean;
BEGIN
    IF current_setting('lock_timeout') = '0' THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true) IS NULL;
    END IF;
    IF entering OR cardinality(scopes) > 32 THEN
        PERFORM pg_advisory_xact_lock(cluster_lock);
        RETURN;
    END IF;
    ignored := pg_advisory_xact_lock_shared(cluster_lock) IS NULL;

    FOREACH scope IN ARRAY scopes LOOP
        prefix := NULL;
        FOREACH segment IN ARRAY string_to_array(ringfence.resource_of(scope), '/') LOOP
            IF rising AND prefix IS NOT NULL THEN
                exclusive_names := exclusive_names || (prefix || '/');
            END IF;
            prefix := concat_ws('/', prefix, segment);
            lock_names := lock_names || prefix;
        END LOOP;
        IF right(scope, 3) = '/**' THEN
            lock_names := lock_names || (prefix || '/');
        END IF;
        IF rising THEN
            exclusive_names := exclusive_names || prefix;
        END IF;
    END LOOP;

    IF rising OR cardinality(scopes) > 1 THEN
        lock_names := ARRAY(SELECT DISTINCT name COLLATE "C" FROM unnest(lock_names || exclusive_names) AS name ORDER BY 1);
    END IF;
    FOREACH lock_name IN ARRAY lock_names LOOP
        IF lock_name = ANY (exclusive_names) THEN
            ignored := pg_advisory_xact_lock(hashtextextended(lock_name, tenant_seed)) IS NULL;
        ELSE
            ignored := pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) IS NULL;
        END IF;
    END LOOP;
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
        ignored := pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) IS NULL;
    END LOOP;
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;

    IF of_lease IS NOT NULL AND shared_only = '{}' AND optimistic_only = '{}' THEN
        can_pass := EXISTS (SELECT FROM ringfence.current_holder(of_cluster, of_tenant, of_life, of_lease, of_fence, scopes, overlapping))
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
    ELSE
        can_pass := EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_life)
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
            AND (
                SELECT bool_and(exclusive <= of_fence AND (shared <= of_fence OR scope = ANY (shared_only))
                        AND (optimistic <= of_fence OR scope = ANY (optimistic_only)))
                    AND cardinality(scopes) = count(*) FILTER (WHERE scope = ANY (scopes) AND of_fence <= CASE
                        WHEN scope = ANY (shared_only) THEN shared WHEN scope = ANY (optimistic_only) THEN optimistic
                        ELSE exclusive END)
                FROM ringfence.marks WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant)
            AND (of_lease IS NULL OR EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
                    AND NOT EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence)));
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
            AND of_fence <= greatest(exclusive, shared, optimistic));
    tries integer := 1;
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    verdict jsonb;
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
            ignored := ringfence.pass(of_cluster, of_tenant, of_life, of_lease, of_fence, of_principal, of_key, of_resource,
                locks, scopes, overlapping, shared_only, optimistic_only, low, high, modes);
            IF NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key)
            THEN
                EXIT;
            END IF;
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
    IF has_no_timeout THEN
        ignored := set_config('lock_timeout', '1s', true) IS NULL;
    END IF;
    RETURN verdict;
END $$;

CREATE OR REPLACE FUNCTION ringfence.keep(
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

INSERT INTO ringfence.migrations VALUES (9);
