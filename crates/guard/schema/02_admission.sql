-- 2. Admitting a write

-- Calls `judge`, and raises a rejection as an error. Its SQLSTATE is `RF` followed by the HTTP status, and its DETAIL is the
-- verdict. The error aborts the transaction, which also undoes the marks that `judge` raised, so the caller rolls back and then
-- commits a call of `observe`.
CREATE FUNCTION ringfence.admit(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.judge(attempt);
BEGIN
    IF verdict->>'verdict' = 'refused' THEN
        PERFORM ringfence.reject(verdict);
    END IF;
    RETURN verdict;
END $$;

-- Raises a `refused` verdict as the error that `admit` describes. Does nothing for null.
CREATE FUNCTION ringfence.reject(verdict jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    RAISE '%', verdict->>'error' USING DETAIL = verdict::text, ERRCODE = 'RF' || CASE verdict->>'error'
        WHEN 'out_of_scope' THEN '403' WHEN 'action_not_permitted' THEN '403'
        WHEN 'stale_version' THEN '412' WHEN 'fingerprint_conflict' THEN '422' WHEN 'answer_too_large' THEN '422' WHEN 'key_retired' THEN '422'
        WHEN 'invalid_precondition' THEN '400' WHEN 'precondition_required' THEN '428' WHEN 'busy' THEN '503' ELSE '409' END;
END $$;

-- Decides whether an attempt may write, and returns a verdict. If the attempt is permitted, this inserts its `running` record and
-- holds locks until the end of the transaction. A rejection is returned, not raised, so that the caller can commit the marks.
--
-- The order of the checks decides which error a request gets, and is the same in the guard's other stores.
CREATE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_principal text := claims->>'principal';
    of_key text := attempt->>'key';
    of_resource text := attempt->>'resource';
    is_external boolean := coalesce(attempt->>'deadline_ms', '') <> '';
    has_summary boolean := attempt->'summary' = 'true';
    retention_ms bigint := coalesce((attempt->>'retention_ms')::bigint, 86400000);
    superseded_by jsonb;
    now_unix_ms bigint;
    verdict jsonb;
    rejection jsonb;
    protection jsonb;
    same_key ringfence.operations;
    other ringfence.operations;
    past ringfence.history;
    ignored boolean;
BEGIN
    -- The checks must see what was committed while they waited for locks. A stricter level would show an older snapshot.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    superseded_by := ringfence.see(claims, is_external OR coalesce((attempt->>'alone')::boolean, false));
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(of_cluster, of_tenant, of_principal, of_key)) IS NULL;
    SELECT * INTO past FROM ringfence.history WHERE is_only_row;
    IF past.timeline IS NOT NULL AND past.timeline <> ringfence.timeline() THEN
        PERFORM ringfence.notice_failover();
        SELECT * INTO past FROM ringfence.history WHERE is_only_row;
    END IF;
    now_unix_ms := ringfence.now_of(attempt);
    LOOP
        -- Is this a retry? This comes first, so that a client learns the outcome of its write even after it has lost the lease.
        SELECT * INTO same_key FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key FOR UPDATE;
        IF same_key.key IS NOT NULL THEN
            verdict := ringfence.earlier(same_key, attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        ELSIF past.has_several_clusters THEN
            verdict := ringfence.key_in_other_cluster(attempt, retention_ms, now_unix_ms);
            IF verdict IS NOT NULL THEN
                RETURN verdict;
            END IF;
        END IF;

        -- Does the grant cover the write, and is it still current?
        verdict := ringfence.cover(attempt);
        IF verdict->>'verdict' = 'refused' THEN
            RETURN verdict;
        END IF;
        IF superseded_by IS NOT NULL THEN
            RETURN ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by));
        END IF;
        IF coalesce(attempt->'leeway_ms', '5000') <> 'null'
            AND now_unix_ms >= (claims->>'exp')::numeric * 1000 + coalesce((attempt->>'leeway_ms')::bigint, 5000)
        THEN
            RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
        END IF;

        -- After a failover, `see` binds only a lease that is known to have outlived it.
        IF past.failover_unix_ms IS NOT NULL THEN
            IF NOT EXISTS (SELECT FROM ringfence.fence_holders
                WHERE fence = (claims->>'fence')::bigint AND cluster = of_cluster AND tenant = of_tenant)
            THEN
                RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease', 'failover', true));
            END IF;
        END IF;

        IF past.has_several_clusters AND same_key.key IS NULL THEN
            rejection := ringfence.resource_in_other_cluster(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
        END IF;

        -- Does an operation under another key already have this business key?
        IF attempt->>'business_key' IS NOT NULL THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
                AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
            IF other.key IS NOT NULL THEN
                IF other.state IN ('running', 'unknown') THEN
                    RETURN ringfence.unresolved(other, now_unix_ms);
                END IF;
                IF other.principal = ringfence.personal_principal() THEN
                    RETURN ringfence.repeated_effect(other, now_unix_ms);
                ELSIF other.account <> attempt->>'account' THEN
                    RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
                END IF;
                -- Its response is reused for as long as it is stored, whatever the retention.
                verdict := ringfence.told(other, 'reused', 9000000000000000, now_unix_ms);
                -- Copy the response to the new key. A rejection leaves the new key unused.
                IF verdict->>'verdict' = 'done' THEN
                    PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, other);
                END IF;
                RETURN verdict;
            END IF;
        END IF;

        -- Is the resource blocked by an external effect that is in progress or has an unknown outcome?
        -- The first query spares most writes the second, for which the planner may choose to read all records of the tenant.
        IF EXISTS (SELECT FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND state IN ('running', 'unknown'))
        THEN
            SELECT * INTO other FROM ringfence.operations
            WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
                AND state IN ('running', 'unknown') AND without_answer IS NULL AND (principal, key) <> (of_principal, of_key)
            LIMIT 1;
            IF other.key IS NOT NULL THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            END IF;
        END IF;

        -- A saga of an earlier release undoes a step under the key `OPERATION.STEP.undo`. The approval of that write names no version, and
        -- is only valid if the step has taken effect and nobody else has written since. So it must not count as an ordinary approval.
        IF right(of_key, 5) = '.undo' AND of_key ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$' THEN
            RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('compensation', true, 'detail',
                'this key belongs to the compensation of a saga, which is no longer supported; check the resource, '
                'undo the step with a write under a new key, and resolve the saga'));
        END IF;

        IF attempt->>'undecided_route' = ANY (past.repeated_commits) THEN
            RETURN ringfence.lack_of_atomic(attempt->>'undecided_route');
        END IF;

        -- Is the write approved, if it needs to be?
        IF has_summary THEN
            IF is_external OR attempt->'compare' IS DISTINCT FROM 'true' OR NOT past.has_protected_tables THEN
                RAISE 'a summary needs compare and a protected table, and cannot undo an external effect; call ringfence.protect, or remove summary'
                    USING ERRCODE = 'RF500';
            END IF;
            -- A changed row may need the approval, so a statement counts even if the route's own resource needs none.
            rejection := ringfence.lack_of_sealed_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_strip_nulls(jsonb_build_object('summary', true, 'approval', attempt #> '{approval,operation}'));
        ELSIF ringfence.binds_resources(attempt) THEN
            rejection := ringfence.lack_of_sealed_approval(attempt, now_unix_ms);
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('needs_approval', true, 'approval', attempt #> '{approval,operation}');
        ELSIF (verdict->>'needs_approval')::boolean THEN
            rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
            -- A write that is already stale must not reach an approver.
            IF rejection->>'error' = 'approval_required' AND past.has_protected_tables
                AND (attempt->'compare' = 'true' OR (is_external AND attempt->'check_positions' = 'true'))
            THEN
                protection := ringfence.compare_reads(attempt);
                IF protection->>'error' IN ('stale_version', 'precondition_required', 'invalid_precondition') THEN
                    RETURN protection;
                END IF;
            END IF;
            IF rejection IS NOT NULL THEN
                RETURN rejection;
            END IF;
            verdict := verdict || jsonb_build_object('approval', attempt->'approval'->'operation');
        END IF;

        -- Is a resource of a protected table at the expected version?
        IF past.has_protected_tables THEN
            -- A write with positions has a writer ID and compacts nothing. A sum could look like a change after the summary's position.
            protection := CASE WHEN has_summary AND attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)
                THEN ringfence.compare_reads(attempt || '{"positions": ""}') - 'position' ELSE ringfence.compare_reads(attempt) END;
            IF protection->>'verdict' = 'refused' THEN
                -- Only the retry of an effect with an unknown outcome has a record by now.
                IF same_key.key IS NOT NULL AND protection ? 'detail' THEN
                    protection := protection || jsonb_build_object('detail', (protection->>'detail')
                        || '. An earlier request with this key may have had its effect, so keep the key when you send it again');
                END IF;
                RETURN protection;
            END IF;
            IF is_external AND attempt @> '{"compare": true, "grant": {"judges_rows": true}}' THEN
                rejection := ringfence.check_rules_before_effect(attempt, protection);
                IF rejection IS NOT NULL THEN
                    RETURN rejection;
                END IF;
            END IF;
            verdict := verdict || CASE WHEN attempt->'compare' = 'true' THEN protection
                ELSE protection - '{protected, version, subject, families, sum}'::text[] END;
        END IF;

        verdict := verdict || jsonb_build_object('begun', coalesce(same_key.begun, 0) + 1,
            'deadline_unix_ms', now_unix_ms + (attempt->>'deadline_ms')::bigint);
        IF past.version_floor > 0 THEN
            verdict := verdict || jsonb_build_object('version_floor', past.version_floor);
        END IF;
        -- Only `enter` sets `record_deferred`.
        IF (CASE WHEN attempt ? 'record_deferred' THEN true
            ELSE ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) END)
        THEN
            -- The trigger function `refuse_unguarded` reads this list of resources.
            ignored := set_config('ringfence.admitted',
                concat_ws(E'\n', nullif(current_setting('ringfence.admitted', true), ''), of_resource), true) IS NULL;
            IF past.has_protected_tables THEN
                ignored := ringfence.resume(attempt, protection);
            END IF;
            IF has_summary THEN
                PERFORM ringfence.begin_summary(verdict->'needs_approval' = 'true');
            END IF;
            RETURN verdict;
        END IF;
        -- A concurrent transaction has just committed the same business key or approval. Check again, to report its outcome.
    END LOOP;
END $$;

-- Admits a write of the Python or TypeScript guard: calls `judge`, and then locks the resource under two names. The locks make a
-- handler's read, version check and write atomic, even if there is no row to lock yet. `spelling` is the same for all IDs that may
-- name one row, and the exact ID is the name that earlier releases lock. A `permitted` verdict has two more members:
--   record_deferred   No record was inserted. The caller ends the write with `complete` or `abandon`, not `finish` or `free`.
--   is_latest         No record has a version above `version`, or is a deletion. Present only if `version` is given and the
--                     resource is not protected.
--
-- Other transactions cannot see an uncommitted record, so a copy of the request waits for the key's lock either way. The record is
-- needed early only to claim an external effect, or to occupy a business key or an approval in its unique index.
CREATE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_resource text := attempt->>'resource';
    -- Not empty if the handler of a deferred write makes another guarded write in its transaction.
    enclosing text := coalesce(current_setting('ringfence.deferred', true), '');
    deferral jsonb := CASE WHEN enclosing = '' AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL
        THEN '{"record_deferred": true}'::jsonb ELSE '{}' END;
    verdict jsonb;
    highest bigint;
    ignored boolean;
BEGIN
    IF enclosing = concat_ws(' ', of_cluster, of_tenant, of_resource) THEN
        RETURN ringfence.refusal('operation_in_progress', '{"left_ms": null}');
    END IF;
    verdict := ringfence.judge(jsonb_set(attempt, '{grant}', ringfence.expand_grant(attempt->'grant')) || deferral);
    IF verdict->>'verdict' <> 'permitted' THEN
        RETURN verdict;
    END IF;
    ignored := pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', of_tenant, spelling), 0)) IS NULL;
    IF spelling <> of_resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', of_tenant, of_resource), 0)) IS NULL;
    END IF;
    IF deferral <> '{}' THEN
        -- A commit runs the query of every open cursor `WITH HOLD`, so this one does the job of the trigger `unfinished` without a row.
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := set_config('ringfence.deferred', concat_ws(' ', of_cluster, of_tenant, of_resource), true) IS NULL;
    END IF;
    IF version IS NULL OR verdict ? 'protected' THEN
        RETURN verdict || deferral;
    END IF;
    -- This query starts after the locks are held. A deletion has no version, and sorts first.
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN verdict || deferral || jsonb_build_object('is_latest', NOT FOUND OR coalesce(highest <= version, false));
END $$;

-- Fails the commit of a write whose record is still deferred.
CREATE FUNCTION ringfence.reject_commit() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the write to % was admitted but not finished', split_part(current_setting('ringfence.deferred'), ' ', 3) USING ERRCODE = 'RF500';
END $$;

-- Returns the verdict for an attempt whose key already has the record `known`. Returns null if the operation may start again,
-- which is allowed only for an external effect with an unknown outcome that the service can look up at its provider.
-- A different command is a conflict, even while the first one is in progress. `other_fingerprints` are those of the same command's
-- other forms, such as that of an earlier release. No approval is accepted for them.
CREATE FUNCTION ringfence.earlier(
    known ringfence.operations, attempt jsonb, retention_ms bigint, now_unix_ms bigint
) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        -- A record or an attempt without an account matches any, so that retries keep working while a service is upgraded.
        WHEN known.account <> attempt->>'account' THEN ringfence.refusal('fingerprint_conflict', '{"other_account": true}')
        WHEN (known.fingerprint = attempt->>'fingerprint' OR attempt->'other_fingerprints' ? known.fingerprint) IS NOT TRUE
            OR known.business_key <> attempt->>'business_key'
        THEN
            ringfence.refusal('fingerprint_conflict',
                jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)))
        WHEN known.state IN ('succeeded', 'failed', 'canceled') THEN
            ringfence.told(known, 'replayed', retention_ms, now_unix_ms)
        WHEN ringfence.state_at(known, now_unix_ms) = 'unknown' AND coalesce(attempt->>'deadline_ms', '') <> ''
            AND coalesce((attempt->>'lookup')::boolean, false)
        THEN
            -- Wait for the deadline. An earlier lookup could miss a call that is still on its way to the provider.
            CASE WHEN known.deadline_unix_ms > now_unix_ms THEN ringfence.refusal('operation_in_progress',
                jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms)) END
        ELSE ringfence.unresolved(known, now_unix_ms) END
$$;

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

    -- `a/b/**` covers `a/b` and every resource that starts with `a/b/`.
    IF claims #>> '{scopes,0,s}' = resource THEN
        entry := claims #> '{scopes,0}';
    ELSE
        SELECT scope INTO entry FROM jsonb_array_elements(claims->'scopes') AS scope
        WHERE scope->>'s' = resource
            OR (right(scope->>'s', 3) = '/**' AND starts_with(resource || '/', left(scope->>'s', -2)));
    END IF;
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

-- Returns the scope of the resources that two scopes share, or null if there are none. In all three, `*` stands for one segment.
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

-- Returns whether a rule's `p`, a scope in which `*` stands for one segment, covers the resource. Returns null without a pattern.
CREATE FUNCTION ringfence.pattern_covers(pattern text, resource text) RETURNS boolean
LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT bool_and(CASE
        WHEN wanted IS NULL OR wanted = '**' THEN right(pattern, 3) = '/**'
        ELSE segment IS NOT NULL AND wanted IN ('*', segment) END)
    FROM unnest(string_to_array(pattern, '/'), string_to_array(resource, '/')) AS pair (wanted, segment)
$$;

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

-- Checks the attempt's approval statement. Returns a rejection if the statement is missing, used, withdrawn, for another write or
-- expired, and null otherwise. `other` names the first part of the write that differs from the statement.
CREATE FUNCTION ringfence.lack_of_approval(attempt jsonb, now_unix_ms bigint) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
DECLARE
    claims jsonb := attempt->'grant';
    statement jsonb := nullif(attempt->'approval', 'null');
    versions jsonb := coalesce(nullif(attempt->'expected_versions', 'null'), '[]');
    further jsonb := jsonb_strip_nulls(jsonb_build_object(
        'further_actions', nullif(attempt->'further_actions', '[]'), 'covers', nullif(attempt->'covers', '[]')));
    advice CONSTANT text := 'include that in the request for approval, as a job does if it calls this service directly; the gateway does not, '
        'unless its route has the `further_actions` and `covers` that `gateway init --guarded` drafts';
    other text;
BEGIN
    -- A denied write gets this too. Its client then asks the cluster for an approval, and the cluster reports the denial.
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

-- Stores the `running` record of an attempt. `times` is the attempt's number: 1 inserts a record, and a higher number takes over
-- the existing one. With `of`, the new record is instead a finished copy of that operation, which has the same business key.
-- Returns false if a concurrent transaction has taken the key, business key or approval.
--
-- The record of an external effect must survive a crash, or the effect could run twice, so its commit is made synchronous.
CREATE FUNCTION ringfence.claim(
    attempt jsonb, times integer, verdict jsonb, now_unix_ms bigint, of ringfence.operations DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF (attempt->>'deadline_ms')::bigint <= 0 THEN
        RAISE 'deadline_ms is %, but must be positive', attempt->>'deadline_ms' USING ERRCODE = 'RF400',
            DETAIL = ringfence.refusal('invalid_field', '{"field": "deadline_ms"}')::text;
    END IF;
    IF attempt->>'deadline_ms' IS NOT NULL AND current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    -- The caller may have made all constraints immediate, which would reject the record before `finish` can complete it.
    SET CONSTRAINTS ringfence.unfinished DEFERRED;
    IF times > 1 THEN
        UPDATE ringfence.operations SET state = 'running', run = claims->>'sub', lease = claims->>'lease',
            fence = (claims->>'fence')::bigint, begun = times, deadline_unix_ms = (verdict->>'deadline_unix_ms')::bigint,
            approval = coalesce(verdict->>'approval', approval)
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
            AND key = attempt->>'key';
        RETURN true;
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, business_key, run,
        lease, fence, deadline_unix_ms, approval, state, outcome, reference, status, headers, body, without_answer,
        ended_unix_ms, account)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint',
        attempt->>'resource', attempt->>'action', attempt->>'business_key', claims->>'sub', claims->>'lease',
        (claims->>'fence')::bigint, (verdict->>'deadline_unix_ms')::bigint, verdict->>'approval',
        coalesce(of.state, 'running'), CASE WHEN of.key IS NULL THEN 'created' ELSE 'reused' END, of.reference,
        of.status, of.headers, of.body, of.without_answer, CASE WHEN of.key IS NOT NULL THEN now_unix_ms END, attempt->>'account')
    ON CONFLICT DO NOTHING;
    RETURN FOUND;
END $$;

-- Returns the verdict that replays a finished operation, or a rejection if its response is not stored or is past its retention.
-- `told_as` is the outcome to report: `replayed` or `reused`.
CREATE FUNCTION ringfence.told(operation ringfence.operations, told_as text, retention_ms bigint, now_unix_ms bigint)
RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN operation.without_answer = 'too_large' THEN
            ringfence.refusal('answer_too_large', jsonb_build_object('state', operation.state))
        WHEN operation.status IS NULL OR operation.ended_unix_ms + retention_ms <= now_unix_ms THEN
            ringfence.refusal('key_retired', jsonb_build_object('state', operation.state))
        ELSE jsonb_build_object('verdict', 'done', 'outcome', told_as, 'state', operation.state,
            'status', operation.status, 'headers', operation.headers, 'body', encode(operation.body, 'base64')) END
$$;

-- Returns the rejection for a write that is blocked by an operation that is in progress or has an unknown outcome.
CREATE FUNCTION ringfence.unresolved(operation ringfence.operations, now_unix_ms bigint) RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN ringfence.state_at(operation, now_unix_ms) = 'unknown' THEN ringfence.refusal('outcome_unknown',
            CASE WHEN operation.without_answer = 'partial' THEN jsonb_build_object('detail', 'an earlier attempt committed a part of this '
                'write, and did not finish; read its resources in a new run before you write again') ELSE '{}' END)
        ELSE ringfence.refusal('operation_in_progress',
            jsonb_build_object('left_ms', operation.deadline_unix_ms - now_unix_ms)) END
$$;

-- Returns the current state of an operation. An external effect that has no outcome by its deadline is `unknown`.
CREATE FUNCTION ringfence.state_at(operation ringfence.operations, now_unix_ms bigint) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN operation.state = 'running' AND operation.deadline_unix_ms <= now_unix_ms THEN 'unknown'
        ELSE operation.state END
$$;

-- Builds a `refused` verdict from an error code and further members.
CREATE FUNCTION ringfence.refusal(error text, more jsonb DEFAULT '{}') RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$ SELECT jsonb_build_object('verdict', 'refused', 'error', error) || more $$;

-- Returns the current time, from the attempt's `now_unix_ms` if it has one and otherwise from the server's clock.
CREATE FUNCTION ringfence.now_of(attempt jsonb) RETURNS bigint
LANGUAGE sql VOLATILE AS $$
    -- The caller read its clock before this statement started, so add the time since then, such as a wait for locks.
    SELECT coalesce(
        (attempt->>'now_unix_ms')::bigint
            + (extract(epoch FROM clock_timestamp() - statement_timestamp()) * 1000)::bigint,
        (extract(epoch FROM clock_timestamp()) * 1000)::bigint)
$$;

-- Returns the ID of the advisory lock for an idempotency key. The lock makes a second copy of a request wait for the outcome of
-- the first. It is taken after the scope locks. Its name contains a line feed, which the name of a scope lock never does.
CREATE FUNCTION ringfence.lock_of_key(of_cluster text, of_tenant text, of_principal text, of_key text) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(of_principal || E'\n' || of_key, hashtextextended(of_tenant, hashtextextended(of_cluster, 0)))
$$;

-- Converts the claims of a compact grant, which groups scopes under a common prefix, into one entry per scope. Returns other
-- claims unchanged.
CREATE FUNCTION ringfence.expand_grant(claims jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF claims ? 'scopes' AND NOT claims ? 'groups' THEN
        RETURN claims;
    END IF;
    RETURN (
        SELECT jsonb_set(claims - 'groups', '{scopes}', (claims->'scopes') || coalesce(
            jsonb_agg((parent - 'n') || jsonb_build_object('s', concat_ws('/', parent->>'s', nullif(name, '')))), '[]'))
        FROM jsonb_array_elements(claims->'groups') AS parent, jsonb_array_elements_text(parent->'n') AS name);
END $$;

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
