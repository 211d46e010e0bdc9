-- 8. Triggers

-- Fails the commit of an ordinary write that was admitted but not finished. Its `running` record has no deadline, so it would block
-- the resource forever.
CREATE FUNCTION ringfence.reject_unfinished() RETURNS trigger LANGUAGE plpgsql SET enable_seqscan = off AS $$
BEGIN
    IF (SELECT state = 'running' AND deadline_unix_ms IS NULL FROM ringfence.operations
        WHERE cluster = NEW.cluster AND tenant = NEW.tenant AND principal = NEW.principal AND key = NEW.key)
    THEN
        RAISE 'the write to % was admitted but not finished', NEW.resource USING ERRCODE = 'RF500',
            HINT = 'Call ringfence.finish or ringfence.free before the commit. For an external effect, set deadline_ms.';
    END IF;
    RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER unfinished AFTER INSERT ON ringfence.operations DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.state = 'running' AND NEW.deadline_unix_ms IS NULL) EXECUTE FUNCTION ringfence.reject_unfinished();

-- Limits `fence_holders` to the 100,000 highest fences of a cluster and tenant. A live lease whose row is deleted is bound again by
-- its next write. The function runs with its owner's privileges, so a service's role needs none for it. It skips locked rows, so
-- that concurrent writers do not wait for each other.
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

-- Lease IDs end in random base 32 digits, so one lease in 1,024 pays for the scan.
CREATE TRIGGER prune AFTER INSERT ON ringfence.fence_holders
    FOR EACH ROW WHEN (right(NEW.lease, 2) = '00') EXECUTE FUNCTION ringfence.prune_fence_holders();

-- An optional trigger function for a service's own tables. It rejects a change to a row unless this transaction has admitted a write
-- to the row's resource. Its arguments are the prefix of the resource ID and the column that has the rest:
--   CREATE TRIGGER guarded BEFORE UPDATE OR DELETE ON releases
--       FOR EACH ROW EXECUTE FUNCTION ringfence.refuse_unguarded('release', 'id');
-- It catches code that forgets the guard. It is not access control, because any session can set `ringfence.admitted`.
CREATE FUNCTION ringfence.refuse_unguarded() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE
    resource text := TG_ARGV[0] || '/' || (to_jsonb(OLD)->>TG_ARGV[1]);
BEGIN
    IF resource = ANY (string_to_array(current_setting('ringfence.admitted', true), E'\n')) THEN
        RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE 'precondition_required' USING ERRCODE = 'RF428',
        DETAIL = ringfence.refusal('precondition_required', jsonb_build_object('resource', resource))::text,
        HINT = 'call ringfence.admit in this transaction before the write';
END $$;
