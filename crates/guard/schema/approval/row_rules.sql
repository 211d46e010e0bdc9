-- Rules on the changed rows
--
-- A route such as `POST /products/bulk` has one action, whatever its handler does. So each changed resource also has the action `create`,
-- `edit` or `delete`, and the rules of a grant with `judges_rows` apply to that. A change of only parts, or of ignored columns, is an `edit`.
-- If a resource ends with more or fewer rows in a table, that is also a `create` or a `delete`. Replacing its rows, as an ORM does, is not.
-- A soft delete counts as the removal of its row. Restoring that row is an `edit` that adds one, because its resource has existed all along.
--
-- If a rule holds a change, a route with `summary` asks as `summaries.sql` describes. Any other asks with a summary of only its resources, and
-- the approved write must change the same ones.
--
-- A request cannot name what its handler has yet to do: a route that needs approval asks before its handler, and one in autocommit mode is
-- stopped at its first held change, because it may act on that. So an approved write that meets further held changes asks again. That
-- request includes the earlier one, and its statement alone takes the handler past all stops so far. The seal has these fields:
--   creates, edits, deletes   The actions whose rules the cluster applies to the request's `covers`, besides the route's own.
--   resources                 Without `summary`: for each stop, a digest of the resources changed so far and their actions. With
--                             `:open`, the handler had more to do, so the approval extends to more such changes in the same collections.
--   round                     From the second request on: its number. The cluster lets it replace an approved one with a lower number.
--   route                     The first request preceded the handler, and was approved by a `person` or an `allowance`.

-- The net effect of a write on one resource. `is_ignored` means that only ignored columns have changed. `part_actions` are those of
-- the rows that an edit has added or removed.
CREATE TYPE ringfence.resource_change AS (
    resource text COLLATE "C", family text COLLATE "C", table_number integer, action text, is_ignored boolean, part_actions text[]
);

-- Returns the rules by which an attempt's rows are judged, or null. A grant without `judges_rows` has them only for deletions on a route
-- with `summary`. It is from a cluster below level 17, or has passed through a Rust guard of 0.1.9.
CREATE FUNCTION ringfence.row_rules(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt #> '{grant,judges_rows}' = 'true' THEN
        RETURN coalesce(attempt #> '{grant,rules}', '[]');
    ELSIF attempt->'summary' = 'true' THEN
        RETURN (SELECT jsonb_agg(rule || '{"a": ["delete"]}' ORDER BY place)
            FROM jsonb_array_elements(attempt #> '{grant,deletions}') WITH ORDINALITY AS listed (rule, place));
    END IF;
    RETURN NULL;
END $$;

-- Returns the resources that the current write has changed after so many early checks. A resource exists while it has a row in its parent
-- table, or if its family has none, in any table. A resource that the write has created keeps that action, whatever follows.
CREATE FUNCTION ringfence.resource_changes(state jsonb, checks integer) RETURNS ringfence.resource_change[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    subject text := ringfence.subject();
    known_new jsonb := coalesce(state->'created', '{}') || coalesce(state->'inserted', '{}');
BEGIN
    RETURN ARRAY(
        WITH tables AS MATERIALIZED (
            SELECT number, family, is_parent, count(*) FILTER (WHERE is_parent) OVER (PARTITION BY family) AS parents,
                min(number) FILTER (WHERE is_parent) OVER (PARTITION BY family) AS parent_number
            FROM ringfence.protected_tables WHERE number > 0),
        by_table AS (
            SELECT resource, table_number AS number, sum(added_rows) AS added_rows, bool_or(added_rows > 0) AS has_added,
                bool_and(operation = 'RULES') AS is_ignored,
                count(*) FILTER (WHERE operation = 'HIDDEN') - count(*) FILTER (WHERE operation = 'UNHIDDEN') AS hidden_rows
            FROM ringfence.unchecked_changes
            WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
                AND (needs_grant OR operation IN ('RULES', 'HIDDEN', 'UNHIDDEN') OR (resource = subject AND operation <> 'UNCHANGED'))
            GROUP BY resource, table_number),
        noted AS (
            -- The action is that of the resource. Beside the table of its parts, an approver would take removed rows for updated ones.
            SELECT resource, min(family) AS family, coalesce(min(number) FILTER (WHERE decides), min(parent_number)) AS table_number,
                coalesce(sum(added_rows) FILTER (WHERE decides), 0) AS added, bool_or(decides AND has_added) AS has_added,
                bool_and(parents = 1) OR ringfence.is_parentless(resource) AS has_one_row, bool_and(is_ignored) AS is_ignored,
                bool_or(hidden_rows > 0 AND (is_parent OR ringfence.is_parentless(resource))) AS is_hidden,
                array_remove(ARRAY[CASE WHEN bool_or(added_rows > hidden_rows) THEN 'create' END,
                    CASE WHEN bool_or(added_rows < greatest(hidden_rows, 0)) THEN 'delete' END], NULL) AS part_actions
            FROM by_table JOIN tables USING (number), LATERAL (SELECT is_parent OR parents = 0 OR ringfence.is_parentless(resource)) AS role (decides)
            GROUP BY resource),
        judged AS MATERIALIZED (
            SELECT *, CASE
                WHEN added > 0 THEN CASE WHEN has_one_row THEN 'create' WHEN (ringfence.find_rows(resource)).row_count <= added THEN 'create' ELSE 'edit' END
                WHEN is_hidden THEN 'delete'
                WHEN added < 0 THEN CASE WHEN has_one_row THEN 'delete' WHEN (ringfence.find_rows(resource, false)).row_count = 0 THEN 'delete' ELSE 'edit' END
                WHEN NOT has_added OR ringfence.is_parentless(resource) THEN 'edit'
                -- Otherwise the write has removed its own row again.
                WHEN (ringfence.find_rows(resource, false)).stored_name IS NOT NULL THEN 'edit' END AS action
            FROM noted)
        SELECT (resource, family, table_number, action, is_ignored AND action = 'edit',
            CASE action WHEN 'edit' THEN part_actions ELSE '{}' END)::ringfence.resource_change FROM judged
        WHERE action = 'create' OR (action IS NOT NULL AND NOT known_new ? resource) ORDER BY resource);
END $$;

-- Returns the groups of changes that a rule holds or denies. `held_action` is their `action`, that of a part, or one of the route's. A null
-- `rule` means that the grant omits the rules on those resources. The attempt's grant must be expanded.
CREATE FUNCTION ringfence.held_changes(attempt jsonb, changes ringfence.resource_change[])
RETURNS TABLE (resources text[], action text, is_ignored boolean, held_action text, rule jsonb) LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    rules jsonb := ringfence.row_rules(attempt);
    own_actions text[] := ringfence.actions_of(attempt);
    own_rules jsonb[];
    row_actions text[];
    edit_rule jsonb;
BEGIN
    FOR resources, action, is_ignored, row_actions IN
        SELECT alike, kinds.action, kinds.is_ignored, kinds.action || part_actions
        FROM (SELECT item.action, item.is_ignored, part_actions, array_agg(item.resource) AS listed FROM unnest(changes) AS item GROUP BY 1, 2, 3) AS kinds,
            ringfence.alike_for(attempt, listed) AS alike
    LOOP
        IF attempt #> '{grant,omitted_rules}' ?| ARRAY['*', split_part(resources[1], '/', 1)]
            AND ringfence.cover(attempt || jsonb_build_object('resource', resources[1], 'covers', NULL))->>'error' = 'out_of_scope'
        THEN
            SELECT action, NULL INTO held_action, rule;
            RETURN NEXT;
            CONTINUE;
        END IF;

        -- Admission has judged the route's actions on its own resource.
        own_rules := '{}';
        FOREACH held_action IN ARRAY own_actions LOOP
            rule := ringfence.deciding_rule(rules, resources[1], held_action);
            own_rules := own_rules || rule;
            IF rule->'apr' = 'true' AND resources[1] <> attempt->>'resource' AND attempt #> '{grant,judges_rows}' = 'true' THEN
                RETURN NEXT;
            END IF;
        END LOOP;

        FOREACH held_action IN ARRAY row_actions LOOP
            rule := ringfence.deciding_rule(rules, resources[1], held_action);
            CONTINUE WHEN rule->'apr' IS DISTINCT FROM 'true' OR rule = ANY (own_rules);
            -- An exception for an action such as `restock` would be void if a later rule for all actions held the rows that it writes.
            CONTINUE WHEN rule->'a' IS NULL AND action <> 'delete' AND lower(own_actions[1] COLLATE "C") NOT IN ('create', 'edit', 'delete');

            -- An earlier exception for `edit` frees the parts. An earlier grant has no rules for them.
            IF held_action <> action THEN
                edit_rule := ringfence.deciding_rule(rules, resources[1], 'edit');
                CONTINUE WHEN attempt #> '{grant,judges_rows}' IS NULL OR edit_rule = rule OR (edit_rule->'apr' = 'false'
                    AND (SELECT listed FROM jsonb_array_elements(rules) AS listed WHERE listed IN (rule, edit_rule) LIMIT 1) = edit_rule);
            END IF;
            RETURN NEXT;
        END LOOP;
    END LOOP;
END $$;

-- Returns whether an attempt's statement is from `request_for_resources`.
CREATE FUNCTION ringfence.binds_resources(attempt jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(strpos(attempt #>> '{approval,summary,seal}', ';resources=') > 0, false)
$$;

-- Returns a field of the seal in an attempt's statement.
CREATE FUNCTION ringfence.sealed_field(attempt jsonb, name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT ringfence.seal_field(string_to_array(attempt #>> '{approval,summary,seal}', ';'), name)
$$;

-- Returns whether `check_rules` can still ask for the approval of the current write, which has no `summary`, or compare it with its seal.
CREATE FUNCTION ringfence.can_ask_for_resources(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(attempt #> '{grant,judges_rows}' = 'true' AND attempt->'summary' IS DISTINCT FROM 'true' AND attempt->>'deadline_ms' IS NULL
        AND (attempt #>> '{approval,summary}' IS NULL OR ringfence.binds_resources(attempt))
        AND ringfence.is_open(attempt) AND ringfence.write_depth() = 0, false)
$$;

-- Returns whether the attempt's statement approves a group of `held_changes`, whatever else the write changes.
CREATE FUNCTION ringfence.approves_group(attempt jsonb, resource text, needs_lease boolean, held_action text, rule jsonb) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    statement jsonb := nullif(attempt->'approval', 'null');
    first_approver text := ringfence.sealed_field(attempt, 'route');
    is_in_reach boolean;
BEGIN
    -- The handler must pass whatever the route's own approval let it pass, or it would be stopped at a change that its seal does not bind.
    IF first_approver IS NOT NULL AND attempt->>'deadline_ms' IS NULL THEN
        statement := jsonb_build_object('covers', attempt->'covers', 'by_allowance', first_approver = 'allowance' OR statement @> '{"by_allowance": true}');
    END IF;
    is_in_reach := starts_with(resource || '/', (attempt->>'resource') || '/') OR ringfence.is_covered(statement, resource);

    IF statement IS NULL THEN
        RETURN false;
    ELSIF statement ? 'summary' AND attempt->>'deadline_ms' IS NULL THEN
        -- `check_summary` holds the write to every row that its approver has seen.
        RETURN coalesce(attempt->'summary' = 'true', false);
    ELSIF attempt->'summary' = 'true' AND held_action = 'delete' AND held_action <> ALL (ringfence.actions_of(attempt)) THEN
        -- This route could have shown the deletion.
        RETURN is_in_reach AND coalesce(statement->'further_actions' ? 'delete', false);
    ELSIF statement->'by_allowance' = 'true' THEN
        -- No approver has seen the command, so the allowance stands in only for the rules on the route's own actions.
        RETURN EXISTS (SELECT FROM unnest(ringfence.actions_of(attempt)) AS own WHERE ringfence.matches_action(rule, own)
            AND (is_in_reach OR (NOT needs_lease AND rule = ringfence.deciding_rule(ringfence.row_rules(attempt), attempt->>'resource', own))));
    END IF;
    RETURN is_in_reach OR NOT needs_lease;
END $$;

-- Returns a rejection unless the rules allow these changes of the current write, or of an attempt that is about to begin an external
-- effect. `is_stopped` means that the handler has more to do. With `is_trial`, the changes are only the latest, and the result only shows
-- whether all must be checked.
CREATE FUNCTION ringfence.lack_of_rules(state jsonb, changes ringfence.resource_change[], is_stopped boolean, is_trial boolean DEFAULT false)
RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    is_open boolean := ringfence.is_open(attempt);
    -- These routes promise that nothing follows from a commit, so the end of the handler can name all resources.
    can_wait boolean := is_stopped AND (attempt @> '{"summary": true}' OR attempt @> '{"atomic": true}');
    item record;
    unleased text[] := '{}';
    -- Maps each resource to the actions for which a rule holds it.
    held jsonb := '{}';
    row_actions text[] := '{}';
    uses_statement boolean := false;
    rejection jsonb;
BEGIN
    FOR item IN SELECT * FROM ringfence.held_changes(attempt, changes) ORDER BY resources[1] COLLATE "C" LOOP
        IF item.rule IS NULL THEN
            unleased := unleased || item.resources;
        ELSIF item.rule->'deny' = 'true' THEN
            RETURN ringfence.denial_of(item.resources[1], item.held_action);
        ELSIF can_wait THEN
            CONTINUE;
        ELSIF ringfence.approves_group(attempt, item.resources[1], item.action <> 'create' AND NOT item.is_ignored, item.held_action, item.rule) THEN
            uses_statement := true;
        ELSIF is_open AND attempt->'summary' = 'true' THEN
            INSERT INTO ringfence.postponed_checks VALUES (txid_current(), ringfence.write_depth(),
                CASE WHEN item.held_action = ANY (ringfence.actions_of(attempt)) THEN 'own_action' ELSE item.held_action END, item.resources);
        ELSE
            SELECT held || jsonb_object_agg(resource, coalesce(held->resource, '[]') || to_jsonb(item.held_action)) INTO held
            FROM unnest(item.resources) AS resource;
            row_actions := row_actions || ARRAY(SELECT item.held_action WHERE item.held_action <> ALL (ringfence.actions_of(attempt) || row_actions));
        END IF;
    END LOOP;

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, ringfence.as_written(attempt, changes));
    END IF;
    -- Admission checks a statement only if it knows that the write needs one.
    IF (uses_statement OR (held <> '{}' AND attempt->>'approval' IS NOT NULL)) AND NOT state ? 'approved' AND NOT attempt @> '{"summary": true}' THEN
        rejection := ringfence.lack_of_sealed_approval(attempt,
            coalesce((attempt->>'now_unix_ms')::bigint, (1000 * date_part('epoch', transaction_timestamp()))::bigint));
    END IF;
    IF rejection IS NOT NULL OR held = '{}' THEN
        RETURN rejection;
    END IF;
    RETURN ringfence.lack_of_resource_approval(state, changes, held, row_actions, is_stopped, is_trial);
END $$;

-- Names a held change of a resource, or of any in a collection. An approved edit must not pass a later removal of parts that a rule holds.
CREATE FUNCTION ringfence.change_key(action text, held_action text, name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT action || ' ' || held_action || ' ' || name
$$;

-- Does the work of `lack_of_rules` for the `held` resources of a route without `summary`.
CREATE FUNCTION ringfence.lack_of_resource_approval(
    state jsonb, changes ringfence.resource_change[], held jsonb, row_actions text[], is_stopped boolean, is_trial boolean
) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    max_stops constant integer := 8;
    attempt jsonb := state->'attempt';
    passed_stops integer := coalesce((state->>'passed_stops')::integer, 0);
    stop text := (string_to_array(ringfence.sealed_field(attempt, 'resources'), ','))[passed_stops + 1];
    approved jsonb := coalesce(state->'approved', '{}');
    first ringfence.resource_change;
    is_whole boolean;
BEGIN
    SELECT * INTO first FROM unnest(changes) WHERE EXISTS (SELECT FROM jsonb_array_elements_text(held->resource) AS held_action
        WHERE NOT approved ?| ARRAY[ringfence.change_key(action, held_action, resource),
            ringfence.change_key(action, held_action, ringfence.collection_of(resource, family))])
    ORDER BY resource <> attempt->>'resource', resource LIMIT 1;
    IF NOT FOUND THEN
        RETURN NULL;
    ELSIF is_trial THEN
        RETURN '{}';
    END IF;

    IF passed_stops = max_stops OR NOT (ringfence.can_ask_for_resources(attempt) OR (state ? 'is_before_effect' AND stop IS NULL)) THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('resource', first.resource, 'detail', format(
            'the write would %s %s, which needs an approval that this route cannot ask for; make that change in a separate write, or ask '
            'the service''s owner to %s', first.action, first.resource, CASE
                WHEN passed_stops = max_stops THEN format('declare the route `atomic`, because it has already asked %s times', max_stops)
                WHEN attempt->>'approval' IS NOT NULL THEN 'add it to the route''s `covers`'
                ELSE 'make it in the handler of a route without an external effect' END)));
    ELSIF stop IS NULL THEN
        -- A statement that changes the route's own resource is usually the whole write, with its cascade.
        is_whole := NOT is_stopped OR first.resource = attempt->>'resource'
            OR (passed_stops = 0 AND EXISTS (SELECT FROM unnest(changes) WHERE resource = attempt->>'resource' AND action = 'delete'));
        RETURN ringfence.request_for_resources(attempt, changes, held, row_actions, is_open => NOT is_whole);
    ELSIF split_part(stop, ':', 1) <> ringfence.resources_digest(attempt, changes) THEN
        RETURN ringfence.outdated_approval(ARRAY(SELECT resource FROM unnest(changes) WHERE action <> 'create' LIMIT 64),
            'the write changes other resources than its approval names');
    END IF;

    SELECT approved || jsonb_object_agg(ringfence.change_key(action, held_action, name), true) INTO approved
    FROM unnest(changes), jsonb_array_elements_text(held->resource) AS held_action, LATERAL (VALUES (resource), (CASE WHEN resource <> attempt->>'resource'
        AND split_part(stop, ':', 2) = 'open' THEN ringfence.collection_of(resource, family) END)) AS names (name)
    WHERE name IS NOT NULL;
    PERFORM ringfence.set_state('write',
        (ringfence.current_write() || jsonb_build_object('approved', approved, 'passed_stops', passed_stops + 1))::text);
    RETURN NULL;
END $$;

-- Returns a rejection unless the rules allow the unchecked changes of the current write.
CREATE FUNCTION ringfence.check_rules(is_stopped boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    checks integer := coalesce((state->>'early_checks')::integer, 0);
BEGIN
    -- Checking all changes at each commit of a loop would take quadratic time.
    IF is_stopped AND checks > 0 THEN
        IF ringfence.lack_of_rules(state, ringfence.resource_changes(state, checks), is_stopped, is_trial => true) IS NULL THEN
            RETURN NULL;
        END IF;
    END IF;
    RETURN ringfence.lack_of_rules(state, ringfence.resource_changes(state, 0), is_stopped);
END $$;

-- Returns a rejection unless the rules let an external effect write its own resource, given the result of `compare_version`. After the
-- effect, it would be too late to ask.
CREATE FUNCTION ringfence.check_rules_before_effect(attempt jsonb, protection jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN ringfence.lack_of_rules(jsonb_build_object('attempt', attempt, 'is_before_effect', true), ARRAY(
        SELECT (protection->>'subject', family, number, CASE WHEN protection->>'version' IS NULL THEN 'create' ELSE 'edit' END,
            false, '{}')::ringfence.resource_change
        FROM ringfence.protected_tables WHERE protection->'families' ? family ORDER BY is_parent DESC, number LIMIT 1), is_stopped => false);
END $$;

-- Returns the argument of `scopes_for`. Only the route's own resource is certain to get the same ID when the write runs again.
CREATE FUNCTION ringfence.as_written(attempt jsonb, changes ringfence.resource_change[]) RETURNS ringfence.written_resource[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT (resource, family, action = 'create' AND resource <> attempt->>'resource', false)::ringfence.written_resource FROM unnest(changes))
$$;

-- Returns the field `resources` of a seal. New resources are bound by their number and their collections.
CREATE FUNCTION ringfence.resources_digest(attempt jsonb, changes ringfence.resource_change[]) RETURNS text LANGUAGE sql SET jit = off AS $$
    SELECT ringfence.short_digest(jsonb_build_array(
        ARRAY(SELECT concat_ws(' ', action, CASE WHEN action = 'create' THEN table_number::text ELSE resource END, part_actions) COLLATE "C"
            FROM unnest(changes) ORDER BY 1),
        ringfence.scopes_for(ARRAY(SELECT resource FROM unnest(changes) WHERE action = 'create'), ringfence.as_written(attempt, changes), 64))::text, 22)
$$;

-- Returns the fields of a seal that name these actions, each after a semicolon.
CREATE FUNCTION ringfence.action_fields(row_actions text[]) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(string_agg(';' || action || 's=1', '' ORDER BY action), '') FROM unnest(row_actions) AS action
$$;

-- Returns a sentence such as "Delete shop/products/7, and create 2 resources in shop/orders".
CREATE FUNCTION ringfence.resources_title(attempt jsonb, changes ringfence.resource_change[], is_open boolean) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    caveat text := CASE WHEN is_open THEN ', and possibly more of the same kind' ELSE '' END;
    title text;
BEGIN
    WITH groups AS (
        SELECT action, family, CASE WHEN bool_or('delete' = ANY (part_actions)) THEN ' (removing parts)' ELSE '' END AS note, CASE
            WHEN count(*) <= 3 AND (action <> 'create' OR bool_and(resource = attempt->>'resource')) THEN string_agg(resource, ', ' ORDER BY resource)
            ELSE concat(ringfence.count_of(count(*), 'resource'), ' in ' || nullif(rtrim(substring(family FROM '^(.*)[{]'), '/'), '')) END AS names
        FROM unnest(changes) GROUP BY action, family),
    clauses AS (SELECT action, action || ' ' || ringfence.list_of(array_agg(names || note ORDER BY family), ' and ') AS clause FROM groups GROUP BY action)
    SELECT ringfence.list_of(array_agg(clause ORDER BY array_position('{delete, edit, create}', action)), ', and ') INTO title FROM clauses;

    IF length(ringfence.with_action(attempt->>'action', title) || caveat) > 256 THEN
        SELECT string_agg(action || ' ' || ringfence.count_of(total, 'resource'), ', ' ORDER BY array_position('{delete, edit, create}', action))
        INTO title FROM (SELECT action, count(*) AS total FROM unnest(changes) GROUP BY action) AS counted;
    END IF;
    title := ringfence.with_action(attempt->>'action', replace(title, '{}', '*'));
    RETURN upper(left(title, 1) COLLATE "C") || substr(title, 2) || caveat;
END $$;

-- Returns the fields `round` and `route` for the request that follows an attempt's statement, each after a semicolon.
CREATE FUNCTION ringfence.round_fields(attempt jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN attempt->>'approval' IS NOT NULL THEN concat(';round=', coalesce(ringfence.sealed_field(attempt, 'round')::integer, 1) + 1,
        ';route=' || CASE WHEN ringfence.binds_resources(attempt) THEN ringfence.sealed_field(attempt, 'route')
            WHEN attempt #> '{approval,by_allowance}' = 'true' THEN 'allowance' ELSE 'person' END) END
$$;

-- Builds the rejection with which a route without `summary` asks for approval. Its summary has a row without columns for each resource.
-- If the attempt has a statement, the request also includes all that this has approved.
CREATE FUNCTION ringfence.request_for_resources(
    attempt jsonb, changes ringfence.resource_change[], held jsonb, row_actions text[], is_open boolean
) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    change_names constant jsonb := '{"create": "inserted", "edit": "updated", "delete": "deleted"}';
    stops text := concat_ws(',', ringfence.sealed_field(attempt, 'resources'),
        ringfence.resources_digest(attempt, changes) || CASE WHEN is_open THEN ':open' ELSE '' END);
    known_covers jsonb := (SELECT coalesce(jsonb_agg(DISTINCT scope), '[]')
        FROM (VALUES (attempt->'covers'), (attempt #> '{approval,covers}')) AS lists (list), jsonb_array_elements(nullif(list, 'null')) AS scope);
    covers text[];
    summary jsonb;
    entries jsonb;
    unbound text;
BEGIN
    row_actions := ARRAY(SELECT action FROM unnest('{create, edit, delete}'::text[]) AS action
        WHERE action = ANY (row_actions) OR ringfence.sealed_field(attempt, action || 's') IS NOT NULL);
    covers := ringfence.covers_for(jsonb_build_object('covers', known_covers), ARRAY(
        SELECT DISTINCT coalesce(CASE WHEN is_open AND resource <> attempt->>'resource' THEN ringfence.collection_of(resource, family) END, resource)
        FROM unnest(changes) WHERE held ? resource), ringfence.as_written(attempt, changes));
    summary := jsonb_strip_nulls(jsonb_build_object(
        'title', ringfence.resources_title(attempt, changes, strpos(stops, ':open') > 0), 'account', nullif(left(attempt->>'account', 256), ''),
        'tables', (SELECT jsonb_agg('{"inserted": 0, "updated": 0, "deleted": 0}' || counts || jsonb_build_object('table', table_name) ORDER BY table_name COLLATE "C")
            FROM (SELECT table_number, jsonb_object_agg(change_names->>action, total) AS counts
                FROM (SELECT table_number, action, count(*) AS total FROM unnest(changes) GROUP BY 1, 2) AS counted GROUP BY 1) AS by_table
            JOIN ringfence.protected_tables ON number = table_number)));

    IF cardinality(changes) <= 50 THEN
        SELECT jsonb_agg(jsonb_build_object('table', table_name, 'resource', resource, 'change', change_names->>action, 'columns', '[]'::jsonb) ORDER BY ordinality),
            string_agg((ordinality - 1) || ':r', ',' ORDER BY ordinality) FILTER (WHERE action = 'create' AND resource <> attempt->>'resource')
        INTO entries, unbound FROM unnest(changes) WITH ORDINALITY JOIN ringfence.protected_tables ON number = table_number;
    END IF;
    IF octet_length((summary || jsonb_build_object('rows', entries))::text) <= 16384 AND entries IS NOT NULL THEN
        summary := summary || jsonb_build_object('rows', entries);
    ELSE
        unbound := NULL;
    END IF;

    RETURN ringfence.approval_request(CASE WHEN octet_length(summary::text) <= 16384 THEN summary || jsonb_build_object('seal',
        ringfence.seal(attempt, ringfence.digest_of(ringfence.canonical_json(summary)), concat(';;', ringfence.action_fields(row_actions),
            ';resources=', stops, ringfence.round_fields(attempt), ';unbound=' || unbound))) END,
        covers, (ringfence.actions_of(attempt))[2:]);
END $$;
