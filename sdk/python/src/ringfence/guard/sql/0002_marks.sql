-- What the database has seen of grants, and the locks that keep a newer one from slipping in between the comparison and
-- the commit.
--
-- The locks are advisory ones of the transaction, on hashed names: they write nothing, and are gone with the transaction.
-- Each resource `a/b`, whether or not anything is there, has two: `a/b` stands for the marks of `a/b` and `a/b/**`, `a/b/`
-- for those of all that is below. Whoever compares takes what the comparison reads, shared with others who do; whoever
-- raises a mark takes what stands for it alone. So writers that raise nothing never wait for each other, and a newer grant
-- waits for those whose comparison it could change. All are taken in one order, from the root down, each at once as
-- strongly as it will be needed: no circle can close.

-- A scope's resource: `a/b` of `a/b` and of `a/b/**`.
CREATE FUNCTION ringfence.resource_of(scope text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN right(scope, 3) = '/**' THEN left(scope, -3) ELSE scope END
$$;

-- The `/**` scopes that cover a resource: of `a/b` these are `a/**` and `a/b/**`.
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

-- Locks what a comparison at these scopes reads and, `rising`, what stands for their marks. `entering`: for all scopes of
-- the cluster, which is also what more scopes than the server may have locks for come to.
CREATE FUNCTION ringfence.lock_scopes(
    of_cluster text, of_tenant text, scopes text[], rising boolean, entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    of_all bigint := hashtextextended(of_cluster, 0);
    realm bigint := hashtextextended(of_tenant, of_all);
    names text[] := '{}';
    alone text[] := '{}';
    one text;
    segment text;
    node text;
    taken boolean;
    setting text;
BEGIN
    -- A service that sets no bound of its own does not wait for ever: error 55P03, which its callers are told as `busy`.
    IF current_setting('lock_timeout') = '0' THEN
        setting := set_config('lock_timeout', '3s', true);
    END IF;
    -- Nor does it hold what others wait for until somebody notices that its machine is gone.
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        setting := set_config('idle_in_transaction_session_timeout', '10s', true);
    END IF;
    IF entering OR cardinality(scopes) > 32 THEN
        PERFORM pg_advisory_xact_lock(of_all);
        RETURN;
    END IF;
    -- An assignment is computed without a query of its own, which `PERFORM` would be.
    taken := pg_advisory_xact_lock_shared(of_all) IS NULL;
    FOREACH one IN ARRAY scopes LOOP
        node := NULL;
        FOREACH segment IN ARRAY string_to_array(ringfence.resource_of(one), '/') LOOP
            IF rising AND node IS NOT NULL THEN
                alone := alone || (node || '/');
            END IF;
            node := concat_ws('/', node, segment);
            names := names || node;
        END LOOP;
        IF right(one, 3) = '/**' THEN
            names := names || (node || '/');
        END IF;
        IF rising THEN
            alone := alone || node;
        END IF;
    END LOOP;
    -- The names of one scope are in order as they are.
    IF rising OR cardinality(scopes) > 1 THEN
        names := ARRAY(SELECT DISTINCT name COLLATE "C" FROM unnest(names || alone) AS name ORDER BY 1);
    END IF;
    FOREACH one IN ARRAY names LOOP
        IF one = ANY (alone) THEN
            taken := pg_advisory_xact_lock(hashtextextended(one, realm)) IS NULL;
        ELSE
            taken := pg_advisory_xact_lock_shared(hashtextextended(one, realm)) IS NULL;
        END IF;
    END LOOP;
END $$;

-- The marks at some scopes, each looked up by itself: a plan that was made while there were few would else read all marks of
-- the tenant for good.
CREATE FUNCTION ringfence.marks_at(of_cluster text, of_tenant text, scopes text[]) RETURNS SETOF ringfence.marks
LANGUAGE sql STABLE AS $$
    SELECT mark.* FROM unnest(scopes) AS name, LATERAL (
        SELECT * FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND scope = name OFFSET 0) AS mark
$$;

-- Raises the marks of some scopes, `[{"s": "a/b", "m": "x", "fence": 7}]`, and locks what protects them. `of_fence` is
-- that of entries without one. `exclusively`: as strongly as if a mark rose, for an effect that nobody else may be in the
-- middle of.
CREATE FUNCTION ringfence.raise_marks(
    of_cluster text, of_tenant text, entries jsonb, of_fence bigint DEFAULT NULL, exclusively boolean DEFAULT false,
    entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    scopes text[];
    rising boolean;
BEGIN
    -- Marks only rise: what is high enough now is so for good, and what isn't is raised under the lock.
    SELECT array_agg(entry.s), bool_or(coalesce(
        CASE entry.m WHEN 'x' THEN exclusive WHEN 's' THEN shared ELSE optimistic END, 0) < coalesce(entry.fence, of_fence))
    INTO scopes, rising
    FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint)
    LEFT JOIN LATERAL ringfence.marks_at(of_cluster, of_tenant, ARRAY[entry.s]) AS mark ON true;
    PERFORM ringfence.lock_scopes(of_cluster, of_tenant, scopes, exclusively OR rising, entering);
    IF rising THEN
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic)
        SELECT of_cluster, of_tenant, s, coalesce(max(seen) FILTER (WHERE m = 'x'), 0),
            coalesce(max(seen) FILTER (WHERE m = 's'), 0), coalesce(max(seen) FILTER (WHERE m = 'o'), 0)
        FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint),
            LATERAL (SELECT coalesce(fence, of_fence) AS seen) AS known
        GROUP BY s
        ON CONFLICT (cluster, tenant, scope) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
            shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic);
    END IF;
END $$;

-- Raises the marks of all scopes of a grant (the claims of its JWT), and gives what is newer than it and does not go
-- together with it: `{"kind": "grant", "scope": "a/b", "mode": "x", "fence": 8}`, of kind `end` its own lease's, of
-- kind `life` that of a restored cluster; null: nothing.
CREATE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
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
    RETURN newer;
END $$;

-- The greatest marks at a scope, at every `/**` above it, and, for a `/**` scope, at its resource and all below it.
CREATE FUNCTION ringfence.overlapping(
    of_cluster text, of_tenant text, of_scope text, OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    resource text := ringfence.resource_of(of_scope);
    above text[] := ringfence.covering(resource) || resource;
BEGIN
    SELECT max(mark.exclusive), max(mark.shared), max(mark.optimistic) INTO exclusive, shared, optimistic
    FROM ringfence.marks_at(of_cluster, of_tenant, above) AS mark;
    IF of_scope <> resource THEN
        SELECT greatest(overlapping.exclusive, max(mark.exclusive)), greatest(overlapping.shared, max(mark.shared)),
            greatest(overlapping.optimistic, max(mark.optimistic))
        INTO exclusive, shared, optimistic
        FROM ringfence.marks AS mark
        WHERE mark.cluster = of_cluster AND mark.tenant = of_tenant
            AND mark.scope >= resource || '/' AND mark.scope < resource || '0';
    END IF;
END $$;

-- Takes in what the fences stream told: `[{"lease", "fence", "scopes": [{"s", "m"}], "ended", "end_fence"}]`. An
-- exclusive lease that did not end by a clean release raises its marks to `end_fence`; one without an exclusive scope is
-- remembered by its id for two hours, longer than any grant lives.
CREATE FUNCTION ringfence.learn(of_cluster text, of_tenant text, events jsonb, now_unix_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.raise_marks(of_cluster, of_tenant, (
        SELECT jsonb_agg(jsonb_build_object('s', s, 'm', m, 'fence', fence)) FROM (
            SELECT scope->>'s' AS s, scope->>'m' AS m, max(greatest((event->>'fence')::bigint,
                CASE WHEN scope->>'m' = 'x' AND event->>'ended' <> 'released' THEN (event->>'end_fence')::bigint END)) AS fence
            FROM jsonb_array_elements(events) AS event, jsonb_array_elements(event->'scopes') AS scope
            GROUP BY 1, 2) AS told))
    WHERE jsonb_array_length(events) > 0;
    DELETE FROM ringfence.ends WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.ends AS known (cluster, lease, fence, until_unix_ms)
    SELECT of_cluster, event->>'lease', max((event->>'end_fence')::bigint), now_unix_ms + 2 * 3600000
    FROM jsonb_array_elements(events) AS event
    WHERE event->>'ended' <> 'released' AND event->>'end_fence' IS NOT NULL
        AND NOT EXISTS (SELECT FROM jsonb_array_elements(event->'scopes') AS scope WHERE scope->>'m' = 'x')
    GROUP BY event->>'lease' ORDER BY event->>'lease'
    ON CONFLICT (cluster, lease) DO UPDATE SET
        fence = excluded.fence, until_unix_ms = greatest(known.until_unix_ms, excluded.until_unix_ms);
END $$;

UPDATE ringfence.schema_version SET version = 2;
