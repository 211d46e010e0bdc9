-- A rejected body that is sent again after a direct read
--
-- The caller may have decided on the same body again, or may be repeating one that it has built from its old read. The guard cannot tell
-- which, so it checks for the harm that the second could do. With `RESOURCE;body=POSITION`, the write passes unless it changes a column that
-- another writer has changed since that position.

-- Returns the items of a resource's change records that a snapshot may not see, apart from those of `of_writer` and the current write.
-- With a null snapshot, the records may be incomplete.
CREATE FUNCTION ringfence.unseen_items(item ringfence.written_resource, seen txid_snapshot, of_writer uuid, disregards_independent boolean)
RETURNS text[] LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_ids bigint[] := ringfence.earlier_ids() || txid_current_if_assigned();
    present txid_snapshot := txid_current_snapshot();
    first_running bigint := txid_snapshot_xmin(seen);
    complete_since timestamptz := (SELECT max(columns_since) FROM ringfence.protected_tables WHERE number > 0 AND family = item.family);
BEGIN
    IF seen IS NULL THEN
        RETURN CASE WHEN ringfence.has_existed(item) THEN '{unknown}' ELSE '{}' END;
    END IF;

    -- The records are those of `has_unseen_change`. A sum stands only for those of its items that have a change from `first_running` on.
    RETURN ARRAY(
        SELECT DISTINCT CASE WHEN part.changed_at < complete_since THEN 'unknown' ELSE part.name END
        FROM ringfence.changes AS change, LATERAL (
            SELECT unnest(coalesce(changed, '{unknown}')), change.changed_at WHERE newest IS NULL
            UNION ALL
            SELECT key, (value->>1)::timestamptz FROM jsonb_each(newest) WHERE coalesce((value->>5)::bigint, newest_merged_id) >= first_running
        ) AS part (name, changed_at)
        WHERE resource = ANY (ARRAY[item.resource, CASE WHEN ringfence.has_existed(item) THEN item.family END])
            AND transaction_id >= first_running AND CASE
                WHEN txid_visible_in_snapshot(transaction_id, seen) OR newest_merged_id < first_running THEN false
                WHEN writer = of_writer OR (is_independent AND disregards_independent) THEN false
                WHEN transaction_id = ANY (own_ids) THEN newest_merged_id IS NOT NULL OR resource = item.family
                ELSE txid_visible_in_snapshot(transaction_id, present) END);
END $$;

-- Returns the items that this transaction has changed in a resource.
CREATE FUNCTION ringfence.own_items(of_resource text) RETURNS text[] LANGUAGE plpgsql STABLE SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
BEGIN
    RETURN ARRAY(SELECT DISTINCT unnest(coalesce(nullif(changed, '{}'), '{unknown}')) FROM ringfence.changes
        WHERE resource = of_resource AND transaction_id = own_id AND newest_merged_id IS NULL);
END $$;

-- Returns whether two changes of a resource may concern the same value. A generated column is not the caller's choice, and does not count.
-- A new key moves a row into or out of the resource.
CREATE FUNCTION ringfence.may_overlap(own text[], others text[], of_family text) RETURNS boolean LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    generated_items text[];
    key_items text[];
BEGIN
    SELECT coalesce(array_agg(item) FILTER (WHERE NOT is_key), '{}'), coalesce(array_agg(item) FILTER (WHERE is_key), '{}')
    INTO generated_items, key_items FROM (
        SELECT concat('updated ', relname, '.', attname) COLLATE "default" AS item, attname = ANY (columns) AS is_key
        FROM ringfence.installed_recorders() JOIN pg_class ON pg_class.oid = relation JOIN pg_attribute ON attrelid = relation
        WHERE family = of_family AND (attname = ANY (columns || generated) OR attgenerated <> '')) AS special;

    own := ARRAY(SELECT unnest(own) EXCEPT SELECT unnest(generated_items));
    others := ARRAY(SELECT unnest(others) EXCEPT SELECT unnest(generated_items));
    RETURN own <> '{}' AND others <> '{}' AND (own && others OR ringfence.lacks_columns(ARRAY[of_family])
        OR EXISTS (SELECT FROM unnest(own || others) AS item WHERE NOT starts_with(item, 'updated ') OR item = ANY (key_items)));
END $$;

-- Returns a rejection if an attempt with a `;body` item may undo a change in one of these resources. `is_before_handler` is for an external
-- effect, whose columns are unknown.
CREATE FUNCTION ringfence.check_same_body(attempt jsonb, written ringfence.written_resource[], is_before_handler boolean DEFAULT false)
RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    header text := translate(attempt->>'positions', E' \t', '');
    item record;
    writer text;
    others text[];
    rejection jsonb;
BEGIN
    IF (strpos(header, ';body=') > 0) IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    FOR item IN
        SELECT listed, listed.resource, listed.family, sent.value AS read_position
        FROM ringfence.position_items(header) AS sent JOIN unnest(written) AS listed ON sent.resource = listed.resource || ';body'
        WHERE sent.kind = 'body' ORDER BY listed.resource, sent.value
    LOOP
        -- The read of an outdated resource is older than the writer's own changes too.
        writer := CASE WHEN strpos(',' || header, ',' || item.resource || ';0=') = 0 THEN (ringfence.parse_positions(header)).writer END;
        others := ringfence.unseen_items(item.listed, ringfence.snapshot_of(item.read_position, ringfence.epoch()), writer::uuid,
            attempt @> '{"disregards_independent": true}');
        CONTINUE WHEN others = '{}'
            OR NOT ringfence.may_overlap(CASE WHEN is_before_handler THEN '{unknown}' ELSE ringfence.own_items(item.resource) END, others, item.family);

        rejection := ringfence.refusal('stale_version', jsonb_build_object('resource', item.resource, 'resources', ARRAY[item.resource],
            'same_body', true, 'detail', format('the body is that of a rejected write, and may undo a change to %s since the read on which that '
                'write was based, so another read does not help; build the body from the new read, %sor read and write inside '
                '`retry_on_conflict`', item.resource,
                -- `If-Match` applies only to the route's own resource.
                CASE WHEN is_before_handler OR item.resource = ringfence.subject() THEN 'confirm it with that read''s ETag in `If-Match`, ' END)));
        RETURN ringfence.explain_positions(rejection, attempt, concat_ws(',', item.read_position, 'writer=' || writer), written);
    END LOOP;
    RETURN NULL;
END $$;
