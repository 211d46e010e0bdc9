-- Protecting a restored database

-- Protects a restored database. `claims` are those of a lease that was acquired after the restore, and all earlier grants of its
-- tenant are rejected. `scopes` limits that, unless they cover none of the resources that have been written. Returns a report.
CREATE FUNCTION ringfence.reseed(claims jsonb, scopes text[] DEFAULT '{**}') RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_fence bigint := (claims->>'fence')::bigint;
    previous_fence bigint;
    resources bigint;
    uncovered bigint;
BEGIN
    PERFORM ringfence.lock_scopes(of_cluster, of_tenant, '{}', true, true);
    PERFORM ringfence.reject_partial_restore();
    SELECT max(greatest(exclusive, shared, optimistic)) INTO previous_fence
    FROM ringfence.marks WHERE cluster = of_cluster AND tenant = of_tenant AND NOT is_announced;
    SELECT count(*), count(*) FILTER (WHERE NOT coalesce('**' = ANY (scopes) OR scopes && (ringfence.covering(resource) || resource), false))
    INTO resources, uncovered
    FROM (SELECT DISTINCT resource FROM ringfence.operations WHERE cluster = of_cluster AND tenant = of_tenant) AS written;
    IF uncovered = resources THEN
        scopes := '{**}';
        uncovered := 0;
    END IF;
    PERFORM ringfence.observe(ringfence.expand_grant(claims));
    PERFORM ringfence.learn(of_cluster, of_tenant, jsonb_build_array(jsonb_build_object('fence', of_fence,
        'scopes', (SELECT jsonb_agg(jsonb_build_object('s', scope, 'm', 'x')) FROM unnest(scopes) AS scope))), 0);
    DELETE FROM ringfence.fence_holders WHERE cluster = of_cluster AND tenant = of_tenant AND fence < of_fence AND '**' = ANY (scopes);
    RETURN jsonb_build_object('fence', of_fence, 'previous_fence', previous_fence, 'scopes', scopes, 'resources', resources,
        'uncovered', uncovered, 'version_floor', ringfence.skip_versions());
END $$;
