-- Periodic maintenance

-- Evicts the responses of operations that ended before `then_unix_ms`, and returns their number. The records remain, so that a
-- late retry is rejected instead of executed again. Guards call this periodically, so it also compacts the change records.
CREATE FUNCTION ringfence.retire_before(of_cluster text, of_tenant text, then_unix_ms bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    clusters text[] := of_cluster || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant) WHERE is_adopted);
    retired bigint;
BEGIN
    UPDATE ringfence.operations SET status = NULL, headers = NULL, body = NULL, without_answer = 'retired'
    WHERE cluster = ANY (clusters) AND tenant = of_tenant AND status IS NOT NULL AND ended_unix_ms < then_unix_ms;
    GET DIAGNOSTICS retired = ROW_COUNT;
    -- A record whose response was not stored has only its `kept_headers` to lose.
    UPDATE ringfence.operations SET headers = NULL
    WHERE cluster = ANY (clusters) AND tenant = of_tenant AND status IS NULL AND headers IS NOT NULL AND ended_unix_ms < then_unix_ms;
    PERFORM ringfence.compact_all() FROM ringfence.history WHERE has_protected_tables;
    RETURN retired;
END $$;
