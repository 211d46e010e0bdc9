-- A guard's work outside its writes and reads

-- Stores items of `/v1/fences?withdrawals=true`, both leases and withdrawals. Even without any, it notices a failover.
--
-- Returns the `instance` of `describe_database`. If that has changed, earlier items may be lost, and the guard needs a new snapshot.
CREATE FUNCTION ringfence.store_events(of_cluster text, of_tenant text, events jsonb, now_unix_ms bigint DEFAULT NULL) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    now_ms bigint := coalesce(now_unix_ms, ringfence.now_of('{}'));
BEGIN
    PERFORM ringfence.learn(of_cluster, of_tenant, events, now_ms);
    IF events @? '$[*].withdrawn' THEN
        PERFORM ringfence.withdraw(of_cluster, events, now_ms);
    END IF;
    RETURN ringfence.server_instance();
END $$;

-- Records the grant of a read, also in its compact form, so that older holders are rejected from now on.
--
-- The first grant of a cluster's incarnation locks every scope. With `only_new_incarnation`, a guard commits that ahead of the grant's write.
CREATE FUNCTION ringfence.observe_grant(claims jsonb, only_new_incarnation boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF only_new_incarnation AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = claims->>'iss' AND incarnation = claims->>'inc') THEN
        RETURN;
    END IF;
    PERFORM ringfence.observe(ringfence.expand_grant(claims));
END $$;

-- Evicts the responses that are older than `retention_ms`, and compacts the change records. Returns the number of those responses.
CREATE FUNCTION ringfence.maintain(of_cluster text, of_tenant text, retention_ms bigint, now_unix_ms bigint DEFAULT NULL) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ringfence.retire_before(of_cluster, of_tenant, coalesce(now_unix_ms, ringfence.now_of('{}')) - retention_ms);
END $$;

-- Describes the database. The parts that cost more, or need further privileges, are null unless the caller asks for them.
--   guard_id      The value of `Ringfence-Guard`, or null for a role that cannot answer lookups.
--   instance      Changes when the server starts, or when another server or a restored copy takes the database's place.
--   now_unix_ms   The server's clock.
--   undecided     With a cluster and a tenant, the result of `undecided_clusters`.
--   families      The families of the protected tables, sorted.
--   command_key   The key for the HMACs of credentials, in hexadecimal.
CREATE FUNCTION ringfence.describe_database(
    of_cluster text DEFAULT NULL, of_tenant text DEFAULT NULL, with_families boolean DEFAULT false, with_command_key boolean DEFAULT false,
    OUT guard_id text, OUT instance text, OUT now_unix_ms bigint, OUT undecided jsonb, OUT families text[], OUT command_key text
) LANGUAGE plpgsql AS $$
BEGIN
    instance := ringfence.server_instance();
    now_unix_ms := ringfence.now_of('{}');
    IF has_table_privilege('ringfence.installation', 'SELECT') THEN
        guard_id := ringfence.guard_id();
    END IF;

    IF of_cluster IS NOT NULL THEN
        undecided := ringfence.undecided_clusters(of_cluster, of_tenant);
    END IF;
    IF with_families THEN
        families := ARRAY(SELECT DISTINCT family FROM ringfence.protected_tables WHERE number > 0 ORDER BY 1);
    END IF;
    IF with_command_key THEN
        command_key := ringfence.command_key();
    END IF;
END $$;
