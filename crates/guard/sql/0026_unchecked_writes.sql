-- Notices more of the writes and restores that could lose an edit. `../schema/` explains the tables and functions.

ALTER TABLE ringfence.history ADD COLUMN repeated_commits text[] NOT NULL DEFAULT '{}';

-- Lets a lease on a subtree skip the older marks. People's writes do not use this table. An operator may have built the index concurrently.
CREATE INDEX IF NOT EXISTS marks_by_fence ON ringfence.marks
    ((cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1)), greatest(exclusive, shared, optimistic));

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

DROP FUNCTION ringfence.overlapping;
DROP FUNCTION ringfence.is_truncated;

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
    has_summary boolean := attempt->'summary' = 'true';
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
                IF other.principal = ringfence.personal_principal() THEN
                    RETURN ringfence.repeated_effect(other, now_unix_ms);
                ELSIF other.account <> attempt->>'account' THEN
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
                AND state IN ('running', 'unknown') AND without_answer IS NULL AND (principal, key) <> (of_principal, of_key)
            LIMIT 1;
            IF other.key IS NOT NULL THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            END IF;
        END IF;

        IF right(of_key, 5) = '.undo' AND of_key ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$' THEN
            RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('compensation', true, 'detail',
                'this key belongs to the compensation of a saga, which is no longer supported; check the resource, '
                'undo the step with a write under a new key, and resolve the saga'));
        END IF;

        IF attempt->>'undecided_route' = ANY (past.repeated_commits) THEN
            RETURN ringfence.lack_of_atomic(attempt->>'undecided_route');
        END IF;

        IF has_summary THEN
            IF is_external OR attempt->'compare' IS DISTINCT FROM 'true' OR NOT past.has_protected_tables THEN
                RAISE 'a summary needs compare and a protected table, and cannot undo an external effect; call ringfence.protect, or remove summary'
                    USING ERRCODE = 'RF500';
            END IF;
            rejection := ringfence.lack_of_sealed_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_strip_nulls(jsonb_build_object('summary', true, 'approval', attempt #> '{approval,operation}'));
        ELSIF ringfence.binds_resources(attempt) THEN
            rejection := ringfence.lack_of_sealed_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('needs_approval', true, 'approval', attempt #> '{approval,operation}');
        ELSIF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            IF rejection->>'error' = 'approval_required' AND past.has_protected_tables
                AND (attempt->'compare' = 'true' OR (is_external AND attempt->'check_positions' = 'true'))
            THEN
                protection := ringfence.compare_reads(attempt);
                IF protection->>'error' IN ('stale_version', 'precondition_required', 'invalid_precondition') THEN
                    RETURN protection;
                END IF;
            END IF;
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('approval', attempt->'approval'->'operation');
        END IF;

        IF past.has_protected_tables THEN
            protection := CASE WHEN has_summary AND attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)
                THEN ringfence.compare_reads(attempt || '{"positions": ""}') - 'position' ELSE ringfence.compare_reads(attempt) END;
            IF protection->>'verdict' = 'refused' THEN
                IF same_key.key IS NOT NULL AND protection ? 'detail' THEN
                    protection := protection || jsonb_build_object('detail', (protection->>'detail')
                        || '. An earlier request with this key may have had its effect, so keep the key when you send it again');
                END IF;
                RETURN protection;
            END IF;
            IF is_external AND attempt @> '{"compare": true, "grant": {"judges_rows": true}}' THEN
                rejection := ringfence.check_rules_before_effect(attempt, protection);
                IF rejection IS NOT NULL THEN
                    RETURN rejection;
                END IF;
            END IF;
            verdict := verdict || CASE WHEN attempt->'compare' = 'true' THEN protection
                ELSE protection - '{protected, version, subject, families, sum}'::text[] END;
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
            IF has_summary THEN
                PERFORM ringfence.begin_summary(verdict->'needs_approval' = 'true');
            END IF;
            RETURN verdict;
        END IF;
    END LOOP;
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
    IF is_new_incarnation THEN
        BEGIN
            PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
            IF EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence)) THEN
                RAISE 'another transaction has recorded the incarnation' USING ERRCODE = 'RF001';
            END IF;
        EXCEPTION WHEN SQLSTATE 'RF001' THEN
            is_new_incarnation := false;
        END;
    END IF;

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
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s, of_fence);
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

CREATE OR REPLACE FUNCTION ringfence.joins_holders(of_cluster text, of_tenant text, of_scope text, mode text, of_fence bigint) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    announced bigint;
    presented bigint;
    highest record;
    conflicting bigint;
BEGIN
    SELECT max(fence) FILTER (WHERE is_announced), max(fence) FILTER (WHERE NOT is_announced) INTO announced, presented
    FROM ringfence.marks_at(of_cluster, of_tenant, ARRAY[of_scope]),
        LATERAL (SELECT CASE mode WHEN 's' THEN shared ELSE optimistic END AS fence) AS own;
    IF coalesce(announced, 0) < of_fence THEN
        RETURN false;
    END IF;
    IF EXISTS (SELECT FROM ringfence.fence_holders WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant) THEN
        RETURN true;
    END IF;
    highest := ringfence.overlapping(of_cluster, of_tenant, of_scope, coalesce(presented, 0) - 1);
    conflicting := greatest(highest.exclusive, CASE mode WHEN 's' THEN highest.optimistic ELSE highest.shared END);
    RETURN (conflicting = 0 OR presented > conflicting) IS TRUE;
END $$;

CREATE FUNCTION ringfence.overlapping(
    of_cluster text, of_tenant text, of_scope text, of_fence bigint DEFAULT -1,
    OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    resource text := ringfence.resource_of(of_scope);
    above text[] := ringfence.covering(resource) || ARRAY[resource, '**'];
BEGIN
    SELECT max(mark.exclusive), max(mark.shared), max(mark.optimistic) INTO exclusive, shared, optimistic
    FROM ringfence.marks_at(of_cluster, of_tenant, above) AS mark;
    IF of_scope <> resource THEN
        SELECT greatest(overlapping.exclusive, mark.exclusive), greatest(overlapping.shared, mark.shared),
            greatest(overlapping.optimistic, mark.optimistic)
        INTO exclusive, shared, optimistic
        FROM ringfence.newer_below(of_cluster, of_tenant, of_fence, resource || '/', resource || '0') AS mark;
    END IF;
END $$;

CREATE FUNCTION ringfence.newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text, high text, OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    top_level text := of_cluster || ' ' || of_tenant || ' ' || split_part(low, '/', 1);
    max_marks bigint := 32;
    read_marks bigint;
BEGIN
    LOOP
        SELECT count(*), max(exclusive) FILTER (WHERE counts), max(shared) FILTER (WHERE counts), max(optimistic) FILTER (WHERE counts)
        INTO read_marks, exclusive, shared, optimistic FROM (
            SELECT *, cluster = of_cluster AND tenant = of_tenant AND scope >= low AND scope < high AS counts FROM ringfence.marks
            WHERE cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1) = top_level AND greatest(exclusive, shared, optimistic) > of_fence
            LIMIT max_marks) AS newer;
        EXIT WHEN read_marks < max_marks;

        SELECT count(*), max(exclusive) FILTER (WHERE counts), max(shared) FILTER (WHERE counts), max(optimistic) FILTER (WHERE counts)
        INTO read_marks, exclusive, shared, optimistic FROM (
            SELECT *, cluster = of_cluster AND tenant = of_tenant AND greatest(exclusive, shared, optimistic) > of_fence AS counts
            FROM ringfence.marks WHERE scope >= low AND scope < high LIMIT max_marks) AS below;
        EXIT WHEN read_marks < max_marks;
        max_marks := max_marks * 8;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.is_newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM unnest(low, high, modes) AS below (low, high, mode), ringfence.newer_below(of_cluster, of_tenant, of_fence, below.low, below.high)
        WHERE exclusive > of_fence OR (shared > of_fence AND mode <> 's') OR (optimistic > of_fence AND mode <> 'o'));
END $$;

CREATE FUNCTION ringfence.database_identity() RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    database_oid text := (SELECT oid FROM pg_database WHERE datname = current_database());
BEGIN
    RETURN concat(database_oid, '/', (pg_control_system()).system_identifier);
EXCEPTION WHEN OTHERS THEN
    RETURN database_oid;
END $$;

CREATE OR REPLACE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN concat(ringfence.server_timeline(), '/', 'ringfence.history'::regclass::oid, '/', ringfence.database_identity(), '@',
            (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint) END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.append_change(
    of_resource text, independent boolean DEFAULT NULL, of_writer uuid DEFAULT NULL, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current();
    run text := nullif(current_setting('ringfence.run', true), '');
    actor text := CASE WHEN run IS NULL THEN
        coalesce(left(nullif(current_setting('ringfence.actor', true), ''), 128), nullif(current_setting('role'), 'none'), session_user) END;
    appended text := current_setting('ringfence.appended', true);
    ignored boolean;
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' AND (current_setting('ringfence.passed', true) <> ''
        OR starts_with(current_setting('application_name'), 'ringfence:agent')
        OR starts_with(current_query(), '/*') OR octet_length(current_query()) > 8192)
    THEN
        ignored := ringfence.check_mark(of_resource) IS NULL;
    END IF;
    IF appended IS DISTINCT FROM '64' THEN
        ignored := set_config('ringfence.appended', (concat('0', appended)::integer + 1)::text, true) IS NULL;
        IF hashint8(own_id) & 15 = 0 THEN
            ignored := ringfence.compact_once(of_resource, own_id, independent) IS NULL;
        END IF;
    ELSIF hashtextextended(of_resource, own_id) & 15 = 0 THEN
        ignored := ringfence.compact_once(of_resource, own_id, independent) IS NULL;
    END IF;
    INSERT INTO ringfence.changes VALUES (of_resource, 1, own_id, DEFAULT, of_writer, independent, NULL, changed, actor, run);
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact_once(of_resource text, own_id bigint, independent boolean DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
    first_id bigint;
    newest_id bigint;
    places tid[];
BEGIN
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN;
    END IF;

    SELECT transaction_id INTO newest_id FROM ringfence.changes WHERE resource = of_resource ORDER BY transaction_id DESC LIMIT 1;
    IF NOT FOUND OR newest_id = own_id THEN
        RETURN;
    ELSIF newest_id > own_id THEN
        IF EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id) THEN
            RETURN;
        END IF;
    END IF;

    SELECT transaction_id - 256 INTO first_id FROM (
        SELECT transaction_id, weight, is_independent FROM ringfence.changes WHERE resource = of_resource AND transaction_id <= last_id
        ORDER BY transaction_id DESC LIMIT 1000) AS newest
    WHERE weight > 1 AND is_independent IS NOT DISTINCT FROM independent AND coalesce(current_setting('ringfence.writer', true), '') = '' LIMIT 1;
    first_id := coalesce(first_id, 0);
    places := ARRAY(SELECT ctid FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
        AND is_independent IS NOT DISTINCT FROM independent ORDER BY transaction_id DESC LIMIT 1000);
    IF cardinality(places) < 8 THEN
        RETURN;
    END IF;

    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.merge_before_change(of_resource, places);
        RETURN;
    END IF;

    IF current_setting('ringfence.has_compacted', true) = 'on' THEN
        RETURN;
    END IF;
    PERFORM set_config('ringfence.has_compacted', 'on', true);
    BEGIN
        PERFORM ringfence.merge_before_change(of_resource, places);
    EXCEPTION WHEN serialization_failure THEN
        RETURN;
    END;
END $$;

CREATE FUNCTION ringfence.merge_before_change(of_resource text, places tid[]) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    own_writer uuid := nullif(current_setting('ringfence.writer', true), '');
    state jsonb;
    first_running bigint;
    sent record;
    seen txid_snapshot;
BEGIN
    IF own_writer IS NULL THEN
        PERFORM ringfence.merge_records(places);
        RETURN;
    END IF;

    state := ringfence.current_write();
    first_running := txid_snapshot_xmin((state #>> '{verdict,snapshot}')::txid_snapshot);
    IF state #>> '{attempt,approval}' IS NOT NULL OR state ? 'outer' OR first_running IS NULL OR ringfence.earlier_ids() <> '{}' THEN
        RETURN;
    END IF;
    sent := ringfence.parse_positions(state #>> '{attempt,positions}');
    seen := ringfence.snapshot_of(coalesce(sent.direct->>of_resource, sent.general[1]), ringfence.epoch());

    PERFORM ringfence.merge_records(array_agg(place)) FROM (
        SELECT ctid AS place, writer FROM ringfence.changes
        WHERE ctid = ANY (places) AND greatest(transaction_id, newest_merged_id) < first_running AND (writer = own_writer
            OR (txid_visible_in_snapshot(transaction_id, seen) AND coalesce(newest_merged_id, transaction_id) >= txid_snapshot_xmin(seen)) IS NOT TRUE)
        ORDER BY transaction_id DESC OFFSET 1) AS older
    GROUP BY (writer = own_writer) IS TRUE HAVING count(*) > 1;
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact(
    of_resource text, max_records integer DEFAULT NULL, first_id bigint DEFAULT 0, last_id bigint DEFAULT 9223372036854775807,
    independent boolean DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    present_id bigint := txid_snapshot_xmax(txid_current_snapshot());
BEGIN
    PERFORM ringfence.merge_records(array_agg(place)) FROM (
        SELECT place, writer, first_value(writer) OVER (ORDER BY id > present_id, id DESC) AS newest_writer
        FROM (
            SELECT ctid AS place, writer, coalesce(newest_merged_id, transaction_id) AS id FROM ringfence.changes
            WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id AND is_independent IS NOT DISTINCT FROM independent
            ORDER BY transaction_id DESC LIMIT max_records) AS records) AS compared
    GROUP BY newest_writer, (writer = newest_writer) IS TRUE HAVING newest_writer IS NULL OR count(*) > 8;
END $$;

CREATE FUNCTION ringfence.merge_records(places tid[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.changes WHERE ctid = ANY (places) FOR UPDATE SKIP LOCKED))
        RETURNING resource, is_independent, writer, weight, coalesce(newest_merged_id, transaction_id) AS id, changed, actor, run, changed_at, newest),
    grouped AS (
        SELECT resource, is_independent, writer, sum(weight)::bigint AS weight, id, changed, actor, run, max(changed_at) AS changed_at, newest
        FROM merged GROUP BY resource, is_independent, writer, id, changed, actor, run, newest),
    summed AS (
        SELECT resource, is_independent, sum(weight) AS weight, max(id) AS id, min(coalesce(changed_at, '-infinity')) AS changed_at,
            CASE WHEN count(writer) = count(*) AND min(writer::text) = max(writer::text) THEN min(writer::text)::uuid END AS writer,
            array_agg((resource, weight, id, 0, NULL, NULL, NULL, changed, actor, run, changed_at, newest)::ringfence.changes) AS records
        FROM grouped GROUP BY resource, is_independent)
    INSERT INTO ringfence.changes (resource, weight, transaction_id, writer, is_independent, newest_merged_id, changed_at, newest)
    SELECT resource, weight, txid_current(), writer, is_independent, id, changed_at, (
        SELECT jsonb_object_agg(item, jsonb_build_array(part.id, part.changed_at, actor, run, later_weight))
        FROM ringfence.newest_changes(records, NULL) AS part)
    FROM summed;
END $$;

CREATE OR REPLACE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    writer text := verdict->>'writer';
    lock_timeout_ms text := set_config('ringfence.lock_timeout', ringfence.yield_timeout_ms(), true);
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) NOT IN ('', attempt->>'key') THEN
        IF current_setting('ringfence.summary', true) = 'on' AND attempt->'summary' IS DISTINCT FROM 'true' THEN
            PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
                'a route with `summary` makes a write to %s, whose route has not promised that a rollback undoes it; '
                'ask the service''s owner to declare both alike', attempt->>'resource'))));
        END IF;
        depth := current_setting('ringfence.depth')::integer + 1;
        state := state || jsonb_build_object('outer', (SELECT jsonb_object_agg(name, current_setting('ringfence.' || name, true))
            FROM unnest('{write, depth, subject, subject_state, subject_rows, subject_kind, open_key, run, writer, checks_positions, summary, has_rules}'::text[]) AS name));
        writer := coalesce(nullif(current_setting('ringfence.writer', true), ''), writer);
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    IF attempt->'check_tables' = 'true' THEN
        state := state || jsonb_build_object('counters', ringfence.table_counters(), 'shapes', ringfence.remember_shapes());
    END IF;

    ignored := set_config('ringfence.has_rules', CASE WHEN ringfence.row_rules(attempt) IS NULL THEN '' ELSE 'on' END, true) IS NULL;
    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.subject_rows', '{}', true),
        set_config('ringfence.run', attempt #>> '{grant,sub}', true),
        set_config('ringfence.open_key', attempt->>'key', true), set_config('ringfence.writer', coalesce(writer, ''), true),
        set_config('ringfence.summary', '', true), set_config('ringfence.checks_positions', CASE WHEN ringfence.checks_positions(attempt) THEN 'on' ELSE '' END, true)) IS NULL;

    IF verdict->'protected' = 'true' OR ringfence.checks_positions(attempt) THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.statements', true) <> '' THEN
        ignored := set_config('ringfence.statements', 'write', true) IS NULL;
        PERFORM CASE
            WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
            WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
            WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
            ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
        FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
    END IF;

    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        IF current_setting('ringfence.passed', true) <> '' OR starts_with(current_setting('application_name'), 'ringfence:agent')
            OR starts_with(current_query(), '/*') OR octet_length(current_query()) > 8192
        THEN
            IF (CASE WHEN starts_with(current_setting('application_name'), 'ringfence:agent') THEN true
                WHEN current_setting('ringfence.passed', true) = date_part('epoch', statement_timestamp())::text THEN false
                ELSE left(current_query(), 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/' END)
            THEN
                ignored := set_config('lock_timeout', ceil(1000 * date_part('epoch',
                    least(current_setting('deadlock_timeout')::interval, nullif(current_setting('lock_timeout'), '0')::interval)))::text, true) IS NULL;
            ELSIF current_setting('ringfence.passed', true) IS DISTINCT FROM date_part('epoch', statement_timestamp())::text THEN
                IF octet_length(current_query()) > 8192 THEN
                    ignored := set_config('ringfence.passed', date_part('epoch', statement_timestamp())::text, false) IS NULL;
                END IF;
            END IF;
        END IF;
        RETURN NULL;
    END IF;

    IF TG_OP = 'INSERT' THEN
        ignored := set_config('ringfence.last_insert', date_part('epoch', statement_timestamp())::text, true) IS NULL;
    END IF;

    ignored := set_config('lock_timeout', current_setting('ringfence.lock_timeout'), true) IS NULL;
    IF clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7
        OR current_setting('ringfence.continued_key', true) <> ''
    THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid'
        GROUP BY transactionid::text HAVING bool_or(granted AND pid = pg_backend_pid()) AND bool_or(NOT granted))
    THEN
        RAISE 'another transaction is waiting for this slow guarded write; retry the write' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_subject(
    table_number integer, subject text, added_rows integer, independent boolean, of_writer uuid, items text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject_rows jsonb := coalesce(current_setting('ringfence.subject_rows', true), '{}');
    ignored boolean;
BEGIN
    items := coalesce(items, '{unknown}');
    IF current_setting('ringfence.subject_state') <> '' THEN
        ignored := ringfence.add_subject_items(subject, items) IS NULL;
    END IF;

    IF current_setting('ringfence.subject_state') = '' THEN
        IF hashint8(txid_current()) & 15 = 0 THEN
            PERFORM ringfence.compact_once(subject, txid_current(), independent) WHERE of_writer IS NOT NULL;
        END IF;
        INSERT INTO ringfence.changes
        VALUES (subject, 1, txid_current(), DEFAULT, of_writer, independent, NULL, items, NULL, current_setting('ringfence.run', true));
        ignored := concat(set_config('ringfence.subject_state', 'changed', true),
            set_config('ringfence.subject_kind', CASE WHEN independent THEN 'independent' ELSE '' END, true)) IS NULL;
    ELSIF independent IS NULL AND current_setting('ringfence.subject_kind', true) = 'independent' THEN
        UPDATE ringfence.changes SET is_independent = NULL WHERE resource = subject AND transaction_id = txid_current() AND newest_merged_id IS NULL;
        ignored := set_config('ringfence.subject_kind', '', true) IS NULL;
    END IF;

    IF added_rows <> 0 THEN
        ignored := set_config('ringfence.subject_state', 'resized', true) IS NULL;
    END IF;
    subject_rows := subject_rows || jsonb_build_object(table_number, coalesce((subject_rows->>table_number::text)::bigint, 0) + added_rows);
    ignored := set_config('ringfence.subject_rows', subject_rows::text, true) IS NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    has_summary boolean := current_setting('ringfence.summary', true) = 'on';
    ignored boolean;
BEGIN
    IF ringfence.is_continued(attempt) THEN
        IF NOT EXISTS (SELECT FROM ringfence.written_tables()) THEN
            PERFORM ringfence.check_shapes(nullif(current_setting('ringfence.write', true), '')::jsonb);
            PERFORM ringfence.end_write();
            RETURN current_setting('ringfence.earlier')::jsonb->'result';
        END IF;
        PERFORM ringfence.recheck(attempt);
    END IF;
    IF has_summary THEN
        PERFORM ringfence.run_deferred();
    ELSIF attempt->'check_tables' = 'true' AND current_setting('ringfence.depth', true) = '0' THEN
        ignored := ringfence.run_deferred(only_triggers => true) IS NULL;
    END IF;
    ignored := ringfence.reject(ringfence.check_shared(ringfence.current_write()->'attempt', is_admitted => true)) IS NULL;
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        ignored := ringfence.check_changes() IS NULL;
    END IF;
    state := ringfence.current_write();
    IF state #>> '{attempt,key}' IS DISTINCT FROM attempt->>'key' THEN
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt->>'key' USING ERRCODE = 'RF500';
    END IF;
    ignored := ringfence.check_tables(state) IS NULL;

    IF state #> '{attempt,compare}' = 'true' THEN
        IF state #> '{attempt,expected_versions}' = '[]' THEN
            PERFORM ringfence.check_absence(state->'attempt');
        END IF;
        IF state #> '{verdict,protected}' = 'true' THEN
            result := ringfence.final_version(state->'attempt', state->'verdict');
        ELSIF current_setting('ringfence.subject_state') <> '' OR ringfence.earlier_weight() > 0 THEN
            result := jsonb_build_object('protected', true, 'version', ringfence.own_version(current_setting('ringfence.subject')));
        END IF;

        IF state ? 'created' AND result->>'version' IS NULL THEN
            SELECT min(name COLLATE "C") INTO created FROM jsonb_object_keys(state->'created') AS name;
            IF NOT EXISTS (SELECT FROM jsonb_object_keys(state->'created') AS name WHERE NOT starts_with(name || '/', created || '/')) THEN
                result := jsonb_build_object('protected', true, 'version', ringfence.own_version(created), 'created', created);
            END IF;
        END IF;
    END IF;

    IF has_summary THEN
        PERFORM ringfence.reject(ringfence.check_summary(state));
        PERFORM ringfence.end_summary(is_settled => true);
    END IF;
    result := result || jsonb_build_object('written', ringfence.written(state));
    IF current_setting('ringfence.writer') <> '' THEN
        result := result || jsonb_build_object('changed', ringfence.changed_header(state, nullif(result->'written', 'null')));
    END IF;
    ignored := ringfence.end_write() IS NULL;

    IF state ? 'outer' AND result ? 'changed' THEN
        state := ringfence.current_write();
        PERFORM set_config('ringfence.write', jsonb_set(state, '{nested_changes}',
            coalesce(state->'nested_changes', '[]') || (result->>'changed')::jsonb)::text, true);
    END IF;
    RETURN result;
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_absence(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    is_changed boolean := current_setting('ringfence.subject_state') <> '';
    present record := ringfence.find_rows(subject);
    added bigint := ringfence.rows_added_to_subject(present.numbers);
    has_existed boolean;
BEGIN
    has_existed := CASE
        WHEN ringfence.earlier_weight() > 0 OR (NOT is_changed AND ringfence.is_continued(attempt)) THEN false
        WHEN NOT is_changed AND attempt->>'deadline_ms' IS NOT NULL THEN false
        WHEN present.stored_name <> subject THEN false
        WHEN present.row_count > coalesce(added, 0) THEN true
        WHEN added IS NOT NULL THEN added <= 0
        ELSE is_changed AND present.stored_name IS NOT NULL END;
    IF has_existed THEN
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            (ringfence.sum_changes(subject, (ringfence.tables_of(subject)).families)).version - is_changed::integer, attempt));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    own_weight integer := (current_setting('ringfence.subject_state') <> '')::integer + ringfence.earlier_weight();
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
    present record;
    added bigint;
    is_checked boolean := own_weight > 0 AND attempt->>'expected_versions' IS NULL AND ringfence.checks_positions(attempt);
BEGIN
    IF ringfence.is_continued(attempt) THEN
        is_present := ringfence.earlier_commit() #>> '{result,version}' IS NOT NULL AND ringfence.earlier_commit() #> '{result,created}' IS NULL;
        IF current_setting('ringfence.subject_state') = '' THEN
            committed := admitted;
        END IF;
    END IF;

    IF committed <> admitted AND NOT is_checked AND (own_weight > 0 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject_changed_subject(attempt, ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            CASE WHEN own_weight > 0 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END, attempt));
    END IF;

    IF current_setting('ringfence.subject_state') = 'resized' THEN
        present := ringfence.find_rows(subject, needs_count => false);
        added := coalesce(ringfence.rows_added_to_subject(present.numbers), 0);
        is_present := present.row_count > 0 OR added > 0 OR (is_present AND added = 0);
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

CREATE FUNCTION ringfence.reject_changed_subject(attempt jsonb, verdict jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF attempt->>'deadline_ms' IS NULL AND NOT ringfence.is_continued(attempt) AND attempt->'preview' IS DISTINCT FROM 'true'
        AND NOT EXISTS (SELECT FROM ringfence.written_tables() AS written JOIN pg_trigger ON tgrelid = written.oid
            WHERE ringfence.is_row_trigger(tgname, tgtype))
    THEN
        verdict := verdict || '{"wrote_nothing": true}';
    END IF;
    PERFORM ringfence.reject(verdict);
END $$;

CREATE OR REPLACE FUNCTION ringfence.conclude(
    attempt jsonb, status integer, headers jsonb, body bytea, made bigint, fields jsonb, is_deferred boolean,
    reference text DEFAULT NULL, times integer DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    result jsonb := ringfence.settle(attempt);
    is_finished boolean;
BEGIN
    IF result ? 'changed' THEN
        headers := headers || jsonb_build_array(ARRAY['ringfence-changed', result->>'changed']);
    END IF;
    IF result ? 'created' AND made IS NOT NULL THEN
        result := '{"protected": false, "version": null}';
    END IF;
    IF result ? 'created' AND headers @? 'strict $[*] ? (@[0] like_regex "^ringfence-resource$" flag "i")' THEN
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^ringfence-resource$" flag "i"))')
            || jsonb_build_array(ARRAY['ringfence-resource', result->>'created']);
    END IF;
    IF result->'protected' = 'true' THEN
        made := CASE WHEN NOT result ? 'created' THEN (result->>'version')::bigint END;
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^(etag|ringfence-version)$" flag "i"))');
        IF result->>'version' IS NOT NULL THEN
            headers := headers || jsonb_build_array(
                ARRAY['etag', '"' || (result->>'version') || '"'], ARRAY['ringfence-version', result->>'version']);
        END IF;
    END IF;

    is_finished := CASE is_deferred
        WHEN true THEN ringfence.complete(attempt, status, headers, body, 'succeeded', made, fields)
        WHEN false THEN ringfence.finish(attempt, status, headers, body, 'succeeded', reference, times, made, fields)
        ELSE ringfence.insert_record(attempt, status, headers, body, 'succeeded', made, fields) END;
    RETURN result || jsonb_build_object('finished', is_finished);
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 26 $$;

CREATE FUNCTION ringfence.position_for(resource text, general text[], direct jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(direct->>resource, CASE WHEN cardinality(general) = 1 THEN general[1] END)
$$;

CREATE OR REPLACE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_checked boolean := coalesce(attempt->>'check_positions', 'false') <> 'false';
    is_effect boolean := is_checked AND attempt->>'deadline_ms' IS NOT NULL;
    verdict jsonb;
    subject text;
    sent record;
    own ringfence.written_resource[];
    is_outdated boolean;
    database_id text;
    restored_unix_ms bigint;
    rejection jsonb;
    ignored boolean;
BEGIN
    IF is_effect THEN
        PERFORM ringfence.wait_for_rows(attempt);
    END IF;
    verdict := ringfence.compare_version(attempt);
    subject := verdict->>'subject';
    IF verdict->>'verdict' = 'refused' THEN
        RETURN verdict;
    END IF;

    IF is_effect AND attempt->'compare' IS DISTINCT FROM 'true' THEN
        is_checked := subject IS NOT NULL AND attempt->>'positions' IS NOT NULL;
        IF NOT is_checked AND verdict->>'version' IS NOT NULL THEN
            RAISE 'an external effect on the protected resource % cannot be checked, because the service returns no read positions; '
                'declare the route `protected`, or set `positions` to false if the effect depends on no read', subject USING ERRCODE = 'RF500';
        END IF;
    END IF;
    IF attempt->>'positions' IS NULL AND NOT is_checked THEN
        RETURN coalesce(ringfence.check_shared(attempt, is_admitted => false), verdict);
    END IF;
    sent := ringfence.parse_positions(attempt->>'positions');
    SELECT history.database_id, history.restored_unix_ms INTO database_id, restored_unix_ms FROM ringfence.history WHERE is_only_row;

    IF is_checked THEN
        IF (CASE WHEN is_effect THEN attempt->'disregards_independent' = 'true' ELSE attempt->'compare' IS DISTINCT FROM 'true' END) THEN
            RAISE 'check_positions needs compare, and an external effect cannot disregard independent columns' USING ERRCODE = 'RF500';
        END IF;
        IF NOT sent.is_valid THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                '`Ringfence-Read-Position` is invalid; send the values from the service''s responses, with at most 64 direct reads and 8,192 bytes'));
        END IF;
        IF subject IS NULL AND attempt #>> '{expected_versions,0}' IS NOT NULL THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                format('%s has no version; remove `If-Match`, and send `Ringfence-Read-Position`', attempt->>'resource')));
        END IF;

        attempt := ringfence.with_match(attempt, verdict, is_admitted => false);
        IF verdict->>'version' IS NOT NULL AND attempt->>'check_positions' = 'direct' AND sent.direct->>subject IS NULL
            AND NOT (attempt ? 'matched' AND sent.general = '{}')
        THEN
            RETURN ringfence.conflict_rejection('precondition_required', ARRAY[subject], 'this route needs a direct read of %s');
        END IF;
        is_outdated := strpos(',' || translate(attempt->>'positions', E' \t', ''), ',' || subject || ';0=') > 0;
        IF is_outdated OR (CASE WHEN is_effect THEN subject IS NOT NULL ELSE verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' END) THEN
            FOR place IN 0..jsonb_array_length(verdict->'families') - 1 LOOP
                own := own || (subject, verdict->'families'->>place, verdict->>'version' IS NULL, false)::ringfence.written_resource;
            END LOOP;
            ignored := set_config('ringfence.subject_read', ARRAY[attempt->>'positions', subject,
                ringfence.snapshot_of(ringfence.position_for(subject, sent.general, sent.direct), ringfence.epoch())::text,
                sent.writer, restored_unix_ms::text]::text, true) IS NULL;
            rejection := ringfence.lack_of_read(CASE WHEN is_outdated
                THEN jsonb_set(attempt, '{positions}', to_jsonb(replace(attempt->>'positions', coalesce(sent.writer, ''), repeat('0', 32))))
                ELSE attempt END, own);
        END IF;
    END IF;

    rejection := coalesce(rejection, ringfence.check_shared(attempt, is_admitted => false));

    IF NOT ringfence.is_of_database(sent.general[1], database_id) THEN
        sent.general := '{}';
    END IF;
    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
END $$;

CREATE FUNCTION ringfence.may_have_missed(header text, written ringfence.written_resource[]) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    known text[] := nullif(current_setting('ringfence.subject_read', true), '');
    subject text := known[2];
    snapshot txid_snapshot := known[3];
    of_writer uuid := known[4];
    known_restore bigint := known[5];
    item ringfence.written_resource := written[1];
BEGIN
    IF (cardinality(written) = 1 AND header = known[1] AND item.resource = subject AND snapshot IS NOT NULL) IS NOT TRUE THEN
        RETURN true;
    END IF;
    RETURN NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row AND restored_unix_ms IS NOT DISTINCT FROM known_restore)
        OR EXISTS (SELECT FROM ringfence.changes
            WHERE resource = ANY (ARRAY[subject, item.family]) AND transaction_id >= txid_snapshot_xmin(snapshot)
                AND NOT txid_visible_in_snapshot(transaction_id, snapshot) AND (resource = subject AND writer = of_writer) IS NOT TRUE);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean;
    result record;
    matched text;
    has_changed boolean;
BEGIN
    IF attempt->>'approval' IS NULL AND NOT ringfence.may_have_missed(attempt->>'positions', written) THEN
        RETURN NULL;
    END IF;

    disregards := coalesce(attempt->'disregards_independent' = 'true', false);
    result := ringfence.find_conflicts(attempt->>'positions', written, disregards);
    matched := attempt #>> '{matched,resource}';
    has_changed := attempt #> '{matched,present}' <> attempt #> '{matched,version}';
    IF NOT result.has_position AND matched = ANY (result.resources) THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint, attempt);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources <> '{}' AND NOT result.has_position THEN
        RETURN ringfence.conflict_rejection('precondition_required', result.resources,
            'the write changes %s, but has no `Ringfence-Read-Position` from a read');
    ELSIF result.resources <> '{}' THEN
        RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources,
                ringfence.describe_change(attempt->>'positions', result.resources) || ' after the read on which this write is based'),
            attempt, attempt->>'positions', written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN NULL;
    END IF;

    result := ringfence.find_conflicts(ringfence.approved_positions(attempt), written, disregards);
    IF NOT result.has_position AND matched = ANY (result.resources)
        AND trim('"' FROM attempt #>> '{approval,expected_version}') = attempt #>> '{matched,version}'
    THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint, attempt);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources = '{}' THEN
        RETURN NULL;
    ELSIF result.has_position THEN
        RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources,
                ringfence.describe_change(ringfence.approved_positions(attempt), result.resources)
                    || ' after the read on which the approval is based, so the write needs a new approval'),
            attempt, ringfence.approved_positions(attempt), written);
    END IF;
    RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the version', 'detail',
        'the approval has no read positions; request a new one with the write''s `Ringfence-Read-Position` in `read_positions`, '
        'or for a write with only `If-Match`, with that version in `expected_version`'));
END $$;

CREATE OR REPLACE FUNCTION ringfence.find_conflicts(
    header text, written ringfence.written_resource[], disregards_independent boolean, OUT resources text[], OUT has_position boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
    general txid_snapshot := ringfence.snapshot_of(ringfence.position_for(NULL, sent.general, sent.direct), epoch);
    snapshot txid_snapshot;
    item ringfence.written_resource;
    conflicts boolean;
    versions jsonb;
BEGIN
    resources := '{}';
    has_position := coalesce(sent.general <> '{}', false);
    IF general IS NOT NULL AND cardinality(written) > 64 THEN
        written := ringfence.may_conflict(written, general, sent.direct);
    END IF;
    IF cardinality(written) IS DISTINCT FROM 1 THEN
        written := ARRAY(SELECT DISTINCT listed FROM unnest(written) AS listed ORDER BY listed);
    END IF;

    FOREACH item IN ARRAY written LOOP
        snapshot := CASE WHEN sent.direct ? item.resource THEN ringfence.snapshot_of(sent.direct->>item.resource, epoch) ELSE general END;

        IF NOT has_position THEN
            conflicts := NOT item.is_new;
        ELSIF snapshot IS NULL THEN
            conflicts := ringfence.has_existed(item);
        ELSE
            conflicts := ringfence.has_unseen_change(item.resource, snapshot, sent.writer::uuid, disregards_independent AND NOT item.sets_independent)
                OR (ringfence.has_unseen_change(item.family, snapshot, NULL, false) AND ringfence.has_existed(item));

            IF conflicts AND sent.direct ? item.resource THEN
                versions := coalesce(versions, ringfence.read_versions(header, sent.direct));
                conflicts := NOT ringfence.is_at_version(item, versions->>item.resource);
            END IF;
        END IF;

        IF conflicts AND item.resource <> ALL (resources) THEN
            resources := resources || item.resource;
            EXIT WHEN cardinality(resources) > 64;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.is_at_version(item ringfence.written_resource, version text) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    own_writer uuid := nullif(current_setting('ringfence.writer', true), '');
    families text[];
    own_weight bigint;
BEGIN
    IF version IS NULL THEN
        RETURN false;
    END IF;

    families := (ringfence.tables_of(item.resource)).families;
    IF (item.family = ANY (families)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes
        WHERE resource = item.resource AND transaction_id = ANY (ringfence.earlier_ids() || own_id) AND writer = own_writer AND newest_merged_id IS NULL);
    RETURN ((ringfence.sum_changes(item.resource, families)).version - own_weight)::text = version;
END $$;

CREATE FUNCTION ringfence.has_deferrable_triggers() RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_trigger'::regclass AND CASE WHEN classid = 'pg_constraint'::regclass
        THEN (SELECT condeferrable AND connamespace <> 'ringfence'::regnamespace FROM pg_constraint WHERE oid = objid) END);
END $$;

CREATE OR REPLACE FUNCTION ringfence.run_deferred(only_triggers boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'auto' SET enable_seqscan = on SET jit = off AS $$
DECLARE
    immediate text[] := '{}';
    deferred text[] := '{}';
    due text[];
    due_deferred text[];
BEGIN
    IF only_triggers THEN
        IF NOT ringfence.has_deferrable_triggers() THEN
            RETURN;
        END IF;
    ELSIF NOT EXISTS (SELECT FROM pg_constraint WHERE condeferrable AND connamespace <> 'ringfence'::regnamespace) THEN
        RETURN;
    END IF;

    LOOP
        SELECT array_agg(DISTINCT name), array_agg(DISTINCT name) FILTER (WHERE NOT EXISTS (SELECT FROM pg_constraint AS namesake
            WHERE namesake.conname = own.conname AND namesake.connamespace = own.connamespace AND NOT namesake.condeferred))
        INTO due, due_deferred
        FROM pg_trigger JOIN pg_constraint AS own ON own.oid = tgconstraint, format('%s.%I', connamespace::regnamespace, conname) AS name
        WHERE tgrelid = ANY (ARRAY(SELECT oid FROM ringfence.written_tables())) AND tgdeferrable AND name <> ALL (immediate)
            AND has_schema_privilege(connamespace, 'USAGE') AND (contype = 't' OR NOT only_triggers);
        EXIT WHEN due IS NULL;

        EXECUTE format('SET CONSTRAINTS %s IMMEDIATE', array_to_string(due, ', '));
        immediate := immediate || due;
        deferred := deferred || due_deferred;
    END LOOP;

    IF deferred <> '{}' THEN
        EXECUTE format('SET CONSTRAINTS %s DEFERRED', array_to_string(deferred, ', '));
    END IF;
END $$;

CREATE FUNCTION ringfence.folded_name(of_name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT lower(regexp_replace(of_name COLLATE "C", '[^A-Za-z0-9]', '', 'g'))
$$;

CREATE OR REPLACE FUNCTION ringfence.reject_secret_key(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
    secret text := (
        SELECT min(attname::text) FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = relation AND attname = ANY (columns) AND typcategory IN ('S', 'U')
            AND (ringfence.is_secret_key(relation, columns, attname) OR ringfence.is_secret_key(relation, columns, singular || attname)
                OR (attname = 'key' AND ringfence.is_secret_key(relation, columns, singular))));
BEGIN
    IF secret IS NOT NULL THEN
        RAISE 'cannot protect %: the column % has the name of a credential, which rejections would reveal to agents; '
            'use another unique column in the template', relation, secret USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.reject_table_of_secrets(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
BEGIN
    IF (singular ~ '^((auth|login|user|web)_?)?session$' OR ringfence.is_secret_key(relation, columns, singular))
        AND ringfence.is_parent(relation, columns)
        AND EXISTS (SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = relation AND attname = ANY (columns) AND typcategory = 'S')
    THEN
        RAISE 'cannot protect %: its key may be a credential, which rejections would reveal to agents; list the table in exclude, '
            'and if the key is public, call ringfence.protect for it', relation USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_mark(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started text := date_part('epoch', statement_timestamp());
    query text;
    ignored boolean;
BEGIN
    IF NOT starts_with(current_setting('application_name'), 'ringfence:agent') THEN
        IF current_setting('ringfence.passed', true) = started THEN
            RETURN;
        END IF;
        query := current_query();
        IF (left(query, 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/') IS NOT TRUE THEN
            ignored := CASE WHEN octet_length(query) > 8192 THEN set_config('ringfence.passed', started, false)
                WHEN starts_with(query, '/*') THEN set_config('ringfence.passed', started, true)
                ELSE set_config('ringfence.passed', '', false) END IS NULL;
            RETURN;
        END IF;
    END IF;

    IF starts_with(current_setting('application_name'), 'ringfence:agent?') THEN
        RAISE 'the guard cannot tell whether an agent is changing %, because the connection is from `try_acquire` or `try_begin`; '
            'use `acquire` or `begin`', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent';
    END IF;
    RAISE 'an agent''s request tried to change % outside a guarded write; declare the route, and make the change in its handler, '
        'with the guard''s transaction', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent',
        HINT = 'If agents may change a column unchecked, such as the time of the last login, list it in `ignore`.';
END $$;

CREATE OR REPLACE FUNCTION ringfence.recheck(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    earlier jsonb := current_setting('ringfence.earlier');
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    superseded_by jsonb;
BEGIN
    PERFORM ringfence.note_repeated_commits(attempt->>'undecided_route');
    IF earlier->'is_closed' = 'true' THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the handler changes rows after its first commit, which the approved summary could not show; ask the service''s owner to '
            'declare the route `atomic`')));
    END IF;
    IF attempt->>'deadline_ms' IS NOT NULL THEN
        RETURN;
    END IF;

    superseded_by := ringfence.see(claims, coalesce((attempt->>'alone')::boolean, false));
    PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by)))
    WHERE superseded_by IS NOT NULL;

    IF attempt->'compare' = 'true' THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || current_setting('ringfence.subject'), 0));
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', claims->>'tenant', attempt->>'resource'), 0));
    IF ringfence.latest_change(attempt) IS DISTINCT FROM earlier->>'latest' THEN
        PERFORM ringfence.reject(ringfence.refusal('stale_version', jsonb_build_object('resource', attempt->'resource', 'detail',
            format('%s changed between two commits of the write', attempt->>'resource'))));
    END IF;
END $$;

CREATE FUNCTION ringfence.note_repeated_commits(route text) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM FROM ringfence.history WHERE is_only_row AND route <> ALL (repeated_commits) FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        UPDATE ringfence.history SET repeated_commits = repeated_commits || route WHERE is_only_row;
    END IF;
    RETURN (SELECT route = ANY (repeated_commits) FROM ringfence.history WHERE is_only_row);
END $$;

CREATE FUNCTION ringfence.table_shapes() RETURNS jsonb LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN (
        WITH RECURSIVE tree (id, member, depth) AS (
            SELECT oid, oid, 0 FROM pg_class
            WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND relnamespace <> 'ringfence'::regnamespace
                AND (ringfence.replaced_rows('pg_namespace'::regclass) > 0 OR oid = ANY (ARRAY(SELECT relation FROM pg_locks
                    WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode = 'AccessExclusiveLock')))
            UNION ALL
            SELECT id, inhparent, depth + 1 FROM tree JOIN pg_inherits ON inhrelid = member JOIN pg_class ON oid = member WHERE relispartition),
        named AS (
            SELECT id, array_agg(format('%I.%I', nspname, relname) ORDER BY depth) AS names,
                bool_or(EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e')) AS is_of_extension
            FROM tree JOIN pg_class ON pg_class.oid = member JOIN pg_namespace ON pg_namespace.oid = relnamespace GROUP BY id)
        SELECT jsonb_object_agg(id, jsonb_build_object('tree', names,
            'is_protected', EXISTS (SELECT FROM pg_trigger WHERE tgrelid = id AND ringfence.is_row_trigger(tgname, tgtype)),
            'shape', jsonb_build_object('name', names[1], 'file', relfilenode, 'parents', ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = id),
                'columns', (SELECT jsonb_object_agg(attname, attnum) FROM pg_attribute WHERE attrelid = id AND NOT attisdropped))))
        FROM named JOIN pg_class ON oid = id WHERE NOT is_of_extension);
END $$;

CREATE FUNCTION ringfence.remember_shapes() RETURNS refcursor LANGUAGE plpgsql AS $$
DECLARE
    shapes refcursor;
BEGIN
    OPEN shapes SCROLL FOR SELECT ringfence.table_shapes();
    RETURN shapes;
END $$;

CREATE FUNCTION ringfence.check_shapes(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    shapes refcursor := state->>'shapes';
    earlier jsonb;
    present jsonb;
    replaced jsonb;
BEGIN
    IF shapes IS NULL OR (current_setting('track_counts')::boolean
        AND ringfence.replaced_rows('pg_class'::regclass) + ringfence.replaced_rows('pg_attribute'::regclass)
            + ringfence.replaced_rows('pg_inherits'::regclass) + ringfence.replaced_rows('pg_namespace'::regclass) = 0)
    THEN
        RETURN;
    END IF;

    FETCH FIRST FROM shapes INTO earlier;
    IF earlier IS NULL THEN
        RETURN;
    END IF;
    present := ringfence.table_shapes();
    SELECT value INTO replaced FROM jsonb_each(earlier)
    WHERE (present->key->'shape' @> (value->'shape')) IS NOT TRUE
        AND (value->'is_protected' = 'true' OR NOT EXISTS (SELECT FROM ringfence.excluded_tables WHERE value->'tree' ? table_name));
    IF NOT FOUND THEN
        RETURN;
    END IF;

    PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the write truncates, drops or alters %s, so it could overwrite an edit; the service''s owner must do that outside a guarded route'
        || CASE WHEN replaced->'is_protected' = 'true' THEN '' ELSE ', or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked' END,
        replaced->'tree'->>-1))));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_tables(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    counts_rows boolean := current_setting('track_counts');
    written pg_class;
    name text;
    ignored boolean;
BEGIN
    IF NOT state ? 'counters' THEN
        RETURN;
    END IF;
    ignored := ringfence.check_shapes(state) IS NULL;

    FOR written IN SELECT * FROM ringfence.written_tables() WHERE relkind = 'r' AND relpersistence <> 't' ORDER BY oid LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype));
        CONTINUE WHEN counts_rows AND ringfence.replaced_rows(written.oid) <= coalesce((state->'counters'->>written.oid::text)::bigint, 0);
        CONTINUE WHEN EXISTS (SELECT FROM (SELECT written.oid UNION SELECT relid FROM pg_partition_ancestors(written.oid)) AS tree (member)
            WHERE ringfence.name_of(member) IN (SELECT table_name FROM ringfence.excluded_tables)
                OR EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e'));

        name := ringfence.name_of(coalesce(pg_partition_root(written.oid), written.oid));
        IF NOT counts_rows THEN
            RAISE 'the guard cannot tell how the write changes %, which is not protected; turn track_counts on, or protect or exclude that table',
                name USING ERRCODE = 'RF500';
        END IF;
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write updates or deletes rows of %s, which is not protected, so it could overwrite an edit; the service''s owner must protect '
            'that table, or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked', name))));
    END LOOP;
END $$;

CREATE FUNCTION ringfence.changed_header(state jsonb, written jsonb) RETURNS text LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    names jsonb := coalesce(jsonb_path_query_array(written, '$.changes[*] ? (@.kind != "created").resource'), '[]');
    others jsonb := coalesce(state->'nested_changes', '[]') || coalesce((ringfence.earlier_commit() #>> '{result,changed}')::jsonb, '[]');
    is_partial boolean := coalesce(written ? 'change_count', false) OR others ? '*';
BEGIN
    IF others = '[]' AND NOT is_partial AND ringfence.earlier_commit() IS NULL AND octet_length(names::text) <= 1024 THEN
        RETURN names::text;
    END IF;

    RETURN (
        SELECT coalesce(jsonb_agg(name ORDER BY place) FILTER (WHERE bytes <= 1016), '[]')
            || CASE WHEN is_partial OR max(bytes) > 1016 THEN '["*"]'::jsonb ELSE '[]' END
        FROM (
            SELECT name, min(place) AS place, sum(octet_length(name) + 4) OVER (ORDER BY min(place)) AS bytes
            FROM jsonb_array_elements_text((names || others) - '*') WITH ORDINALITY AS listed (name, place)
            WHERE NOT coalesce(written->'changes' @> jsonb_build_array(jsonb_build_object('resource', name, 'kind', 'created')), false)
            GROUP BY name) AS sized)::text;
END $$;

CREATE OR REPLACE FUNCTION ringfence.settle_effect(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    first_result jsonb := current_setting('ringfence.earlier')::jsonb->'result';
    result jsonb := ringfence.settle(attempt || '{"deadline_ms": 1, "check_tables": true}');
    version bigint := (first_result->>'version')::bigint + (current_setting('ringfence.subject_state') <> '')::integer;
BEGIN
    IF current_setting('ringfence.subject_state') = 'resized' THEN
        version := CASE WHEN (ringfence.find_rows(current_setting('ringfence.subject'), needs_count => false)).row_count > 0 THEN version END;
    END IF;
    RETURN first_result || jsonb_build_object('version', version, 'written', result->'written', 'changed', result->'changed');
END $$;

CREATE OR REPLACE FUNCTION ringfence.admit_personal_effect(of_resource text) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    subject text := (ringfence.find_rows(of_resource, needs_count => false)).stored_name;
BEGIN
    IF subject IS NULL THEN
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0));
    IF EXISTS (SELECT FROM ringfence.operations
        WHERE subject IN (resource, continuation->>'subject') AND state IN ('running', 'unknown') AND without_answer IS NULL
            AND principal <> ringfence.personal_principal())
    THEN
        PERFORM ringfence.reject(ringfence.refusal('operation_in_progress', jsonb_build_object('resource', subject, 'detail', format(
            'an agent''s external effect on %s has no outcome yet, so nothing was done; retry later, or ask the service''s owner to '
            'resolve it', subject))));
    END IF;
    PERFORM ringfence.append_change(subject);
END $$;

CREATE FUNCTION ringfence.personal_principal() RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT 'target:people'::text $$;

CREATE FUNCTION ringfence.claim_personal_effect(effect jsonb) RETURNS jsonb LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
DECLARE
    of_tenant text := effect->>'tenant';
    of_resource text := coalesce((ringfence.find_rows(effect->>'resource', needs_count => false)).stored_name, effect->>'resource');
    of_cluster text := coalesce(effect->>'cluster', (SELECT min(cluster) FROM ringfence.lives HAVING count(*) = 1), '');
    clusters text[] := ARRAY[of_cluster, ''] || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant));
    verdict jsonb := jsonb_build_object('verdict', 'permitted', 'resource', of_resource);
    now_unix_ms bigint := ringfence.now_of(effect);
    attempt jsonb;
    known ringfence.operations;
BEGIN
    IF coalesce(nullif(effect->>'key', ''), effect->>'business_key') IS NULL THEN
        PERFORM ringfence.admit_personal_effect(of_resource);
        RETURN verdict;
    END IF;

    attempt := jsonb_build_object('resource', of_resource, 'action', effect->'action', 'business_key', effect->'business_key',
        'key', encode(sha256(convert_to(concat_ws(' ', of_resource, effect->>'action',
            coalesce(nullif(effect->>'key', ''), gen_random_uuid()::text)), 'UTF8')), 'hex'),
        'fingerprint', 'sha256:' || encode(sha256(convert_to(ringfence.command_key() || (effect->>'request'), 'UTF8')), 'hex'),
        'deadline_ms', effect->'deadline_ms', 'deadline_unix_ms', now_unix_ms + (effect->>'deadline_ms')::bigint,
        'now_unix_ms', effect->'now_unix_ms', 'grant', jsonb_build_object('iss', of_cluster, 'tenant', of_tenant,
            'principal', ringfence.personal_principal(), 'sub', 'run_' || repeat('0', 26), 'lease', 'lse_' || repeat('0', 26), 'fence', 1));
    LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = ANY (clusters) AND tenant = of_tenant AND principal = ringfence.personal_principal() AND key = attempt->>'key';
        IF NOT FOUND THEN
            SELECT * INTO known FROM ringfence.operations
            WHERE cluster = ANY (clusters) AND tenant = of_tenant AND resource = of_resource AND action = effect->>'action'
                AND business_key = effect->>'business_key' AND outcome = 'created' AND state <> 'failed';
        END IF;
        EXIT WHEN FOUND;

        PERFORM ringfence.admit_personal_effect(of_resource);
        IF ringfence.claim(attempt, 1, attempt, now_unix_ms) THEN
            RETURN verdict || jsonb_build_object('attempt', attempt);
        END IF;
    END LOOP;

    verdict := CASE WHEN known.fingerprint = attempt->>'fingerprint' THEN ringfence.told(known,
        CASE WHEN known.key = attempt->>'key' THEN 'replayed' ELSE 'reused' END, (effect->>'retention_ms')::bigint, now_unix_ms) END;
    RETURN CASE WHEN verdict->>'verdict' = 'done' THEN verdict ELSE ringfence.repeated_effect(known, now_unix_ms) END;
END $$;

CREATE FUNCTION ringfence.end_personal_effect(verdict jsonb, of_status integer, of_headers jsonb, of_body bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := verdict->'attempt';
    subject text := (ringfence.find_rows(verdict->>'resource', needs_count => false)).stored_name;
BEGIN
    IF of_status BETWEEN 400 AND 499 THEN
        PERFORM ringfence.free(attempt) WHERE attempt IS NOT NULL;
        RETURN;
    END IF;

    PERFORM ringfence.finish(attempt, CASE WHEN of_status < 400 AND of_body IS NOT NULL THEN of_status END, of_headers, of_body,
        CASE WHEN of_status < 400 THEN 'succeeded' ELSE 'unknown' END) WHERE attempt IS NOT NULL;
    PERFORM ringfence.append_change(subject) WHERE subject IS NOT NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.is_credential_name(of_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT folded ~ ('(password([12]|again|confirm|confirmation|digest|repeat|salt)?|passwd|passphrase|secret|token(digest)?|'
            '(access|api|private|secret|session)key|(apikey|passwd|password|pwd?|secret|token)hash)$')
        AND folded !~ ('(backward|clientrequest|continuation|continue|cursor|delta|fencing|forward|idempotency|next|page|pagination|paging|'
            'prev|previous|resume|skip|start|starting|sync)token$')
    FROM ringfence.folded_name(of_name) AS folded
$$;

CREATE FUNCTION ringfence.lack_of_atomic(route text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the route %s commits more than once, so a rejection could leave half a write, and nothing was done; the service''s owner must set '
        'its option `atomic`: to true, which undoes all its commits together, or to false, which keeps them real. True is wrong if the '
        'handler has an effect outside the database, such as a payment or a mail', route)))
$$;

CREATE FUNCTION ringfence.repeated_effect(known ringfence.operations, now_unix_ms bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(
        CASE state WHEN 'running' THEN 'operation_in_progress' WHEN 'unknown' THEN 'outcome_unknown' ELSE 'fingerprint_conflict' END,
        jsonb_build_object('resource', known.resource, 'detail', format('an operation on %s with the same key %s', known.resource, CASE state
            WHEN 'running' THEN 'is in progress, so this request did nothing; retry later'
            WHEN 'unknown' THEN 'has an unknown outcome, so this request did nothing; ask the service''s owner to resolve it'
            ELSE 'has already run, so this request did nothing; read the resource to see its result' END)))
    FROM ringfence.state_at(known, now_unix_ms) AS state
$$;

CREATE FUNCTION ringfence.is_secret_key(of_relation regclass, of_columns text[], of_name text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN NOT ringfence.is_credential_name(of_name) THEN false
        WHEN folded !~ '(token|hash|digest|salt)$' OR folded ~ '(^|access|api|auth|bearer|invite|refresh|reset|session)token$' THEN true
        ELSE NOT EXISTS (SELECT FROM ringfence.installed_recorders() WHERE relation = of_relation AND columns @> of_columns) END
    FROM ringfence.folded_name(of_name) AS folded
$$;

-- END GENERATED

-- The timeline gets its new form, unless the database may be a copy that the old form could not show. A copy from a template is newer than
-- its tables. A dump creates all tables before any index, and one that was restored elsewhere has another start time.
UPDATE ringfence.history SET timeline = replace(timeline, '@', concat('/', ringfence.database_identity(), '@'))
WHERE timeline ~ '^[^/]*/[^/]*$'
    AND (SELECT oid FROM pg_database WHERE datname = current_database()) < 'ringfence.history'::regclass::oid
    AND ('ringfence.lives_pkey'::regclass::oid < 'ringfence.operations'::regclass::oid
        OR split_part(timeline, '@', 2) = split_part(ringfence.timeline(), '@', 2));

INSERT INTO ringfence.migrations VALUES (26);
