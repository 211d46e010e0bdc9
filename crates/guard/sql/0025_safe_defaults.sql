-- Binds every written value in a seal, notices restores and altered tables without being asked, claims outbox messages, and rejects
-- the compensations of sagas. `../schema/` explains the tables and functions.

-- `layout_of` gets another form, so the changes that its old form shows must be recorded first.
DO $$ BEGIN PERFORM ringfence.notice_layouts(); END $$;
-- Versions move with each later start of the server, and stay as they are now.
ALTER TABLE ringfence.history
    ADD first_start_unix_ms bigint NOT NULL DEFAULT 1000 * date_part('epoch', pg_postmaster_start_time()),
    ADD last_start_unix_ms bigint NOT NULL DEFAULT 1000 * date_part('epoch', pg_postmaster_start_time()),
    ALTER timeline SET DEFAULT ringfence.timeline();
UPDATE ringfence.history SET first_start_unix_ms = noticed_unix_ms, last_start_unix_ms = noticed_unix_ms
FROM ringfence.notice_recovery() AS noticed_unix_ms WHERE noticed_unix_ms > first_start_unix_ms;

-- A seal binds every written value.
ALTER TABLE ringfence.row_notes ADD COLUMN new_digests jsonb;
ALTER TYPE ringfence.row_change RENAME ATTRIBUTE new_place TO new_digests;
ALTER TYPE ringfence.row_change ALTER ATTRIBUTE new_digests TYPE jsonb;
-- An open connection keeps its plans for the old type until their function is altered.
DO $$
DECLARE
    routine regprocedure;
BEGIN
    FOR routine IN SELECT oid FROM pg_proc
        WHERE pronamespace = 'ringfence'::regnamespace AND 'ringfence.row_change[]'::regtype::oid = ANY (proargtypes::oid[])
    LOOP
        EXECUTE format('ALTER FUNCTION %s COST 100', routine);
    END LOOP;
END $$;

-- Claims of outbox messages. This rewrites no table.
ALTER TABLE ringfence.outbox ADD claimant text COLLATE "C", ADD claimed_until_unix_ms bigint;

-- Read positions name their database.
ALTER TABLE ringfence.history ADD database_id text COLLATE "C" NOT NULL DEFAULT left(gen_random_uuid()::text, 4);

-- A command gets no third approval after two have failed for the same column.
CREATE TABLE ringfence.failed_approvals (
    command_id text COLLATE "C" NOT NULL,
    column_name text COLLATE "C" NOT NULL,
    approval text COLLATE "C" NOT NULL,
    until_unix_ms bigint NOT NULL,
    PRIMARY KEY (command_id, column_name, approval)
);
DO $$ BEGIN PERFORM ringfence.copy_privileges('ringfence.operations', 'ringfence.failed_approvals'); END $$;

-- Rules judge each changed resource, and a table that is not protected must be excluded.
CREATE TYPE ringfence.resource_change AS (
    resource text COLLATE "C", family text COLLATE "C", table_number integer, action text, is_ignored boolean, part_actions text[]
);
CREATE TABLE ringfence.excluded_tables (table_name text COLLATE "C" PRIMARY KEY);
DO $$ BEGIN PERFORM ringfence.copy_privileges('ringfence.protected_tables', 'ringfence.excluded_tables'); END $$;

-- A change record names its columns, its writer and its time. This rewrites no table.
ALTER TABLE ringfence.changes ADD changed text[], ADD actor text, ADD run text, ADD changed_at timestamptz, ADD newest jsonb;
ALTER TABLE ringfence.changes ALTER changed_at SET DEFAULT clock_timestamp();
ALTER TABLE ringfence.protected_tables ADD columns_since timestamptz;

-- The claim of an effect route has what a retry needs in order to finish it. This rewrites no table.
ALTER TABLE ringfence.operations ADD continuation jsonb;

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

DROP FUNCTION ringfence.watch_timeline;
DROP FUNCTION ringfence.layout_of;
DROP FUNCTION ringfence.stale_version;
DROP FUNCTION ringfence.append_change;
DROP FUNCTION ringfence.record_row;
DROP FUNCTION ringfence.record_subject;
DROP FUNCTION ringfence.run_deferred;
DROP FUNCTION ringfence.scopes_for;
DROP FUNCTION ringfence.outdated_approval;
DROP FUNCTION ringfence.protect;
DROP FUNCTION ringfence.check_protectable;
DROP FUNCTION ringfence.installed_recorders;
DROP FUNCTION ringfence.record_change;
DROP FUNCTION ringfence.create_recorder;
DROP FUNCTION ringfence.request_approval;
DROP FUNCTION ringfence.sealed_summary;
DROP FUNCTION ringfence.exceeds_approval;
DROP FUNCTION ringfence.is_time;
DROP FUNCTION ringfence.is_generated;
DROP FUNCTION ringfence.refers_to_new_row;
DROP FUNCTION ringfence.mark_unbound;
DROP FUNCTION ringfence.difference_from;
DROP FUNCTION ringfence.shrunk_resources;
DROP FUNCTION ringfence.held_deletions;
DROP FUNCTION ringfence.may_hide_deletion;
DROP FUNCTION ringfence.protect_schema;
DROP FUNCTION ringfence.is_protected_as;
DROP FUNCTION ringfence.record_parentless;
DROP FUNCTION ringfence.table_digests;
DROP FUNCTION ringfence.unapproved_deletion;
DROP FUNCTION ringfence.bound_rows;
DROP FUNCTION ringfence.seal_rows;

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

CREATE OR REPLACE FUNCTION ringfence.cover(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    resource text := attempt->>'resource';
    claims jsonb := attempt->'grant';
    entry jsonb;
BEGIN
    IF attempt->>'further_actions' IS NOT NULL OR attempt->>'covers' IS NOT NULL THEN
        RETURN ringfence.cover_further(attempt);
    END IF;

    IF claims #>> '{scopes,0,s}' = resource THEN
        entry := claims #> '{scopes,0}';
    ELSE
        SELECT scope INTO entry FROM jsonb_array_elements(claims->'scopes') AS scope
        WHERE scope->>'s' = resource
            OR (right(scope->>'s', 3) = '/**' AND starts_with(resource || '/', left(scope->>'s', -2)));
    END IF;
    IF entry IS NULL THEN
        RETURN ringfence.refusal('out_of_scope');
    END IF;
    IF entry->>'m' = 's' OR NOT coalesce(entry->'a', '["*"]') ?| ARRAY['*', attempt->>'action']
        OR (coalesce(claims->>'authority', 'write') <> 'write' AND NOT coalesce((attempt->>'preview')::boolean, false))
    THEN
        RETURN ringfence.refusal('action_not_permitted');
    END IF;
    RETURN jsonb_build_object('verdict', 'permitted', 'scope', entry->>'s', 'mode', entry->>'m', 'needs_approval',
        lower(coalesce(entry->>'apr', '[]') COLLATE "C")::jsonb ?| ARRAY['*', lower((attempt->>'action') COLLATE "C")]
            AND (claims->'rules' IS NULL OR ringfence.rules_require_approval(claims->'rules', resource, attempt->>'action')));
END $$;

CREATE OR REPLACE FUNCTION ringfence.denial(attempt jsonb, resource text) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    rules jsonb := attempt #> '{grant,rules}';
    action text;
BEGIN
    IF rules IS NULL OR NOT rules @> '[{"deny": true}]' THEN
        RETURN NULL;
    END IF;
    FOREACH action IN ARRAY ringfence.actions_of(attempt) LOOP
        CONTINUE WHEN attempt #>> '{approval,resource}' = resource
            AND (attempt #>> '{approval,action}' = action OR attempt #> '{approval,further_actions}' ? action);
        IF ringfence.deciding_rule(rules, resource, action)->'deny' = 'true' THEN
            RETURN ringfence.denial_of(resource, action);
        END IF;
    END LOOP;
    RETURN NULL;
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
            approval = coalesce(verdict->>'approval', approval)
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
    IF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.end_continuation(attempt);
    END IF;
    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN ringfence.now_of(attempt) END,
        continuation = CASE WHEN of_state = 'unknown' THEN continuation END
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

CREATE OR REPLACE FUNCTION ringfence.complete(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF ringfence.is_continued(attempt) THEN
        RETURN ringfence.finish(attempt, of_status, of_headers, of_body, of_state, made => made, fields => fields);
    END IF;
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    ignored := ringfence.insert_record(attempt, of_status, of_headers, of_body, of_state, made, fields);
    RETURN ringfence.abandon();
END $$;

CREATE OR REPLACE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.see(claims);
    PERFORM ringfence.notice_failover();
    PERFORM ringfence.notice_layouts(), ringfence.notice_start() FROM ringfence.history WHERE is_only_row AND has_protected_tables;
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
    PERFORM ringfence.notice_failover(), ringfence.notice_start();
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

CREATE OR REPLACE FUNCTION ringfence.track_passed(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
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

CREATE OR REPLACE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN concat(ringfence.server_timeline(), '/', 'ringfence.history'::regclass::oid, '@',
            (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint) END;
END $$;

CREATE FUNCTION ringfence.last_start(stored_unix_ms bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN stored_unix_ms;
    END IF;
    RETURN greatest(stored_unix_ms, (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint,
        coalesce((SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row), ringfence.notice_recovery(), ringfence.now_of('{}')));
END $$;

CREATE FUNCTION ringfence.notice_start() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started_unix_ms bigint := (SELECT ringfence.last_start(last_start_unix_ms) FROM ringfence.history WHERE is_only_row AND has_protected_tables);
BEGIN
    UPDATE ringfence.history SET last_start_unix_ms = started_unix_ms WHERE is_only_row AND last_start_unix_ms < started_unix_ms;
END $$;

CREATE OR REPLACE FUNCTION ringfence.notice_failover() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    known_origin text := (SELECT split_part(timeline, '@', 1) FROM ringfence.history WHERE is_only_row);
BEGIN
    UPDATE ringfence.history SET timeline = ringfence.timeline(), failover_unix_ms = ringfence.now_of('{}')
    WHERE is_only_row AND timeline IS NOT NULL AND timeline <> ringfence.timeline();
    IF NOT FOUND THEN
        RETURN;
    END IF;
    DELETE FROM ringfence.fence_holders WHERE fence > 0;

    IF known_origin <> split_part(ringfence.timeline(), '@', 1) THEN
        RAISE WARNING 'ringfence: the database has a new timeline; leases must be renewed, and versions continue above %',
            ringfence.skip_versions();
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.version(resource text) RETURNS bigint LANGUAGE plpgsql STABLE STRICT AS $$
BEGIN
    RETURN (ringfence.find_version(resource)).version;
END $$;

CREATE FUNCTION ringfence.find_version(resource text, OUT stored_name text, OUT version bigint)
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    tables record := ringfence.tables_of(resource);
BEGIN
    IF tables.families IS NULL THEN
        RAISE 'no protected table has the resource %; call ringfence.protect with a template that matches it', resource USING ERRCODE = 'RF500';
    END IF;
    stored_name := (ringfence.find_rows(resource, needs_count => false)).stored_name;
    version := CASE WHEN stored_name IS NOT NULL THEN (ringfence.sum_changes(stored_name, tables.families)).version END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.sum_changes(of_resource text, families text[], OUT version bigint, OUT records bigint)
LANGUAGE plpgsql STABLE SET enable_bitmapscan = off AS $$
BEGIN
    SELECT coalesce(sum(weight), 0) + (SELECT 10000000000 + (version_floor + ringfence.last_start(last_start_unix_ms) - first_start_unix_ms) * 1024
            FROM ringfence.history WHERE is_only_row),
        count(*) FILTER (WHERE resource = of_resource)
    INTO version, records FROM ringfence.changes WHERE resource = ANY (families || of_resource);
END $$;

CREATE OR REPLACE FUNCTION ringfence.tables_of(resource text, OUT families text[], OUT is_exact boolean, OUT has_new_layout boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    layout text;
    inexact_families text[];
BEGIN
    has_new_layout := false;
    FOR protected IN SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') LOOP
        CONTINUE WHEN resource !~ protected.pattern;
        layout := ringfence.layout_of(to_regclass(protected.table_name), known => protected.layout);
        IF layout IS NULL THEN
            PERFORM ringfence.reject_altered(protected.table_name);
        END IF;
        IF current_setting('server_version_num')::integer >= 180000 THEN
            PERFORM ringfence.reject_virtual_key(protected);
        END IF;
        IF cardinality(string_to_array(resource, '/')) = cardinality(string_to_array(protected.family, '/')) THEN
            families := families || protected.family;
        ELSE
            inexact_families := inexact_families || protected.family;
        END IF;
        has_new_layout := has_new_layout OR ringfence.is_new_layout(protected.layout, layout);
    END LOOP;
    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
END $$;

CREATE FUNCTION ringfence.layout_of(relation regclass, known text DEFAULT '') RETURNS text
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    members oid[] := ARRAY[relation];
    member oid;
    own record;
    file oid;
    triggers text := '';
    files text := '';
    digests text;
BEGIN
    IF EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation) THEN
        members := ARRAY(
            WITH RECURSIVE tree (id) AS (SELECT relation::oid UNION ALL SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = id)
            SELECT id FROM tree ORDER BY id);
    END IF;

    FOREACH member IN ARRAY members LOOP
        SELECT bool_or(ringfence.is_row_trigger(tgname, tgtype)) AS sees_rows, bool_or(tgname = 'ringfence_truncate') AS sees_truncate,
            sum(hashtext(xmin::text || tgname)) AS revisions
        INTO own FROM pg_trigger
        WHERE tgrelid = member AND tgname >= 'ringfence_record' AND tgname <= 'ringfence_truncate' AND tgenabled IN ('A', 'O');
        IF own.sees_rows IS NOT TRUE THEN
            RETURN NULL;
        END IF;
        file := pg_relation_filenode(member);
        triggers := concat_ws(' ', triggers, member, own.revisions, CASE WHEN NOT own.sees_truncate THEN file END);
        files := concat_ws(' ', files, file);
    END LOOP;

    digests := concat_ws(' ', hashtextextended(triggers, 0), hashtextextended(files, 0));
    IF starts_with(known, digests || ' ') THEN
        RETURN known;
    END IF;
    RETURN concat_ws(' ', digests, (SELECT sum(hashtext(xmin::text || attname)) FROM pg_attribute WHERE attrelid = relation AND attnum > 0));
END $$;

CREATE FUNCTION ringfence.is_new_layout(known text, present text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT split_part(known, ' ', 1) <> split_part(present, ' ', 1)
        OR (split_part(known, ' ', 2) <> split_part(present, ' ', 2) AND split_part(known, ' ', 3) <> split_part(present, ' ', 3))
$$;

CREATE OR REPLACE FUNCTION ringfence.notice_layouts() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH changed AS (
        UPDATE ringfence.protected_tables SET layout = ringfence.layout_of(to_regclass(table_name))
        WHERE number > 0 AND CASE WHEN has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE')
            THEN ringfence.is_new_layout(layout, ringfence.layout_of(to_regclass(table_name))) END
        RETURNING family)
    INSERT INTO ringfence.changes SELECT family, 1, txid_current() FROM changed;
END $$;

CREATE FUNCTION ringfence.append_change(
    of_resource text, independent boolean DEFAULT NULL, of_writer uuid DEFAULT NULL, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current();
    run text := nullif(current_setting('ringfence.run', true), '');
    actor text := CASE WHEN run IS NULL THEN
        coalesce(left(nullif(current_setting('ringfence.actor', true), ''), 128), nullif(current_setting('role'), 'none'), session_user) END;
    ignored boolean;
BEGIN
    IF current_setting('ringfence.passed', true) <> '' OR starts_with(current_setting('application_name'), 'ringfence:agent')
        OR starts_with(current_query(), '/*') OR octet_length(current_query()) > 8192
    THEN
        ignored := ringfence.check_mark(of_resource) IS NULL;
    END IF;
    IF hashint8(own_id) & 15 = 0 THEN
        IF of_writer IS NULL AND current_setting('transaction_isolation') <> 'serializable' THEN
            ignored := ringfence.compact_once(of_resource, own_id, independent) IS NULL;
        END IF;
    END IF;
    INSERT INTO ringfence.changes VALUES (of_resource, 1, own_id, DEFAULT, of_writer, independent, NULL, changed, actor, run);
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact_once(of_resource text, own_id bigint, independent boolean DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
    first_id bigint;
    newest_id bigint;
BEGIN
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
    WHERE weight > 1 AND is_independent IS NOT DISTINCT FROM independent LIMIT 1;
    first_id := coalesce(first_id, 0);
    PERFORM FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
        AND is_independent IS NOT DISTINCT FROM independent
    ORDER BY transaction_id DESC OFFSET 7 LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.compact(of_resource, 1000, first_id, last_id, independent);
        RETURN;
    END IF;

    IF current_setting('ringfence.has_compacted', true) = 'on' THEN
        RETURN;
    END IF;
    PERFORM set_config('ringfence.has_compacted', 'on', true);
    BEGIN
        PERFORM ringfence.compact(of_resource, 1000, first_id, last_id, independent);
    EXCEPTION WHEN serialization_failure THEN
        RETURN;
    END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact(
    of_resource text, max_records integer DEFAULT NULL, first_id bigint DEFAULT 0, last_id bigint DEFAULT 9223372036854775807,
    independent boolean DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
                AND is_independent IS NOT DISTINCT FROM independent
            ORDER BY transaction_id DESC LIMIT max_records FOR UPDATE SKIP LOCKED))
        RETURNING weight, coalesce(newest_merged_id, transaction_id) AS id, changed, actor, run, changed_at, newest),
    grouped AS (
        SELECT sum(weight)::bigint AS weight, id, changed, actor, run, max(changed_at) AS changed_at, newest
        FROM merged GROUP BY id, changed, actor, run, newest),
    summed AS (
        SELECT sum(weight) AS weight, max(id) AS id, min(coalesce(changed_at, '-infinity')) AS changed_at,
            array_agg((of_resource, weight, id, 0, NULL, NULL, NULL, changed, actor, run, changed_at, newest)::ringfence.changes) AS records
        FROM grouped HAVING count(*) > 0)
    INSERT INTO ringfence.changes (resource, weight, transaction_id, is_independent, newest_merged_id, changed_at, newest)
    SELECT of_resource, weight, txid_current(), independent, id, changed_at, (
        SELECT jsonb_object_agg(item, jsonb_build_array(part.id, part.changed_at, actor, run, later_weight))
        FROM ringfence.newest_changes(records, NULL) AS part)
    FROM summed;
END $$;

CREATE OR REPLACE FUNCTION ringfence.compare_version(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    resource text := attempt->>'resource';
    expected jsonb := nullif(attempt->'expected_versions', 'null');
    tables record := ringfence.tables_of(resource);
    subject text := resource;
    is_found boolean := true;
    own_timeout text;
    total record;
    version bigint;
    rejection jsonb;
    ignored boolean;
BEGIN
    IF tables.families IS NULL THEN
        RETURN '{"tracked": true}';
    END IF;
    IF tables.has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
    total := ringfence.sum_changes(resource, tables.families);
    IF total.records = 0 OR NOT coalesce(expected ? total.version::text, false) THEN
        own_timeout := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', ringfence.yield_timeout_ms(), true) IS NULL;
        SELECT stored_name, row_count > 0 INTO subject, is_found FROM ringfence.find_rows(resource, needs_count => false);
        ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
    END IF;
    IF NOT is_found AND total.records = 0 AND NOT tables.is_exact THEN
        RETURN '{"tracked": true}';
    END IF;

    IF subject <> resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0)) IS NULL;
        rejection := ringfence.lack_of_cover(attempt, subject);
        IF rejection IS NOT NULL AND (is_found OR expected->>0 IS NOT NULL) THEN
            RETURN rejection;
        ELSIF rejection IS NOT NULL THEN
            subject := resource;
        END IF;
        total := ringfence.sum_changes(subject, tables.families);
    END IF;

    version := CASE WHEN is_found OR (subject IS NOT NULL AND expected->>0 IS NOT NULL) THEN total.version END;
    IF attempt->'compare' = 'true' AND NOT (CASE WHEN version IS NULL THEN expected = '[]' ELSE expected ? version::text END) THEN
        RETURN ringfence.stale_version(resource, version, attempt);
    END IF;
    subject := coalesce(subject, resource);
    IF total.records > 16 AND attempt->>'positions' IS NULL AND coalesce(current_setting('ringfence.writer', true), '') = '' THEN
        PERFORM ringfence.compact(subject, independent => is_independent) FROM ringfence.changes
        WHERE changes.resource = subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
END $$;

CREATE FUNCTION ringfence.explain_version(rejection jsonb, attempt jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    read_version text := (SELECT version FROM jsonb_array_elements_text(nullif(attempt->'expected_versions', 'null')) AS version
        ORDER BY length(version) DESC, version COLLATE "C" DESC LIMIT 1);
    changes jsonb;
BEGIN
    changes := ringfence.changes_of(attempt, rejection->>'resource', false, read_version, NULL, NULL, was_absent => read_version IS NULL);
    IF changes IS NULL THEN
        RETURN rejection;
    END IF;
    RETURN ringfence.with_changes(rejection, jsonb_build_array(jsonb_strip_nulls(changes || jsonb_build_object('current_version', rejection->>'version'))));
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
        state := state || jsonb_build_object('counters', ringfence.table_counters());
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
        IF current_setting('ringfence.passed', true) <> '' OR starts_with(current_setting('application_name'), 'ringfence:agent') OR starts_with(current_query(), '/*') THEN
            IF (CASE WHEN starts_with(current_setting('application_name'), 'ringfence:agent') THEN true
                WHEN current_setting('ringfence.passed', true) = date_part('epoch', statement_timestamp())::text THEN false
                ELSE left(current_query(), 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/' END)
            THEN
                ignored := set_config('lock_timeout', ceil(1000 * date_part('epoch',
                    least(current_setting('deadlock_timeout')::interval, nullif(current_setting('lock_timeout'), '0')::interval)))::text, true) IS NULL;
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

CREATE FUNCTION ringfence.record_row(
    table_number integer, operation text, old_resource text, new_resource text, independent text DEFAULT NULL, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF old_resource IS NOT DISTINCT FROM new_resource THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 0, independent, changed => changed) IS NULL;
        RETURN;
    END IF;
    IF old_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, old_resource, -1, independent, changed => changed) IS NULL;
    END IF;
    IF new_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 1, changed => changed) IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.record_change(
    table_number integer, operation text, resource text, added_rows integer, independent text DEFAULT NULL, is_only_noted boolean DEFAULT false,
    changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    writer uuid;
    needs_grant boolean;
    is_first boolean;
    removes_old_row boolean;
    depth integer;
    earlier_checks integer;
    ignored boolean;
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        IF resource IS NOT NULL THEN
            ignored := ringfence.append_change(resource, changed => changed) IS NULL;
        END IF;
        RETURN;
    END IF;

    writer := nullif(current_setting('ringfence.writer', true), '');
    needs_grant := operation <> 'UNCHANGED' AND NOT is_only_noted;
    IF needs_grant AND resource = current_setting('ringfence.subject') THEN
        ignored := ringfence.record_subject(table_number, resource, added_rows, nullif(independent = 'only', false), writer, changed) IS NULL;
        IF concat(current_setting('ringfence.checks_positions', true), current_setting('ringfence.has_rules', true)) = '' THEN
            RETURN;
        END IF;
        needs_grant := false;
    ELSIF needs_grant AND resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource, nullif(independent = 'only', false), writer, changed) IS NULL;
    END IF;

    IF resource IS NULL AND operation = 'INSERT' THEN
        PERFORM ringfence.reject_virtual_key(protected) FROM ringfence.protected_tables AS protected
        WHERE number = table_number AND current_setting('server_version_num')::integer >= 180000;
        RETURN;
    END IF;

    is_first := current_setting('ringfence.has_unchecked', true) IS DISTINCT FROM 'on';
    IF is_first THEN
        SET CONSTRAINTS ringfence.covered DEFERRED;
        ignored := set_config('ringfence.has_unchecked', 'on', true) IS NULL;
    END IF;
    IF added_rows > 0 THEN
        ignored := set_config('ringfence.has_added', 'on', true) IS NULL;
    END IF;
    removes_old_row := added_rows < 0 AND pg_trigger_depth() = 1
        AND (current_setting('ringfence.has_added', true) IS DISTINCT FROM 'on' OR NOT ringfence.has_added_row(resource, ARRAY[table_number]));
    depth := current_setting('ringfence.depth');
    earlier_checks := coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0');
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), depth, table_number, resource, operation, added_rows, is_first, removes_old_row, needs_grant, independent IS NOT NULL,
        earlier_checks);

    IF needs_grant AND operation <> 'INSERT' AND current_setting('ringfence.summary', true) IS DISTINCT FROM 'on' THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.record_subject(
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

CREATE OR REPLACE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text, alike text[] DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('grant', claims, 'resource', of_resource, 'covers', NULL));
    denial jsonb := ringfence.denial(attempt, of_resource);
    blocker ringfence.operations;
    problem text;
BEGIN
    IF denial IS NOT NULL THEN
        RETURN denial;
    ELSIF verdict->>'error' = 'out_of_scope' THEN
        IF ringfence.postpone(attempt, coalesce(alike, ARRAY[of_resource]), 'out_of_scope') THEN
            RETURN NULL;
        END IF;
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow %s; check its mode and actions',
            coalesce('the action `' || (verdict->>'action') || '`', 'this action'));
    ELSIF verdict->'needs_approval' = 'true' AND NOT (CASE
        WHEN attempt->'summary' = 'true' AND ringfence.postpone(attempt, coalesce(alike, ARRAY[of_resource]), 'approval_required') THEN true
        WHEN ringfence.can_ask_for_resources(attempt) THEN true
        ELSE (starts_with(of_resource, (attempt->>'resource') || '/') OR (claims @> '{"denials": true}' AND ringfence.is_covered(attempt, of_resource)))
            AND ringfence.cover(jsonb_set(attempt, '{grant}', claims)) @> '{"needs_approval": true}' END)
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write, or ' || CASE WHEN ringfence.is_covered(attempt, of_resource)
            THEN 'upgrade the cluster and renew the lease, because `covers` needs a grant that marks denials'
            ELSE 'ask the service''s owner to add it to the route''s `covers`, or to give the route `summary`' END;
    ELSIF EXISTS (SELECT FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
    THEN
        SELECT * INTO blocker FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown')
            AND without_answer IS NULL;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        verdict := ringfence.unresolved(blocker, ringfence.now_of('{}'));
        problem := 'on which another operation has no outcome yet; wait for it or resolve it';
    ELSE
        RETURN NULL;
    END IF;
    RETURN verdict || jsonb_build_object('resource', of_resource, 'detail', format('the write changes %s, %s', of_resource, problem));
END $$;

CREATE OR REPLACE FUNCTION ringfence.alike_for(attempt jsonb, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    blocked text[];
BEGIN
    IF cardinality(resources) > 1 THEN
        blocked := ARRAY(SELECT resource FROM ringfence.operations WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}'
            AND resource = ANY (resources) AND state IN ('running', 'unknown'));
    END IF;
    RETURN QUERY SELECT ringfence.group_alike(jsonb_build_array(attempt #> '{grant,scopes}', attempt #> '{grant,rules}', attempt->'resource',
        attempt #> '{grant,deletions}', attempt #> '{grant,omitted_rules}', attempt->'covers',
        attempt #> '{approval,resource}', attempt #> '{approval,covers}', blocked)::text, resources);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    conflict jsonb := CASE WHEN current_setting('ringfence.checks_positions', true) = 'on' THEN ringfence.check_positions() END;
    by_rules jsonb := CASE WHEN current_setting('ringfence.has_rules', true) = 'on' THEN ringfence.check_rules(is_stopped => false) END;
    needs_cover boolean := ringfence.note_written();
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := current_setting('ringfence.depth');
    own_id bigint := txid_current();
    may_create boolean := ringfence.is_create_route(state) AND current_setting('ringfence.has_added', true) = 'on';
    created_earlier jsonb := coalesce(state->'created', '{}');
    existing text[];
    created text[];
    unnamed text[];
    superseded_by jsonb;
    ignored boolean;
BEGIN
    IF needs_cover THEN
        WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *),
        changed AS MATERIALIZED (
            SELECT resource, CASE WHEN may_create AND bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource,
                    array_agg(table_number) FILTER (WHERE may_create), array_agg(added_rows) FILTER (WHERE may_create),
                    array_agg(removes_old_row) FILTER (WHERE may_create)) END AS is_new
            FROM taken WHERE needs_grant AND NOT created_earlier ? resource GROUP BY resource)
        SELECT array_agg(resource) FILTER (WHERE is_new IS NOT TRUE) AS existing, array_agg(resource) FILTER (WHERE is_new) AS created,
            (SELECT ARRAY[table_number::text, operation] FROM taken WHERE needs_grant AND resource IS NULL LIMIT 1) AS unnamed
        INTO existing, created, unnamed FROM changed;
    ELSE
        DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth;
    END IF;

    IF unnamed IS NOT NULL THEN
        PERFORM ringfence.reject_unnamed(unnamed[1]::integer, unnamed[2]);
    END IF;
    IF coalesce(existing, created) IS NOT NULL THEN
        PERFORM ringfence.check_cover(attempt, existing, created);
    END IF;
    IF created IS NOT NULL AND attempt->'summary' = 'true' THEN
        PERFORM ringfence.postpone(attempt, alike, 'approval_required') FROM ringfence.alike_for(attempt, created) AS alike
        WHERE ringfence.cover(attempt || jsonb_build_object('resource', alike[1], 'covers', NULL))->'needs_approval' = 'true';
    END IF;
    ignored := ringfence.reject_in_order(state, conflict, by_rules) IS NULL;

    IF existing IS NOT NULL AND attempt->>'deadline_ms' IS NOT NULL THEN
        superseded_by := ringfence.see(attempt->'grant');
        PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', attempt #> '{grant,fence}',
            'newer', superseded_by, 'detail', 'the lease was lost during the write; acquire a new lease and reread the resources')))
        WHERE superseded_by IS NOT NULL;
    END IF;

    IF created IS NOT NULL THEN
        PERFORM set_config('ringfence.write', jsonb_set(state, '{created}', created_earlier || jsonb_object(created, created))::text, true);
    END IF;
    IF of_depth = 0 THEN
        ignored := set_config('ringfence.has_unchecked', '', true) IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.reject_in_order(state jsonb, conflict jsonb, by_rules jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(conflict, by_rules) IS NULL THEN
        RETURN;
    END IF;
    IF by_rules->>'error' = 'approval_required' THEN
        PERFORM ringfence.reject(conflict);
        PERFORM ringfence.check_tables(state);
        PERFORM ringfence.check_version_so_far(state);
    END IF;
    PERFORM ringfence.reject(coalesce(by_rules, conflict));
END $$;

CREATE OR REPLACE FUNCTION ringfence.reject_unnamed(table_number integer, operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text := (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number);
BEGIN
    IF operation = 'ALTERED' THEN
        PERFORM ringfence.reject_altered(name);
    END IF;
    PERFORM ringfence.reject(ringfence.refusal('out_of_scope', jsonb_build_object('detail',
        format(CASE operation WHEN 'TRUNCATE' THEN 'the write truncates %s, which no grant covers; do that outside a guarded route'
            ELSE 'the write changes a row with a null key in %s, which no grant covers on this route; ask the service''s owner to '
                'make that change on a protected route that checks `positions`' END, name))));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_at_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
DECLARE
    ignored boolean;
BEGIN
    IF EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = NEW.transaction_id) THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF current_setting('ringfence.depth', true) = '0' THEN
        ignored := set_config('ringfence.has_unchecked', '', true) IS NULL;
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.check_at_commit() FROM PUBLIC;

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
    ignored := ringfence.end_write() IS NULL;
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
        PERFORM ringfence.reject(ringfence.stale_version(subject,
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
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject(ringfence.stale_version(subject,
            CASE WHEN own_weight > 0 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END, attempt));
    END IF;

    IF current_setting('ringfence.subject_state') = 'resized' THEN
        present := ringfence.find_rows(subject, needs_count => false);
        added := coalesce(ringfence.rows_added_to_subject(present.numbers), 0);
        is_present := present.row_count > 0 OR added > 0 OR (is_present AND added = 0);
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

CREATE OR REPLACE FUNCTION ringfence.conclude(
    attempt jsonb, status integer, headers jsonb, body bytea, made bigint, fields jsonb, is_deferred boolean,
    reference text DEFAULT NULL, times integer DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    result jsonb := ringfence.settle(attempt);
    is_finished boolean;
BEGIN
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

CREATE OR REPLACE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM set_config('ringfence.' || name, '', true)
    FROM unnest('{write, depth, subject, subject_state, open_key, run, writer, checks_positions, summary, has_rules}'::text[]) AS name;
END $$;

CREATE FUNCTION ringfence.protect(
    relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}', show text[] DEFAULT '{}',
    generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent, show, generated);
    PERFORM ringfence.reject_secret_key(relation, columns);
    key := ringfence.key_of(relation, of_family, columns);
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    IF NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = of_family) THEN
        PERFORM ringfence.pause_guarded_writes();
    END IF;

    SELECT * INTO earlier FROM ringfence.protected_tables
    WHERE table_name <> relation::text AND family <> of_family AND (family ~ key.pattern OR of_family ~ pattern)
        AND cardinality(string_to_array(family, '/')) = cardinality(string_to_array(of_family, '/'));
    IF FOUND THEN
        RAISE 'cannot protect %: the template % overlaps % of %; use the same form or another prefix',
            relation, template, earlier.template, earlier.table_name USING ERRCODE = 'RF400';
    END IF;

    FOR earlier IN SELECT * FROM ringfence.protections_of(relation::text) LOOP
        IF earlier.template <> template AND ringfence.template_columns(earlier.template) <@ ringfence.columns_of(relation) THEN
            RAISE '% is already protected as %, and a table has one template; call ringfence.unprotect first', relation, earlier.template
                USING ERRCODE = 'RF400';
        END IF;
        IF earlier.family = of_family THEN
            table_number := earlier.number;
            PERFORM ringfence.uninstall(table_number);
        ELSE
            PERFORM ringfence.pause_guarded_writes();
            PERFORM ringfence.remove_protection(earlier);
        END IF;
    END LOOP;

    FOR earlier IN SELECT * FROM ringfence.protected_tables WHERE to_regproc('ringfence.record_' || number) IN (
        SELECT tgfoid FROM pg_partition_tree(relation) JOIN pg_trigger ON tgrelid = relid WHERE level > 0 AND tgname = 'ringfence_record')
    LOOP
        PERFORM ringfence.pause_guarded_writes();
        PERFORM ringfence.remove_protection(earlier);
    END LOOP;

    IF table_number IS NULL THEN
        SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
        WHILE to_regproc('ringfence.record_' || table_number) IS NOT NULL LOOP
            table_number := table_number + 1;
        END LOOP;
    END IF;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, columns, ignore, independent, show, generated);
    PERFORM ringfence.create_finder(relation, table_number, of_family, columns);
    PERFORM ringfence.create_locker(relation, table_number, of_family, columns);
    PERFORM ringfence.create_triggers(relation, table_number);
    PERFORM ringfence.transfer_functions(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true WHERE NOT has_protected_tables;
    DELETE FROM ringfence.excluded_tables WHERE table_name = relation::text;
    PERFORM ringfence.ensure_seal_key();
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected
    WHERE number = table_number AND current_setting('ringfence.defers_warnings', true) IS DISTINCT FROM 'on';
END $$;

CREATE OR REPLACE FUNCTION ringfence.uninstall(table_number integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.run_yielding(
        'remove the triggers of ' || (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number),
        ARRAY(SELECT DISTINCT format('DROP TRIGGER IF EXISTS ringfence_yield ON %s', tgrelid::regclass)
            FROM pg_trigger WHERE tgfoid = to_regproc('ringfence.record_' || table_number))
        || format('DROP FUNCTION IF EXISTS ringfence.record_%1$s(), ringfence.find_%1$s(text, text[]), ringfence.lock_%1$s(text, text[]) CASCADE',
            table_number));
    DELETE FROM ringfence.protected_tables WHERE number = table_number;
END $$;

CREATE FUNCTION ringfence.check_protectable(
    relation regclass, template text, ignore text[], independent text[] DEFAULT '{}', show text[] DEFAULT '{}', generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    segment constant text := '(?![.][.]?(/|$))([A-Za-z0-9._:@+-]+|[A-Za-z0-9._:@+-]*[{][^{}]+[}][A-Za-z0-9._:@+-]*)';
    columns text[] := ringfence.template_columns(template);
    unknown text[] := ARRAY(SELECT unnest(columns || ignore || independent || show || generated) EXCEPT SELECT unnest(ringfence.columns_of(relation)));
    class pg_class;
    problem text;
BEGIN
    SELECT * INTO class FROM pg_class WHERE oid = relation;
    problem := CASE
        WHEN current_setting('server_version_num')::integer < 130000 THEN 'this needs PostgreSQL 13; upgrade the server'
        WHEN class.oid IS NULL OR class.relkind NOT IN ('r', 'p') OR class.relpersistence = 't' OR class.relnamespace = 'ringfence'::regnamespace
            THEN 'this is not a permanent table of your service; name the table that stores the rows'
        WHEN class.relispartition THEN format('this is a partition; protect %s', pg_partition_root(relation))
        WHEN class.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation)
            THEN 'other tables inherit from it, but not its triggers; protect those tables, or use declarative partitioning'
        WHEN columns = '{}' OR template COLLATE "C" !~ format('^%1$s(/%1$s)*$', segment)
            THEN format('the template %L is invalid; use a resource ID with at most one column in each segment, such as note/{id}', template)
        WHEN unknown <> '{}'
            THEN format('there is no column %L; use one of %s', unknown[1], array_to_string(ringfence.columns_of(relation), ', '))
        WHEN columns && ignore THEN 'a column of the template cannot be ignored; remove it from ignore'
        WHEN (columns || ignore) && independent THEN 'an ignored column, or one of the template, cannot be independent; remove it from independent'
        WHEN ignore && show THEN 'an ignored column cannot be shown, because its changes do not count; remove it from show or from ignore'
        WHEN EXISTS (SELECT FROM pg_attribute WHERE attrelid = relation AND attname = ANY (show) AND attgenerated = 'v')
            THEN 'triggers cannot read a virtual column; remove it from show'
        WHEN NOT (SELECT bool_and(has_table_privilege('ringfence.changes', needed)) FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed)
            OR NOT has_schema_privilege('ringfence', 'CREATE') OR NOT pg_has_role(class.relowner, 'USAGE')
            THEN format('the role %I lacks privileges; use the role that owns the table and the schema ringfence', current_user)
    END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %', relation, problem USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.recorder_source(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[], show text[], generated text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(ignore) COLLATE "C") AS listed (name));
    hide_independent text := (SELECT string_agg(format('BEGIN NEW.%1$I = OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(independent) COLLATE "C") AS listed (name));
    compare_whole text := CASE WHEN hide_ignored IS NOT NULL
        THEN 'IF current_setting(''ringfence.has_rules'', true) = ''on'' THEN has_changed := NEW *<> OLD; END IF; ' END;
    classify text := $classify$
                IF operation = 'UPDATE' THEN
                    DECLARE
                        written record := NEW;
                    BEGIN
                        $classify$ || hide_independent || $classify$
                        independent := CASE WHEN NEW *= OLD THEN 'only' WHEN NEW *<> written THEN 'also' END;
                        NEW := written;
                    END;
                ELSIF operation = 'DELETE' THEN
                    independent := 'also';
                END IF;$classify$;
    read_row_key text := (
        SELECT 'BEGIN row_key := sha256(record_send(ROW(' || string_agg(format('old.%I', attname), ', ' ORDER BY attnum)
            || '))); EXCEPTION WHEN OTHERS THEN NULL; END;'
        FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::smallint[])[0:indnkeyatts - 1])
        WHERE indrelid = relation AND indisprimary HAVING bool_or(strpos(key.old_name, 'OLD.' || quote_ident(attname) || '::') = 0));
    body text := format($body$
        DECLARE
            operation text := TG_OP;
            independent text;
            old_resource text;
            new_resource text;
            has_read_keys boolean;
            has_changed boolean;
            changed text[];
            ignored boolean;
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    IF concat(current_setting('ringfence.checks_positions', true), current_setting('ringfence.summary', true), has_changed) = '' THEN
                        RETURN NULL;
                    END IF;
                    operation := 'UNCHANGED';
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
                has_read_keys := true;
                /* names */
                IF operation = 'UPDATE' THEN
                    %13$s
                ELSE
                    changed := CASE operation WHEN 'INSERT' THEN ARRAY['inserted ' || %14$L] WHEN 'DELETE' THEN ARRAY['deleted ' || %14$L] END;
                END IF;
                /* end of names */
            EXCEPTION WHEN OTHERS THEN
                operation := CASE WHEN has_read_keys THEN operation ELSE 'ALTERED' END;
            END;
            IF old_resource = new_resource AND coalesce(current_setting('ringfence.depth', true), '') = '' THEN
                %6$s
                ignored := ringfence.append_change(new_resource%7$s, changed => changed) IS NULL;
                RETURN NULL;
            END IF;

            IF has_changed AND operation = 'UNCHANGED' THEN
                PERFORM ringfence.note_for_rules(%1$s, coalesce(new_resource, replace(%2$L, '{}', '~null.row')), 0);
            END IF;
            IF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSIF current_setting('ringfence.summary', true) <> '' THEN
                DECLARE
                    new_place tid := NEW.ctid;
                    row_key bytea;
                    generated_columns text[] := %12$L;
                BEGIN
                    %8$s
                    %10$s
                    ignored := ringfence.note_row(%1$s, operation, TG_RELID, OLD.ctid, new_place, old_resource, new_resource,
                        OLD, NEW, independent IS NOT NULL, shown => %9$L, row_key => row_key) IS NULL;
                    %11$s
                END;
            ELSE
                %8$s
                %11$s
            END IF;
            RETURN NULL;
        END $body$, table_number, family, key.old_name, key.new_name, compare_whole || hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END, classify,
        ARRAY(SELECT name FROM unnest(show) WITH ORDINALITY AS listed (name, ordinal) GROUP BY name ORDER BY min(ordinal)), read_row_key,
        ringfence.recording_source(relation, table_number, family, columns), generated, ringfence.comparison_source(relation),
        (SELECT relname FROM pg_class WHERE oid = relation));
BEGIN
    RETURN body;
END $$;

CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.recorder_source(relation, table_number, family, columns, ignore, independent, show, generated);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

CREATE FUNCTION ringfence.finder_source(relation regclass, family text, columns text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    query text := format('SELECT count(*), min(%s) INTO row_count, stored_name FROM %s AS NEW WHERE %s', key.new_name, relation, key.condition);
    try_partial_indexes text := (
        SELECT string_agg(format('BEGIN %s AND (%s); IF row_count > 0 THEN RETURN; END IF; '
            'EXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN NULL; END;', query, pg_get_expr(indpred, indrelid)), ' '
            ORDER BY pg_get_expr(indpred, indrelid) COLLATE "C")
        FROM ringfence.key_indexes(relation, columns) HAVING bool_and(indpred IS NOT NULL));
    body text := format($body$
        BEGIN
            IF $1 IS NULL THEN
                %4$s
            END IF;
            BEGIN
                IF strpos($1, '~~') > 0 THEN
                    SELECT count(*), min($1) INTO row_count, stored_name FROM %1$s AS NEW WHERE %2$s = $1;
                ELSE
                    %3$s;
                END IF;
            EXCEPTION WHEN data_exception OR undefined_object OR insufficient_privilege OR plpgsql_error THEN
                IF NOT row_security_active(%1$L::text) THEN
                    RAISE;
                END IF;
                row_count := 0;
            END;
            IF row_count = 0 AND row_security_active(%1$L::text) THEN
                stored_name := CASE WHEN strpos($1, '~~') > 0 THEN $1 ELSE %5$s END;
            END IF;
        EXCEPTION
            WHEN data_exception THEN
                row_count := 0;
            WHEN undefined_table OR undefined_column OR undefined_function OR undefined_object THEN
                PERFORM ringfence.reject_altered(%1$L);
        END $body$, relation, key.new_name, query, try_partial_indexes, key.parts_name);
BEGIN
    RETURN body;
END $$;

CREATE OR REPLACE FUNCTION ringfence.create_finder(relation regclass, table_number integer, family text, columns text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.finder_source(relation, family, columns);
BEGIN
    EXECUTE format('CREATE FUNCTION ringfence.find_%s(text, text[], OUT row_count bigint, OUT stored_name text) '
        'LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, body);
END $$;

CREATE OR REPLACE FUNCTION ringfence.create_triggers(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_partitioned boolean := (SELECT relkind = 'p' FROM pg_class WHERE oid = relation);
    row_trigger text := 'ringfence_record' || CASE WHEN is_partitioned THEN '_' || table_number ELSE '' END;
    member regclass;
BEGIN
    PERFORM ringfence.run_yielding('protect ' || relation, ARRAY(
            SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
            WHERE tgrelid IN (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AND tgname IN ('ringfence_truncate', 'ringfence_yield'))
        || format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()',
            row_trigger, relation, table_number));
    FOR member IN SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) LOOP
        EXECUTE format($commands$
            CREATE TRIGGER %4$I AFTER TRUNCATE ON %1$s EXECUTE FUNCTION ringfence.record_%2$s();
            CREATE TRIGGER ringfence_yield BEFORE INSERT OR UPDATE OR DELETE ON %1$s EXECUTE FUNCTION ringfence.yield_to_people();
            ALTER TABLE %1$s ENABLE ALWAYS TRIGGER %3$I, ENABLE ALWAYS TRIGGER %4$I
            $commands$, member, table_number, row_trigger,
            CASE WHEN is_partitioned AND member = relation THEN 'ringfence_record' ELSE 'ringfence_truncate' END);
    END LOOP;
EXCEPTION WHEN object_in_use THEN
    RAISE 'cannot protect %: this transaction has deferred checks on it; run SET CONSTRAINTS ALL IMMEDIATE first', relation USING ERRCODE = 'RF400';
END $$;

CREATE FUNCTION ringfence.is_row_trigger(of_name name, of_type smallint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT starts_with(of_name, 'ringfence_record') AND of_type & 1 = 1
$$;

CREATE FUNCTION ringfence.has_triggers(relation regclass, table_number integer) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT bool_and(3 = (SELECT count(*) FROM pg_trigger WHERE tgrelid = member AND CASE tgname
        WHEN 'ringfence_yield' THEN tgenabled IN ('A', 'O')
        ELSE tgenabled = 'A' AND tgfoid = to_regproc('ringfence.record_' || table_number) END))
    FROM (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AS tree (member)
$$;

CREATE OR REPLACE FUNCTION ringfence.transfer_functions(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    table_owner regrole := (SELECT relowner FROM pg_class WHERE oid = relation);
    guard_owner regrole := (SELECT relowner FROM pg_class WHERE oid = 'ringfence.changes'::regclass);
    is_superuser boolean := (SELECT rolsuper FROM pg_roles WHERE rolname = current_user);
    can_own boolean := has_schema_privilege(table_owner, 'ringfence', 'USAGE') AND has_schema_privilege(table_owner, 'ringfence', 'CREATE')
        AND (SELECT bool_and(has_table_privilege(table_owner, 'ringfence.' || name, needed))
            FROM unnest('{changes, unchecked_changes, protected_tables, operations}'::text[]) AS name,
                unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed);
BEGIN
    BEGIN
        EXECUTE format('ALTER FUNCTION ringfence.record_%s OWNER TO %s', table_number, CASE WHEN can_own THEN table_owner ELSE guard_owner END);
        IF can_own AND NOT (is_superuser AND (SELECT relforcerowsecurity FROM pg_class WHERE oid = relation)) THEN
            EXECUTE format('ALTER FUNCTION ringfence.find_%1$s OWNER TO %2$s; ALTER FUNCTION ringfence.lock_%1$s OWNER TO %2$s', table_number, table_owner);
        END IF;
    EXCEPTION WHEN insufficient_privilege THEN
        can_own := false;
    END;
    IF NOT can_own AND NOT is_superuser THEN
        RAISE WARNING 'the protection of % depends on the privileges of %; grant % all privileges on the schema ringfence and its tables, '
            'and call ringfence.protect again', relation, current_user, table_owner;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.warn_of_gaps(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    relation regclass := protected.table_name;
    columns text[] := ringfence.template_columns(protected.template);
    names text;
BEGIN
    SELECT min(table_name) INTO names FROM ringfence.protected_tables
    WHERE family = protected.family AND number <> protected.number AND (parse_ident(table_name))[2] = (parse_ident(protected.table_name))[2];
    IF names IS NOT NULL THEN
        RAISE WARNING '% and % share the resources %; if each schema is a tenant, call ringfence.unprotect and name the tenant in the template, '
            'as in %', relation, names, protected.template, (parse_ident(protected.table_name))[1] || '/' || protected.template;
    END IF;

    WITH RECURSIVE reached (member, is_deleted) AS (
        SELECT relation::oid, true
        UNION
        SELECT conrelid, confdeltype = 'c' FROM pg_constraint JOIN reached ON confrelid = member
        WHERE is_deleted AND conparentid = 0 AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')))
    SELECT string_agg(DISTINCT member::regclass::text, ', ') INTO names FROM reached
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND ringfence.is_row_trigger(tgname, tgtype))
        AND ringfence.name_of(member) NOT IN (SELECT table_name FROM ringfence.excluded_tables);
    IF names IS NOT NULL THEN
        RAISE WARNING 'changes to % cascade to %, so the guard rejects them for agents; protect or exclude those tables', relation, names;
    END IF;

    IF NOT EXISTS (SELECT FROM ringfence.key_indexes(relation, columns) WHERE indpred IS NULL)
        AND NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family AND is_parent)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f'
            AND conkey @> ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)))
    THEN
        RAISE WARNING 'no index has the keys of all rows of %, so looking up a resource can scan the table; run CREATE INDEX ON % (%)',
            relation, relation, (SELECT string_agg(quote_ident(name), ', ') FROM unnest(columns) AS name);
    END IF;

    BEGIN
        PERFORM ringfence.reject_virtual_key(protected);
    EXCEPTION WHEN SQLSTATE 'RF500' THEN
        RAISE WARNING '%', SQLERRM;
    END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 25 $$;

CREATE FUNCTION ringfence.array_after(source text, pattern text) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT coalesce(regexp_replace(substring(source FROM pattern || 'E?''((?:[^'']|'''')*)'''), E'([''\\\\])\\1', E'\\1', 'g'), '{}')::text[]
$$;

CREATE FUNCTION ringfence.without_names(source text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT regexp_replace(source, '/[*] names [*]/.*/[*] end of names [*]/', '')
$$;

CREATE OR REPLACE FUNCTION ringfence.refresh_protections() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
    key record;
    protected ringfence.protected_tables;
BEGIN
    INSERT INTO ringfence.protected_tables
    SELECT number, relation::text, format(replace(family, '{}', '{%s}'), VARIADIC columns), family,
        '^' || replace(regexp_replace(family, '([.+])', E'[\\1]', 'g'), '{}', '(.+)') || '$', ringfence.is_parent(relation, columns),
        coalesce(ringfence.layout_of(relation), '')
    FROM ringfence.installed_recorders() ON CONFLICT DO NOTHING;
    IF FOUND THEN
        UPDATE ringfence.history SET has_protected_tables = true;
    END IF;
    PERFORM ringfence.ensure_seal_key();

    FOR recorder IN SELECT * FROM ringfence.installed_recorders() ORDER BY number LOOP
        SELECT * INTO protected FROM ringfence.protected_tables WHERE number = recorder.number;
        BEGIN
            IF protected.table_name <> recorder.relation::text OR ringfence.layout_of(recorder.relation) IS NULL THEN
                PERFORM ringfence.reject_altered(protected.table_name);
            END IF;
            PERFORM ringfence.check_protectable(recorder.relation, protected.template, '{}');

            IF pg_has_role(recorder.owner, 'USAGE') THEN
                PERFORM ringfence.refresh_columns(recorder.relation);
                key := ringfence.key_of(recorder.relation, recorder.family, recorder.columns);
                UPDATE ringfence.protected_tables SET pattern = key.pattern WHERE number = recorder.number;
                PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, recorder.columns,
                    recorder.ignore, recorder.independent, recorder.show, recorder.generated);
                EXECUTE format('DROP FUNCTION IF EXISTS ringfence.find_%1$s, ringfence.lock_%1$s', recorder.number);
                PERFORM ringfence.create_locker(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.independent) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT name FROM unnest(recorder.show) AS name WHERE name = ANY (ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.generated) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.epoch() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    started_unix_ms bigint := 1000 * date_part('epoch', pg_postmaster_start_time());
    restored_unix_ms bigint;
    recovered_unix_ms bigint;
    database_id text;
    database_oid oid;
    database text;
    rest bigint;
BEGIN
    IF pg_is_in_recovery() THEN
        RETURN NULL;
    END IF;
    SELECT history.restored_unix_ms, history.database_id, (SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row),
        (SELECT oid FROM pg_database WHERE datname = current_database())
    INTO restored_unix_ms, database_id, recovered_unix_ms, database_oid FROM ringfence.history WHERE is_only_row;
    recovered_unix_ms := coalesce(recovered_unix_ms, ringfence.notice_recovery());
    IF recovered_unix_ms IS NULL THEN
        RETURN NULL;
    END IF;

    database := concat_ws(' ', started_unix_ms, recovered_unix_ms, 'ringfence.changes'::regclass::oid, database_oid);
    rest := ('x' || encode(sha256(database::bytea), 'hex'))::bit(20)::bigint + coalesce(restored_unix_ms, 0);
    RETURN to_hex((1::bigint << 43) + greatest(started_unix_ms, restored_unix_ms, recovered_unix_ms) + (rest >> 20))
        || database_id || lpad(to_hex(rest & x'fffff'::bigint), 5, '0');
END $$;

CREATE FUNCTION ringfence.is_of_database(read_position text, database_id text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT read_position COLLATE "C" < '8' OR substr(read_position, 12, 4) = database_id
$$;

CREATE OR REPLACE FUNCTION ringfence.direct_read(resource text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    read_position text := ringfence.read_position();
    current_row record := ringfence.find_version(resource);
BEGIN
    resource := coalesce(current_row.stored_name, resource);
    RETURN concat_ws(',', resource || '=' || read_position, resource || ';' || current_row.version || '=' || read_position);
END $$;

CREATE OR REPLACE FUNCTION ringfence.snapshot_of(read_position text, epoch text) RETURNS txid_snapshot LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    numbers text[] := string_to_array(split_part(read_position, '.', 2), '-');
    ended bigint := ('x' || lpad(numbers[1], 16, '0'))::bit(64)::bigint;
    first_unseen bigint := ended + cardinality(numbers) - 1;
    running bigint[] := '{}';
    first_running bigint;
BEGIN
    IF cardinality(numbers) > 1 THEN
        running := ARRAY(SELECT first_unseen - ('x' || lpad(age, 16, '0'))::bit(64)::bigint FROM unnest(numbers[2:]) AS age ORDER BY 1);
    END IF;
    first_running := coalesce(running[1], first_unseen);

    IF NOT starts_with(read_position, epoch) OR first_unseen > txid_snapshot_xmax(txid_current_snapshot())
        OR first_running < 1 OR ended = 0 OR first_unseen = ANY (running)
    THEN
        RETURN NULL;
    END IF;
    RETURN format('%s:%s:%s', first_running, first_unseen, array_to_string(running, ','));
END $$;

CREATE FUNCTION ringfence.position_kind(item text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN item ~ '^writer=[0-9a-f]{32}$' THEN 'writer'
        WHEN item !~ '^([A-Za-z0-9._:@+~/-]+(;[0-9]{1,19})?=)?[0-9a-f]{20}[.][0-9a-f]{13}(-[0-9a-f]{1,8}){0,8}$' THEN NULL
        WHEN strpos(item, ';') > 0 THEN 'version'
        WHEN strpos(item, '=') > 0 THEN 'direct'
        ELSE 'general' END
$$;

CREATE OR REPLACE FUNCTION ringfence.parse_positions(header text, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    own_id text := (SELECT database_id FROM ringfence.history WHERE is_only_row);
    item text COLLATE "C";
    kind text;
    value text COLLATE "C";
    starts_plain boolean;
    direct_values text[] := '{}';
BEGIN
    is_valid := coalesce(octet_length(header), 0) <= 8192;
    IF NOT is_valid THEN
        RETURN;
    END IF;

    general := '{}';
    FOREACH item IN ARRAY coalesce(string_to_array(header, ','), '{}') LOOP
        item := btrim(item, E' \t');
        CONTINUE WHEN item = '';
        kind := ringfence.position_kind(item);
        value := substr(item, strpos(item, '=') + 1);
        starts_plain := coalesce(starts_plain, kind = 'general', false);

        IF kind = 'general' THEN
            general := general || value;
        ELSIF kind = 'writer' THEN
            writer := coalesce(writer, value);
        ELSIF kind = 'direct' THEN
            direct_values := direct_values || value;
            IF ringfence.is_of_database(value, own_id) THEN
                direct := coalesce(direct, '{}') || jsonb_build_object(split_part(item, '=', 1), least(value, direct->>split_part(item, '=', 1)));
            END IF;
        ELSIF kind IS NULL THEN
            is_valid := false;
        END IF;
    END LOOP;
    is_valid := is_valid AND cardinality(direct_values) <= 64;

    IF (starts_plain AND kind = 'writer') IS NOT TRUE THEN
        general := general || direct_values;
    END IF;
    IF cardinality(general) > 1 THEN
        general := ARRAY(
            SELECT min(sent COLLATE "C") FROM (
                SELECT sent, is_own, bool_or(is_own) OVER () AS has_own FROM unnest(general) AS sent, ringfence.is_of_database(sent, own_id) AS is_own
            ) AS counted
            WHERE is_own OR NOT has_own GROUP BY split_part(sent, '.', 1) ORDER BY 1 LIMIT 2);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.with_match(attempt jsonb, verdict jsonb, is_admitted boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    present bigint := verdict->>'version';
BEGIN
    IF present IS NULL OR attempt #>> '{expected_versions,0}' IS NULL THEN
        RETURN attempt - 'matched';
    END IF;

    IF is_admitted THEN
        present := (ringfence.sum_changes(verdict->>'subject', ARRAY(SELECT jsonb_array_elements_text(verdict->'families')))).version
            - (current_setting('ringfence.subject_state') <> '')::integer - ringfence.earlier_weight();
    END IF;
    RETURN attempt || jsonb_build_object('matched',
        jsonb_build_object('resource', verdict->'subject', 'version', verdict->'version', 'present', present));
END $$;

CREATE OR REPLACE FUNCTION ringfence.checks_positions(attempt jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->>'check_positions', 'false') <> 'false' AND attempt->>'deadline_ms' IS NULL
$$;

CREATE OR REPLACE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_checked boolean := coalesce(attempt->>'check_positions', 'false') <> 'false';
    is_effect boolean := is_checked AND attempt->>'deadline_ms' IS NOT NULL;
    verdict jsonb;
    subject text;
    sent record;
    own ringfence.written_resource[];
    database_id text;
    rejection jsonb;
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
        IF (CASE WHEN is_effect THEN subject IS NOT NULL ELSE verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' END) THEN
            FOR place IN 0..jsonb_array_length(verdict->'families') - 1 LOOP
                own := own || (subject, verdict->'families'->>place, verdict->>'version' IS NULL, false)::ringfence.written_resource;
            END LOOP;
            rejection := ringfence.lack_of_read(attempt, own);
        END IF;
    END IF;

    rejection := coalesce(rejection, ringfence.check_shared(attempt, is_admitted => false));

    SELECT history.database_id INTO database_id FROM ringfence.history WHERE is_only_row;
    IF NOT ringfence.is_of_database(sent.general[1], database_id) THEN
        sent.general := '{}';
    END IF;
    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
END $$;

CREATE FUNCTION ringfence.wait_for_rows(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    tables record := ringfence.tables_of(attempt->>'resource');
BEGIN
    IF tables.families IS NULL OR attempt->'may_hold_rows' = 'true' THEN
        RETURN;
    END IF;
    IF tables.has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    PERFORM set_config('lock_timeout', ringfence.yield_timeout_ms(), true);
    PERFORM ringfence.lock_rows(attempt->>'resource', family) FROM unnest(tables.families) AS family;
    PERFORM set_config('lock_timeout', own_timeout, true);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    inserted jsonb := coalesce(state->'inserted', '{}');
    has_added boolean := current_setting('ringfence.has_added', true) = 'on';
    written ringfence.written_resource[];
    ignored boolean;
BEGIN
    written := ARRAY(
        SELECT (resource, family, CASE
                WHEN inserted ? resource THEN true
                WHEN bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource, array_agg(table_number) FILTER (WHERE has_added),
                    array_agg(added_rows) FILTER (WHERE has_added), array_agg(removes_old_row) FILTER (WHERE has_added))
                ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL AND operation <> 'RULES' GROUP BY resource, family);
    IF has_added THEN
        PERFORM set_config('ringfence.write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text, true)
        FROM unnest(written) WHERE is_new HAVING count(*) > 0;
    END IF;

    ignored := ringfence.lock_resources(written) IS NULL;
    RETURN ringfence.check_written(state, written);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_written(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    has_new_layout boolean;
BEGIN
    IF cardinality(written) = 1 THEN
        has_new_layout := (ringfence.tables_of((written[1]).resource)).has_new_layout;
    ELSE
        has_new_layout := (SELECT bool_or((ringfence.tables_of(example)).has_new_layout)
            FROM (SELECT min(resource) AS example FROM unnest(written) GROUP BY family) AS families);
    END IF;
    IF has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    state := jsonb_set(state, '{attempt}', ringfence.with_match(state->'attempt', state->'verdict', is_admitted => true));
    IF state #> '{attempt,disregards_independent}' = 'true' THEN
        RETURN ringfence.check_independent(state, written);
    END IF;
    RETURN ringfence.lack_of_read(state->'attempt', written);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lock_resources(written ringfence.written_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    single_rows text[] := '{}';
    resources text[];
    name text;
    ignored boolean;
BEGIN
    IF cardinality(written) > 64 THEN
        single_rows := ARRAY(SELECT family FROM ringfence.protected_tables WHERE number > 0 GROUP BY family HAVING count(*) = 1 AND bool_and(is_parent));
    END IF;
    IF cardinality(written) = 1 AND NOT (written[1]).is_new THEN
        resources := ARRAY[(written[1]).resource];
    ELSE
        resources := ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new AND family <> ALL (single_rows) ORDER BY resource);
    END IF;

    IF cardinality(resources) > 64 THEN
        PERFORM ringfence.lock_all_resources();
    ELSIF cardinality(resources) > 0 THEN
        ignored := pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0)) IS NULL;
        FOREACH name IN ARRAY resources LOOP
            ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || name, 0)) IS NULL;
        END LOOP;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.describe_change(header text, resources text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
BEGIN
    IF NOT ringfence.is_of_database(sent.general[1], (SELECT database_id FROM ringfence.history WHERE is_only_row)) THEN
        RETURN '%s is in a database from which the caller has no position, so it may have changed';
    ELSIF EXISTS (SELECT FROM unnest(resources) AS resource WHERE NOT starts_with(coalesce(sent.direct->>resource, sent.general[1]), epoch)) THEN
        RETURN '%s may have changed, because the database restarted or was replaced';
    END IF;
    RETURN '%s changed';
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean := coalesce(attempt->'disregards_independent' = 'true', false);
    result record := ringfence.find_conflicts(attempt->>'positions', written, disregards);
    matched text := attempt #>> '{matched,resource}';
    has_changed boolean := attempt #> '{matched,present}' <> attempt #> '{matched,version}';
BEGIN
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
    general txid_snapshot := CASE WHEN cardinality(sent.general) = 1 THEN ringfence.snapshot_of(sent.general[1], epoch) END;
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
        WHERE resource = item.resource AND transaction_id = ANY (ringfence.earlier_ids() || own_id) AND writer = own_writer);
    RETURN ((ringfence.sum_changes(item.resource, families)).version - own_weight)::text = version;
END $$;

CREATE OR REPLACE FUNCTION ringfence.has_existed(item ringfence.written_resource) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN NOT item.is_new OR EXISTS (
        SELECT FROM ringfence.changes WHERE resource = item.resource AND transaction_id IS DISTINCT FROM txid_current_if_assigned()
            AND transaction_id <> ALL (ringfence.earlier_ids()));
END $$;

CREATE OR REPLACE FUNCTION ringfence.has_unseen_change(of_resource text, snapshot txid_snapshot, of_writer uuid, disregards_independent boolean)
RETURNS boolean LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(snapshot);
    present txid_snapshot := txid_current_snapshot();
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id >= first_running AND CASE
        WHEN txid_visible_in_snapshot(transaction_id, snapshot) OR newest_merged_id < first_running THEN false
        WHEN writer = of_writer OR (is_independent AND disregards_independent) THEN false
        WHEN transaction_id = own_id OR transaction_id = ANY (ringfence.earlier_ids()) THEN newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0
        ELSE txid_visible_in_snapshot(transaction_id, present) END);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_so_far() RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb;
    noted ringfence.noted_resource[];
    item ringfence.noted_resource;
    written ringfence.written_resource[] := '{}';
    existing text[] := '{}';
    needs_grant boolean := false;
    conflict jsonb;
    checks integer := coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0')::integer + 1;
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) <> '' THEN
        ignored := ringfence.check_tables(ringfence.current_write()) IS NULL;
    END IF;

    IF coalesce(current_setting('ringfence.open_key', true), '') = ''
        OR concat(current_setting('ringfence.subject_state', true), current_setting('ringfence.has_unchecked', true)) = ''
    THEN
        RETURN;
    END IF;
    state := ringfence.current_write();
    noted := ringfence.noted_since(coalesce((state->>'early_checks')::integer, 0));
    FOREACH item IN ARRAY noted LOOP
        needs_grant := needs_grant OR item.needs_grant;
        written := written || (item.resource, item.family, item.is_new, item.sets_independent)::ringfence.written_resource;
        IF NOT item.is_new THEN
            existing := existing || item.resource;
        END IF;
    END LOOP;

    ignored := ringfence.reject(ringfence.check_shared(state->'attempt', is_admitted => true)) IS NULL;
    IF needs_grant THEN
        PERFORM ringfence.check_grant_so_far(state, noted);
    END IF;
    IF ringfence.checks_positions(state->'attempt') THEN
        ignored := ringfence.lock_early(existing) IS NULL;
        conflict := ringfence.check_written(state, written);
    END IF;
    ignored := ringfence.reject_in_order(state, conflict,
        CASE WHEN current_setting('ringfence.has_rules', true) = 'on' THEN ringfence.check_rules(is_stopped => true) END) IS NULL;
    ignored := ringfence.check_version_so_far(state) IS NULL;

    ignored := concat(set_config('ringfence.early_checks', checks::text, true),
        set_config('ringfence.write', jsonb_set(ringfence.current_write(), '{early_checks}', to_jsonb(checks))::text, true)) IS NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.noted_since(checks integer) RETURNS ringfence.noted_resource[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    state jsonb := ringfence.current_write();
    known_new jsonb := coalesce(state->'created', '{}') || coalesce(state->'inserted', '{}');
BEGIN
    RETURN ARRAY(
        SELECT (resource, family, bool_or(needs_grant), CASE
                WHEN known_new ? resource THEN true
                WHEN ringfence.is_parentless(resource) THEN bool_or(added_rows > 0) AND NOT bool_or(removes_old_row)
                WHEN bool_or(is_parent AND removes_old_row) THEN false
                WHEN bool_or(is_parent AND added_rows = 0) AND NOT ringfence.has_added_row(resource, array_agg(table_number)) THEN false
                ELSE NOT ringfence.has_old_rows(resource, array_agg(table_number) FILTER (WHERE removes_old_row)) END,
            bool_or(sets_independent))::ringfence.noted_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL AND operation <> 'RULES'
        GROUP BY resource, family ORDER BY resource);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lock_early(resources text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    locked text[] := coalesce(nullif(current_setting('ringfence.early_locks', true), ''), '{}');
    resource text;
    ignored boolean;
BEGIN
    FOREACH resource IN ARRAY resources LOOP
        EXIT WHEN cardinality(locked) >= 64;
        CONTINUE WHEN resource = ANY (locked);
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
        locked := locked || resource;
    END LOOP;
    ignored := set_config('ringfence.early_locks', locked::text, true) IS NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.begin_summary(needs_approval boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    earlier_rows bigint := CASE WHEN state #>> '{outer,summary}' = 'on' THEN current_setting('ringfence.changed_rows')::bigint ELSE 0 END;
    writer text := (ringfence.parse_positions(state #>> '{attempt,positions}')).writer;
BEGIN
    state := state #- '{attempt,check_statements}' || jsonb_build_object('summary', jsonb_build_object('needs_approval', needs_approval,
        'position', concat_ws(',', ringfence.read_position(), 'writer=' || writer), 'earlier_rows', earlier_rows));
    IF needs_approval AND state #>> '{attempt,approval}' IS NULL THEN
        state := jsonb_set(state, '{summary,earlier_tables}', to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables())));
    END IF;
    PERFORM set_config('ringfence.write', state::text, true), set_config('ringfence.summary', 'on', true),
        set_config('ringfence.changed_rows', earlier_rows::text, true),
        CASE WHEN earlier_rows = 0 THEN set_config('ringfence.lost_rows', '0', true) || set_config('ringfence.noted_kinds', '', true) END;
    PERFORM ringfence.forbid_commit();
END $$;

CREATE OR REPLACE FUNCTION ringfence.note_row(
    table_number integer, operation text, relation oid, old_place tid, new_place tid, old_resource text, new_resource text,
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[], row_key bytea DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_changed boolean := operation <> 'UNCHANGED';
    ordinal bigint;
    lost_rows integer;
    kind text := concat(' ', table_number, operation);
    is_first boolean;
    place_before text;
    place_after text;
    changed_columns text[];
    old_values jsonb;
    new_values jsonb;
    new_digests jsonb := '{}';
    ignored boolean;
BEGIN
    IF current_setting('ringfence.summary') = 'closed' THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write changes %s after its handler has ended, which its summary could not show; ask the service''s owner to make that '
            'change in the handler', relation::regclass))))
        WHERE is_changed;
        RETURN;
    END IF;

    ordinal := current_setting('ringfence.changed_rows')::bigint + 1;
    IF NOT is_changed THEN
        SELECT '{}', '{}', '{}' INTO changed_columns, old_values, new_values;
    ELSE
        ignored := set_config('ringfence.changed_rows', ordinal::text, true) IS NULL;
        IF operation <> 'DELETE' THEN
            new_digests := ringfence.written_values(operation, relation, old_row, new_row);
        END IF;

        is_first := strpos(concat(current_setting('ringfence.noted_kinds', true)), kind) = 0;
        IF is_first THEN
            ignored := set_config('ringfence.noted_kinds', concat(current_setting('ringfence.noted_kinds', true), kind), true) IS NULL;
        END IF;
        IF is_first OR (ordinal <= 500 AND (operation = 'UPDATE' OR current_setting('ringfence.lost_rows', true)::integer <= 50)) THEN
            lost_rows := current_setting('ringfence.lost_rows', true)::integer + CASE operation WHEN 'DELETE' THEN 1 WHEN 'INSERT' THEN -1 ELSE 0 END;
            ignored := set_config('ringfence.lost_rows', coalesce(lost_rows, 0)::text, true) IS NULL;
            SELECT compared.* INTO changed_columns, old_values, new_values
            FROM ringfence.compare_rows(operation, relation, old_row, new_row, shown) AS compared;
        END IF;
    END IF;

    place_before := coalesce(relation::text || old_place::text, '+' || relation::text || new_place::text);
    place_after := relation::text || new_place::text;
    shown := CASE WHEN changed_columns IS NOT NULL THEN shown END;
    row_key := CASE WHEN operation <> 'INSERT' THEN row_key END;
    INSERT INTO ringfence.row_notes VALUES (txid_current(), ordinal, table_number, place_before, place_after, old_resource, new_resource,
        is_changed, sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests);
END $$;

CREATE OR REPLACE FUNCTION ringfence.written_tables() RETURNS SETOF pg_class LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN QUERY SELECT * FROM pg_class
    WHERE oid = ANY (ARRAY(SELECT relation FROM pg_locks
            WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')))
        AND relkind IN ('r', 'p', 'f') AND relnamespace NOT IN ('ringfence'::regnamespace, 'pg_catalog'::regnamespace);
END $$;

CREATE FUNCTION ringfence.run_deferred(only_triggers boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'auto' SET enable_seqscan = on SET jit = off AS $$
DECLARE
    immediate text[] := '{}';
    deferred text[] := '{}';
    due text[];
    due_deferred text[];
BEGIN
    IF NOT EXISTS (SELECT FROM pg_constraint WHERE condeferrable AND (contype = 't' OR NOT only_triggers) AND connamespace <> 'ringfence'::regnamespace) THEN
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

CREATE OR REPLACE FUNCTION ringfence.row_changes(earlier_rows bigint) RETURNS ringfence.row_change[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    IF NOT EXISTS (SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id AND new_place IS NOT NULL)
        OR NOT EXISTS (SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id
            INTERSECT SELECT old_place FROM ringfence.row_notes WHERE transaction_id = own_id)
    THEN
        RETURN ARRAY(SELECT (ordinal, table_number, ringfence.change_between(old_place, new_place), old_resource, new_resource, sets_independent,
                shown, changed_columns, old_values, new_values, row_key, new_digests, NULL)::ringfence.row_change
            FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows AND is_changed);
    END IF;

    RETURN ARRAY(
        WITH RECURSIVE first_places (place) AS (
            SELECT old_place FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows
            EXCEPT SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows),
        followed AS (
            SELECT 1 AS step, note.* FROM first_places,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = place LIMIT 1) AS note
            UNION ALL
            SELECT step + 1, own_id, known.ordinal, known.table_number, known.old_place, note.new_place, known.old_resource,
                CASE WHEN note.new_place IS NULL THEN known.new_resource ELSE note.new_resource END,
                known.is_changed OR note.is_changed, known.sets_independent OR note.sets_independent, known.shown,
                ARRAY(SELECT DISTINCT unnest(known.changed_columns || note.changed_columns)),
                note.old_values || known.old_values, known.new_values || note.new_values, known.row_key, known.new_digests || note.new_digests
            FROM followed AS known,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = known.new_place LIMIT 1) AS note)
        SELECT (ordinal, table_number, change, old_resource, CASE WHEN change IS DISTINCT FROM 'deleted' THEN new_resource END,
            sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests, NULL)::ringfence.row_change
        FROM (
            SELECT DISTINCT ON (old_place) *, ringfence.change_between(old_place, new_place) AS change
            FROM followed ORDER BY old_place, step DESC) AS net
        WHERE is_changed);
END $$;

CREATE FUNCTION ringfence.scopes_for(resources text[], written ringfence.written_resource[], room integer, room_bytes integer DEFAULT 1024) RETURNS text[]
LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    collections jsonb := (SELECT jsonb_object_agg(resource || '/**', ringfence.collection_of(resource, family)) FROM unnest(written) WHERE is_new);
    scopes text[] := resources;
    subtrees jsonb;
BEGIN
    IF collections IS NOT NULL THEN
        scopes := ARRAY(SELECT DISTINCT coalesce((SELECT collections->>above FROM unnest(ringfence.covering(resource)) AS above
            WHERE collections->>above IS NOT NULL ORDER BY length(above) LIMIT 1), resource) FROM unnest(resources) AS resource);
        subtrees := (SELECT coalesce(jsonb_object_agg(scope, true), '{}') FROM unnest(scopes) AS scope WHERE right(scope, 3) = '/**');
        scopes := ARRAY(SELECT scope FROM unnest(scopes) AS scope
            WHERE NOT subtrees ?| array_remove(ringfence.covering(ringfence.resource_of(scope)), scope));
    END IF;

    FOR segments IN REVERSE (SELECT coalesce(max(cardinality(string_to_array(scope, '/'))), 0) - 1 FROM unnest(scopes) AS scope)..1 LOOP
        EXIT WHEN cardinality(scopes) <= room AND octet_length(to_json(scopes)::text) <= room_bytes;
        scopes := ARRAY(SELECT CASE count(*) WHEN 1 THEN min(scope) ELSE prefix || '/**' END
            FROM unnest(scopes) AS scope, array_to_string((string_to_array(ringfence.resource_of(scope), '/'))[:segments], '/') AS prefix
            GROUP BY prefix);
    END LOOP;
    RETURN ARRAY(SELECT scope FROM unnest(scopes) AS scope ORDER BY scope COLLATE "C");
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_summary(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    attempt jsonb := state->'attempt';
    needs_approval boolean := state #> '{summary,needs_approval}';
    unleased text[] := ringfence.postponed('out_of_scope');
    covered jsonb := coalesce(nullif(attempt->'covers', 'null'), '[]') || coalesce(nullif(attempt #> '{approval,covers}', 'null'), '[]')
        || CASE WHEN needs_approval THEN jsonb_build_array((attempt->>'resource') || '/**') ELSE '[]' END;
    uncovered text[] := ringfence.postponed('approval_required', covered);
    is_clear boolean := unleased = '{}' AND uncovered = '{}'
        AND CASE WHEN attempt->>'approval' IS NULL THEN NOT needs_approval ELSE attempt #>> '{approval,summary}' IS NULL END;
    held_as text[] := ARRAY(SELECT DISTINCT error FROM ringfence.postponed_checks
        WHERE transaction_id = txid_current() AND depth = current_setting('ringfence.depth')::integer AND error IN ('create', 'edit', 'delete', 'own_action'));
    changes ringfence.row_change[];
    written ringfence.written_resource[];
BEGIN
    IF is_clear AND held_as = '{}' THEN
        RETURN NULL;
    END IF;
    IF held_as <> '{}' THEN
        uncovered := ARRAY(SELECT unnest(uncovered) COLLATE "C" UNION
            SELECT unnest(ringfence.postponed(error, CASE error WHEN 'own_action' THEN covered ELSE '[]' END)) FROM unnest(held_as) AS error ORDER BY 1);
    END IF;
    changes := ringfence.row_changes((state #>> '{summary,earlier_rows}')::bigint);
    written := ringfence.resources_of(state, changes);

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN ringfence.request_approval(state, changes, written, uncovered, array_remove(held_as, 'own_action'));
    END IF;
    RETURN ringfence.exceeds_approval(state, changes, written, uncovered);
END $$;

CREATE FUNCTION ringfence.request_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[], row_actions text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := state->'attempt';
    overtaken text[] := ringfence.changed_after(attempt, state #>> '{summary,position}', written);
    actions text[] := (ringfence.actions_of(attempt))[2:];
    rejection jsonb;
BEGIN
    IF overtaken <> '{}' THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', overtaken[1],
            'detail', format('%s changed during the request; retry with the same key', overtaken[1])));
    END IF;

    rejection := ringfence.repeated_failure(attempt, changes);
    IF rejection IS NOT NULL THEN
        RETURN rejection;
    END IF;

    IF 'delete' = ANY (row_actions) AND attempt #> '{grant,judges_rows}' IS NULL THEN
        actions := actions || 'delete'::text;
    END IF;
    RETURN ringfence.approval_request(ringfence.sealed_summary(state, changes, row_actions), ringfence.covers_for(attempt, uncovered, written), actions);
END $$;

CREATE FUNCTION ringfence.covers_for(attempt jsonb, resources text[], written ringfence.written_resource[]) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    covers text[] := ARRAY(SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')));
BEGIN
    RETURN ARRAY(SELECT DISTINCT scope COLLATE "C"
        FROM unnest(covers || ringfence.scopes_for(resources, written, 64 - cardinality(covers), 1024 - octet_length(to_json(covers)::text)))
            AS scope ORDER BY 1);
END $$;

CREATE FUNCTION ringfence.approval_request(summary jsonb, covers text[], actions text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF cardinality(covers) > 64 OR summary IS NULL THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the write changes too many tables or collections for one approval; split it into smaller writes'));
    END IF;
    RETURN ringfence.refusal('approval_required', jsonb_build_object('summary', summary,
        'detail', 'this write requires an approval; request one with the `summary` and any `covers` and `further_actions` of this response, '
            'and send the statement in `Ringfence-Approval`'))
        || jsonb_strip_nulls(jsonb_build_object('covers', nullif(covers, '{}'), 'further_actions', nullif(actions, '{}')));
END $$;

CREATE FUNCTION ringfence.sealed_summary(state jsonb, changes ringfence.row_change[], row_actions text[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    unprotected oid[] := ringfence.unprotected_tables();
    free text[] := ringfence.free_columns(changes);
    salt text := left(ringfence.digest_of(gen_random_uuid()::text), 16);
    limits text := format('%s;%s;%s%s;salt=%s;free=%s;values=%s', state #>> '{summary,position}',
        (SELECT string_agg(code || ':' || row_count, ',' ORDER BY code) FROM ringfence.count_changes(changes)), array_to_string(unprotected, ','),
        ringfence.action_fields(row_actions), salt, array_to_string(free, ','), ringfence.values_digest(changes, free, salt));
    hints text := (SELECT 'hints=' || string_agg(hint, ',' ORDER BY hint) FROM ringfence.value_hints(changes, free, salt));
    lists_rows boolean;
    summary jsonb;
    canonical text;
    explanation text;
    seal text;
BEGIN
    changes := ringfence.mark_unbound(changes, free);
    FOREACH lists_rows IN ARRAY CASE WHEN ringfence.can_list(changes) THEN ARRAY[true, false] ELSE ARRAY[false] END LOOP
        summary := ringfence.summarize(state, changes, unprotected, lists_rows);
        canonical := ringfence.canonical_json(summary);
        CONTINUE WHEN length(convert_to(canonical, 'UTF8')) > 16384;

        FOREACH explanation IN ARRAY ARRAY[CASE WHEN lists_rows THEN hints ELSE concat_ws(';', hints, ringfence.seal_tables(changes)) END, NULL] LOOP
            seal := ringfence.seal(state->'attempt', ringfence.digest_of(canonical),
                concat_ws(';', limits, CASE WHEN lists_rows THEN ringfence.seal_marks(changes) END, explanation));
            IF length(seal) <= 2048 THEN
                RETURN summary || jsonb_build_object('seal', seal);
            END IF;
        END LOOP;
    END LOOP;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.exceeds_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    limits text[] := string_to_array(state #>> '{attempt,approval,summary,seal}', ';');
    resources text[];
    problem text;
    advice text;
BEGIN
    IF limits IS NOT NULL THEN
        PERFORM ringfence.lock_resources(written);
        resources := ringfence.changed_after(state->'attempt', limits[1], written);
        IF resources <> '{}' THEN
            RETURN ringfence.explain_positions(ringfence.outdated_approval(resources, format(ringfence.describe_change(limits[1], resources),
                CASE WHEN cardinality(resources) > 64 THEN 'more than 64 resources' ELSE array_to_string(resources, ', ') END)
                || ' after the summary was made'), state->'attempt', limits[1], written);
        END IF;
        problem := ringfence.excess_over(limits, changes);
    END IF;

    problem := coalesce(problem, 'the write changes ' || uncovered[1] || ', which its approval does not cover');
    IF problem IS NULL AND limits IS NOT NULL THEN
        SELECT difference.* INTO problem, advice FROM ringfence.difference_from(limits, changes) AS difference;
    END IF;
    IF problem IS NULL THEN
        DELETE FROM ringfence.failed_approvals WHERE command_id = ringfence.command_id(state->'attempt');
        RETURN NULL;
    END IF;
    RETURN ringfence.outdated_approval(ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource LIMIT 64), problem, advice)
        || CASE WHEN advice IS NULL THEN '{}' ELSE ringfence.differing_columns(limits, changes) END;
END $$;

CREATE FUNCTION ringfence.written_values(operation text, relation oid, old_row anyelement, new_row anyelement) RETURNS jsonb LANGUAGE plpgsql
SET plan_cache_mode = 'force_generic_plan' SET extra_float_digits = 3 SET DateStyle = 'ISO' SET IntervalStyle = 'postgres' SET TimeZone = 'UTC'
SET bytea_output = 'hex' AS $$
DECLARE
    field constant text := '[(,](?:"(?:[^"]|"")*"|[^,)"]*)';
    old_text text COLLATE "C" := CASE WHEN operation = 'UPDATE' THEN old_row::text END;
    new_text text COLLATE "C" := new_row::text;
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(name, left(ringfence.digest_of(nullif(substr(new_field[1], 2), '')), 32)), '{}')
        FROM ROWS FROM (
            unnest(ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped ORDER BY attnum)),
            regexp_matches(old_text, field, 'g'), regexp_matches(new_text, field, 'g')) AS compared (name, old_field, new_field)
        WHERE old_field IS DISTINCT FROM new_field);
END $$;

CREATE FUNCTION ringfence.is_timestamp(type_id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    type pg_type;
BEGIN
    SELECT * INTO type FROM pg_type WHERE oid = type_id;
    RETURN CASE
        WHEN type.typtype = 'd' THEN ringfence.is_timestamp(type.typbasetype)
        WHEN type.typcategory = 'A' THEN ringfence.is_timestamp(type.typelem)
        WHEN type.typtype = 'r' THEN ringfence.is_timestamp((SELECT rngsubtype FROM pg_range WHERE rngtypid = type_id))
        ELSE type_id IN ('timestamp'::regtype, 'timestamptz'::regtype) END;
END $$;

CREATE FUNCTION ringfence.is_identity(relation oid, number smallint) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND number = ANY (conkey))
        AND (attidentity <> ''
            OR coalesce((SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = relation AND adnum = number), typdefault, '')
                ~ '(^|[ (.])(nextval|gen_random_uuid|uuidv[47]|uuid_generate_v(1|1mc|4))[(]'
            OR ('uuid'::regtype IN (atttypid, typbasetype) AND EXISTS (SELECT FROM pg_index
                WHERE indrelid = relation AND indisunique AND indkey[indnkeyatts - 1] = number AND (indnkeyatts = 1 OR indisprimary))))
    FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = relation AND attnum = number
$$;

CREATE FUNCTION ringfence.row_identities(changes ringfence.row_change[]) RETURNS TABLE (row_index bigint, table_number integer, identity text)
LANGUAGE sql STABLE AS $$
    SELECT ordinality, table_number, concat_ws(' ', table_number, change, old_resource, encode(row_key, 'hex'))
    FROM unnest(changes) WITH ORDINALITY WHERE change IS NOT NULL
$$;

CREATE FUNCTION ringfence.mark_unbound(changes ringfence.row_change[], free text[]) RETURNS ringfence.row_change[] LANGUAGE plpgsql AS $$
DECLARE
    marks record;
    item ringfence.row_change;
BEGIN
    IF NOT ringfence.can_list(changes) THEN
        RETURN changes;
    END IF;
    FOR marks IN
        SELECT row_index, coalesce(array_agg(name) FILTER (WHERE can_differ), '{}') AS names FROM ringfence.bound_values(changes, free) GROUP BY 1
    LOOP
        item := changes[marks.row_index];
        item.unbound := marks.names;
        changes[marks.row_index] := item;
    END LOOP;
    RETURN changes;
END $$;

CREATE FUNCTION ringfence.difference_from(limits text[], changes ringfence.row_change[], OUT problem text, OUT advice text) LANGUAGE plpgsql AS $$
DECLARE
    salt text := ringfence.seal_field(limits, 'salt');
    free text[] := string_to_array(ringfence.seal_field(limits, 'free'), ',');
    hints text[] := string_to_array(ringfence.seal_field(limits, 'hints'), ',');
    other record;
BEGIN
    IF salt IS NULL THEN
        problem := 'the summary was made before the service''s upgrade, and does not bind every value';
        RETURN;
    ELSIF ringfence.values_digest(changes, free, salt) = ringfence.seal_field(limits, 'values') THEN
        RETURN;
    END IF;

    SELECT table_name, bool_or(name IS NULL) AS has_other_rows, array_agg(name ORDER BY name COLLATE "C") AS names INTO other
    FROM ringfence.value_hints(changes, free, salt) WHERE hint <> ALL (hints) GROUP BY table_name ORDER BY 2 DESC, 1 LIMIT 1;
    IF other.has_other_rows THEN
        problem := format('the write changes other rows of %s than its summary', other.table_name);
        RETURN;
    END IF;

    problem := CASE
        WHEN other.names IS NULL THEN 'the rows of the write differ from the summary'
        WHEN cardinality(other.names) = 1 THEN format('the column %s of %s differs from the summary', other.names[1], other.table_name)
        ELSE format('the columns %s of %s differ from the summary', ringfence.list_of(other.names, ' and '), other.table_name) END;
    advice := 'if the next approval fails in the same way, stop asking: the service''s owner must list each column that gets a new value '
        'in each run as `generated`';
END $$;

CREATE FUNCTION ringfence.row_rules(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt #> '{grant,judges_rows}' = 'true' THEN
        RETURN coalesce(attempt #> '{grant,rules}', '[]');
    ELSIF attempt->'summary' = 'true' THEN
        RETURN (SELECT jsonb_agg(rule || '{"a": ["delete"]}' ORDER BY place)
            FROM jsonb_array_elements(attempt #> '{grant,deletions}') WITH ORDINALITY AS listed (rule, place));
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.note_for_rules(table_number integer, resource text, added_rows integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_rules', true) = 'on' THEN
        PERFORM ringfence.record_change(table_number, 'RULES', resource, added_rows, is_only_noted => true);
    END IF;
END $$;

CREATE FUNCTION ringfence.resource_changes(state jsonb, checks integer) RETURNS ringfence.resource_change[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    subject text := current_setting('ringfence.subject');
    known_new jsonb := coalesce(state->'created', '{}') || coalesce(state->'inserted', '{}');
BEGIN
    RETURN ARRAY(
        WITH tables AS MATERIALIZED (
            SELECT number, family, is_parent, count(*) FILTER (WHERE is_parent) OVER (PARTITION BY family) AS parents,
                min(number) FILTER (WHERE is_parent) OVER (PARTITION BY family) AS parent_number
            FROM ringfence.protected_tables WHERE number > 0),
        by_table AS (
            SELECT resource, table_number AS number, sum(added_rows) AS added_rows, bool_or(added_rows > 0) AS has_added,
                bool_and(operation = 'RULES') AS is_ignored
            FROM ringfence.unchecked_changes
            WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
                AND (needs_grant OR operation = 'RULES' OR (resource = subject AND operation <> 'UNCHANGED'))
            GROUP BY resource, table_number),
        noted AS (
            SELECT resource, min(family) AS family, coalesce(min(number) FILTER (WHERE decides), min(parent_number)) AS table_number,
                coalesce(sum(added_rows) FILTER (WHERE decides), 0) AS added, bool_or(decides AND has_added) AS has_added,
                bool_and(parents = 1) OR ringfence.is_parentless(resource) AS has_one_row, bool_and(is_ignored) AS is_ignored,
                array_remove(ARRAY[CASE WHEN bool_or(added_rows > 0) THEN 'create' END, CASE WHEN bool_or(added_rows < 0) THEN 'delete' END], NULL)
                    AS part_actions
            FROM by_table JOIN tables USING (number), LATERAL (SELECT is_parent OR parents = 0 OR ringfence.is_parentless(resource)) AS role (decides)
            GROUP BY resource),
        judged AS MATERIALIZED (
            SELECT *, CASE
                WHEN added > 0 THEN CASE WHEN has_one_row THEN 'create' WHEN (ringfence.find_rows(resource)).row_count <= added THEN 'create' ELSE 'edit' END
                WHEN added < 0 THEN CASE WHEN has_one_row THEN 'delete' WHEN (ringfence.find_rows(resource, false)).row_count = 0 THEN 'delete' ELSE 'edit' END
                WHEN NOT has_added OR ringfence.is_parentless(resource) THEN 'edit'
                WHEN (ringfence.find_rows(resource, false)).stored_name IS NOT NULL THEN 'edit' END AS action
            FROM noted)
        SELECT (resource, family, table_number, action, is_ignored AND action = 'edit',
            CASE action WHEN 'edit' THEN part_actions ELSE '{}' END)::ringfence.resource_change FROM judged
        WHERE action = 'create' OR (action IS NOT NULL AND NOT known_new ? resource) ORDER BY resource);
END $$;

CREATE FUNCTION ringfence.held_changes(attempt jsonb, changes ringfence.resource_change[])
RETURNS TABLE (resources text[], action text, is_ignored boolean, held_action text, rule jsonb) LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    rules jsonb := ringfence.row_rules(attempt);
    own_actions text[] := ringfence.actions_of(attempt);
    own_rules jsonb[];
    row_actions text[];
    edit_rule jsonb;
BEGIN
    FOR resources, action, is_ignored, row_actions IN
        SELECT alike, kinds.action, kinds.is_ignored, kinds.action || part_actions
        FROM (SELECT item.action, item.is_ignored, part_actions, array_agg(item.resource) AS listed FROM unnest(changes) AS item GROUP BY 1, 2, 3) AS kinds,
            ringfence.alike_for(attempt, listed) AS alike
    LOOP
        IF attempt #> '{grant,omitted_rules}' ?| ARRAY['*', split_part(resources[1], '/', 1)]
            AND ringfence.cover(attempt || jsonb_build_object('resource', resources[1], 'covers', NULL))->>'error' = 'out_of_scope'
        THEN
            SELECT action, NULL INTO held_action, rule;
            RETURN NEXT;
            CONTINUE;
        END IF;

        own_rules := '{}';
        FOREACH held_action IN ARRAY own_actions LOOP
            rule := ringfence.deciding_rule(rules, resources[1], held_action);
            own_rules := own_rules || rule;
            IF rule->'apr' = 'true' AND resources[1] <> attempt->>'resource' AND attempt #> '{grant,judges_rows}' = 'true' THEN
                RETURN NEXT;
            END IF;
        END LOOP;

        FOREACH held_action IN ARRAY row_actions LOOP
            rule := ringfence.deciding_rule(rules, resources[1], held_action);
            CONTINUE WHEN rule->'apr' IS DISTINCT FROM 'true' OR rule = ANY (own_rules);
            CONTINUE WHEN rule->'a' IS NULL AND action <> 'delete' AND lower(own_actions[1] COLLATE "C") NOT IN ('create', 'edit', 'delete');

            IF held_action <> action THEN
                edit_rule := ringfence.deciding_rule(rules, resources[1], 'edit');
                CONTINUE WHEN attempt #> '{grant,judges_rows}' IS NULL OR edit_rule = rule OR (edit_rule->'apr' = 'false'
                    AND (SELECT listed FROM jsonb_array_elements(rules) AS listed WHERE listed IN (rule, edit_rule) LIMIT 1) = edit_rule);
            END IF;
            RETURN NEXT;
        END LOOP;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.binds_resources(attempt jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(strpos(attempt #>> '{approval,summary,seal}', ';resources=') > 0, false)
$$;

CREATE FUNCTION ringfence.approves_group(attempt jsonb, resource text, needs_lease boolean, held_action text, rule jsonb) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    statement jsonb := nullif(attempt->'approval', 'null');
    first_approver text := ringfence.sealed_field(attempt, 'route');
    is_in_reach boolean;
BEGIN
    IF first_approver IS NOT NULL AND attempt->>'deadline_ms' IS NULL THEN
        statement := jsonb_build_object('covers', attempt->'covers', 'by_allowance', first_approver = 'allowance' OR statement @> '{"by_allowance": true}');
    END IF;
    is_in_reach := starts_with(resource || '/', (attempt->>'resource') || '/') OR ringfence.is_covered(statement, resource);

    IF statement IS NULL THEN
        RETURN false;
    ELSIF statement ? 'summary' AND attempt->>'deadline_ms' IS NULL THEN
        RETURN coalesce(attempt->'summary' = 'true', false);
    ELSIF attempt->'summary' = 'true' AND held_action = 'delete' AND held_action <> ALL (ringfence.actions_of(attempt)) THEN
        RETURN is_in_reach AND coalesce(statement->'further_actions' ? 'delete', false);
    ELSIF statement->'by_allowance' = 'true' THEN
        RETURN EXISTS (SELECT FROM unnest(ringfence.actions_of(attempt)) AS own WHERE ringfence.matches_action(rule, own)
            AND (is_in_reach OR (NOT needs_lease AND rule = ringfence.deciding_rule(ringfence.row_rules(attempt), attempt->>'resource', own))));
    END IF;
    RETURN is_in_reach OR NOT needs_lease;
END $$;

CREATE FUNCTION ringfence.lack_of_rules(state jsonb, changes ringfence.resource_change[], is_stopped boolean, is_trial boolean DEFAULT false)
RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    is_open boolean := current_setting('ringfence.open_key', true) = attempt->>'key';
    can_wait boolean := is_stopped AND (attempt @> '{"summary": true}' OR attempt @> '{"atomic": true}');
    item record;
    unleased text[] := '{}';
    held jsonb := '{}';
    row_actions text[] := '{}';
    uses_statement boolean := false;
    rejection jsonb;
BEGIN
    FOR item IN SELECT * FROM ringfence.held_changes(attempt, changes) ORDER BY resources[1] COLLATE "C" LOOP
        IF item.rule IS NULL THEN
            unleased := unleased || item.resources;
        ELSIF item.rule->'deny' = 'true' THEN
            RETURN ringfence.denial_of(item.resources[1], item.held_action);
        ELSIF can_wait THEN
            CONTINUE;
        ELSIF ringfence.approves_group(attempt, item.resources[1], item.action <> 'create' AND NOT item.is_ignored, item.held_action, item.rule) THEN
            uses_statement := true;
        ELSIF is_open AND attempt->'summary' = 'true' THEN
            INSERT INTO ringfence.postponed_checks VALUES (txid_current(), current_setting('ringfence.depth')::integer,
                CASE WHEN item.held_action = ANY (ringfence.actions_of(attempt)) THEN 'own_action' ELSE item.held_action END, item.resources);
        ELSE
            SELECT held || jsonb_object_agg(resource, coalesce(held->resource, '[]') || to_jsonb(item.held_action)) INTO held
            FROM unnest(item.resources) AS resource;
            row_actions := row_actions || ARRAY(SELECT item.held_action WHERE item.held_action <> ALL (ringfence.actions_of(attempt) || row_actions));
        END IF;
    END LOOP;

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, ringfence.as_written(attempt, changes));
    END IF;
    IF (uses_statement OR (held <> '{}' AND attempt->>'approval' IS NOT NULL)) AND NOT state ? 'approved' AND NOT attempt @> '{"summary": true}' THEN
        rejection := ringfence.lack_of_sealed_approval(attempt,
            coalesce((attempt->>'now_unix_ms')::bigint, (1000 * date_part('epoch', transaction_timestamp()))::bigint));
    END IF;
    IF rejection IS NOT NULL OR held = '{}' THEN
        RETURN rejection;
    END IF;
    RETURN ringfence.lack_of_resource_approval(state, changes, held, row_actions, is_stopped, is_trial);
END $$;

CREATE FUNCTION ringfence.change_key(action text, held_action text, name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT action || ' ' || held_action || ' ' || name
$$;

CREATE FUNCTION ringfence.lack_of_resource_approval(
    state jsonb, changes ringfence.resource_change[], held jsonb, row_actions text[], is_stopped boolean, is_trial boolean
) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    max_stops constant integer := 8;
    attempt jsonb := state->'attempt';
    passed_stops integer := coalesce((state->>'passed_stops')::integer, 0);
    stop text := (string_to_array(ringfence.sealed_field(attempt, 'resources'), ','))[passed_stops + 1];
    approved jsonb := coalesce(state->'approved', '{}');
    first ringfence.resource_change;
    is_whole boolean;
BEGIN
    SELECT * INTO first FROM unnest(changes) WHERE EXISTS (SELECT FROM jsonb_array_elements_text(held->resource) AS held_action
        WHERE NOT approved ?| ARRAY[ringfence.change_key(action, held_action, resource),
            ringfence.change_key(action, held_action, ringfence.collection_of(resource, family))])
    ORDER BY resource <> attempt->>'resource', resource LIMIT 1;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF is_trial THEN
        RETURN '{}';
    END IF;

    IF passed_stops = max_stops OR NOT (ringfence.can_ask_for_resources(attempt) OR (state ? 'is_before_effect' AND stop IS NULL)) THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('resource', first.resource, 'detail', format(
            'the write would %s %s, which needs an approval that this route cannot ask for; make that change in a separate write, or ask '
            'the service''s owner to %s', first.action, first.resource, CASE
                WHEN passed_stops = max_stops THEN format('declare the route `atomic`, because it has already asked %s times', max_stops)
                WHEN attempt->>'approval' IS NOT NULL THEN 'add it to the route''s `covers`'
                ELSE 'make it in the handler of a route without an external effect' END)));
    ELSIF stop IS NULL THEN
        is_whole := NOT is_stopped OR first.resource = attempt->>'resource'
            OR (passed_stops = 0 AND EXISTS (SELECT FROM unnest(changes) WHERE resource = attempt->>'resource' AND action = 'delete'));
        RETURN ringfence.request_for_resources(attempt, changes, held, row_actions, is_open => NOT is_whole);
    ELSIF split_part(stop, ':', 1) <> ringfence.resources_digest(attempt, changes) THEN
        RETURN ringfence.outdated_approval(ARRAY(SELECT resource FROM unnest(changes) WHERE action <> 'create' LIMIT 64),
            'the write changes other resources than its approval names');
    END IF;

    SELECT approved || jsonb_object_agg(ringfence.change_key(action, held_action, name), true) INTO approved
    FROM unnest(changes), jsonb_array_elements_text(held->resource) AS held_action, LATERAL (VALUES (resource), (CASE WHEN resource <> attempt->>'resource'
        AND split_part(stop, ':', 2) = 'open' THEN ringfence.collection_of(resource, family) END)) AS names (name)
    WHERE name IS NOT NULL;
    PERFORM set_config('ringfence.write',
        (ringfence.current_write() || jsonb_build_object('approved', approved, 'passed_stops', passed_stops + 1))::text, true);
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.check_rules(is_stopped boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    checks integer := coalesce((state->>'early_checks')::integer, 0);
BEGIN
    IF is_stopped AND checks > 0 THEN
        IF ringfence.lack_of_rules(state, ringfence.resource_changes(state, checks), is_stopped, is_trial => true) IS NULL THEN
            RETURN NULL;
        END IF;
    END IF;
    RETURN ringfence.lack_of_rules(state, ringfence.resource_changes(state, 0), is_stopped);
END $$;

CREATE FUNCTION ringfence.check_rules_before_effect(attempt jsonb, protection jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN ringfence.lack_of_rules(jsonb_build_object('attempt', attempt, 'is_before_effect', true), ARRAY(
        SELECT (protection->>'subject', family, number, CASE WHEN protection->>'version' IS NULL THEN 'create' ELSE 'edit' END,
            false, '{}')::ringfence.resource_change
        FROM ringfence.protected_tables WHERE protection->'families' ? family ORDER BY is_parent DESC, number LIMIT 1), is_stopped => false);
END $$;

CREATE FUNCTION ringfence.as_written(attempt jsonb, changes ringfence.resource_change[]) RETURNS ringfence.written_resource[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT (resource, family, action = 'create' AND resource <> attempt->>'resource', false)::ringfence.written_resource FROM unnest(changes))
$$;

CREATE FUNCTION ringfence.action_fields(row_actions text[]) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(string_agg(';' || action || 's=1', '' ORDER BY action), '') FROM unnest(row_actions) AS action
$$;

CREATE FUNCTION ringfence.resources_title(attempt jsonb, changes ringfence.resource_change[], is_open boolean) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    caveat text := CASE WHEN is_open THEN ', and possibly more of the same kind' ELSE '' END;
    title text;
BEGIN
    WITH groups AS (
        SELECT action, family, CASE WHEN bool_or('delete' = ANY (part_actions)) THEN ' (removing parts)' ELSE '' END AS note, CASE
            WHEN count(*) <= 3 AND (action <> 'create' OR bool_and(resource = attempt->>'resource')) THEN string_agg(resource, ', ' ORDER BY resource)
            ELSE concat(ringfence.count_of(count(*), 'resource'), ' in ' || nullif(rtrim(substring(family FROM '^(.*)[{]'), '/'), '')) END AS names
        FROM unnest(changes) GROUP BY action, family),
    clauses AS (SELECT action, action || ' ' || ringfence.list_of(array_agg(names || note ORDER BY family), ' and ') AS clause FROM groups GROUP BY action)
    SELECT ringfence.list_of(array_agg(clause ORDER BY array_position('{delete, edit, create}', action)), ', and ') INTO title FROM clauses;

    IF length(ringfence.with_action(attempt->>'action', title) || caveat) > 256 THEN
        SELECT string_agg(action || ' ' || ringfence.count_of(total, 'resource'), ', ' ORDER BY array_position('{delete, edit, create}', action))
        INTO title FROM (SELECT action, count(*) AS total FROM unnest(changes) GROUP BY action) AS counted;
    END IF;
    title := ringfence.with_action(attempt->>'action', replace(title, '{}', '*'));
    RETURN upper(left(title, 1) COLLATE "C") || substr(title, 2) || caveat;
END $$;

CREATE FUNCTION ringfence.request_for_resources(
    attempt jsonb, changes ringfence.resource_change[], held jsonb, row_actions text[], is_open boolean
) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    change_names constant jsonb := '{"create": "inserted", "edit": "updated", "delete": "deleted"}';
    stops text := concat_ws(',', ringfence.sealed_field(attempt, 'resources'),
        ringfence.resources_digest(attempt, changes) || CASE WHEN is_open THEN ':open' ELSE '' END);
    known_covers jsonb := (SELECT coalesce(jsonb_agg(DISTINCT scope), '[]')
        FROM (VALUES (attempt->'covers'), (attempt #> '{approval,covers}')) AS lists (list), jsonb_array_elements(nullif(list, 'null')) AS scope);
    covers text[];
    summary jsonb;
    entries jsonb;
    unbound text;
BEGIN
    row_actions := ARRAY(SELECT action FROM unnest('{create, edit, delete}'::text[]) AS action
        WHERE action = ANY (row_actions) OR ringfence.sealed_field(attempt, action || 's') IS NOT NULL);
    covers := ringfence.covers_for(jsonb_build_object('covers', known_covers), ARRAY(
        SELECT DISTINCT coalesce(CASE WHEN is_open AND resource <> attempt->>'resource' THEN ringfence.collection_of(resource, family) END, resource)
        FROM unnest(changes) WHERE held ? resource), ringfence.as_written(attempt, changes));
    summary := jsonb_strip_nulls(jsonb_build_object(
        'title', ringfence.resources_title(attempt, changes, strpos(stops, ':open') > 0), 'account', nullif(left(attempt->>'account', 256), ''),
        'tables', (SELECT jsonb_agg('{"inserted": 0, "updated": 0, "deleted": 0}' || counts || jsonb_build_object('table', table_name) ORDER BY table_name COLLATE "C")
            FROM (SELECT table_number, jsonb_object_agg(change_names->>action, total) AS counts
                FROM (SELECT table_number, action, count(*) AS total FROM unnest(changes) GROUP BY 1, 2) AS counted GROUP BY 1) AS by_table
            JOIN ringfence.protected_tables ON number = table_number)));

    IF cardinality(changes) <= 50 THEN
        SELECT jsonb_agg(jsonb_build_object('table', table_name, 'resource', resource, 'change', change_names->>action, 'columns', '[]'::jsonb) ORDER BY ordinality),
            string_agg((ordinality - 1) || ':r', ',' ORDER BY ordinality) FILTER (WHERE action = 'create' AND resource <> attempt->>'resource')
        INTO entries, unbound FROM unnest(changes) WITH ORDINALITY JOIN ringfence.protected_tables ON number = table_number;
    END IF;
    IF octet_length((summary || jsonb_build_object('rows', entries))::text) <= 16384 AND entries IS NOT NULL THEN
        summary := summary || jsonb_build_object('rows', entries);
    ELSE
        unbound := NULL;
    END IF;

    RETURN ringfence.approval_request(CASE WHEN octet_length(summary::text) <= 16384 THEN summary || jsonb_build_object('seal',
        ringfence.seal(attempt, ringfence.digest_of(ringfence.canonical_json(summary)), concat(';;', ringfence.action_fields(row_actions),
            ';resources=', stops, ringfence.round_fields(attempt), ';unbound=' || unbound))) END,
        covers, (ringfence.actions_of(attempt))[2:]);
END $$;

CREATE FUNCTION ringfence.protect_schema(
    prefix text, parts text[] DEFAULT '{}', exclude text[] DEFAULT '{}', ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', schema text DEFAULT current_schema(), generated text[] DEFAULT '{}'
) RETURNS TABLE (table_name text, template text, is_changed boolean) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[];
    changed text[] := '{}';
    scripts text[];
    wanted record;
BEGIN
    IF num_nulls(prefix, parts, exclude, ignore, independent, show, schema, generated) > 0 OR prefix !~ '^[^{}]+$' THEN
        RAISE 'cannot protect the schema %: an argument is null, or the prefix is invalid; use a prefix such as shop', schema USING ERRCODE = 'RF400';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    tables := ringfence.tables_in(schema, exclude);
    PERFORM ringfence.check_columns(tables, parts || ignore || independent || show || generated), ringfence.check_own_keys(tables, parts);
    PERFORM ringfence.exclude(oid) FROM pg_class
    WHERE relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = schema) AND relname = ANY (exclude) AND relkind IN ('r', 'p');

    scripts := ARRAY(SELECT format('SELECT ringfence.unprotect(%L)', known.table_name)
        FROM ringfence.protected_tables AS known LEFT JOIN ringfence.installed_recorders() AS recorder USING (number)
        WHERE CASE WHEN (parse_ident(known.table_name))[1] <> schema THEN false
            WHEN relation IS NULL THEN to_regclass(known.table_name) IS NULL
            ELSE relation <> to_regclass(known.table_name) AND to_regclass(known.table_name) = ANY (tables) END);

    FOR wanted IN
        SELECT relation::regclass, ringfence.template_of(relation, prefix, parts, tables) AS template, ringfence.listed_columns(relation, ignore) AS ignore,
            ringfence.listed_columns(relation, independent) AS independent, ringfence.listed_columns(relation, show) AS show,
            ringfence.listed_columns(relation, generated) AS generated
        FROM unnest(tables) AS relation
    LOOP
        PERFORM ringfence.reject_table_of_secrets(wanted.relation, ringfence.template_columns(wanted.template));
        BEGIN
            IF ringfence.is_protected_as(wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated) THEN
                PERFORM ringfence.refresh_columns(wanted.relation);
                CONTINUE;
            END IF;
            PERFORM ringfence.check_protectable(wanted.relation, wanted.template, '{}');
            PERFORM ringfence.key_of(wanted.relation, '{}', ARRAY[name]) FROM unnest(ringfence.template_columns(wanted.template)) AS name;
        EXCEPTION WHEN SQLSTATE 'RF400' THEN
            RAISE '%, or list the table in exclude', SQLERRM USING ERRCODE = 'RF400';
        END;
        changed := changed || wanted.relation::text;
        scripts := scripts || format('SELECT ringfence.protect(%L, %L, %L, %L, %L, %L)',
            wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated);
    END LOOP;

    PERFORM set_config('ringfence.defers_warnings', 'on', true);
    PERFORM ringfence.run_yielding('protect the schema ' || schema, scripts);
    PERFORM set_config('ringfence.defers_warnings', '', true);
    PERFORM ringfence.warn_of_gaps(known) FROM ringfence.protected_tables AS known WHERE known.table_name = ANY (changed);

    RETURN QUERY SELECT known.table_name, known.template, known.table_name = ANY (changed) FROM ringfence.protected_tables AS known
    WHERE known.table_name IN (SELECT unnest(tables)::regclass::text) ORDER BY known.table_name COLLATE "C";
END $$;

CREATE OR REPLACE FUNCTION ringfence.template_of(relation oid, prefix text, parts text[], tables oid[], children oid[] DEFAULT '{}') RETURNS text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    link pg_constraint := ringfence.link_of_part(relation, parts, tables, children);
    parent text;
    key text[];
BEGIN
    IF link.oid IS NOT NULL THEN
        parent := ringfence.template_of(link.confrelid, prefix, parts, tables, children || relation);
        key := ARRAY(SELECT own.attname FROM unnest(ringfence.template_columns(parent)) WITH ORDINALITY AS wanted (name, place)
            JOIN pg_attribute AS theirs ON theirs.attrelid = link.confrelid AND theirs.attname = wanted.name
            JOIN pg_attribute AS own ON own.attrelid = relation AND own.attnum = link.conkey[array_position(link.confkey, theirs.attnum)]
            ORDER BY place);
        IF cardinality(key) = cardinality(ringfence.template_columns(parent)) THEN
            RETURN format('%s/{%s}', split_part(parent, '/{', 1), array_to_string(key, '}/{'));
        ELSIF ringfence.listed_columns(link.confrelid, parts) = '{}' THEN
            RAISE 'cannot protect %: its foreign key lacks the key of %; refer to the primary key of %, or remove the column from parts',
                relation::regclass, parent, link.confrelid::regclass USING ERRCODE = 'RF400';
        ELSIF children = '{}' THEN
            RAISE NOTICE '% has its own resources, because its foreign key lacks the key of %', relation::regclass, parent;
        END IF;
    END IF;

    key := ARRAY(SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = relation AND coalesce(pg_constraint.oid = link.oid, contype = 'p') ORDER BY array_position(conkey, attnum));
    IF key = '{}' THEN
        key := ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = relation
            AND EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND attnum = ANY (conkey)) ORDER BY attnum);
    END IF;
    RETURN format('%s/{%s}', ringfence.template_start(relation, prefix, key, tables), array_to_string(key, '}/{'));
END $$;

CREATE FUNCTION ringfence.template_start(of_relation oid, prefix text, key text[], tables oid[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT prefix || '/' || coalesce((
        SELECT earlier FROM ringfence.protected_tables AS known
            JOIN pg_trigger ON tgrelid = of_relation AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || number),
            split_part(substr(family, length(prefix) + 2), '/', 1) AS earlier
        WHERE is_parent AND family = prefix || '/' || earlier || repeat('/{}', cardinality(key))
            AND NOT EXISTS (SELECT FROM pg_class WHERE oid = ANY (tables) AND relname = earlier)
            AND NOT EXISTS (SELECT FROM unnest(tables) AS other WHERE other <> of_relation AND other::regclass::text = known.table_name)),
        (SELECT relname::text FROM pg_class WHERE oid = of_relation))
$$;

CREATE FUNCTION ringfence.is_protected_as(of_relation regclass, of_template text, of_ignore text[], of_independent text[], of_show text[], of_generated text[])
RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    columns text[] := ringfence.template_columns(of_template);
    known ringfence.protected_tables;
BEGIN
    PERFORM ringfence.reject_secret_key(of_relation, columns);
    SELECT * INTO known FROM ringfence.protected_tables WHERE table_name = of_relation::text AND template = of_template;
    IF NOT FOUND OR NOT columns <@ ringfence.columns_of(of_relation) OR NOT ringfence.has_triggers(of_relation, known.number)
        OR ringfence.is_new_layout(known.layout, ringfence.layout_of(of_relation)) IS NOT FALSE
        OR known.is_parent <> ringfence.is_parent(of_relation, columns)
    THEN
        RETURN false;
    END IF;

    RETURN EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.record_' || known.number)
            AND ringfence.without_names(prosrc) = ringfence.without_names(
                ringfence.recorder_source(of_relation, known.number, known.family, columns, of_ignore, of_independent, of_show, of_generated))
            AND (pg_has_role(proowner, 'USAGE') OR strpos(prosrc, ringfence.comparison_source(of_relation)) > 0))
        AND EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.find_' || known.number)
            AND prosrc = ringfence.finder_source(of_relation, known.family, columns) AND has_table_privilege(proowner, of_relation, 'SELECT'));
END $$;

CREATE OR REPLACE FUNCTION ringfence.recording_source(relation regclass, table_number integer, family text, columns text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    label text := (SELECT left(regexp_replace(relname, '[^A-Za-z0-9_]', '_', 'g'), 40) FROM pg_class WHERE oid = relation);
    primary_key text[] := ARRAY(SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = relation AND contype = 'p' ORDER BY attnum);
    read_primary_keys text;
BEGIN
    BEGIN
        read_primary_keys := 'old_key := ' || ringfence.keys_source(relation, primary_key, 'old') || '::text; '
            || 'new_key := ' || ringfence.keys_source(relation, primary_key, 'new') || '::text;';
    EXCEPTION WHEN SQLSTATE 'RF400' THEN
        read_primary_keys := NULL;
    END;

    RETURN format($source$
        IF (old_resource IS NOT NULL OR operation = 'INSERT') AND (new_resource IS NOT NULL OR operation = 'DELETE') THEN
            ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent, changed) IS NULL;
        ELSE
            DECLARE
                old_key text;
                new_key text;
                old_name text;
                new_name text;
            BEGIN
                BEGIN %4$s EXCEPTION WHEN OTHERS THEN NULL; END;
                old_name := CASE WHEN operation <> 'INSERT' THEN ringfence.parentless_resource(%2$L, %5$s, %3$L, old_key) END;
                new_name := CASE WHEN operation <> 'DELETE' THEN ringfence.parentless_resource(%2$L, %6$s, %3$L, new_key) END;
                IF operation = 'UPDATE' THEN
                    %7$s
                END IF;
                ignored := ringfence.record_parentless(%1$s, operation, old_resource, new_resource, independent, old_name, new_name,
                    old_key IS NOT NULL, CASE WHEN operation = 'UPDATE' THEN NEW *= OLD ELSE false END, changed) IS NULL;
            END;
        END IF;$source$, table_number, family, label, read_primary_keys,
        ringfence.keys_source(relation, columns, 'old'), ringfence.keys_source(relation, columns, 'new'),
        (SELECT string_agg(format('new.%1$I := old.%1$I;', name), ' ') FROM unnest(columns) AS name));
END $$;

CREATE FUNCTION ringfence.record_parentless(
    table_number integer, operation text, old_resource text, new_resource text, independent text, old_name text, new_name text,
    is_single boolean, sets_only_keys boolean, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_guarded boolean := coalesce(current_setting('ringfence.depth', true), '') <> '';
    is_checked boolean := is_guarded AND coalesce(current_setting('ringfence.checks_positions', true), '') = 'on';
    writer uuid := CASE WHEN is_guarded THEN nullif(current_setting('ringfence.writer', true), '') END;
    is_moved boolean := old_name IS DISTINCT FROM new_name;
    needs_check boolean := is_checked AND old_name IS NOT NULL AND NOT (is_single AND ringfence.has_added_row(old_name, ARRAY[table_number]));
    is_edit boolean := needs_check AND new_resource IS NULL AND operation <> 'UNCHANGED';
BEGIN
    IF NOT is_checked OR operation = 'INSERT' OR coalesce(old_resource, new_resource) IS NOT NULL THEN
        PERFORM ringfence.record_row(table_number, operation, old_resource, new_resource, independent, changed);
    END IF;

    IF is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name, -is_moved::integer, independent, changed => changed);
    ELSIF old_name IS NOT NULL AND operation <> 'UNCHANGED' THEN
        PERFORM ringfence.append_change(old_name, nullif(independent = 'only', false), writer, changed);
    END IF;
    IF is_moved AND new_name IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name, NULL, writer, changed);
    END IF;
    IF old_resource IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name || '.detached', NULL, writer, changed);
    END IF;

    IF is_checked AND is_single AND operation = 'INSERT' THEN
        PERFORM ringfence.record_change(table_number, operation, new_name, 1, is_only_noted => true);
    ELSIF needs_check AND NOT is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name || CASE WHEN sets_only_keys THEN '.detached' ELSE '' END, 0,
            independent, is_only_noted => true);
    END IF;
    IF is_guarded AND operation = 'INSERT' THEN
        PERFORM ringfence.note_for_rules(table_number, new_name, 1);
    END IF;
END $$;

CREATE FUNCTION ringfence.command_key() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    key bytea := (SELECT secret FROM ringfence.seal_key WHERE is_only_row);
BEGIN
    IF key IS NULL THEN
        RAISE 'the database has no key for credentials; run SELECT ringfence.refresh_protections()' USING ERRCODE = 'RF500';
    END IF;
    RETURN encode(ringfence.hmac(key, 'ringfence/command/1'), 'hex');
END $$;

CREATE FUNCTION ringfence.is_credential_name(of_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT lower(regexp_replace(of_name COLLATE "C", '[^A-Za-z0-9]', '', 'g'))
        ~ ('^token$|(password([12]|again|confirm|confirmation|repeat)?|passwd|passphrase|secret|'
            '(access|api|private|secret|session)key|(access|api|auth|bearer|invite|refresh|reset|session)token)$')
$$;

CREATE FUNCTION ringfence.reject_secret_key(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
    secret text := (
        SELECT min(attname::text) FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = relation AND attname = ANY (columns) AND typcategory IN ('S', 'U')
            AND (ringfence.is_credential_name(attname) OR ringfence.is_credential_name(singular || attname)
                OR (attname = 'key' AND ringfence.is_credential_name(singular))));
BEGIN
    IF secret IS NOT NULL THEN
        RAISE 'cannot protect %: the column % has the name of a credential, which rejections would reveal to agents; '
            'use another unique column in the template', relation, secret USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.reject_table_of_secrets(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
BEGIN
    IF (singular ~ '^((auth|login|user|web)_?)?session$' OR ringfence.is_credential_name(singular)) AND ringfence.is_parent(relation, columns)
        AND EXISTS (SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = relation AND attname = ANY (columns) AND typcategory = 'S')
    THEN
        RAISE 'cannot protect %: its key may be a credential, which rejections would reveal to agents; list the table in exclude, '
            'and if the key is public, call ringfence.protect for it', relation USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.check_mark(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started text := date_part('epoch', statement_timestamp());
    ignored boolean;
BEGIN
    IF current_setting('ringfence.passed', true) = started THEN
        RETURN;
    END IF;
    IF current_setting('ringfence.depth', true) <> '' OR (starts_with(current_setting('application_name'), 'ringfence:agent')
        OR left(current_query(), 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/') IS NOT TRUE
    THEN
        ignored := set_config('ringfence.passed', started, true) IS NULL;
        RETURN;
    END IF;

    RAISE 'an agent''s request tried to change % outside a guarded write; declare the route, and make the change in its handler, '
        'with the guard''s transaction', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent',
        HINT = 'If agents may change a column unchecked, such as the time of the last login, list it in `ignore`.';
END $$;

CREATE FUNCTION ringfence.prepare_commit(attempt jsonb, made bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    state jsonb;
    result jsonb;
    weight integer := ringfence.earlier_weight();
BEGIN
    IF NOT EXISTS (SELECT FROM ringfence.written_tables()) THEN
        RETURN NULL;
    END IF;
    PERFORM ringfence.run_deferred();

    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        result := ringfence.settle(attempt);
        state := ringfence.current_write();
        weight := weight + (current_setting('ringfence.subject_state') <> '')::integer;
    ELSIF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    PERFORM ringfence.record_commit(attempt, made);

    RETURN jsonb_build_object('key', attempt->'key', 'write', state, 'result', result, 'weight', weight,
        'ids', ringfence.earlier_ids() || txid_current(), 'is_closed', current_setting('ringfence.summary', true) = 'closed',
        'latest', CASE WHEN attempt->'compare' IS DISTINCT FROM 'true' THEN ringfence.latest_change(attempt) END,
        'deferred', concat_ws(' ', attempt #>> '{grant,iss}', attempt #>> '{grant,tenant}', attempt->>'resource'),
        'admitted', current_setting('ringfence.admitted', true));
END $$;

CREATE FUNCTION ringfence.record_commit(attempt jsonb, made bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    now_unix_ms bigint := ringfence.now_of(attempt);
    is_external boolean := attempt->>'deadline_ms' IS NOT NULL;
BEGIN
    IF current_setting('ringfence.deferred', true) <> '' THEN
        PERFORM ringfence.abandon();
        PERFORM ringfence.claim(attempt, 1, '{}', now_unix_ms) WHERE NOT ringfence.is_continued(attempt);
    END IF;

    UPDATE ringfence.operations SET without_answer = CASE WHEN is_external THEN without_answer ELSE 'partial' END,
        deadline_unix_ms = CASE WHEN is_external THEN deadline_unix_ms ELSE now_unix_ms + 30000 END,
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN '[]'::jsonb END
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown')
        AND (NOT is_external OR deadline_unix_ms = coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms));
    IF NOT FOUND THEN
        PERFORM ringfence.reject_resolved();
    END IF;
END $$;

CREATE FUNCTION ringfence.reject_resolved() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.reject(ringfence.refusal('invalid_transition',
        '{"detail": "the operation was resolved or claimed again while its handler ran; retry with the same key to get its outcome"}'));
END $$;

CREATE FUNCTION ringfence.continue_write(earlier jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := nullif(earlier->'write', 'null');
    own_timeout text := current_setting('lock_timeout');
BEGIN
    PERFORM set_config('ringfence.continued_key', earlier->>'key', true), set_config('ringfence.earlier', (earlier - 'write')::text, true),
        set_config('ringfence.earlier_ids', translate(earlier->>'ids', '[]', '{}'), true),
        set_config('ringfence.admitted', coalesce(earlier->>'admitted', ''), true), set_config('ringfence.deferred', earlier->>'deferred', true);
    EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
    IF state IS NULL THEN
        RETURN;
    END IF;

    PERFORM ringfence.resume(state->'attempt', state->'verdict');
    PERFORM set_config('ringfence.write', (ringfence.current_write()
        || jsonb_strip_nulls(jsonb_build_object('created', state->'created', 'inserted', state->'inserted',
            'approved', state->'approved', 'passed_stops', state->'passed_stops')))::text, true);
    PERFORM set_config('ringfence.lock_timeout', own_timeout, true), set_config('lock_timeout', own_timeout, true);

    IF earlier->'is_closed' = 'true' THEN
        PERFORM set_config('ringfence.summary', 'closed', true);
    ELSIF state ? 'summary' THEN
        PERFORM ringfence.begin_summary(state #> '{summary,needs_approval}' = 'true');
    END IF;
END $$;

CREATE FUNCTION ringfence.is_continued(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(current_setting('ringfence.continued_key', true) = attempt->>'key', false)
$$;

CREATE FUNCTION ringfence.earlier_ids() RETURNS bigint[] LANGUAGE sql STABLE AS $$
    SELECT coalesce(nullif(current_setting('ringfence.earlier_ids', true), ''), '{}')::bigint[]
$$;

CREATE FUNCTION ringfence.earlier_commit() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN nullif(current_setting('ringfence.continued_key', true), '') = current_setting('ringfence.open_key', true)
        THEN current_setting('ringfence.earlier')::jsonb END
$$;

CREATE FUNCTION ringfence.own_version(of_resource text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.earlier_commit() IS NULL THEN
        RETURN ringfence.version(of_resource);
    END IF;
    RETURN (SELECT ringfence.version(of_resource) WHERE NOT EXISTS (
        SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id <> ALL (ringfence.earlier_ids() || txid_current())));
END $$;

CREATE FUNCTION ringfence.latest_change(attempt jsonb) RETURNS text LANGUAGE sql AS $$
    SELECT concat_ws(' ', changed_to, principal, key) FROM ringfence.operations
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND resource = attempt->>'resource'
        AND changed_fields IS NOT NULL AND (principal, key) <> (attempt #>> '{grant,principal}', attempt->>'key')
    ORDER BY changed_to DESC, ended_unix_ms DESC, key LIMIT 1
$$;

CREATE FUNCTION ringfence.recheck(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    earlier jsonb := current_setting('ringfence.earlier');
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    superseded_by jsonb;
BEGIN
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

CREATE FUNCTION ringfence.end_continuation(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' AND EXISTS (SELECT FROM ringfence.written_tables()) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    PERFORM FROM ringfence.operations
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown') FOR UPDATE;
    IF NOT FOUND THEN
        PERFORM ringfence.reject_resolved();
    END IF;
    PERFORM ringfence.abandon(), set_config('ringfence.continued_key', '', true);
END $$;

CREATE FUNCTION ringfence.fail_committed(attempt jsonb, of_status integer, of_headers jsonb, of_body bytea) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_principal text := attempt #>> '{grant,principal}';
    now_unix_ms bigint := ringfence.now_of(attempt);
BEGIN
    PERFORM pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, attempt->>'key'));
    UPDATE ringfence.operations SET state = CASE WHEN of_status IS NULL THEN 'unknown' ELSE 'failed' END,
        status = CASE WHEN of_body IS NOT NULL THEN of_status END, headers = of_headers, body = of_body,
        without_answer = CASE WHEN of_status IS NULL THEN without_answer WHEN of_body IS NULL THEN 'too_large' END,
        deadline_unix_ms = CASE WHEN without_answer = 'partial' THEN now_unix_ms ELSE deadline_unix_ms END,
        ended_unix_ms = CASE WHEN of_status IS NOT NULL THEN now_unix_ms END
    WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = attempt->>'key' AND state || '' IN ('running', 'unknown')
        AND deadline_unix_ms = coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN (SELECT state FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = attempt->>'key');
END $$;

CREATE FUNCTION ringfence.differing_columns(limits text[], changes ringfence.row_change[]) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT CASE WHEN count(name) < count(*) THEN '{}'
            ELSE jsonb_build_object('columns', coalesce(jsonb_agg(table_name || '.' || name ORDER BY table_name, name), '["*"]')) END
        FROM ringfence.value_hints(changes, string_to_array(ringfence.seal_field(limits, 'free'), ','), ringfence.seal_field(limits, 'salt'))
        WHERE hint <> ALL (string_to_array(ringfence.seal_field(limits, 'hints'), ',')));
END $$;

CREATE FUNCTION ringfence.note_failed_approval(attempt jsonb, columns jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    now_unix_ms bigint := ringfence.now_of(attempt);
BEGIN
    DELETE FROM ringfence.failed_approvals
    WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.failed_approvals WHERE until_unix_ms <= now_unix_ms FOR UPDATE SKIP LOCKED));
    INSERT INTO ringfence.failed_approvals
    SELECT ringfence.command_id(attempt), column_name, failed.approval, now_unix_ms + 86400000
    FROM jsonb_array_elements_text(columns) AS column_name,
        coalesce(attempt #>> '{approval,approval}', attempt #>> '{approval,operation}') AS failed (approval)
    WHERE failed.approval IS NOT NULL ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

CREATE FUNCTION ringfence.repeated_failure(attempt jsonb, changes ringfence.row_change[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_command text := ringfence.command_id(attempt);
    now_unix_ms bigint := ringfence.now_of(attempt);
    names text[] := ARRAY(SELECT column_name FROM ringfence.failed_approvals
        WHERE command_id = of_command AND until_unix_ms > now_unix_ms GROUP BY 1 HAVING count(*) > 1);
    free text[];
BEGIN
    IF names = '{}' THEN
        RETURN NULL;
    END IF;

    free := ringfence.free_columns(changes);
    names := ARRAY(SELECT failed FROM unnest(names) AS failed WHERE failed = '*' OR failed IN (
        SELECT table_name || '.' || name FROM ringfence.written_columns(changes) JOIN ringfence.protected_tables ON number = table_number
        WHERE code <> ALL (free)) ORDER BY 1);
    IF names = '{}' THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'two approvals of this write have failed because %s differed from the summary, so it gets no further approval for a day; '
        'the service''s owner must list each column that gets a new value in each run as `generated`',
        ringfence.list_of(array_replace(names, '*', 'a value'), ' and '))));
END $$;

CREATE FUNCTION ringfence.exclude(relation regclass) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_class WHERE oid = relation AND relkind IN ('r', 'p')) THEN
        RAISE 'cannot exclude %: this is not a table; name the table that stores the rows', relation USING ERRCODE = 'RF400';
    END IF;
    INSERT INTO ringfence.excluded_tables VALUES (ringfence.name_of(relation)) ON CONFLICT DO NOTHING;
END $$;

CREATE FUNCTION ringfence.replaced_rows(relation oid) RETURNS bigint LANGUAGE sql AS $$
    SELECT pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation)
$$;

CREATE FUNCTION ringfence.table_counters() RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(oid, ringfence.replaced_rows(oid)), '{}') FROM pg_class
        WHERE oid >= 16384 AND CASE WHEN relkind = 'r' THEN ringfence.replaced_rows(oid) > 0 END);
END $$;

CREATE FUNCTION ringfence.is_truncated(class pg_class) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF class.relfilenode = class.oid OR class.relpages > 0 THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM pg_class WHERE oid = class.oid AND age(xmin) <= 0) AND EXISTS (SELECT FROM pg_locks
        WHERE locktype = 'relation' AND relation = class.oid AND pid = pg_backend_pid() AND mode = 'AccessExclusiveLock');
END $$;

CREATE FUNCTION ringfence.check_tables(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    counts_rows boolean := current_setting('track_counts');
    written pg_class;
    name text;
BEGIN
    IF NOT state ? 'counters' THEN
        RETURN;
    END IF;

    FOR written IN SELECT * FROM ringfence.written_tables() WHERE relkind = 'r' AND relpersistence <> 't' ORDER BY oid LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype));
        CONTINUE WHEN counts_rows AND ringfence.replaced_rows(written.oid) <= coalesce((state->'counters'->>written.oid::text)::bigint, 0)
            AND NOT ringfence.is_truncated(written);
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

CREATE FUNCTION ringfence.is_unused_extension(protected ringfence.protected_tables, resource text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    found_rows record;
BEGIN
    IF protected.is_parent OR NOT EXISTS (SELECT FROM pg_trigger JOIN pg_index ON indrelid = tgrelid
        WHERE tgfoid = to_regproc('ringfence.record_' || protected.number) AND indisunique AND indpred IS NULL
            AND (indkey::smallint[])[0:indnkeyatts - 1] <@ ARRAY(
                SELECT attnum FROM pg_attribute WHERE attrelid = indrelid AND attname = ANY (ringfence.template_columns(protected.template))))
    THEN
        RETURN false;
    ELSIF resource IS NULL THEN
        RETURN true;
    END IF;
    EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows USING resource, regexp_match(resource, protected.pattern);
    RETURN found_rows.row_count = 0;
END $$;

CREATE FUNCTION ringfence.resource_tables(resource text DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    families text[] := ARRAY(SELECT family FROM ringfence.protected_tables WHERE resource IS NULL OR resource ~ pattern GROUP BY family HAVING count(*) > 1);
BEGIN
    IF families = '{}' THEN
        RETURN '[]';
    END IF;

    RETURN (
        WITH RECURSIVE readers (number, relation) AS (
            SELECT number, tgrelid FROM ringfence.protected_tables JOIN pg_trigger ON tgfoid = to_regproc('ringfence.record_' || number)
            WHERE family = ANY (families)
            UNION
            SELECT number, ev_class FROM readers
            JOIN pg_depend ON refclassid = 'pg_class'::regclass AND refobjid = relation AND classid = 'pg_rewrite'::regclass
            JOIN pg_rewrite ON pg_rewrite.oid = objid JOIN pg_class ON pg_class.oid = ev_class AND relkind = 'v'),
        named AS (SELECT number, jsonb_agg(DISTINCT relname) AS names FROM readers JOIN pg_class ON oid = relation GROUP BY number)
        SELECT coalesce(jsonb_agg(jsonb_build_object('pattern', pattern, 'tables', tables) ORDER BY segments DESC), '[]') FROM (
            SELECT min(pattern) AS pattern, jsonb_object_agg(table_name, names) AS tables, cardinality(string_to_array(family, '/')) AS segments
            FROM ringfence.protected_tables AS protected JOIN named USING (number)
            WHERE CASE WHEN family = ANY (families) THEN NOT ringfence.is_unused_extension(protected, resource) END GROUP BY family) AS described);
END $$;

CREATE FUNCTION ringfence.comparison_source(relation regclass) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT 'changed := nullif(array_remove(ARRAY[' || string_agg(format('CASE WHEN %s THEN %L END', format(CASE
            WHEN atttypid = ANY ('{bool, int2, int4, int8, uuid, date, timestamp, timestamptz, bytea}'::regtype[])
                THEN 'new."%1$s" IS DISTINCT FROM old."%1$s"'
            WHEN atttypid = ANY ('{text, varchar}'::regtype[]) THEN 'new."%1$s" COLLATE "C" IS DISTINCT FROM old."%1$s"'
            ELSE 'record_image_ne(ROW(new."%1$s"), ROW(old."%1$s"))' END, replace(attname, '"', '""')),
        concat('updated ', relname, '.', attname)), ', ' ORDER BY attnum) || '], NULL), ''{}'');'
    FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped);
END $$;

CREATE FUNCTION ringfence.lacks_columns(families text[]) RETURNS boolean LANGUAGE plpgsql STABLE SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.protected_tables WHERE CASE WHEN family = ANY (families) THEN
        (SELECT strpos(prosrc, ringfence.comparison_source(to_regclass(table_name))) FROM pg_proc
            WHERE oid = to_regproc('ringfence.record_' || number)) = 0 END);
END $$;

CREATE FUNCTION ringfence.refresh_columns(of_relation regclass) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    FOR recorder IN SELECT installed.* FROM ringfence.installed_recorders() AS installed JOIN pg_proc ON oid = to_regproc('ringfence.record_' || number)
        WHERE relation = of_relation AND strpos(prosrc, ringfence.comparison_source(of_relation)) = 0
    LOOP
        PERFORM ringfence.create_recorder(of_relation, recorder.number, recorder.family, recorder.columns,
            recorder.ignore, recorder.independent, recorder.show, recorder.generated);
        UPDATE ringfence.protected_tables SET columns_since = clock_timestamp() WHERE number = recorder.number;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.add_subject_items(subject text, items text[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    UPDATE ringfence.changes SET changed = ARRAY(SELECT DISTINCT unnest(changed || items)), changed_at = clock_timestamp()
    WHERE resource = subject AND transaction_id = own_id AND run IS NOT NULL AND NOT changed @> items;
END $$;

CREATE FUNCTION ringfence.newest_changes(records ringfence.changes[], seen txid_snapshot)
RETURNS TABLE (item text, id bigint, changed_at timestamptz, actor text, run text, later_weight bigint) LANGUAGE sql STABLE AS $$
    SELECT item, id, changed_at, actor, run,
        later_weight + (SELECT coalesce(sum(weight), 0)::bigint FROM unnest(records) AS other WHERE other.changed_at > latest.changed_at)
    FROM (
        SELECT DISTINCT ON (item) * FROM (
            SELECT unnest(coalesce(changed, '{unknown}')) COLLATE "C", coalesce(newest_merged_id, transaction_id), coalesce(changed_at, '-infinity'),
                actor, run, 0::bigint
            FROM unnest(records) WHERE newest IS NULL
            UNION ALL
            SELECT key COLLATE "C", (value->>0)::bigint, (value->>1)::timestamptz, value->>2, value->>3, (value->>4)::bigint
            FROM unnest(records), jsonb_each(newest)
        ) AS parts (item, id, changed_at, actor, run, later_weight)
        WHERE txid_visible_in_snapshot(id, seen) IS NOT TRUE ORDER BY item, changed_at DESC) AS latest
$$;

CREATE FUNCTION ringfence.describe_items(items text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    item text;
    columns text[];
    inserted text[];
    deleted text[];
    is_incomplete boolean;
BEGIN
    IF cardinality(items) > 1 THEN
        items := ARRAY(SELECT DISTINCT listed COLLATE "C" FROM unnest(items) AS listed ORDER BY 1);
    END IF;

    FOREACH item IN ARRAY coalesce(items, '{unknown}') LOOP
        CASE split_part(item, ' ', 1)
            WHEN 'updated' THEN columns := columns || substr(item, strpos(item, ' ') + 1);
            WHEN 'inserted' THEN inserted := inserted || substr(item, strpos(item, ' ') + 1);
            WHEN 'deleted' THEN deleted := deleted || substr(item, strpos(item, ' ') + 1);
            ELSE is_incomplete := true;
        END CASE;
    END LOOP;
    RETURN jsonb_strip_nulls(jsonb_build_object('columns', columns, 'inserted', inserted, 'deleted', deleted, 'is_incomplete', is_incomplete));
END $$;

CREATE FUNCTION ringfence.changes_of(
    attempt jsonb, of_resource text, is_new boolean, read_version text, seen txid_snapshot, of_writer uuid, was_absent boolean DEFAULT false
) RETURNS jsonb LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
DECLARE
    families text[];
    own_id bigint := txid_current_if_assigned();
    own_run text := CASE WHEN current_setting('ringfence.open_key', true) = attempt->>'key' THEN attempt #>> '{grant,sub}' END;
    own_weight bigint;
    present bigint;
    unseen_weight bigint;
    records ringfence.changes[];
    result jsonb;
BEGIN
    IF (ringfence.cover(jsonb_build_object('grant', ringfence.expand_grant(attempt->'grant'), 'resource', of_resource))->>'error' = 'out_of_scope') THEN
        RETURN NULL;
    END IF;
    families := coalesce((ringfence.tables_of(of_resource)).families, '{}');
    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id AND run = own_run);
    present := (ringfence.sum_changes(of_resource, families)).version - own_weight;

    records := ARRAY(SELECT change FROM ringfence.changes AS change
        WHERE resource = ANY (CASE WHEN was_absent THEN '{}' ELSE families END || of_resource) AND transaction_id >= coalesce(txid_snapshot_xmin(seen), 0)
            AND (writer = of_writer OR (run = own_run AND transaction_id = ANY (ringfence.earlier_ids() || own_id))) IS NOT TRUE
        ORDER BY transaction_id DESC LIMIT 1000);
    IF seen IS NULL AND NOT was_absent THEN
        unseen_weight := present - ringfence.earlier_weight() - substring(read_version FROM '^[0-9]{1,18}$')::bigint;
        IF (unseen_weight <= (SELECT sum(weight) FROM unnest(records)) OR cardinality(records) = 1000) IS NOT TRUE OR unseen_weight IS NULL THEN
            unseen_weight := 0;
        END IF;
    END IF;

    result := ringfence.edits_in(records, seen, unseen_weight);
    IF (result #>> '{edits,-1,at}')::timestamptz
        < (SELECT date_trunc('milliseconds', max(columns_since)) FROM ringfence.protected_tables WHERE number > 0 AND family = ANY (families))
    THEN
        result := result || '{"is_incomplete": true}';
    END IF;
    RETURN jsonb_strip_nulls(result || jsonb_build_object('resource', of_resource, 'read_version', read_version,
        'current_version', CASE WHEN NOT is_new AND (own_weight > 0 OR (ringfence.find_rows(of_resource, needs_count => false)).stored_name IS NOT NULL)
            THEN present::text END,
        'is_incomplete', nullif(result->'is_incomplete' = 'true' OR cardinality(records) = 1000 OR ringfence.lacks_columns(families), false)));
END $$;

CREATE FUNCTION ringfence.explain_positions(rejection jsonb, attempt jsonb, header text, written ringfence.written_resource[]) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    versions jsonb := ringfence.read_versions(header, sent.direct);
    epoch text := ringfence.epoch();
    general text := CASE WHEN cardinality(sent.general) = 1 THEN sent.general[1] END;
    new_resources text[] := ARRAY(SELECT resource FROM unnest(written) WHERE is_new AND rejection->'resources' ? resource);
    changes jsonb := '[]';
    name text;
BEGIN
    FOR name IN SELECT jsonb_array_elements_text(rejection->'resources') LOOP
        changes := changes || coalesce(ringfence.changes_of(attempt, name, name = ANY (new_resources), versions->>name,
            ringfence.snapshot_of(coalesce(sent.direct->>name, general), epoch), sent.writer::uuid), '[]');
        EXIT WHEN octet_length(changes::text) > 12288;
    END LOOP;
    RETURN ringfence.with_changes(rejection, changes);
END $$;

CREATE FUNCTION ringfence.with_changes(rejection jsonb, changes jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    told text := '';
BEGIN
    IF changes = '[]' THEN
        RETURN rejection;
    END IF;
    FOR place IN 0..jsonb_array_length(changes) - 1 LOOP
        IF length(told) > 600 THEN
            told := told || format('. `changes` lists %s more', jsonb_array_length(changes) - place);
            EXIT;
        END IF;
        told := told || '. ' || ringfence.changes_text(changes->place);
    END LOOP;
    RETURN rejection || jsonb_build_object('changes', changes, 'detail', (rejection->>'detail') || told);
END $$;

CREATE FUNCTION ringfence.changes_text(changes jsonb) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format('In %s (%s), %s', changes->>'resource',
        concat('read at version ' || (changes->>'read_version') || ', ', coalesce('now at version ' || (changes->>'current_version'), 'now absent')),
        coalesce(string_agg(concat_ws(' ', coalesce(edit->>'run', (edit->'actor')::text, 'an unknown writer'),
                coalesce((SELECT string_agg(verb || ' ' || substr(left((edit->list)::text, -1), 2), ' and ' ORDER BY rank)
                    FROM (VALUES (1, 'columns', 'changed'), (2, 'inserted', 'inserted into'), (3, 'deleted', 'deleted from')) AS lists (rank, list, verb)),
                    'changed unknown columns'),
                'at ' || (edit->>'at')), '; ' ORDER BY place) || CASE WHEN changes ? 'is_incomplete' THEN '; this list may be incomplete' ELSE '' END,
            'the changes are unknown'))
    FROM jsonb_array_elements(changes->'edits') WITH ORDINALITY AS edits (edit, place)
$$;

CREATE FUNCTION ringfence.shared_resources(attempt jsonb) RETURNS ringfence.written_resource[] LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    name text;
    tables record;
    stored_name text;
    shared ringfence.written_resource[] := '{}';
BEGIN
    FOR name IN
        SELECT scope FROM jsonb_to_recordset(ringfence.expand_grant(attempt->'grant')->'scopes') AS entry (s text, m text), concat(s) AS scope
        WHERE m = 's' AND right(scope, 3) <> '/**' AND (
            SELECT bool_and(has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE'))
            FROM ringfence.protected_tables WHERE number > 0 AND scope ~ pattern)
        ORDER BY scope COLLATE "C"
    LOOP
        tables := ringfence.tables_of(name);
        IF tables.has_new_layout THEN
            PERFORM ringfence.notice_layouts();
        END IF;
        stored_name := (ringfence.find_rows(name, needs_count => false)).stored_name;
        shared := shared || ARRAY(
            SELECT (coalesce(stored_name, name), family, stored_name IS NULL, false)::ringfence.written_resource FROM unnest(tables.families) AS family);
    END LOOP;
    RETURN shared;
END $$;

CREATE FUNCTION ringfence.create_locker(relation regclass, table_number integer, family text, columns text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.lock_%s(text, text[]) RETURNS void '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, format($body$
        BEGIN
            IF strpos($1, '~~') > 0 THEN
                PERFORM FROM %1$s AS NEW WHERE %2$s = $1 FOR SHARE;
            ELSE
                PERFORM FROM %1$s AS NEW WHERE %3$s FOR SHARE;
            END IF;
        END $body$, relation, key.new_name, key.condition));
END $$;

CREATE FUNCTION ringfence.lock_rows(resource text, of_family text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    protected ringfence.protected_tables;
    keys text[];
    readings text[];
    row_count bigint;
BEGIN
    FOR protected IN SELECT * FROM ringfence.protected_tables WHERE number > 0 AND family = of_family AND resource ~ pattern ORDER BY is_parent DESC, number LOOP
        IF to_regproc('ringfence.lock_' || protected.number) IS NULL THEN
            PERFORM ringfence.reject_altered(protected.table_name);
        END IF;
        readings := ARRAY[regexp_match(resource, protected.pattern)];
        IF cardinality(readings) > 1 AND strpos(resource, '~~') = 0 THEN
            readings := coalesce(ringfence.split_keys(resource, of_family), readings);
        END IF;

        FOREACH keys SLICE 1 IN ARRAY readings LOOP
            EXECUTE format('SELECT row_count FROM ringfence.find_%s($1, $2)', protected.number) INTO row_count USING resource, keys;
            IF row_count > 0 THEN
                EXECUTE format('SELECT ringfence.lock_%s($1, $2)', protected.number) USING resource, keys;
            END IF;
        END LOOP;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.check_shared(attempt jsonb, is_admitted boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_checked_again boolean := attempt @> '{"compare": true}' AND attempt->>'deadline_ms' IS NULL;
    own_timeout text;
    shared ringfence.written_resource[];
    sent record;
    rejection jsonb;
BEGIN
    IF (attempt @> '{"grant": {"scopes": [{"m": "s"}]}}' OR attempt @> '{"grant": {"groups": [{"m": "s"}]}}') IS NOT TRUE
        OR (is_admitted AND NOT is_checked_again)
    THEN
        RETURN NULL;
    END IF;

    own_timeout := current_setting('lock_timeout');
    PERFORM set_config('lock_timeout', CASE WHEN ringfence.is_continued(attempt) THEN own_timeout
        WHEN clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7 THEN ringfence.yield_timeout_ms()
        ELSE '1' END, true);
    shared := ringfence.shared_resources(attempt);
    PERFORM ringfence.lock_rows(resource, family) FROM unnest(shared) WHERE is_admitted OR NOT is_checked_again;
    PERFORM set_config('lock_timeout', own_timeout, true);
    IF shared = '{}' THEN
        RETURN NULL;
    END IF;

    sent := ringfence.parse_positions(attempt->>'positions');
    IF NOT sent.is_valid OR (sent.general = '{}' AND attempt #>> '{expected_versions,0}' IS NOT NULL
        AND (ringfence.checks_positions(attempt) OR (attempt->>'positions' IS NOT NULL AND (is_admitted OR NOT attempt @> '{"summary": true}'))))
    THEN
        RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail', format(
            'the lease has %s as `shared`, which only a valid `Ringfence-Read-Position` can check; copy that header from the response to '
            'your read, because an SDK adds it only to a write without `If-Match`', (shared[1]).resource)));
    END IF;

    rejection := ringfence.shared_conflict(attempt, attempt->>'positions', shared, 'the read on which this write is based');
    IF rejection IS NULL AND attempt->>'approval' IS NOT NULL THEN
        rejection := ringfence.shared_conflict(attempt, ringfence.approved_positions(attempt), shared,
            'the read on which the approval is based, so the write needs a new approval');
    END IF;
    RETURN rejection;
END $$;

CREATE FUNCTION ringfence.shared_conflict(attempt jsonb, header text, shared ringfence.written_resource[], basis text) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    result record := ringfence.find_conflicts(header, shared, attempt @> '{"disregards_independent": true}');
    rejection jsonb;
BEGIN
    IF NOT result.has_position OR result.resources = '{}' THEN
        RETURN NULL;
    END IF;
    rejection := ringfence.conflict_rejection('stale_version', result.resources,
        replace(ringfence.describe_change(header, result.resources), '%s', '%s, which the lease has as `shared`,') || ' after ' || basis);
    RETURN ringfence.explain_positions(rejection || jsonb_build_object('detail',
        (rejection->>'detail') || '; if a resource has no such URL, repeat all reads in a new run'), attempt, header, shared);
END $$;

CREATE FUNCTION ringfence.note_written() RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    earlier jsonb;
    noted jsonb;
BEGIN
    IF NOT EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth AND needs_grant) THEN
        RETURN false;
    END IF;

    earlier := coalesce(ringfence.current_write()->'noted', '{"count": 0, "rows": [], "ranges": []}');
    WITH by_table AS MATERIALIZED (
        SELECT resource, table_number, sum(added_rows) AS added_rows FROM ringfence.unchecked_changes
        WHERE transaction_id = own_id AND depth = of_depth AND needs_grant AND resource IS NOT NULL GROUP BY 1, 2),
    known AS (SELECT ARRAY(SELECT item->>'resource' FROM jsonb_array_elements(earlier->'rows') AS item) AS names),
    added AS MATERIALIZED (SELECT DISTINCT resource FROM by_table, known WHERE resource <> ALL (names)),
    listed AS (SELECT names || ARRAY(SELECT resource COLLATE "default" FROM added ORDER BY added.resource LIMIT 64) AS names FROM known)
    SELECT jsonb_build_object('count', (earlier->>'count')::bigint + (SELECT count(*) FROM added),
        'rows', earlier->'rows' || (SELECT coalesce(jsonb_agg(by_table), '[]') FROM by_table, listed WHERE resource = ANY (names)),
        'ranges', earlier->'ranges' || (SELECT coalesce(jsonb_agg(range), '[]') FROM (
            SELECT jsonb_build_array(min(resource), max(resource)) AS range FROM by_table
            GROUP BY table_number, split_part(resource, '/', 1) LIMIT 256) AS ranges))
    INTO noted;
    RETURN set_config('ringfence.write', jsonb_set(ringfence.current_write(), '{noted}', noted)::text, true) IS NOT NULL;
END $$;

CREATE FUNCTION ringfence.written_entry(of_resource text, table_numbers integer[], added_rows bigint[]) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    families text[] := ARRAY(SELECT family FROM ringfence.protected_tables WHERE number = ANY (table_numbers));
    version bigint := (ringfence.sum_changes(of_resource, families)).version;
    kind text := 'edited';
    own record;
    present record;
    added bigint;
    columns jsonb := '{}';
BEGIN
    IF 0 <> ANY (added_rows) THEN
        present := ringfence.find_rows(of_resource, needs_count => 0 < ANY (added_rows));
        added := (SELECT sum(gained) FROM unnest(table_numbers, added_rows) AS change (number, gained)
            WHERE number = ANY (present.numbers) OR ringfence.is_parentless(of_resource));
        kind := CASE WHEN added > 0 AND present.row_count <= added THEN 'created' WHEN added < 0 AND present.row_count = 0 THEN 'deleted' ELSE kind END;
    END IF;

    SELECT count(*) AS records, sum(weight) AS weight, bool_and(is_independent IS TRUE) AS is_independent, nullif(min(changed), '{}') AS items
    INTO own FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id AND newest_merged_id IS NULL;
    IF own.records > 1 THEN
        own.items := ARRAY(SELECT DISTINCT unnest(coalesce(nullif(changed, '{}'), '{unknown}')) FROM ringfence.changes
            WHERE resource = of_resource AND transaction_id = own_id AND newest_merged_id IS NULL);
    END IF;

    IF kind = 'edited' THEN
        columns := ringfence.describe_items(own.items);
        IF ringfence.lacks_columns(families) THEN
            columns := columns || '{"is_incomplete": true}';
        END IF;
    END IF;
    RETURN columns || jsonb_strip_nulls(jsonb_build_object('resource', of_resource, 'kind', kind, 'is_independent', nullif(own.is_independent, false),
        'replaced_version', CASE WHEN kind <> 'created' THEN (version - own.weight)::text END,
        'version', CASE WHEN kind <> 'deleted' THEN version::text END));
END $$;

CREATE FUNCTION ringfence.fits_receipt(resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT octet_length(resource) <= 512 AND cardinality(string_to_array(resource, '/')) <= 16
$$;

CREATE FUNCTION ringfence.written(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET jit = off AS $$
DECLARE
    max_bytes CONSTANT integer := 32768;
    earlier jsonb := nullif(ringfence.earlier_commit() #> '{result,written}', 'null');
    changes jsonb := coalesce(earlier->'changes', '[]');
    total bigint := coalesce((earlier->>'change_count')::bigint, jsonb_array_length(changes)) + coalesce((state #>> '{noted,count}')::bigint, 0);
    subject text := CASE WHEN current_setting('ringfence.subject_state') <> '' THEN current_setting('ringfence.subject') END;
    subject_rows jsonb;
    item record;
    entry jsonb;
    result jsonb;
BEGIN
    IF subject IS NULL AND NOT state ? 'noted' THEN
        RETURN earlier;
    END IF;
    total := total + (subject IS NOT NULL)::integer;
    subject_rows := current_setting('ringfence.subject_rows');

    IF earlier IS NULL AND NOT state ? 'noted' AND subject_rows <> '{}' AND ringfence.fits_receipt(subject) THEN
        entry := ringfence.written_entry(subject, translate(jsonb_path_query_array(subject_rows, '$.keyvalue().key')::text, '[]', '{}')::integer[],
            translate(jsonb_path_query_array(subject_rows, '$.keyvalue().value')::text, '[]', '{}')::bigint[]);
        IF pg_column_size(changes || entry) <= max_bytes THEN
            changes := changes || entry;
        END IF;
    ELSE
        FOR item IN
            SELECT resource, array_agg(table_number) AS table_numbers, array_agg(added_rows) AS added_rows FROM (
                SELECT * FROM jsonb_to_recordset(state #> '{noted,rows}') AS noted (resource text, table_number integer, added_rows bigint)
                UNION ALL SELECT subject, key::integer, value::bigint FROM jsonb_each_text(subject_rows)) AS by_table
            WHERE ringfence.fits_receipt(resource)
            GROUP BY resource ORDER BY resource IS DISTINCT FROM subject, resource COLLATE "C" LIMIT 64 - jsonb_array_length(changes)
        LOOP
            entry := ringfence.written_entry(item.resource, item.table_numbers, item.added_rows);
            EXIT WHEN pg_column_size(changes || entry) > max_bytes;
            changes := changes || entry;
        END LOOP;
    END IF;

    result := jsonb_strip_nulls(jsonb_build_object('changes', changes, 'writer', nullif(current_setting('ringfence.writer'), ''),
        'transaction', coalesce(earlier->>'transaction', ringfence.epoch() || '.' || to_hex(txid_current()))));
    IF total = jsonb_array_length(changes) THEN
        RETURN result;
    END IF;

    RETURN result || jsonb_build_object('change_count', total, 'change_scopes', ARRAY(
        SELECT DISTINCT scope COLLATE "C" FROM (
            SELECT ringfence.scope_of_range(range->>0, range->>1) FROM jsonb_array_elements(state #> '{noted,ranges}') AS range
            UNION ALL SELECT jsonb_array_elements_text(earlier->'change_scopes')
            UNION ALL SELECT ringfence.scope_of_range(resource, resource)
            FROM (SELECT subject UNION SELECT jsonb_array_elements(earlier->'changes')->>'resource') AS others (resource) WHERE resource IS NOT NULL
        ) AS scopes (scope) ORDER BY 1 LIMIT 64));
END $$;

CREATE FUNCTION ringfence.settle_written(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN current_setting('ringfence.open_key', true) = attempt->>'key' THEN ringfence.settle(attempt)->'written' END;
END $$;

CREATE FUNCTION ringfence.claim_effect(of_continuation jsonb, of_deadline_unix_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := state->'attempt';
    subject text := current_setting('ringfence.subject');
    writer text := nullif(current_setting('ringfence.writer'), '');
    families jsonb := state #> '{verdict,families}';
    is_untouched boolean := current_setting('ringfence.subject_state') = '';
    result jsonb;
BEGIN
    PERFORM ringfence.wait_for_rows(attempt);

    IF is_untouched AND state #>> '{verdict,version}' IS NOT NULL THEN
        PERFORM ringfence.record_change(number, 'UPDATE', subject, 0)
        FROM (SELECT number FROM ringfence.protected_tables WHERE number > 0 AND families ? family ORDER BY is_parent DESC, number LIMIT 1) AS parent;
    ELSIF is_untouched AND families IS NOT NULL AND ringfence.checks_positions(attempt) THEN
        PERFORM ringfence.reject(ringfence.check_written(state,
            ARRAY(SELECT (subject, family, true, false)::ringfence.written_resource FROM jsonb_array_elements_text(families) AS family)));
    END IF;
    result := ringfence.settle(attempt);

    UPDATE ringfence.operations SET deadline_unix_ms = of_deadline_unix_ms, continuation = of_continuation
        || jsonb_build_object('subject', coalesce(result->>'created', subject), 'writer', writer, 'result', result)
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key';

    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

CREATE FUNCTION ringfence.resume_effect(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    claimed ringfence.operations;
    written jsonb;
    scopes jsonb;
BEGIN
    SELECT * INTO claimed FROM ringfence.operations
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = (attempt->>'begun')::integer
        AND deadline_unix_ms = (attempt->>'deadline_unix_ms')::bigint FOR UPDATE;
    IF NOT FOUND THEN
        PERFORM ringfence.reject_resolved();
    END IF;

    written := claimed.continuation #> '{result,written}';
    SELECT coalesce(jsonb_agg(jsonb_build_object('s', scope, 'm', 'x')), '[]') INTO scopes FROM (
        SELECT jsonb_array_elements(written->'changes')->>'resource'
        UNION SELECT jsonb_array_elements_text(written->'change_scopes')) AS changed (scope);

    PERFORM ringfence.continue_write(jsonb_build_object('key', claimed.key, 'result', claimed.continuation->'result', 'write', jsonb_build_object(
        'verdict', jsonb_build_object('subject', claimed.continuation->'subject', 'writer', claimed.continuation->'writer'),
        'attempt', jsonb_build_object('key', claimed.key, 'resource', claimed.resource, 'action', claimed.action, 'check_tables', true,
            'grant', (attempt->'grant') || jsonb_build_object('sub', claimed.run, 'scopes', scopes)))));
END $$;

CREATE FUNCTION ringfence.settle_effect(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    first_result jsonb := current_setting('ringfence.earlier')::jsonb->'result';
    result jsonb := ringfence.settle(attempt || '{"deadline_ms": 1, "check_tables": true}');
    version bigint := (first_result->>'version')::bigint + (current_setting('ringfence.subject_state') <> '')::integer;
BEGIN
    IF current_setting('ringfence.subject_state') = 'resized' THEN
        version := CASE WHEN (ringfence.find_rows(current_setting('ringfence.subject'), needs_count => false)).row_count > 0 THEN version END;
    END IF;
    RETURN first_result || jsonb_build_object('version', version, 'written', result->'written');
END $$;

CREATE FUNCTION ringfence.admit_personal_effect(of_resource text) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    subject text := (ringfence.find_rows(of_resource, needs_count => false)).stored_name;
BEGIN
    IF subject IS NULL THEN
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0));
    IF EXISTS (SELECT FROM ringfence.operations
        WHERE subject IN (resource, continuation->>'subject') AND state IN ('running', 'unknown') AND without_answer IS NULL)
    THEN
        PERFORM ringfence.reject(ringfence.refusal('operation_in_progress', jsonb_build_object('resource', subject, 'detail', format(
            'an agent''s external effect on %s has no outcome yet, so nothing was done; retry later, or ask the service''s owner to '
            'resolve it', subject))));
    END IF;
    PERFORM ringfence.append_change(subject);
END $$;

CREATE FUNCTION ringfence.denial_of(resource text, action text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('action_not_permitted', jsonb_build_object('denied', true, 'resource', resource, 'detail',
        format('the write changes %s, on which a rule denies the action `%s`; no approval can permit it, so leave that resource '
            'unchanged or ask an administrator to change the rule', resource, action)))
$$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_step(attempt jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('invalid_transition') WHERE attempt->>'key' ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$'
$$;

CREATE FUNCTION ringfence.outdated_approval(resources text[], problem text, advice text DEFAULT NULL) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('stale_version', jsonb_strip_nulls(jsonb_build_object('resource', resources[1], 'resources', nullif(resources[:64], '{}'),
        'detail', concat_ws('; ', problem || ', so the write needs a new approval',
            'read its resources again, and check whether your change is still needed', advice))))
$$;

CREATE OR REPLACE FUNCTION ringfence.unresolved(operation ringfence.operations, now_unix_ms bigint) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN ringfence.state_at(operation, now_unix_ms) = 'unknown' THEN ringfence.refusal('outcome_unknown',
            CASE WHEN operation.without_answer = 'partial' THEN jsonb_build_object('detail', 'an earlier attempt committed a part of this '
                'write, and did not finish; read its resources in a new run before you write again') ELSE '{}' END)
        ELSE ringfence.refusal('operation_in_progress',
            jsonb_build_object('left_ms', operation.deadline_unix_ms - now_unix_ms)) END
$$;

CREATE FUNCTION ringfence.stale_version(resource text, version bigint, attempt jsonb DEFAULT NULL) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.explain_version(ringfence.refusal('stale_version', jsonb_build_object('protected', true, 'resource', resource, 'version', version,
        'detail', format('%s %s, which the request did not expect; read it again, and check whether your change is still needed',
            resource, coalesce('is at version "' || version || '"', 'does not exist')))), attempt)
$$;

CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (
    number integer, relation regclass, owner oid, family text, columns text[], ignore text[], independent text[], show text[], generated text[]
) LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(source FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ARRAY(SELECT DISTINCT (parse_ident(name[1]))[1] FROM regexp_matches(source, ' = OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ringfence.array_after(source, 'shown => '), ringfence.array_after(source, 'generated_columns text[[][]] := ')
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid,
        ringfence.without_names(prosrc) AS source
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
$$;

CREATE OR REPLACE FUNCTION ringfence.position_items(header text) RETURNS TABLE (kind text, resource text, value text, ordinal bigint)
LANGUAGE sql IMMUTABLE AS $$
    SELECT ringfence.position_kind(item), split_part(item, '=', 1), substr(item, strpos(item, '=') + 1), ordinal
    FROM unnest(string_to_array(header, ',')) WITH ORDINALITY AS items (padded, ordinal), btrim(padded COLLATE "C", E' \t') AS item
    WHERE item <> ''
$$;

CREATE OR REPLACE FUNCTION ringfence.unprotected_tables() RETURNS oid[] LANGUAGE sql SET enable_seqscan = on SET jit = off AS $$
    SELECT ARRAY(SELECT DISTINCT coalesce(pg_partition_root(written.oid)::oid, written.oid) FROM ringfence.written_tables() AS written
        WHERE relpersistence <> 't' AND NOT EXISTS (SELECT FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
            WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype) AND strpos(prosrc, 'ringfence.note_row') > 0
                AND (tgenabled = 'A' OR (tgenabled = 'O' AND current_setting('session_replication_role') <> 'replica')))
        ORDER BY 1)
$$;

CREATE FUNCTION ringfence.command_id(attempt jsonb) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ringfence.digest_of(jsonb_build_array(attempt #> '{grant,iss}', attempt #> '{grant,principal}', attempt->'fingerprint')::text)
$$;

CREATE OR REPLACE FUNCTION ringfence.seal_tables(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat('tables=', string_agg(table_number || ':' || ringfence.short_digest(identities, 16), ',' ORDER BY table_name COLLATE "C"))
    FROM (
        SELECT table_number, string_agg(identity, ',' ORDER BY identity) AS identities
        FROM (SELECT table_number, concat(change, ' ', old_resource, ' ', row_key) COLLATE "C" AS identity FROM unnest(changes)
            WHERE change <> 'inserted') AS existing
        GROUP BY table_number) AS joined
    JOIN ringfence.protected_tables ON number = table_number
$$;

CREATE FUNCTION ringfence.seal_marks(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'unbound=' || string_agg(place || ':' || marks, ',' ORDER BY place)
    FROM ringfence.listed_rows(changes) JOIN ringfence.protected_tables ON number = (item).table_number,
        LATERAL (SELECT concat_ws('.', CASE WHEN (item).change = 'inserted' AND (item).unbound && ringfence.template_columns(template) THEN 'r' END,
                string_agg((ordinality - 1)::text, '.' ORDER BY ordinality))
            FROM jsonb_array_elements(entry->'columns') WITH ORDINALITY WHERE value->>'name' = ANY ((item).unbound)) AS marked (marks)
    WHERE marks <> ''
$$;

CREATE FUNCTION ringfence.can_ask_for_resources(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(attempt #> '{grant,judges_rows}' = 'true' AND attempt->'summary' IS DISTINCT FROM 'true' AND attempt->>'deadline_ms' IS NULL
        AND (attempt #>> '{approval,summary}' IS NULL OR ringfence.binds_resources(attempt))
        AND current_setting('ringfence.open_key', true) = attempt->>'key' AND current_setting('ringfence.depth', true) = '0', false)
$$;

CREATE FUNCTION ringfence.sealed_field(attempt jsonb, name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT ringfence.seal_field(string_to_array(attempt #>> '{approval,summary,seal}', ';'), name)
$$;

CREATE FUNCTION ringfence.resources_digest(attempt jsonb, changes ringfence.resource_change[]) RETURNS text LANGUAGE sql SET jit = off AS $$
    SELECT ringfence.short_digest(jsonb_build_array(
        ARRAY(SELECT concat_ws(' ', action, CASE WHEN action = 'create' THEN table_number::text ELSE resource END, part_actions) COLLATE "C"
            FROM unnest(changes) ORDER BY 1),
        ringfence.scopes_for(ARRAY(SELECT resource FROM unnest(changes) WHERE action = 'create'), ringfence.as_written(attempt, changes), 64))::text, 22)
$$;

CREATE FUNCTION ringfence.earlier_weight() RETURNS integer LANGUAGE sql STABLE AS $$
    SELECT coalesce((ringfence.earlier_commit()->>'weight')::integer, 0)
$$;

CREATE FUNCTION ringfence.edits_in(records ringfence.changes[], seen txid_snapshot, unseen_weight bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    WITH items AS (
        SELECT *, row_number() OVER (ORDER BY changed_at DESC, item) AS place FROM ringfence.newest_changes(records, seen)
        WHERE later_weight < unseen_weight IS NOT FALSE),
    edits AS (
        SELECT row_number() OVER (ORDER BY min(place)) AS place, ringfence.describe_items(array_agg(item)) - 'is_incomplete'
            || jsonb_strip_nulls(jsonb_build_object('actor', actor, 'run', run,
                'at', to_char(max(changed_at) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'))) AS edit
        FROM items WHERE place <= 32 GROUP BY id, actor, run)
    SELECT jsonb_build_object('edits', coalesce(jsonb_agg(edit ORDER BY place) FILTER (WHERE place <= 8), '[]'), 'is_incomplete',
        count(*) NOT BETWEEN 1 AND 8 OR EXISTS (SELECT FROM items WHERE item = 'unknown' OR place > 32))
    FROM edits
$$;

CREATE FUNCTION ringfence.scope_of_range(first text, last text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT scope FROM unnest((ringfence.covering(first))[:3]) WITH ORDINALITY AS above (scope, depth)
    WHERE depth = 1 OR first = last OR (starts_with(first, left(scope, -2)) AND starts_with(last, left(scope, -2))) ORDER BY depth DESC LIMIT 1
$$;

CREATE OR REPLACE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN known.account <> attempt->>'account' THEN ringfence.refusal('fingerprint_conflict', '{"other_account": true}')
        WHEN (known.fingerprint = attempt->>'fingerprint' OR attempt->'other_fingerprints' ? known.fingerprint) IS NOT TRUE
            OR known.business_key <> attempt->>'business_key'
        THEN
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

CREATE FUNCTION ringfence.written_columns(changes ringfence.row_change[])
RETURNS TABLE (table_number integer, change text, name text, relation oid, column_number smallint, code text) LANGUAGE sql STABLE AS $$
    SELECT table_number, change, name, attrelid, attnum, concat(table_number, left(change, 1), attnum)
    FROM (SELECT DISTINCT table_number, change, jsonb_object_keys(new_digests) AS name FROM unnest(changes) WHERE change <> 'deleted') AS written
    JOIN ringfence.installed_recorders() ON number = table_number JOIN pg_attribute ON attrelid = relation AND attname = name
$$;

CREATE FUNCTION ringfence.round_fields(attempt jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN attempt->>'approval' IS NOT NULL THEN concat(';round=', coalesce(ringfence.sealed_field(attempt, 'round')::integer, 1) + 1,
        ';route=' || CASE WHEN ringfence.binds_resources(attempt) THEN ringfence.sealed_field(attempt, 'route')
            WHEN attempt #> '{approval,by_allowance}' = 'true' THEN 'allowance' ELSE 'person' END) END
$$;

CREATE FUNCTION ringfence.free_columns(changes ringfence.row_change[]) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT code FROM ringfence.written_columns(changes) AS written
        JOIN pg_attribute ON attrelid = relation AND attnum = column_number
        WHERE ringfence.is_timestamp(atttypid) OR attgenerated <> '' OR (change = 'inserted' AND ringfence.is_identity(attrelid, attnum))
            OR name IN (SELECT unnest(generated) FROM ringfence.installed_recorders() WHERE number = table_number)
        ORDER BY table_number, change, column_number)
$$;

CREATE FUNCTION ringfence.bound_values(changes ringfence.row_change[], free text[])
RETURNS TABLE (row_index bigint, name text, value text, can_differ boolean, target bigint)
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH RECURSIVE columns AS MATERIALIZED (SELECT *, code = ANY (free) AS is_free FROM ringfence.written_columns(changes)),
    written AS MATERIALIZED (
        SELECT row_index, change, name, digest, relation, column_number, coalesce(is_free AND digest IS NOT NULL, false) AS is_free
        FROM (SELECT ordinality AS row_index, table_number, change, key AS name, value AS digest
            FROM unnest(changes) WITH ORDINALITY, jsonb_each_text(new_digests) WHERE change <> 'deleted') AS noted
        LEFT JOIN columns USING (table_number, change, name)),
    links AS MATERIALIZED (
        SELECT conrelid, own_number, confrelid, other_number FROM pg_constraint, unnest(conkey, confkey) AS pair (own_number, other_number)
        WHERE contype = 'f' AND conrelid IN (SELECT relation FROM columns)),
    copies (row_index, change, relation, column_number, digest, target) AS (
        SELECT NULL::bigint, change, relation, column_number, digest, min(row_index) FROM written
        WHERE is_free AND (relation, column_number) IN (SELECT confrelid, other_number FROM links)
        GROUP BY change, relation, column_number, digest HAVING count(*) = 1
        UNION
        SELECT own.row_index, own.change, own.relation, own.column_number, own.digest, other.target
        FROM copies AS other JOIN links ON (confrelid, other_number) = (other.relation, other.column_number)
        JOIN written AS own ON (own.relation, own.column_number, own.digest) = (conrelid, own_number, other.digest)
        WHERE other.change = 'inserted')
    SELECT row_index, name, CASE WHEN target IS NOT NULL THEN 'new row' WHEN is_free THEN 'free' ELSE digest END, is_free OR target IS NOT NULL, target
    FROM written LEFT JOIN (SELECT row_index, column_number, min(target) AS target FROM copies GROUP BY 1, 2) AS linked USING (row_index, column_number)
$$;

CREATE FUNCTION ringfence.values_digest(changes ringfence.row_change[], free text[], salt text) RETURNS text
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH bound AS MATERIALIZED (SELECT * FROM ringfence.bound_values(changes, free)),
    replaced AS (
        SELECT ordinality AS row_index, jsonb_object_agg(key, value) AS shown_values FROM unnest(changes) WITH ORDINALITY, jsonb_each(old_values)
        WHERE (SELECT ringfence.can_list(changes)) AND (change = 'deleted' OR (change = 'updated' AND new_digests ? key)) GROUP BY 1),
    contents AS MATERIALIZED (
        SELECT row_index, ringfence.digest_of(jsonb_build_array(identity, shown_values, new_values)::text) AS content
        FROM ringfence.row_identities(changes) LEFT JOIN replaced USING (row_index)
        LEFT JOIN (SELECT row_index, jsonb_object_agg(name, value) AS new_values FROM bound GROUP BY 1) AS written USING (row_index)),
    parents AS (
        SELECT bound.row_index, string_agg(content, ',' ORDER BY name) AS parent_contents
        FROM bound JOIN contents ON contents.row_index = target GROUP BY 1),
    labels AS MATERIALIZED (
        SELECT row_index, content || row_number() OVER (PARTITION BY content ORDER BY parent_contents, ordinal, row_index) AS label
        FROM contents LEFT JOIN parents USING (row_index)
        JOIN (SELECT ordinality AS row_index, ordinal FROM unnest(changes) WITH ORDINALITY) AS noted USING (row_index)),
    parts (part) AS (
        SELECT label FROM labels
        UNION ALL
        SELECT jsonb_build_array(own.label, name, other.label)::text
        FROM bound JOIN labels AS own USING (row_index) JOIN labels AS other ON other.row_index = target)
    SELECT ringfence.short_digest(concat(salt, ' ', string_agg(part, ',' ORDER BY part COLLATE "C")), 22) FROM parts
$$;

CREATE FUNCTION ringfence.value_hints(changes ringfence.row_change[], free text[], salt text) RETURNS TABLE (table_name text, name text, hint text)
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH identities AS MATERIALIZED (SELECT * FROM ringfence.row_identities(changes)),
    sums (table_number, name, total) AS (
        SELECT table_number, NULL, sum(hashtextextended(identity, 0)) FROM identities GROUP BY 1
        UNION ALL
        SELECT table_number, name, sum(hashtextextended(concat_ws(' ', identity, value), 0))
        FROM identities JOIN ringfence.bound_values(changes, free) USING (row_index) GROUP BY 1, 2)
    SELECT table_name, name, ringfence.short_digest(concat_ws(' ', salt, table_number, total, name), 4)
    FROM sums JOIN ringfence.protected_tables ON number = table_number
$$;

-- END GENERATED

UPDATE ringfence.history SET timeline = DEFAULT WHERE timeline IS NULL OR timeline = split_part(ringfence.timeline(), '@', 1);

-- Stores the layouts in their new form, and regenerates the functions of each table, so that neither looks like a change to it.
DO $$
DECLARE
    own_level text := current_setting('client_min_messages');
BEGIN
    UPDATE ringfence.protected_tables AS known SET layout = coalesce(ringfence.layout_of(relation), layout)
    FROM ringfence.installed_recorders() AS recorder WHERE recorder.number = known.number
        AND has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = relation), 'USAGE');

    -- `protect` has already warned of each table's gaps.
    SET LOCAL client_min_messages = error;
    PERFORM ringfence.refresh_protections();
    PERFORM set_config('client_min_messages', own_level, true);
END $$;

INSERT INTO ringfence.migrations VALUES (25);
