-- Checks rows after each statement and versions before approvals, rejects the overwriting of a row that the lookup misses, and adds
-- `record_unknown`. `../schema.sql` explains the functions.

-- A write in progress lacks the settings that the new functions read.
DO $$ BEGIN PERFORM ringfence.pause_guarded_writes(); END $$;
ALTER TABLE ringfence.unchecked_changes ADD removes_old_row boolean NOT NULL DEFAULT false;
CREATE INDEX unchecked_changes_added ON ringfence.unchecked_changes (resource, table_number) WHERE added_rows > 0;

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
                AND state IN ('running', 'unknown') AND without_answer IS NULL AND (principal, key) <> (of_principal, of_key)
            LIMIT 1;
            IF other.key IS NOT NULL THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            END IF;
        END IF;

        IF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            IF rejection->>'error' = 'approval_required' AND past.has_protected_tables AND attempt->'compare' = 'true' THEN
                protection := ringfence.compare_version(attempt);
                IF protection->>'error' = 'stale_version' THEN
                    RETURN protection;
                END IF;
            END IF;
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

CREATE FUNCTION ringfence.record_unknown(attempt jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF current_setting('ringfence.open_key', true) = attempt->>'key' THEN
        PERFORM ringfence.end_write();
    END IF;
    IF current_setting('ringfence.deferred', true) = concat_ws(' ', claims->>'iss', claims->>'tenant', attempt->>'resource') THEN
        PERFORM ringfence.abandon();
    END IF;

    PERFORM pg_advisory_xact_lock(ringfence.lock_of_key(claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key'));
    PERFORM ringfence.claim(attempt, 1, jsonb_build_object('approval', attempt #> '{approval,operation}'), ringfence.now_of(attempt));
    IF NOT ringfence.finish(attempt, NULL, of_state => 'unknown') THEN
        RETURN false;
    END IF;

    UPDATE ringfence.operations SET without_answer = 'rolled_back'
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
    RETURN true;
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
        ELSIF known.state IN ('running', 'unknown') THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        ELSIF FOUND THEN
            verdict := ringfence.told(known, 'reused', 9000000000000000, now_unix_ms);
            IF verdict->>'verdict' = 'done' THEN
                PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, known);
            END IF;
            RETURN verdict;
        END IF;
        CONTINUE WHEN NOT candidate.is_adopted OR NOT EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'));
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown')
            AND without_answer IS NULL;
        IF FOUND THEN
            RETURN ringfence.unresolved(known, now_unix_ms);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('grant', claims, 'resource', of_resource));
    blocker ringfence.operations;
    problem text;
BEGIN
    IF verdict->>'error' = 'out_of_scope' THEN
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := 'on which the grant does not allow this action; check its mode and actions';
    ELSIF verdict->'needs_approval' = 'true' AND NOT (starts_with(of_resource, (attempt->>'resource') || '/')
        AND ringfence.cover(jsonb_set(attempt, '{grant}', claims))->'needs_approval' = 'true')
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write';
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

CREATE OR REPLACE FUNCTION ringfence.version(resource text) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    tables record := ringfence.tables_of(resource);
    stored_name text;
BEGIN
    IF tables.families IS NULL THEN
        RAISE 'no protected table has the resource %; call ringfence.protect with a template that matches it', resource USING ERRCODE = 'RF500';
    END IF;
    stored_name := (ringfence.find_rows(resource, needs_count => false)).stored_name;
    RETURN CASE WHEN stored_name IS NOT NULL THEN (ringfence.sum_changes(stored_name, tables.families)).version END;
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
        layout := ringfence.layout_of(to_regclass(protected.table_name));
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
        has_new_layout := has_new_layout OR layout <> protected.layout;
    END LOOP;
    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
END $$;

CREATE OR REPLACE FUNCTION ringfence.reject_altered(table_name text) RETURNS void LANGUAGE plpgsql STABLE AS $$
BEGIN
    RAISE 'the protected table % has lost its name, a key column or a trigger; call ringfence.protect for it again, or ringfence.unprotect',
        table_name USING ERRCODE = 'RF500',
        HINT = 'If each tenant has its own schema, name the tenant in the template, so that a change to one does not stop the others.';
END $$;

CREATE FUNCTION ringfence.reject_virtual_key(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    virtual text := (SELECT min(attname::text) FROM pg_attribute
        WHERE attrelid = to_regclass(protected.table_name) AND attgenerated = 'v' AND strpos(protected.template, '{' || attname || '}') > 0);
BEGIN
    IF virtual IS NOT NULL THEN
        RAISE 'agents cannot use %, because triggers cannot read its virtual column %; use a STORED column, and call ringfence.protect again',
            protected.table_name, virtual USING ERRCODE = 'RF500';
    END IF;
END $$;

DROP FUNCTION ringfence.find_rows;
CREATE FUNCTION ringfence.find_rows(
    resource text, needs_count boolean DEFAULT true, OUT numbers integer[], OUT row_count bigint, OUT stored_name text
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    keys text[];
    families_with_parent text[] := '{}';
    is_hashed boolean := strpos(resource, '~~') > 0;
    readings text[];
    found_rows record;
BEGIN
    row_count := 0;
    FOR protected IN
        SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') ORDER BY is_parent DESC
    LOOP
        CONTINUE WHEN NOT protected.is_parent AND protected.family = ANY (families_with_parent);
        keys := regexp_match(resource, protected.pattern);
        CONTINUE WHEN keys IS NULL;
        IF protected.is_parent THEN
            families_with_parent := families_with_parent || protected.family;
        END IF;

        numbers := numbers || protected.number;
        readings := ARRAY[keys];
        IF cardinality(keys) > 1 AND strpos(array_to_string(keys, ''), '/') > 0 AND NOT is_hashed THEN
            readings := coalesce(ringfence.split_keys(resource, protected.family), readings);
        END IF;

        FOREACH keys SLICE 1 IN ARRAY readings LOOP
            EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows
            USING CASE WHEN needs_count OR is_hashed THEN resource END, keys;
            IF row_count = 0 THEN
                stored_name := coalesce(found_rows.stored_name, stored_name);
            END IF;
            row_count := row_count + found_rows.row_count;
        END LOOP;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.split_keys(resource text, family text) RETURNS text[] LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
BEGIN
    RETURN (
        WITH RECURSIVE split (keys, rest) AS (
            SELECT '{}'::text[] COLLATE "C", substr(resource, length(literals[1]) + 1) COLLATE "C"
            WHERE cardinality(string_to_array(resource, '/')) <= 16
            UNION ALL
            SELECT keys || left(rest, size), substr(rest, size + 1 + length(literals[cardinality(keys) + 2]))
            FROM split, generate_series(1, length(rest)) AS size
            WHERE starts_with(substr(rest, size + 1), literals[cardinality(keys) + 2]))
        SELECT array_agg(keys) FROM split WHERE rest = '' AND cardinality(keys) = cardinality(literals) - 1);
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
        RETURN ringfence.stale_version(resource, version);
    END IF;
    subject := coalesce(subject, resource);
    IF total.records > 16 THEN
        PERFORM ringfence.compact(subject);
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
END $$;

CREATE OR REPLACE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    lock_timeout_ms text := set_config('ringfence.lock_timeout', ringfence.yield_timeout_ms(), true);
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) NOT IN ('', attempt->>'key') THEN
        depth := current_setting('ringfence.depth')::integer + 1;
        state := state || jsonb_build_object('outer', (SELECT jsonb_object_agg(name, current_setting('ringfence.' || name))
            FROM unnest('{write, depth, subject, subject_state, subject_rows, open_key}'::text[]) AS name));
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.subject_rows', '{}', true),
        set_config('ringfence.open_key', attempt->>'key', true)) IS NULL;

    IF verdict->'protected' = 'true' THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION ringfence.yield_timeout_ms() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ceil(1000 * date_part('epoch',
        least(current_setting('deadlock_timeout')::interval / 10, nullif(current_setting('lock_timeout'), '0')::interval)))::text
$$;

CREATE OR REPLACE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RETURN NULL;
    END IF;

    IF TG_OP = 'INSERT' THEN
        ignored := set_config('ringfence.last_insert', date_part('epoch', statement_timestamp())::text, true) IS NULL;
    END IF;

    ignored := set_config('lock_timeout', current_setting('ringfence.lock_timeout'), true) IS NULL;
    IF clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7 THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid'
        GROUP BY transactionid::text HAVING bool_or(granted AND pid = pg_backend_pid()) AND bool_or(NOT granted))
    THEN
        RAISE 'another transaction is waiting for this slow guarded write; retry the write' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_change(table_number integer, operation text, resource text, added_rows integer) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    is_first boolean;
    removes_old_row boolean;
    subject_rows jsonb;
    ignored boolean;
BEGIN
    IF resource = nullif(current_setting('ringfence.subject', true), '') THEN
        IF current_setting('ringfence.subject_state') = '' THEN
            INSERT INTO ringfence.changes VALUES (resource, 1, txid_current());
            ignored := set_config('ringfence.subject_state', 'changed', true) IS NULL;
        END IF;
        IF added_rows <> 0 THEN
            ignored := set_config('ringfence.subject_state', 'resized', true) IS NULL;
        END IF;
        subject_rows := coalesce(current_setting('ringfence.subject_rows', true), '{}');
        subject_rows := subject_rows || jsonb_build_object(table_number, coalesce((subject_rows->>table_number::text)::bigint, 0) + added_rows);
        ignored := set_config('ringfence.subject_rows', subject_rows::text, true) IS NULL;
        RETURN;
    END IF;

    IF resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource) IS NULL;
    END IF;
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RETURN;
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
    removes_old_row := added_rows < 0 AND pg_trigger_depth() = 1 AND NOT ringfence.has_added_row(resource, ARRAY[table_number]);
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), current_setting('ringfence.depth')::integer, table_number, resource, operation, added_rows, is_first, removes_old_row);

    IF operation <> 'INSERT' THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.has_added_row(of_resource text, table_numbers integer[]) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.unchecked_changes
        WHERE resource = of_resource AND table_number = ANY (table_numbers) AND transaction_id + 0 = txid_current() AND added_rows > 0);
END $$;

CREATE FUNCTION ringfence.check_row(table_number integer, operation text, resource text) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    rejection jsonb;
    present record;
BEGIN
    IF state #> '{attempt,check_statements}' IS DISTINCT FROM 'true' OR state->'created' ? resource THEN
        RETURN;
    END IF;
    IF resource IS NULL THEN
        PERFORM ringfence.reject_unnamed(table_number, operation);
    END IF;
    rejection := ringfence.lack_of_cover(state->'attempt', resource);
    IF rejection IS NULL THEN
        RETURN;
    END IF;

    IF ringfence.is_create_route(state) THEN
        IF current_setting('ringfence.last_insert', true) = date_part('epoch', statement_timestamp())::text THEN
            RETURN;
        END IF;
        present := ringfence.find_rows(resource, needs_count => false);
        IF ringfence.has_added_row(resource, present.numbers) THEN
            RETURN;
        END IF;
        IF present.row_count = 0 AND table_number <> ALL (present.numbers) THEN
            RETURN;
        END IF;
    END IF;
    PERFORM ringfence.reject(rejection);
END $$;

CREATE FUNCTION ringfence.is_create_route(state jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT state #>> '{attempt,action}' = 'create'
        OR (state #>> '{attempt,expected_versions,0}' IS NULL AND state #>> '{verdict,version}' IS NULL)
$$;

DROP FUNCTION ringfence.is_new_resource;
CREATE FUNCTION ringfence.is_new_resource(resource text, table_numbers integer[], added_rows integer[], removes_old_rows boolean[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    present record := ringfence.find_rows(resource);
    total record;
BEGIN
    SELECT sum(added) AS added, bool_or(added > 0) AS has_added, bool_or(removes_old) AS has_removed_old INTO total
    FROM unnest(table_numbers, added_rows, removes_old_rows) AS change (number, added, removes_old) WHERE number = ANY (present.numbers);
    IF total.has_added IS NOT TRUE THEN
        RETURN false;
    END IF;
    IF present.row_count > 0 THEN
        RETURN present.row_count = total.added;
    END IF;

    IF total.added = 0 THEN
        RETURN NOT total.has_removed_old;
    END IF;

    RETURN EXISTS (SELECT FROM ringfence.protected_tables AS protected WHERE number = ANY (present.numbers) GROUP BY family
        HAVING bool_and(is_parent AND 1 = (
            SELECT coalesce(sum(added), 0) FROM unnest(table_numbers, added_rows) AS change (number, added) WHERE number = protected.number)));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := current_setting('ringfence.depth');
    own_id bigint := txid_current();
    is_create_route boolean := ringfence.is_create_route(state);
    created_earlier jsonb := coalesce(state->'created', '{}');
    created text[] := '{}';
    uses_grant boolean := false;
    change record;
    superseded_by jsonb;
BEGIN
    FOR change IN
        WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *)
        SELECT resource, array_agg(table_number) AS table_numbers, array_agg(added_rows) AS added_rows, array_agg(operation) AS operations,
            array_agg(removes_old_row) AS removes_old_rows
        FROM taken GROUP BY resource ORDER BY resource NULLS FIRST
    LOOP
        CONTINUE WHEN created_earlier ? change.resource;
        IF change.resource IS NULL THEN
            PERFORM ringfence.reject_unnamed(change.table_numbers[1], change.operations[1]);
        ELSIF is_create_route AND 'INSERT' = ANY (change.operations)
            AND ringfence.is_new_resource(change.resource, change.table_numbers, change.added_rows, change.removes_old_rows)
        THEN
            created := array_append(created, change.resource);
        ELSE
            PERFORM ringfence.reject(ringfence.lack_of_cover(attempt, change.resource));
            uses_grant := true;
        END IF;
    END LOOP;

    IF uses_grant AND attempt->>'deadline_ms' IS NOT NULL THEN
        superseded_by := ringfence.see(attempt->'grant');
        PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', attempt #> '{grant,fence}',
            'newer', superseded_by, 'detail', 'the lease was lost during the write; acquire a new lease and reread the resources')))
        WHERE superseded_by IS NOT NULL;
    END IF;

    IF created <> '{}' THEN
        PERFORM set_config('ringfence.write', jsonb_set(state, '{created}', created_earlier || jsonb_object(created, created))::text, true);
    END IF;
    IF of_depth = 0 THEN
        PERFORM set_config('ringfence.has_unchecked', '', true);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    ignored boolean;
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    state := ringfence.current_write();
    IF state #>> '{attempt,key}' IS DISTINCT FROM attempt->>'key' THEN
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt->>'key' USING ERRCODE = 'RF500';
    END IF;

    IF state #> '{attempt,compare}' = 'true' THEN
        IF state #> '{attempt,expected_versions}' = '[]' THEN
            PERFORM ringfence.check_absence(state->'attempt');
        END IF;
        IF state #> '{verdict,protected}' = 'true' THEN
            result := ringfence.final_version(state->'attempt', state->'verdict');
        ELSIF current_setting('ringfence.subject_state') <> '' THEN
            result := jsonb_build_object('protected', true, 'version', ringfence.version(current_setting('ringfence.subject')));
        END IF;

        IF state ? 'created' AND result->>'version' IS NULL THEN
            SELECT min(name COLLATE "C") INTO created FROM jsonb_object_keys(state->'created') AS name;
            IF NOT EXISTS (SELECT FROM jsonb_object_keys(state->'created') AS name WHERE NOT starts_with(name || '/', created || '/')) THEN
                result := jsonb_build_object('protected', true, 'version', ringfence.version(created), 'created', created);
            END IF;
        END IF;
    END IF;
    ignored := ringfence.end_write() IS NULL;
    RETURN result;
END $$;

CREATE FUNCTION ringfence.check_absence(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    is_changed boolean := current_setting('ringfence.subject_state') <> '';
    present record := ringfence.find_rows(subject);
    added bigint := ringfence.rows_added_to_subject(present.numbers);
    has_existed boolean;
BEGIN
    has_existed := CASE
        WHEN NOT is_changed AND attempt->>'deadline_ms' IS NOT NULL THEN false
        WHEN present.stored_name <> subject THEN false
        WHEN present.row_count > coalesce(added, 0) THEN true
        WHEN added IS NOT NULL THEN added <= 0
        ELSE is_changed AND present.stored_name IS NOT NULL END;
    IF has_existed THEN
        PERFORM ringfence.reject(ringfence.stale_version(subject,
            (ringfence.sum_changes(subject, (ringfence.tables_of(subject)).families)).version - is_changed::integer));
    END IF;
END $$;

CREATE FUNCTION ringfence.rows_added_to_subject(table_numbers integer[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT sum(value::integer) FROM jsonb_each_text(current_setting('ringfence.subject_rows', true)::jsonb)
    WHERE key::integer = ANY (table_numbers)
$$;

CREATE OR REPLACE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    own_weight integer := (current_setting('ringfence.subject_state') <> '')::integer;
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
    present record;
    added bigint;
BEGIN
    IF committed <> admitted AND (own_weight = 1 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject(ringfence.stale_version(subject,
            CASE WHEN own_weight = 1 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END));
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
    IF is_finished AND result->'unchanged' = 'true' THEN
        UPDATE ringfence.operations SET is_unchanged = true
        WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
            AND key = attempt->>'key';
    END IF;
    RETURN result || jsonb_build_object('finished', is_finished);
END $$;

CREATE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 16 $$;
INSERT INTO ringfence.migrations VALUES (16);
