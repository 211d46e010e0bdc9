-- Rejects the compensations of sagas instead of checking them, and notices restores and altered tables without being asked.
-- `../schema/` explains the tables and functions.

-- `layout_of` gets another form, so the changes that its old form shows must be recorded first.
DO $$ BEGIN PERFORM ringfence.notice_layouts(); END $$;
-- Versions move with each later start of the server, and stay as they are now.
ALTER TABLE ringfence.history
    ADD first_start_unix_ms bigint NOT NULL DEFAULT 1000 * date_part('epoch', pg_postmaster_start_time()),
    ADD last_start_unix_ms bigint NOT NULL DEFAULT 1000 * date_part('epoch', pg_postmaster_start_time()),
    ALTER timeline SET DEFAULT ringfence.timeline();
UPDATE ringfence.history SET first_start_unix_ms = noticed_unix_ms, last_start_unix_ms = noticed_unix_ms
FROM ringfence.notice_recovery() AS noticed_unix_ms WHERE noticed_unix_ms > first_start_unix_ms;

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

DROP FUNCTION ringfence.lack_of_step;
DROP FUNCTION ringfence.watch_timeline;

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
        ELSIF (verdict->>'needs_approval')::boolean THEN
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

        IF past.has_protected_tables THEN
            protection := CASE WHEN has_summary AND attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)
                THEN ringfence.compare_reads(attempt || '{"positions": ""}') - 'position' ELSE ringfence.compare_reads(attempt) END;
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
            IF has_summary THEN
                PERFORM ringfence.begin_summary(verdict->'needs_approval' = 'true');
            END IF;
            RETURN verdict;
        END IF;
    END LOOP;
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

CREATE OR REPLACE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN concat(ringfence.server_timeline(), '/', 'ringfence.history'::regclass::oid) END;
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
        has_new_layout := has_new_layout OR ringfence.is_new_layout(protected.layout, layout);
    END LOOP;
    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
END $$;

CREATE OR REPLACE FUNCTION ringfence.layout_of(relation regclass) RETURNS text
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    members oid[] := ARRAY[relation];
    member oid;
    own record;
    file oid;
    triggers text := '';
    files text := '';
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

    RETURN concat_ws(' ', hashtextextended(triggers, 0), hashtextextended(files, 0),
        (SELECT sum(hashtext(xmin::text || attname)) FROM pg_attribute WHERE attrelid = relation AND attnum > 0));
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

CREATE OR REPLACE FUNCTION ringfence.protect(
    relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}', show text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent, show);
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
    PERFORM ringfence.create_recorder(relation, table_number, of_family, columns, ignore, independent, show);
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
    PERFORM ringfence.ensure_seal_key();
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected
    WHERE number = table_number AND current_setting('ringfence.defers_warnings', true) IS DISTINCT FROM 'on';
END $$;

CREATE FUNCTION ringfence.recorder_source(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[], show text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(ignore) COLLATE "C") AS listed (name));
    hide_independent text := (SELECT string_agg(format('BEGIN NEW.%1$I = OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(independent) COLLATE "C") AS listed (name));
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
            ignored boolean;
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    IF concat(current_setting('ringfence.checks_positions', true), current_setting('ringfence.summary', true)) = '' THEN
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
            ELSIF current_setting('ringfence.summary', true) <> '' THEN
                DECLARE
                    new_place tid := NEW.ctid;
                    row_key bytea;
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
        END $body$, table_number, family, key.old_name, key.new_name, hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END, classify,
        ARRAY(SELECT name FROM unnest(show) WITH ORDINALITY AS listed (name, ordinal) GROUP BY name ORDER BY min(ordinal)), read_row_key,
        ringfence.recording_source(relation, table_number, family, columns));
BEGIN
    RETURN body;
END $$;

CREATE OR REPLACE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.recorder_source(relation, table_number, family, columns, ignore, independent, show);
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
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND ringfence.is_row_trigger(tgname, tgtype));
    IF names IS NOT NULL THEN
        RAISE WARNING 'changes to % cascade to %, where an agent can remove rows that it has not seen; protect those tables too', relation, names;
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

CREATE OR REPLACE FUNCTION ringfence.protect_schema(
    prefix text, parts text[] DEFAULT '{}', exclude text[] DEFAULT '{}', ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', schema text DEFAULT current_schema()
) RETURNS TABLE (table_name text, template text, is_changed boolean) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[];
    changed text[] := '{}';
    scripts text[];
    wanted record;
BEGIN
    IF num_nulls(prefix, parts, exclude, ignore, independent, show, schema) > 0 OR prefix !~ '^[^{}]+$' THEN
        RAISE 'cannot protect the schema %: an argument is null, or the prefix is invalid; use a prefix such as shop', schema USING ERRCODE = 'RF400';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    tables := ringfence.tables_in(schema, exclude);
    PERFORM ringfence.check_columns(tables, parts || ignore || independent || show), ringfence.check_own_keys(tables, parts);

    scripts := ARRAY(SELECT format('SELECT ringfence.unprotect(%L)', known.table_name)
        FROM ringfence.protected_tables AS known LEFT JOIN ringfence.installed_recorders() AS recorder USING (number)
        WHERE CASE WHEN (parse_ident(known.table_name))[1] <> schema THEN false
            WHEN relation IS NULL THEN to_regclass(known.table_name) IS NULL
            ELSE relation <> to_regclass(known.table_name) AND to_regclass(known.table_name) = ANY (tables) END);

    FOR wanted IN
        SELECT relation::regclass, ringfence.template_of(relation, prefix, parts, tables) AS template, ringfence.listed_columns(relation, ignore) AS ignore,
            ringfence.listed_columns(relation, independent) AS independent, ringfence.listed_columns(relation, show) AS show
        FROM unnest(tables) AS relation
    LOOP
        PERFORM ringfence.reject_table_of_secrets(wanted.relation, ringfence.template_columns(wanted.template));
        BEGIN
            CONTINUE WHEN ringfence.is_protected_as(wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show);
            PERFORM ringfence.check_protectable(wanted.relation, wanted.template, '{}');
            PERFORM ringfence.key_of(wanted.relation, '{}', ARRAY[name]) FROM unnest(ringfence.template_columns(wanted.template)) AS name;
        EXCEPTION WHEN SQLSTATE 'RF400' THEN
            RAISE '%, or list the table in exclude', SQLERRM USING ERRCODE = 'RF400';
        END;
        changed := changed || wanted.relation::text;
        scripts := scripts || format('SELECT ringfence.protect(%L, %L, %L, %L, %L)',
            wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show);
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
        WHERE conrelid = relation AND contype = 'p' ORDER BY array_position(conkey, attnum));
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

CREATE OR REPLACE FUNCTION ringfence.is_protected_as(of_relation regclass, of_template text, of_ignore text[], of_independent text[], of_show text[])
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
            AND prosrc = ringfence.recorder_source(of_relation, known.number, known.family, columns, of_ignore, of_independent, of_show))
        AND EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.find_' || known.number)
            AND prosrc = ringfence.finder_source(of_relation, known.family, columns) AND has_table_privilege(proowner, of_relation, 'SELECT'));
END $$;

CREATE FUNCTION ringfence.is_credential_name(of_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT lower(regexp_replace(of_name COLLATE "C", '[^A-Za-z0-9]', '', 'g'))
        ~ '^token$|(password|passwd|passphrase|secret|(api|private|secret|secretaccess|session)key|(access|api|auth|bearer|refresh|session)token)$'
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

CREATE OR REPLACE FUNCTION ringfence.unprotected_tables() RETURNS oid[] LANGUAGE sql SET enable_seqscan = on SET jit = off AS $$
    SELECT ARRAY(SELECT DISTINCT coalesce(pg_partition_root(written.oid)::oid, written.oid) FROM ringfence.written_tables() AS written
        WHERE relpersistence <> 't' AND NOT EXISTS (SELECT FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
            WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype) AND strpos(prosrc, 'ringfence.note_row') > 0
                AND (tgenabled = 'A' OR (tgenabled = 'O' AND current_setting('session_replication_role') <> 'replica')))
        ORDER BY 1)
$$;

-- END GENERATED

UPDATE ringfence.history SET timeline = DEFAULT WHERE timeline IS NULL;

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
