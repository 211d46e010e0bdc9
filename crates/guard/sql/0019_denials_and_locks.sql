-- Honours the denials in a grant and an attempt's `further_actions` and `covers`, locks each scope of a grant in its own mode, makes
-- `protect` yield to people, and adds `retain_advisory_locks`. It locks no table. `../schema/` explains the functions.

CREATE FUNCTION ringfence.matches_action(rule jsonb, action text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(rule->'a', '["*"]') ?| ARRAY['*', action]
        OR ((rule->>'apr')::boolean AND lower((rule->>'a') COLLATE "C")::jsonb ? lower(action COLLATE "C"))
$$;

CREATE FUNCTION ringfence.deciding_rule(rules jsonb, resource text, action text) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT rule FROM jsonb_array_elements(rules) WITH ORDINALITY AS listed (rule, number)
    WHERE coalesce(ringfence.pattern_covers(rule->>'p', resource), rule->>'s' = ANY (ringfence.covering(resource) || resource))
        AND ringfence.matches_action(rule, action)
    ORDER BY number LIMIT 1
$$;

CREATE OR REPLACE FUNCTION ringfence.rules_require_approval(rules jsonb, resource text, action text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce((ringfence.deciding_rule(rules, resource, action)->>'apr')::boolean, false)
$$;

CREATE OR REPLACE FUNCTION ringfence.cover(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    resource text := attempt->>'resource';
    claims jsonb := attempt->'grant';
    entry jsonb;
BEGIN
    IF attempt->>'further_actions' IS NOT NULL OR attempt->>'covers' IS NOT NULL THEN
        RETURN ringfence.cover_further(attempt);
    END IF;

    SELECT scope INTO entry FROM jsonb_array_elements(claims->'scopes') AS scope
    WHERE scope->>'s' = resource
        OR (right(scope->>'s', 3) = '/**' AND starts_with(resource || '/', left(scope->>'s', -2)));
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

CREATE FUNCTION ringfence.actions_of(attempt jsonb) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt->>'further_actions' IS NULL THEN
        RETURN ARRAY[attempt->>'action'];
    END IF;
    RETURN ARRAY[attempt->>'action'] || ARRAY(SELECT jsonb_array_elements_text(attempt->'further_actions'));
END $$;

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
            IF NOT needs_approval AND attempt #> '{grant,denials}' = 'true' THEN
                needs_approval := ringfence.has_rule_within(attempt->'grant', scope, action, false);
            END IF;
        END LOOP;
    END LOOP;
    RETURN verdict || jsonb_build_object('needs_approval', needs_approval);
END $$;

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

CREATE FUNCTION ringfence.has_rule_within(claims jsonb, scope text, action text, is_denial boolean) RETURNS boolean
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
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

CREATE FUNCTION ringfence.intersection(one text, another text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    ones text[] := string_to_array(ringfence.resource_of(one), '/');
    others text[] := string_to_array(ringfence.resource_of(another), '/');
    is_one_subtree boolean := right(one, 3) = '/**';
    is_another_subtree boolean := right(another, 3) = '/**';
    shared text[] := '{}';
BEGIN
    IF (cardinality(ones) < cardinality(others) AND NOT is_one_subtree) OR (cardinality(others) < cardinality(ones) AND NOT is_another_subtree) THEN
        RETURN NULL;
    END IF;
    FOR place IN 1..greatest(cardinality(ones), cardinality(others)) LOOP
        IF nullif(ones[place], '*') <> nullif(others[place], '*') THEN
            RETURN NULL;
        END IF;
        shared := shared || coalesce(nullif(ones[place], '*'), others[place], '*');
    END LOOP;
    RETURN array_to_string(shared, '/') || CASE WHEN is_one_subtree AND is_another_subtree THEN '/**' ELSE '' END;
END $$;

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
            RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('denied', true, 'resource', resource, 'detail',
                format('the write changes %s, on which a rule denies the action `%s`; no approval can permit it, so leave that resource '
                    'unchanged or ask an administrator to change the rule', resource, action)));
        END IF;
    END LOOP;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    further jsonb := jsonb_strip_nulls(jsonb_build_object(
        'further_actions', nullif(attempt->'further_actions', '[]'), 'covers', nullif(attempt->'covers', '[]')));
    advice CONSTANT text := 'include that in the request for approval, as a job does if it calls this service directly; the gateway does not';
    other text;
BEGIN
    IF statement IS NULL THEN
        RETURN ringfence.refusal('approval_required', CASE WHEN further = '{}' THEN '{}'
            ELSE jsonb_build_object('detail', format('this write requires an approval that also names %s; %s', further, advice)) END);
    END IF;
    IF EXISTS (SELECT FROM ringfence.operations AS used
        WHERE used.cluster = statement->>'iss' AND used.tenant = statement->>'tenant'
            AND used.approval = statement->>'operation' AND used.key = statement->>'key'
            AND (used.principal, used.key) <> (claims->>'principal', attempt->>'key'))
    THEN
        RETURN ringfence.refusal('approval_consumed');
    END IF;
    IF EXISTS (SELECT FROM ringfence.withdrawals WHERE approval = statement->>'approval' AND cluster = statement->>'iss') THEN
        RETURN ringfence.refusal('approval_expired', '{"withdrawn": true}');
    END IF;
    other := CASE
        WHEN statement->>'requested_by' IS DISTINCT FROM claims->>'principal' THEN 'the principal'
        WHEN statement->>'fingerprint' IS DISTINCT FROM attempt->>'fingerprint' THEN 'the command'
        WHEN statement->>'key' IS DISTINCT FROM attempt->>'key' THEN 'the key'
        WHEN statement->>'resource' IS DISTINCT FROM attempt->>'resource' THEN 'the resource'
        WHEN statement->>'action' IS DISTINCT FROM attempt->>'action' THEN 'the action'
        WHEN statement->>'expected_version' IS NOT NULL
            AND versions <> jsonb_build_array(trim('"' FROM statement->>'expected_version')) THEN 'the version'
        WHEN statement->>'run' <> claims->>'sub' THEN 'the run'
    END;
    IF other IS NOT NULL THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', other));
    END IF;
    IF NOT statement @> further THEN
        RETURN ringfence.refusal('approval_mismatch', jsonb_build_object(
            'what', CASE WHEN statement @> (further - 'covers') THEN 'the resource' ELSE 'the action' END,
            'detail', format('the approval must also name %s; %s', further, advice)));
    END IF;
    IF now_unix_ms >= (statement->>'exp')::bigint * 1000 THEN
        RETURN ringfence.refusal('approval_expired');
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.retain_advisory_locks() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM CASE
        WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
        WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
        WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
        ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
    FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
END $$;

CREATE OR REPLACE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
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
        PERFORM FROM ringfence.history WHERE is_only_row AND NOT has_several_clusters FOR UPDATE;
        UPDATE ringfence.history SET has_several_clusters = true
        WHERE is_only_row AND NOT has_several_clusters AND EXISTS (SELECT FROM ringfence.lives WHERE cluster > '' AND cluster <> of_cluster);
    END IF;
    SELECT * INTO newest FROM ringfence.lives WHERE cluster = of_cluster;
    IF newest.incarnation <> of_incarnation THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', newest.witness);
    END IF;

    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s);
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

    IF superseded_by IS NULL AND NOT claims @> '{"scopes": [{"m": "x"}]}' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO superseded_by
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = claims->>'lease' AND fence > of_fence;
    END IF;

    IF superseded_by IS NULL THEN
        INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease)
        SELECT of_cluster, of_tenant, of_fence, claims->>'lease'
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

CREATE OR REPLACE FUNCTION ringfence.raise_marks(
    of_cluster text, of_tenant text, entries jsonb, of_fence bigint DEFAULT NULL, exclusively boolean DEFAULT false,
    entering boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    scopes text[] := ARRAY(SELECT s FROM jsonb_to_recordset(entries) AS entry (s text));
    rising text[] := ringfence.rising_scopes(of_cluster, of_tenant, entries, of_fence, scopes);
    locked text[];
BEGIN
    LOOP
        IF rising = '{}' OR exclusively OR entering THEN
            PERFORM ringfence.lock_marks(of_cluster, of_tenant, scopes, CASE WHEN exclusively THEN scopes ELSE rising END, entering);
            EXIT;
        END IF;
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

CREATE OR REPLACE FUNCTION ringfence.joins_holders(of_cluster text, of_tenant text, of_scope text, mode text, of_fence bigint) RETURNS boolean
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
    highest := ringfence.overlapping(of_cluster, of_tenant, of_scope);
    conflicting := greatest(highest.exclusive, CASE mode WHEN 's' THEN highest.optimistic ELSE highest.shared END);
    IF conflicting = 0 OR presented > conflicting THEN
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM ringfence.fence_holders WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant);
END $$;

CREATE FUNCTION ringfence.is_private(scope text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT scope COLLATE "C" ~ '^ringfence-job/[0-9]+$'
$$;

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
    IF current_setting('lock_timeout') = '0' THEN
        ignored := set_config('lock_timeout', '3s', true) IS NULL;
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        ignored := set_config('idle_in_transaction_session_timeout', '10s', true) IS NULL;
    END IF;
    IF entering THEN
        PERFORM pg_advisory_xact_lock(cluster_lock);
        RETURN;
    END IF;

    FOREACH scope IN ARRAY scopes LOOP
        is_rising := scope = ANY (rising);
        prefix := NULL;
        FOREACH segment IN ARRAY string_to_array(ringfence.resource_of(scope), '/') LOOP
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
            ignored := ringfence.lock_below(hashtextextended(lock_name, tenant_seed), lock_name = ANY (exclusive_names)) IS NULL;
        ELSIF lock_name = ANY (exclusive_names) THEN
            ignored := pg_advisory_xact_lock(hashtextextended(lock_name, tenant_seed)) IS NULL;
        ELSE
            ignored := pg_advisory_xact_lock_shared(hashtextextended(lock_name, tenant_seed)) IS NULL;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lock_scopes(
    of_cluster text, of_tenant text, scopes text[], rising boolean, entering boolean DEFAULT false
) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.lock_marks(of_cluster, of_tenant, scopes, CASE WHEN rising THEN scopes ELSE '{}' END, entering)
$$;

CREATE FUNCTION ringfence.reserve_locks(entries bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    missing bigint := entries;
BEGIN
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

CREATE FUNCTION ringfence.top_level_scopes(scopes text[]) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT DISTINCT CASE WHEN ringfence.is_private(name) THEN name ELSE split_part(name, '/', 1) || '/**' END
        FROM unnest(scopes) AS name)
$$;

CREATE OR REPLACE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.statements', true) <> '' THEN
        ignored := set_config('ringfence.statements', 'write', true) IS NULL;
        PERFORM CASE
            WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
            WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
            WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
            ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
        FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
    END IF;

    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RETURN NULL;
    END IF;

    IF TG_OP = 'INSERT' THEN
        ignored := set_config('ringfence.last_insert', date_part('epoch', statement_timestamp())::text, true) IS NULL;
    END IF;

    ignored := set_config('lock_timeout', current_setting('ringfence.lock_timeout'), true) IS NULL;
    IF clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7 THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid'
        GROUP BY transactionid::text HAVING bool_or(granted AND pid = pg_backend_pid()) AND bool_or(NOT granted))
    THEN
        RAISE 'another transaction is waiting for this slow guarded write; retry the write' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_row(table_number integer, operation text, resource text) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    rejection jsonb;
    present record;
BEGIN
    IF state #> '{attempt,check_statements}' IS DISTINCT FROM 'true' OR state->'created' ? resource THEN
        RETURN;
    END IF;
    IF resource IS NULL THEN
        PERFORM ringfence.reject_unnamed(table_number, operation);
    END IF;
    rejection := ringfence.lack_of_cover(state->'attempt', resource);
    IF rejection IS NULL THEN
        RETURN;
    END IF;

    IF ringfence.is_create_route(state) AND NOT rejection ? 'denied' THEN
        IF current_setting('ringfence.last_insert', true) = date_part('epoch', statement_timestamp())::text THEN
            RETURN;
        END IF;
        present := ringfence.find_rows(resource, needs_count => false);
        IF ringfence.has_added_row(resource, present.numbers) THEN
            RETURN;
        END IF;
        IF present.row_count = 0 AND table_number <> ALL (present.numbers) THEN
            RETURN;
        END IF;
    END IF;
    PERFORM ringfence.reject(rejection);
END $$;

CREATE FUNCTION ringfence.is_covered(attempt jsonb, resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->'covers' ?| (ringfence.covering(resource) || resource), false)
$$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('grant', claims, 'resource', of_resource, 'covers', NULL));
    denial jsonb := ringfence.denial(attempt, of_resource);
    blocker ringfence.operations;
    problem text;
BEGIN
    IF denial IS NOT NULL THEN
        RETURN denial;
    ELSIF verdict->>'error' = 'out_of_scope' THEN
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := format('on which the grant does not allow %s; check its mode and actions',
            coalesce('the action `' || (verdict->>'action') || '`', 'this action'));
    ELSIF verdict->'needs_approval' = 'true' AND NOT (
        (starts_with(of_resource, (attempt->>'resource') || '/') OR (claims @> '{"denials": true}' AND ringfence.is_covered(attempt, of_resource)))
        AND ringfence.cover(jsonb_set(attempt, '{grant}', claims)) @> '{"needs_approval": true}')
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write, or ' || CASE WHEN ringfence.is_covered(attempt, of_resource)
            THEN 'upgrade the cluster and renew the lease, because `covers` needs a grant that marks denials'
            ELSE 'ask the service''s owner to add it to the route''s `covers`' END;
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

CREATE OR REPLACE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := current_setting('ringfence.depth');
    own_id bigint := txid_current();
    is_create_route boolean := ringfence.is_create_route(state);
    created_earlier jsonb := coalesce(state->'created', '{}');
    created text[] := '{}';
    uses_grant boolean := false;
    change record;
    superseded_by jsonb;
BEGIN
    FOR change IN
        WITH taken AS (DELETE FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth RETURNING *)
        SELECT resource, array_agg(table_number) AS table_numbers, array_agg(added_rows) AS added_rows, array_agg(operation) AS operations,
            array_agg(removes_old_row) AS removes_old_rows
        FROM taken GROUP BY resource ORDER BY resource NULLS FIRST
    LOOP
        CONTINUE WHEN created_earlier ? change.resource;
        IF change.resource IS NULL THEN
            PERFORM ringfence.reject_unnamed(change.table_numbers[1], change.operations[1]);
        ELSIF is_create_route AND 'INSERT' = ANY (change.operations)
            AND ringfence.is_new_resource(change.resource, change.table_numbers, change.added_rows, change.removes_old_rows)
        THEN
            PERFORM ringfence.reject(ringfence.denial(attempt, change.resource));
            created := array_append(created, change.resource);
        ELSE
            PERFORM ringfence.reject(ringfence.lack_of_cover(attempt, change.resource));
            uses_grant := true;
        END IF;
    END LOOP;

    IF uses_grant AND attempt->>'deadline_ms' IS NOT NULL THEN
        superseded_by := ringfence.see(attempt->'grant');
        PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', attempt #> '{grant,fence}',
            'newer', superseded_by, 'detail', 'the lease was lost during the write; acquire a new lease and reread the resources')))
        WHERE superseded_by IS NOT NULL;
    END IF;

    IF created <> '{}' THEN
        PERFORM set_config('ringfence.write', jsonb_set(state, '{created}', created_earlier || jsonb_object(created, created))::text, true);
    END IF;
    IF of_depth = 0 THEN
        PERFORM set_config('ringfence.has_unchecked', '', true);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.uninstall(table_number integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.run_yielding(
        'remove the triggers of ' || (SELECT table_name FROM ringfence.protected_tables WHERE number = table_number),
        ARRAY(SELECT DISTINCT format('DROP TRIGGER IF EXISTS ringfence_yield ON %s', tgrelid::regclass)
            FROM pg_trigger WHERE tgfoid = to_regproc('ringfence.record_' || table_number))
        || format('DROP FUNCTION IF EXISTS ringfence.record_%1$s(), ringfence.find_%1$s(text, text[]) CASCADE', table_number));
    DELETE FROM ringfence.protected_tables WHERE number = table_number;
END $$;

CREATE OR REPLACE FUNCTION ringfence.create_triggers(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    member regclass;
BEGIN
    PERFORM ringfence.run_yielding('protect ' || relation, ARRAY[format('CREATE TRIGGER ringfence_record AFTER INSERT OR UPDATE OR DELETE ON %s '
        'FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()', relation, table_number)]);
    FOR member IN SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) LOOP
        EXECUTE format($commands$
            CREATE TRIGGER ringfence_truncate AFTER TRUNCATE ON %1$s EXECUTE FUNCTION ringfence.record_%2$s();
            CREATE TRIGGER ringfence_yield BEFORE INSERT OR UPDATE OR DELETE ON %1$s EXECUTE FUNCTION ringfence.yield_to_people();
            ALTER TABLE %1$s ENABLE ALWAYS TRIGGER ringfence_record, ENABLE ALWAYS TRIGGER ringfence_truncate
            $commands$, member, table_number);
    END LOOP;
EXCEPTION WHEN object_in_use THEN
    RAISE 'cannot protect %: this transaction has deferred checks on it; run SET CONSTRAINTS ALL IMMEDIATE first', relation USING ERRCODE = 'RF400';
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 19 $$;
INSERT INTO ringfence.migrations VALUES (19);
