-- Adds the checks of a guarded write to protected tables. `../schema.sql` explains the table and functions.

CREATE UNLOGGED TABLE ringfence.unchecked_changes (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    table_number integer NOT NULL,
    resource text COLLATE "C",
    operation text NOT NULL,
    added_rows integer NOT NULL,
    is_first boolean NOT NULL
);
CREATE INDEX unchecked_changes_transaction ON ringfence.unchecked_changes (transaction_id, depth);

CREATE FUNCTION ringfence.compare_version(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    resource text := attempt->>'resource';
    expected jsonb := nullif(attempt->'expected_versions', 'null');
    tables record := ringfence.tables_of(resource);
    subject text := resource;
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
        subject := (ringfence.find_rows(resource)).stored_name;
    END IF;
    IF subject IS NULL AND total.records = 0 AND NOT tables.is_exact THEN
        RETURN '{"tracked": true}';
    END IF;

    IF subject <> resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0)) IS NULL;
        rejection := ringfence.lack_of_cover(attempt, subject);
        IF rejection IS NOT NULL THEN
            RETURN rejection;
        END IF;
        total := ringfence.sum_changes(subject, tables.families);
    END IF;

    version := CASE WHEN subject IS NOT NULL THEN total.version END;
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

CREATE FUNCTION ringfence.stale_version(resource text, version bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('stale_version', jsonb_build_object('protected', true, 'resource', resource, 'version', version, 'detail',
        format('%s %s, which the request did not expect; read it again, and check whether your change is still needed',
            resource, coalesce('is at version "' || version || '"', 'does not exist'))))
$$;

CREATE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    lock_timeout_ms text := set_config('ringfence.lock_timeout', ceil(1000 * date_part('epoch',
        least(current_setting('deadlock_timeout')::interval / 10, nullif(current_setting('lock_timeout'), '0')::interval)))::text, true);
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) NOT IN ('', attempt->>'key') THEN
        depth := current_setting('ringfence.depth')::integer + 1;
        state := state || jsonb_build_object('outer', (SELECT jsonb_object_agg(name, current_setting('ringfence.' || name))
            FROM unnest('{write, depth, subject, subject_state, open_key}'::text[]) AS name));
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.open_key', attempt->>'key', true)) IS NULL;

    IF verdict->'protected' = 'true' THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RETURN NULL;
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

CREATE FUNCTION ringfence.record_row(table_number integer, operation text, old_resource text, new_resource text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF old_resource IS NOT DISTINCT FROM new_resource THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 0) IS NULL;
        RETURN;
    END IF;
    IF old_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, old_resource, -1) IS NULL;
    END IF;
    IF new_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 1) IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.record_change(table_number integer, operation text, resource text, added_rows integer) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    is_first boolean;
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
        RETURN;
    END IF;

    IF resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource) IS NULL;
    END IF;
    IF coalesce(current_setting('ringfence.depth', true), '') = '' OR (resource IS NULL AND operation = 'INSERT') THEN
        RETURN;
    END IF;

    is_first := current_setting('ringfence.has_unchecked', true) IS DISTINCT FROM 'on';
    IF is_first THEN
        SET CONSTRAINTS ringfence.covered DEFERRED;
        ignored := set_config('ringfence.has_unchecked', 'on', true) IS NULL;
    END IF;
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), current_setting('ringfence.depth')::integer, table_number, resource, operation, added_rows, is_first);
END $$;

CREATE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text) RETURNS jsonb LANGUAGE plpgsql AS $$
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
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown');
        verdict := ringfence.unresolved(blocker, ringfence.now_of('{}'));
        problem := 'on which another operation has no outcome yet; wait for it or resolve it';
    ELSE
        RETURN NULL;
    END IF;
    RETURN verdict || jsonb_build_object('resource', of_resource, 'detail', format('the write changes %s, %s', of_resource, problem));
END $$;

CREATE FUNCTION ringfence.is_new_resource(resource text, table_numbers integer[], added_rows integer[]) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    present record := ringfence.find_rows(resource);
BEGIN
    RETURN coalesce(present.row_count = (
        SELECT sum(added) FROM unnest(table_numbers, added_rows) AS change (number, added) WHERE number = ANY (present.numbers)), false);
END $$;

CREATE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := current_setting('ringfence.depth');
    own_id bigint := txid_current();
    is_create_route boolean := attempt->>'action' = 'create'
        OR (attempt #>> '{expected_versions,0}' IS NULL AND state #>> '{verdict,version}' IS NULL);
    created_earlier jsonb := coalesce(state->'created', '{}');
    created text[] := '{}';
    uses_grant boolean := false;
    change record;
    superseded_by jsonb;
BEGIN
    FOR change IN
        WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *)
        SELECT resource, array_agg(table_number) AS table_numbers, array_agg(added_rows) AS added_rows, array_agg(operation) AS operations
        FROM taken GROUP BY resource ORDER BY resource NULLS FIRST
    LOOP
        CONTINUE WHEN created_earlier ? change.resource;
        IF change.resource IS NULL THEN
            PERFORM ringfence.reject_unnamed(change.table_numbers[1], change.operations[1]);
        ELSIF is_create_route AND 'INSERT' = ANY (change.operations)
            AND ringfence.is_new_resource(change.resource, change.table_numbers, change.added_rows)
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

CREATE FUNCTION ringfence.reject_unnamed(table_number integer, operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text := (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number);
BEGIN
    IF operation = 'ALTERED' THEN
        PERFORM ringfence.reject_altered(name);
    END IF;
    PERFORM ringfence.reject(ringfence.refusal('out_of_scope', jsonb_build_object('detail',
        format('the write %s %s, which no grant covers; do that outside a guarded route',
            CASE operation WHEN 'TRUNCATE' THEN 'truncates' ELSE 'changes a row with a null key in' END, name))));
END $$;

CREATE FUNCTION ringfence.check_at_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = NEW.transaction_id) THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF current_setting('ringfence.depth', true) = '0' THEN
        PERFORM set_config('ringfence.has_unchecked', '', true);
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.check_at_commit() FROM PUBLIC;

CREATE CONSTRAINT TRIGGER covered AFTER INSERT ON ringfence.unchecked_changes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.is_first) EXECUTE FUNCTION ringfence.check_at_commit();
ALTER TABLE ringfence.unchecked_changes ENABLE ALWAYS TRIGGER covered;

CREATE FUNCTION ringfence.current_write() RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RAISE 'this transaction has no admitted write; a handler must not end its transaction or run RESET ALL' USING ERRCODE = 'RF500';
    END IF;
    RETURN current_setting('ringfence.write');
END $$;

CREATE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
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

CREATE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    own_weight integer := (current_setting('ringfence.subject_state') <> '')::integer;
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
BEGIN
    IF committed <> admitted AND (own_weight = 1 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject(ringfence.stale_version(subject,
            CASE WHEN own_weight = 1 OR (ringfence.find_rows(subject)).row_count > 0 THEN committed END));
    END IF;

    IF current_setting('ringfence.subject_state') = 'resized' THEN
        is_present := (ringfence.find_rows(subject)).row_count > 0;
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

CREATE FUNCTION ringfence.end_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    ignored := set_config('ringfence.open_key', '', true) IS NULL;
    IF current_setting('ringfence.depth') <> '0' THEN
        PERFORM set_config('ringfence.' || key, value, true) FROM jsonb_each_text(ringfence.current_write()->'outer');
    END IF;
END $$;

CREATE FUNCTION ringfence.conclude(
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

CREATE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM set_config('ringfence.' || name, '', true) FROM unnest('{write, depth, subject, subject_state, open_key}'::text[]) AS name;
END $$;

DO $$ BEGIN PERFORM ringfence.copy_privileges('ringfence.operations', 'ringfence.unchecked_changes'); END $$;

INSERT INTO ringfence.migrations VALUES (13);
