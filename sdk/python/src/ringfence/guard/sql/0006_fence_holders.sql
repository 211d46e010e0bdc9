-- Rejects a second lease that carries an already seen fencing token. A cluster can issue one only after a node was
-- restarted from an older copy of its data directory.

-- `schema_version` stays at 5 while 0.1.0 guards can use the schema. `migrations` lists the compatible steps after it.
CREATE TABLE ringfence.migrations (step integer PRIMARY KEY);

-- The first lease that presented each fencing token.
CREATE TABLE ringfence.fence_holders (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    fence bigint NOT NULL,
    lease text NOT NULL,
    PRIMARY KEY (fence, cluster, tenant)
);

-- Copies the privileges of one table to a new one, so that services keep working after another role has migrated.
CREATE FUNCTION ringfence.copy_privileges(source regclass, target regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    item record;
BEGIN
    FOR item IN
        SELECT acl.* FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) AS acl WHERE oid = source
    LOOP
        EXECUTE format('GRANT %s ON %s TO %s', item.privilege_type, target,
            CASE item.grantee WHEN 0 THEN 'PUBLIC' ELSE item.grantee::regrole::text END);
    END LOOP;
END $$;
DO $$ BEGIN
    PERFORM ringfence.copy_privileges('ringfence.schema_version', 'ringfence.migrations');
    PERFORM ringfence.copy_privileges('ringfence.marks', 'ringfence.fence_holders');
END $$;

-- As in step 2, and binds the fencing token to the lease. A duplicate has kind `end`, which 0.1.0 guards can decode.
CREATE OR REPLACE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_life text := claims->>'inc';
    of_fence bigint := (claims->>'fence')::bigint;
    entering boolean;
    life ringfence.lives;
    entry record;
    marks record;
    against record;
    highest bigint := of_fence;
    newer jsonb;
BEGIN
    -- A later life of the cluster replaces an earlier one, never the reverse.
    entering := NOT EXISTS (SELECT FROM ringfence.lives
        WHERE cluster = of_cluster AND (incarnation = of_life OR witness > of_fence));
    PERFORM ringfence.raise_marks(of_cluster, of_tenant, claims->'scopes', of_fence, exclusively, entering);
    IF entering THEN
        INSERT INTO ringfence.lives AS known (cluster, incarnation, witness) VALUES (of_cluster, of_life, of_fence)
        ON CONFLICT (cluster) DO UPDATE SET incarnation = excluded.incarnation, witness = excluded.witness
        WHERE known.incarnation <> excluded.incarnation AND known.witness <= excluded.witness;
    END IF;
    SELECT * INTO life FROM ringfence.lives WHERE cluster = of_cluster;
    IF life.incarnation <> of_life THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', life.witness);
    END IF;
    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s);
        CONTINUE WHEN coalesce(greatest(marks.exclusive, marks.shared, marks.optimistic), 0) <= highest;
        SELECT mark.fence, mark.mode INTO against
        FROM (VALUES ('x', marks.exclusive), ('s', marks.shared), ('o', marks.optimistic)) AS mark (mode, fence)
        WHERE mark.fence > highest AND (entry.m = 'x' OR entry.m <> mark.mode) ORDER BY mark.fence DESC LIMIT 1;
        IF FOUND THEN
            highest := against.fence;
            newer := jsonb_build_object('kind', 'grant', 'scope', entry.s, 'mode', against.mode, 'fence', highest);
        END IF;
    END LOOP;
    IF newer IS NULL AND NOT claims @> '{"scopes": [{"m": "x"}]}' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO newer
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = claims->>'lease' AND fence > of_fence;
    END IF;
    IF newer IS NULL THEN
        INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease)
        VALUES (of_cluster, of_tenant, of_fence, claims->>'lease') ON CONFLICT DO NOTHING;
        SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) INTO newer FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> claims->>'lease';
    END IF;
    RETURN newer;
END $$;

-- As in step 5, but only for the lease that holds the fencing token. 0.1.0 guards send no lease for exclusive grants.
CREATE OR REPLACE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_all bigint := hashtextextended(of_cluster, 0);
    realm bigint := hashtextextended(of_tenant, of_all);
    name text;
    setting text := set_config('lock_timeout', '3s', true);
    idle text := CASE WHEN current_setting('idle_in_transaction_session_timeout') = '0'
        THEN set_config('idle_in_transaction_session_timeout', '10s', true) END;
    taken boolean := pg_advisory_xact_lock_shared(of_all) IS NULL;
BEGIN
    FOREACH name IN ARRAY locks LOOP
        taken := pg_advisory_xact_lock_shared(hashtextextended(name, realm)) IS NULL;
    END LOOP;
    taken := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;
    -- A query of its own, so that it sees what was committed while this waited.
    IF EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_life)
        AND NOT EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        AND (
            SELECT bool_and(exclusive <= of_fence AND (shared <= of_fence OR scope = ANY (shared_only))
                    AND (optimistic <= of_fence OR scope = ANY (optimistic_only)))
                -- Its own marks are raised.
                AND cardinality(scopes) = count(*) FILTER (WHERE scope = ANY (scopes) AND of_fence <= CASE
                    WHEN scope = ANY (shared_only) THEN shared WHEN scope = ANY (optimistic_only) THEN optimistic
                    ELSE exclusive END)
            FROM ringfence.marks WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant)
    THEN
        -- Queries that few need are not even made ready for the others.
        IF (of_lease IS NULL OR EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
                    AND NOT EXISTS (SELECT FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence)))
            AND (cardinality(low) = 0 OR NOT ringfence.is_newer_below(of_cluster, of_tenant, of_fence, low, high, modes))
        THEN
            setting := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true);
            setting := set_config('lock_timeout', '1s', true);
            RETURN true;
        END IF;
    END IF;
    RAISE 'there is more to it' USING ERRCODE = 'RF001';
END $$;

INSERT INTO ringfence.migrations VALUES (6);
