-- 18. Rules on deletions
--
-- A route such as `POST /devices/bulk-delete` has another action than `delete`. With a summary, the guard knows which resources have
-- ceased to exist, and applies the grant's `deletions` to those. That claim has the rules on `delete`, whatever actions the lease allows.
-- The field `deletes` of the seal tells the cluster to apply them to the request's `covers`.

-- Returns the resources that have lost a row which decides whether they exist. `is_certain` means that it was their only such row.
CREATE FUNCTION ringfence.shrunk_resources(changes ringfence.row_change[]) RETURNS TABLE (resource text, is_certain boolean) LANGUAGE sql STABLE AS $$
    WITH deciding AS (
        SELECT number, parents = 1 AS is_certain
        FROM (SELECT *, count(*) FILTER (WHERE is_parent) OVER (PARTITION BY family) AS parents FROM ringfence.protected_tables) AS counted
        WHERE is_parent OR parents = 0),
    moved AS (
        SELECT old_resource, new_resource, is_certain FROM unnest(changes) JOIN deciding ON number = table_number
        WHERE change IS NOT NULL AND old_resource IS DISTINCT FROM new_resource)
    SELECT old_resource, is_certain FROM moved WHERE old_resource IS NOT NULL EXCEPT SELECT new_resource, is_certain FROM moved
$$;

-- Returns the deleted resources that need approval, and raises a rejection if a rule denies a deletion.
CREATE FUNCTION ringfence.held_deletions(attempt jsonb, changes ringfence.row_change[]) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    rules jsonb := attempt #> '{grant,deletions}';
    held text[] := '{}';
    alike text[];
    rule jsonb;
BEGIN
    FOR alike IN SELECT ringfence.group_alike(rules::text, ARRAY(SELECT resource FROM ringfence.shrunk_resources(changes)
        WHERE CASE WHEN is_certain THEN true ELSE (ringfence.find_rows(resource, needs_count => false)).row_count = 0 END))
    LOOP
        rule := ringfence.deciding_rule(rules, alike[1], 'delete');
        IF rule->'deny' = 'true' THEN
            PERFORM ringfence.reject(ringfence.denial(jsonb_build_object('action', 'delete', 'grant', jsonb_build_object('rules', rules)), alike[1]));
        ELSIF rule->'apr' = 'true' THEN
            held := held || alike;
        END IF;
    END LOOP;
    RETURN held;
END $$;

-- Returns whether the write may have a deletion that the rules hold, and that its own actions have not already named.
CREATE FUNCTION ringfence.may_hide_deletion(attempt jsonb) RETURNS boolean LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    IF attempt #> '{grant,deletions}' IS NULL OR EXISTS (SELECT FROM unnest(ringfence.actions_of(attempt)) AS action WHERE lower(action COLLATE "C") = 'delete') THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM ringfence.row_notes WHERE transaction_id = own_id AND old_resource IS NOT NULL AND old_resource IS DISTINCT FROM new_resource);
END $$;

-- Returns the first of these resources whose deletion a statement does not approve, or null.
CREATE FUNCTION ringfence.unapproved_deletion(statement jsonb, deleted text[]) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT min(alike[1]) FROM ringfence.group_alike(statement->>'covers', deleted) AS alike
    WHERE NOT (ringfence.is_covered(statement, alike[1]) AND (coalesce(statement->'further_actions' ? 'delete', false)
        OR ringfence.seal_field(string_to_array(statement #>> '{summary,seal}', ';'), 'deletes') IS NOT NULL))
$$;
