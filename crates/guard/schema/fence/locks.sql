-- The locks of a write
--
-- The comparison of a fence with the marks must stay true until the write commits. It is protected by advisory locks on hashed names,
-- which work for a scope that has no row yet, write nothing, and end with the transaction.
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

-- Returns the ID of the advisory lock for an idempotency key. The lock makes a resend of a request wait for the outcome of
-- the first. It is taken after the scope locks. Its name contains a line feed, which the name of a scope lock never does.
CREATE FUNCTION ringfence.lock_of_key(of_cluster text, of_tenant text, of_principal text, of_key text) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(of_principal || E'\n' || of_key, hashtextextended(of_tenant, hashtextextended(of_cluster, 0)))
$$;

-- Makes the advisory locks that this session holds last until the end of the transaction. A guard commits after its handler has returned,
-- so a handler that unlocks after its own commit would otherwise let the next holder in before its changes are visible.
--
-- A session gets a lock that it already holds at once, even if others are queued for it. `pg_locks` does not show a lock's level, so the
-- transaction's own locks are taken again too, which has no effect. A rollback to an earlier savepoint undoes this call.
CREATE FUNCTION ringfence.retain_advisory_locks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- `objsubid` is 1 for a `bigint` key, whose halves are `classid` and `objid`, and 2 for a pair of integers.
    PERFORM CASE
        WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
        WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
        WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
        ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
    FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
END $$;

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
    IF ringfence.state('lacks_room') = 'on' THEN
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
    PERFORM ringfence.set_state('lacks_room', 'on');
    RETURN false;
END $$;

-- Returns how long an agent waits for a lock that a person may hold. `yield_to_people` explains the value.
CREATE FUNCTION ringfence.yield_timeout_ms() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ceil(1000 * date_part('epoch',
        least(current_setting('deadlock_timeout')::interval / 10, nullif(current_setting('lock_timeout'), '0')::interval)))::text
$$;
