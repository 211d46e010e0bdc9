-- Adds summaries of the writes that need approval, and shown columns. It rewrites no table, and keeps all versions.
-- `../schema/` explains the tables and functions.

CREATE TABLE ringfence.seal_key (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    secret bytea NOT NULL
);

CREATE UNLOGGED TABLE ringfence.row_notes (
    transaction_id bigint NOT NULL,
    ordinal bigint NOT NULL,
    table_number integer NOT NULL,
    old_place text COLLATE "C" NOT NULL,
    new_place text COLLATE "C",
    old_resource text COLLATE "C",
    new_resource text COLLATE "C",
    is_changed boolean NOT NULL,
    sets_independent boolean NOT NULL,
    shown text[],
    changed_columns text[],
    old_values jsonb,
    new_values jsonb
);
CREATE INDEX row_notes_place ON ringfence.row_notes (transaction_id, old_place);

CREATE UNLOGGED TABLE ringfence.postponed_checks (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    resource text COLLATE "C" NOT NULL,
    error text NOT NULL
);
CREATE INDEX postponed_checks_transaction ON ringfence.postponed_checks (transaction_id, depth);

CREATE TYPE ringfence.row_change AS (
    ordinal bigint, table_number integer, change text, old_resource text COLLATE "C", new_resource text COLLATE "C", sets_independent boolean,
    shown text[], changed_columns text[], old_values jsonb, new_values jsonb
);

CREATE FUNCTION ringfence.lack_of_sealed_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    digest text := attempt #>> '{approval,summary,sha256}';
    seal text := attempt #>> '{approval,summary,seal}';
    rejection jsonb;
BEGIN
    IF attempt->>'approval' IS NULL THEN
        RETURN ringfence.denial(attempt, attempt->>'resource');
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

CREATE FUNCTION ringfence.digest_of(message text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT encode(sha256(convert_to(message, 'UTF8')), 'hex')
$$;

CREATE FUNCTION ringfence.hmac(key bytea, message bytea) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    inner_pad bytea := decode(repeat('36', 64), 'hex');
    outer_pad bytea := decode(repeat('5c', 64), 'hex');
BEGIN
    FOR place IN 0..length(key) - 1 LOOP
        inner_pad := set_byte(inner_pad, place, get_byte(inner_pad, place) # get_byte(key, place));
        outer_pad := set_byte(outer_pad, place, get_byte(outer_pad, place) # get_byte(key, place));
    END LOOP;
    RETURN sha256(outer_pad || sha256(inner_pad || message));
END $$;

CREATE FUNCTION ringfence.ensure_seal_key() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ringfence.seal_key VALUES (true, uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid())) ON CONFLICT DO NOTHING;
END $$;

CREATE FUNCTION ringfence.seal(attempt jsonb, digest text, limits text) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    key bytea := (SELECT secret FROM ringfence.seal_key WHERE is_only_row);
    message jsonb := jsonb_build_array('ringfence/summary/1', digest, limits, attempt->>'fingerprint', attempt #>> '{grant,iss}',
        attempt #>> '{grant,tenant}', attempt #>> '{grant,principal}', attempt->>'account', attempt->>'route');
BEGIN
    IF key IS NULL THEN
        RAISE 'the database has no key for summaries; run SELECT ringfence.refresh_protections()' USING ERRCODE = 'RF500';
    END IF;
    RETURN limits || ';' || left(encode(ringfence.hmac(key, convert_to(message::text, 'UTF8')), 'hex'), 32);
END $$;

CREATE FUNCTION ringfence.begin_summary(needs_approval boolean) RETURNS void LANGUAGE plpgsql AS $$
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
        set_config('ringfence.changed_rows', earlier_rows::text, true);
    PERFORM ringfence.forbid_commit();
END $$;

CREATE FUNCTION ringfence.forbid_commit() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    cursor_name text := 'ringfence_unsettled_' || current_setting('ringfence.depth');
BEGIN
    IF NOT EXISTS (SELECT FROM pg_cursors WHERE name = cursor_name) THEN
        EXECUTE format('DECLARE %I NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_unsettled()', cursor_name);
    END IF;
END $$;

CREATE FUNCTION ringfence.reject_unsettled() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'a write with a summary can commit only after ringfence.settle has passed it; roll it back' USING ERRCODE = 'RF500';
END $$;

CREATE FUNCTION ringfence.keep_commit_forbidden() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('ringfence.summary', true) = 'on' THEN
        PERFORM ringfence.forbid_commit();
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.keep_commit_forbidden() FROM PUBLIC;

CREATE CONSTRAINT TRIGGER unsettled AFTER INSERT ON ringfence.row_notes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.ordinal = 1 AND NEW.is_changed) EXECUTE FUNCTION ringfence.keep_commit_forbidden();
ALTER TABLE ringfence.row_notes ENABLE ALWAYS TRIGGER unsettled;

CREATE FUNCTION ringfence.note_row(
    table_number integer, operation text, relation oid, old_place tid, new_place tid, old_resource text, new_resource text,
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[]
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    note ringfence.row_notes;
    ignored boolean;
BEGIN
    note.is_changed := operation <> 'UNCHANGED';
    IF current_setting('ringfence.summary') = 'closed' THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write changes %s after its handler has ended, which its summary could not show; ask the service''s owner to make that '
            'change in the handler', relation::regclass))))
        WHERE note.is_changed;
        RETURN;
    END IF;

    note.ordinal := current_setting('ringfence.changed_rows')::bigint + 1;
    IF NOT note.is_changed THEN
        SELECT '{}', '{}', '{}' INTO note.changed_columns, note.old_values, note.new_values;
    ELSE
        ignored := set_config('ringfence.changed_rows', note.ordinal::text, true) IS NULL;
        IF note.ordinal <= 500 THEN
            SELECT * INTO note.changed_columns, note.old_values, note.new_values
            FROM ringfence.compare_rows(operation, relation, old_row, new_row, shown);
        END IF;
    END IF;

    INSERT INTO ringfence.row_notes VALUES (txid_current(), note.ordinal, table_number,
        coalesce(relation || old_place::text, '+' || relation || new_place::text), relation || new_place::text, old_resource, new_resource,
        note.is_changed, sets_independent, CASE WHEN note.changed_columns IS NOT NULL THEN shown END,
        note.changed_columns, note.old_values, note.new_values);
END $$;

CREATE FUNCTION ringfence.compare_rows(
    operation text, relation oid, old_row anyelement, new_row anyelement, shown text[],
    OUT changed_columns text[], OUT old_values jsonb, OUT new_values jsonb
) LANGUAGE plpgsql SET extra_float_digits = 3 SET DateStyle = 'ISO' SET TimeZone = 'UTC' AS $$
DECLARE
    names text[] := ARRAY(SELECT name FROM unnest(ringfence.columns_of(relation)) AS name WHERE operation = 'UPDATE' OR name = ANY (shown));
    olds text[];
    news text[];
BEGIN
    IF names <> '{}' THEN
        EXECUTE (SELECT format('SELECT ARRAY[%s], ARRAY[%s]', string_agg(format('($1).%I::text COLLATE "C"', name), ', '),
            string_agg(format('($2).%I::text COLLATE "C"', name), ', ')) FROM unnest(names) AS name)
        INTO olds, news USING old_row, new_row;
    END IF;

    SELECT coalesce(array_agg(name) FILTER (WHERE operation = 'UPDATE' AND old_text IS DISTINCT FROM new_text), '{}'),
        coalesce(jsonb_object_agg(name, left(old_text, 257)) FILTER (WHERE name = ANY (shown)), '{}'),
        coalesce(jsonb_object_agg(name, left(new_text, 257)) FILTER (WHERE name = ANY (shown)), '{}')
    INTO changed_columns, old_values, new_values FROM unnest(names, olds, news) AS compared (name, old_text, new_text);
END $$;

CREATE FUNCTION ringfence.postpone(attempt jsonb, resource text, error text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (current_setting('ringfence.summary', true) = 'on' AND current_setting('ringfence.open_key', true) = attempt->>'key'
        AND (error = 'out_of_scope' OR attempt #> '{grant,denials}' = 'true')) IS NOT TRUE
    THEN
        RETURN false;
    END IF;
    INSERT INTO ringfence.postponed_checks VALUES (txid_current(), current_setting('ringfence.depth')::integer, resource, error);
    RETURN true;
END $$;

CREATE FUNCTION ringfence.written_tables() RETURNS SETOF pg_class LANGUAGE sql SET enable_seqscan = on SET jit = off AS $$
    SELECT * FROM pg_class
    WHERE oid = ANY (ARRAY(SELECT relation FROM pg_locks
            WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')))
        AND relkind IN ('r', 'p', 'f') AND relnamespace NOT IN ('ringfence'::regnamespace, 'pg_catalog'::regnamespace)
$$;

CREATE FUNCTION ringfence.unprotected_tables() RETURNS oid[] LANGUAGE sql SET enable_seqscan = on SET jit = off AS $$
    SELECT ARRAY(SELECT DISTINCT coalesce(pg_partition_root(written.oid)::oid, written.oid) FROM ringfence.written_tables() AS written
        WHERE relpersistence <> 't' AND NOT EXISTS (SELECT FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
            WHERE tgrelid = written.oid AND tgname = 'ringfence_record' AND strpos(prosrc, 'ringfence.note_row') > 0
                AND (tgenabled = 'A' OR (tgenabled = 'O' AND current_setting('session_replication_role') <> 'replica')))
        ORDER BY 1)
$$;

CREATE FUNCTION ringfence.run_deferred() RETURNS void LANGUAGE plpgsql SET plan_cache_mode = 'auto' SET enable_seqscan = on SET jit = off AS $$
DECLARE
    immediate text[] := '{}';
    deferred text[] := '{}';
    due text[];
    due_deferred text[];
BEGIN
    LOOP
        SELECT array_agg(DISTINCT name), array_agg(DISTINCT name) FILTER (WHERE NOT EXISTS (SELECT FROM pg_constraint AS namesake
            WHERE namesake.conname = own.conname AND namesake.connamespace = own.connamespace AND NOT namesake.condeferred))
        INTO due, due_deferred
        FROM pg_trigger JOIN pg_constraint AS own ON own.oid = tgconstraint, format('%s.%I', connamespace::regnamespace, conname) AS name
        WHERE tgrelid = ANY (ARRAY(SELECT oid FROM ringfence.written_tables())) AND tgdeferrable AND name <> ALL (immediate)
            AND has_schema_privilege(connamespace, 'USAGE');
        EXIT WHEN due IS NULL;

        EXECUTE format('SET CONSTRAINTS %s IMMEDIATE', array_to_string(due, ', '));
        immediate := immediate || due;
        deferred := deferred || due_deferred;
    END LOOP;

    IF deferred <> '{}' THEN
        EXECUTE format('SET CONSTRAINTS %s DEFERRED', array_to_string(deferred, ', '));
    END IF;
END $$;

CREATE FUNCTION ringfence.row_changes(earlier_rows bigint) RETURNS ringfence.row_change[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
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
                note.old_values || known.old_values, known.new_values || note.new_values
            FROM followed AS known,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = known.new_place LIMIT 1) AS note)
        SELECT (ordinal, table_number, change, old_resource, CASE WHEN change IS DISTINCT FROM 'deleted' THEN new_resource END,
            sets_independent, shown, changed_columns, old_values, new_values)::ringfence.row_change
        FROM (
            SELECT DISTINCT ON (old_place) *, CASE
                WHEN starts_with(old_place, '+') THEN CASE WHEN new_place IS NOT NULL THEN 'inserted' END
                WHEN new_place IS NULL THEN 'deleted' ELSE 'updated' END AS change
            FROM followed ORDER BY old_place, step DESC) AS net
        WHERE is_changed);
END $$;

CREATE FUNCTION ringfence.resources_of(state jsonb, changes ringfence.row_change[]) RETURNS ringfence.written_resource[]
LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN ARRAY(
        SELECT (resource, family, CASE WHEN bool_or(added_rows > 0) THEN ringfence.is_new_resource(
                resource, array_agg(table_number), array_agg(added_rows), array_agg(added_rows < 0 AND change IS NOT NULL)) ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM unnest(changes) JOIN ringfence.protected_tables ON number = table_number,
            LATERAL (VALUES (CASE WHEN change IS NULL THEN new_resource ELSE old_resource END, -1), (new_resource, 1)) AS side (resource, sign),
            LATERAL (SELECT CASE WHEN old_resource = new_resource THEN 0 ELSE sign END) AS effect (added_rows)
        WHERE resource IS NOT NULL GROUP BY resource, family)
    || ARRAY(
        SELECT (state #>> '{verdict,subject}', family, false, false)::ringfence.written_resource
        FROM jsonb_array_elements_text(state #> '{verdict,families}') AS family
        WHERE state #>> '{verdict,version}' IS NOT NULL AND state #>> '{attempt,action}' <> 'create');
END $$;

CREATE FUNCTION ringfence.collection_of(resource text, family text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(array_to_string((string_to_array(resource, '/'))[:cardinality(string_to_array(substring(family FROM '^.*[{]'), '/')) - 1], '/'),
        '') || '/**'
$$;

CREATE FUNCTION ringfence.scopes_for(resources text[], written ringfence.written_resource[], room integer) RETURNS text[]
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
        EXIT WHEN cardinality(scopes) <= room;
        scopes := ARRAY(SELECT CASE count(*) WHEN 1 THEN min(scope) ELSE prefix || '/**' END
            FROM unnest(scopes) AS scope, array_to_string((string_to_array(ringfence.resource_of(scope), '/'))[:segments], '/') AS prefix
            GROUP BY prefix);
    END LOOP;
    RETURN ARRAY(SELECT scope FROM unnest(scopes) AS scope ORDER BY scope COLLATE "C");
END $$;

CREATE FUNCTION ringfence.postponed(of_error text) RETURNS text[] LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
BEGIN
    RETURN ARRAY(SELECT DISTINCT resource FROM ringfence.postponed_checks
        WHERE transaction_id = own_id AND depth = of_depth AND error = of_error ORDER BY resource);
END $$;

CREATE FUNCTION ringfence.check_summary(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    attempt jsonb := state->'attempt';
    needs_approval boolean := state #> '{summary,needs_approval}';
    unleased text[] := ringfence.postponed('out_of_scope');
    covered jsonb := coalesce(nullif(attempt->'covers', 'null'), '[]') || coalesce(nullif(attempt #> '{approval,covers}', 'null'), '[]')
        || CASE WHEN needs_approval THEN jsonb_build_array((attempt->>'resource') || '/**') ELSE '[]' END;
    uncovered text[] := ARRAY(SELECT resource FROM unnest(ringfence.postponed('approval_required')) AS resource
        WHERE NOT covered ?| (ringfence.covering(resource) || resource));
    changes ringfence.row_change[];
    written ringfence.written_resource[];
BEGIN
    IF unleased = '{}' AND uncovered = '{}'
        AND (CASE WHEN attempt->>'approval' IS NULL THEN NOT needs_approval ELSE attempt #>> '{approval,summary}' IS NULL END)
    THEN
        RETURN NULL;
    END IF;
    changes := ringfence.row_changes((state #>> '{summary,earlier_rows}')::bigint);
    written := ringfence.resources_of(state, changes);

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN ringfence.request_approval(state, changes, written, uncovered);
    END IF;
    RETURN ringfence.exceeds_approval(state, changes, written, uncovered);
END $$;

CREATE FUNCTION ringfence.lack_of_scopes(unleased text[], written ringfence.written_resource[]) RETURNS jsonb LANGUAGE sql AS $$
    SELECT ringfence.refusal('out_of_scope', jsonb_build_object('resource', unleased[1], 'scopes', scopes[:64], 'detail',
        format('the write changes %s, which no scope of the grant covers; acquire a lease that includes %s',
            unleased[1] || CASE WHEN cardinality(unleased) > 1 THEN format(' and %s more', cardinality(unleased) - 1) ELSE '' END,
            array_to_string(scopes[:64], ', '))))
    FROM ringfence.scopes_for(unleased, written, 64) AS scopes
$$;

CREATE FUNCTION ringfence.changed_after(attempt jsonb, read_position text, written ringfence.written_resource[]) RETURNS text[] LANGUAGE sql AS $$
    SELECT (ringfence.find_conflicts(read_position, written, coalesce(attempt->'disregards_independent' = 'true', false))).resources
$$;

CREATE FUNCTION ringfence.count_changes(changes ringfence.row_change[])
RETURNS TABLE (table_number integer, table_name text, change text, code text, row_count bigint) LANGUAGE sql STABLE AS $$
    SELECT table_number, table_name, change, table_number || ':' || left(change, 1), row_count
    FROM (SELECT table_number, change, count(*) AS row_count FROM unnest(changes) WHERE change IS NOT NULL GROUP BY 1, 2) AS counted
    JOIN ringfence.protected_tables ON number = table_number
$$;

CREATE FUNCTION ringfence.request_approval(state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[])
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := state->'attempt';
    read_position text := state #>> '{summary,position}';
    overtaken text[] := ringfence.changed_after(attempt, read_position, written);
    covers text[] := ARRAY(SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')));
    unprotected oid[] := ringfence.unprotected_tables();
    summary jsonb;
    canonical text;
    seal text;
BEGIN
    IF overtaken <> '{}' THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', overtaken[1],
            'detail', format('%s changed during the request; retry with the same key', overtaken[1])));
    END IF;

    covers := ARRAY(SELECT DISTINCT scope COLLATE "C"
        FROM unnest(covers || ringfence.scopes_for(uncovered, written, 64 - cardinality(covers))) AS scope ORDER BY 1);
    summary := ringfence.summarize(state, changes, unprotected);
    canonical := ringfence.canonical_json(summary);
    IF length(convert_to(canonical, 'UTF8')) > 16384 THEN
        summary := summary - 'rows';
        canonical := ringfence.canonical_json(summary);
    END IF;
    seal := ringfence.seal(attempt, ringfence.digest_of(canonical), format('%s;%s;%s', read_position,
        (SELECT string_agg(code || ':' || row_count, ',' ORDER BY code) FROM ringfence.count_changes(changes)), array_to_string(unprotected, ',')));

    IF cardinality(covers) > 64 OR length(convert_to(canonical, 'UTF8')) > 16384 OR length(seal) > 4096 THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the write changes too many tables or collections for one approval; split it into smaller writes'));
    END IF;
    RETURN ringfence.refusal('approval_required', jsonb_build_object('summary', summary || jsonb_build_object('seal', seal),
        'detail', 'this write requires an approval; request one with the `summary` and any `covers` and `further_actions` of this response, '
            'and send the statement in `Ringfence-Approval`'))
        || CASE WHEN covers = '{}' THEN '{}' ELSE jsonb_build_object('covers', covers) END;
END $$;

CREATE FUNCTION ringfence.exceeds_approval(state jsonb, changes ringfence.row_change[], written ringfence.written_resource[], uncovered text[])
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    limits text[] := string_to_array(state #>> '{attempt,approval,summary,seal}', ';');
    resources text[];
    problem text;
BEGIN
    IF limits IS NOT NULL THEN
        PERFORM ringfence.lock_resources(ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource));
        resources := ringfence.changed_after(state->'attempt', limits[1], written);
        IF resources <> '{}' THEN
            RETURN ringfence.outdated_approval(resources, format(ringfence.describe_change(limits[1], resources),
                CASE WHEN cardinality(resources) > 64 THEN 'more than 64 resources' ELSE array_to_string(resources, ', ') END)
                || ' after the summary was made');
        END IF;
        problem := ringfence.excess_over(limits, changes);
    END IF;

    IF problem IS NULL AND uncovered <> '{}' THEN
        problem := format('the write changes %s, which its approval does not cover', uncovered[1]);
    END IF;
    IF problem IS NULL THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.outdated_approval(ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new ORDER BY resource LIMIT 64), problem);
END $$;

CREATE FUNCTION ringfence.excess_over(limits text[], changes ringfence.row_change[]) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(
        (SELECT format('the write has %s %s of %s, but its summary counted %s', change, ringfence.count_of(row_count, 'row'), table_name, allowed)
            FROM ringfence.count_changes(changes), coalesce(substring(',' || limits[2] FROM ',' || code || ':([0-9]+)')::bigint, 0) AS allowed
            WHERE row_count > allowed ORDER BY table_name, change LIMIT 1),
        (SELECT format('the write may change the unprotected table %s, which its summary did not name', ringfence.name_of(relation))
            FROM unnest(ringfence.unprotected_tables()) AS relation WHERE relation::text <> ALL (string_to_array(limits[3], ',')) LIMIT 1));
END $$;

CREATE FUNCTION ringfence.outdated_approval(resources text[], problem text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('stale_version', jsonb_strip_nulls(jsonb_build_object('resource', resources[1], 'resources', nullif(resources[:64], '{}'),
        'detail', problem || ', so the write needs a new approval; read its resources again, and check whether your change is still needed')))
$$;

CREATE FUNCTION ringfence.end_summary(is_settled boolean) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := current_setting('ringfence.depth');
    unsettled refcursor := 'ringfence_unsettled_' || of_depth;
BEGIN
    IF NOT is_settled THEN
        IF current_setting('ringfence.changed_rows') <> state #>> '{summary,earlier_rows}'
            OR NOT state #> '{summary,earlier_tables}' @> to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables()))
        THEN
            PERFORM ringfence.forbid_commit();
            RETURN;
        END IF;
    END IF;

    DELETE FROM ringfence.postponed_checks WHERE transaction_id = own_id AND depth = of_depth;
    IF state #>> '{outer,summary}' IS DISTINCT FROM 'on' THEN
        DELETE FROM ringfence.row_notes WHERE transaction_id = own_id;
    END IF;
    IF EXISTS (SELECT FROM pg_cursors WHERE name = unsettled::text) THEN
        CLOSE unsettled;
    END IF;
    PERFORM set_config('ringfence.summary', CASE WHEN is_settled AND state #>> '{attempt,approval,summary}' IS NOT NULL THEN 'closed' ELSE '' END, true);
END $$;

CREATE FUNCTION ringfence.summarize(state jsonb, changes ringfence.row_change[], unprotected oid[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    summary jsonb;
BEGIN
    summary := jsonb_strip_nulls(jsonb_build_object(
        'title', ringfence.title_of(subject, changes, cardinality(unprotected)),
        'account', nullif(left(state #>> '{attempt,account}', 256), ''),
        'tables', (SELECT coalesce(jsonb_agg('{"inserted": 0, "updated": 0, "deleted": 0}' || counts || jsonb_build_object('table', table_name)
                ORDER BY table_name COLLATE "C"), '[]')
            FROM (SELECT table_name, jsonb_object_agg(change, row_count) AS counts FROM ringfence.count_changes(changes) GROUP BY 1) AS counted),
        'unprotected_tables', (SELECT jsonb_agg(name ORDER BY name COLLATE "C") FROM unnest(unprotected) AS relation, ringfence.name_of(relation) AS name)));

    IF (SELECT count(*) > 50 OR count(*) > count(old_values) FROM unnest(changes) WHERE change IS NOT NULL) THEN
        RETURN summary;
    END IF;
    RETURN summary || jsonb_build_object('rows', (
        SELECT coalesce(jsonb_agg(ringfence.describe_row(item, table_name)
            ORDER BY ringfence.distance_of(item, subject), NOT is_parent, ordinal), '[]')
        FROM unnest(changes) AS item JOIN ringfence.protected_tables ON number = table_number WHERE change IS NOT NULL));
END $$;

CREATE FUNCTION ringfence.distance_of(item ringfence.row_change, subject text) RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN coalesce(item.old_resource, item.new_resource) = subject THEN 0
        WHEN starts_with(coalesce(item.old_resource, item.new_resource), subject || '/') THEN 1
        ELSE 2 END
$$;

CREATE FUNCTION ringfence.name_of(relation oid) RETURNS text LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT relation::regclass::text
$$;

CREATE FUNCTION ringfence.row_name(item ringfence.row_change) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(left(CASE item.change WHEN 'inserted' THEN item.new_values ELSE item.old_values END ->> item.shown[1], 256), '')
$$;

CREATE FUNCTION ringfence.describe_row(item ringfence.row_change, table_name text) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    names text[] := CASE item.change WHEN 'updated' THEN item.changed_columns ELSE item.shown END;
    present text[] := (SELECT ringfence.columns_of(relation) FROM pg_trigger JOIN pg_class ON pg_class.oid = tgrelid, CAST(tgrelid AS regclass) AS relation
        WHERE item.change = 'updated' AND tgname = 'ringfence_record' AND tgfoid = to_regproc('ringfence.record_' || item.table_number)
            AND NOT relispartition);
    columns jsonb := '[]';
    name text;
    sides jsonb;
BEGIN
    FOR name IN SELECT listed FROM unnest(names) AS listed ORDER BY array_position(coalesce(present, names), listed) LOOP
        SELECT jsonb_object_agg(side, left(shown_values->>name, 256))
            || CASE WHEN max(length(shown_values->>name)) > 256 THEN '{"truncated": true}'::jsonb ELSE '{}' END
        INTO sides FROM (VALUES ('old', item.old_values, 'inserted'), ('new', item.new_values, 'deleted')) AS known (side, shown_values, absent_if)
        WHERE shown_values ? name AND item.change <> absent_if;

        CONTINUE WHEN (sides IS NULL AND item.change <> 'updated') OR (sides->'old' = sides->'new' AND NOT sides ? 'truncated');
        columns := columns || (jsonb_build_object('name', name) || coalesce(sides, '{}'));
    END LOOP;
    RETURN jsonb_build_object('columns', columns) || jsonb_strip_nulls(jsonb_build_object('table', table_name,
        'resource', coalesce(item.old_resource, item.new_resource), 'change', item.change, 'name', ringfence.row_name(item)));
END $$;

CREATE FUNCTION ringfence.title_of(subject text, changes ringfence.row_change[], unprotected_tables integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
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
                ringfence.describe_rows(protected, row_count, name, resource) ORDER BY distance, NOT is_parent, row_count, table_name), ' and ')
            AS clause
        FROM groups JOIN ringfence.protected_tables AS protected ON number = table_number GROUP BY change)
    SELECT ringfence.list_of(array_agg(clause ORDER BY NOT has_own_row, distance, change), ', and ') INTO title FROM clauses;

    IF title IS NULL THEN
        RETURN 'Change no protected row' || replace(caveat, ', and', ', but');
    ELSIF length(title || caveat) > 256 THEN
        SELECT format('change %s in %s', ringfence.count_of(count(*), 'row'), ringfence.count_of(count(DISTINCT table_number), 'table'))
        INTO title FROM unnest(changes) WHERE change IS NOT NULL;
    END IF;
    title := regexp_replace(title, E'[\\u0001-\\u001f\\u007f-\\u009f\\u2028\\u2029]+', ' ', 'g');
    RETURN upper(left(title, 1) COLLATE "C") || substr(title, 2) || caveat;
END $$;

CREATE FUNCTION ringfence.count_of(number bigint, noun text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT number::text || ' ' || CASE
        WHEN number = 1 THEN noun
        WHEN noun ~ '(ss|us|x|ch|sh)$' THEN noun || 'es'
        WHEN noun ~ 's$' THEN noun
        WHEN noun ~ '[^aeiou]y$' THEN left(noun, -1) || 'ies'
        ELSE noun || 's' END
$$;

CREATE FUNCTION ringfence.describe_rows(protected ringfence.protected_tables, row_count bigint, name text, resource text) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN noun IS NULL OR NOT protected.is_parent THEN ringfence.count_of(row_count, 'row') || ' of ' || (parse_ident(protected.table_name))[2]
        WHEN row_count > 1 THEN ringfence.count_of(row_count, noun)
        WHEN ringfence.count_of(2, noun) = '2 ' || noun THEN coalesce(short_name || ' in ', 'row ' || key || ' of ', '1 row of ') || noun
        ELSE coalesce(noun || ' ' || coalesce(short_name, key), '1 ' || noun) END
    FROM (SELECT translate(substring(protected.family FROM '(?:^|/)([^/{}]+)/[{][}]$'), '_-', '  '), substring(resource FROM '[^/]*$'),
        CASE WHEN length(name) > 64 THEN left(name, 61) || '...' ELSE name END) AS words (noun, key, short_name)
$$;

CREATE FUNCTION ringfence.list_of(items text[], last_separator text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(nullif(array_to_string(items[:cardinality(items) - 1], ', '), '') || last_separator, '') || items[cardinality(items)]
$$;

CREATE FUNCTION ringfence.canonical_json(document jsonb) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF jsonb_typeof(document) = 'object' THEN
        RETURN (SELECT concat('{', string_agg(to_jsonb(key)::text || ':' || ringfence.canonical_json(value), ',' ORDER BY key COLLATE "C"), '}')
            FROM jsonb_each(document));
    ELSIF jsonb_typeof(document) = 'array' THEN
        RETURN (SELECT concat('[', string_agg(ringfence.canonical_json(value), ',' ORDER BY ordinality), ']')
            FROM jsonb_array_elements(document) WITH ORDINALITY);
    END IF;
    RETURN document::text;
END $$;

DO $$ BEGIN
    PERFORM ringfence.copy_privileges('ringfence.changes', 'ringfence.seal_key');
    PERFORM ringfence.copy_privileges('ringfence.unchecked_changes', 'ringfence.row_notes');
    PERFORM ringfence.copy_privileges('ringfence.unchecked_changes', 'ringfence.postponed_checks');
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
        rejection := CASE WHEN right(of_key, 5) = '.undo' THEN ringfence.lack_of_step(attempt) END;
        IF rejection IS NOT NULL THEN
            RETURN rejection;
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

CREATE OR REPLACE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    further jsonb := jsonb_strip_nulls(jsonb_build_object(
        'further_actions', nullif(attempt->'further_actions', '[]'), 'covers', nullif(attempt->'covers', '[]')));
    advice CONSTANT text := 'include that in the request for approval, as a job does if it calls this service directly; the gateway does not, '
        'unless its route has the `further_actions` and `covers` that `gateway init --guarded` drafts';
    other text;
BEGIN
    IF statement IS NULL THEN
        RETURN ringfence.refusal('approval_required', CASE WHEN further = '{}' THEN '{}'
            ELSE jsonb_build_object('detail', format('this write requires an approval that also names %s; %s', further, advice)) END);
    END IF;
    IF EXISTS (SELECT FROM ringfence.operations AS used
        WHERE used.cluster = statement->>'iss' AND used.tenant = statement->>'tenant'
            AND used.approval = statement->>'operation' AND used.key = statement->>'key'
            AND (used.principal, used.key) <> (claims->>'principal', attempt->>'key'))
    THEN
        RETURN ringfence.refusal('approval_consumed');
    END IF;
    IF EXISTS (SELECT FROM ringfence.withdrawals WHERE approval = statement->>'approval' AND cluster = statement->>'iss') THEN
        RETURN ringfence.refusal('approval_expired', '{"withdrawn": true}');
    END IF;
    other := CASE
        WHEN statement->>'requested_by' IS DISTINCT FROM claims->>'principal' THEN 'the principal'
        WHEN statement->>'fingerprint' IS DISTINCT FROM attempt->>'fingerprint' THEN 'the command'
        WHEN statement->>'key' IS DISTINCT FROM attempt->>'key' THEN 'the key'
        WHEN statement->>'resource' IS DISTINCT FROM attempt->>'resource' THEN 'the resource'
        WHEN statement->>'action' IS DISTINCT FROM attempt->>'action' THEN 'the action'
        WHEN statement->>'expected_version' IS NOT NULL
            AND versions <> jsonb_build_array(trim('"' FROM statement->>'expected_version')) THEN 'the version'
        WHEN statement->>'run' <> claims->>'sub' THEN 'the run'
    END;
    IF other IS NOT NULL THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', other));
    END IF;
    IF NOT statement @> further THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object(
            'what', CASE WHEN statement @> (further - 'covers') THEN 'the resource' ELSE 'the action' END,
            'detail', format('the approval must also name %s; %s', further, advice)));
    END IF;
    IF now_unix_ms >= (statement->>'exp')::bigint * 1000 THEN
        RETURN ringfence.refusal('approval_expired');
    END IF;
    RETURN NULL;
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
    IF current_setting('ringfence.open_key', true) <> '' AND split_part(current_setting('ringfence.deferred', true), ' ', 3) = (CASE
        WHEN current_setting('ringfence.summary', true) = 'on' THEN ringfence.current_write() #>> '{attempt,resource}'
        ELSE current_setting('ringfence.subject', true) END)
    THEN
        PERFORM ringfence.end_write();
    END IF;
    RETURN set_config('ringfence.deferred', '', true) = '';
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
            FROM unnest('{write, depth, subject, subject_state, subject_rows, subject_kind, open_key, writer, checks_positions, summary}'::text[]) AS name));
        writer := coalesce(nullif(current_setting('ringfence.writer', true), ''), writer);
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.subject_rows', '{}', true),
        set_config('ringfence.open_key', attempt->>'key', true), set_config('ringfence.writer', coalesce(writer, ''), true),
        set_config('ringfence.summary', '', true), set_config('ringfence.checks_positions', CASE WHEN ringfence.checks_positions(attempt) THEN 'on' ELSE '' END, true)) IS NULL;

    IF verdict->'protected' = 'true' OR ringfence.checks_positions(attempt) THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text) RETURNS jsonb LANGUAGE plpgsql AS $$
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
        IF ringfence.postpone(attempt, of_resource, 'out_of_scope') THEN
            RETURN NULL;
        END IF;
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow %s; check its mode and actions',
            coalesce('the action `' || (verdict->>'action') || '`', 'this action'));
    ELSIF verdict->'needs_approval' = 'true' AND NOT (CASE
        WHEN attempt->'summary' = 'true' AND ringfence.postpone(attempt, of_resource, 'approval_required') THEN true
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
            IF attempt->'summary' = 'true' THEN
                PERFORM ringfence.postpone(attempt, change.resource, 'approval_required')
                WHERE ringfence.cover(attempt || jsonb_build_object('resource', change.resource, 'covers', NULL))->'needs_approval' = 'true';
            END IF;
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

CREATE OR REPLACE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    has_summary boolean := current_setting('ringfence.summary', true) = 'on';
    ignored boolean;
BEGIN
    IF has_summary THEN
        PERFORM ringfence.run_deferred();
    END IF;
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

    IF has_summary THEN
        PERFORM ringfence.reject(ringfence.check_summary(state));
        PERFORM ringfence.end_summary(is_settled => true);
    END IF;
    ignored := ringfence.end_write() IS NULL;
    RETURN result;
END $$;

CREATE OR REPLACE FUNCTION ringfence.end_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF current_setting('ringfence.summary', true) = 'on' THEN
        PERFORM ringfence.end_summary(is_settled => false);
    END IF;
    ignored := set_config('ringfence.open_key', '', true) IS NULL;
    IF current_setting('ringfence.depth') <> '0' THEN
        PERFORM set_config('ringfence.' || key, value, true) FROM jsonb_each_text(ringfence.current_write()->'outer');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM set_config('ringfence.' || name, '', true)
    FROM unnest('{write, depth, subject, subject_state, open_key, writer, checks_positions, summary}'::text[]) AS name;
END $$;

DROP FUNCTION ringfence.protect;
CREATE FUNCTION ringfence.protect(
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
    PERFORM ringfence.create_recorder(relation, table_number, of_family, key.old_name, key.new_name, ignore, independent, show);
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
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected WHERE number = table_number;
END $$;

DROP FUNCTION ringfence.check_protectable;
CREATE FUNCTION ringfence.check_protectable(
    relation regclass, template text, ignore text[], independent text[] DEFAULT '{}', show text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    segment constant text := '(?![.][.]?(/|$))([A-Za-z0-9._:@+-]+|[A-Za-z0-9._:@+-]*[{][^{}]+[}][A-Za-z0-9._:@+-]*)';
    columns text[] := ringfence.template_columns(template);
    unknown text[] := ARRAY(SELECT unnest(columns || ignore || independent || show) EXCEPT SELECT unnest(ringfence.columns_of(relation)));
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

DROP FUNCTION ringfence.create_recorder;
CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, old_name text, new_name text, ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}'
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
                        NEW := written;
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
                BEGIN
                    %8$s
                    ignored := ringfence.note_row(%1$s, operation, TG_RELID, OLD.ctid, new_place, old_resource, new_resource,
                        OLD, NEW, independent IS NOT NULL, shown => %9$L) IS NULL;
                    ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent) IS NULL;
                END;
            ELSE
                %8$s
                ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent) IS NULL;
            END IF;
            RETURN NULL;
        END $body$, table_number, family, old_name, new_name, hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END, classify,
        ARRAY(SELECT name FROM unnest(show) WITH ORDINALITY AS listed (name, ordinal) GROUP BY name ORDER BY min(ordinal)));
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

DROP FUNCTION ringfence.installed_recorders;
CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (number integer, relation regclass, owner oid, family text, columns text[], ignore text[], independent text[], show text[])
LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(prosrc FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ARRAY(SELECT DISTINCT (parse_ident(name[1]))[1] FROM regexp_matches(prosrc, ' = OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        coalesce(regexp_replace(substring(prosrc FROM 'shown => E?''((?:[^'']|'''')*)'''), E'([''\\\\])\\1', E'\\1', 'g'), '{}')::text[]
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
                PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, key.old_name, key.new_name,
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

-- `protect` has already warned of each table's gaps. A summary lists a table that keeps its old trigger as unprotected.
DO $$
DECLARE
    own_level text := current_setting('client_min_messages');
    outdated regclass;
BEGIN
    SET LOCAL client_min_messages = error;
    PERFORM ringfence.refresh_protections();
    PERFORM set_config('client_min_messages', own_level, true);

    FOR outdated IN SELECT relation FROM ringfence.installed_recorders() JOIN pg_proc ON oid = to_regproc('ringfence.record_' || number)
        WHERE strpos(prosrc, 'ringfence.note_row') = 0 AND columns <@ ringfence.columns_of(relation)
    LOOP
        RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', outdated;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 23 $$;
INSERT INTO ringfence.migrations VALUES (23);
