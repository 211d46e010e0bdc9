-- The records of other clusters that have used this database

-- Returns the other clusters that have used this database, except for those whose records were discarded.
--
-- A recreated cluster has a new ID, which is part of each record's primary key and of its stable key for a provider. Records therefore
-- never move to another cluster. They are looked up where they are.
CREATE FUNCTION ringfence.other_clusters(of_cluster text, of_tenant text) RETURNS TABLE (other text, is_adopted boolean)
LANGUAGE sql STABLE AS $$
    SELECT lives.cluster, decision IS NOT NULL FROM ringfence.lives
    LEFT JOIN ringfence.cluster_decisions AS decided
        ON decided.cluster = of_cluster AND tenant = of_tenant AND decided.other = lives.cluster
    -- The first condition lets a caller without sequential scans use the index.
    WHERE lives.cluster > '' AND lives.cluster <> of_cluster AND decision IS DISTINCT FROM 'discard'
$$;

-- Returns `[{"cluster", "records", "unresolved"}]` for the other clusters whose records await `decide_cluster`.
CREATE FUNCTION ringfence.undecided_clusters(of_cluster text, of_tenant text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('cluster', other, 'records', records, 'unresolved', unresolved) ORDER BY other), '[]')
    FROM ringfence.other_clusters(of_cluster, of_tenant), LATERAL (
        SELECT count(*) AS records, count(*) FILTER (WHERE state IN ('running', 'unknown')) AS unresolved
        FROM ringfence.operations WHERE cluster = other AND tenant = of_tenant AND NOT is_adopted) AS counted
    WHERE records > 0
$$;

-- Makes the guard of `of_cluster` `adopt` or `discard` the records of `of_other`. Neither changes a record, so the other cluster can
-- keep using them, and a decision can be replaced.
CREATE FUNCTION ringfence.decide_cluster(of_cluster text, of_tenant text, of_other text, of_decision text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(of_decision, '') NOT IN ('adopt', 'discard') THEN
        RAISE 'the decision is %; use adopt or discard', of_decision USING ERRCODE = 'RF400';
    END IF;
    IF of_other = of_cluster OR NOT EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_other) THEN
        RAISE '% is not another cluster that has used this database; see ringfence.undecided_clusters', of_other USING ERRCODE = 'RF400';
    END IF;
    INSERT INTO ringfence.cluster_decisions VALUES (of_cluster, of_tenant, of_other, of_decision)
    ON CONFLICT (cluster, tenant, other) DO UPDATE SET decision = of_decision;
END $$;

-- Returns the verdict for a key that has a record under another cluster, or null. Without a decision, only a record for the same resource
-- counts, so that clusters which share the database can have equal keys. An unknown effect is never started again, because its provider
-- knows it by another stable key.
CREATE FUNCTION ringfence.key_in_other_cluster(attempt jsonb, retention_ms bigint, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    candidate record;
    known ringfence.operations;
BEGIN
    FOR candidate IN SELECT * FROM ringfence.other_clusters(claims->>'iss', claims->>'tenant') ORDER BY other LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = candidate.other AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
        IF FOUND AND candidate.is_adopted THEN
            RETURN ringfence.earlier(known, attempt - 'lookup', retention_ms, now_unix_ms);
        ELSIF known.resource = attempt->>'resource' THEN
            RETURN ringfence.refusal('outcome_unknown', jsonb_build_object('other_cluster', known.cluster));
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- The same for the attempt's business key, and for an adopted effect that blocks its resource.
CREATE FUNCTION ringfence.resource_in_other_cluster(attempt jsonb, now_unix_ms bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_tenant text := attempt #>> '{grant,tenant}';
    -- With these expressions in a query, the planner would prefer the primary key while the table is small.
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
        -- As in `judge`, the first query spares most writes the second.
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
