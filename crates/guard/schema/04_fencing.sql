-- 4. Fencing
--
-- A write is stale if a conflicting mark on an overlapping scope is higher than its fence. That comparison must stay true until the
-- write commits, so it is protected by locks. They are advisory locks on hashed names, which work for a scope that has no row yet,
-- write nothing, and end with the transaction.
--
-- Each resource `a/b` has two locks. `a/b` protects the marks of `a/b` and `a/b/**`, and `a/b/` protects the marks of all scopes
-- below it. A transaction takes a shared lock on the marks that it compares, and an exclusive lock on the marks that it raises. Writes
-- under known grants therefore do not wait for each other, and a newer grant waits for the writes that it would make stale. Each scope of a
-- grant has its own lock mode, so a job that raises its private scope `ringfence-job/N` still shares its collections with other jobs.
--
-- Transactions that raise marks below `a/b` must exclude those that compare `a/b/**`, but not each other. The lock `a/b/` therefore has
-- 16 parts. A comparison shares all of them, and a raise takes any one exclusively.
--
-- To prevent deadlocks, all locks are taken in sorted order, and each at once in the strongest mode that will be needed. The locks with
-- parts come last, so that a transaction that waits for a busy resource occupies no part.
--
-- The mode is chosen before the wait, during which another transaction may raise the mark. A transaction that then no longer needs its
-- exclusive lock releases all that it has just taken, by rolling back a block, and starts again. Otherwise all waiters would write in turn.

-- Records a grant without admitting a write, so that older holders are rejected from now on. A service calls it for a read that
-- carries a grant, and after it has rolled back a write. That rollback has also undone what the write had noticed, so this notices it again.
CREATE FUNCTION ringfence.observe(claims jsonb) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.see(claims);
    PERFORM ringfence.notice_failover();
    PERFORM ringfence.notice_layouts(), ringfence.notice_start() FROM ringfence.history WHERE is_only_row AND has_protected_tables;
END $$;

-- Raises the marks of all scopes of a grant, takes their locks, and checks the grant's fence. With `exclusively`, the locks are
-- exclusive even if no mark rises. Returns null if the grant is current, and otherwise what has superseded it:
--   {"kind": "life", "fence": 8}                                 The cluster has a newer incarnation.
--   {"kind": "grant", "scope": "a/b", "mode": "x", "fence": 8}   A conflicting lease has a higher fence.
--   {"kind": "end", "fence": 8}                                  The lease has ended.
--   {"kind": "end", "fence": 7, "duplicate": true}               Another lease has the same fence.
CREATE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_incarnation text := claims->>'inc';
    of_fence bigint := (claims->>'fence')::bigint;
    first_scope text := claims #>> '{scopes,0,s}';
    resource text;
    overlapping text[];
    is_new_incarnation boolean;
    newest ringfence.lives;
    entry record;
    marks record;
    conflicting record;
    highest_fence bigint := of_fence;
    superseded_by jsonb;
    ignored boolean;
BEGIN
    -- A newer incarnation replaces an older one, never the reverse. That makes all older grants stale, so it locks every scope.
    is_new_incarnation := NOT EXISTS (SELECT FROM ringfence.lives
        WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence));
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

    -- A grant with one exclusive scope whose mark is already high enough takes a shortcut. It gets the locks that `raise_marks` would
    -- take, so the full check below can follow without upgrading a lock.
    IF NOT is_new_incarnation AND jsonb_array_length(claims->'scopes') = 1 AND claims #>> '{scopes,0,m}' = 'x'
        AND EXISTS (SELECT FROM ringfence.marks
            WHERE scope = first_scope AND cluster = of_cluster AND tenant = of_tenant AND NOT is_announced AND exclusive >= of_fence)
    THEN
        ignored := ringfence.lock_scopes(of_cluster, of_tenant, ARRAY[first_scope], exclusively) IS NULL;
        resource := ringfence.resource_of(first_scope);
        overlapping := ringfence.covering(resource) || resource;
        IF EXISTS (SELECT FROM ringfence.current_holder(
            of_cluster, of_tenant, of_incarnation, claims->>'lease', of_fence, ARRAY[first_scope], overlapping))
        THEN
            IF first_scope = resource OR NOT ringfence.is_newer_below(
                of_cluster, of_tenant, of_fence, ARRAY[resource || '/'], ARRAY[resource || '0'], '{x}')
            THEN
                RETURN NULL;
            END IF;
        END IF;
    ELSIF NOT is_new_incarnation AND jsonb_array_length(claims->'scopes') = 1 AND claims #>> '{scopes,0,m}' = 'x' THEN
        -- The first write of such a grant does what `raise_marks` would, with a simpler query.
        ignored := ringfence.lock_scopes(of_cluster, of_tenant, ARRAY[first_scope], true) IS NULL;
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive) VALUES (of_cluster, of_tenant, first_scope, of_fence)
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
    SELECT * INTO newest FROM ringfence.lives WHERE cluster = of_cluster;
    IF newest.incarnation <> of_incarnation THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', newest.witness);
    END IF;

    -- Find the highest conflicting mark. A lease is granted as a whole, so one superseded scope makes the whole grant stale.
    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s, of_fence);
        CONTINUE WHEN coalesce(greatest(marks.exclusive, marks.shared, marks.optimistic), 0) <= highest_fence;
        SELECT mark.fence, mark.mode INTO conflicting
        FROM (VALUES ('x', marks.exclusive), ('s', marks.shared), ('o', marks.optimistic)) AS mark (mode, fence)
        WHERE mark.fence > highest_fence AND (entry.m = 'x' OR entry.m <> mark.mode) ORDER BY mark.fence DESC LIMIT 1;
        IF FOUND THEN
            highest_fence := conflicting.fence;
            superseded_by := jsonb_build_object(
                'kind', 'grant', 'scope', entry.s, 'mode', conflicting.mode, 'fence', highest_fence);
        END IF;
    END LOOP;

    -- The end of a lease with an exclusive scope shows in the marks. The end of any other lease is in `ends`.
    IF superseded_by IS NULL AND NOT claims @> '{"scopes": [{"m": "x"}]}' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO superseded_by
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = claims->>'lease' AND fence > of_fence;
    END IF;

    -- Bind the fence to this lease, unless another lease has presented it first or the grant may predate a failover.
    IF superseded_by IS NULL THEN
        INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease)
        SELECT of_cluster, of_tenant, of_fence, claims->>'lease'
        -- The margin of 5 s allows for a difference between the clocks of the cluster and the database.
        WHERE NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
            AND (coalesce((claims->>'iat')::numeric, 0) * 1000 < failover_unix_ms + 5000
                OR (timeline IS NOT NULL AND timeline <> ringfence.timeline())))
        ON CONFLICT DO NOTHING;
        SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) INTO superseded_by
        FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> claims->>'lease';
    END IF;
    RETURN superseded_by;
END $$;

-- The shortcut for a repeated grant whose scopes are all exclusive. Returns a row if the grant is current and there is nothing to
-- record for it. `overlapping` is as in `pass`, so the caller checks the scopes below a subtree. The function returns a set so that
-- PostgreSQL inlines it into the caller's query.
--
-- A row implies that the full check in `see` would accept the grant and write nothing:
--   - The grant's incarnation is the newest one.
--   - The fence is bound to this lease.
--   - The array has one element for each overlapping scope with a higher mark, and one for each of the grant's scopes whose mark is
--     the fence. It matches only if there is none of the first kind and all of the second. Every mode conflicts with `x`.
--   - The end of a lease with an exclusive scope raises its marks, so `ends` does not apply.
--   - `reseed` and `notice_failover` delete the bindings of the leases that they reject.
--
-- The caller must hold the locks of `lock_scopes` before its query starts. A transaction that presents a newer grant or replaces
-- the incarnation holds a conflicting lock, so it has either ended before the query's snapshot or waits for the write. Nothing is
-- cached in a table or a session, so a rollback, a restore, a replica, a pooler or an older guard has nothing to invalidate.
CREATE FUNCTION ringfence.current_holder(
    of_cluster text, of_tenant text, of_incarnation text, of_lease text, of_fence bigint, scopes text[], overlapping text[]
) RETURNS SETOF boolean LANGUAGE sql STABLE AS $$
    SELECT true FROM ringfence.fence_holders
    WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease
        AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_incarnation)
        AND array_fill(of_fence, ARRAY[cardinality(scopes)]) = ARRAY(
            SELECT greatest(exclusive, shared, optimistic) FROM ringfence.marks
            WHERE scope = ANY (overlapping) AND cluster = of_cluster AND tenant = of_tenant
                AND (greatest(exclusive, shared, optimistic) > of_fence OR (exclusive = of_fence AND NOT is_announced AND scope = ANY (scopes))))
$$;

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
CREATE FUNCTION ringfence.rising_scopes(of_cluster text, of_tenant text, entries jsonb, of_fence bigint, candidates text[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT entry.s FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint)
        LEFT JOIN LATERAL ringfence.marks_at(of_cluster, of_tenant, ARRAY[entry.s]) AS mark ON NOT is_announced
        WHERE entry.s = ANY (candidates) AND CASE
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

-- Returns whether a scope is the one by which the attempts of an optimistic job supersede each other.
CREATE FUNCTION ringfence.is_private(scope text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT scope COLLATE "C" ~ '^ringfence-job/[0-9]+$'
$$;

-- Takes a lock such as `a/b/`: one of its parts exclusively, or all of them shared.
CREATE FUNCTION ringfence.lock_below(lock_id bigint, rising boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF NOT rising THEN
        FOR part IN 0..15 LOOP
            ignored := pg_advisory_xact_lock_shared(lock_id # part) IS NULL;
        END LOOP;
        RETURN;
    END IF;
    -- PostgreSQL cannot wait for the first of several locks, and any one part may belong to a slow write. So this polls for about
    -- 0.1 s before it joins a queue, where comparisons cannot overtake it and `lock_timeout` applies.
    FOR pause_ms IN 1..14 LOOP
        FOR part IN 0..15 LOOP
            IF pg_try_advisory_xact_lock(lock_id # part) THEN
                RETURN;
            END IF;
        END LOOP;
        PERFORM pg_sleep(pause_ms / 1000.0);
    END LOOP;
    PERFORM pg_advisory_xact_lock(lock_id # (pg_backend_pid() % 16));
END $$;

-- Takes the locks that protect a comparison with the marks of `scopes`, and the exclusive locks that are needed to raise those among them
-- that are in `rising`. With `entering` (a new incarnation), it takes one exclusive lock for the whole cluster instead.
--
-- PostgreSQL's lock table has a fixed size. A call with over 32 scopes for which `reserve_locks` has no room therefore locks the top-level
-- subtrees that contain them, or the whole cluster if there are over 4 of those.
CREATE FUNCTION ringfence.lock_marks(of_cluster text, of_tenant text, scopes text[], rising text[], entering boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    cluster_lock bigint := hashtextextended(of_cluster, 0);
    tenant_seed bigint := hashtextextended(of_tenant, cluster_lock);
    lock_names text[] := '{}';
    exclusive_names text[] := '{}';
    scope text;
    is_rising boolean;
    segment text;
    prefix text;
    lock_name text;
    ignored boolean;
BEGIN
    -- Unless the service has its own limit, a long wait ends with SQLSTATE 55P03, which guards report as `busy`.
    IF current_setting('lock_timeout') = '0' THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    -- If the service's host dies, its locks are released without a wait for the TCP connection to time out.
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true) IS NULL;
    END IF;
    IF entering THEN
        PERFORM pg_advisory_xact_lock(cluster_lock);
        RETURN;
    END IF;

    -- Comparing `a/b` needs `a` and `a/b`, and comparing `a/b/**` also needs `a/b/`. Raising either needs `a/` and `a/b` exclusively.
    FOREACH scope IN ARRAY scopes LOOP
        is_rising := scope = ANY (rising);
        prefix := NULL;
        FOREACH segment IN ARRAY string_to_array(ringfence.resource_of(scope), '/') LOOP
            -- The cluster grants no subtree of private scopes, so no write compares one, and the 16 parts need not limit the jobs.
            IF is_rising AND prefix IS NOT NULL AND NOT ringfence.is_private(scope) THEN
                exclusive_names := exclusive_names || (prefix || '/');
            END IF;
            prefix := concat_ws('/', prefix, segment);
            lock_names := lock_names || prefix;
        END LOOP;
        IF right(scope, 3) = '/**' THEN
            lock_names := lock_names || (prefix || '/');
        END IF;
        IF is_rising THEN
            exclusive_names := exclusive_names || prefix;
        END IF;
    END LOOP;

    -- The shared locks of a single scope are already sorted.
    IF rising <> '{}' OR cardinality(scopes) > 1 THEN
        lock_names := ARRAY(SELECT name FROM unnest(lock_names || exclusive_names) AS name
            GROUP BY name ORDER BY right(name, 1) = '/', name COLLATE "C");
    END IF;

    IF cardinality(scopes) > 32 THEN
        IF NOT ringfence.reserve_locks((
            SELECT sum(CASE WHEN right(name, 1) = '/' AND name <> ALL (exclusive_names) THEN 16 ELSE 1 END) FROM unnest(lock_names) AS name))
        THEN
            scopes := ringfence.top_level_scopes(scopes);
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, ringfence.top_level_scopes(rising),
                cardinality(scopes) > 4 + (SELECT bool_or(ringfence.is_private(name))::integer FROM unnest(scopes) AS name));
            RETURN;
        END IF;
    END IF;

    ignored := pg_advisory_xact_lock_shared(cluster_lock) IS NULL;
    FOREACH lock_name IN ARRAY lock_names LOOP
        IF right(lock_name, 1) = '/' THEN
            -- The scopes of a grant do not overlap, so it never needs this lock in both modes.
            ignored := ringfence.lock_below(hashtextextended(lock_name, tenant_seed), lock_name = ANY (exclusive_names)) IS NULL;
        ELSIF lock_name = ANY (exclusive_names) THEN
            ignored := pg_advisory_xact_lock(hashtextextended(lock_name, tenant_seed)) IS NULL;
        ELSE
            ignored := pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) IS NULL;
        END IF;
    END LOOP;
END $$;

-- Calls `lock_marks` for scopes of which all or none rise.
CREATE FUNCTION ringfence.lock_scopes(
    of_cluster text, of_tenant text, scopes text[], rising boolean, entering boolean DEFAULT false
) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.lock_marks(of_cluster, of_tenant, scopes, CASE WHEN rising THEN scopes ELSE '{}' END, entering)
$$;

-- Reserves entries of PostgreSQL's lock table until the end of the transaction, or returns false without waiting. Large grants may use
-- three quarters of the entries that the table has for client connections. Each slot, a lock itself, stands for those of one connection.
CREATE FUNCTION ringfence.reserve_locks(entries bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    missing bigint := entries;
BEGIN
    -- A transaction that holds the locks of whole subtrees must not add those of their scopes, which come earlier in the order.
    IF current_setting('ringfence.lacks_room', true) = 'on' THEN
        RETURN false;
    END IF;
    FOR slot IN 1..current_setting('max_connections')::integer * 3 / 4 LOOP
        IF pg_try_advisory_xact_lock(hashtextextended('ringfence.slot ' || slot, 0)) THEN
            missing := missing - current_setting('max_locks_per_transaction')::integer;
        END IF;
        IF missing <= 0 THEN
            RETURN true;
        END IF;
    END LOOP;
    RAISE 'too few slots are free' USING ERRCODE = 'RF001';
EXCEPTION WHEN SQLSTATE 'RF001' THEN
    PERFORM set_config('ringfence.lacks_room', 'on', true);
    RETURN false;
END $$;

-- Returns the top-level subtrees that contain the scopes. A private scope stays as it is, because its subtree has those of all jobs.
CREATE FUNCTION ringfence.top_level_scopes(scopes text[]) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT DISTINCT CASE WHEN ringfence.is_private(name) THEN name ELSE split_part(name, '/', 1) || '/**' END
        FROM unnest(scopes) AS name)
$$;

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

-- Returns the subtrees that cover a resource: `a/**` and `a/b/**` for `a/b`.
CREATE FUNCTION ringfence.covering(resource text) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    above text := '';
    segment text;
    scopes text[] := '{}';
BEGIN
    FOREACH segment IN ARRAY string_to_array(resource, '/') LOOP
        above := above || segment || '/';
        scopes := scopes || (above || '**');
    END LOOP;
    RETURN scopes;
END $$;

-- Returns the resource of a scope: `a/b` for both `a/b` and `a/b/**`.
CREATE FUNCTION ringfence.resource_of(scope text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN right(scope, 3) = '/**' THEN left(scope, -3) ELSE scope END
$$;
