-- The changes in a receipt
--
-- `settle` returns `written`, whose members a guard adds to its receipt:
--   changes         The first 64 resources that the write has changed, with its subject first, and at most 32 KiB.
--   change_count    The number of all of them, if `changes` is partial.
--   change_scopes   Then also scopes that cover all of them.
--   writer, transaction   Show the cluster which read positions conflict with the changes.
-- If the handler commits, each of its transactions adds its own entries. `changed` is a short form for the caller, if it has a writer ID,
-- and `created_resources` lists the new resources for it.
--
-- `check_changes` deletes the triggers' notes, so it first keeps their essence as `noted` in `current_write()`: the `count` of resources
-- besides the subject, the `rows` of the first ones, and the `ranges` of all.

-- Adds the unchecked changes of the current write to `noted`. Returns whether any of them needs a grant.
CREATE FUNCTION ringfence.note_written() RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    earlier jsonb;
    noted jsonb;
BEGIN
    -- Most writes change only their subject.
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
    RETURN ringfence.set_state('write', jsonb_set(ringfence.current_write(), '{noted}', noted)::text) IS NOT NULL;
END $$;

-- Returns the entry of a resource in which this transaction has changed these tables, by so many rows.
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
    -- As in `resource_changes`, only the rows of the tables that decide whether the resource exists can create or delete it.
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

-- Returns the narrowest subtree, of at most three segments, that has all resources from `first` to `last`. They share their first segment.
CREATE FUNCTION ringfence.scope_of_range(first text, last text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT scope FROM unnest((ringfence.covering(first))[:3]) WITH ORDINALITY AS above (scope, depth)
    WHERE depth = 1 OR first = last OR (starts_with(first, left(scope, -2)) AND starts_with(last, left(scope, -2))) ORDER BY depth DESC LIMIT 1
$$;

-- Returns whether a receipt can list a resource. A new row needs no lease, so its name can be too long for a resource ID, and the cluster
-- would reject the receipt.
CREATE FUNCTION ringfence.fits_receipt(resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT octet_length(resource) <= 512 AND cardinality(string_to_array(resource, '/')) <= 16
$$;

-- Returns `written` for the current write, whose changes have been checked, or null if it has changed no protected row.
CREATE FUNCTION ringfence.written(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET jit = off AS $$
DECLARE
    max_bytes CONSTANT integer := 32768;
    earlier jsonb := nullif(ringfence.earlier_commit() #> '{result,written}', 'null');
    changes jsonb := coalesce(earlier->'changes', '[]');
    total bigint := coalesce((earlier->>'change_count')::bigint, jsonb_array_length(changes)) + coalesce((state #>> '{noted,count}')::bigint, 0);
    subject text := CASE WHEN ringfence.has_changed_subject() THEN ringfence.subject() END;
    subject_rows jsonb;
    item record;
    entry jsonb;
    result jsonb;
BEGIN
    IF subject IS NULL AND NOT state ? 'noted' THEN
        RETURN earlier;
    END IF;
    total := total + (subject IS NOT NULL)::integer;
    subject_rows := ringfence.subject_rows();

    -- Most writes change only their subject, and need no query to sort their resources.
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

    result := jsonb_strip_nulls(jsonb_build_object('changes', changes, 'writer', ringfence.writer(),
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

-- Calls `settle` for a route that keeps its own version, as `finish` would, and returns `written`.
CREATE FUNCTION ringfence.settle_written(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN ringfence.is_open(attempt) THEN ringfence.settle(attempt)->'written' END;
END $$;

-- Returns `Ringfence-Changed`, a JSON array of the existing resources that the current write has changed. Its caller needs a new read
-- before it saves its read of one. `*` ends a partial list. The limit is 1 KiB, because nginx has 4 KiB for all headers of a response.
CREATE FUNCTION ringfence.changed_header(state jsonb, written jsonb) RETURNS text LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    names jsonb := coalesce(jsonb_path_query_array(written, '$.changes[*] ? (@.kind != "created").resource'), '[]');
    others jsonb := coalesce(state->'nested_changes', '[]') || coalesce((ringfence.earlier_commit() #>> '{result,changed}')::jsonb, '[]');
    is_partial boolean := coalesce(written ? 'change_count', false) OR others ? '*';
BEGIN
    -- Most writes have one transaction and few changes, and need no query.
    IF others = '[]' AND NOT is_partial AND ringfence.earlier_commit() IS NULL AND octet_length(names::text) <= 1024 THEN
        RETURN names::text;
    END IF;

    RETURN ringfence.list_header((names || others) - ARRAY(SELECT jsonb_array_elements_text(ringfence.created_in(written))), is_partial);
END $$;

-- Returns `Ringfence-Created`, which lists the new resources in the same form, or null if there are none. A caller that has lost the
-- response learns their IDs from it, even if the body is not stored.
CREATE FUNCTION ringfence.created_header(state jsonb, written jsonb) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    names jsonb := ringfence.created_in(written) || coalesce(state->'nested_creations', '[]')
        || coalesce((ringfence.earlier_commit() #>> '{result,created_resources}')::jsonb, '[]');
    is_partial boolean := names ? '*' OR (coalesce(written ? 'change_count', false) AND ringfence.has_added_rows());
BEGIN
    IF names = '[]' AND NOT is_partial THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.list_header(names, is_partial);
END $$;

CREATE FUNCTION ringfence.created_in(written jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(jsonb_path_query_array(written, '$.changes[*] ? (@.kind == "created").resource'), '[]')
$$;

-- Returns a JSON array of as many of these names as fit into 1 KiB, each once.
CREATE FUNCTION ringfence.list_header(names jsonb, is_partial boolean) RETURNS text LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(jsonb_agg(name ORDER BY place) FILTER (WHERE bytes <= 1016), '[]')
            || CASE WHEN is_partial OR max(bytes) > 1016 THEN '["*"]'::jsonb ELSE '[]' END
        FROM (
            SELECT name, min(place) AS place, sum(octet_length(name) + 4) OVER (ORDER BY min(place)) AS bytes
            FROM jsonb_array_elements_text(names - '*') WITH ORDINALITY AS listed (name, place) GROUP BY name) AS sized)::text;
END $$;

-- Adds the changed resources to a receipt, and the ETag of a protected one, given the result of `settle`.
CREATE FUNCTION ringfence.with_result(receipt jsonb, result jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    added jsonb := coalesce(nullif(result->'written', 'null'), '{}');
    etag text := '"' || (result->>'version') || '"';
BEGIN
    IF etag IS NOT NULL THEN
        added := added || jsonb_object(ARRAY['resulting_etag', etag]);
    ELSIF result->'protected' = 'true' THEN
        receipt := receipt - 'resulting_etag';
    END IF;
    RETURN receipt || added;
END $$;

-- Queues a receipt for the audit journal. It is unsigned JSON, and so has another topic than those of the previous release's guards.
CREATE FUNCTION ringfence.queue_receipt(of_cluster text, of_tenant text, receipt jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body) VALUES (of_cluster, of_tenant, 'ringfence/receipts/2', '', receipt);
END $$;
