-- Replacing change records with their sum

-- Compacts a resource that this transaction is about to change, unless it has few records or the transaction has changed it before. The
-- limit keeps a small transaction from paying for a bulk statement. No other writer needs a sum of its own, because a position that does
-- not see the sum conflicts with that change anyway.
--
-- While any session holds an old snapshot, compacted records stay in the index. So this reads backwards only to the last sum, and 256
-- transactions further for those that were in progress then. A write with a writer ID reads all, because it leaves some behind its sums.
CREATE FUNCTION ringfence.compact_once(of_resource text, own_id bigint, independent boolean DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    -- Records that were restored from another server can have higher IDs.
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
    first_id bigint;
    newest_id bigint;
    places tid[];
BEGIN
    -- Under SERIALIZABLE, reading the records could make this transaction or another one fail.
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN;
    END IF;

    -- One query is enough for a new resource, and usually for a further row of the same one.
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
    WHERE weight > 1 AND is_independent IS NOT DISTINCT FROM independent AND ringfence.writer() IS NULL LIMIT 1;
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

    -- Under REPEATABLE READ, another transaction may have compacted these records since the snapshot. Catching that error takes a
    -- subtransaction, and many of those slow the whole server down, so only the first resource is compacted.
    IF ringfence.state('has_compacted') = 'on' THEN
        RETURN;
    END IF;
    PERFORM ringfence.set_state('has_compacted', 'on');
    BEGIN
        PERFORM ringfence.merge_before_change(of_resource, places);
    EXCEPTION WHEN serialization_failure THEN
        RETURN;
    END;
END $$;

-- Merges records for `compact_once`. If the transaction's write has a writer ID, its checks must come out as they would have, and so must
-- those of the run's later writes. So the writer gets a sum of its own, and these records stay:
--   - Those that the write's snapshot or its position has seen, but could not tell to have seen as parts of a sum.
--   - The newest of the rest, which shows `has_existed` that the resource is older than this transaction.
CREATE FUNCTION ringfence.merge_before_change(of_resource text, places tid[]) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    own_writer uuid := ringfence.writer();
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
    -- An approval has further positions, and the later transactions of a write count the records of its earlier ones.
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

-- Compacts a resource for a transaction that need not change it. The writer of the newest record gets a sum of its own, because its run
-- may write again from the same position. Any other run has either read that record or conflicts with it, so no older writer matters.
--
-- A position cannot tell that it has seen a sum while a transaction older than its newest part was open. So beside a writer's records, a
-- few others stay as they are.
CREATE FUNCTION ringfence.compact(
    of_resource text, max_records integer DEFAULT NULL, first_id bigint DEFAULT 0, last_id bigint DEFAULT 9223372036854775807,
    independent boolean DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    -- Records that were restored from another server can have higher IDs.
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

-- Replaces records with one that has their sum, so every snapshot sees the same version. It skips the records that another compaction has
-- locked, and therefore never waits. It keeps independent changes apart from the others, so that sales never look like an edit.
CREATE FUNCTION ringfence.merge_records(places tid[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.changes WHERE ctid = ANY (places) FOR UPDATE SKIP LOCKED))
        RETURNING resource, is_independent, writer, weight, coalesce(newest_merged_id, transaction_id) AS id, changed, actor, run, changed_at, newest),
    -- This keeps the records of a bulk statement from filling the array.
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
        SELECT jsonb_object_agg(item, jsonb_build_array(part.id, part.changed_at, actor, run, later_weight, (
            SELECT max(CASE WHEN newest IS NULL THEN transaction_id ELSE coalesce((newest->item->>5)::bigint, transaction_id) END)
            FROM unnest(records) WHERE coalesce(newest ? item, item = ANY (coalesce(changed, '{unknown}'))))))
        FROM ringfence.newest_changes(records, NULL) AS part)
    FROM summed;
END $$;

-- Compacts resources for a person's large statement, which has given each a record with these items. As in `compact_once`, no writer
-- needs a sum of its own, and the isolation level sets the same limits.
CREATE FUNCTION ringfence.compact_superseded(resources text[], items text[], independent boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.merge_superseded(resources, items, independent);
    ELSIF current_setting('transaction_isolation') = 'repeatable read' AND ringfence.state('has_compacted') IS NULL THEN
        PERFORM ringfence.set_state('has_compacted', 'on');
        BEGIN
            PERFORM ringfence.merge_superseded(resources, items, independent);
        EXCEPTION WHEN serialization_failure THEN
            RETURN;
        END;
    END IF;
END $$;

-- Merges the records that have no other items than these. The statement's own record is now the newest change of each, so the sum needs
-- no items, whose choice is most of the cost of `merge_records`. The limit keeps a small statement from paying for a much larger one.
CREATE FUNCTION ringfence.merge_superseded(resources text[], items text[], independent boolean) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    -- Records that were restored from another server can have higher IDs.
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.changes
            WHERE resource = ANY (resources) AND transaction_id <= last_id AND transaction_id <> own_id
                AND changed <@ items AND is_independent IS NOT DISTINCT FROM independent
            LIMIT 1000 + 16 * cardinality(resources) FOR UPDATE SKIP LOCKED))
        RETURNING resource, weight, coalesce(newest_merged_id, transaction_id) AS id, changed_at)
    INSERT INTO ringfence.changes (resource, weight, transaction_id, is_independent, newest_merged_id, changed, changed_at)
    SELECT resource, sum(weight), own_id, independent, max(id), '{}', min(changed_at) FROM merged GROUP BY resource;
END $$;

-- Compacts what writers have left, such as the records of SERIALIZABLE transactions. The time limit keeps a backlog from exceeding the
-- caller's timeout and being rolled back on every call.
CREATE FUNCTION ringfence.compact_all() RETURNS void LANGUAGE plpgsql AS $$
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
