-- The resources and actions that a grant allows

-- Finds the grant's entry for the resource and checks the action. Returns a rejection, or a `permitted` verdict that says whether
-- the write needs approval. A shared lease never allows a write, and a grant that may only propose allows only a preview.
CREATE FUNCTION ringfence.cover(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    resource text := attempt->>'resource';
    claims jsonb := attempt->'grant';
    entry jsonb;
BEGIN
    IF attempt->>'further_actions' IS NOT NULL OR attempt->>'covers' IS NOT NULL THEN
        RETURN ringfence.cover_further(attempt);
    END IF;

    entry := ringfence.entry_for(claims->'scopes', resource);
    IF entry IS NULL THEN
        RETURN ringfence.refusal('out_of_scope');
    END IF;
    IF entry->>'m' = 's' OR NOT coalesce(entry->'a', '["*"]') ?| ARRAY['*', attempt->>'action']
        OR (coalesce(claims->>'authority', 'write') <> 'write' AND NOT coalesce((attempt->>'preview')::boolean, false))
    THEN
        RETURN ringfence.refusal('action_not_permitted');
    END IF;
    RETURN jsonb_build_object('verdict', 'permitted', 'scope', entry->>'s', 'mode', entry->>'m', 'needs_approval',
        lower(coalesce(entry->>'apr', '[]') COLLATE "C")::jsonb ?| ARRAY['*', lower((attempt->>'action') COLLATE "C")]
            AND (claims->'rules' IS NULL OR ringfence.rules_require_approval(claims->'rules', resource, attempt->>'action')));
END $$;

-- Returns the entry whose scope covers a resource, or null. `a/b/**` covers `a/b` and every resource that starts with `a/b/`.
CREATE FUNCTION ringfence.entry_for(entries jsonb, resource text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    scope text;
BEGIN
    FOR place IN 0..jsonb_array_length(entries) - 1 LOOP
        scope := entries->place->>'s';
        IF scope = resource THEN
            RETURN entries->place;
        ELSIF right(scope, 3) = '/**' AND starts_with(resource || '/', left(scope, -2)) THEN
            RETURN entries->place;
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

-- Returns true only if `cover` would permit the action on this entry without an approval.
CREATE FUNCTION ringfence.allows_freely(claims jsonb, entry jsonb, action text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (entry->>'m' <> 's' AND coalesce(claims->>'authority', 'write') = 'write' AND coalesce(entry->'a', '["*"]') ?| ARRAY['*', action]
        AND coalesce(entry->'apr', '[]') = '[]') IS TRUE
$$;

-- Returns the attempt's own action, followed by those that its route has added.
CREATE FUNCTION ringfence.actions_of(attempt jsonb) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt->>'further_actions' IS NULL THEN
        RETURN ARRAY[attempt->>'action'];
    END IF;
    RETURN ARRAY[attempt->>'action'] || ARRAY(SELECT jsonb_array_elements_text(attempt->'further_actions'));
END $$;

-- Does the work of `cover` for an attempt with `further_actions` or `covers`.
CREATE FUNCTION ringfence.cover_further(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    plain jsonb := attempt - 'further_actions' - 'covers';
    verdict jsonb := ringfence.cover(plain);
    needs_approval boolean := verdict->'needs_approval' = 'true';
    actions text[] := ringfence.actions_of(attempt);
    action text;
    scope text;
    other jsonb;
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        RETURN verdict;
    END IF;

    FOREACH action IN ARRAY actions[2:] LOOP
        other := ringfence.cover(plain || jsonb_build_object('action', action));
        IF other->>'verdict' = 'refused' THEN
            RETURN other || jsonb_build_object('action', action, 'detail',
                format('this command also has the action `%s`, which the grant does not allow on %s; acquire a lease with both `%s` and `%1$s`',
                    action, attempt->>'resource', attempt->>'action'));
        END IF;
        needs_approval := needs_approval OR other->'needs_approval' = 'true';
    END LOOP;

    FOR scope IN SELECT jsonb_array_elements_text(nullif(attempt->'covers', 'null')) LOOP
        CONTINUE WHEN scope = attempt->>'resource';
        FOREACH action IN ARRAY actions LOOP
            IF attempt->'compare' IS DISTINCT FROM 'true' THEN
                other := ringfence.lack_of_whole_scope(plain || jsonb_build_object('action', action), scope);
                IF other IS NOT NULL THEN
                    RETURN other;
                END IF;
            END IF;
            -- Without `denials`, a denial looks like a rule that requires approval, but the cluster would ask no approver about it.
            IF NOT needs_approval AND attempt #> '{grant,denials}' = 'true' THEN
                needs_approval := ringfence.has_rule_within(attempt->'grant', scope, action, false);
            END IF;
        END LOOP;
    END LOOP;
    RETURN verdict || jsonb_build_object('needs_approval', needs_approval);
END $$;

-- Returns a rejection unless the attempt's action may change all of a covered scope, given an approval. That is required if the route is
-- not protected, because nothing may check its rows, and a grant shows no rules for resources that the caller has left out of its lease.
CREATE FUNCTION ringfence.lack_of_whole_scope(attempt jsonb, scope text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    action text := attempt->>'action';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('resource', scope));
    problem text;
BEGIN
    IF verdict->>'error' = 'out_of_scope' THEN
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow the action `%s`; check its mode and actions', action);
    ELSIF ringfence.has_rule_within(claims, scope, action, true) THEN
        verdict := ringfence.refusal('action_not_permitted', '{"denied": true}');
        problem := format('on which a rule denies the action `%s`; no approval can permit it, so ask an administrator to change the rule', action);
    ELSIF claims->'denials' IS DISTINCT FROM 'true' AND ringfence.has_rule_within(claims, scope, action, false) THEN
        verdict := ringfence.refusal('action_not_permitted');
        problem := 'which needs approval, but `covers` needs a grant that marks denials; upgrade the cluster and renew the lease';
    ELSE
        RETURN NULL;
    END IF;
    RETURN verdict || jsonb_build_object('resource', ringfence.resource_of(scope), 'detail', format('the write can change %s, %s', scope, problem));
END $$;

-- Returns whether a denial, or else a rule that requires approval, is the first to match the action in some leased part of a scope.
-- As in the cluster, a rule is shadowed only if a single earlier one includes all of that part.
CREATE FUNCTION ringfence.has_rule_within(claims jsonb, scope text, action text, is_denial boolean) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    -- Without `rules`, an entry's `apr` applies to all of its scope.
    rules jsonb := coalesce(claims->'rules', '[{"p": "*/**", "apr": true}]');
    entry jsonb;
    rule jsonb;
    leased text;
    region text;
    earlier text[];
BEGIN
    FOR entry IN SELECT jsonb_array_elements(claims->'scopes') LOOP
        CONTINUE WHEN NOT lower(coalesce(entry->>'apr', '[]') COLLATE "C")::jsonb ?| ARRAY['*', lower(action COLLATE "C")];
        leased := ringfence.intersection(entry->>'s', scope);
        CONTINUE WHEN leased IS NULL;

        earlier := '{}';
        FOR rule IN SELECT jsonb_array_elements(rules) LOOP
            CONTINUE WHEN NOT ringfence.matches_action(rule, action);
            region := ringfence.intersection(coalesce(rule->>'p', rule->>'s'), leased);
            CONTINUE WHEN region IS NULL;
            IF rule->'apr' = 'true' AND rule @> '{"deny": true}' = is_denial
                AND NOT EXISTS (SELECT FROM unnest(earlier) AS shadow WHERE ringfence.intersection(shadow, region) = region)
            THEN
                RETURN true;
            END IF;
            earlier := earlier || region;
        END LOOP;
    END LOOP;
    RETURN false;
END $$;

-- Returns whether a rule of a grant matches an action. A rule that requires approval, as every denial also does, matches its actions
-- case-insensitively, so that another spelling cannot avoid it.
CREATE FUNCTION ringfence.matches_action(rule jsonb, action text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(rule->'a', '["*"]') ?| ARRAY['*', action]
        OR ((rule->>'apr')::boolean AND lower((rule->>'a') COLLATE "C")::jsonb ? lower(action COLLATE "C"))
$$;

-- Returns the first of a grant's `rules` that matches the resource and action, or null.
CREATE FUNCTION ringfence.deciding_rule(rules jsonb, resource text, action text) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT rule FROM jsonb_array_elements(rules) WITH ORDINALITY AS listed (rule, number)
    WHERE coalesce(ringfence.pattern_covers(rule->>'p', resource), rule->>'s' = ANY (ringfence.covering(resource) || resource))
        AND ringfence.matches_action(rule, action)
    ORDER BY number LIMIT 1
$$;

-- Returns whether the deciding rule requires approval.
CREATE FUNCTION ringfence.rules_require_approval(rules jsonb, resource text, action text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce((ringfence.deciding_rule(rules, resource, action)->>'apr')::boolean, false)
$$;

-- Returns a rejection if a rule denies any action of the attempt on a resource, which may be outside the grant's scopes. Otherwise returns null.
-- The cluster has judged the resource that a statement names, and the grant can be older than a change of the rule.
CREATE FUNCTION ringfence.denial(attempt jsonb, resource text) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    rules jsonb := attempt #> '{grant,rules}';
    action text;
BEGIN
    IF rules IS NULL OR NOT rules @> '[{"deny": true}]' THEN
        RETURN NULL;
    END IF;
    FOREACH action IN ARRAY ringfence.actions_of(attempt) LOOP
        CONTINUE WHEN attempt #>> '{approval,resource}' = resource
            AND (attempt #>> '{approval,action}' = action OR attempt #> '{approval,further_actions}' ? action);
        IF ringfence.deciding_rule(rules, resource, action)->'deny' = 'true' THEN
            RETURN ringfence.denial_of(resource, action);
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.denial_of(resource text, action text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('action_not_permitted', jsonb_build_object('denied', true, 'resource', resource, 'detail',
        format('the write changes %s, on which a rule denies the action `%s`; no approval can permit it, so leave that resource '
            'unchanged or ask an administrator to change the rule', resource, action)))
$$;

-- Returns whether a resource is in one of the attempt's `covers`.
CREATE FUNCTION ringfence.is_covered(attempt jsonb, resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->'covers' ?| (ringfence.covering(resource) || resource), false)
$$;
