-- Holds an approved write to the rows and values of its summary, applies the rules on deletions, checks rows without a parent, and adds
-- `protect_schema`. It rewrites no table, and keeps all versions.
-- `../schema/` explains the tables and functions.

-- The new checks rely on a setting that the triggers of a write in progress have not made, so this waits for such writes.
DO $$ BEGIN LOCK TABLE ringfence.unchecked_changes IN SHARE MODE; END $$;

ALTER TABLE ringfence.row_notes ADD row_key bytea;
ALTER TABLE ringfence.postponed_checks DROP resource, ADD resources text[] COLLATE "C" NOT NULL;
ALTER TYPE ringfence.row_change ADD ATTRIBUTE row_key bytea, ADD ATTRIBUTE new_place text COLLATE "C", ADD ATTRIBUTE unbound text[];

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

DROP FUNCTION ringfence.lack_of_cover;
DROP FUNCTION ringfence.record_change;
DROP FUNCTION ringfence.lock_resources;
DROP FUNCTION ringfence.note_row;
DROP FUNCTION ringfence.postpone;
DROP FUNCTION ringfence.postponed;
DROP FUNCTION ringfence.request_approval;
DROP FUNCTION ringfence.exceeds_approval;
DROP FUNCTION ringfence.summarize;
DROP FUNCTION ringfence.title_of;
DROP FUNCTION ringfence.create_recorder;

CREATE FUNCTION ringfence.record_change(
    table_number integer, operation text, resource text, added_rows integer, independent text DEFAULT NULL, is_only_noted boolean DEFAULT false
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
            ignored := ringfence.append_change(resource) IS NULL;
        END IF;
        RETURN;
    END IF;

    writer := nullif(current_setting('ringfence.writer', true), '');
    needs_grant := operation <> 'UNCHANGED' AND NOT is_only_noted;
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

CREATE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text, alike text[] DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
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
        ELSE (starts_with(of_resource, (attempt->>'resource') || '/') OR (claims @> '{"denials": true}' AND ringfence.is_covered(attempt, of_resource)))
            AND ringfence.cover(jsonb_set(attempt, '{grant}', claims)) @> '{"needs_approval": true}' END)
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write, or ' || CASE WHEN ringfence.is_covered(attempt, of_resource)
            THEN 'upgrade the cluster and renew the lease, because `covers` needs a grant that marks denials'
            ELSE 'ask the service''s owner to add it to the route''s `covers`' END;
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

CREATE FUNCTION ringfence.group_alike(patterns text, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
DECLARE
    named jsonb;
BEGIN
    IF cardinality(resources) <= 1 THEN
        RETURN QUERY SELECT resources WHERE resources <> '{}';
        RETURN;
    END IF;

    named := (SELECT jsonb_object_agg(segment, true) FROM unnest(string_to_array(translate(patterns, '"', '/'), '/')) AS segment);
    RETURN QUERY SELECT array_agg(resource ORDER BY resource COLLATE "C") FROM unnest(resources) AS resource
    GROUP BY ARRAY(SELECT CASE WHEN named ? segment THEN segment END FROM (SELECT unnest(string_to_array(resource, '/'))) AS split (segment))::text COLLATE "C"
    ORDER BY min(resource COLLATE "C");
END $$;

CREATE FUNCTION ringfence.alike_for(attempt jsonb, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    blocked text[];
BEGIN
    IF cardinality(resources) > 1 THEN
        blocked := ARRAY(SELECT resource FROM ringfence.operations WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}'
            AND resource = ANY (resources) AND state IN ('running', 'unknown'));
    END IF;
    RETURN QUERY SELECT ringfence.group_alike(jsonb_build_array(attempt #> '{grant,scopes}', attempt #> '{grant,rules}', attempt->'resource',
        attempt->'covers', attempt #> '{approval,resource}', attempt #> '{approval,covers}', blocked)::text, resources);
END $$;

CREATE FUNCTION ringfence.check_cover(attempt jsonb, existing text[], created text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    item record;
BEGIN
    FOR item IN
        SELECT alike, is_new FROM (VALUES (existing, false), (created, true)) AS kinds (resources, is_new), ringfence.alike_for(attempt, resources) AS alike
        WHERE resources <> '{}' ORDER BY alike[1] COLLATE "C"
    LOOP
        PERFORM ringfence.reject(CASE WHEN item.is_new THEN ringfence.denial(attempt, item.alike[1])
            ELSE ringfence.lack_of_cover(attempt, item.alike[1], item.alike) END);
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.is_new_resource(resource text, table_numbers integer[], added_rows integer[], removes_old_rows boolean[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    present record;
    total record;
BEGIN
    IF ringfence.is_parentless(resource) THEN
        RETURN 1 = ANY (added_rows) AND true <> ALL (removes_old_rows);
    END IF;

    present := ringfence.find_rows(resource);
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
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    conflict jsonb := CASE WHEN current_setting('ringfence.checks_positions', true) = 'on' THEN ringfence.check_positions() END;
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
BEGIN
    WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *),
    changed AS MATERIALIZED (
        SELECT resource, CASE WHEN may_create AND bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource,
                array_agg(table_number) FILTER (WHERE may_create), array_agg(added_rows) FILTER (WHERE may_create),
                array_agg(removes_old_row) FILTER (WHERE may_create)) END AS is_new
        FROM taken WHERE needs_grant AND NOT created_earlier ? resource GROUP BY resource)
    SELECT array_agg(resource) FILTER (WHERE is_new IS NOT TRUE) AS existing, array_agg(resource) FILTER (WHERE is_new) AS created,
        (SELECT ARRAY[table_number::text, operation] FROM taken WHERE needs_grant AND resource IS NULL LIMIT 1) AS unnamed
    INTO existing, created, unnamed FROM changed;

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
    PERFORM ringfence.reject(conflict);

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
        PERFORM set_config('ringfence.has_unchecked', '', true);
    END IF;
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
                'declare the route with `positions`' END, name))));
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

CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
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
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 24 $$;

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
    IF EXISTS (SELECT FROM ringfence.protected_tables) THEN
        PERFORM ringfence.ensure_seal_key();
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
                PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, recorder.columns,
                    recorder.ignore, recorder.independent, recorder.show);
                EXECUTE format('DROP FUNCTION ringfence.find_%s', recorder.number);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.independent) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT name FROM unnest(recorder.show) AS name WHERE name = ANY (ringfence.columns_of(recorder.relation))));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.parse_positions(header text, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean)
LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    IF octet_length(header) > 8192 THEN
        is_valid := false;
        RETURN;
    END IF;

    WITH items AS (SELECT kind, resource, value COLLATE "C" AS value, ordinal FROM ringfence.position_items(header))
    SELECT
        ARRAY(SELECT min(value) FROM items
            WHERE kind = 'general' OR (kind = 'direct' AND (
                SELECT min(ordinal) FILTER (WHERE kind = 'general') = min(ordinal)
                    AND max(ordinal) FILTER (WHERE kind = 'writer') = max(ordinal) FROM items) IS NOT TRUE)
            GROUP BY split_part(value, '.', 1) ORDER BY 1 LIMIT 2),
        (SELECT jsonb_object_agg(resource, value ORDER BY value DESC) FROM items WHERE kind = 'direct'),
        (SELECT value FROM items WHERE kind = 'writer' ORDER BY ordinal LIMIT 1),
        (SELECT count(*) = count(kind) AND count(*) FILTER (WHERE kind = 'direct') <= 64 FROM items)
    INTO general, direct, writer, is_valid;
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    inserted jsonb := coalesce(state->'inserted', '{}');
    has_added boolean := current_setting('ringfence.has_added', true) = 'on';
    written ringfence.written_resource[];
BEGIN
    written := ARRAY(
        SELECT (resource, family, CASE
                WHEN inserted ? resource THEN true
                WHEN bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource, array_agg(table_number) FILTER (WHERE has_added),
                    array_agg(added_rows) FILTER (WHERE has_added), array_agg(removes_old_row) FILTER (WHERE has_added))
                ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL GROUP BY resource, family);
    PERFORM set_config('ringfence.write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text, true)
    FROM unnest(written) WHERE is_new HAVING count(*) > 0;

    PERFORM ringfence.lock_resources(written);
    RETURN ringfence.check_written(state, written);
END $$;

CREATE FUNCTION ringfence.lock_resources(written ringfence.written_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    single_rows text[] := '{}';
    resources text[];
BEGIN
    IF cardinality(written) > 64 THEN
        single_rows := ARRAY(SELECT family FROM ringfence.protected_tables WHERE number > 0 GROUP BY family HAVING count(*) = 1 AND bool_and(is_parent));
    END IF;
    resources := ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new AND family <> ALL (single_rows) ORDER BY resource);

    IF cardinality(resources) > 64 THEN
        PERFORM ringfence.lock_all_resources();
    ELSIF cardinality(resources) > 0 THEN
        PERFORM pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0));
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) FROM unnest(resources) AS resource;
    END IF;
END $$;

CREATE FUNCTION ringfence.lock_all_resources() RETURNS void LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subjects', 0));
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
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources <> '{}' AND NOT result.has_position THEN
        RETURN ringfence.conflict_rejection('precondition_required', result.resources,
            'the write changes %s, but has no `Ringfence-Read-Position` from a read');
    ELSIF result.resources <> '{}' THEN
        RETURN ringfence.conflict_rejection('stale_version', result.resources,
            ringfence.describe_change(attempt->>'positions', result.resources) || ' after the read on which this write is based');
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN NULL;
    END IF;

    result := ringfence.find_conflicts(ringfence.approved_positions(attempt), written, disregards);
    IF NOT result.has_position AND matched = ANY (result.resources)
        AND trim('"' FROM attempt #>> '{approval,expected_version}') = attempt #>> '{matched,version}'
    THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources = '{}' THEN
        RETURN NULL;
    ELSIF result.has_position THEN
        RETURN ringfence.conflict_rejection('stale_version', result.resources,
            ringfence.describe_change(ringfence.approved_positions(attempt), result.resources)
                || ' after the read on which the approval is based, so the write needs a new approval');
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

    FOR item IN SELECT DISTINCT * FROM unnest(written) ORDER BY resource LOOP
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

CREATE FUNCTION ringfence.may_conflict(written ringfence.written_resource[], general txid_snapshot, direct jsonb) RETURNS ringfence.written_resource[]
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(general);
    names text[] := ARRAY(SELECT resource FROM unnest(written) UNION ALL SELECT DISTINCT family FROM unnest(written));
    suspects jsonb;
BEGIN
    SELECT coalesce(jsonb_object_agg(resource, true), '{}') || coalesce(direct, '{}') INTO suspects FROM ringfence.changes
    WHERE resource = ANY (names) AND transaction_id >= first_running
        AND (transaction_id IS DISTINCT FROM own_id OR newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0);
    RETURN ARRAY(SELECT item FROM unnest(written) AS item WHERE suspects <> '{}' AND suspects ?| ARRAY[resource, family]);
END $$;

CREATE FUNCTION ringfence.is_parentless(resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT strpos(resource, '~null.') > 0
$$;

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
        WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
        GROUP BY resource, family ORDER BY resource);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_grant_so_far(state jsonb, noted ringfence.noted_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    is_create_route boolean := ringfence.is_create_route(state);
    created_earlier jsonb := coalesce(state->'created', '{}');
BEGIN
    PERFORM ringfence.check_cover(attempt, array_agg(resource) FILTER (WHERE (is_new AND is_create_route) IS NOT TRUE),
        array_agg(resource) FILTER (WHERE is_new AND is_create_route))
    FROM unnest(noted) WHERE needs_grant AND NOT created_earlier ? resource;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_sealed_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    digest text := attempt #>> '{approval,summary,sha256}';
    seal text := attempt #>> '{approval,summary,seal}';
    rejection jsonb;
BEGIN
    IF attempt->>'approval' IS NULL THEN
        RETURN coalesce(ringfence.denial(attempt, attempt->>'resource'), CASE WHEN attempt->>'denied' = attempt->>'fingerprint'
            THEN ringfence.refusal('approval_required', '{"skips_dry_run": true}') END);
    ELSIF attempt #>> '{approval,summary}' IS NULL THEN
        RETURN ringfence.lack_of_approval(attempt, now_unix_ms);
    END IF;

    rejection := ringfence.lack_of_approval(attempt || jsonb_build_object('fingerprint',
        'sha256:' || ringfence.digest_of(concat(attempt->>'fingerprint', ' ', digest))), now_unix_ms);
    IF rejection IS NULL AND (ringfence.digest_of(seal)
        = ringfence.digest_of(ringfence.seal(attempt, digest, regexp_replace(seal, ';[^;]*$', '')))) IS NOT TRUE
    THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the summary', 'detail',
            'this service did not make the approval''s summary for this command; send the write without an approval, and request a new one '
            'with the `summary` of the response'));
    END IF;
    RETURN rejection;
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
        CASE WHEN earlier_rows = 0 THEN set_config('ringfence.lost_rows', '0', true) END;
    PERFORM ringfence.forbid_commit();
END $$;

CREATE FUNCTION ringfence.note_row(
    table_number integer, operation text, relation oid, old_place tid, new_place tid, old_resource text, new_resource text,
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[], row_key bytea DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_changed boolean := operation <> 'UNCHANGED';
    ordinal bigint;
    lost_rows integer;
    place_before text;
    place_after text;
    changed_columns text[];
    old_values jsonb;
    new_values jsonb;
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
        IF ordinal <= 500 AND (operation = 'UPDATE' OR current_setting('ringfence.lost_rows', true)::integer <= 50) THEN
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
        is_changed, sets_independent, shown, changed_columns, old_values, new_values, row_key);
END $$;

CREATE OR REPLACE FUNCTION ringfence.compare_rows(
    operation text, relation oid, old_row anyelement, new_row anyelement, shown text[],
    OUT changed_columns text[], OUT old_values jsonb, OUT new_values jsonb
) LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET extra_float_digits = 3 SET DateStyle = 'ISO' SET TimeZone = 'UTC' AS $$
DECLARE
    names text[] := ARRAY(SELECT attname FROM pg_attribute
        WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND (operation = 'UPDATE' OR attname = ANY (shown)) ORDER BY attnum);
    olds text[];
    news text[];
BEGIN
    IF names <> '{}' THEN
        EXECUTE (SELECT format('SELECT ARRAY[%s], ARRAY[%s]', string_agg(format('($1).%I::text COLLATE "C"', name), ', '),
            string_agg(format('($2).%I::text COLLATE "C"', name), ', ')) FROM unnest(names) AS name)
        INTO olds, news USING old_row, new_row;
    END IF;

    SELECT coalesce(array_agg(name) FILTER (WHERE operation = 'UPDATE' AND old_text IS DISTINCT FROM new_text), '{}'),
        coalesce(jsonb_object_agg(name, ringfence.noted_value(old_text)) FILTER (WHERE name = ANY (shown)), '{}'),
        coalesce(jsonb_object_agg(name, ringfence.noted_value(new_text)) FILTER (WHERE name = ANY (shown)), '{}')
    INTO changed_columns, old_values, new_values FROM unnest(names, olds, news) AS compared (name, old_text, new_text);
END $$;

CREATE FUNCTION ringfence.postpone(attempt jsonb, resources text[], error text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (current_setting('ringfence.summary', true) = 'on' AND current_setting('ringfence.open_key', true) = attempt->>'key'
        AND (error = 'out_of_scope' OR attempt #> '{grant,denials}' = 'true')) IS NOT TRUE
    THEN
        RETURN false;
    END IF;
    INSERT INTO ringfence.postponed_checks VALUES (txid_current(), current_setting('ringfence.depth')::integer, error, resources);
    RETURN true;
END $$;

CREATE FUNCTION ringfence.change_between(old_place text, new_place text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN starts_with(old_place, '+') THEN CASE WHEN new_place IS NOT NULL THEN 'inserted' END
        WHEN new_place IS NULL THEN 'deleted' ELSE 'updated' END
$$;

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
                shown, changed_columns, old_values, new_values, row_key, new_place, NULL)::ringfence.row_change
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
                note.old_values || known.old_values, known.new_values || note.new_values, known.row_key
            FROM followed AS known,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = known.new_place LIMIT 1) AS note)
        SELECT (ordinal, table_number, change, old_resource, CASE WHEN change IS DISTINCT FROM 'deleted' THEN new_resource END,
            sets_independent, shown, changed_columns, old_values, new_values, row_key, new_place, NULL)::ringfence.row_change
        FROM (
            SELECT DISTINCT ON (old_place) *, ringfence.change_between(old_place, new_place) AS change
            FROM followed ORDER BY old_place, step DESC) AS net
        WHERE is_changed);
END $$;

CREATE OR REPLACE FUNCTION ringfence.resources_of(state jsonb, changes ringfence.row_change[]) RETURNS ringfence.written_resource[]
LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    written ringfence.written_resource[];
BEGIN
    IF NOT EXISTS (SELECT FROM unnest(changes) WHERE new_resource IS DISTINCT FROM old_resource AND new_resource IS NOT NULL) THEN
        written := ARRAY(SELECT (old_resource, family, false, bool_or(sets_independent))::ringfence.written_resource
            FROM unnest(changes) JOIN ringfence.protected_tables ON number = table_number WHERE old_resource IS NOT NULL GROUP BY old_resource, family);
    ELSE
        written := ARRAY(
            SELECT (resource, family, CASE WHEN bool_or(added_rows > 0) THEN ringfence.is_new_resource(
                    resource, array_agg(table_number), array_agg(added_rows), array_agg(added_rows < 0 AND change IS NOT NULL)) ELSE false END,
                bool_or(sets_independent))::ringfence.written_resource
            FROM unnest(changes) JOIN ringfence.protected_tables ON number = table_number,
                LATERAL (VALUES (CASE WHEN change IS NULL THEN new_resource ELSE old_resource END, -1), (new_resource, 1)) AS side (resource, sign),
                LATERAL (SELECT CASE WHEN old_resource = new_resource THEN 0 ELSE sign END) AS effect (added_rows)
            WHERE resource IS NOT NULL GROUP BY resource, family);
    END IF;

    RETURN written || ARRAY(
        SELECT (state #>> '{verdict,subject}', family, false, false)::ringfence.written_resource
        FROM jsonb_array_elements_text(state #> '{verdict,families}') AS family
        WHERE state #>> '{verdict,version}' IS NOT NULL AND state #>> '{attempt,action}' <> 'create');
END $$;

CREATE FUNCTION ringfence.postponed(of_error text, covered jsonb DEFAULT '[]') RETURNS text[] LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
BEGIN
    RETURN ARRAY(SELECT DISTINCT unnest(resources) FROM ringfence.postponed_checks
        WHERE transaction_id = own_id AND depth = of_depth AND error = of_error AND NOT covered ?| (ringfence.covering(resources[1]) || resources[1])
        ORDER BY 1);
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
    may_hide_deletion boolean := ringfence.may_hide_deletion(attempt);
    deleted text[] := '{}';
    changes ringfence.row_change[];
    written ringfence.written_resource[];
BEGIN
    IF is_clear AND NOT may_hide_deletion THEN
        RETURN NULL;
    END IF;
    changes := ringfence.row_changes((state #>> '{summary,earlier_rows}')::bigint);
    IF may_hide_deletion THEN
        deleted := ringfence.held_deletions(attempt, changes);
    END IF;
    IF is_clear AND deleted = '{}' THEN
        RETURN NULL;
    END IF;
    written := ringfence.resources_of(state, changes);

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN ringfence.request_approval(state, ringfence.mark_unbound(changes), written, uncovered, deleted);
    END IF;
    RETURN ringfence.exceeds_approval(state, changes, written, uncovered, deleted);
END $$;

CREATE FUNCTION ringfence.request_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[], deleted text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := state->'attempt';
    overtaken text[] := ringfence.changed_after(attempt, state #>> '{summary,position}', written);
    covers text[] := ARRAY(SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')));
    actions text[] := (ringfence.actions_of(attempt))[2:];
    summary jsonb;
BEGIN
    IF overtaken <> '{}' THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', overtaken[1],
            'detail', format('%s changed during the request; retry with the same key', overtaken[1])));
    END IF;

    IF deleted <> '{}' THEN
        actions := actions || 'delete'::text;
        uncovered := ARRAY(SELECT DISTINCT unnest(uncovered || deleted) COLLATE "C");
    END IF;
    covers := ARRAY(SELECT DISTINCT scope COLLATE "C"
        FROM unnest(covers || ringfence.scopes_for(uncovered, written, 64 - cardinality(covers))) AS scope ORDER BY 1);
    summary := ringfence.sealed_summary(state, changes, written, deletes => deleted <> '{}');

    IF cardinality(covers) > 64 OR summary IS NULL THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the write changes too many tables or collections for one approval; split it into smaller writes'));
    END IF;
    RETURN ringfence.refusal('approval_required', jsonb_build_object('summary', summary,
        'detail', 'this write requires an approval; request one with the `summary` and any `covers` and `further_actions` of this response, '
            'and send the statement in `Ringfence-Approval`'))
        || jsonb_strip_nulls(jsonb_build_object('covers', nullif(covers, '{}'), 'further_actions', nullif(actions, '{}')));
END $$;

CREATE FUNCTION ringfence.sealed_summary(state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], deletes boolean)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    unprotected oid[] := ringfence.unprotected_tables();
    limits text := format('%s;%s;%s%s', state #>> '{summary,position}',
        (SELECT string_agg(code || ':' || row_count, ',' ORDER BY code) FROM ringfence.count_changes(changes)), array_to_string(unprotected, ','),
        CASE WHEN deletes THEN ';deletes=1' END);
    lists_rows boolean;
    summary jsonb;
    canonical text;
    seal text;
BEGIN
    FOREACH lists_rows IN ARRAY CASE WHEN ringfence.can_list(changes) THEN ARRAY[true, false] ELSE ARRAY[false] END LOOP
        summary := ringfence.summarize(state, changes, unprotected, lists_rows);
        canonical := ringfence.canonical_json(summary);
        seal := ringfence.seal(state->'attempt', ringfence.digest_of(canonical),
            concat(limits, ';', CASE WHEN lists_rows THEN ringfence.seal_rows(changes, written) ELSE ringfence.seal_tables(changes) END));
        IF length(convert_to(canonical, 'UTF8')) <= 16384 AND length(seal) <= 4096 THEN
            RETURN summary || jsonb_build_object('seal', seal);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.exceeds_approval(
    state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[], deleted text[]
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    limits text[] := string_to_array(state #>> '{attempt,approval,summary,seal}', ';');
    resources text[];
    problem text;
BEGIN
    IF limits IS NOT NULL THEN
        PERFORM ringfence.lock_resources(written);
        resources := ringfence.changed_after(state->'attempt', limits[1], written);
        IF resources <> '{}' THEN
            RETURN ringfence.outdated_approval(resources, format(ringfence.describe_change(limits[1], resources),
                CASE WHEN cardinality(resources) > 64 THEN 'more than 64 resources' ELSE array_to_string(resources, ', ') END)
                || ' after the summary was made');
        END IF;
        problem := ringfence.excess_over(limits, changes);
    END IF;

    problem := coalesce(problem, 'the write changes ' || uncovered[1] || ', which its approval does not cover',
        'the write deletes ' || ringfence.unapproved_deletion(state #> '{attempt,approval}', deleted) || ', which its approval does not cover',
        CASE WHEN limits IS NOT NULL THEN ringfence.difference_from(limits, changes, written) END);
    IF problem IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.outdated_approval(ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource LIMIT 64), problem);
END $$;

CREATE FUNCTION ringfence.summarize(state jsonb, changes ringfence.row_change[], unprotected oid[], lists_rows boolean) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    summary jsonb;
BEGIN
    summary := jsonb_strip_nulls(jsonb_build_object(
        'title', ringfence.title_of(state #>> '{attempt,action}', changes, cardinality(unprotected), names_columns => NOT lists_rows),
        'account', nullif(left(state #>> '{attempt,account}', 256), ''),
        'tables', (SELECT coalesce(jsonb_agg('{"inserted": 0, "updated": 0, "deleted": 0}' || counts || jsonb_build_object('table', table_name)
                ORDER BY table_name COLLATE "C"), '[]')
            FROM (SELECT table_name, jsonb_object_agg(change, row_count) AS counts FROM ringfence.count_changes(changes) GROUP BY 1) AS counted),
        'unprotected_tables', (SELECT jsonb_agg(name ORDER BY name COLLATE "C") FROM unnest(unprotected) AS relation, ringfence.name_of(relation) AS name)));

    IF NOT lists_rows THEN
        RETURN summary;
    END IF;
    RETURN summary || jsonb_build_object('rows', (SELECT coalesce(jsonb_agg(entry ORDER BY place), '[]') FROM ringfence.listed_rows(changes)));
END $$;

CREATE OR REPLACE FUNCTION ringfence.row_name(item ringfence.row_change) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(left(CASE WHEN item.change <> 'inserted' THEN item.old_values WHEN item.shown[1] <> ALL (item.unbound) THEN item.new_values END
        ->> item.shown[1], 256), '')
$$;

CREATE FUNCTION ringfence.title_of(action text, changes ringfence.row_change[], unprotected_tables integer, names_columns boolean) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    caveat text := CASE WHEN unprotected_tables > 0
        THEN ', and possibly rows in ' || ringfence.count_of(unprotected_tables, 'unprotected table') ELSE '' END;
    title text;
BEGIN
    WITH groups AS (
        SELECT change, table_number, count(*) AS row_count, min(ringfence.row_name(item)) AS name, min(old_resource) AS resource,
            min(ringfence.distance_of(item, subject)) AS distance
        FROM unnest(changes) AS item WHERE change IS NOT NULL GROUP BY change, table_number),
    clauses AS (
        SELECT change, min(distance) AS distance, bool_or(distance = 0 AND is_parent) AS has_own_row,
            CASE change WHEN 'inserted' THEN 'create ' WHEN 'updated' THEN 'update ' ELSE 'delete ' END || ringfence.list_of(array_agg(
                concat(ringfence.describe_rows(protected, row_count, name, resource),
                    CASE WHEN names_columns AND change = 'updated' THEN ringfence.describe_columns(changes, table_number) END)
                ORDER BY distance, NOT is_parent, row_count, table_name), ' and ')
            AS clause
        FROM groups JOIN ringfence.protected_tables AS protected ON number = table_number GROUP BY change)
    SELECT ringfence.list_of(array_agg(clause ORDER BY NOT has_own_row, distance, change), ', and ') INTO title FROM clauses;

    IF title IS NULL THEN
        title := 'change no protected row';
        caveat := replace(caveat, ', and', ', but');
    ELSIF length(ringfence.with_action(action, title) || caveat) > 256 THEN
        SELECT format('change %s in %s', ringfence.count_of(count(*), 'row'), ringfence.count_of(count(DISTINCT table_number), 'table'))
        INTO title FROM unnest(changes) WHERE change IS NOT NULL;
    END IF;
    title := regexp_replace(ringfence.with_action(action, title), E'[\\u0001-\\u001f\\u007f-\\u009f\\u2028\\u2029]+', ' ', 'g');
    RETURN upper(left(title, 1) COLLATE "C") || substr(title, 2) || caveat;
END $$;

CREATE FUNCTION ringfence.with_action(action text, title text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN words = '{}' OR split_part(title, ' ', 1) IN ('delete', lower(words[cardinality(words)] COLLATE "C")) THEN title
        ELSE array_to_string(words, ' ') || ': ' || title END
    FROM (SELECT ARRAY(SELECT word FROM regexp_split_to_table(action, '[._-]') AS word
        WHERE lower(word COLLATE "C") NOT IN ('', 'put', 'patch', 'post', 'edit', 'write'))) AS split (words)
$$;

CREATE FUNCTION ringfence.describe_columns(changes ringfence.row_change[], of_table integer) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ' (' || array_to_string(names[:5], ', ') || CASE
        WHEN cardinality(names) > 5 THEN ' and other columns'
        WHEN current_setting('ringfence.changed_rows')::bigint > 500 THEN ' and possibly other columns' ELSE '' END || ')'
    FROM (SELECT ARRAY(SELECT DISTINCT unnest(changed_columns) COLLATE "C" FROM unnest(changes) WHERE table_number = of_table AND change = 'updated' ORDER BY 1))
        AS updated (names)
    WHERE names <> '{}'
$$;

CREATE OR REPLACE FUNCTION ringfence.count_of(number bigint, noun text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT number::text || ' ' || CASE
        WHEN number = 1 THEN noun
        WHEN noun ~ '(ss|tus|x|ch|sh)$' THEN noun || 'es'
        WHEN noun ~ 's$' THEN noun
        WHEN noun ~ '[^aeiou]y$' THEN left(noun, -1) || 'ies'
        ELSE noun || 's' END
$$;

CREATE FUNCTION ringfence.seal_field(limits text[], name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT substr(field, length(name) + 2) FROM unnest(limits[4:]) AS field WHERE starts_with(field, name || '=')
$$;

CREATE FUNCTION ringfence.short_digest(message text, size integer) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT left(encode(sha256(secret || sha256(convert_to(message, 'UTF8'))), 'base64'), size) FROM ringfence.seal_key WHERE is_only_row);
END $$;

CREATE FUNCTION ringfence.can_list(changes ringfence.row_change[]) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT count(*) <= 50 AND count(*) = count(old_values) FROM (SELECT old_values FROM unnest(changes) WHERE change IS NOT NULL LIMIT 51) AS listed
$$;

CREATE FUNCTION ringfence.is_time(type_id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    type pg_type;
BEGIN
    SELECT * INTO type FROM pg_type WHERE oid = type_id;
    RETURN CASE
        WHEN type.typtype = 'd' THEN ringfence.is_time(type.typbasetype)
        WHEN type.typcategory = 'A' THEN ringfence.is_time(type.typelem)
        WHEN type.typtype = 'r' THEN ringfence.is_time((SELECT rngsubtype FROM pg_range WHERE rngtypid = type_id))
        ELSE type.typcategory = 'D' END;
END $$;

CREATE FUNCTION ringfence.is_generated(relation oid, number smallint) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT attidentity <> ''
        OR EXISTS (SELECT FROM pg_attrdef, regexp_matches(adbin::text, ':funcid ([0-9]+)', 'g') AS called JOIN pg_proc ON pg_proc.oid = called[1]::oid
            WHERE adrelid = relation AND adnum = number AND provolatile = 'v')
        OR (atttypid = 'uuid'::regtype
            AND EXISTS (SELECT FROM pg_index WHERE indrelid = relation AND indisunique AND indkey[0] = number AND (indnkeyatts = 1 OR indisprimary))
            AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f' AND number = ANY (conkey)))
    FROM pg_attribute WHERE attrelid = relation AND attnum = number
$$;

CREATE FUNCTION ringfence.refers_to_new_row(relation oid, number smallint, value text, new_places text[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    link record;
    is_new boolean;
BEGIN
    FOR link IN
        SELECT confrelid::regclass AS target, attname, format_type(atttypid, atttypmod) AS type
        FROM pg_constraint JOIN pg_attribute ON attrelid = confrelid AND attnum = confkey[array_position(conkey, number)]
        WHERE conrelid = relation AND contype = 'f' AND conparentid = 0 AND (cardinality(conkey) = 1 OR ringfence.is_generated(confrelid, attnum))
            AND confrelid IN (SELECT coalesce(pg_partition_root(oid)::oid, oid) FROM ringfence.written_tables()
                WHERE has_schema_privilege(relnamespace, 'USAGE'))
            AND has_table_privilege(confrelid, 'SELECT')
    LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE %I = $1::%s AND (tableoid || ctid::text = ANY ($2) OR ($3 AND age(xmin) <= 0)))',
            link.target, link.attname, link.type)
        INTO is_new USING value, new_places, link.target::oid = ANY (ringfence.unprotected_tables());
        IF is_new THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

CREATE FUNCTION ringfence.mark_unbound(changes ringfence.row_change[]) RETURNS ringfence.row_change[] LANGUAGE plpgsql AS $$
DECLARE
    marked ringfence.row_change[] := '{}';
    new_places text[];
    item ringfence.row_change;
BEGIN
    IF NOT ringfence.can_list(changes) THEN
        RETURN changes;
    END IF;
    new_places := ARRAY(SELECT new_place FROM unnest(changes) WHERE change = 'inserted');

    FOREACH item IN ARRAY changes LOOP
        item.unbound := ARRAY(
            SELECT attname FROM pg_attribute JOIN jsonb_each_text(item.new_values) ON key = attname
            WHERE attrelid = (SELECT coalesce(pg_partition_root(own)::oid, own) FROM CAST(split_part(item.new_place, '(', 1) AS oid) AS own)
                AND value IS NOT NULL AND (item.change = 'inserted' OR key = ANY (item.changed_columns))
                AND (ringfence.is_time(atttypid) OR (item.change = 'inserted' AND ringfence.is_generated(attrelid, attnum))
                    OR (length(value) <= 256 AND ringfence.refers_to_new_row(attrelid, attnum, value, new_places))));
        marked := marked || item;
    END LOOP;
    RETURN marked;
END $$;

CREATE FUNCTION ringfence.difference_from(limits text[], changes ringfence.row_change[], written ringfence.written_resource[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    tables text[] := string_to_array(ringfence.seal_field(limits, 'tables'), ',');
    digests text[] := string_to_array(ringfence.seal_field(limits, 'rows'), ',');
    hints text[] := string_to_array(ringfence.seal_field(limits, 'hints'), ',');
    other record;
BEGIN
    IF tables IS NOT NULL THEN
        RETURN (SELECT 'the write changes other rows of ' || min(table_name) || ' than its summary' FROM ringfence.table_digests(changes)
            WHERE digest <> ALL (tables));
    ELSIF digests IS NULL THEN
        RETURN 'the summary was made before the service''s upgrade, and binds no values';
    ELSIF NOT ringfence.can_list(changes) THEN
        RETURN 'the write changes its rows too often to compare them with its summary';
    END IF;

    SELECT * INTO other FROM ringfence.bound_rows(ringfence.mark_unbound(changes), written) WHERE digest <> ALL (digests) ORDER BY place LIMIT 1;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF ringfence.short_digest(other.identity, 4) <> ALL (hints) THEN
        RETURN format('the write changes other rows of %s than its summary', other.table_name);
    END IF;
    RETURN coalesce(
        (SELECT format('the column %s of %s differs from the summary', value->>'name', other.table_name)
            FROM jsonb_array_elements(other.columns) WITH ORDINALITY
            WHERE ringfence.short_digest(other.identity || value::text, 4) <> ALL (hints) ORDER BY ordinality LIMIT 1),
        format('the rows of %s differ from the summary', other.table_name));
END $$;

CREATE FUNCTION ringfence.shrunk_resources(changes ringfence.row_change[]) RETURNS TABLE (resource text, is_certain boolean) LANGUAGE sql STABLE AS $$
    WITH deciding AS (
        SELECT number, parents = 1 AS is_certain
        FROM (SELECT *, count(*) FILTER (WHERE is_parent) OVER (PARTITION BY family) AS parents FROM ringfence.protected_tables) AS counted
        WHERE is_parent OR parents = 0),
    moved AS (
        SELECT old_resource, new_resource, is_certain FROM unnest(changes) JOIN deciding ON number = table_number
        WHERE change IS NOT NULL AND old_resource IS DISTINCT FROM new_resource)
    SELECT old_resource, is_certain FROM moved WHERE old_resource IS NOT NULL EXCEPT SELECT new_resource, is_certain FROM moved
$$;

CREATE FUNCTION ringfence.held_deletions(attempt jsonb, changes ringfence.row_change[]) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    rules jsonb := attempt #> '{grant,deletions}';
    held text[] := '{}';
    alike text[];
    rule jsonb;
BEGIN
    FOR alike IN SELECT ringfence.group_alike(rules::text, ARRAY(SELECT resource FROM ringfence.shrunk_resources(changes)
        WHERE CASE WHEN is_certain THEN true ELSE (ringfence.find_rows(resource, needs_count => false)).row_count = 0 END))
    LOOP
        rule := ringfence.deciding_rule(rules, alike[1], 'delete');
        IF rule->'deny' = 'true' THEN
            PERFORM ringfence.reject(ringfence.denial(jsonb_build_object('action', 'delete', 'grant', jsonb_build_object('rules', rules)), alike[1]));
        ELSIF rule->'apr' = 'true' THEN
            held := held || alike;
        END IF;
    END LOOP;
    RETURN held;
END $$;

CREATE FUNCTION ringfence.may_hide_deletion(attempt jsonb) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    IF attempt #> '{grant,deletions}' IS NULL OR EXISTS (SELECT FROM unnest(ringfence.actions_of(attempt)) AS action WHERE lower(action COLLATE "C") = 'delete') THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM ringfence.row_notes WHERE transaction_id = own_id AND old_resource IS NOT NULL AND old_resource IS DISTINCT FROM new_resource);
END $$;

CREATE FUNCTION ringfence.protect_schema(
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

    scripts := ARRAY(SELECT format('SELECT ringfence.unprotect(%L)', known.table_name) FROM ringfence.protected_tables AS known
        WHERE (parse_ident(known.table_name))[1] = schema AND to_regclass(known.table_name) IS NULL
            AND number NOT IN (SELECT number FROM ringfence.installed_recorders()));

    FOR wanted IN
        SELECT relation::regclass, ringfence.template_of(relation, prefix, parts, tables) AS template, ringfence.listed_columns(relation, ignore) AS ignore,
            ringfence.listed_columns(relation, independent) AS independent, ringfence.listed_columns(relation, show) AS show
        FROM unnest(tables) AS relation
    LOOP
        CONTINUE WHEN ringfence.is_protected_as(wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show);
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

CREATE FUNCTION ringfence.tables_in(schema text, exclude text[]) RETURNS oid[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    namespace oid := (SELECT oid FROM pg_namespace WHERE nspname = schema);
    unknown text := (SELECT min(name) FROM unnest(exclude) AS name WHERE NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = namespace AND relname = name));
BEGIN
    IF namespace IS NULL THEN
        RAISE 'there is no schema %; name the one that has your tables', schema USING ERRCODE = 'RF400';
    ELSIF unknown IS NOT NULL THEN
        RAISE 'there is no table % in the schema %; remove it from exclude', unknown, schema USING ERRCODE = 'RF400';
    END IF;
    RETURN ARRAY(SELECT oid FROM pg_class
        WHERE relnamespace = namespace AND relkind IN ('r', 'p') AND NOT relispartition AND relname <> ALL (exclude)
            AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = pg_class.tableoid AND objid = pg_class.oid AND deptype = 'e')
        ORDER BY relname);
END $$;

CREATE FUNCTION ringfence.listed_columns(relation oid, names text[]) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(SELECT attname::text FROM pg_class JOIN pg_attribute ON attrelid = oid, array_position(names, relname || '.' || attname) AS place
        WHERE oid = relation AND attnum > 0 AND NOT attisdropped AND place IS NOT NULL ORDER BY place)
$$;

CREATE FUNCTION ringfence.check_columns(tables oid[], names text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    unknown text[] := ARRAY(SELECT unnest(names) EXCEPT
        SELECT relname || '.' || name FROM pg_class, unnest(ringfence.columns_of(oid)) AS name WHERE oid = ANY (tables) ORDER BY 1);
BEGIN
    IF unknown <> '{}' THEN
        RAISE 'there is no column %; use the form table.column, for a table that is not excluded', array_to_string(unknown, ' or ', 'NULL')
            USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.check_own_keys(tables oid[], parts text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    problem text;
BEGIN
    SELECT string_agg(format('%s (%s)', relname, coalesce(links.names, 'no foreign key')), '; ' ORDER BY relname) INTO problem
    FROM pg_class LEFT JOIN pg_constraint AS own ON own.conrelid = pg_class.oid AND own.contype = 'p',
        LATERAL (SELECT string_agg(DISTINCT relname || '.' || attname, ' or ') AS names, array_agg(attnum) AS numbers
            FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
            WHERE conrelid = pg_class.oid AND contype = 'f') AS links
    WHERE pg_class.oid = ANY (tables) AND (own.conkey IS NULL OR own.conkey <@ links.numbers) AND ringfence.listed_columns(pg_class.oid, parts) = '{}';

    IF problem IS NOT NULL THEN
        RAISE 'these tables have no key of their own: %; list one foreign key of each in parts, or the table in exclude', problem USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.link_of_part(relation oid, parts text[], tables oid[], children oid[]) RETURNS pg_constraint LANGUAGE plpgsql STABLE AS $$
DECLARE
    names text[] := ringfence.listed_columns(relation, parts);
    attribute pg_attribute;
    links oid[];
    link pg_constraint;
    problem text;
BEGIN
    IF names = '{}' THEN
        RETURN NULL;
    END IF;
    SELECT * INTO attribute FROM pg_attribute WHERE attrelid = relation AND attname = names[1];
    links := ARRAY(SELECT oid FROM pg_constraint
        WHERE conrelid = relation AND contype = 'f' AND conparentid = 0 AND attribute.attnum = ANY (conkey) AND confrelid = ANY (tables)
        ORDER BY cardinality(conkey) DESC, conname);

    problem := CASE
        WHEN cardinality(names) > 1 OR relation = ANY (children) THEN 'a row belongs to exactly one resource'
        WHEN (SELECT count(DISTINCT confrelid) FROM pg_constraint WHERE oid = ANY (links)) <> 1
            THEN format('%s is not a foreign key to one protected table', names[1]) END;
    IF problem IS NOT NULL THEN
        RAISE 'cannot protect %: %; correct parts', relation::regclass, problem USING ERRCODE = 'RF400';
    END IF;
    SELECT * INTO link FROM pg_constraint WHERE oid = links[1];
    RETURN link;
END $$;

CREATE FUNCTION ringfence.template_of(relation oid, prefix text, parts text[], tables oid[], children oid[] DEFAULT '{}') RETURNS text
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
    RETURN format('%s/%s/{%s}', prefix, (SELECT relname FROM pg_class WHERE oid = relation), array_to_string(key, '}/{'));
END $$;

CREATE FUNCTION ringfence.is_protected_as(of_relation regclass, of_template text, of_ignore text[], of_independent text[], of_show text[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    installed record;
BEGIN
    SELECT recorder.*, prosrc INTO installed
    FROM ringfence.protected_tables AS known JOIN ringfence.installed_recorders() AS recorder USING (number)
        JOIN pg_proc ON oid = to_regproc('ringfence.find_' || number)
    WHERE relation = of_relation AND table_name = of_relation::text AND template = of_template AND show = of_show
        AND ignore <@ of_ignore AND of_ignore <@ ignore AND independent <@ of_independent AND of_independent <@ independent;
    IF NOT FOUND OR ringfence.layout_of(of_relation) IS NULL THEN
        RETURN false;
    END IF;

    RETURN strpos(installed.prosrc, (ringfence.key_of(of_relation, installed.family, installed.columns)).condition) > 0;
END $$;

CREATE FUNCTION ringfence.recording_source(relation regclass, table_number integer, family text, columns text[]) RETURNS text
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
            ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent) IS NULL;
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
                    old_key IS NOT NULL, CASE WHEN operation = 'UPDATE' THEN NEW *= OLD ELSE false END) IS NULL;
            END;
        END IF;$source$, table_number, family, label, read_primary_keys,
        ringfence.keys_source(relation, columns, 'old'), ringfence.keys_source(relation, columns, 'new'),
        (SELECT string_agg(format('new.%1$I := old.%1$I;', name), ' ') FROM unnest(columns) AS name));
END $$;

CREATE FUNCTION ringfence.record_parentless(
    table_number integer, operation text, old_resource text, new_resource text, independent text, old_name text, new_name text,
    is_single boolean, sets_only_keys boolean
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
        PERFORM ringfence.record_row(table_number, operation, old_resource, new_resource, independent);
    END IF;

    IF is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name, -is_moved::integer, independent);
    ELSIF old_name IS NOT NULL AND operation <> 'UNCHANGED' THEN
        PERFORM ringfence.append_change(old_name, nullif(independent = 'only', false), writer);
    END IF;
    IF is_moved AND new_name IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name, NULL, writer);
    END IF;
    IF old_resource IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name || '.detached', NULL, writer);
    END IF;

    IF is_checked AND is_single AND operation = 'INSERT' THEN
        PERFORM ringfence.record_change(table_number, operation, new_name, 1, is_only_noted => true);
    ELSIF needs_check AND NOT is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name || CASE WHEN sets_only_keys THEN '.detached' ELSE '' END, 0,
            independent, is_only_noted => true)
        WHERE ringfence.current_write() #>> '{attempt,positions}' <> '';
    END IF;
END $$;

CREATE FUNCTION ringfence.approved_positions(attempt jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT concat_ws(',', min(value COLLATE "C") FILTER (WHERE kind = 'general'), attempt #>> '{approval,read_positions}',
        'writer=' || min(value) FILTER (WHERE kind = 'writer'))
    FROM ringfence.position_items(attempt #>> '{approval,read_positions}')
$$;

CREATE OR REPLACE FUNCTION ringfence.conflict_rejection(error text, resources text[], problem text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(error, jsonb_build_object('resource', resources[1], 'resources', resources[:64], 'detail', CASE
        WHEN cardinality(resources) > 64 THEN format(problem, 'more than 64 resources')
            || '; split the write into parts of at most 64, and read the resources of each part'
        ELSE format(problem, array_to_string(resources, ', '))
            || '; read each resource at its own URL, without a query, and check whether your change is still needed'
            || CASE WHEN ringfence.is_parentless(array_to_string(resources, ','))
                THEN '; `~null` marks a row without a parent, which has no such URL, so repeat all reads in a new run' ELSE '' END END))
$$;

CREATE FUNCTION ringfence.noted_value(value text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN length(value) > 256 THEN left(value, 256) || ringfence.digest_of(value) ELSE value END
$$;

CREATE FUNCTION ringfence.parentless_resource(family text, keys text[], label text, primary_key text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT left(format(replace(family, '{}', '%s'),
        VARIADIC array_replace(keys, NULL, concat_ws('.', '~null', label, left(ringfence.digest_of(primary_key), 16)))), 513)
    WHERE array_position(keys, NULL) IS NOT NULL
$$;

CREATE FUNCTION ringfence.listed_rows(changes ringfence.row_change[]) RETURNS TABLE (place bigint, item ringfence.row_change, entry jsonb)
LANGUAGE sql STABLE AS $$
    SELECT row_number() OVER (ORDER BY ringfence.distance_of(changed, current_setting('ringfence.subject')), NOT is_parent, ordinal) - 1,
        changed, ringfence.describe_row(changed, table_name)
    FROM unnest(changes) AS changed JOIN ringfence.protected_tables ON number = table_number WHERE change IS NOT NULL
$$;

CREATE FUNCTION ringfence.table_digests(changes ringfence.row_change[]) RETURNS TABLE (table_name text, digest text) LANGUAGE sql STABLE AS $$
    SELECT table_name, table_number || ':' || ringfence.short_digest(identities, 16)
    FROM (
        SELECT table_number, string_agg(identity, ',' ORDER BY identity) AS identities
        FROM (SELECT table_number, concat(change, ' ', old_resource, ' ', row_key) COLLATE "C" AS identity FROM unnest(changes)
            WHERE change <> 'inserted') AS existing
        GROUP BY table_number) AS joined
    JOIN ringfence.protected_tables ON number = table_number
$$;

CREATE FUNCTION ringfence.unapproved_deletion(statement jsonb, deleted text[]) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT min(alike[1]) FROM ringfence.group_alike(statement->>'covers', deleted) AS alike
    WHERE NOT (ringfence.is_covered(statement, alike[1]) AND (coalesce(statement->'further_actions' ? 'delete', false)
        OR ringfence.seal_field(string_to_array(statement #>> '{summary,seal}', ';'), 'deletes') IS NOT NULL))
$$;

CREATE FUNCTION ringfence.keys_source(relation regclass, columns text[], of_row text) RETURNS text LANGUAGE sql AS $$
    SELECT 'ARRAY[' || string_agg(regexp_replace((ringfence.key_of(relation, '{}', ARRAY[name])).old_name, 'OLD[.]', of_row || '.'), ', '
        ORDER BY place) || ']'
    FROM unnest(columns) WITH ORDINALITY AS listed (name, place)
$$;

CREATE FUNCTION ringfence.bound_rows(changes ringfence.row_change[], written ringfence.written_resource[])
RETURNS TABLE (place bigint, table_name text, identity text, columns jsonb, unbound text, digest text) LANGUAGE sql STABLE AS $$
    SELECT place, table_name, identity, columns, unbound,
        ringfence.short_digest(concat_ws(' ', identity, columns, row_number() OVER (PARTITION BY identity, columns ORDER BY place)), 12)
    FROM (
        SELECT place, entry->>'table' AS table_name, shown.columns,
            jsonb_build_array((item).table_number, (item).change, CASE WHEN NOT is_new THEN entry->'resource' END, (item).row_key)::text AS identity,
            nullif(concat_ws('.', CASE WHEN is_new THEN 'r' END, shown.unbound), '') AS unbound
        FROM ringfence.listed_rows(changes),
            LATERAL (SELECT (item).change = 'inserted'
                AND EXISTS (SELECT FROM unnest(written) AS own WHERE own.is_new AND own.resource = (item).new_resource)) AS resource (is_new),
            LATERAL (SELECT string_agg((ordinality - 1)::text, '.' ORDER BY ordinality) FILTER (WHERE is_unbound) AS unbound,
                    coalesce(jsonb_agg(CASE WHEN is_unbound THEN value - 'new' ELSE value || whole END ORDER BY ordinality), '[]') AS columns
                FROM jsonb_array_elements(entry->'columns') WITH ORDINALITY, LATERAL (SELECT value->>'name' = ANY ((item).unbound)) AS mark (is_unbound),
                    LATERAL (SELECT CASE WHEN value ? 'truncated' THEN jsonb_build_object('whole', (item).new_values->(value->>'name')) ELSE '{}' END)
                        AS noted (whole)
            ) AS shown) AS described
$$;

CREATE FUNCTION ringfence.seal_tables(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat('tables=', string_agg(digest, ',' ORDER BY table_name COLLATE "C")) FROM ringfence.table_digests(changes)
$$;

CREATE FUNCTION ringfence.seal_rows(changes ringfence.row_change[], written ringfence.written_resource[]) RETURNS text LANGUAGE sql STABLE AS $$
    WITH bound AS (SELECT * FROM ringfence.bound_rows(changes, written)),
    hints AS (
        SELECT ringfence.short_digest(identity, 4) AS hint FROM bound
        UNION SELECT ringfence.short_digest(identity || value::text, 4) FROM bound, jsonb_array_elements(columns))
    SELECT concat_ws(';', concat('rows=', string_agg(digest, ',' ORDER BY place)),
        (SELECT 'hints=' || string_agg(hint, ',' ORDER BY hint) FROM hints HAVING count(*) <= 250),
        'unbound=' || string_agg(place || ':' || unbound, ',' ORDER BY place))
    FROM bound
$$;

-- END GENERATED

-- `protect` has already warned of each table's gaps. A seal tells the rows of a table that keeps its old trigger only by their resource.
DO $$
DECLARE
    own_level text := current_setting('client_min_messages');
    outdated regclass;
BEGIN
    SET LOCAL client_min_messages = error;
    PERFORM ringfence.refresh_protections();
    PERFORM set_config('client_min_messages', own_level, true);

    FOR outdated IN SELECT relation FROM ringfence.installed_recorders() JOIN pg_proc ON oid = to_regproc('ringfence.record_' || number)
        WHERE strpos(prosrc, 'row_key') = 0 AND columns <@ ringfence.columns_of(relation)
    LOOP
        RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', outdated;
    END LOOP;
END $$;

INSERT INTO ringfence.migrations VALUES (24);
