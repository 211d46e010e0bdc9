-- Adds read positions and independent columns, and updates the tables that are already protected. It rewrites no table.
-- `../schema/` explains the columns and functions.

ALTER TABLE ringfence.history ADD restored_unix_ms bigint;
ALTER TABLE ringfence.changes ADD writer uuid, ADD is_independent boolean, ADD newest_merged_id bigint;
ALTER TABLE ringfence.unchecked_changes ADD needs_grant boolean NOT NULL DEFAULT true, ADD sets_independent boolean NOT NULL DEFAULT false;
CREATE TYPE ringfence.written_resource AS (resource text COLLATE "C", family text COLLATE "C", is_new boolean, sets_independent boolean);

CREATE OR REPLACE FUNCTION ringfence.reject(verdict jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    RAISE '%', verdict->>'error' USING DETAIL = verdict::text, ERRCODE = 'RF' || CASE verdict->>'error'
        WHEN 'out_of_scope' THEN '403' WHEN 'action_not_permitted' THEN '403'
        WHEN 'stale_version' THEN '412' WHEN 'fingerprint_conflict' THEN '422' WHEN 'answer_too_large' THEN '422' WHEN 'key_retired' THEN '422'
        WHEN 'invalid_precondition' THEN '400' WHEN 'precondition_required' THEN '428' WHEN 'busy' THEN '503' ELSE '409' END;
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
                AND state IN ('running', 'unknown') AND without_answer IS NULL AND (principal, key) <> (of_principal, of_key)
            LIMIT 1;
            IF other.key IS NOT NULL THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            END IF;
        END IF;

        IF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            IF rejection->>'error' = 'approval_required' AND past.has_protected_tables AND attempt->'compare' = 'true' THEN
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
        rejection := CASE WHEN right(of_key, 5) = '.undo' THEN ringfence.lack_of_step(attempt) END;
        IF rejection IS NOT NULL THEN
            RETURN rejection;
        END IF;

        IF past.has_protected_tables THEN
            protection := ringfence.compare_reads(attempt);
            IF protection->>'verdict' = 'refused' THEN
                RETURN protection;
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
            RETURN verdict;
        END IF;
    END LOOP;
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
    RETURN CASE WHEN attempt->'compare' = 'true' THEN protection || '{"verdict": "passed"}' END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.skip_versions() RETURNS bigint LANGUAGE sql SET enable_seqscan = on AS $$
    UPDATE ringfence.history SET version_floor = (1 << 20) + floor(random() * (1 << 22)) + greatest(version_floor,
        (SELECT max(changed_to) FROM ringfence.operations WHERE changed_to < version_floor + (1 << 30))),
        restored_unix_ms = greatest(restored_unix_ms + 1, ringfence.now_of('{}'))
    WHERE is_only_row RETURNING version_floor
$$;

DROP FUNCTION ringfence.append_change;
CREATE FUNCTION ringfence.append_change(of_resource text, independent boolean DEFAULT NULL, of_writer uuid DEFAULT NULL) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current();
    ignored boolean;
BEGIN
    IF hashint8(own_id) & 15 = 0 THEN
        IF of_writer IS NULL AND current_setting('transaction_isolation') <> 'serializable' THEN
            ignored := ringfence.compact_once(of_resource, own_id, independent) IS NULL;
        END IF;
    END IF;
    INSERT INTO ringfence.changes VALUES (of_resource, 1, own_id, DEFAULT, of_writer, independent);
END $$;

DROP FUNCTION ringfence.compact_once;
CREATE FUNCTION ringfence.compact_once(of_resource text, own_id bigint, independent boolean DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
    first_id bigint;
BEGIN
    IF EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id) THEN
        RETURN;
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

DROP FUNCTION ringfence.compact;
CREATE FUNCTION ringfence.compact(
    of_resource text, max_records integer DEFAULT NULL, first_id bigint DEFAULT 0, last_id bigint DEFAULT 9223372036854775807,
    independent boolean DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
                AND is_independent IS NOT DISTINCT FROM independent
            ORDER BY transaction_id DESC LIMIT max_records FOR UPDATE SKIP LOCKED))
        RETURNING weight, coalesce(newest_merged_id, transaction_id) AS id)
    INSERT INTO ringfence.changes (resource, weight, transaction_id, is_independent, newest_merged_id)
    SELECT of_resource, sum(weight), txid_current(), independent, max(id) FROM merged HAVING count(*) > 0;
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact_all() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    crowded record;
    deadline timestamptz;
BEGIN
    FOR crowded IN SELECT resource, is_independent FROM ringfence.changes GROUP BY 1, 2 HAVING count(*) > 8 ORDER BY count(*) DESC LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '2 s');
        PERFORM ringfence.compact(crowded.resource, independent => crowded.is_independent);
        EXIT WHEN clock_timestamp() > deadline;
    END LOOP;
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
    IF total.records > 16 AND attempt->>'positions' IS NULL AND coalesce(current_setting('ringfence.writer', true), '') = '' THEN
        PERFORM ringfence.compact(subject, independent => is_independent) FROM ringfence.changes
        WHERE changes.resource = subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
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
        depth := current_setting('ringfence.depth')::integer + 1;
        state := state || jsonb_build_object('outer', (SELECT jsonb_object_agg(name, current_setting('ringfence.' || name, true))
            FROM unnest('{write, depth, subject, subject_state, subject_rows, subject_kind, open_key, writer, checks_positions}'::text[]) AS name));
        writer := coalesce(nullif(current_setting('ringfence.writer', true), ''), writer);
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.subject_rows', '{}', true),
        set_config('ringfence.open_key', attempt->>'key', true), set_config('ringfence.writer', coalesce(writer, ''), true),
        set_config('ringfence.checks_positions', CASE WHEN ringfence.checks_positions(attempt) THEN 'on' ELSE '' END, true)) IS NULL;

    IF verdict->'protected' = 'true' OR ringfence.checks_positions(attempt) THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

DROP FUNCTION ringfence.record_row;
CREATE FUNCTION ringfence.record_row(table_number integer, operation text, old_resource text, new_resource text, independent text DEFAULT NULL)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF old_resource IS NOT DISTINCT FROM new_resource THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 0, independent) IS NULL;
        RETURN;
    END IF;
    IF old_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, old_resource, -1, independent) IS NULL;
    END IF;
    IF new_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 1) IS NULL;
    END IF;
END $$;

DROP FUNCTION ringfence.record_change;
CREATE FUNCTION ringfence.record_change(table_number integer, operation text, resource text, added_rows integer, independent text DEFAULT NULL)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    writer uuid;
    needs_grant boolean;
    is_first boolean;
    removes_old_row boolean;
    ignored boolean;
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        IF resource IS NOT NULL THEN
            ignored := ringfence.append_change(resource) IS NULL;
        END IF;
        RETURN;
    END IF;

    writer := nullif(current_setting('ringfence.writer', true), '');
    needs_grant := operation <> 'UNCHANGED';
    IF needs_grant AND resource = current_setting('ringfence.subject') THEN
        ignored := ringfence.record_subject(table_number, resource, added_rows, nullif(independent = 'only', false), writer) IS NULL;
        IF current_setting('ringfence.checks_positions', true) IS DISTINCT FROM 'on' THEN
            RETURN;
        END IF;
        needs_grant := false;
    ELSIF needs_grant AND resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource, nullif(independent = 'only', false), writer) IS NULL;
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
    VALUES (txid_current(), current_setting('ringfence.depth')::integer, table_number, resource, operation, added_rows, is_first, removes_old_row,
        needs_grant, independent IS NOT NULL);

    IF needs_grant AND operation <> 'INSERT' THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.record_subject(table_number integer, subject text, added_rows integer, independent boolean, of_writer uuid)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject_rows jsonb := coalesce(current_setting('ringfence.subject_rows', true), '{}');
    ignored boolean;
BEGIN
    IF current_setting('ringfence.subject_state') = '' THEN
        INSERT INTO ringfence.changes VALUES (subject, 1, txid_current(), DEFAULT, of_writer, independent);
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

CREATE OR REPLACE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    conflict jsonb := CASE WHEN current_setting('ringfence.checks_positions', true) = 'on' THEN ringfence.check_positions() END;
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
        FROM taken WHERE needs_grant GROUP BY resource ORDER BY resource NULLS FIRST
    LOOP
        CONTINUE WHEN created_earlier ? change.resource;
        IF change.resource IS NULL THEN
            PERFORM ringfence.reject_unnamed(change.table_numbers[1], change.operations[1]);
        ELSIF is_create_route AND 'INSERT' = ANY (change.operations)
            AND ringfence.is_new_resource(change.resource, change.table_numbers, change.added_rows, change.removes_old_rows)
        THEN
            PERFORM ringfence.reject(ringfence.denial(attempt, change.resource));
            created := array_append(created, change.resource);
        ELSE
            PERFORM ringfence.reject(ringfence.lack_of_cover(attempt, change.resource));
            uses_grant := true;
        END IF;
    END LOOP;
    PERFORM ringfence.reject(conflict);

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
    is_checked boolean := own_weight = 1 AND attempt->>'expected_versions' IS NULL AND ringfence.checks_positions(attempt);
BEGIN
    IF committed <> admitted AND NOT is_checked AND (own_weight = 1 OR attempt->>'deadline_ms' IS NULL) THEN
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

CREATE OR REPLACE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM set_config('ringfence.' || name, '', true) FROM unnest('{write, depth, subject, subject_state, open_key, writer, checks_positions}'::text[]) AS name;
END $$;

DROP FUNCTION ringfence.protect;
CREATE FUNCTION ringfence.protect(relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}') RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent);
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

    IF table_number IS NULL THEN
        SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
        WHILE to_regproc('ringfence.record_' || table_number) IS NOT NULL LOOP
            table_number := table_number + 1;
        END LOOP;
    END IF;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, key.old_name, key.new_name, ignore, independent);
    PERFORM ringfence.create_finder(relation, table_number, of_family, columns);
    PERFORM ringfence.create_triggers(relation, table_number);
    PERFORM ringfence.transfer_functions(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true WHERE NOT has_protected_tables;
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected WHERE number = table_number;
END $$;

DROP FUNCTION ringfence.check_protectable;
CREATE FUNCTION ringfence.check_protectable(relation regclass, template text, ignore text[], independent text[] DEFAULT '{}') RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    segment constant text := '(?![.][.]?(/|$))([A-Za-z0-9._:@+-]+|[A-Za-z0-9._:@+-]*[{][^{}]+[}][A-Za-z0-9._:@+-]*)';
    columns text[] := ringfence.template_columns(template);
    unknown text[] := ARRAY(SELECT unnest(columns || ignore || independent) EXCEPT SELECT unnest(ringfence.columns_of(relation)));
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
        WHEN NOT (SELECT bool_and(has_table_privilege('ringfence.changes', needed)) FROM unnest('{SELECT, INSERT, UPDATE, DELETE}'::text[]) AS needed)
            OR NOT has_schema_privilege('ringfence', 'CREATE') OR NOT pg_has_role(class.relowner, 'USAGE')
            THEN format('the role %I lacks privileges; use the role that owns the table and the schema ringfence', current_user)
    END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %', relation, problem USING ERRCODE = 'RF400';
    END IF;
END $$;

DROP FUNCTION ringfence.create_recorder;
CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, old_name text, new_name text, ignore text[], independent text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ')
        FROM unnest(ignore) AS name);
    hide_independent text := (SELECT string_agg(format('BEGIN NEW.%1$I = OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ')
        FROM unnest(independent) AS name);
    classify text := $classify$
                IF operation = 'UPDATE' THEN
                    DECLARE
                        written record := NEW;
                    BEGIN
                        $classify$ || hide_independent || $classify$
                        independent := CASE WHEN NEW *= OLD THEN 'only' WHEN NEW *<> written THEN 'also' END;
                    END;
                ELSIF operation = 'DELETE' THEN
                    independent := 'also';
                END IF;$classify$;
    body text := format($body$
        DECLARE
            operation text := TG_OP;
            independent text;
            old_resource text;
            new_resource text;
            ignored boolean;
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    IF current_setting('ringfence.checks_positions', true) IS DISTINCT FROM 'on' THEN
                        RETURN NULL;
                    END IF;
                    operation := 'UNCHANGED';
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
            EXCEPTION WHEN OTHERS THEN
                operation := 'ALTERED';
            END;
            IF old_resource = new_resource AND coalesce(current_setting('ringfence.depth', true), '') = '' THEN
                %6$s
                ignored := ringfence.append_change(new_resource%7$s) IS NULL;
            ELSIF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSE
                %8$s
                ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent) IS NULL;
            END IF;
            RETURN NULL;
        END $body$, table_number, family, old_name, new_name, hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END, classify);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

DROP FUNCTION ringfence.installed_recorders;
CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (number integer, relation regclass, owner oid, family text, columns text[], ignore text[], independent text[])
LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(prosrc FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ARRAY(SELECT DISTINCT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, ' = OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name)
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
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

    FOR recorder IN SELECT * FROM ringfence.installed_recorders() ORDER BY number LOOP
        SELECT * INTO protected FROM ringfence.protected_tables WHERE number = recorder.number;
        BEGIN
            IF protected.table_name <> recorder.relation::text OR ringfence.layout_of(recorder.relation) IS NULL THEN
                PERFORM ringfence.reject_altered(protected.table_name);
            END IF;
            PERFORM ringfence.check_protectable(recorder.relation, protected.template, '{}');

            IF pg_has_role(recorder.owner, 'USAGE') THEN
                key := ringfence.key_of(recorder.relation, recorder.family, recorder.columns);
                UPDATE ringfence.protected_tables SET pattern = key.pattern WHERE number = recorder.number;
                PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, key.old_name, key.new_name,
                    recorder.ignore, recorder.independent);
                EXECUTE format('DROP FUNCTION ringfence.find_%s', recorder.number);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.independent) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.epoch() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    started_unix_ms bigint := 1000 * date_part('epoch', pg_postmaster_start_time());
    restored_unix_ms bigint := (SELECT history.restored_unix_ms FROM ringfence.history WHERE is_only_row);
    database text := concat_ws(' ', started_unix_ms, restored_unix_ms, 'ringfence.changes'::regclass::oid,
        (SELECT oid FROM pg_database WHERE datname = current_database()));
    begun_unix_ms bigint := greatest(started_unix_ms, restored_unix_ms);
    rest bigint := ('x' || encode(sha256(database::bytea), 'hex'))::bit(36)::bigint;
BEGIN
    BEGIN
        rest := rest + coalesce(pg_last_wal_replay_lsn() - '0/0', 0);
        begun_unix_ms := greatest(begun_unix_ms, 1000 * date_part('epoch', pg_last_xact_replay_timestamp()));
    EXCEPTION WHEN feature_not_supported OR object_not_in_prerequisite_state OR insufficient_privilege THEN
        NULL;
    END;
    RETURN lpad(to_hex(begun_unix_ms + (rest >> 36)), 11, '0') || lpad(to_hex(rest & x'fffffffff'::bigint), 9, '0');
END $$;

CREATE FUNCTION ringfence.read_position() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    snapshot txid_snapshot := txid_current_snapshot();
    first_unseen bigint := txid_snapshot_xmax(snapshot);
    running bigint[] := ARRAY(
        SELECT id FROM (SELECT txid_snapshot_xip(snapshot) UNION SELECT txid_current_if_assigned()) AS listed (id)
        WHERE id < first_unseen ORDER BY id LIMIT 9);
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'a standby has no read positions; send the reads of agents to the primary' USING ERRCODE = 'RF500';
    END IF;

    first_unseen := coalesce(running[9], first_unseen);
    running := running[:8];
    RETURN concat(ringfence.epoch(), '.', lpad(to_hex(first_unseen - cardinality(running)), 13, '0'),
        (SELECT string_agg('-' || to_hex(first_unseen - id), '' ORDER BY id) FROM unnest(running) AS id));
END $$;

CREATE FUNCTION ringfence.snapshot_of(read_position text, epoch text) RETURNS txid_snapshot LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    numbers bigint[] := ARRAY(SELECT ('x' || lpad(digits, 16, '0'))::bit(64)::bigint
        FROM unnest(string_to_array(split_part(read_position, '.', 2), '-')) AS digits);
    first_unseen bigint := numbers[1] + cardinality(numbers) - 1;
    running bigint[] := ARRAY(SELECT first_unseen - age FROM unnest(numbers[2:]) AS age ORDER BY 1);
    first_running bigint := coalesce(running[1], first_unseen);
BEGIN
    IF NOT starts_with(read_position, epoch) OR first_unseen > txid_snapshot_xmax(txid_current_snapshot())
        OR first_running < 1 OR 0 = ANY (numbers)
    THEN
        RETURN NULL;
    END IF;
    RETURN format('%s:%s:%s', first_running, first_unseen, array_to_string(running, ','));
END $$;

CREATE FUNCTION ringfence.position_items(header text) RETURNS TABLE (kind text, resource text, value text, ordinal bigint)
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
            WHEN item ~ '^writer=[0-9a-f]{32}$' THEN 'writer'
            WHEN item !~ '^([A-Za-z0-9._:@+~/-]+=)?[0-9a-f]{20}[.][0-9a-f]{13}(-[0-9a-f]{1,8}){0,8}$' THEN NULL
            WHEN strpos(item, '=') > 0 THEN 'direct'
            ELSE 'general' END,
        split_part(item, '=', 1), substr(item, strpos(item, '=') + 1), ordinal
    FROM unnest(string_to_array(header, ',')) WITH ORDINALITY AS items (padded, ordinal), btrim(padded COLLATE "C", E' \t') AS item
    WHERE item <> ''
$$;

CREATE FUNCTION ringfence.parse_positions(header text, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean)
LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    IF octet_length(header) > 8192 THEN
        is_valid := false;
        RETURN;
    END IF;

    WITH items AS (SELECT kind, resource, value COLLATE "C" AS value, ordinal FROM ringfence.position_items(header))
    SELECT
        ARRAY(SELECT min(value) FROM items WHERE kind = (SELECT max(kind) FROM items WHERE kind <> 'writer')
            GROUP BY split_part(value, '.', 1) ORDER BY 1 LIMIT 2),
        (SELECT jsonb_object_agg(resource, value ORDER BY value DESC) FROM items WHERE kind = 'direct'),
        (SELECT value FROM items WHERE kind = 'writer' ORDER BY ordinal LIMIT 1),
        (SELECT count(*) = count(kind) AND count(*) FILTER (WHERE kind = 'direct') <= 64 FROM items)
    INTO general, direct, writer, is_valid;
END $$;

CREATE FUNCTION ringfence.checks_positions(attempt jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->>'check_positions', 'false') <> 'false'
$$;

CREATE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.compare_version(attempt);
    subject text := verdict->>'subject';
    sent record;
    rejection jsonb;
BEGIN
    IF verdict->>'verdict' = 'refused' OR (attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)) THEN
        RETURN verdict;
    END IF;
    sent := ringfence.parse_positions(attempt->>'positions');

    IF ringfence.checks_positions(attempt) THEN
        IF attempt->>'deadline_ms' IS NOT NULL OR attempt->'compare' IS DISTINCT FROM 'true' THEN
            RAISE 'check_positions needs compare, and cannot undo an external effect; use versions on such a route' USING ERRCODE = 'RF500';
        END IF;
        IF NOT sent.is_valid THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                '`Ringfence-Read-Position` is invalid; send the values from the service''s responses, with at most 64 direct reads and 8,192 bytes'));
        END IF;
        IF subject IS NULL AND attempt #>> '{expected_versions,0}' IS NOT NULL THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                format('%s has no version; remove `If-Match`, and send `Ringfence-Read-Position`', attempt->>'resource')));
        END IF;

        IF verdict->>'version' IS NOT NULL AND attempt->>'check_positions' = 'direct' AND sent.direct->>subject IS NULL THEN
            RETURN ringfence.conflict_rejection('precondition_required', ARRAY[subject], 'this route needs a direct read of %s');
        END IF;
        IF verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' THEN
            rejection := ringfence.lack_of_read(attempt, (
                SELECT array_agg((subject, family, false, false)::ringfence.written_resource)
                FROM jsonb_array_elements_text(verdict->'families') AS family));
        END IF;
    END IF;

    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
END $$;

CREATE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    inserted jsonb := coalesce(state->'inserted', '{}');
    written ringfence.written_resource[];
BEGIN
    written := ARRAY(
        SELECT (resource, family, CASE
                WHEN inserted ? resource THEN true
                WHEN bool_or(operation = 'INSERT')
                    THEN ringfence.is_new_resource(resource, array_agg(table_number), array_agg(added_rows), array_agg(removes_old_row))
                ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL GROUP BY resource, family);
    PERFORM set_config('ringfence.write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text, true)
    FROM unnest(written) WHERE is_new HAVING count(*) > 0;

    PERFORM ringfence.lock_resources(ARRAY(SELECT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource));
    IF (SELECT bool_or((ringfence.tables_of(example)).has_new_layout)
        FROM (SELECT min(resource) AS example FROM unnest(written) GROUP BY family) AS families)
    THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    IF state #> '{attempt,disregards_independent}' = 'true' THEN
        RETURN ringfence.check_independent(state, written);
    END IF;
    RETURN ringfence.lack_of_read(state->'attempt', written);
END $$;

CREATE FUNCTION ringfence.lock_resources(resources text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF cardinality(resources) > 64 THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subjects', 0));
    ELSIF cardinality(resources) > 0 THEN
        PERFORM pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0));
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) FROM unnest(resources) AS resource;
    END IF;
END $$;

CREATE FUNCTION ringfence.check_independent(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    changed text := (SELECT min(resource) FROM unnest(written) WHERE sets_independent AND NOT is_new);
BEGIN
    IF changed IS NULL THEN
        RETURN ringfence.lack_of_read(state->'attempt', written);
    END IF;

    IF ringfence.has_unseen_change(changed, (state #>> '{verdict,snapshot}')::txid_snapshot, NULL, false) THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', changed,
            'detail', format('%s changed during the request; retry with the same key', changed)));
    END IF;

    RETURN coalesce(ringfence.lack_of_read(state->'attempt', written), ringfence.refusal('action_not_permitted', jsonb_build_object(
        'resource', changed, 'detail', format('the write changes an independent column of %s, but its route declares that this command '
            'does not; change that column in another write, or ask the service''s owner to correct the route', changed))));
END $$;

CREATE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean := coalesce(attempt->'disregards_independent' = 'true', false);
    result record := ringfence.find_conflicts(attempt->>'positions', written, disregards);
BEGIN
    IF result.resources <> '{}' AND NOT result.has_position THEN
        RETURN ringfence.conflict_rejection('precondition_required', result.resources,
            'the write changes %s, but has no `Ringfence-Read-Position` from a read');
    ELSIF result.resources <> '{}' THEN
        RETURN ringfence.conflict_rejection('stale_version', result.resources, '%s changed after the read on which this write is based');
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN NULL;
    END IF;

    result := ringfence.find_conflicts(attempt #>> '{approval,read_positions}', written, disregards);
    IF result.resources = '{}' THEN
        RETURN NULL;
    ELSIF result.has_position THEN
        RETURN ringfence.conflict_rejection('stale_version', result.resources,
            '%s changed after the read on which the approval is based, so the write needs a new approval');
    END IF;
    RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the version', 'detail',
        'the approval has no read positions; request a new one with the write''s `Ringfence-Read-Position` in `read_positions`'));
END $$;

CREATE FUNCTION ringfence.find_conflicts(
    header text, written ringfence.written_resource[], disregards_independent boolean, OUT resources text[], OUT has_position boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
    general txid_snapshot := CASE WHEN cardinality(sent.general) = 1 THEN ringfence.snapshot_of(sent.general[1], epoch) END;
    snapshot txid_snapshot;
    item ringfence.written_resource;
    conflicts boolean;
BEGIN
    resources := '{}';
    has_position := coalesce(sent.general <> '{}', false);
    FOR item IN SELECT DISTINCT * FROM unnest(written) ORDER BY resource LOOP
        snapshot := CASE WHEN sent.direct ? item.resource THEN ringfence.snapshot_of(sent.direct->>item.resource, epoch) ELSE general END;

        IF NOT has_position THEN
            conflicts := NOT item.is_new;
        ELSIF snapshot IS NULL THEN
            conflicts := ringfence.has_existed(item);
        ELSE
            conflicts := ringfence.has_unseen_change(item.resource, snapshot, sent.writer::uuid, disregards_independent AND NOT item.sets_independent)
                OR (ringfence.has_unseen_change(item.family, snapshot, NULL, false) AND ringfence.has_existed(item));
        END IF;

        IF conflicts AND item.resource <> ALL (resources) THEN
            resources := resources || item.resource;
            EXIT WHEN cardinality(resources) > 64;
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.has_existed(item ringfence.written_resource) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN NOT item.is_new OR EXISTS (
        SELECT FROM ringfence.changes WHERE resource = item.resource AND transaction_id IS DISTINCT FROM txid_current_if_assigned());
END $$;

CREATE FUNCTION ringfence.has_unseen_change(of_resource text, snapshot txid_snapshot, of_writer uuid, disregards_independent boolean)
RETURNS boolean LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(snapshot);
    present txid_snapshot := txid_current_snapshot();
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id >= first_running AND CASE
        WHEN txid_visible_in_snapshot(transaction_id, snapshot) OR newest_merged_id < first_running THEN false
        WHEN writer = of_writer OR (is_independent AND disregards_independent) THEN false
        WHEN transaction_id = own_id THEN newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0
        ELSE txid_visible_in_snapshot(transaction_id, present) END);
END $$;

CREATE FUNCTION ringfence.conflict_rejection(error text, resources text[], problem text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(error, jsonb_build_object('resource', resources[1], 'resources', resources[:64], 'detail', CASE
        WHEN cardinality(resources) > 64 THEN format(problem, 'more than 64 resources')
            || '; split the write into parts of at most 64, and read the resources of each part'
        ELSE format(problem, array_to_string(resources, ', '))
            || '; read each resource at its own URL, without a query, and check whether your change is still needed' END))
$$;

-- `protect` or migration 17 has already warned of each table's gaps, and a table that has lost a key column rejects agents by itself.
DO $$
DECLARE
    own_level text := current_setting('client_min_messages');
    outdated regclass;
BEGIN
    SET LOCAL client_min_messages = error;
    PERFORM ringfence.refresh_protections();
    PERFORM set_config('client_min_messages', own_level, true);

    FOR outdated IN SELECT relation FROM ringfence.installed_recorders() JOIN pg_proc ON oid = to_regproc('ringfence.record_' || number)
        WHERE strpos(prosrc, 'checks_positions') = 0 AND columns <@ ringfence.columns_of(relation)
    LOOP
        RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', outdated;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 20 $$;
INSERT INTO ringfence.migrations VALUES (20);
