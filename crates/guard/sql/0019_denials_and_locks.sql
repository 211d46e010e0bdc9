-- Honours the denials in a grant, and adds `retain_advisory_locks`. It locks no table. `../schema.sql` explains the functions.

CREATE FUNCTION ringfence.deciding_rule(rules jsonb, resource text, action text) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT rule FROM jsonb_array_elements(rules) WITH ORDINALITY AS listed (rule, number)
    WHERE coalesce(ringfence.pattern_covers(rule->>'p', resource), rule->>'s' = ANY (ringfence.covering(resource) || resource))
        AND (coalesce(rule->'a', '["*"]') ?| ARRAY['*', action]
            OR ((rule->>'apr')::boolean AND lower((rule->>'a') COLLATE "C")::jsonb ? lower(action COLLATE "C")))
    ORDER BY number LIMIT 1
$$;

CREATE OR REPLACE FUNCTION ringfence.rules_require_approval(rules jsonb, resource text, action text) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce((ringfence.deciding_rule(rules, resource, action)->>'apr')::boolean, false)
$$;

CREATE FUNCTION ringfence.denial(attempt jsonb, resource text) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    rules jsonb := attempt #> '{grant,rules}';
BEGIN
    IF rules @> '[{"deny": true}]' AND ringfence.deciding_rule(rules, resource, attempt->>'action')->'deny' = 'true' THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('denied', true, 'resource', resource, 'detail',
            format('the write changes %s, on which a rule denies the action `%s`; no approval can permit it, so leave that resource '
                'unchanged or ask an administrator to change the rule', resource, attempt->>'action')));
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    denial jsonb;
    other text;
BEGIN
    IF statement IS NULL THEN
        RETURN ringfence.refusal('approval_required');
    END IF;
    denial := ringfence.denial(attempt, attempt->>'resource');
    IF denial IS NOT NULL THEN
        RETURN denial;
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

CREATE OR REPLACE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    verdict jsonb := ringfence.cover(attempt || jsonb_build_object('grant', claims, 'resource', of_resource));
    denial jsonb := ringfence.denial(attempt, of_resource);
    blocker ringfence.operations;
    problem text;
BEGIN
    IF denial IS NOT NULL THEN
        RETURN denial;
    ELSIF verdict->>'error' = 'out_of_scope' THEN
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
    ELSIF verdict->>'verdict' = 'refused' THEN
        problem := 'on which the grant does not allow this action; check its mode and actions';
    ELSIF verdict->'needs_approval' = 'true' AND NOT (starts_with(of_resource, (attempt->>'resource') || '/')
        AND ringfence.cover(jsonb_set(attempt, '{grant}', claims))->'needs_approval' = 'true')
    THEN
        verdict := ringfence.refusal('approval_required');
        problem := 'which needs its own approval; change it in a separate write';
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

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 19 $$;
INSERT INTO ringfence.migrations VALUES (19);
