-- High-water marks
--
-- A write is stale if a conflicting mark on an overlapping scope is higher than its fence. `locks.sql` keeps that comparison true until
-- the write commits.

-- Raises the marks of all scopes of a grant, takes their locks, and checks the grant's fence. With `exclusively`, the locks are
-- exclusive even if no mark rises. Returns null if the grant is current, and otherwise what has superseded it:
--   {"kind": "life", "fence": 8}                                 The cluster has a newer incarnation.
--   {"kind": "grant", "scope": "a/b", "mode": "x", "fence": 8}   A conflicting lease has a higher fence.
--   {"kind": "end", "fence": 8}                                  The lease has ended.
--   {"kind": "end", "fence": 7, "duplicate": true}               Another lease has the same fence.
CREATE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN ringfence.check_fence(claims, claims->>'iss', claims->>'tenant', claims->>'lease', (claims->>'fence')::bigint, exclusively);
END $$;

-- Does the work of `see`, for a caller that has already read these members of the claims.
CREATE FUNCTION ringfence.check_fence(claims jsonb, of_cluster text, of_tenant text, of_lease text, of_fence bigint, exclusively boolean)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_incarnation text := claims->>'inc';
    entries jsonb := claims->'scopes';
    of_hash bigint := hashtextextended(claims->>'scopes', 0);
    sorted record := ringfence.sort_scopes(entries);
    is_bound boolean;
    newest record;
    is_suspect boolean;
    subtree text;
    superseded_by jsonb;
    ignored boolean;
BEGIN
    PERFORM FROM ringfence.fence_holders
    WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease AND scopes_hash = of_hash
        AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_incarnation);
    is_bound := FOUND;
    IF is_bound AND NOT exclusively THEN
        ignored := ringfence.lock_marks(of_cluster, of_tenant, sorted.scopes, '{}', false) IS NULL;
    ELSE
        ignored := ringfence.present_grant(claims, exclusively) IS NULL;
    END IF;

    -- This query starts after the locks are held. A transaction that presents a newer grant or replaces the incarnation holds a
    -- conflicting lock, so it has either ended by now or waits for the write.
    SELECT incarnation, witness, EXISTS (SELECT FROM ringfence.marks WHERE scope = ANY (sorted.above) AND cluster = of_cluster AND tenant = of_tenant
        AND greatest(exclusive, shared, CASE WHEN scope = ANY (sorted.above_strict) THEN optimistic END) > of_fence) AS has_higher_mark
    INTO newest FROM ringfence.lives WHERE cluster = of_cluster;
    IF newest.incarnation <> of_incarnation THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', newest.witness);
    END IF;

    is_suspect := newest.has_higher_mark;
    FOREACH subtree IN ARRAY sorted.subtrees LOOP
        EXIT WHEN is_suspect;
        SELECT greatest(exclusive, shared, CASE WHEN subtree || '/**' = ANY (sorted.above_strict) THEN optimistic END) > of_fence INTO is_suspect
        FROM ringfence.newer_below(of_cluster, of_tenant, of_fence, subtree || '/', subtree || '0');
    END LOOP;
    IF is_suspect THEN
        superseded_by := ringfence.newer_grant(claims);
    END IF;

    -- The end of a lease with an exclusive scope shows in the marks. The end of any other lease is in `ends`.
    IF superseded_by IS NULL AND NOT entries @> '[{"m": "x"}]' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO superseded_by
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence;
    END IF;
    IF superseded_by IS NULL AND NOT is_bound THEN
        RETURN ringfence.bind_fence(claims, of_hash);
    END IF;
    RETURN superseded_by;
END $$;

-- Lists the `scopes` of a grant's entries, the resources of the `subtrees` among them, and the scopes that overlap an entry without being
-- below it. `above_strict` has those of the last kind whose optimistic mark can conflict, because their entry has another mode.
CREATE FUNCTION ringfence.sort_scopes(entries jsonb, OUT scopes text[], OUT subtrees text[], OUT above text[], OUT above_strict text[])
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    scope text;
    resource text;
    is_strict boolean;
    overlapping text;
BEGIN
    subtrees := '{}';
    FOR place IN 0..coalesce(jsonb_array_length(entries), 0) - 1 LOOP
        scope := entries->place->>'s';
        is_strict := entries->place->>'m' IS DISTINCT FROM 'o';
        resource := ringfence.resource_of(scope);
        scopes := scopes || scope;
        IF scope <> resource THEN
            subtrees := subtrees || resource;
        END IF;

        -- Appending single elements keeps a large grant linear.
        FOREACH overlapping IN ARRAY ringfence.covering(resource) || ARRAY[resource, '**'] LOOP
            above := above || overlapping;
            IF is_strict THEN
                above_strict := above_strict || overlapping;
            END IF;
        END LOOP;
    END LOOP;
    scopes := coalesce(scopes, '{}');
END $$;

-- Takes the locks of a grant that may be new to this database, raises its marks, and records its incarnation.
CREATE FUNCTION ringfence.present_grant(claims jsonb, exclusively boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_incarnation text := claims->>'inc';
    of_fence bigint := claims->>'fence';
    only_scope text := CASE WHEN claims #>> '{scopes,0,m}' = 'x' AND claims #> '{scopes,1}' IS NULL THEN claims #>> '{scopes,0,s}' END;
    is_new_incarnation boolean;
    must_rise boolean;
    ignored boolean;
BEGIN
    SELECT NOT EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence)),
        only_scope IS NOT NULL AND NOT EXISTS (SELECT FROM ringfence.marks
            WHERE scope = only_scope AND cluster = of_cluster AND tenant = of_tenant AND NOT is_announced AND exclusive >= of_fence)
    INTO is_new_incarnation, must_rise;

    -- A newer incarnation replaces an older one, never the reverse. That makes all older grants stale, so it locks every scope.
    IF is_new_incarnation THEN
        BEGIN
            PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
            IF EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence)) THEN
                RAISE 'another transaction has recorded the incarnation' USING ERRCODE = 'RF001';
            END IF;
        EXCEPTION WHEN SQLSTATE 'RF001' THEN
            is_new_incarnation := false;
        END;
    END IF;

    IF must_rise AND NOT is_new_incarnation THEN
        -- Most grants have one exclusive scope, which has no other holder to wait beside.
        ignored := ringfence.lock_marks(of_cluster, of_tenant, ARRAY[only_scope], ARRAY[only_scope], false) IS NULL;
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive) VALUES (of_cluster, of_tenant, only_scope, of_fence)
        ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive);
    ELSE
        PERFORM ringfence.raise_marks(of_cluster, of_tenant, claims->'scopes', of_fence, exclusively, is_new_incarnation);
    END IF;

    IF is_new_incarnation THEN
        INSERT INTO ringfence.lives AS known (cluster, incarnation, witness) VALUES (of_cluster, of_incarnation, of_fence)
        ON CONFLICT (cluster) DO UPDATE SET incarnation = excluded.incarnation, witness = excluded.witness
        WHERE known.incarnation <> excluded.incarnation AND known.witness <= excluded.witness;
        -- Each cluster has its own lock, so this one keeps two new clusters from missing each other.
        PERFORM FROM ringfence.history WHERE is_only_row AND NOT has_several_clusters FOR UPDATE;
        UPDATE ringfence.history SET has_several_clusters = true
        WHERE is_only_row AND NOT has_several_clusters AND EXISTS (SELECT FROM ringfence.lives WHERE cluster > '' AND cluster <> of_cluster);
    END IF;
END $$;

-- Returns the highest conflicting mark above a grant's fence, in the form of `see`, or null. A lease is granted as a whole, so one
-- superseded scope makes the whole grant stale.
CREATE FUNCTION ringfence.newer_grant(claims jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    of_fence bigint := claims->>'fence';
    highest_fence bigint := of_fence;
    entry record;
    marks record;
    conflicting record;
    superseded_by jsonb;
BEGIN
    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(claims->>'iss', claims->>'tenant', entry.s, of_fence);
        CONTINUE WHEN coalesce(greatest(marks.exclusive, marks.shared, marks.optimistic), 0) <= highest_fence;
        SELECT mark.fence, mark.mode INTO conflicting
        FROM (VALUES ('x', marks.exclusive), ('s', marks.shared), ('o', marks.optimistic)) AS mark (mode, fence)
        WHERE mark.fence > highest_fence AND (entry.m = 'x' OR entry.m <> mark.mode) ORDER BY mark.fence DESC LIMIT 1;
        IF FOUND THEN
            highest_fence := conflicting.fence;
            superseded_by := jsonb_build_object('kind', 'grant', 'scope', entry.s, 'mode', conflicting.mode, 'fence', highest_fence);
        END IF;
    END LOOP;
    RETURN superseded_by;
END $$;

-- Binds a fence to its lease, unless the grant may predate a failover. Returns the result of `see` if another lease has presented it first.
CREATE FUNCTION ringfence.bind_fence(claims jsonb, of_hash bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_lease text := claims->>'lease';
    of_fence bigint := claims->>'fence';
BEGIN
    INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease, scopes_hash)
    SELECT of_cluster, of_tenant, of_fence, of_lease, of_hash
    -- The margin of 5 s allows for a difference between the clocks of the cluster and the database.
    WHERE NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
        AND (coalesce((claims->>'iat')::numeric, 0) * 1000 < failover_unix_ms + 5000
            OR (timeline IS NOT NULL AND timeline <> ringfence.timeline())))
    ON CONFLICT DO NOTHING;
    IF FOUND THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> of_lease);
END $$;

-- Locks the scopes of `entries`, such as `[{"s": "a/b", "m": "x", "fence": 7}]`, and raises the marks that `rising_scopes` names.
-- `of_fence` applies to entries without a fence. `exclusively` is as in `see`, and `entering` as in `lock_marks`.
CREATE FUNCTION ringfence.raise_marks(
    of_cluster text, of_tenant text, entries jsonb, of_fence bigint DEFAULT NULL, exclusively boolean DEFAULT false,
    entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    scopes text[] := ARRAY(SELECT s FROM jsonb_to_recordset(entries) AS entry (s text));
    -- This read needs no lock. Marks never fall, so one that is high enough stays so, and the others are raised under the lock.
    rising text[] := ringfence.rising_scopes(of_cluster, of_tenant, entries, of_fence, scopes);
    locked text[];
BEGIN
    LOOP
        IF rising = '{}' OR exclusively OR entering THEN
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, CASE WHEN exclusively THEN scopes ELSE rising END, entering);
            EXIT;
        END IF;
        -- Each further round has fewer rising scopes.
        BEGIN
            locked := rising;
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, locked, false);
            rising := ringfence.rising_scopes(of_cluster, of_tenant, entries, of_fence, locked);
            EXIT WHEN rising @> locked;
            RAISE 'another transaction has raised a mark' USING ERRCODE = 'RF001';
        EXCEPTION WHEN SQLSTATE 'RF001' THEN
            NULL;
        END;
    END LOOP;

    -- The other rows stay untouched, because their row locks would make the holders of a scope wait for each other.
    IF rising <> '{}' THEN
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic)
        SELECT of_cluster, of_tenant, s, coalesce(max(seen) FILTER (WHERE m = 'x'), 0),
            coalesce(max(seen) FILTER (WHERE m = 's'), 0), coalesce(max(seen) FILTER (WHERE m = 'o'), 0)
        FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint),
            LATERAL (SELECT coalesce(fence, of_fence) AS seen) AS known
        WHERE s = ANY (rising) GROUP BY s
        ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
            shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic);
    END IF;
END $$;

-- Returns those of the `candidates` whose mark must rise for their entry. The other parameters are those of `raise_marks`.
--
-- Each send of a gateway's write has an optimistic scope of its own, which only a lookup with a higher fence shares. That mark would
-- reject nothing, and would cost a row for every write.
CREATE FUNCTION ringfence.rising_scopes(of_cluster text, of_tenant text, entries jsonb, of_fence bigint, candidates text[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT entry.s FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint)
        LEFT JOIN LATERAL ringfence.marks_at(of_cluster, of_tenant, ARRAY[entry.s]) AS mark ON NOT is_announced
        WHERE entry.s = ANY (candidates) AND CASE
            WHEN entry.m = 'o' AND starts_with(entry.s, 'ringfence-job/op_') THEN false
            WHEN CASE entry.m WHEN 'x' THEN exclusive WHEN 's' THEN shared ELSE optimistic END >= coalesce(entry.fence, of_fence) THEN false
            ELSE entry.m = 'x' OR NOT ringfence.joins_holders(of_cluster, of_tenant, entry.s, entry.m, coalesce(entry.fence, of_fence)) END);
END $$;

-- Returns whether a shared or optimistic lease can write beside the current holders without raising a mark, and so without waiting for
-- them. Its announcement already rejects older grants, so only their writes in progress remain. Such a write either raises its own mark,
-- under an exclusive lock for which this lease waits, or relies on a committed mark, which this function sees. So it is enough that there
-- is no conflicting mark, or that a later holder in this lease's mode has waited for the writes under it.
CREATE FUNCTION ringfence.joins_holders(of_cluster text, of_tenant text, of_scope text, mode text, of_fence bigint) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    announced bigint;
    presented bigint;
    highest record;
    conflicting bigint;
BEGIN
    SELECT max(fence) FILTER (WHERE is_announced), max(fence) FILTER (WHERE NOT is_announced) INTO announced, presented
    FROM ringfence.marks_at(of_cluster, of_tenant, ARRAY[of_scope]),
        LATERAL (SELECT CASE mode WHEN 's' THEN shared ELSE optimistic END AS fence) AS own;
    IF coalesce(announced, 0) < of_fence THEN
        RETURN false;
    END IF;
    -- A fence is bound only after its lease has waited once, so a late grant that was rejected does not make the lease wait again.
    IF EXISTS (SELECT FROM ringfence.fence_holders WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant) THEN
        RETURN true;
    END IF;
    highest := ringfence.overlapping(of_cluster, of_tenant, of_scope, coalesce(presented, 0) - 1);
    conflicting := greatest(highest.exclusive, CASE mode WHEN 's' THEN highest.optimistic ELSE highest.shared END);
    RETURN (conflicting = 0 OR presented > conflicting) IS TRUE;
END $$;

-- Returns the highest mark of each mode among the scopes that overlap `of_scope`. These are its resource, the subtrees that cover
-- that resource and, if `of_scope` is a subtree, the scopes below it that have a mark above `of_fence`. `0` is the character after `/`,
-- so it ends their range. A call that was waiting for a lock while migration 26 ran has no `of_fence`.
CREATE FUNCTION ringfence.overlapping(
    of_cluster text, of_tenant text, of_scope text, of_fence bigint DEFAULT -1,
    OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    resource text := ringfence.resource_of(of_scope);
    above text[] := ringfence.covering(resource) || ARRAY[resource, '**'];
BEGIN
    SELECT max(mark.exclusive), max(mark.shared), max(mark.optimistic) INTO exclusive, shared, optimistic
    FROM ringfence.marks_at(of_cluster, of_tenant, above) AS mark;
    IF of_scope <> resource THEN
        SELECT greatest(overlapping.exclusive, mark.exclusive), greatest(overlapping.shared, mark.shared),
            greatest(overlapping.optimistic, mark.optimistic)
        INTO exclusive, shared, optimistic
        FROM ringfence.newer_below(of_cluster, of_tenant, of_fence, resource || '/', resource || '0') AS mark;
    END IF;
END $$;

-- Returns the highest mark of each mode among the scopes of a subtree's range that have one above the fence, or nulls.
--
-- Marks are never deleted, so the range can be large. So can the set of newer marks under the same top-level name, if the subtree is a
-- small part of that. Either set has the answer, so this reads both up to a growing limit, until it has all of one.
CREATE FUNCTION ringfence.newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text, high text, OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    top_level text := of_cluster || ' ' || of_tenant || ' ' || split_part(low, '/', 1);
    max_marks bigint := 32;
    read_marks bigint;
BEGIN
    LOOP
        SELECT count(*), max(exclusive) FILTER (WHERE counts), max(shared) FILTER (WHERE counts), max(optimistic) FILTER (WHERE counts)
        INTO read_marks, exclusive, shared, optimistic FROM (
            SELECT *, cluster = of_cluster AND tenant = of_tenant AND scope >= low AND scope < high AS counts FROM ringfence.marks
            WHERE cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1) = top_level AND greatest(exclusive, shared, optimistic) > of_fence
            LIMIT max_marks) AS newer;
        EXIT WHEN read_marks < max_marks;

        SELECT count(*), max(exclusive) FILTER (WHERE counts), max(shared) FILTER (WHERE counts), max(optimistic) FILTER (WHERE counts)
        INTO read_marks, exclusive, shared, optimistic FROM (
            SELECT *, cluster = of_cluster AND tenant = of_tenant AND greatest(exclusive, shared, optimistic) > of_fence AS counts
            FROM ringfence.marks WHERE scope >= low AND scope < high LIMIT max_marks) AS below;
        EXIT WHEN read_marks < max_marks;
        max_marks := max_marks * 8;
    END LOOP;
END $$;

-- Returns the marks of the given scopes. `OFFSET 0` forces one index lookup per scope. Without it, a plan that was cached while the
-- table was small would keep reading all marks of the tenant.
CREATE FUNCTION ringfence.marks_at(of_cluster text, of_tenant text, scopes text[]) RETURNS SETOF ringfence.marks
LANGUAGE sql STABLE AS $$
    SELECT mark.* FROM unnest(scopes) AS name, LATERAL (
        SELECT * FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND scope = name OFFSET 0) AS mark
$$;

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
