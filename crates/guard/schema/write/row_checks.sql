-- Guarded writes to protected tables
--
-- `compare_version` checks the version at admission, `open_write` records the transaction as guarded, and `settle` checks the changed rows and
-- the version again. By then the handler holds its row locks. So a person has either committed, which `settle` sees, or writes after the
-- agent. The triggers only take notes, which leaves a handler no rejection to catch. A guard that sees its handler's errors sets
-- `check_statements` in the attempt, and `check_row` then stops the handler before it acts on a change that will be rolled back.

-- Returns a rejection unless an admitted attempt may also change this resource. Admission has checked the fence of the whole grant.
-- An approval extends to the resources below its own and to those in `covers`, unless a rule denies them. Admission has checked the
-- statement only if the attempt itself needs approval. A write with a summary learns of a missing scope or approval at its end.
-- That is then postponed for all of `alike`, the resource's group from `alike_for`. Without a summary, `check_rules` asks if it can.
CREATE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text, alike text[] DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('grant', claims, 'resource', of_resource, 'covers', NULL));
    denial jsonb := ringfence.denial(attempt, of_resource);
    blocker ringfence.operations;
    collection text;
    problem text;
BEGIN
    IF denial IS NOT NULL THEN
        RETURN denial;
    ELSIF verdict->>'error' = 'out_of_scope' THEN
        IF ringfence.postpone(attempt, coalesce(alike, ARRAY[of_resource]), 'out_of_scope') THEN
            RETURN NULL;
        END IF;
        collection := ringfence.collection_of_insertion(of_resource);
        problem := 'which no scope of the grant covers; acquire a lease that includes ' || coalesce(collection || ringfence.advice_on_insertions(), 'it');
        verdict := verdict || jsonb_strip_nulls(jsonb_build_object('scopes', nullif(ARRAY[collection], '{NULL}')));
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow %s; check its mode and actions',
            coalesce('the action `' || (verdict->>'action') || '`', 'this action'));
    ELSIF verdict->'needs_approval' = 'true' AND NOT (CASE
        WHEN attempt->'summary' = 'true' AND ringfence.postpone(attempt, coalesce(alike, ARRAY[of_resource]), 'approval_required') THEN true
        WHEN ringfence.can_ask_for_resources(attempt) THEN true
        ELSE (starts_with(of_resource, (attempt->>'resource') || '/') OR (claims @> '{"denials": true}' AND ringfence.is_covered(attempt, of_resource)))
            AND ringfence.cover(jsonb_set(attempt, '{grant}', claims)) @> '{"needs_approval": true}' END)
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write, or ' || CASE WHEN ringfence.is_covered(attempt, of_resource)
            THEN 'upgrade the cluster and renew the lease, because `covers` needs a grant that marks denials'
            ELSE 'ask the service''s owner to add it to the route''s `covers`, or to give the route `summary`' END;
    -- As in `judge`, the first query spares most writes the second.
    ELSIF EXISTS (SELECT FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
    THEN
        SELECT * INTO blocker FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown')
            AND without_answer IS NULL;
        IF NOT FOUND THEN
            RETURN NULL;
        END IF;
        verdict := ringfence.unresolved(blocker, ringfence.now_of('{}'));
        problem := 'on which another operation has no outcome yet; wait for it or resolve it';
    ELSE
        RETURN NULL;
    END IF;
    RETURN verdict || jsonb_build_object('resource', of_resource, 'detail', format('the write changes %s, %s', of_resource, problem));
END $$;

-- Returns the collection of a resource that this transaction has inserted, or null for any other. A retry may insert it under another ID.
CREATE FUNCTION ringfence.collection_of_insertion(of_resource text) RETURNS text LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    items text[] := ringfence.own_items(of_resource);
BEGIN
    RETURN (SELECT min(ringfence.collection_of(of_resource, family))
        FROM ringfence.protected_tables, concat((parse_ident(table_name))[2]) AS label
        WHERE is_parent AND of_resource ~ pattern AND 'inserted ' || label = ANY (items) AND 'deleted ' || label <> ALL (items));
END $$;

-- Raises a rejection unless an attempt may change the `existing` resources, and create the others, which need no lease.
CREATE FUNCTION ringfence.check_cover(attempt jsonb, existing text[], created text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    item record;
BEGIN
    FOR item IN
        SELECT alike, is_new FROM (VALUES (existing, false), (created, true)) AS kinds (resources, is_new), ringfence.alike_for(attempt, resources) AS alike
        WHERE resources <> '{}' ORDER BY alike[1] COLLATE "C"
    LOOP
        PERFORM ringfence.reject(CASE WHEN item.is_new THEN ringfence.denial(attempt, item.alike[1])
            ELSE ringfence.lack_of_cover(attempt, item.alike[1], item.alike) END);
    END LOOP;
END $$;

-- Raises a rejection unless the current write may make all of its unchecked changes.
CREATE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    -- This reads the notes before the loop deletes them. It is raised last, because reading again does not help a write outside its grant.
    conflict jsonb := CASE WHEN ringfence.notes_all_rows() THEN ringfence.check_positions() END;
    by_rules jsonb := CASE WHEN ringfence.has_rules() THEN ringfence.check_rules(is_stopped => false) END;
    needs_cover boolean := ringfence.note_written();
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := ringfence.write_depth();
    own_id bigint := txid_current();
    may_create boolean := ringfence.is_create_route(state) AND ringfence.has_added_rows();
    created_earlier jsonb := coalesce(state->'created', '{}');
    existing text[];
    created text[];
    unnamed text[];
    superseded_by jsonb;
    ignored boolean;
BEGIN
    IF needs_cover THEN
        WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *),
        changed AS MATERIALIZED (
            SELECT resource, CASE WHEN may_create AND bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource,
                    array_agg(table_number) FILTER (WHERE may_create), array_agg(added_rows) FILTER (WHERE may_create),
                    array_agg(removes_old_row) FILTER (WHERE may_create)) END AS is_new
            FROM taken WHERE needs_grant AND NOT created_earlier ? resource GROUP BY resource)
        SELECT array_agg(resource) FILTER (WHERE is_new IS NOT TRUE) AS existing, array_agg(resource) FILTER (WHERE is_new) AS created,
            (SELECT ARRAY[table_number::text, operation] FROM taken WHERE needs_grant AND resource IS NULL LIMIT 1) AS unnamed
        INTO existing, created, unnamed FROM changed;
    ELSE
        DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth;
    END IF;

    IF unnamed IS NOT NULL THEN
        PERFORM ringfence.reject_unnamed(unnamed[1]::integer, unnamed[2]);
    END IF;
    IF coalesce(existing, created) IS NOT NULL THEN
        PERFORM ringfence.check_cover(attempt, existing, created);
    END IF;
    -- A new resource needs no lease, but a dry run can ask for the approval that its rules require.
    IF created IS NOT NULL AND attempt->'summary' = 'true' THEN
        PERFORM ringfence.postpone(attempt, alike, 'approval_required') FROM ringfence.alike_for(attempt, created) AS alike
        WHERE ringfence.cover(attempt || jsonb_build_object('resource', alike[1], 'covers', NULL))->'needs_approval' = 'true';
    END IF;
    ignored := ringfence.reject_in_order(state, conflict, by_rules) IS NULL;

    -- The locks of an external effect ended with its claim, which blocks only its own resource.
    IF existing IS NOT NULL AND attempt->>'deadline_ms' IS NOT NULL THEN
        superseded_by := ringfence.see(attempt->'grant');
        PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', attempt #> '{grant,fence}',
            'newer', superseded_by, 'detail', 'the lease was lost during the write; acquire a new lease and reread the resources')))
        WHERE superseded_by IS NOT NULL;
    END IF;

    IF created IS NOT NULL THEN
        PERFORM ringfence.set_state('write', jsonb_set(state, '{created}', created_earlier || jsonb_object(created, created))::text);
    END IF;
    IF of_depth = 0 THEN
        ignored := ringfence.set_state('has_unchecked', '') IS NULL;
    END IF;
END $$;

-- Raises the rejection of a write's positions or that of its rules. Reading again does not help a denied write, and a stale one must not
-- reach an approver.
CREATE FUNCTION ringfence.reject_in_order(state jsonb, conflict jsonb, by_rules jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(conflict, by_rules) IS NULL THEN
        RETURN;
    END IF;
    IF by_rules->>'error' = 'approval_required' THEN
        PERFORM ringfence.reject(conflict);
        PERFORM ringfence.check_tables(state);
        PERFORM ringfence.check_version_so_far(state);
    END IF;
    PERFORM ringfence.reject(coalesce(by_rules, conflict));
END $$;

-- Rejects a change that names no resource, and that no grant can therefore cover.
CREATE FUNCTION ringfence.reject_unnamed(table_number integer, operation text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text := (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number);
BEGIN
    IF operation = 'ALTERED' THEN
        PERFORM ringfence.reject_altered(name);
    END IF;
    PERFORM ringfence.reject(ringfence.refusal('out_of_scope', jsonb_build_object('detail',
        format(CASE operation WHEN 'TRUNCATE' THEN 'the write truncates %s, which no grant covers; do that outside a guarded route'
            ELSE 'the write changes a row with a null key in %s, which no grant covers on this route; ask the service''s owner to '
                'make that change on a protected route that checks `positions`' END, name))));
END $$;

-- Checks the changes that no call has checked: those of a deferred trigger, and those of a guard that knows nothing of protected tables.
CREATE FUNCTION ringfence.check_at_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
DECLARE
    ignored boolean;
BEGIN
    IF EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = NEW.transaction_id) THEN
        PERFORM ringfence.check_changes();
    END IF;
    -- A nested write that made the constraints immediate has left the changes of the enclosing one, which checks them when it ends.
    IF ringfence.write_depth() = 0 THEN
        ignored := ringfence.set_state('has_unchecked', '') IS NULL;
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.check_at_commit() FROM PUBLIC;

CREATE CONSTRAINT TRIGGER covered AFTER INSERT ON ringfence.unchecked_changes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.is_first) EXECUTE FUNCTION ringfence.check_at_commit();
ALTER TABLE ringfence.unchecked_changes ENABLE ALWAYS TRIGGER covered;
