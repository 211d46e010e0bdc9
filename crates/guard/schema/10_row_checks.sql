-- 10. Guarded writes to protected tables
--
-- `compare_version` checks the version at admission, `resume` marks the transaction as guarded, and `settle` checks the changed rows and
-- the version again. By then the handler holds its row locks. So a person has either committed, which `settle` sees, or writes after the
-- agent. The triggers only take notes, which leaves a handler no rejection to catch. A guard that sees its handler's errors sets
-- `check_statements` in the attempt, and `check_row` then stops the handler before it acts on a change that will be rolled back.
--
-- The state is in settings that last for the transaction, and that a rollback to a savepoint restores together with the rows:
--   ringfence.write           JSON: the `attempt`, the `verdict`, the `created` resources, and the state of an enclosing write in `outer`.
--   ringfence.depth           The number of enclosing writes. Empty in a person's transaction.
--   ringfence.subject         The resource that was admitted.
--   ringfence.subject_state   Empty, `changed`, or `resized` if it has gained or lost a row.
--   ringfence.subject_rows    JSON: for the number of each table in which the subject has changed, the rows gained minus the rows lost.
--   ringfence.subject_kind    `independent` while only independent columns of the subject have changed.
--   ringfence.last_insert     The start time of the client's last statement that has begun an INSERT.
--   ringfence.open_key        The idempotency key, until the write has ended. Later changes are checked at the commit.
--   ringfence.has_unchecked   `on` if the trigger `covered` is due.
--   ringfence.has_added       `on` once a noted resource has gained a row. It spares a bulk deletion the search for such rows.
--   ringfence.lock_timeout    The timeout that `yield_to_people` applies.

-- The changes of a guarded transaction to resources other than its subject, and all rows that it has written if it checks read
-- positions. No row is ever committed.
CREATE UNLOGGED TABLE ringfence.unchecked_changes (
    transaction_id bigint NOT NULL,
    depth integer NOT NULL,
    table_number integer NOT NULL,
    -- Null if a key column is null, or if the change affects the whole table.
    resource text COLLATE "C",
    -- The trigger's operation, `UNCHANGED` for an update that has changed nothing, or `ALTERED` if the trigger could not read the key.
    -- `RULES` is from `note_for_rules`.
    operation text NOT NULL,
    -- 1 if the resource has gained the row, and -1 if it has lost it.
    added_rows integer NOT NULL,
    is_first boolean NOT NULL,
    -- Whether the resource has lost a row before the write gave it one.
    removes_old_row boolean NOT NULL DEFAULT false,
    -- False if the row is noted only for `check_positions`.
    needs_grant boolean NOT NULL DEFAULT true,
    -- Whether the value of an independent column was replaced or deleted.
    sets_independent boolean NOT NULL DEFAULT false,
    -- The number of calls of `check_so_far` before this change.
    earlier_checks integer NOT NULL DEFAULT coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0')::integer
);
CREATE INDEX unchecked_changes_transaction ON ringfence.unchecked_changes (transaction_id, depth, earlier_checks);
CREATE INDEX unchecked_changes_added ON ringfence.unchecked_changes (resource, table_number) WHERE added_rows > 0;

-- Compares the version that an admitted attempt expects, if the attempt has `compare`. Returns a rejection, or the members to add to its
-- verdict: `tracked` and, for a resource of a protected table, `protected`, `version`, and what `settle` needs to compare again.
CREATE FUNCTION ringfence.compare_version(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    resource text := attempt->>'resource';
    expected jsonb := nullif(attempt->'expected_versions', 'null');
    tables record := ringfence.tables_of(resource);
    subject text := resource;
    is_found boolean := true;
    own_timeout text;
    total record;
    version bigint;
    rejection jsonb;
    ignored boolean;
BEGIN
    IF tables.families IS NULL THEN
        RETURN '{"tracked": true}';
    END IF;
    IF tables.has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    -- Two agents that change different rows of one resource share no row lock, so they take turns here.
    ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
    total := ringfence.sum_changes(resource, tables.families);
    -- A record proves the spelling, and a deletion advances the version, so most writes need no lookup.
    IF total.records = 0 OR NOT coalesce(expected ? total.version::text, false) THEN
        -- A migration may have locked the table, and go on to wait for this write.
        own_timeout := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', ringfence.yield_timeout_ms(), true) IS NULL;
        SELECT stored_name, row_count > 0 INTO subject, is_found FROM ringfence.find_rows(resource, needs_count => false);
        ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
    END IF;
    IF NOT is_found AND total.records = 0 AND NOT tables.is_exact THEN
        RETURN '{"tracked": true}';
    END IF;

    -- A lease on `note/07` does not exclude the holder of `note/7`.
    IF subject <> resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0)) IS NULL;
        rejection := ringfence.lack_of_cover(attempt, subject);
        IF rejection IS NOT NULL AND (is_found OR expected->>0 IS NOT NULL) THEN
            RETURN rejection;
        ELSIF rejection IS NOT NULL THEN
            -- The write may still create the resource. If it changes a hidden row instead, `check_changes` rejects it.
            subject := resource;
        END IF;
        total := ringfence.sum_changes(subject, tables.families);
    END IF;

    -- If the row may be hidden, the request's expectation stands. The sum disproves a wrong version, and `check_absence` a wrong absence.
    version := CASE WHEN is_found OR (subject IS NOT NULL AND expected->>0 IS NOT NULL) THEN total.version END;
    IF attempt->'compare' = 'true' AND NOT (CASE WHEN version IS NULL THEN expected = '[]' ELSE expected ? version::text END) THEN
        RETURN ringfence.stale_version(resource, version, attempt);
    END IF;
    subject := coalesce(subject, resource);
    -- A write with a writer ID compacts in `record_subject` instead, where no sum can make it conflict.
    IF total.records > 16 AND attempt->>'positions' IS NULL AND coalesce(current_setting('ringfence.writer', true), '') = '' THEN
        PERFORM ringfence.compact(subject, independent => is_independent) FROM ringfence.changes
        WHERE changes.resource = subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
END $$;

-- Builds the rejection for a protected resource that is at another version than expected.
CREATE FUNCTION ringfence.stale_version(resource text, version bigint, attempt jsonb DEFAULT NULL) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.explain_version(ringfence.refusal('stale_version', jsonb_build_object('protected', true, 'resource', resource, 'version', version,
        'detail', format('%s %s, which the request did not expect; read it again, and check whether your change is still needed',
            resource, coalesce('is at version "' || version || '"', 'does not exist')))), attempt)
$$;

-- Marks the transaction as that of a permitted attempt. Admission calls it, and so does the second transaction of an external effect.
CREATE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    writer text := verdict->>'writer';
    lock_timeout_ms text := set_config('ringfence.lock_timeout', ringfence.yield_timeout_ms(), true);
    ignored boolean;
BEGIN
    IF current_setting('ringfence.open_key', true) NOT IN ('', attempt->>'key') THEN
        IF current_setting('ringfence.summary', true) = 'on' AND attempt->'summary' IS DISTINCT FROM 'true' THEN
            PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
                'a route with `summary` makes a write to %s, whose route has not promised that a rollback undoes it; '
                'ask the service''s owner to declare both alike', attempt->>'resource'))));
        END IF;
        depth := current_setting('ringfence.depth')::integer + 1;
        state := state || jsonb_build_object('outer', (SELECT jsonb_object_agg(name, current_setting('ringfence.' || name, true))
            FROM unnest('{write, depth, subject, subject_state, subject_rows, subject_kind, open_key, run, writer, checks_positions, summary, has_rules}'::text[]) AS name));
        writer := coalesce(nullif(current_setting('ringfence.writer', true), ''), writer);
    ELSIF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;

    IF attempt->'check_tables' = 'true' THEN
        state := state || jsonb_build_object('counters', ringfence.table_counters(), 'shapes', ringfence.remember_shapes());
    END IF;

    ignored := set_config('ringfence.has_rules', CASE WHEN ringfence.row_rules(attempt) IS NULL THEN '' ELSE 'on' END, true) IS NULL;
    ignored := concat(set_config('ringfence.write', state::text, true), set_config('ringfence.depth', depth::text, true),
        set_config('ringfence.subject', coalesce(verdict->>'subject', attempt->>'resource'), true),
        set_config('ringfence.subject_state', '', true), set_config('ringfence.subject_rows', '{}', true),
        set_config('ringfence.run', attempt #>> '{grant,sub}', true),
        set_config('ringfence.open_key', attempt->>'key', true), set_config('ringfence.writer', coalesce(writer, ''), true),
        set_config('ringfence.summary', '', true), set_config('ringfence.checks_positions', CASE WHEN ringfence.checks_positions(attempt) THEN 'on' ELSE '' END, true)) IS NULL;

    -- A handler may lock its rows before it changes one. Other routes keep their timeout until they change a protected table.
    IF verdict->'protected' = 'true' OR ringfence.checks_positions(attempt) THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

-- Returns how long an agent waits for a lock that a person may hold. `yield_to_people` explains the value.
CREATE FUNCTION ringfence.yield_timeout_ms() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ceil(1000 * date_part('epoch',
        least(current_setting('deadlock_timeout')::interval / 10, nullif(current_setting('lock_timeout'), '0')::interval)))::text
$$;

-- Makes the agent the victim of a deadlock with a person. It runs before each statement that changes a protected table, with the
-- writer's privileges, so it uses nothing in this schema.
--
-- PostgreSQL aborts the transaction that finds the cycle, and each looks once, after it has waited for `deadlock_timeout`. The agent
-- gives up after a tenth of that. A person who waits for a slow handler may look during even that short wait, so a slow handler yields
-- before it can close a cycle.
CREATE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    -- The Rust guard sees none of its handler's statements, and sets this for people and agents to have them noted here. The query is
    -- that of `retain_advisory_locks`, which a handler that has changed its role may not be able to call.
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
        -- An agent's statement on a second connection can wait for a row that its own request has locked, and never reach `check_mark`.
        IF current_setting('ringfence.passed', true) <> '' OR starts_with(current_setting('application_name'), 'ringfence:agent')
            OR starts_with(current_query(), '/*') OR octet_length(current_query()) > 8192
        THEN
            IF (CASE WHEN starts_with(current_setting('application_name'), 'ringfence:agent') THEN true
                WHEN current_setting('ringfence.passed', true) = date_part('epoch', statement_timestamp())::text THEN false
                ELSE left(current_query(), 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/' END)
            THEN
                ignored := set_config('lock_timeout', ceil(1000 * date_part('epoch',
                    least(current_setting('deadlock_timeout')::interval, nullif(current_setting('lock_timeout'), '0')::interval)))::text, true) IS NULL;
            ELSIF current_setting('ringfence.passed', true) IS DISTINCT FROM date_part('epoch', statement_timestamp())::text THEN
                -- A script whose statements change no row does not reach `check_mark` either.
                IF octet_length(current_query()) > 8192 THEN
                    ignored := set_config('ringfence.passed', date_part('epoch', statement_timestamp())::text, false) IS NULL;
                END IF;
            END IF;
        END IF;
        RETURN NULL;
    END IF;

    IF TG_OP = 'INSERT' THEN
        ignored := set_config('ringfence.last_insert', date_part('epoch', statement_timestamp())::text, true) IS NULL;
    END IF;

    ignored := set_config('lock_timeout', current_setting('ringfence.lock_timeout'), true) IS NULL;
    IF clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7
        OR current_setting('ringfence.continued_key', true) <> ''
    THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid'
        GROUP BY transactionid::text HAVING bool_or(granted AND pid = pg_backend_pid()) AND bool_or(NOT granted))
    THEN
        RAISE 'another transaction is waiting for this slow guarded write; retry the write' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;

-- Records the change of a row for a table's trigger. A resource is null if the row belongs to none before or after the change.
-- `independent` is `only` if nothing but independent columns has changed, `also` if more has, and null if they have not.
CREATE FUNCTION ringfence.record_row(
    table_number integer, operation text, old_resource text, new_resource text, independent text DEFAULT NULL, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF old_resource IS NOT DISTINCT FROM new_resource THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 0, independent, changed => changed) IS NULL;
        RETURN;
    END IF;
    IF old_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, old_resource, -1, independent, changed => changed) IS NULL;
    END IF;
    IF new_resource IS NOT NULL THEN
        ignored := ringfence.record_change(table_number, operation, new_resource, 1, changed => changed) IS NULL;
    END IF;
END $$;

-- Advances a resource's version and, in a guarded transaction, notes the change for `check_changes`. `is_only_noted` leaves the version
-- as it is, and needs no grant.
CREATE FUNCTION ringfence.record_change(
    table_number integer, operation text, resource text, added_rows integer, independent text DEFAULT NULL, is_only_noted boolean DEFAULT false,
    changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    writer uuid;
    needs_grant boolean;
    is_first boolean;
    removes_old_row boolean;
    depth integer;
    earlier_checks integer;
    ignored boolean;
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        IF resource IS NOT NULL THEN
            ignored := ringfence.append_change(resource, changed => changed) IS NULL;
        END IF;
        RETURN;
    END IF;

    writer := nullif(current_setting('ringfence.writer', true), '');
    needs_grant := operation <> 'UNCHANGED' AND NOT is_only_noted;
    IF needs_grant AND resource = current_setting('ringfence.subject') THEN
        ignored := ringfence.record_subject(table_number, resource, added_rows, nullif(independent = 'only', false), writer, changed) IS NULL;
        IF concat(current_setting('ringfence.checks_positions', true), current_setting('ringfence.has_rules', true)) = '' THEN
            RETURN;
        END IF;
        needs_grant := false;
    ELSIF needs_grant AND resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource, nullif(independent = 'only', false), writer, changed) IS NULL;
    END IF;

    -- A new row without a resource takes nothing from anyone.
    IF resource IS NULL AND operation = 'INSERT' THEN
        PERFORM ringfence.reject_virtual_key(protected) FROM ringfence.protected_tables AS protected
        WHERE number = table_number AND current_setting('server_version_num')::integer >= 180000;
        RETURN;
    END IF;

    is_first := current_setting('ringfence.has_unchecked', true) IS DISTINCT FROM 'on';
    IF is_first THEN
        -- The handler may have made all constraints immediate, and could then catch the rejection.
        SET CONSTRAINTS ringfence.covered DEFERRED;
        ignored := set_config('ringfence.has_unchecked', 'on', true) IS NULL;
    END IF;
    IF added_rows > 0 THEN
        ignored := set_config('ringfence.has_added', 'on', true) IS NULL;
    END IF;
    -- The application's own trigger can change the key of a new row before that row is noted.
    removes_old_row := added_rows < 0 AND pg_trigger_depth() = 1
        AND (current_setting('ringfence.has_added', true) IS DISTINCT FROM 'on' OR NOT ringfence.has_added_row(resource, ARRAY[table_number]));
    -- PostgreSQL would prepare these expressions again for each row if they were in the INSERT or in a default.
    depth := current_setting('ringfence.depth');
    earlier_checks := coalesce(nullif(current_setting('ringfence.early_checks', true), ''), '0');
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), depth, table_number, resource, operation, added_rows, is_first, removes_old_row, needs_grant, independent IS NOT NULL,
        earlier_checks);

    IF needs_grant AND operation <> 'INSERT' AND current_setting('ringfence.summary', true) IS DISTINCT FROM 'on' THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

-- Records a change of the subject, which advances by one however many rows change, because `settle` counts on that.
CREATE FUNCTION ringfence.record_subject(
    table_number integer, subject text, added_rows integer, independent boolean, of_writer uuid, items text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The second transaction of an external effect can have begun before the migration that added this setting.
    subject_rows jsonb := coalesce(current_setting('ringfence.subject_rows', true), '{}');
    ignored boolean;
BEGIN
    items := coalesce(items, '{unknown}');
    IF current_setting('ringfence.subject_state') <> '' THEN
        ignored := ringfence.add_subject_items(subject, items) IS NULL;
    END IF;

    IF current_setting('ringfence.subject_state') = '' THEN
        IF hashint8(txid_current()) & 15 = 0 THEN
            PERFORM ringfence.compact_once(subject, txid_current(), independent) WHERE of_writer IS NOT NULL;
        END IF;
        INSERT INTO ringfence.changes
        VALUES (subject, 1, txid_current(), DEFAULT, of_writer, independent, NULL, items, NULL, current_setting('ringfence.run', true));
        ignored := concat(set_config('ringfence.subject_state', 'changed', true),
            set_config('ringfence.subject_kind', CASE WHEN independent THEN 'independent' ELSE '' END, true)) IS NULL;
    ELSIF independent IS NULL AND current_setting('ringfence.subject_kind', true) = 'independent' THEN
        UPDATE ringfence.changes SET is_independent = NULL WHERE resource = subject AND transaction_id = txid_current() AND newest_merged_id IS NULL;
        ignored := set_config('ringfence.subject_kind', '', true) IS NULL;
    END IF;

    IF added_rows <> 0 THEN
        ignored := set_config('ringfence.subject_state', 'resized', true) IS NULL;
    END IF;
    subject_rows := subject_rows || jsonb_build_object(table_number, coalesce((subject_rows->>table_number::text)::bigint, 0) + added_rows);
    ignored := set_config('ringfence.subject_rows', subject_rows::text, true) IS NULL;
END $$;

-- Returns whether the transaction has an unchecked change that gave a resource a row in one of these tables.
CREATE FUNCTION ringfence.has_added_row(of_resource text, table_numbers integer[]) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    -- The addition keeps the planner from choosing the index of all changes of the transaction.
    RETURN EXISTS (SELECT FROM ringfence.unchecked_changes
        WHERE resource = of_resource AND table_number = ANY (table_numbers) AND transaction_id + 0 = txid_current() AND added_rows > 0);
END $$;

-- Fails the handler's statement if `check_changes` is going to reject its change, and the attempt has `check_statements`.
CREATE FUNCTION ringfence.check_row(table_number integer, operation text, resource text) RETURNS void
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

    -- Only the end of the write shows whether a resource is new. A denial applies either way.
    IF ringfence.is_create_route(state) AND NOT rejection ? 'denied' THEN
        -- A trigger or function of an INSERT can change the new row before that is noted.
        IF current_setting('ringfence.last_insert', true) = date_part('epoch', statement_timestamp())::text THEN
            RETURN;
        END IF;
        present := ringfence.find_rows(resource, needs_count => false);
        IF ringfence.has_added_row(resource, present.numbers) THEN
            RETURN;
        END IF;
        -- Under a deferred foreign key, the parent of this row may be inserted later.
        IF present.row_count = 0 AND table_number <> ALL (present.numbers) THEN
            RETURN;
        END IF;
    END IF;
    PERFORM ringfence.reject(rejection);
END $$;

-- Returns whether a write may insert new resources outside its grant, given its `ringfence.write`.
CREATE FUNCTION ringfence.is_create_route(state jsonb) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT state #>> '{attempt,action}' = 'create'
        OR (state #>> '{attempt,expected_versions,0}' IS NULL AND state #>> '{verdict,version}' IS NULL)
$$;

-- Returns whether a resource is in one of the attempt's `covers`.
CREATE FUNCTION ringfence.is_covered(attempt jsonb, resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(attempt->'covers' ?| (ringfence.covering(resource) || resource), false)
$$;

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
    problem text;
BEGIN
    IF denial IS NOT NULL THEN
        RETURN denial;
    ELSIF verdict->>'error' = 'out_of_scope' THEN
        IF ringfence.postpone(attempt, coalesce(alike, ARRAY[of_resource]), 'out_of_scope') THEN
            RETURN NULL;
        END IF;
        problem := 'which no scope of the grant covers; acquire a lease that includes it';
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

-- Groups resources that no scope in `patterns` can tell apart, because they differ only in segments that it does not have. A bulk write
-- then checks one resource of each group. `patterns` is JSON text. The groups and their members are sorted.
CREATE FUNCTION ringfence.group_alike(patterns text, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
DECLARE
    named jsonb;
BEGIN
    IF cardinality(resources) <= 1 THEN
        RETURN QUERY SELECT resources WHERE resources <> '{}';
        RETURN;
    END IF;

    named := (SELECT jsonb_object_agg(segment, true) FROM unnest(string_to_array(translate(patterns, '"', '/'), '/')) AS segment);
    RETURN QUERY SELECT array_agg(resource ORDER BY resource COLLATE "C") FROM unnest(resources) AS resource
    GROUP BY ARRAY(SELECT CASE WHEN named ? segment THEN segment END FROM (SELECT unnest(string_to_array(resource, '/'))) AS split (segment))::text COLLATE "C"
    ORDER BY min(resource COLLATE "C");
END $$;

-- Groups resources for which `lack_of_cover`, `denial` and `check_summary` decide alike. The attempt's grant must be expanded.
CREATE FUNCTION ringfence.alike_for(attempt jsonb, resources text[]) RETURNS SETOF text[] LANGUAGE plpgsql STABLE AS $$
DECLARE
    blocked text[];
BEGIN
    IF cardinality(resources) > 1 THEN
        blocked := ARRAY(SELECT resource FROM ringfence.operations WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}'
            AND resource = ANY (resources) AND state IN ('running', 'unknown'));
    END IF;
    RETURN QUERY SELECT ringfence.group_alike(jsonb_build_array(attempt #> '{grant,scopes}', attempt #> '{grant,rules}', attempt->'resource',
        attempt #> '{grant,deletions}', attempt #> '{grant,omitted_rules}', attempt->'covers',
        attempt #> '{approval,resource}', attempt #> '{approval,covers}', blocked)::text, resources);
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

-- Returns whether a write has inserted a resource, given the columns of its changes. If it has added as many rows as there are now,
-- there were none before. That excludes an upsert, a delete followed by an insert, and a new child of an old parent.
CREATE FUNCTION ringfence.is_new_resource(resource text, table_numbers integer[], added_rows integer[], removes_old_rows boolean[])
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    present record;
    total record;
BEGIN
    IF ringfence.is_parentless(resource) THEN
        RETURN 1 = ANY (added_rows) AND true <> ALL (removes_old_rows);
    END IF;

    present := ringfence.find_rows(resource);
    SELECT sum(added) AS added, bool_or(added > 0) AS has_added, bool_or(removes_old) AS has_removed_old INTO total
    FROM unnest(table_numbers, added_rows, removes_old_rows) AS change (number, added, removes_old) WHERE number = ANY (present.numbers);
    IF total.has_added IS NOT TRUE THEN
        RETURN false;
    END IF;
    IF present.row_count > 0 THEN
        RETURN present.row_count = total.added;
    END IF;

    -- Either the write has removed its own row again, or it has replaced one that the lookup misses.
    IF total.added = 0 THEN
        RETURN NOT total.has_removed_old;
    END IF;

    -- The lookup misses the new row, so only a unique key proves that it is the first.
    RETURN EXISTS (SELECT FROM ringfence.protected_tables AS protected WHERE number = ANY (present.numbers) GROUP BY family
        HAVING bool_and(is_parent AND 1 = (
            SELECT coalesce(sum(added), 0) FROM unnest(table_numbers, added_rows) AS change (number, added) WHERE number = protected.number)));
END $$;

-- Raises a rejection unless the current write may make all of its unchecked changes.
CREATE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    -- This reads the notes before the loop deletes them. It is raised last, because reading again does not help a write outside its grant.
    conflict jsonb := CASE WHEN current_setting('ringfence.checks_positions', true) = 'on' THEN ringfence.check_positions() END;
    by_rules jsonb := CASE WHEN current_setting('ringfence.has_rules', true) = 'on' THEN ringfence.check_rules(is_stopped => false) END;
    needs_cover boolean := ringfence.note_written();
    state jsonb := ringfence.current_write();
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    of_depth integer := current_setting('ringfence.depth');
    own_id bigint := txid_current();
    may_create boolean := ringfence.is_create_route(state) AND current_setting('ringfence.has_added', true) = 'on';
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
        PERFORM set_config('ringfence.write', jsonb_set(state, '{created}', created_earlier || jsonb_object(created, created))::text, true);
    END IF;
    IF of_depth = 0 THEN
        ignored := set_config('ringfence.has_unchecked', '', true) IS NULL;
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
    IF current_setting('ringfence.depth', true) = '0' THEN
        ignored := set_config('ringfence.has_unchecked', '', true) IS NULL;
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.check_at_commit() FROM PUBLIC;

CREATE CONSTRAINT TRIGGER covered AFTER INSERT ON ringfence.unchecked_changes DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.is_first) EXECUTE FUNCTION ringfence.check_at_commit();
ALTER TABLE ringfence.unchecked_changes ENABLE ALWAYS TRIGGER covered;

-- Returns the setting `ringfence.write`.
CREATE FUNCTION ringfence.current_write() RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        RAISE 'this transaction has no admitted write; a handler must not end its transaction or run RESET ALL' USING ERRCODE = 'RF500';
    END IF;
    RETURN current_setting('ringfence.write');
END $$;

-- Ends a successful write: checks its changes and compares the version again. Raises a rejection, or returns `protected` and the `version`
-- for the ETag. `created` names the new resource if the version is not the subject's, and `unchanged` means that it has not advanced.
-- Section 29 describes `written` and `changed`.
CREATE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    has_summary boolean := current_setting('ringfence.summary', true) = 'on';
    ignored boolean;
BEGIN
    IF ringfence.is_continued(attempt) THEN
        -- Nothing that has happened since the handler's last commit can reject that, or advance its ETag.
        IF NOT EXISTS (SELECT FROM ringfence.written_tables()) THEN
            -- That list lacks a dropped table.
            PERFORM ringfence.check_shapes(nullif(current_setting('ringfence.write', true), '')::jsonb);
            PERFORM ringfence.end_write();
            RETURN current_setting('ringfence.earlier')::jsonb->'result';
        END IF;
        PERFORM ringfence.recheck(attempt);
    END IF;
    IF has_summary THEN
        PERFORM ringfence.run_deferred();
    ELSIF attempt->'check_tables' = 'true' AND current_setting('ringfence.depth', true) = '0' THEN
        -- At the commit, it would be too late for `check_tables` to see what they change.
        ignored := ringfence.run_deferred(only_triggers => true) IS NULL;
    END IF;
    ignored := ringfence.reject(ringfence.check_shared(ringfence.current_write()->'attempt', is_admitted => true)) IS NULL;
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        ignored := ringfence.check_changes() IS NULL;
    END IF;
    state := ringfence.current_write();
    IF state #>> '{attempt,key}' IS DISTINCT FROM attempt->>'key' THEN
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt->>'key' USING ERRCODE = 'RF500';
    END IF;
    ignored := ringfence.check_tables(state) IS NULL;

    IF state #> '{attempt,compare}' = 'true' THEN
        IF state #> '{attempt,expected_versions}' = '[]' THEN
            PERFORM ringfence.check_absence(state->'attempt');
        END IF;
        IF state #> '{verdict,protected}' = 'true' THEN
            result := ringfence.final_version(state->'attempt', state->'verdict');
        ELSIF current_setting('ringfence.subject_state') <> '' OR ringfence.earlier_weight() > 0 THEN
            -- A key with a slash counts as protected only once it has a row.
            result := jsonb_build_object('protected', true, 'version', ringfence.own_version(current_setting('ringfence.subject')));
        END IF;

        -- The server chose the ID. The response describes the new resource, if all others are below it.
        IF state ? 'created' AND result->>'version' IS NULL THEN
            SELECT min(name COLLATE "C") INTO created FROM jsonb_object_keys(state->'created') AS name;
            IF NOT EXISTS (SELECT FROM jsonb_object_keys(state->'created') AS name WHERE NOT starts_with(name || '/', created || '/')) THEN
                result := jsonb_build_object('protected', true, 'version', ringfence.own_version(created), 'created', created);
            END IF;
        END IF;
    END IF;

    IF has_summary THEN
        PERFORM ringfence.reject(ringfence.check_summary(state));
        PERFORM ringfence.end_summary(is_settled => true);
    END IF;
    result := result || jsonb_build_object('written', ringfence.written(state));
    IF current_setting('ringfence.writer') <> '' THEN
        result := result || jsonb_build_object('changed', ringfence.changed_header(state, nullif(result->'written', 'null')));
    END IF;
    ignored := ringfence.end_write() IS NULL;

    -- The caller gets only the response of the enclosing write.
    IF state ? 'outer' AND result ? 'changed' THEN
        state := ringfence.current_write();
        PERFORM set_config('ringfence.write', jsonb_set(state, '{nested_changes}',
            coalesce(state->'nested_changes', '[]') || (result->>'changed')::jsonb)::text, true);
    END IF;
    RETURN result;
END $$;

-- Rejects a write that expected no resource, if its changes show that there was one. Admission cannot tell if its lookup misses the row.
CREATE FUNCTION ringfence.check_absence(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    is_changed boolean := current_setting('ringfence.subject_state') <> '';
    present record := ringfence.find_rows(subject);
    added bigint := ringfence.rows_added_to_subject(present.numbers);
    has_existed boolean;
BEGIN
    has_existed := CASE
        -- An earlier commit of this write has created the resource, or has checked all that concerns it.
        WHEN ringfence.earlier_weight() > 0 OR (NOT is_changed AND ringfence.is_continued(attempt)) THEN false
        -- An external effect has happened by now, and has overwritten nothing.
        WHEN NOT is_changed AND attempt->>'deadline_ms' IS NOT NULL THEN false
        -- The triggers spell the resource differently, so `check_changes` has checked it as another one.
        WHEN present.stored_name <> subject THEN false
        -- The handler may have made the row visible, by setting its tenant.
        WHEN present.row_count > coalesce(added, 0) THEN true
        WHEN added IS NOT NULL THEN added <= 0
        -- The write has changed only children, whose parent may be hidden.
        ELSE is_changed AND present.stored_name IS NOT NULL END;
    IF has_existed THEN
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            (ringfence.sum_changes(subject, (ringfence.tables_of(subject)).families)).version - is_changed::integer, attempt));
    END IF;
END $$;

-- Returns the rows that the subject has gained in these tables minus those that it has lost, or null if it has not changed there.
CREATE FUNCTION ringfence.rows_added_to_subject(table_numbers integer[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT sum(value::integer) FROM jsonb_each_text(current_setting('ringfence.subject_rows', true)::jsonb)
    WHERE key::integer = ANY (table_numbers)
$$;

-- Compares the subject's version with the admitted one, and returns the result of `settle`. The version counts only the write's own
-- change, so it never covers one that the agent has not seen.
CREATE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := current_setting('ringfence.subject');
    own_weight integer := (current_setting('ringfence.subject_state') <> '')::integer + ringfence.earlier_weight();
    -- A template has no character that JSON or an array literal escapes.
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
    present record;
    added bigint;
    -- `check_positions` has already judged the changes since the admission, and may have disregarded them.
    is_checked boolean := own_weight > 0 AND attempt->>'expected_versions' IS NULL AND ringfence.checks_positions(attempt);
BEGIN
    IF ringfence.is_continued(attempt) THEN
        is_present := ringfence.earlier_commit() #>> '{result,version}' IS NOT NULL AND ringfence.earlier_commit() #> '{result,created}' IS NULL;
        -- A later transaction that leaves the subject alone overwrites nothing in it.
        IF current_setting('ringfence.subject_state') = '' THEN
            committed := admitted;
        END IF;
    END IF;

    -- An external effect has happened by now, so it is rejected only if it may have overwritten something.
    IF committed <> admitted AND NOT is_checked AND (own_weight > 0 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject_changed_subject(attempt, ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            CASE WHEN own_weight > 0 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END, attempt));
    END IF;

    IF current_setting('ringfence.subject_state') = 'resized' THEN
        -- The write's own changes decide if the lookup misses the row.
        present := ringfence.find_rows(subject, needs_count => false);
        added := coalesce(ringfence.rows_added_to_subject(present.numbers), 0);
        is_present := present.row_count > 0 OR added > 0 OR (is_present AND added = 0);
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

-- Raises the rejection of a write whose subject has changed since its admission. If its transaction has written to no protected table, the
-- handler may have made that change through a driver that the guard cannot mark. With `wrote_nothing`, the guard then calls `record_unknown`.
CREATE FUNCTION ringfence.reject_changed_subject(attempt jsonb, verdict jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    -- An effect and a write that has committed have a record already.
    IF attempt->>'deadline_ms' IS NULL AND NOT ringfence.is_continued(attempt) AND attempt->'preview' IS DISTINCT FROM 'true'
        AND NOT EXISTS (SELECT FROM ringfence.written_tables() AS written JOIN pg_trigger ON tgrelid = written.oid
            WHERE ringfence.is_row_trigger(tgname, tgtype))
    THEN
        verdict := verdict || '{"wrote_nothing": true}';
    END IF;
    PERFORM ringfence.reject(verdict);
END $$;

-- Ends the current write, and returns to the enclosing one if there is one.
CREATE FUNCTION ringfence.end_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF current_setting('ringfence.summary', true) = 'on' THEN
        PERFORM ringfence.end_summary(is_settled => false);
    END IF;
    ignored := set_config('ringfence.open_key', '', true) IS NULL;
    IF current_setting('ringfence.depth') <> '0' THEN
        PERFORM set_config('ringfence.' || key, value, true) FROM jsonb_each_text(ringfence.current_write()->'outer');
    END IF;
END $$;

-- Calls `settle`, puts the version into the headers and stores the record, in one round trip. Returns the result of `settle` and `finished`.
-- `is_deferred` is the verdict's `record_deferred`, or null after the fast path. The other parameters are those of `finish`.
CREATE FUNCTION ringfence.conclude(
    attempt jsonb, status integer, headers jsonb, body bytea, made bigint, fields jsonb, is_deferred boolean,
    reference text DEFAULT NULL, times integer DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    result jsonb := ringfence.settle(attempt);
    is_finished boolean;
BEGIN
    IF result ? 'changed' THEN
        headers := headers || jsonb_build_array(ARRAY['ringfence-changed', result->>'changed']);
    END IF;
    -- A route with its own version column keeps its ETag, whatever else it creates.
    IF result ? 'created' AND made IS NOT NULL THEN
        result := '{"protected": false, "version": null}';
    END IF;
    -- The guard has named the route's resource, but the version is that of the new one.
    IF result ? 'created' AND headers @? 'strict $[*] ? (@[0] like_regex "^ringfence-resource$" flag "i")' THEN
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^ringfence-resource$" flag "i"))')
            || jsonb_build_array(ARRAY['ringfence-resource', result->>'created']);
    END IF;
    IF result->'protected' = 'true' THEN
        made := CASE WHEN NOT result ? 'created' THEN (result->>'version')::bigint END;
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^(etag|ringfence-version)$" flag "i"))');
        IF result->>'version' IS NOT NULL THEN
            headers := headers || jsonb_build_array(
                ARRAY['etag', '"' || (result->>'version') || '"'], ARRAY['ringfence-version', result->>'version']);
        END IF;
    END IF;

    is_finished := CASE is_deferred
        WHEN true THEN ringfence.complete(attempt, status, headers, body, 'succeeded', made, fields)
        WHEN false THEN ringfence.finish(attempt, status, headers, body, 'succeeded', reference, times, made, fields)
        ELSE ringfence.insert_record(attempt, status, headers, body, 'succeeded', made, fields) END;
    RETURN result || jsonb_build_object('finished', is_finished);
END $$;

-- Makes the rest of the transaction a person's. It is for tests that run several requests in one transaction.
CREATE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('ringfence.has_unchecked', true) = 'on' THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM set_config('ringfence.' || name, '', true)
    FROM unnest('{write, depth, subject, subject_state, open_key, run, writer, checks_positions, summary, has_rules}'::text[]) AS name;
END $$;
