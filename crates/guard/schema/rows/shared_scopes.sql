-- Rows that a write has only read
--
-- A `shared` scope keeps other agents out, but not people. So a scope that names one protected resource is checked against the write's
-- position, like a resource that it changes. A subtree is not, because a busy one would never pass. The item `reads=checked` of
-- the header adds the resources that the caller has read directly, whether or not its lease covers them.
--
-- Admission checks first, which keeps a stale write from its handler and its approver. `settle` locks the rows and checks again, so a
-- person has either committed, which that check sees, or waits for the commit. An external effect and a route with its own version column
-- have no such second check, and lock the rows at their admission. `write/plain_reads.sql` spares most writes these checks.

-- Returns the shared scopes of an expanded grant that name one resource.
CREATE FUNCTION ringfence.shared_scopes(claims jsonb) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN ARRAY(SELECT s FROM jsonb_to_recordset(claims->'scopes') AS entry (s text, m text) WHERE m = 's' AND right(s, 3) <> '/**');
END $$;

-- Returns whether this role can use the protected tables of a resource, or null if it has none. A table in a schema that the role cannot
-- use belongs to another service, as one in another database does.
CREATE FUNCTION ringfence.can_use_tables(resource text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
BEGIN
    RETURN (SELECT bool_and(has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE'))
        FROM ringfence.tables_matching(resource, subtrees) WHERE number > 0 AND resource ~ pattern);
END $$;

-- Returns how long a write waits for the rows that it has only read. As in `yield_to_people`, the agent must lose a deadlock.
CREATE FUNCTION ringfence.shared_timeout_ms() RETURNS text LANGUAGE sql AS $$
    SELECT CASE WHEN clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7
        THEN ringfence.yield_timeout_ms() ELSE '1' END
$$;

-- Returns the resources of an attempt's shared scopes and checked reads, as the triggers spell them. `is_new` means that one has no row.
CREATE FUNCTION ringfence.shared_resources(attempt jsonb) RETURNS ringfence.written_resource[] LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    reads text[] := ringfence.checked_reads(attempt->>'positions');
    name text;
    tables record;
    stored_name text;
    shared ringfence.written_resource[] := '{}';
BEGIN
    -- The ordinary checks cover the route's own resource at the admission, and once the write has changed it.
    IF ringfence.checks_positions(attempt) AND (ringfence.is_open(attempt) IS NOT TRUE OR ringfence.has_changed_subject()) THEN
        reads := array_remove(reads, attempt->>'resource');
    END IF;

    FOR name IN
        SELECT DISTINCT scope COLLATE "C" FROM unnest(ringfence.shared_scopes(ringfence.expand_grant(attempt->'grant')) || reads) AS scope
        WHERE ringfence.can_use_tables(scope) ORDER BY 1
    LOOP
        tables := ringfence.tables_of(name);
        IF tables.has_new_layout THEN
            PERFORM ringfence.notice_layouts();
        END IF;
        stored_name := (ringfence.find_rows(name, needs_count => false)).stored_name;
        shared := shared || ARRAY(
            SELECT (coalesce(stored_name, name), family, stored_name IS NULL, false)::ringfence.written_resource FROM unnest(tables.families) AS family);
    END LOOP;
    RETURN shared;
END $$;

-- Returns a rejection if one of those resources has changed since the reads of the write or of its approval. A write without a position
-- is based on no read that could be checked. `is_final` means that the commit follows.
CREATE FUNCTION ringfence.check_shared(attempt jsonb, is_admitted boolean, is_final boolean DEFAULT false) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_checked_again boolean := attempt @> '{"compare": true}' AND attempt->>'deadline_ms' IS NULL;
    own_timeout text;
    shared ringfence.written_resource[];
    sent record;
    rejection jsonb;
BEGIN
    IF (attempt @> '{"grant": {"scopes": [{"m": "s"}]}}' OR attempt @> '{"grant": {"groups": [{"m": "s"}]}}'
            OR ringfence.has_checked_reads(attempt->>'positions')) IS NOT TRUE
        OR (is_admitted AND NOT is_checked_again)
    THEN
        RETURN NULL;
    END IF;

    -- A write that has already committed a part waits as a person does.
    own_timeout := current_setting('lock_timeout');
    PERFORM set_config('lock_timeout', CASE WHEN ringfence.is_continued(attempt) THEN own_timeout ELSE ringfence.shared_timeout_ms() END, true);
    shared := ringfence.shared_resources(attempt);
    PERFORM ringfence.lock_rows(resource, family) FROM unnest(shared) WHERE is_admitted OR NOT is_checked_again;
    IF is_final AND ringfence.has_further_reads(attempt->>'positions', attempt->>'resource') THEN
        PERFORM ringfence.lock_insertions(ARRAY(SELECT resource FROM unnest(shared)));
    END IF;
    PERFORM set_config('lock_timeout', own_timeout, true);
    IF shared = '{}' THEN
        RETURN NULL;
    END IF;

    sent := ringfence.parse_positions(attempt->>'positions');
    IF NOT sent.is_valid AND ringfence.has_checked_reads(attempt->>'positions') THEN
        RETURN ringfence.invalid_positions();
    END IF;
    -- A version shows that the caller has read, but not when. Only `settle` can tell whether a service with a summary gives positions.
    IF NOT sent.is_valid OR (sent.general = '{}' AND attempt #>> '{expected_versions,0}' IS NOT NULL
        AND (ringfence.checks_positions(attempt) OR (attempt->>'positions' IS NOT NULL AND (is_admitted OR NOT attempt @> '{"summary": true}'))))
    THEN
        RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail', format(
            'the lease has %s as `shared`, which only a valid `Ringfence-Read-Position` can check; copy that header from the response to '
            'your read, because an SDK adds it only to a write without `If-Match`', (shared[1]).resource)));
    END IF;

    rejection := ringfence.shared_conflict(attempt, attempt->>'positions', shared, 'the read on which this write is based');
    IF rejection IS NULL AND attempt->>'approval' IS NOT NULL THEN
        rejection := ringfence.shared_conflict(attempt, ringfence.approved_positions(attempt), shared,
            'the read on which the approval is based, so the write needs a new approval');
    END IF;
    RETURN rejection;
END $$;

-- Does the work of `check_shared` for the positions of one header.
CREATE FUNCTION ringfence.shared_conflict(attempt jsonb, header text, shared ringfence.written_resource[], basis text) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    result record := ringfence.find_conflicts(header, shared, attempt @> '{"disregards_independent": true}');
    problem text;
BEGIN
    IF NOT result.has_position OR result.resources = '{}' THEN
        RETURN NULL;
    END IF;
    problem := ringfence.describe_change(header, result.resources) || ' after ' || basis;
    IF NOT result.resources && ringfence.checked_reads(attempt->>'positions') THEN
        problem := replace(problem, '%s', '%s, which the lease has as `shared`,');
    END IF;
    RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources, problem, attempt), attempt, header, shared);
END $$;
