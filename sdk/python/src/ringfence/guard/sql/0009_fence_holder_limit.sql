-- Limits `fence_holders` to the 100,000 highest fencing tokens of each cluster and tenant. A live lease whose row was
-- deleted is bound again by its next write.

DELETE FROM ringfence.fence_holders AS holder
USING (
    SELECT fence, cluster, tenant, row_number() OVER (PARTITION BY cluster, tenant ORDER BY fence DESC) AS rank
    FROM ringfence.fence_holders
) AS ranked
WHERE ranked.rank > 100000 AND (holder.fence, holder.cluster, holder.tenant) = (ranked.fence, ranked.cluster, ranked.tenant);

-- Runs with the owner's privileges, so that a service's role needs no new ones. Skipping locked rows keeps concurrent
-- writers from waiting for each other.
CREATE FUNCTION ringfence.prune_fence_holders() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lowest_kept bigint := (SELECT fence FROM ringfence.fence_holders
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant ORDER BY fence DESC OFFSET 99999 LIMIT 1);
BEGIN
    DELETE FROM ringfence.fence_holders WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND fence IN (
        SELECT fence FROM ringfence.fence_holders
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND fence < lowest_kept AND fence <> NEW.fence
        FOR UPDATE SKIP LOCKED);
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.prune_fence_holders() FROM PUBLIC;

-- Lease IDs end in random base 32 digits, so one lease in 1,024 pays for the scan. As a trigger, this also covers the
-- guards of earlier releases.
CREATE TRIGGER prune AFTER INSERT ON ringfence.fence_holders
    FOR EACH ROW WHEN (right(NEW.lease, 2) = '00') EXECUTE FUNCTION ringfence.prune_fence_holders();

INSERT INTO ringfence.migrations VALUES (9);
