-- Records revocations without waiting for writes, and protects a database after a restore, a failover or the replacement of its
-- cluster. It also matches rules with `*`. `../schema.sql` explains the tables and functions.

-- This waits for the writes in progress, which hold the earlier form of the locks.
ALTER TABLE ringfence.marks ADD COLUMN is_announced boolean NOT NULL DEFAULT false,
    DROP CONSTRAINT marks_pkey, ADD PRIMARY KEY (scope, cluster, tenant, is_announced);

CREATE TABLE ringfence.history (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    version_floor bigint NOT NULL DEFAULT 0,
    timeline text,
    failover_unix_ms bigint,
    has_several_clusters boolean NOT NULL DEFAULT false
);
INSERT INTO ringfence.history (has_several_clusters) SELECT count(*) > 1 FROM ringfence.lives;

CREATE TABLE ringfence.cluster_decisions (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    other text COLLATE "C" NOT NULL,
    decision text NOT NULL,
    PRIMARY KEY (cluster, tenant, other)
);
DO $$ BEGIN
    PERFORM ringfence.copy_privileges('ringfence.operations', 'ringfence.history');
    PERFORM ringfence.copy_privileges('ringfence.operations', 'ringfence.cluster_decisions');
END $$;

CREATE FUNCTION ringfence.joins_holders(of_cluster text, of_tenant text, of_scope text, mode text, of_fence bigint) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    announced bigint;
    presented bigint;
    highest record;
BEGIN
    SELECT max(fence) FILTER (WHERE is_announced), max(fence) FILTER (WHERE NOT is_announced) INTO announced, presented
    FROM ringfence.marks_at(of_cluster, of_tenant, ARRAY[of_scope]),
        LATERAL (SELECT CASE mode WHEN 's' THEN shared ELSE optimistic END AS fence) AS own;
    IF coalesce(announced, 0) < of_fence OR presented IS NULL THEN
        RETURN false;
    END IF;
    highest := ringfence.overlapping(of_cluster, of_tenant, of_scope);
    RETURN presented > greatest(highest.exclusive, CASE mode WHEN 's' THEN highest.optimistic ELSE highest.shared END);
END $$;

CREATE FUNCTION ringfence.lock_below(lock_id bigint, rising boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF NOT rising THEN
        FOR part IN 0..15 LOOP
            ignored := pg_advisory_xact_lock_shared(lock_id # part) IS NULL;
        END LOOP;
        RETURN;
    END IF;
    FOR pause_ms IN 1..14 LOOP
        FOR part IN 0..15 LOOP
            IF pg_try_advisory_xact_lock(lock_id # part) THEN
                RETURN;
            END IF;
        END LOOP;
        PERFORM pg_sleep(pause_ms / 1000.0);
    END LOOP;
    PERFORM pg_advisory_xact_lock(lock_id # (pg_backend_pid() % 16));
END $$;

CREATE FUNCTION ringfence.next_version(current bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN greatest(current, (SELECT version_floor FROM ringfence.history WHERE is_only_row), 0) + 1;
END $$;

CREATE FUNCTION ringfence.skip_versions() RETURNS bigint LANGUAGE sql SET enable_seqscan = on AS $$
    UPDATE ringfence.history SET version_floor = (1 << 20) + floor(random() * (1 << 22)) + greatest(version_floor,
        (SELECT max(changed_to) FROM ringfence.operations WHERE changed_to < version_floor + (1 << 30)))
    WHERE is_only_row RETURNING version_floor
$$;

CREATE FUNCTION ringfence.reseed(claims jsonb, scopes text[] DEFAULT '{**}') RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_fence bigint := (claims->>'fence')::bigint;
    previous_fence bigint;
    resources bigint;
    uncovered bigint;
BEGIN
    PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
    SELECT max(greatest(exclusive, shared, optimistic)) INTO previous_fence
    FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND NOT is_announced;
    SELECT count(*), count(*) FILTER (WHERE NOT coalesce('**' = ANY (scopes) OR scopes && (ringfence.covering(resource) || resource), false))
    INTO resources, uncovered
    FROM (SELECT DISTINCT resource FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant) AS written;
    IF uncovered = resources THEN
        scopes := '{**}';
        uncovered := 0;
    END IF;
    PERFORM ringfence.observe(claims);
    PERFORM ringfence.learn(of_cluster, of_tenant, jsonb_build_array(jsonb_build_object('fence', of_fence,
        'scopes', (SELECT jsonb_agg(jsonb_build_object('s', scope, 'm', 'x')) FROM unnest(scopes) AS scope))), 0);
    DELETE FROM ringfence.fence_holders WHERE cluster = of_cluster AND tenant = of_tenant AND fence < of_fence AND '**' = ANY (scopes);
    RETURN jsonb_build_object('fence', of_fence, 'previous_fence', previous_fence, 'scopes', scopes, 'resources', resources,
        'uncovered', uncovered, 'version_floor', ringfence.skip_versions());
END $$;

CREATE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) || '/' || 'ringfence.history'::regclass::oid END;
END $$;

CREATE FUNCTION ringfence.watch_timeline(enabled boolean DEFAULT true) RETURNS void LANGUAGE sql AS $$
    UPDATE ringfence.history SET timeline = CASE WHEN enabled THEN ringfence.timeline() END
    WHERE is_only_row AND (timeline IS NULL) = enabled
$$;

CREATE FUNCTION ringfence.notice_failover() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE ringfence.history SET timeline = ringfence.timeline(), failover_unix_ms = ringfence.now_of('{}')
    WHERE is_only_row AND timeline IS NOT NULL AND timeline <> ringfence.timeline();
    IF FOUND THEN
        DELETE FROM ringfence.fence_holders WHERE fence > 0;
        RAISE WARNING 'ringfence: the database has a new timeline; leases must be renewed, and versions continue above %',
            ringfence.skip_versions();
    END IF;
END $$;

CREATE FUNCTION ringfence.needs_full_check(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_resource text, known_timeline text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    of_other text;
    adopted boolean;
BEGIN
    FOR of_other, adopted IN SELECT * FROM ringfence.other_clusters(of_cluster, of_tenant) LOOP
        IF EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_other AND tenant = of_tenant AND principal = of_principal AND key = of_key)
            OR adopted AND EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN known_timeline IS NOT NULL AND known_timeline <> ringfence.timeline();
END $$;

CREATE FUNCTION ringfence.other_clusters(of_cluster text, of_tenant text) RETURNS TABLE (other text, is_adopted boolean)
LANGUAGE sql STABLE AS $$
    SELECT lives.cluster, decision IS NOT NULL FROM ringfence.lives
    LEFT JOIN ringfence.cluster_decisions AS decided
        ON decided.cluster = of_cluster AND tenant = of_tenant AND decided.other = lives.cluster
    WHERE lives.cluster > '' AND lives.cluster <> of_cluster AND decision IS DISTINCT FROM 'discard'
$$;

CREATE FUNCTION ringfence.undecided_clusters(of_cluster text, of_tenant text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('cluster', other, 'records', records, 'unresolved', unresolved) ORDER BY other), '[]')
    FROM ringfence.other_clusters(of_cluster, of_tenant), LATERAL (
        SELECT count(*) AS records, count(*) FILTER (WHERE state IN ('running', 'unknown')) AS unresolved
        FROM ringfence.operations WHERE cluster = other AND tenant = of_tenant AND NOT is_adopted) AS counted
    WHERE records > 0
$$;

CREATE FUNCTION ringfence.decide_cluster(of_cluster text, of_tenant text, of_other text, of_decision text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(of_decision, '') NOT IN ('adopt', 'discard') THEN
        RAISE 'the decision is %; use adopt or discard', of_decision USING ERRCODE = 'RF400';
    END IF;
    IF of_other = of_cluster OR NOT EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_other) THEN
        RAISE '% is not another cluster that has used this database; see ringfence.undecided_clusters', of_other USING ERRCODE = 'RF400';
    END IF;
    INSERT INTO ringfence.cluster_decisions VALUES (of_cluster, of_tenant, of_other, of_decision)
    ON CONFLICT (cluster, tenant, other) DO UPDATE SET decision = of_decision;
END $$;

CREATE FUNCTION ringfence.key_in_other_cluster(attempt jsonb, retention_ms bigint, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    candidate record;
    known ringfence.operations;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(claims->>'iss', claims->>'tenant') ORDER BY other LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
        IF FOUND AND candidate.is_adopted THEN
            RETURN ringfence.earlier(known, attempt - 'lookup', retention_ms, now_unix_ms);
        ELSIF known.resource = attempt->>'resource' THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.resource_in_other_cluster(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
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
        IF past.version_floor > 0 THEN
            verdict := verdict || jsonb_build_object('version_floor', past.version_floor);
        END IF;
        IF (CASE WHEN attempt ? 'record_deferred' THEN true
            ELSE ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) END)
        THEN
            ignored := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
            RETURN verdict;
        END IF;
    END LOOP;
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
    RETURN retired;
END $$;

CREATE OR REPLACE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$ BEGIN PERFORM ringfence.see(claims); PERFORM ringfence.notice_failover(); END $$;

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
            WHERE scope = first_scope AND cluster = of_cluster AND tenant = of_tenant AND NOT is_announced AND exclusive >= of_fence)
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
    ELSIF NOT is_new_incarnation AND jsonb_array_length(claims->'scopes') = 1 AND claims #>> '{scopes,0,m}' = 'x' THEN
        ignored := ringfence.lock_scopes(of_cluster, of_tenant, ARRAY[first_scope], true) IS NULL;
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive) VALUES (of_cluster, of_tenant, first_scope, of_fence)
        ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive);
    ELSE
        PERFORM ringfence.raise_marks(of_cluster, of_tenant, claims->'scopes', of_fence, exclusively, is_new_incarnation);
    END IF;
    IF is_new_incarnation THEN
        INSERT INTO ringfence.lives AS known (cluster, incarnation, witness) VALUES (of_cluster, of_incarnation, of_fence)
        ON CONFLICT (cluster) DO UPDATE SET incarnation = excluded.incarnation, witness = excluded.witness
        WHERE known.incarnation <> excluded.incarnation AND known.witness <= excluded.witness;
        PERFORM FROM ringfence.history WHERE is_only_row AND NOT has_several_clusters FOR UPDATE;
        UPDATE ringfence.history SET has_several_clusters = true
        WHERE is_only_row AND NOT has_several_clusters AND EXISTS (SELECT FROM ringfence.lives WHERE cluster > '' AND cluster <> of_cluster);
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
        SELECT of_cluster, of_tenant, of_fence, claims->>'lease'
        WHERE NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
            AND (coalesce((claims->>'iat')::numeric, 0) * 1000 < failover_unix_ms + 5000
                OR (timeline IS NOT NULL AND timeline <> ringfence.timeline())))
        ON CONFLICT DO NOTHING;
        SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) INTO superseded_by
        FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> claims->>'lease';
    END IF;
    RETURN superseded_by;
END $$;

CREATE OR REPLACE FUNCTION ringfence.current_holder(
    of_cluster text, of_tenant text, of_incarnation text, of_lease text, of_fence bigint, scopes text[], overlapping text[]
) RETURNS SETOF boolean LANGUAGE sql STABLE AS $$
    SELECT true FROM ringfence.fence_holders
    WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
        AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_incarnation)
        AND array_fill(of_fence, ARRAY[cardinality(scopes)]) = ARRAY(
            SELECT greatest(exclusive, shared, optimistic) FROM ringfence.marks
            WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant
                AND (greatest(exclusive, shared, optimistic) > of_fence OR (exclusive = of_fence AND NOT is_announced AND scope = ANY (scopes))))
$$;

CREATE OR REPLACE FUNCTION ringfence.raise_marks(
    of_cluster text, of_tenant text, entries jsonb, of_fence bigint DEFAULT NULL, exclusively boolean DEFAULT false,
    entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    scopes text[];
    rising boolean;
BEGIN
    SELECT array_agg(entry.s), bool_or(coalesce(
        CASE entry.m WHEN 'x' THEN exclusive WHEN 's' THEN shared ELSE optimistic END, 0) < coalesce(entry.fence, of_fence)
            AND (entry.m = 'x' OR NOT ringfence.joins_holders(of_cluster, of_tenant, entry.s, entry.m, coalesce(entry.fence, of_fence))))
    INTO scopes, rising
    FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint)
    LEFT JOIN LATERAL ringfence.marks_at(of_cluster, of_tenant, ARRAY[entry.s]) AS mark ON NOT is_announced;
    PERFORM ringfence.lock_scopes(of_cluster, of_tenant, scopes, exclusively OR rising, entering);
    IF rising THEN
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic)
        SELECT of_cluster, of_tenant, s, coalesce(max(seen) FILTER (WHERE m = 'x'), 0),
            coalesce(max(seen) FILTER (WHERE m = 's'), 0), coalesce(max(seen) FILTER (WHERE m = 'o'), 0)
        FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint),
            LATERAL (SELECT coalesce(fence, of_fence) AS seen) AS known
        GROUP BY s
        ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
            shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic);
    END IF;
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
    IF cardinality(scopes) > 32 THEN
        scopes := ARRAY(SELECT DISTINCT split_part(name, '/', 1) || '/**' FROM unnest(scopes) AS name);
        entering := entering OR cardinality(scopes) > 4;
    END IF;
    IF entering THEN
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
        lock_names := ARRAY(SELECT name FROM unnest(lock_names || exclusive_names) AS name
            GROUP BY name ORDER BY right(name, 1) = '/', name COLLATE "C");
    END IF;
    FOREACH lock_name IN ARRAY lock_names LOOP
        IF right(lock_name, 1) = '/' THEN
            ignored := ringfence.lock_below(hashtextextended(lock_name, tenant_seed), lock_name = ANY (exclusive_names)) IS NULL;
        ELSIF lock_name = ANY (exclusive_names) THEN
            ignored := pg_advisory_xact_lock(hashtextextended(lock_name, tenant_seed)) IS NULL;
        ELSE
            ignored := pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) IS NULL;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.overlapping(
    of_cluster text, of_tenant text, of_scope text, OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    resource text := ringfence.resource_of(of_scope);
    above text[] := ringfence.covering(resource) || ARRAY[resource, '**'];
BEGIN
    SELECT max(mark.exclusive), max(mark.shared), max(mark.optimistic) INTO exclusive, shared, optimistic
    FROM ringfence.marks_at(of_cluster, of_tenant, above) AS mark;
    IF of_scope <> resource THEN
        SELECT greatest(overlapping.exclusive, max(mark.exclusive)), greatest(overlapping.shared, max(mark.shared)),
            greatest(overlapping.optimistic, max(mark.optimistic))
        INTO exclusive, shared, optimistic
        FROM ringfence.marks AS mark
        WHERE mark.cluster = of_cluster AND mark.tenant = of_tenant
            AND mark.scope >= resource || '/' AND mark.scope < resource || '0';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.learn(of_cluster text, of_tenant text, events jsonb, now_unix_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('lock_timeout') = '0' THEN
        PERFORM set_config('lock_timeout', '3s', true);
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', '10s', true);
    END IF;
    PERFORM ringfence.notice_failover();
    INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic, is_announced)
    SELECT of_cluster, of_tenant, s,
        coalesce(max(greatest(fence, CASE WHEN ended <> 'released' THEN end_fence END)) FILTER (WHERE m = 'x'), 0),
        coalesce(max(fence) FILTER (WHERE m = 's'), 0), coalesce(max(fence) FILTER (WHERE m = 'o'), 0), true
    FROM jsonb_to_recordset(events) AS event (fence bigint, scopes jsonb, ended text, end_fence bigint),
        jsonb_to_recordset(scopes) AS entry (s text, m text)
    GROUP BY s ORDER BY s
    ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
        shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic)
    WHERE excluded.exclusive > mark.exclusive OR excluded.shared > mark.shared OR excluded.optimistic > mark.optimistic;
    DELETE FROM ringfence.ends WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.ends AS known (cluster, lease, fence, until_unix_ms)
    SELECT of_cluster, event->>'lease', max((event->>'end_fence')::bigint), now_unix_ms + 2 * 3600000
    FROM jsonb_array_elements(events) AS event
    WHERE event->>'ended' <> 'released' AND event->>'end_fence' IS NOT NULL
        AND NOT EXISTS (SELECT FROM jsonb_array_elements(event->'scopes') AS scope WHERE scope->>'m' = 'x')
    GROUP BY event->>'lease' ORDER BY event->>'lease'
    ON CONFLICT (cluster, lease) DO UPDATE SET
        fence = excluded.fence, until_unix_ms = greatest(known.until_unix_ms, excluded.until_unix_ms);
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
                AND (has_several_clusters OR timeline IS NOT NULL)
                AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))
            AND NOT EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
    ELSE
        can_pass := EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_life)
            AND NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
                AND (has_several_clusters OR timeline IS NOT NULL)
                AND ringfence.needs_full_check(of_cluster, of_tenant, of_principal, of_key, of_resource, timeline))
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

CREATE FUNCTION ringfence.pattern_covers(pattern text, resource text) RETURNS boolean
LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT bool_and(CASE
        WHEN wanted IS NULL OR wanted = '**' THEN right(pattern, 3) = '/**'
        ELSE segment IS NOT NULL AND wanted IN ('*', segment) END)
    FROM unnest(string_to_array(pattern, '/'), string_to_array(resource, '/')) AS pair (wanted, segment)
$$;

CREATE OR REPLACE FUNCTION ringfence.rules_require_approval(rules jsonb, resource text, action text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce((
        SELECT (rule->>'apr')::boolean FROM jsonb_array_elements(rules) WITH ORDINALITY AS listed (rule, number)
        WHERE coalesce(ringfence.pattern_covers(rule->>'p', resource), rule->>'s' = ANY (ringfence.covering(resource) || resource))
            AND (coalesce(rule->'a', '["*"]') ?| ARRAY['*', action]
                OR ((rule->>'apr')::boolean AND lower((rule->>'a') COLLATE "C")::jsonb ? lower(action COLLATE "C")))
        ORDER BY number LIMIT 1), false)
$$;

CREATE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb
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
    IF version IS NULL THEN
        RETURN verdict || deferral;
    END IF;
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN verdict || deferral || jsonb_build_object('is_latest', NOT FOUND OR coalesce(highest <= version, false));
END $$;

CREATE FUNCTION ringfence.reject_commit() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the write to % was admitted but not finished', split_part(current_setting('ringfence.deferred'), ' ', 3) USING ERRCODE = 'RF500';
END $$;

CREATE FUNCTION ringfence.complete(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, state, status,
        headers, body, without_answer, ended_unix_ms, changed_to, changed_fields)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint', attempt->>'resource',
        attempt->>'action', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, of_state, of_status, of_headers, of_body,
        CASE WHEN of_status IS NULL THEN 'too_large' END, ringfence.now_of(attempt), made, CASE WHEN made IS NOT NULL THEN fields END);
    RETURN ringfence.abandon();
END $$;

CREATE FUNCTION ringfence.abandon() RETURNS boolean LANGUAGE plpgsql AS $$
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
    RETURN set_config('ringfence.deferred', '', true) = '';
END $$;

INSERT INTO ringfence.migrations VALUES (10);
