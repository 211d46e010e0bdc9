-- Notices more of the writes and restores that could lose an edit. `../schema/` explains the tables and functions.

-- Lets a lease on a subtree skip the older marks. People's writes do not use this table. An operator may have built the index concurrently.
CREATE INDEX IF NOT EXISTS marks_by_fence ON ringfence.marks
    ((cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1)), greatest(exclusive, shared, optimistic));

-- The tables are locked in the order in which a write uses them, so that the writes in progress can end. No row is rewritten.
ALTER TABLE ringfence.fence_holders ADD COLUMN scopes_hash bigint;
ALTER TABLE ringfence.history ADD COLUMN repeated_commits text[] NOT NULL DEFAULT '{}';
ALTER TABLE ringfence.protected_tables ADD COLUMN stamp bigint, ADD COLUMN stamped_columns smallint;
CREATE INDEX protected_tables_collection ON ringfence.protected_tables ((coalesce(substring(family FROM '^[^{]*/'), '') || '**'));
ALTER TABLE ringfence.row_notes ADD COLUMN hidden_rows integer NOT NULL DEFAULT 0;

-- Finds the headers to evict from records without a response. An operator may have built this index concurrently too.
CREATE INDEX IF NOT EXISTS operations_kept ON ringfence.operations (ended_unix_ms) WHERE status IS NULL AND headers IS NOT NULL;

CREATE SEQUENCE ringfence.counts_all_until;
GRANT SELECT, UPDATE ON SEQUENCE ringfence.counts_all_until TO PUBLIC;

CREATE TYPE ringfence.attempt AS (
    cluster text, tenant text, principal text, run text, lease text, fence bigint, claims text,
    key text, fingerprint text, other_fingerprints text[], resource text, action text, account text, route text, undecided_route text,
    compare boolean, check_tables boolean, check_statements boolean, atomic boolean,
    positions text, check_positions text, expected_versions jsonb,
    leeway_ms bigint, retention_ms bigint, now_unix_ms bigint, deadline_ms bigint, is_deferred boolean, document jsonb
);
CREATE TYPE ringfence.plain_subject AS (
    names text[], relations oid[], stamps bigint[], weight bigint, version bigint, epoch text, restored_unix_ms bigint,
    unlocked_rows text[], checked_reads text[]
);
CREATE TYPE ringfence.admitted_resource AS (
    rejection jsonb, subject text, families text[], version bigint, sum bigint, may_conflict boolean, relations oid[], stamps bigint[]
);
CREATE TYPE ringfence.read_check AS (
    rejection jsonb, subject text, families text[], version bigint, sum bigint, writer text, response_position text,
    plain ringfence.plain_subject
);

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

DROP FUNCTION ringfence.overlapping;
DROP FUNCTION ringfence.is_over;
DROP FUNCTION ringfence.complete;
DROP FUNCTION ringfence.tables_of;
DROP FUNCTION ringfence.compare_version;
DROP FUNCTION ringfence.insert_record;
DROP FUNCTION ringfence.track_passed;
DROP FUNCTION ringfence.parse_positions;
DROP FUNCTION ringfence.conflict_rejection;
DROP FUNCTION ringfence.note_row;
DROP FUNCTION ringfence.change_between;
DROP FUNCTION ringfence.recording_source;
DROP FUNCTION ringfence.last_start;
DROP FUNCTION ringfence.protect;
DROP FUNCTION ringfence.recorder_source;
DROP FUNCTION ringfence.create_recorder;
DROP FUNCTION ringfence.protect_schema;
DROP FUNCTION ringfence.is_protected_as;
DROP FUNCTION ringfence.continue_write;
DROP FUNCTION ringfence.table_counters;
DROP FUNCTION ringfence.is_truncated;
DROP FUNCTION ringfence.check_shared;
DROP FUNCTION ringfence.installed_recorders;

CREATE FUNCTION ringfence.typed_attempt(document jsonb) RETURNS ringfence.attempt LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    claims jsonb := document->'grant';
BEGIN
    RETURN ROW(claims->>'iss', claims->>'tenant', claims->>'principal', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, NULL,
        document->>'key', document->>'fingerprint', NULL, document->>'resource', document->>'action', document->>'account', NULL, NULL,
        document->'compare' = 'true', document->'check_tables' = 'true', NULL, NULL,
        document->>'positions', nullif(document->>'check_positions', 'false'), nullif(document->'expected_versions', 'null'),
        NULL, NULL, (document->>'now_unix_ms')::bigint, nullif(document->>'deadline_ms', '')::bigint, document ? 'record_deferred',
        document)::ringfence.attempt;
END $$;

CREATE FUNCTION ringfence.document_of(attempt ringfence.attempt) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF attempt.document IS NOT NULL THEN
        RETURN attempt.document;
    END IF;
    RETURN jsonb_strip_nulls(jsonb_build_object('key', attempt.key, 'fingerprint', attempt.fingerprint, 'resource', attempt.resource,
            'action', attempt.action, 'account', attempt.account, 'other_fingerprints', attempt.other_fingerprints, 'route', attempt.route,
            'undecided_route', attempt.undecided_route, 'compare', attempt.compare, 'check_tables', attempt.check_tables,
            'check_statements', attempt.check_statements, 'atomic', attempt.atomic, 'positions', attempt.positions,
            'check_positions', attempt.check_positions, 'expected_versions', attempt.expected_versions, 'retention_ms', attempt.retention_ms,
            'now_unix_ms', attempt.now_unix_ms, 'deadline_ms', attempt.deadline_ms, 'record_deferred', nullif(attempt.is_deferred, false)))
        || concat('{"grant": ', attempt.claims, ', "leeway_ms": ', coalesce(attempt.leeway_ms::text, 'null'), '}')::jsonb;
END $$;

CREATE FUNCTION ringfence.handle_of(attempt ringfence.attempt, verdict text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT verdict || E'\n' || attempt::text
$$;

CREATE FUNCTION ringfence.verdict_of(handle text) RETURNS jsonb LANGUAGE sql STABLE AS $$ SELECT split_part(handle, E'\n', 1)::jsonb $$;

CREATE FUNCTION ringfence.typed_attempt_of(handle text) RETURNS ringfence.attempt LANGUAGE sql STABLE AS $$
    SELECT substr(handle, strpos(handle, E'\n') + 1)::ringfence.attempt
$$;

CREATE FUNCTION ringfence.attempt_of(handle text, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    attempt ringfence.attempt := ringfence.typed_attempt_of(handle);
BEGIN
    IF attempt.deadline_ms IS NULL AND now_unix_ms IS NULL THEN
        RETURN ringfence.document_of(attempt);
    END IF;
    RETURN ringfence.document_of(attempt)
        || jsonb_strip_nulls(jsonb_build_object('deadline_unix_ms', ringfence.verdict_of(handle)->'deadline_unix_ms', 'now_unix_ms', now_unix_ms));
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 26 $$;

CREATE FUNCTION ringfence.now_after(sent_unix_ms bigint) RETURNS bigint LANGUAGE sql VOLATILE AS $$
    SELECT coalesce(sent_unix_ms + (date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000)::bigint,
        (date_part('epoch', clock_timestamp()) * 1000)::bigint)
$$;

CREATE FUNCTION ringfence.state(name text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.' || name, true), '')
$$;

CREATE FUNCTION ringfence.set_state(name text, value text, outlasts_transaction boolean DEFAULT false) RETURNS text LANGUAGE sql AS $$
    SELECT set_config('ringfence.' || name, value, NOT outlasts_transaction)
$$;

CREATE OR REPLACE FUNCTION ringfence.current_write() RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF NOT ringfence.is_guarded() THEN
        RAISE 'this transaction has no admitted write; a handler must not end its transaction or run RESET ALL' USING ERRCODE = 'RF500';
    END IF;
    IF ringfence.state('write') IS NOT NULL THEN
        RETURN ringfence.state('write');
    END IF;

    RETURN ringfence.set_state('write', (
        jsonb_build_object('attempt', ringfence.attempt_of(ringfence.state('handle')), 'verdict', ringfence.verdict_of(ringfence.state('handle')))
        || CASE WHEN ringfence.state('shapes') IS NULL THEN '{}' ELSE jsonb_build_object('shapes', ringfence.state('shapes'), 'counters', (
            SELECT coalesce(jsonb_object_agg(counts[place][1], counts[place][2]), '{}')
            FROM CAST(ringfence.state('counts') AS bigint[]) AS counts, generate_subscripts(counts, 1) AS place)) END)::text);
END $$;

CREATE FUNCTION ringfence.is_guarded() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.depth', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.open_key() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.open_key', true), '')
$$;

CREATE FUNCTION ringfence.subject() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.subject', true), '')
$$;

CREATE FUNCTION ringfence.current_run() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.run', true), '')
$$;

CREATE FUNCTION ringfence.writer() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.writer', true), '')
$$;

CREATE FUNCTION ringfence.notes_all_rows() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.checks_positions', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_rules() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.has_rules', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_changed_subject() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.subject_state', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_notes() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.has_unchecked', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_summary() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('ringfence.summary', true) IS NOT DISTINCT FROM 'on'
$$;

CREATE FUNCTION ringfence.is_sealed() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('ringfence.summary', true) IS NOT DISTINCT FROM 'closed'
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

CREATE FUNCTION ringfence.needs_row_trigger(setting text, relation regclass) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state text := current_setting(setting, true);
    counted text;
    is_first boolean;
    is_replica boolean;
    may_be_outdated boolean;
BEGIN
    IF state = 'skipping' THEN
        RETURN false;
    ELSIF current_setting('ringfence.depth', true) <> '' THEN
        RETURN true;
    END IF;
    counted := set_config('ringfence.counted_rows', concat(current_setting('ringfence.counted_rows', true), '.'), true);
    IF (state = 'recorded' OR octet_length(counted) > 256) IS NOT TRUE THEN
        RETURN true;
    END IF;
    counted := set_config('ringfence.counted_rows', '', true);

    is_first := state IS DISTINCT FROM 'recorded';
    is_replica := current_setting('session_replication_role') = 'replica';
    may_be_outdated := is_first AND current_setting('transaction_isolation') <> 'read committed';

    RETURN set_config(setting, CASE WHEN NOT (is_first AND is_replica)
        AND 3 = (SELECT count(*) FROM pg_catalog.pg_trigger WHERE tgrelid = relation AND starts_with(tgname, 'ringfence_statement_')
            AND (tgenabled = 'A' OR (tgenabled = 'O' AND NOT is_replica)) AND NOT (may_be_outdated AND xmax <> 0))
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_inherits WHERE inhrelid = relation OR (is_first AND inhparent = relation))
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_attribute
            WHERE attrelid = relation AND attnum > 0 AND (attgenerated = 'v' OR (may_be_outdated AND xmax <> 0)))
        THEN 'skipping' ELSE '' END, true) = '';
END $$;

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

CREATE FUNCTION ringfence.allows_freely(claims jsonb, entry jsonb, action text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (entry->>'m' <> 's' AND coalesce(claims->>'authority', 'write') = 'write' AND coalesce(entry->'a', '["*"]') ?| ARRAY['*', action]
        AND coalesce(entry->'apr', '[]') = '[]') IS TRUE
$$;

CREATE FUNCTION ringfence.server_start_ms() RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint
$$;

CREATE FUNCTION ringfence.database_oid() RETURNS oid LANGUAGE sql IMMUTABLE AS $$ SELECT oid FROM pg_database WHERE datname = current_database() $$;

CREATE FUNCTION ringfence.database_identity() RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    database_oid text := ringfence.database_oid();
BEGIN
    RETURN concat(database_oid, '/', (pg_control_system()).system_identifier);
EXCEPTION WHEN OTHERS THEN
    RETURN database_oid;
END $$;

CREATE OR REPLACE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN concat(ringfence.server_timeline(), '/', 'ringfence.history'::regclass::oid, '/', ringfence.database_identity(), '@',
            ringfence.server_start_ms()) END;
END $$;

CREATE FUNCTION ringfence.last_start(stored_unix_ms bigint, recovered_unix_ms bigint DEFAULT NULL) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF recovered_unix_ms IS NULL THEN
        IF pg_is_in_recovery() THEN
            RETURN stored_unix_ms;
        END IF;
        recovered_unix_ms := coalesce((SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row), ringfence.notice_recovery(),
            ringfence.now_of('{}'));
    END IF;
    RETURN greatest(stored_unix_ms, ringfence.server_start_ms(), recovered_unix_ms);
END $$;

CREATE FUNCTION ringfence.guard_id() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    origin bytea := (SELECT oidsend(oid) FROM pg_database WHERE datname = current_database())
        || coalesce((SELECT timestamptz_send(server_start) FROM ringfence.installation), '');
BEGIN
    RETURN concat('db.', left(encode(sha256(origin), 'hex'), 16), '.',
        left(encode(sha256(origin || timestamptz_send(pg_postmaster_start_time())), 'hex'), 16));
END $$;

CREATE FUNCTION ringfence.server_instance() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat(extract(epoch FROM pg_postmaster_start_time()), '/', 'ringfence.marks'::regclass::oid)
$$;

CREATE OR REPLACE FUNCTION ringfence.reserve_locks(entries bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    missing bigint := entries;
BEGIN
    IF ringfence.state('lacks_room') = 'on' THEN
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
    PERFORM ringfence.set_state('lacks_room', 'on');
    RETURN false;
END $$;

CREATE OR REPLACE FUNCTION ringfence.see(claims jsonb, exclusively boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN ringfence.check_fence(claims, claims->>'iss', claims->>'tenant', claims->>'lease', (claims->>'fence')::bigint, exclusively);
END $$;

CREATE FUNCTION ringfence.check_fence(claims jsonb, of_cluster text, of_tenant text, of_lease text, of_fence bigint, exclusively boolean)
RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_incarnation text := claims->>'inc';
    entries jsonb := claims->'scopes';
    of_hash bigint := hashtextextended(claims->>'scopes', 0);
    sorted record := ringfence.sort_scopes(entries);
    is_bound boolean;
    newest record;
    is_suspect boolean;
    subtree text;
    superseded_by jsonb;
    ignored boolean;
BEGIN
    PERFORM FROM ringfence.fence_holders
    WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease = of_lease AND scopes_hash = of_hash
        AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND incarnation = of_incarnation);
    is_bound := FOUND;
    IF is_bound AND NOT exclusively THEN
        ignored := ringfence.lock_marks(of_cluster, of_tenant, sorted.scopes, '{}', false) IS NULL;
    ELSE
        ignored := ringfence.present_grant(claims, exclusively) IS NULL;
    END IF;

    SELECT incarnation, witness, EXISTS (SELECT FROM ringfence.marks WHERE scope = ANY (sorted.above) AND cluster = of_cluster AND tenant = of_tenant
        AND greatest(exclusive, shared, CASE WHEN scope = ANY (sorted.above_strict) THEN optimistic END) > of_fence) AS has_higher_mark
    INTO newest FROM ringfence.lives WHERE cluster = of_cluster;
    IF newest.incarnation <> of_incarnation THEN
        RETURN jsonb_build_object('kind', 'life', 'fence', newest.witness);
    END IF;

    is_suspect := newest.has_higher_mark;
    FOREACH subtree IN ARRAY sorted.subtrees LOOP
        EXIT WHEN is_suspect;
        SELECT greatest(exclusive, shared, CASE WHEN subtree || '/**' = ANY (sorted.above_strict) THEN optimistic END) > of_fence INTO is_suspect
        FROM ringfence.newer_below(of_cluster, of_tenant, of_fence, subtree || '/', subtree || '0');
    END LOOP;
    IF is_suspect THEN
        superseded_by := ringfence.newer_grant(claims);
    END IF;

    IF superseded_by IS NULL AND NOT entries @> '[{"m": "x"}]' THEN
        SELECT jsonb_build_object('kind', 'end', 'fence', fence) INTO superseded_by
        FROM ringfence.ends WHERE cluster = of_cluster AND lease = of_lease AND fence > of_fence;
    END IF;
    IF superseded_by IS NULL AND NOT is_bound THEN
        RETURN ringfence.bind_fence(claims, of_hash);
    END IF;
    RETURN superseded_by;
END $$;

CREATE FUNCTION ringfence.sort_scopes(entries jsonb, OUT scopes text[], OUT subtrees text[], OUT above text[], OUT above_strict text[])
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    scope text;
    resource text;
    is_strict boolean;
    overlapping text;
BEGIN
    subtrees := '{}';
    FOR place IN 0..coalesce(jsonb_array_length(entries), 0) - 1 LOOP
        scope := entries->place->>'s';
        is_strict := entries->place->>'m' IS DISTINCT FROM 'o';
        resource := ringfence.resource_of(scope);
        scopes := scopes || scope;
        IF scope <> resource THEN
            subtrees := subtrees || resource;
        END IF;

        FOREACH overlapping IN ARRAY ringfence.covering(resource) || ARRAY[resource, '**'] LOOP
            above := above || overlapping;
            IF is_strict THEN
                above_strict := above_strict || overlapping;
            END IF;
        END LOOP;
    END LOOP;
    scopes := coalesce(scopes, '{}');
END $$;

CREATE FUNCTION ringfence.present_grant(claims jsonb, exclusively boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_incarnation text := claims->>'inc';
    of_fence bigint := claims->>'fence';
    only_scope text := CASE WHEN claims #>> '{scopes,0,m}' = 'x' AND claims #> '{scopes,1}' IS NULL THEN claims #>> '{scopes,0,s}' END;
    is_new_incarnation boolean;
    must_rise boolean;
    ignored boolean;
BEGIN
    SELECT NOT EXISTS (SELECT FROM ringfence.lives WHERE cluster = of_cluster AND (incarnation = of_incarnation OR witness > of_fence)),
        only_scope IS NOT NULL AND NOT EXISTS (SELECT FROM ringfence.marks
            WHERE scope = only_scope AND cluster = of_cluster AND tenant = of_tenant AND NOT is_announced AND exclusive >= of_fence)
    INTO is_new_incarnation, must_rise;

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

    IF must_rise AND NOT is_new_incarnation THEN
        ignored := ringfence.lock_marks(of_cluster, of_tenant, ARRAY[only_scope], ARRAY[only_scope], false) IS NULL;
        INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive) VALUES (of_cluster, of_tenant, only_scope, of_fence)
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
END $$;

CREATE FUNCTION ringfence.newer_grant(claims jsonb) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    of_fence bigint := claims->>'fence';
    highest_fence bigint := of_fence;
    entry record;
    marks record;
    conflicting record;
    superseded_by jsonb;
BEGIN
    FOR entry IN SELECT s, m FROM jsonb_to_recordset(claims->'scopes') AS scope (s text, m text) LOOP
        marks := ringfence.overlapping(claims->>'iss', claims->>'tenant', entry.s, of_fence);
        CONTINUE WHEN coalesce(greatest(marks.exclusive, marks.shared, marks.optimistic), 0) <= highest_fence;
        SELECT mark.fence, mark.mode INTO conflicting
        FROM (VALUES ('x', marks.exclusive), ('s', marks.shared), ('o', marks.optimistic)) AS mark (mode, fence)
        WHERE mark.fence > highest_fence AND (entry.m = 'x' OR entry.m <> mark.mode) ORDER BY mark.fence DESC LIMIT 1;
        IF FOUND THEN
            highest_fence := conflicting.fence;
            superseded_by := jsonb_build_object('kind', 'grant', 'scope', entry.s, 'mode', conflicting.mode, 'fence', highest_fence);
        END IF;
    END LOOP;
    RETURN superseded_by;
END $$;

CREATE FUNCTION ringfence.bind_fence(claims jsonb, of_hash bigint) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := claims->>'iss';
    of_tenant text := claims->>'tenant';
    of_lease text := claims->>'lease';
    of_fence bigint := claims->>'fence';
BEGIN
    INSERT INTO ringfence.fence_holders (cluster, tenant, fence, lease, scopes_hash)
    SELECT of_cluster, of_tenant, of_fence, of_lease, of_hash
    WHERE NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row
        AND (coalesce((claims->>'iat')::numeric, 0) * 1000 < failover_unix_ms + 5000
            OR (timeline IS NOT NULL AND timeline <> ringfence.timeline())))
    ON CONFLICT DO NOTHING;
    IF FOUND THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT jsonb_build_object('kind', 'end', 'fence', fence, 'duplicate', true) FROM ringfence.fence_holders
        WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant AND lease <> of_lease);
END $$;

CREATE OR REPLACE FUNCTION ringfence.rising_scopes(of_cluster text, of_tenant text, entries jsonb, of_fence bigint, candidates text[]) RETURNS text[]
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN ARRAY(
        SELECT entry.s FROM jsonb_to_recordset(entries) AS entry (s text, m text, fence bigint)
        LEFT JOIN LATERAL ringfence.marks_at(of_cluster, of_tenant, ARRAY[entry.s]) AS mark ON NOT is_announced
        WHERE entry.s = ANY (candidates) AND CASE
            WHEN entry.m = 'o' AND starts_with(entry.s, 'ringfence-job/op_') THEN false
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
    IF EXISTS (SELECT FROM ringfence.fence_holders WHERE fence = of_fence AND cluster = of_cluster AND tenant = of_tenant) THEN
        RETURN true;
    END IF;
    highest := ringfence.overlapping(of_cluster, of_tenant, of_scope, coalesce(presented, 0) - 1);
    conflicting := greatest(highest.exclusive, CASE mode WHEN 's' THEN highest.optimistic ELSE highest.shared END);
    RETURN (conflicting = 0 OR presented > conflicting) IS TRUE;
END $$;

CREATE FUNCTION ringfence.overlapping(
    of_cluster text, of_tenant text, of_scope text, of_fence bigint DEFAULT -1,
    OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    resource text := ringfence.resource_of(of_scope);
    above text[] := ringfence.covering(resource) || ARRAY[resource, '**'];
BEGIN
    SELECT max(mark.exclusive), max(mark.shared), max(mark.optimistic) INTO exclusive, shared, optimistic
    FROM ringfence.marks_at(of_cluster, of_tenant, above) AS mark;
    IF of_scope <> resource THEN
        SELECT greatest(overlapping.exclusive, mark.exclusive), greatest(overlapping.shared, mark.shared),
            greatest(overlapping.optimistic, mark.optimistic)
        INTO exclusive, shared, optimistic
        FROM ringfence.newer_below(of_cluster, of_tenant, of_fence, resource || '/', resource || '0') AS mark;
    END IF;
END $$;

CREATE FUNCTION ringfence.newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text, high text, OUT exclusive bigint, OUT shared bigint, OUT optimistic bigint
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
    top_level text := of_cluster || ' ' || of_tenant || ' ' || split_part(low, '/', 1);
    max_marks bigint := 32;
    read_marks bigint;
BEGIN
    LOOP
        SELECT count(*), max(exclusive) FILTER (WHERE counts), max(shared) FILTER (WHERE counts), max(optimistic) FILTER (WHERE counts)
        INTO read_marks, exclusive, shared, optimistic FROM (
            SELECT *, cluster = of_cluster AND tenant = of_tenant AND scope >= low AND scope < high AS counts FROM ringfence.marks
            WHERE cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1) = top_level AND greatest(exclusive, shared, optimistic) > of_fence
            LIMIT max_marks) AS newer;
        EXIT WHEN read_marks < max_marks;

        SELECT count(*), max(exclusive) FILTER (WHERE counts), max(shared) FILTER (WHERE counts), max(optimistic) FILTER (WHERE counts)
        INTO read_marks, exclusive, shared, optimistic FROM (
            SELECT *, cluster = of_cluster AND tenant = of_tenant AND greatest(exclusive, shared, optimistic) > of_fence AS counts
            FROM ringfence.marks WHERE scope >= low AND scope < high LIMIT max_marks) AS below;
        EXIT WHEN read_marks < max_marks;
        max_marks := max_marks * 8;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.kept_headers(headers jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(jsonb_path_query_array(headers, 'strict $[*] ? (@[0] like_regex "^ringfence-(read-position|changed|created)$" flag "i")',
        silent => true), '[]')
$$;

CREATE FUNCTION ringfence.personal_principal() RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT 'target:people'::text $$;

CREATE OR REPLACE FUNCTION ringfence.check_mark(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started text := date_part('epoch', statement_timestamp());
    query text;
    ignored boolean;
BEGIN
    IF NOT starts_with(current_setting('application_name'), 'ringfence:agent') THEN
        IF ringfence.state('passed') = started THEN
            RETURN;
        END IF;
        query := current_query();
        IF (left(query, 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/') IS NOT TRUE THEN
            ignored := CASE WHEN octet_length(query) > 8192 THEN ringfence.set_state('passed', started, outlasts_transaction => true)
                WHEN starts_with(query, '/*') THEN ringfence.set_state('passed', started)
                ELSE ringfence.set_state('passed', '', outlasts_transaction => true) END IS NULL;
            RETURN;
        END IF;
    END IF;

    IF starts_with(current_setting('application_name'), 'ringfence:agent?') THEN
        RAISE 'the guard cannot tell whether an agent is changing %, because the connection is from `try_acquire` or `try_begin`; '
            'use `acquire` or `begin`', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent';
    END IF;
    RAISE 'an agent''s request tried to change % outside a guarded write; declare the route, and make the change in its handler, '
        'with the guard''s transaction', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent',
        HINT = 'If agents may change a column unchecked, such as the time of the last login, list it in `ignore`.';
END $$;

CREATE FUNCTION ringfence.changed_items_source(relation regclass, ignore text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT 'nullif(array_remove(ARRAY[' || string_agg(format('CASE WHEN %s THEN %L END', format(CASE
            WHEN atttypid = ANY ('{bool, int2, int4, int8, uuid, date, timestamp, timestamptz, bytea}'::regtype[])
                THEN 'new."%1$s" IS DISTINCT FROM old."%1$s"'
            WHEN atttypid = ANY ('{text, varchar}'::regtype[]) THEN 'new."%1$s" COLLATE "C" IS DISTINCT FROM old."%1$s"'
            ELSE 'record_image_ne(ROW(new."%1$s"), ROW(old."%1$s"))' END, replace(attname, '"', '""')),
        concat('updated ', relname, '.', attname)), ', ' ORDER BY attnum) || '], NULL), ''{}'')'
    FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid
    WHERE attrelid = relation AND attnum > 0 AND NOT attisdropped AND attname <> ALL (ignore));
END $$;

CREATE OR REPLACE FUNCTION ringfence.changes_of(
    attempt jsonb, of_resource text, is_new boolean, read_version text, seen txid_snapshot, of_writer uuid, was_absent boolean DEFAULT false
) RETURNS jsonb LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
DECLARE
    families text[];
    own_id bigint := txid_current_if_assigned();
    own_run text := CASE WHEN ringfence.is_open(attempt) THEN attempt #>> '{grant,sub}' END;
    own_weight bigint;
    present bigint;
    unseen_weight bigint;
    records ringfence.changes[];
    result jsonb;
BEGIN
    IF (ringfence.cover(jsonb_build_object('grant', ringfence.expand_grant(attempt->'grant'), 'resource', of_resource))->>'error' = 'out_of_scope') THEN
        RETURN NULL;
    END IF;
    families := coalesce((ringfence.tables_of(of_resource)).families, '{}');
    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id AND run = own_run);
    present := (ringfence.sum_changes(of_resource, families)).version - own_weight;

    records := ARRAY(SELECT change FROM ringfence.changes AS change
        WHERE resource = ANY (CASE WHEN was_absent THEN '{}' ELSE families END || of_resource) AND transaction_id >= coalesce(txid_snapshot_xmin(seen), 0)
            AND (writer = of_writer OR (run = own_run AND transaction_id = ANY (ringfence.earlier_ids() || own_id))) IS NOT TRUE
        ORDER BY transaction_id DESC LIMIT 1000);
    IF seen IS NULL AND NOT was_absent THEN
        unseen_weight := present - ringfence.earlier_weight() - substring(read_version FROM '^[0-9]{1,18}$')::bigint;
        IF (unseen_weight <= (SELECT sum(weight) FROM unnest(records)) OR cardinality(records) = 1000) IS NOT TRUE OR unseen_weight IS NULL THEN
            unseen_weight := 0;
        END IF;
    END IF;

    result := ringfence.edits_in(records, seen, unseen_weight);
    IF (result #>> '{edits,-1,at}')::timestamptz
        < (SELECT date_trunc('milliseconds', max(columns_since)) FROM ringfence.protected_tables WHERE number > 0 AND family = ANY (families))
    THEN
        result := result || '{"is_incomplete": true}';
    END IF;
    RETURN jsonb_strip_nulls(result || jsonb_build_object('resource', of_resource, 'read_version', read_version,
        'current_version', CASE WHEN NOT is_new AND (own_weight > 0 OR (ringfence.find_rows(of_resource, needs_count => false)).stored_name IS NOT NULL)
            THEN present::text END,
        'is_incomplete', nullif(result->'is_incomplete' = 'true' OR cardinality(records) = 1000 OR ringfence.lacks_columns(families), false)));
END $$;

CREATE FUNCTION ringfence.has_checked_reads(header text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (strpos(header, 'reads=checked') > 0) IS TRUE
$$;

CREATE FUNCTION ringfence.direct_items(header text) RETURNS TABLE (resource text, read_position text) LANGUAGE sql IMMUTABLE AS $$
    SELECT ltrim(split_part(item, '=', 1), E' \t'), rtrim(split_part(item, '=', 2), E' \t')
    FROM unnest(string_to_array(header, ',')) AS item WHERE item LIKE '%=%.%' AND strpos(item, ';') = 0
$$;

CREATE FUNCTION ringfence.checked_reads(header text) RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT ringfence.has_checked_reads(header) THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT resource COLLATE "C" FROM ringfence.direct_items(header)
        WHERE ringfence.is_of_database(read_position, (SELECT database_id FROM ringfence.history WHERE is_only_row)) ORDER BY 1 LIMIT 64);
END $$;

CREATE FUNCTION ringfence.queue_behind_readers(reads text[], own_resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text;
    ignored boolean;
BEGIN
    FOREACH name IN ARRAY reads LOOP
        ignored := CASE WHEN name = own_resource THEN pg_advisory_xact_lock(hashtextextended('ringfence.read ' || name, 0))
            ELSE pg_advisory_xact_lock_shared(hashtextextended('ringfence.read ' || name, 0)) END IS NULL;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.lock_insertions(reads text[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    item record;
BEGIN
    FOR item IN
        SELECT hashtextextended('ringfence.insertions', hashtext(resource) & 255) AS lock_id, bool_or(has_gained) AS is_exclusive FROM (
            SELECT resource, false FROM unnest(reads) AS resource
            UNION ALL SELECT resource, true FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND added_rows > 0
        ) AS used (resource, has_gained)
        WHERE resource IS NOT NULL GROUP BY 1 ORDER BY 1
    LOOP
        IF item.is_exclusive THEN
            PERFORM pg_advisory_xact_lock(item.lock_id);
        ELSE
            PERFORM pg_advisory_xact_lock_shared(item.lock_id);
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact_once(of_resource text, own_id bigint, independent boolean DEFAULT NULL) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
    first_id bigint;
    newest_id bigint;
    places tid[];
BEGIN
    IF current_setting('transaction_isolation') = 'serializable' THEN
        RETURN;
    END IF;

    SELECT transaction_id INTO newest_id FROM ringfence.changes WHERE resource = of_resource ORDER BY transaction_id DESC LIMIT 1;
    IF NOT FOUND OR newest_id = own_id THEN
        RETURN;
    ELSIF newest_id > own_id THEN
        IF EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id) THEN
            RETURN;
        END IF;
    END IF;

    SELECT transaction_id - 256 INTO first_id FROM (
        SELECT transaction_id, weight, is_independent FROM ringfence.changes WHERE resource = of_resource AND transaction_id <= last_id
        ORDER BY transaction_id DESC LIMIT 1000) AS newest
    WHERE weight > 1 AND is_independent IS NOT DISTINCT FROM independent AND ringfence.writer() IS NULL LIMIT 1;
    first_id := coalesce(first_id, 0);
    places := ARRAY(SELECT ctid FROM ringfence.changes WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id
        AND is_independent IS NOT DISTINCT FROM independent ORDER BY transaction_id DESC LIMIT 1000);
    IF cardinality(places) < 8 THEN
        RETURN;
    END IF;

    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.merge_before_change(of_resource, places);
        RETURN;
    END IF;

    IF ringfence.state('has_compacted') = 'on' THEN
        RETURN;
    END IF;
    PERFORM ringfence.set_state('has_compacted', 'on');
    BEGIN
        PERFORM ringfence.merge_before_change(of_resource, places);
    EXCEPTION WHEN serialization_failure THEN
        RETURN;
    END;
END $$;

CREATE FUNCTION ringfence.merge_before_change(of_resource text, places tid[]) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    own_writer uuid := ringfence.writer();
    state jsonb;
    first_running bigint;
    sent record;
    seen txid_snapshot;
BEGIN
    IF own_writer IS NULL THEN
        PERFORM ringfence.merge_records(places);
        RETURN;
    END IF;

    state := ringfence.current_write();
    first_running := txid_snapshot_xmin((state #>> '{verdict,snapshot}')::txid_snapshot);
    IF state #>> '{attempt,approval}' IS NOT NULL OR state ? 'outer' OR first_running IS NULL OR ringfence.earlier_ids() <> '{}' THEN
        RETURN;
    END IF;
    sent := ringfence.parse_positions(state #>> '{attempt,positions}');
    seen := ringfence.snapshot_of(coalesce(sent.direct->>of_resource, sent.general[1]), ringfence.epoch());

    PERFORM ringfence.merge_records(array_agg(place)) FROM (
        SELECT ctid AS place, writer FROM ringfence.changes
        WHERE ctid = ANY (places) AND greatest(transaction_id, newest_merged_id) < first_running AND (writer = own_writer
            OR (txid_visible_in_snapshot(transaction_id, seen) AND coalesce(newest_merged_id, transaction_id) >= txid_snapshot_xmin(seen)) IS NOT TRUE)
        ORDER BY transaction_id DESC OFFSET 1) AS older
    GROUP BY (writer = own_writer) IS TRUE HAVING count(*) > 1;
END $$;

CREATE OR REPLACE FUNCTION ringfence.compact(
    of_resource text, max_records integer DEFAULT NULL, first_id bigint DEFAULT 0, last_id bigint DEFAULT 9223372036854775807,
    independent boolean DEFAULT NULL
) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    present_id bigint := txid_snapshot_xmax(txid_current_snapshot());
BEGIN
    PERFORM ringfence.merge_records(array_agg(place)) FROM (
        SELECT place, writer, first_value(writer) OVER (ORDER BY id > present_id, id DESC) AS newest_writer
        FROM (
            SELECT ctid AS place, writer, coalesce(newest_merged_id, transaction_id) AS id FROM ringfence.changes
            WHERE resource = of_resource AND transaction_id BETWEEN first_id AND last_id AND is_independent IS NOT DISTINCT FROM independent
            ORDER BY transaction_id DESC LIMIT max_records) AS records) AS compared
    GROUP BY newest_writer, (writer = newest_writer) IS TRUE HAVING newest_writer IS NULL OR count(*) > 8;
END $$;

CREATE FUNCTION ringfence.merge_records(places tid[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.changes WHERE ctid = ANY (places) FOR UPDATE SKIP LOCKED))
        RETURNING resource, is_independent, writer, weight, coalesce(newest_merged_id, transaction_id) AS id, changed, actor, run, changed_at, newest),
    grouped AS (
        SELECT resource, is_independent, writer, sum(weight)::bigint AS weight, id, changed, actor, run, max(changed_at) AS changed_at, newest
        FROM merged GROUP BY resource, is_independent, writer, id, changed, actor, run, newest),
    summed AS (
        SELECT resource, is_independent, sum(weight) AS weight, max(id) AS id, min(coalesce(changed_at, '-infinity')) AS changed_at,
            CASE WHEN count(writer) = count(*) AND min(writer::text) = max(writer::text) THEN min(writer::text)::uuid END AS writer,
            array_agg((resource, weight, id, 0, NULL, NULL, NULL, changed, actor, run, changed_at, newest)::ringfence.changes) AS records
        FROM grouped GROUP BY resource, is_independent)
    INSERT INTO ringfence.changes (resource, weight, transaction_id, writer, is_independent, newest_merged_id, changed_at, newest)
    SELECT resource, weight, txid_current(), writer, is_independent, id, changed_at, (
        SELECT jsonb_object_agg(item, jsonb_build_array(part.id, part.changed_at, actor, run, later_weight, (
            SELECT max(CASE WHEN newest IS NULL THEN transaction_id ELSE coalesce((newest->item->>5)::bigint, transaction_id) END)
            FROM unnest(records) WHERE coalesce(newest ? item, item = ANY (coalesce(changed, '{unknown}'))))))
        FROM ringfence.newest_changes(records, NULL) AS part)
    FROM summed;
END $$;

CREATE FUNCTION ringfence.compact_superseded(resources text[], items text[], independent boolean) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.merge_superseded(resources, items, independent);
    ELSIF current_setting('transaction_isolation') = 'repeatable read' AND ringfence.state('has_compacted') IS NULL THEN
        PERFORM ringfence.set_state('has_compacted', 'on');
        BEGIN
            PERFORM ringfence.merge_superseded(resources, items, independent);
        EXCEPTION WHEN serialization_failure THEN
            RETURN;
        END;
    END IF;
END $$;

CREATE FUNCTION ringfence.merge_superseded(resources text[], items text[], independent boolean) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    last_id bigint := txid_snapshot_xmax(txid_current_snapshot());
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(SELECT ctid FROM ringfence.changes
            WHERE resource = ANY (resources) AND transaction_id <= last_id AND transaction_id <> own_id
                AND changed <@ items AND is_independent IS NOT DISTINCT FROM independent
            LIMIT 1000 + 16 * cardinality(resources) FOR UPDATE SKIP LOCKED))
        RETURNING resource, weight, coalesce(newest_merged_id, transaction_id) AS id, changed_at)
    INSERT INTO ringfence.changes (resource, weight, transaction_id, is_independent, newest_merged_id, changed, changed_at)
    SELECT resource, sum(weight), own_id, independent, max(id), '{}', min(changed_at) FROM merged GROUP BY resource;
END $$;

CREATE OR REPLACE FUNCTION ringfence.with_match(attempt jsonb, verdict jsonb, is_admitted boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    present bigint := verdict->>'version';
BEGIN
    IF present IS NULL OR attempt #>> '{expected_versions,0}' IS NULL THEN
        RETURN attempt - 'matched';
    END IF;

    IF is_admitted THEN
        present := (ringfence.sum_changes(verdict->>'subject', ARRAY(SELECT jsonb_array_elements_text(verdict->'families')))).version
            - (ringfence.has_changed_subject())::integer - ringfence.earlier_weight();
    END IF;
    RETURN attempt || jsonb_build_object('matched',
        jsonb_build_object('resource', verdict->'subject', 'version', verdict->'version', 'present', present));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    inserted jsonb := coalesce(state->'inserted', '{}');
    has_added boolean := ringfence.has_added_rows();
    written ringfence.written_resource[];
    ignored boolean;
BEGIN
    written := ARRAY(
        SELECT (resource, family, CASE
                WHEN inserted ? resource THEN true
                WHEN bool_or(operation = 'INSERT') THEN ringfence.is_new_resource(resource, array_agg(table_number) FILTER (WHERE has_added),
                    array_agg(added_rows) FILTER (WHERE has_added), array_agg(removes_old_row) FILTER (WHERE has_added))
                ELSE false END,
            bool_or(sets_independent))::ringfence.written_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL AND operation NOT IN ('RULES', 'HIDDEN', 'UNHIDDEN')
        GROUP BY resource, family);
    IF has_added THEN
        PERFORM ringfence.set_state('write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text)
        FROM unnest(written) WHERE is_new HAVING count(*) > 0;
    END IF;

    ignored := ringfence.lock_resources(written) IS NULL;
    RETURN coalesce(ringfence.check_written(state, written), ringfence.check_same_body(state->'attempt', written));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_written(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    has_new_layout boolean;
BEGIN
    IF cardinality(written) = 1 THEN
        has_new_layout := (ringfence.tables_of((written[1]).resource)).has_new_layout;
    ELSE
        has_new_layout := (SELECT bool_or((ringfence.tables_of(example)).has_new_layout)
            FROM (SELECT min(resource) AS example FROM unnest(written) GROUP BY family) AS families);
    END IF;
    IF has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    IF cardinality(written) = 1 AND (written[1]).resource = state #>> '{verdict,subject}' AND NOT (written[1]).sets_independent
        AND state #>> '{attempt,action}' <> 'create' AND state #> '{verdict,families}' ? (written[1]).family
    THEN
        IF (ringfence.sum_changes((written[1]).resource, ARRAY(SELECT jsonb_array_elements_text(state #> '{verdict,families}')))).version
            = (state #>> '{verdict,version}')::bigint + ringfence.has_changed_subject()::integer + ringfence.earlier_weight()
            AND NOT (written[1]).is_new
        THEN
            RETURN NULL;
        END IF;
    END IF;

    state := jsonb_set(state, '{attempt}', ringfence.with_match(state->'attempt', state->'verdict', is_admitted => true));
    IF state #> '{attempt,disregards_independent}' = 'true' THEN
        RETURN ringfence.check_independent(state, written);
    END IF;
    RETURN ringfence.lack_of_read(state->'attempt', written);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean;
    result record;
    matched text;
    has_changed boolean;
BEGIN
    disregards := coalesce(attempt->'disregards_independent' = 'true', false);
    result := ringfence.find_conflicts(attempt->>'positions', written, disregards);
    matched := attempt #>> '{matched,resource}';
    has_changed := attempt #> '{matched,present}' <> attempt #> '{matched,version}';
    IF NOT result.has_position AND matched = ANY (result.resources) THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint, attempt);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources <> '{}' AND NOT result.has_position THEN
        RETURN ringfence.conflict_rejection('precondition_required', result.resources,
            'the write changes %s, but has no `Ringfence-Read-Position` from a read');
    ELSIF result.resources <> '{}' THEN
        RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources,
                ringfence.describe_change(attempt->>'positions', result.resources) || ' after the read on which this write is based', attempt),
            attempt, attempt->>'positions', written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN NULL;
    END IF;

    result := ringfence.find_conflicts(ringfence.approved_positions(attempt), written, disregards);
    IF NOT result.has_position AND matched = ANY (result.resources)
        AND trim('"' FROM attempt #>> '{approval,expected_version}') = attempt #>> '{matched,version}'
    THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint, attempt);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources = '{}' THEN
        RETURN NULL;
    ELSIF result.has_position THEN
        RETURN ringfence.explain_positions(ringfence.conflict_rejection('stale_version', result.resources,
                ringfence.describe_change(ringfence.approved_positions(attempt), result.resources)
                    || ' after the read on which the approval is based, so the write needs a new approval', attempt),
            attempt, ringfence.approved_positions(attempt), written);
    END IF;
    RETURN ringfence.refusal('approval_mismatch', jsonb_build_object('what', 'the version', 'detail',
        'the approval has no read positions; request a new one with the write''s `Ringfence-Read-Position` in `read_positions`, '
        'or for a write with only `If-Match`, with that version in `expected_version`'));
END $$;

CREATE OR REPLACE FUNCTION ringfence.find_conflicts(
    header text, written ringfence.written_resource[], disregards_independent boolean, OUT resources text[], OUT has_position boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
    general txid_snapshot := ringfence.snapshot_of(ringfence.position_for(NULL, sent.general, sent.direct), epoch);
    snapshot txid_snapshot;
    item ringfence.written_resource;
    conflicts boolean;
    versions jsonb;
BEGIN
    resources := '{}';
    has_position := coalesce(sent.general <> '{}', false);
    IF general IS NOT NULL AND cardinality(written) > 64 THEN
        written := ringfence.may_conflict(written, general, sent.direct);
    END IF;
    IF cardinality(written) IS DISTINCT FROM 1 THEN
        written := ARRAY(SELECT DISTINCT listed FROM unnest(written) AS listed ORDER BY listed);
    END IF;

    FOREACH item IN ARRAY written LOOP
        snapshot := CASE WHEN sent.direct ? item.resource THEN ringfence.snapshot_of(sent.direct->>item.resource, epoch) ELSE general END;

        IF NOT has_position THEN
            conflicts := NOT item.is_new;
        ELSIF snapshot IS NULL THEN
            conflicts := ringfence.has_existed(item);
        ELSE
            conflicts := ringfence.has_unseen_change(item.resource, snapshot, sent.writer::uuid, disregards_independent AND NOT item.sets_independent)
                OR (ringfence.has_unseen_change(item.family, snapshot, NULL, false) AND ringfence.has_existed(item));

            IF conflicts AND sent.direct ? item.resource THEN
                versions := coalesce(versions, ringfence.read_versions(header, sent.direct));
                conflicts := NOT ringfence.is_at_version(item, versions->>item.resource);
            END IF;
        END IF;

        IF conflicts AND item.resource <> ALL (resources) THEN
            resources := resources || item.resource;
            EXIT WHEN cardinality(resources) > 64;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.is_at_version(item ringfence.written_resource, version text) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    own_writer uuid := ringfence.writer();
    families text[];
    own_weight bigint;
BEGIN
    IF version IS NULL THEN
        RETURN false;
    END IF;

    families := (ringfence.tables_of(item.resource)).families;
    IF (item.family = ANY (families)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes
        WHERE resource = item.resource AND transaction_id = ANY (ringfence.earlier_ids() || own_id) AND writer = own_writer AND newest_merged_id IS NULL);
    RETURN ((ringfence.sum_changes(item.resource, families)).version - own_weight)::text = version;
END $$;

CREATE FUNCTION ringfence.tables_matching(resource text, subtrees text[]) RETURNS SETOF ringfence.protected_tables LANGUAGE sql STABLE AS $$
    SELECT * FROM ringfence.protected_tables
    WHERE coalesce(substring(family FROM '^[^{]*/'), '') || '**' = ANY (subtrees) AND resource LIKE replace(family, '{}', '%')
$$;

CREATE FUNCTION ringfence.stamp_of(relation oid) RETURNS SETOF bigint LANGUAGE sql STABLE AS $$
    SELECT hash_array_extended(ARRAY(SELECT xmin FROM pg_trigger WHERE tgrelid = relation AND tgenabled <> 'D' AND tgenabled <> 'R' ORDER BY tgname),
        pg_relation_filenode(relation)::bigint)
$$;

CREATE FUNCTION ringfence.tables_of(
    resource text, OUT families text[], OUT is_exact boolean, OUT has_new_layout boolean, OUT relations oid[], OUT stamps bigint[],
    OUT may_hide_rows boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
    listed record;
    is_stamped boolean := true;
    inexact_families text[];
BEGIN
    has_new_layout := false;
    FOR listed IN
        SELECT number, family, pattern, stamp, class.oid AS relation, relrowsecurity AS has_row_security,
            relnatts = stamped_columns AND NOT relhassubclass AND stamp = (SELECT * FROM ringfence.stamp_of(class.oid)) AS is_stamped
        FROM ringfence.tables_matching(resource, subtrees)
        LEFT JOIN LATERAL (SELECT oid, relnatts, relhassubclass, relrowsecurity FROM pg_class WHERE oid = to_regclass(table_name) OFFSET 0) AS class ON true
    LOOP
        CONTINUE WHEN resource !~ listed.pattern;
        IF listed.is_stamped IS NOT TRUE THEN
            is_stamped := false;
            has_new_layout := ringfence.has_new_layout(listed.number) OR has_new_layout;
        END IF;

        IF cardinality(string_to_array(resource, '/')) = cardinality(string_to_array(listed.family, '/')) THEN
            families := families || listed.family;
            relations := relations || listed.relation;
            stamps := stamps || listed.stamp;
            may_hide_rows := may_hide_rows IS TRUE OR listed.has_row_security;
        ELSE
            inexact_families := inexact_families || listed.family;
            is_stamped := false;
        END IF;
    END LOOP;

    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
    IF NOT is_stamped THEN
        relations := NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.has_new_layout(table_number integer) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    layout text;
BEGIN
    SELECT * INTO protected FROM ringfence.protected_tables WHERE number = table_number;
    layout := ringfence.layout_of(to_regclass(protected.table_name), known => protected.layout);
    IF layout IS NULL THEN
        PERFORM ringfence.reject_altered(protected.table_name);
    END IF;
    IF current_setting('server_version_num')::integer >= 180000 THEN
        PERFORM ringfence.reject_virtual_key(protected);
    END IF;
    RETURN ringfence.is_new_layout(protected.layout, layout);
END $$;

CREATE FUNCTION ringfence.stamp_tables(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
    checked record;
BEGIN
    FOR checked IN
        SELECT number, relnatts, (SELECT * FROM ringfence.stamp_of(class.oid)) AS stamp
        FROM ringfence.tables_matching(resource, subtrees), LATERAL (SELECT * FROM pg_class WHERE oid = to_regclass(table_name) OFFSET 0) AS class
        WHERE CASE
            WHEN resource !~ pattern OR relkind <> 'r' OR relhassubclass OR relfilenode <> pg_relation_filenode(class.oid) THEN false
            WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = class.oid AND tgdeferrable AND NOT tgisinternal) THEN false
            ELSE has_table_privilege('ringfence.protected_tables', 'UPDATE')
                AND NOT ringfence.has_new_layout(number) AND NOT ringfence.lacks_columns(ARRAY[family]) END
    LOOP
        UPDATE ringfence.protected_tables SET stamp = checked.stamp, stamped_columns = checked.relnatts
        WHERE number = (SELECT number FROM ringfence.protected_tables WHERE number = checked.number
            AND (stamp, stamped_columns) IS DISTINCT FROM (checked.stamp, checked.relnatts) FOR UPDATE SKIP LOCKED);
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.find_rows(
    resource text, needs_count boolean DEFAULT true, OUT numbers integer[], OUT row_count bigint, OUT stored_name text
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
    protected ringfence.protected_tables;
    keys text[];
    families_with_parent text[] := '{}';
    is_hashed boolean := strpos(resource, '~~') > 0;
    readings text[];
    found_rows record;
BEGIN
    row_count := 0;
    FOR protected IN
        SELECT * FROM ringfence.tables_matching(resource, subtrees) ORDER BY is_parent DESC, number
    LOOP
        CONTINUE WHEN NOT protected.is_parent AND protected.family = ANY (families_with_parent);
        keys := regexp_match(resource, protected.pattern);
        CONTINUE WHEN keys IS NULL;
        IF protected.is_parent THEN
            families_with_parent := families_with_parent || protected.family;
        END IF;

        numbers := numbers || protected.number;
        readings := ARRAY[keys];
        IF cardinality(keys) > 1 AND strpos(array_to_string(keys, ''), '/') > 0 AND NOT is_hashed THEN
            readings := coalesce(ringfence.split_keys(resource, protected.family), readings);
        END IF;

        FOREACH keys SLICE 1 IN ARRAY readings LOOP
            EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows
            USING CASE WHEN needs_count OR is_hashed THEN resource END, keys;
            IF row_count = 0 THEN
                stored_name := coalesce(found_rows.stored_name, stored_name);
            END IF;
            row_count := row_count + found_rows.row_count;
        END LOOP;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.current_period(OUT epoch text, OUT version_base bigint, OUT database_id text, OUT restored_unix_ms bigint)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    floor_of_versions bigint;
    first_start bigint;
    stored_start bigint;
    recovered_unix_ms bigint;
    rest bigint;
BEGIN
    IF pg_is_in_recovery() THEN
        SELECT version_floor, first_start_unix_ms, last_start_unix_ms, history.database_id, history.restored_unix_ms
        INTO floor_of_versions, first_start, stored_start, database_id, restored_unix_ms FROM ringfence.history WHERE is_only_row;
    ELSE
        SELECT version_floor, first_start_unix_ms, last_start_unix_ms, history.database_id, history.restored_unix_ms,
            (SELECT noticed_unix_ms FROM ringfence.last_recovery WHERE is_only_row)
        INTO floor_of_versions, first_start, stored_start, database_id, restored_unix_ms, recovered_unix_ms FROM ringfence.history WHERE is_only_row;
        IF recovered_unix_ms IS NULL THEN
            recovered_unix_ms := ringfence.notice_recovery();
        END IF;
    END IF;
    version_base := 10000000000 + (floor_of_versions + ringfence.last_start(stored_start, recovered_unix_ms) - first_start) * 1024;
    IF recovered_unix_ms IS NULL THEN
        RETURN;
    END IF;

    rest := ('x' || encode(sha256(concat_ws(' ', ringfence.server_start_ms(), recovered_unix_ms, 'ringfence.changes'::regclass::oid,
        ringfence.database_oid())::bytea), 'hex'))::bit(20)::bigint + coalesce(restored_unix_ms, 0);
    epoch := concat(to_hex((1::bigint << 43) + greatest(ringfence.server_start_ms(), restored_unix_ms, recovered_unix_ms) + (rest >> 20)),
        database_id, lpad(to_hex(rest & x'fffff'::bigint), 5, '0'));
END $$;

CREATE OR REPLACE FUNCTION ringfence.position_kind(item text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN item ~ '^writer=[0-9a-f]{32}$' THEN 'writer'
        WHEN item = 'reads=checked' THEN 'checked'
        WHEN item !~ '^([A-Za-z0-9._:@+~/-]+(;[0-9]{1,19}|;body)?=)?[0-9a-f]{20}[.][0-9a-f]{13}(-[0-9a-f]{1,8}){0,8}$' THEN NULL
        WHEN strpos(item, ';body=') > 0 THEN 'body'
        WHEN strpos(item, ';') > 0 THEN 'version'
        WHEN strpos(item, '=') > 0 THEN 'direct'
        ELSE 'general' END
$$;

CREATE FUNCTION ringfence.parse_positions(
    header text, own_id text DEFAULT NULL, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    item text COLLATE "C";
    kind text;
    value text COLLATE "C";
    starts_plain boolean;
    direct_values text[] := '{}';
BEGIN
    is_valid := coalesce(octet_length(header), 0) <= 8192;
    IF NOT is_valid THEN
        RETURN;
    END IF;
    IF own_id IS NULL THEN
        own_id := (SELECT database_id FROM ringfence.history WHERE is_only_row);
    END IF;

    general := '{}';
    FOREACH item IN ARRAY coalesce(string_to_array(header, ','), '{}') LOOP
        item := btrim(item, E' \t');
        CONTINUE WHEN item = '';
        kind := ringfence.position_kind(item);
        value := substr(item, strpos(item, '=') + 1);
        starts_plain := coalesce(starts_plain, kind = 'general', false);

        IF kind = 'general' THEN
            general := general || value;
        ELSIF kind = 'writer' THEN
            writer := coalesce(writer, value);
        ELSIF kind = 'direct' THEN
            direct_values := direct_values || value;
            IF ringfence.is_of_database(value, own_id) THEN
                direct := coalesce(direct, '{}') || jsonb_build_object(split_part(item, '=', 1), least(value, direct->>split_part(item, '=', 1)));
            END IF;
        ELSIF kind IS NULL THEN
            is_valid := false;
        END IF;
    END LOOP;
    is_valid := is_valid AND cardinality(direct_values) <= 64;

    IF (starts_plain AND kind = 'writer') IS NOT TRUE THEN
        general := general || direct_values;
    END IF;
    IF cardinality(general) > 1 THEN
        general := ARRAY(
            SELECT min(sent COLLATE "C") FROM (
                SELECT sent, is_own, bool_or(is_own) OVER () AS has_own FROM unnest(general) AS sent, ringfence.is_of_database(sent, own_id) AS is_own
            ) AS counted
            WHERE is_own OR NOT has_own GROUP BY split_part(sent, '.', 1) ORDER BY 1 LIMIT 2);
    END IF;
END $$;

CREATE FUNCTION ringfence.position_for(resource text, general text[], direct jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(direct->>resource, CASE WHEN cardinality(general) = 1 THEN general[1] END)
$$;

CREATE FUNCTION ringfence.positions_of(
    header text, resource text, own_id text, OUT known text, OUT direct text, OUT general text, OUT writer text, OUT is_valid boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    pieces text[];
    sent record;
BEGIN
    IF header ~ '^[0-9a-f]+[.][0-9a-f]+(-[0-9a-f]+)*(,[A-Za-z0-9._:@+~/-]+(;[0-9]+)?=[0-9a-f]+[.][0-9a-f]+(-[0-9a-f]+)*)*'
        '(,reads=checked)?,writer=[0-9a-f]+$'
    THEN
        pieces := string_to_array(header, ',' || resource || '=');
        general := split_part(header, ',', 1);
        direct := split_part(pieces[2], ',', 1);
        known := coalesce(direct, general);
        writer := split_part(header, ',writer=', 2);
        is_valid := true;
        IF pieces[3] IS NULL AND octet_length(writer) = 32 AND (octet_length(header) <= 2400 OR ringfence.fits_limits(header))
            AND substr(known, 12, 4) = own_id
            AND ringfence.has_position_lengths(known) AND ringfence.has_position_lengths(general)
        THEN
            RETURN;
        END IF;
    END IF;

    sent := ringfence.parse_positions(header, own_id);
    known := ringfence.position_for(resource, sent.general, sent.direct);
    direct := sent.direct->>resource;
    general := nullif(array_to_string(sent.general, ','), '');
    writer := sent.writer;
    is_valid := sent.is_valid;
END $$;

CREATE FUNCTION ringfence.has_position_lengths(read_position text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT read_position || '-' LIKE '____________________._____________-%' AND strpos(read_position || '-', '-') = 35
        AND (octet_length(read_position) = 34 OR read_position ~ '^[^-]*(-[^-]{1,8}){1,8}$')
$$;

CREATE FUNCTION ringfence.fits_limits(header text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN octet_length(header) <= 8192
        AND cardinality(string_to_array(header, '=')) - cardinality(string_to_array(header, ';')) <= 65 + (strpos(header, ',reads=checked') > 0)::integer;
END $$;

CREATE FUNCTION ringfence.unseen_items(item ringfence.written_resource, seen txid_snapshot, of_writer uuid, disregards_independent boolean)
RETURNS text[] LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_ids bigint[] := ringfence.earlier_ids() || txid_current_if_assigned();
    present txid_snapshot := txid_current_snapshot();
    first_running bigint := txid_snapshot_xmin(seen);
    complete_since timestamptz := (SELECT max(columns_since) FROM ringfence.protected_tables WHERE number > 0 AND family = item.family);
BEGIN
    IF seen IS NULL THEN
        RETURN CASE WHEN ringfence.has_existed(item) THEN '{unknown}' ELSE '{}' END;
    END IF;

    RETURN ARRAY(
        SELECT DISTINCT CASE WHEN part.changed_at < complete_since THEN 'unknown' ELSE part.name END
        FROM ringfence.changes AS change, LATERAL (
            SELECT unnest(coalesce(changed, '{unknown}')), change.changed_at WHERE newest IS NULL
            UNION ALL
            SELECT key, (value->>1)::timestamptz FROM jsonb_each(newest) WHERE coalesce((value->>5)::bigint, newest_merged_id) >= first_running
        ) AS part (name, changed_at)
        WHERE resource = ANY (ARRAY[item.resource, CASE WHEN ringfence.has_existed(item) THEN item.family END])
            AND transaction_id >= first_running AND CASE
                WHEN txid_visible_in_snapshot(transaction_id, seen) OR newest_merged_id < first_running THEN false
                WHEN writer = of_writer OR (is_independent AND disregards_independent) THEN false
                WHEN transaction_id = ANY (own_ids) THEN newest_merged_id IS NOT NULL OR resource = item.family
                ELSE txid_visible_in_snapshot(transaction_id, present) END);
END $$;

CREATE FUNCTION ringfence.own_items(of_resource text) RETURNS text[] LANGUAGE plpgsql STABLE SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
BEGIN
    RETURN ARRAY(SELECT DISTINCT unnest(coalesce(nullif(changed, '{}'), '{unknown}')) FROM ringfence.changes
        WHERE resource = of_resource AND transaction_id = own_id AND newest_merged_id IS NULL);
END $$;

CREATE FUNCTION ringfence.may_overlap(own text[], others text[], of_family text) RETURNS boolean LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    generated_items text[];
    key_items text[];
BEGIN
    SELECT coalesce(array_agg(item) FILTER (WHERE NOT is_key), '{}'), coalesce(array_agg(item) FILTER (WHERE is_key), '{}')
    INTO generated_items, key_items FROM (
        SELECT concat('updated ', relname, '.', attname) COLLATE "default" AS item, attname = ANY (columns) AS is_key
        FROM ringfence.installed_recorders() JOIN pg_class ON pg_class.oid = relation JOIN pg_attribute ON attrelid = relation
        WHERE family = of_family AND (attname = ANY (columns || generated) OR attgenerated <> '')) AS special;

    own := ARRAY(SELECT unnest(own) EXCEPT SELECT unnest(generated_items));
    others := ARRAY(SELECT unnest(others) EXCEPT SELECT unnest(generated_items));
    RETURN own <> '{}' AND others <> '{}' AND (own && others OR ringfence.lacks_columns(ARRAY[of_family])
        OR EXISTS (SELECT FROM unnest(own || others) AS item WHERE NOT starts_with(item, 'updated ') OR item = ANY (key_items)));
END $$;

CREATE FUNCTION ringfence.check_same_body(attempt jsonb, written ringfence.written_resource[], is_before_handler boolean DEFAULT false)
RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    header text := translate(attempt->>'positions', E' \t', '');
    item record;
    writer text;
    others text[];
    rejection jsonb;
BEGIN
    IF (strpos(header, ';body=') > 0) IS NOT TRUE THEN
        RETURN NULL;
    END IF;

    FOR item IN
        SELECT listed, listed.resource, listed.family, sent.value AS read_position
        FROM ringfence.position_items(header) AS sent JOIN unnest(written) AS listed ON sent.resource = listed.resource || ';body'
        WHERE sent.kind = 'body' ORDER BY listed.resource, sent.value
    LOOP
        writer := CASE WHEN strpos(',' || header, ',' || item.resource || ';0=') = 0 THEN (ringfence.parse_positions(header)).writer END;
        others := ringfence.unseen_items(item.listed, ringfence.snapshot_of(item.read_position, ringfence.epoch()), writer::uuid,
            attempt @> '{"disregards_independent": true}');
        CONTINUE WHEN others = '{}'
            OR NOT ringfence.may_overlap(CASE WHEN is_before_handler THEN '{unknown}' ELSE ringfence.own_items(item.resource) END, others, item.family);

        rejection := ringfence.refusal('stale_version', jsonb_build_object('resource', item.resource, 'resources', ARRAY[item.resource],
            'same_body', true, 'detail', format('the body is that of a rejected write, and may undo a change to %s since the read on which that '
                'write was based, so another read does not help; build the body from the new read, %sor read and write inside '
                '`retry_on_conflict`', item.resource,
                CASE WHEN is_before_handler OR item.resource = ringfence.subject() THEN 'confirm it with that read''s ETag in `If-Match`, ' END)));
        RETURN ringfence.explain_positions(rejection, attempt, concat_ws(',', item.read_position, 'writer=' || writer), written);
    END LOOP;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.shared_scopes(claims jsonb) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN ARRAY(SELECT s FROM jsonb_to_recordset(claims->'scopes') AS entry (s text, m text) WHERE m = 's' AND right(s, 3) <> '/**');
END $$;

CREATE FUNCTION ringfence.can_use_tables(resource text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
BEGIN
    RETURN (SELECT bool_and(has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE'))
        FROM ringfence.tables_matching(resource, subtrees) WHERE number > 0 AND resource ~ pattern);
END $$;

CREATE OR REPLACE FUNCTION ringfence.shared_resources(attempt jsonb) RETURNS ringfence.written_resource[] LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    reads text[] := ringfence.checked_reads(attempt->>'positions');
    name text;
    tables record;
    stored_name text;
    shared ringfence.written_resource[] := '{}';
BEGIN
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

CREATE OR REPLACE FUNCTION ringfence.shared_conflict(attempt jsonb, header text, shared ringfence.written_resource[], basis text) RETURNS jsonb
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

CREATE FUNCTION ringfence.list_tables(max_tables integer) RETURNS oid[] LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN ARRAY(SELECT oid FROM pg_class AS class WHERE oid >= 16384 AND relkind = 'r' AND relpersistence <> 't'
        AND relnamespace <> 'ringfence'::regnamespace
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = class.oid AND ringfence.is_row_trigger(tgname, tgtype) OFFSET 0) LIMIT max_tables);
END $$;

CREATE FUNCTION ringfence.table_counts() RETURNS text LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    list oid[] := ringfence.state('counted_tables');
BEGIN
    PERFORM FROM ringfence.history WHERE is_only_row AND xmin = list[2]::text::xid
        AND NOT EXISTS (SELECT FROM pg_class WHERE oid > list[1] AND relkind = 'r' AND relpersistence <> 't');
    IF NOT FOUND THEN
        SELECT ARRAY[(SELECT max(oid) FROM pg_class), xmin::text::oid] || ringfence.list_tables(64) INTO list FROM ringfence.history WHERE is_only_row;
        PERFORM ringfence.set_state('counted_tables', list::text, outlasts_transaction => true);
    END IF;

    list := CASE WHEN pg_sequence_last_value('ringfence.counts_all_until') > date_part('epoch', now()) THEN ringfence.list_tables(NULL) ELSE list[3:] END;
    IF list = '{}' THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT ARRAY[id::bigint, ringfence.replaced_rows(id)] FROM (SELECT unnest(list)) AS listed (id));
END $$;

CREATE FUNCTION ringfence.have_counts_risen(counts bigint[]) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
DECLARE
    newest oid := (ringfence.state('counted_tables')::oid[])[1];
    earlier bigint[];
BEGIN
    PERFORM FROM pg_class WHERE oid > newest AND relkind = 'r' AND relpersistence <> 't' LIMIT 1;
    IF FOUND OR cardinality(counts) >= 2 * 64 THEN
        RETURN true;
    ELSIF counts = '{}' THEN
        RETURN false;
    END IF;

    FOREACH earlier SLICE 1 IN ARRAY counts LOOP
        IF ringfence.replaced_rows(earlier[1]::oid) > earlier[2] THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

CREATE FUNCTION ringfence.touched_rows(relation regclass) RETURNS text[] LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
DECLARE
    places tid[];
BEGIN
    EXECUTE format('SELECT ARRAY(SELECT ctid FROM ONLY %s WHERE xmax <> 0)', relation) INTO places;
    RETURN ARRAY[txid_current_snapshot()::text, places::text];
END $$;

CREATE FUNCTION ringfence.has_ended_since(first_id bigint, status text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    FOR id_offset IN 0..txid_snapshot_xmax(txid_current_snapshot()) - 1 - first_id LOOP
        IF txid_status(first_id + id_offset) = status THEN
            RETURN true;
        END IF;
    END LOOP;
    RETURN false;
END $$;

CREATE FUNCTION ringfence.are_undone(relation regclass, count bigint, shapes refcursor) RETURNS boolean LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    touched text[];
    before_handler txid_snapshot;
    is_undone boolean;
BEGIN
    IF shapes IS NULL OR NOT ringfence.has_ended_since(txid_current(), 'aborted')
        OR pg_relation_size(relation) > 64 << 20 OR NOT has_table_privilege(relation, 'SELECT') OR row_security_active(relation)
        OR NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = relation), 'USAGE')
    THEN
        RETURN false;
    END IF;

    PERFORM ringfence.set_state('scanned_table', relation::oid::text);
    FETCH shapes INTO touched;
    PERFORM ringfence.set_state('scanned_table', '');

    EXECUTE format('SELECT count(*) = cardinality($1) AND count(*) FILTER (WHERE age(xmax) < 0) >= $2 FROM ONLY %s WHERE ctid = ANY ($1)', relation)
    INTO is_undone USING touched[2]::tid[], count;
    IF is_undone IS NOT TRUE THEN
        RETURN false;
    END IF;

    before_handler := touched[1];
    IF ringfence.has_ended_since(txid_snapshot_xmax(before_handler), 'committed')
        OR EXISTS (SELECT FROM txid_snapshot_xip(before_handler) AS id WHERE txid_status(id) = 'committed')
    THEN
        RETURN NULL;
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION ringfence.has_deferrable_triggers() RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET jit = off AS $$
BEGIN
    RETURN EXISTS (SELECT FROM pg_depend WHERE refclassid = 'pg_trigger'::regclass AND CASE WHEN classid = 'pg_constraint'::regclass
        THEN (SELECT condeferrable AND connamespace <> 'ringfence'::regnamespace FROM pg_constraint WHERE oid = objid) END);
END $$;

CREATE OR REPLACE FUNCTION ringfence.run_deferred(only_triggers boolean DEFAULT false) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'auto' SET enable_seqscan = on SET jit = off AS $$
DECLARE
    immediate text[] := '{}';
    deferred text[] := '{}';
    due text[];
    due_deferred text[];
BEGIN
    IF only_triggers THEN
        IF NOT ringfence.has_deferrable_triggers() THEN
            RETURN;
        END IF;
    ELSIF NOT EXISTS (SELECT FROM ringfence.written_tables() AS written,
        LATERAL (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND tgdeferrable LIMIT 1) AS deferrable_trigger)
    THEN
        RETURN;
    END IF;

    LOOP
        SELECT array_agg(DISTINCT name), array_agg(DISTINCT name) FILTER (WHERE NOT EXISTS (SELECT FROM pg_constraint AS namesake
            WHERE namesake.conname = own.conname AND namesake.connamespace = own.connamespace AND NOT namesake.condeferred))
        INTO due, due_deferred
        FROM pg_trigger JOIN pg_constraint AS own ON own.oid = tgconstraint, format('%s.%I', connamespace::regnamespace, conname) AS name
        WHERE tgrelid = ANY (ARRAY(SELECT oid FROM ringfence.written_tables())) AND tgdeferrable AND name <> ALL (immediate)
            AND has_schema_privilege(connamespace, 'USAGE') AND (contype = 't' OR NOT only_triggers);
        EXIT WHEN due IS NULL;

        EXECUTE format('SET CONSTRAINTS %s IMMEDIATE', array_to_string(due, ', '));
        immediate := immediate || due;
        deferred := deferred || due_deferred;
    END LOOP;

    IF deferred <> '{}' THEN
        EXECUTE format('SET CONSTRAINTS %s DEFERRED', array_to_string(deferred, ', '));
    END IF;
END $$;

CREATE FUNCTION ringfence.table_shapes() RETURNS jsonb LANGUAGE plpgsql STABLE SET enable_seqscan = on SET jit = off AS $$
BEGIN
    RETURN (
        WITH RECURSIVE tree (id, member, depth, is_part) AS (
            SELECT oid, oid, 0, true FROM pg_class
            WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND relnamespace <> 'ringfence'::regnamespace
                AND (ringfence.replaced_rows('pg_namespace'::regclass) > 0 OR oid = ANY (ARRAY(SELECT relation FROM pg_locks
                    WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode = 'AccessExclusiveLock')))
            UNION ALL
            SELECT id, inhparent, depth + 1, relispartition FROM tree JOIN pg_inherits ON inhrelid = member JOIN pg_class ON oid = member),
        named AS (
            SELECT id, array_agg(format('%I.%I', nspname, relname) ORDER BY depth) AS names,
                bool_or(is_part AND EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e')) AS is_of_extension
            FROM tree JOIN pg_class ON pg_class.oid = member JOIN pg_namespace ON pg_namespace.oid = relnamespace GROUP BY id)
        SELECT jsonb_object_agg(id, jsonb_build_object('tree', names,
            'is_protected', EXISTS (SELECT FROM pg_trigger WHERE tgrelid = id AND ringfence.is_row_trigger(tgname, tgtype)),
            'shape', jsonb_build_object('name', names[1], 'file', relfilenode, 'parents', ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = id),
                'columns', (SELECT jsonb_object_agg(attname, attnum) FROM pg_attribute WHERE attrelid = id AND NOT attisdropped))))
        FROM named JOIN pg_class ON oid = id WHERE NOT is_of_extension);
END $$;

CREATE FUNCTION ringfence.shapes_or_rows() RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF ringfence.state('scanned_table') IS NULL THEN
        RETURN ringfence.table_shapes();
    END IF;
    RETURN ringfence.touched_rows(ringfence.state('scanned_table')::oid);
END $$;

CREATE FUNCTION ringfence.remember_shapes() RETURNS refcursor LANGUAGE plpgsql AS $$
DECLARE
    shapes refcursor;
BEGIN
    OPEN shapes NO SCROLL FOR SELECT ringfence.shapes_or_rows() FROM (SELECT generate_series(1, (SELECT 2147483647))) AS fetches;
    RETURN shapes;
END $$;

CREATE FUNCTION ringfence.check_shapes(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    shapes refcursor := state->>'shapes';
    earlier jsonb;
    present jsonb;
    replaced jsonb;
BEGIN
    IF shapes IS NULL OR NOT ringfence.may_have_altered_tables() THEN
        RETURN;
    END IF;

    FETCH shapes INTO earlier;
    IF earlier IS NULL THEN
        RETURN;
    END IF;
    present := ringfence.table_shapes();
    SELECT value INTO replaced FROM jsonb_each(earlier)
    WHERE (present->key->'shape' @> (value->'shape')) IS NOT TRUE
        AND (value->'is_protected' = 'true' OR NOT EXISTS (SELECT FROM ringfence.excluded_tables WHERE value->'tree' ? table_name));
    IF NOT FOUND THEN
        RETURN;
    END IF;

    PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the write truncates, drops or alters %s, so it could overwrite an edit; the service''s owner must do that outside a guarded route'
        || CASE WHEN replaced->'is_protected' = 'true' THEN '' ELSE ', or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked' END,
        replaced->'tree'->>-1))));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_tables(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    counts_rows boolean := current_setting('track_counts');
    written pg_class;
    replaced bigint;
    is_undone boolean;
    name text;
    ignored boolean;
BEGIN
    IF NOT state ? 'counters' THEN
        RETURN;
    END IF;
    ignored := ringfence.check_shapes(state) IS NULL;

    FOR written IN SELECT * FROM ringfence.written_tables() WHERE relkind = 'r' AND relpersistence <> 't' ORDER BY oid LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype));
        replaced := ringfence.replaced_rows(written.oid) - coalesce((state->'counters'->>written.oid::text)::bigint, 0);
        CONTINUE WHEN counts_rows AND replaced <= 0;
        CONTINUE WHEN ringfence.is_excluded(written.oid)
            OR EXISTS (SELECT FROM (SELECT written.oid UNION SELECT relid FROM pg_partition_ancestors(written.oid)) AS tree (member)
                WHERE EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e'));

        name := ringfence.name_of(coalesce(pg_partition_root(written.oid), written.oid));
        IF NOT counts_rows THEN
            RAISE 'the guard cannot tell how the write changes %, which is not protected; turn track_counts on, or protect or exclude that table',
                name USING ERRCODE = 'RF500';
        END IF;
        IF NOT state->'counters' ? written.oid::text AND written.oid <= (ringfence.state('counted_tables')::oid[])[1] THEN
            PERFORM setval('ringfence.counts_all_until', date_part('epoch', now() + interval '1 day')::bigint);
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('detail', format(
                'the guard could not tell whether the write updates or deletes rows of %s, which is not protected; retry with the same key', name))));
        END IF;
        is_undone := ringfence.are_undone(written.oid, replaced, (state->>'shapes')::refcursor);
        CONTINUE WHEN is_undone;
        IF is_undone IS NULL THEN
            PERFORM ringfence.reject(ringfence.refusal('busy', jsonb_build_object('detail', format(
                'the guard could not tell whether the write has rolled back its update of %s, which is not protected, because other '
                'transactions committed meanwhile; retry with the same key, and if that keeps failing, the service''s owner must protect '
                'that table, or run SELECT ringfence.exclude(%1$L)', name))));
        END IF;
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write updates or deletes rows of %s, which is not protected, so it could overwrite an edit; the service''s owner must protect '
            'that table, or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked', name))));
    END LOOP;
END $$;

CREATE FUNCTION ringfence.may_have_changed_others(known oid[]) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    own_pid integer := pg_backend_pid();
BEGIN
    known := known || ARRAY['ringfence.changes'::regclass, 'ringfence.marks'::regclass, 'ringfence.fence_holders'::regclass]::oid[];
    RETURN ringfence.may_have_altered_tables() OR EXISTS (SELECT FROM pg_lock_status()
        WHERE CASE WHEN pid = own_pid AND mode = 'RowExclusiveLock' AND relation <> ALL (known)
            THEN pg_stat_get_xact_tuples_inserted(relation) + ringfence.replaced_rows(relation) > 0 END);
END $$;

CREATE FUNCTION ringfence.has_written() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF txid_current_if_assigned() IS NULL THEN
        RETURN false;
    ELSIF ringfence.has_changed_subject() THEN
        RETURN true;
    END IF;
    RETURN EXISTS (SELECT FROM ringfence.written_tables());
END $$;

CREATE OR REPLACE FUNCTION ringfence.sum_changes(of_resource text, families text[], OUT version bigint, OUT records bigint)
LANGUAGE plpgsql STABLE SET enable_bitmapscan = off AS $$
BEGIN
    SELECT sum(weight), count(*) FILTER (WHERE resource = of_resource) INTO version, records
    FROM ringfence.changes WHERE resource = ANY (families || of_resource);
    version := coalesce(version, 0) + (ringfence.current_period()).version_base;
END $$;

CREATE OR REPLACE FUNCTION ringfence.append_change(
    of_resource text, independent boolean DEFAULT NULL, of_writer uuid DEFAULT NULL, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current();
    run text := ringfence.current_run();
    actor text := CASE WHEN run IS NULL THEN ringfence.actor() END;
    appended text := ringfence.state('appended');
    ignored boolean;
BEGIN
    IF NOT ringfence.is_guarded() AND (ringfence.state('passed') IS NOT NULL
        OR starts_with(current_setting('application_name'), 'ringfence:agent')
        OR starts_with(current_query(), '/*') OR octet_length(current_query()) > 8192)
    THEN
        ignored := ringfence.check_mark(of_resource) IS NULL;
    END IF;
    IF appended IS DISTINCT FROM '64' THEN
        ignored := ringfence.set_state('appended', (concat('0', appended)::integer + 1)::text) IS NULL;
        IF hashint8(own_id) & 15 = 0 THEN
            ignored := ringfence.compact_once(of_resource, own_id, independent) IS NULL;
        END IF;
    ELSIF hashtextextended(of_resource, own_id) & 15 = 0 THEN
        ignored := ringfence.compact_once(of_resource, own_id, independent) IS NULL;
    END IF;
    INSERT INTO ringfence.changes VALUES (of_resource, 1, own_id, DEFAULT, of_writer, independent, NULL, changed, actor, run);
END $$;

CREATE OR REPLACE FUNCTION ringfence.begin_summary(needs_approval boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    earlier_rows bigint := CASE WHEN state #>> '{outer,summary}' = 'on' THEN ringfence.changed_rows() ELSE 0 END;
    writer text := (ringfence.parse_positions(state #>> '{attempt,positions}')).writer;
BEGIN
    state := state #- '{attempt,check_statements}' || jsonb_build_object('summary', jsonb_build_object('needs_approval', needs_approval,
        'position', concat_ws(',', ringfence.read_position(), 'writer=' || writer), 'earlier_rows', earlier_rows));
    IF needs_approval AND state #>> '{attempt,approval}' IS NULL THEN
        state := jsonb_set(state, '{summary,earlier_tables}', to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables())));
    END IF;
    PERFORM ringfence.set_state('write', state::text), ringfence.set_state('summary', 'on'),
        ringfence.set_state('changed_rows', earlier_rows::text),
        CASE WHEN earlier_rows = 0 THEN ringfence.set_state('lost_rows', '0') || ringfence.set_state('noted_kinds', '') END;
    PERFORM ringfence.forbid_commit();
END $$;

CREATE OR REPLACE FUNCTION ringfence.forbid_commit() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    cursor_name text := 'ringfence_unsettled_' || ringfence.write_depth();
BEGIN
    IF NOT EXISTS (SELECT FROM pg_cursors WHERE name = cursor_name) THEN
        EXECUTE format('DECLARE %I NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_unsettled()', cursor_name);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.keep_commit_forbidden() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF ringfence.has_summary() THEN
        PERFORM ringfence.forbid_commit();
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.keep_commit_forbidden() FROM PUBLIC;

CREATE FUNCTION ringfence.note_row(
    table_number integer, operation text, relation oid, old_place tid, new_place tid, old_resource text, new_resource text,
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[], row_key bytea DEFAULT NULL, hidden_rows integer DEFAULT 0
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_changed boolean := operation <> 'UNCHANGED';
    ordinal bigint;
    lost_rows integer;
    kind text := concat(' ', table_number, operation);
    is_first boolean;
    place_before text;
    place_after text;
    changed_columns text[];
    old_values jsonb;
    new_values jsonb;
    new_digests jsonb := '{}';
    ignored boolean;
BEGIN
    IF ringfence.is_sealed() THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write changes %s after its handler has ended, which its summary could not show; ask the service''s owner to make that '
            'change in the handler', relation::regclass))))
        WHERE is_changed;
        RETURN;
    END IF;

    ordinal := ringfence.changed_rows() + 1;
    IF NOT is_changed THEN
        SELECT '{}', '{}', '{}' INTO changed_columns, old_values, new_values;
    ELSE
        ignored := ringfence.set_state('changed_rows', ordinal::text) IS NULL;
        IF operation <> 'DELETE' THEN
            new_digests := ringfence.written_values(operation, relation, old_row, new_row);
        END IF;

        is_first := strpos(concat(ringfence.state('noted_kinds')), kind) = 0;
        IF is_first THEN
            ignored := ringfence.set_state('noted_kinds', concat(ringfence.state('noted_kinds'), kind)) IS NULL;
        END IF;
        IF is_first OR (ordinal <= 500 AND (operation = 'UPDATE' OR ringfence.state('lost_rows')::integer <= 50)) THEN
            lost_rows := ringfence.state('lost_rows')::integer + CASE operation WHEN 'DELETE' THEN 1 WHEN 'INSERT' THEN -1 ELSE 0 END;
            ignored := ringfence.set_state('lost_rows', coalesce(lost_rows, 0)::text) IS NULL;
            SELECT compared.* INTO changed_columns, old_values, new_values
            FROM ringfence.compare_rows(operation, relation, old_row, new_row, shown) AS compared;
        END IF;
    END IF;

    place_before := coalesce(relation::text || old_place::text, '+' || relation::text || new_place::text);
    place_after := relation::text || new_place::text;
    shown := CASE WHEN changed_columns IS NOT NULL THEN shown END;
    row_key := CASE WHEN operation <> 'INSERT' THEN row_key END;
    INSERT INTO ringfence.row_notes VALUES (txid_current(), ordinal, table_number, place_before, place_after, old_resource, new_resource,
        is_changed, sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests, hidden_rows);
END $$;

CREATE FUNCTION ringfence.change_between(old_place text, new_place text, hidden_rows integer) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN starts_with(old_place, '+') THEN CASE WHEN new_place IS NOT NULL THEN 'inserted' END
        WHEN new_place IS NULL OR hidden_rows > 0 THEN 'deleted' ELSE 'updated' END
$$;

CREATE OR REPLACE FUNCTION ringfence.row_changes(earlier_rows bigint) RETURNS ringfence.row_change[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
BEGIN
    IF NOT EXISTS (SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id AND new_place IS NOT NULL)
        OR NOT EXISTS (SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id
            INTERSECT SELECT old_place FROM ringfence.row_notes WHERE transaction_id = own_id)
    THEN
        RETURN ARRAY(SELECT (ordinal, table_number, ringfence.change_between(old_place, new_place, hidden_rows), old_resource, new_resource,
                sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests, NULL)::ringfence.row_change
            FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows AND is_changed);
    END IF;

    RETURN ARRAY(
        WITH RECURSIVE first_places (place) AS (
            SELECT old_place FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows
            EXCEPT SELECT new_place FROM ringfence.row_notes WHERE transaction_id = own_id AND ordinal > earlier_rows),
        followed AS (
            SELECT 1 AS step, note.* FROM first_places,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = place LIMIT 1) AS note
            UNION ALL
            SELECT step + 1, own_id, known.ordinal, known.table_number, known.old_place, note.new_place, known.old_resource,
                CASE WHEN note.new_place IS NULL THEN known.new_resource ELSE note.new_resource END,
                known.is_changed OR note.is_changed, known.sets_independent OR note.sets_independent, known.shown,
                ARRAY(SELECT DISTINCT unnest(known.changed_columns || note.changed_columns)),
                note.old_values || known.old_values, known.new_values || note.new_values, known.row_key, known.new_digests || note.new_digests,
                known.hidden_rows + note.hidden_rows
            FROM followed AS known,
                LATERAL (SELECT * FROM ringfence.row_notes WHERE transaction_id = own_id AND old_place = known.new_place LIMIT 1) AS note)
        SELECT (ordinal, table_number, change, old_resource, CASE WHEN new_place IS NOT NULL OR change IS NULL THEN new_resource END, sets_independent,
            shown, changed_columns, old_values, new_values, row_key, CASE WHEN new_place IS NULL THEN '{}' ELSE new_digests END, NULL)::ringfence.row_change
        FROM (
            SELECT DISTINCT ON (old_place) *, ringfence.change_between(old_place, new_place, hidden_rows) AS change
            FROM followed ORDER BY old_place, step DESC) AS net
        WHERE is_changed);
END $$;

CREATE OR REPLACE FUNCTION ringfence.resource_changes(state jsonb, checks integer) RETURNS ringfence.resource_change[]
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
                WHEN (ringfence.find_rows(resource, false)).stored_name IS NOT NULL THEN 'edit' END AS action
            FROM noted)
        SELECT (resource, family, table_number, action, is_ignored AND action = 'edit',
            CASE action WHEN 'edit' THEN part_actions ELSE '{}' END)::ringfence.resource_change FROM judged
        WHERE action = 'create' OR (action IS NOT NULL AND NOT known_new ? resource) ORDER BY resource);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_rules(state jsonb, changes ringfence.resource_change[], is_stopped boolean, is_trial boolean DEFAULT false)
RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    attempt jsonb := jsonb_set(state->'attempt', '{grant}', ringfence.expand_grant(state #> '{attempt,grant}'));
    is_open boolean := ringfence.is_open(attempt);
    can_wait boolean := is_stopped AND (attempt @> '{"summary": true}' OR attempt @> '{"atomic": true}');
    item record;
    unleased text[] := '{}';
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
    IF (uses_statement OR (held <> '{}' AND attempt->>'approval' IS NOT NULL)) AND NOT state ? 'approved' AND NOT attempt @> '{"summary": true}' THEN
        rejection := ringfence.lack_of_sealed_approval(attempt,
            coalesce((attempt->>'now_unix_ms')::bigint, (1000 * date_part('epoch', transaction_timestamp()))::bigint));
    END IF;
    IF rejection IS NOT NULL OR held = '{}' THEN
        RETURN rejection;
    END IF;
    RETURN ringfence.lack_of_resource_approval(state, changes, held, row_actions, is_stopped, is_trial);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_resource_approval(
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

CREATE OR REPLACE FUNCTION ringfence.postpone(attempt jsonb, resources text[], error text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (ringfence.has_summary() AND ringfence.is_open(attempt)
        AND (error = 'out_of_scope' OR attempt #> '{grant,denials}' = 'true')) IS NOT TRUE
    THEN
        RETURN false;
    END IF;
    INSERT INTO ringfence.postponed_checks VALUES (txid_current(), ringfence.write_depth(), error, resources);
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION ringfence.postponed(of_error text, covered jsonb DEFAULT '[]') RETURNS text[] LANGUAGE plpgsql SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
BEGIN
    RETURN ARRAY(SELECT DISTINCT unnest(resources) FROM ringfence.postponed_checks
        WHERE transaction_id = own_id AND depth = of_depth AND error = of_error AND NOT covered ?| (ringfence.covering(resources[1]) || resources[1])
        ORDER BY 1);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_summary(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET enable_seqscan = on SET jit = off AS $$
DECLARE
    attempt jsonb := state->'attempt';
    needs_approval boolean := state #> '{summary,needs_approval}';
    unleased text[] := ringfence.postponed('out_of_scope');
    covered jsonb := coalesce(nullif(attempt->'covers', 'null'), '[]') || coalesce(nullif(attempt #> '{approval,covers}', 'null'), '[]')
        || CASE WHEN needs_approval THEN jsonb_build_array((attempt->>'resource') || '/**') ELSE '[]' END;
    uncovered text[] := ringfence.postponed('approval_required', covered);
    is_clear boolean := unleased = '{}' AND uncovered = '{}'
        AND CASE WHEN attempt->>'approval' IS NULL THEN NOT needs_approval ELSE attempt #>> '{approval,summary}' IS NULL END;
    held_as text[] := ARRAY(SELECT DISTINCT error FROM ringfence.postponed_checks
        WHERE transaction_id = txid_current() AND depth = ringfence.write_depth() AND error IN ('create', 'edit', 'delete', 'own_action'));
    changes ringfence.row_change[];
    written ringfence.written_resource[];
BEGIN
    IF is_clear AND held_as = '{}' THEN
        RETURN NULL;
    END IF;
    IF held_as <> '{}' THEN
        uncovered := ARRAY(SELECT unnest(uncovered) COLLATE "C" UNION
            SELECT unnest(ringfence.postponed(error, CASE error WHEN 'own_action' THEN covered ELSE '[]' END)) FROM unnest(held_as) AS error ORDER BY 1);
    END IF;
    changes := ringfence.row_changes((state #>> '{summary,earlier_rows}')::bigint);
    written := ringfence.resources_of(state, changes);

    IF unleased <> '{}' THEN
        RETURN ringfence.lack_of_scopes(unleased, written);
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN ringfence.request_approval(state, changes, written, uncovered, array_remove(held_as, 'own_action'));
    END IF;
    RETURN ringfence.exceeds_approval(state, changes, written, uncovered);
END $$;

CREATE FUNCTION ringfence.advice_on_insertions() RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT '. A new row can get another ID in each try. If such rows belong to another resource, the service''s owner can list their '
        'foreign key in `parts`, and if they are only a log, their table in `exclude`'::text
$$;

CREATE OR REPLACE FUNCTION ringfence.end_summary(is_settled boolean) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    unsettled refcursor := 'ringfence_unsettled_' || of_depth;
BEGIN
    IF NOT is_settled THEN
        IF ringfence.state('changed_rows') <> state #>> '{summary,earlier_rows}'
            OR NOT state #> '{summary,earlier_tables}' @> to_jsonb(ARRAY(SELECT oid FROM ringfence.written_tables()))
        THEN
            PERFORM ringfence.forbid_commit();
            RETURN;
        END IF;
    END IF;

    DELETE FROM ringfence.postponed_checks WHERE transaction_id = own_id AND depth = of_depth;
    IF state #>> '{outer,summary}' IS DISTINCT FROM 'on' THEN
        DELETE FROM ringfence.row_notes WHERE transaction_id = own_id;
    END IF;
    IF EXISTS (SELECT FROM pg_cursors WHERE name = unsettled::text) THEN
        CLOSE unsettled;
    END IF;
    PERFORM ringfence.set_state('summary', CASE WHEN is_settled AND state #>> '{attempt,approval,summary}' IS NOT NULL THEN 'closed' ELSE '' END);
END $$;

CREATE OR REPLACE FUNCTION ringfence.title_of(action text, changes ringfence.row_change[], unprotected_tables integer, names_columns boolean) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    subject text := ringfence.subject();
    caveat text := CASE WHEN unprotected_tables > 0
        THEN ', and possibly rows in ' || ringfence.count_of(unprotected_tables, 'unprotected table') ELSE '' END;
    title text;
BEGIN
    WITH groups AS (
        SELECT change, table_number, count(*) AS row_count, min(ringfence.row_name(item)) AS name, min(old_resource) AS resource,
            min(ringfence.distance_of(item, subject)) AS distance
        FROM unnest(changes) AS item WHERE change IS NOT NULL GROUP BY change, table_number),
    clauses AS (
        SELECT change, min(distance) AS distance, bool_or(distance = 0 AND is_parent) AS has_own_row,
            CASE change WHEN 'inserted' THEN 'create ' WHEN 'updated' THEN 'update ' ELSE 'delete ' END || ringfence.list_of(array_agg(
                concat(ringfence.describe_rows(protected, row_count, name, resource),
                    CASE WHEN names_columns AND change = 'updated' THEN ringfence.describe_columns(changes, table_number) END)
                ORDER BY distance, NOT is_parent, row_count, table_name), ' and ')
            AS clause
        FROM groups JOIN ringfence.protected_tables AS protected ON number = table_number GROUP BY change)
    SELECT ringfence.list_of(array_agg(clause ORDER BY NOT has_own_row, distance, change), ', and ') INTO title FROM clauses;

    IF title IS NULL THEN
        title := 'change no protected row';
        caveat := replace(caveat, ', and', ', but');
    ELSIF length(ringfence.with_action(action, title) || caveat) > 256 THEN
        SELECT format('change %s in %s', ringfence.count_of(count(*), 'row'), ringfence.count_of(count(DISTINCT table_number), 'table'))
        INTO title FROM unnest(changes) WHERE change IS NOT NULL;
    END IF;
    title := regexp_replace(ringfence.with_action(action, title), E'[\\u0001-\\u001f\\u007f-\\u009f\\u2028\\u2029]+', ' ', 'g');
    RETURN upper(left(title, 1) COLLATE "C") || substr(title, 2) || caveat;
END $$;

CREATE OR REPLACE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN (ringfence.run_stages(ringfence.typed_attempt(attempt), attempt->'grant')).verdict;
END $$;

CREATE FUNCTION ringfence.run_stages(attempt ringfence.attempt, claims jsonb, OUT verdict jsonb, OUT handle text)
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    has_options boolean := attempt.document IS NOT NULL;
    superseded_by jsonb;
    past record;
    has_failed_over boolean := false;
    now_unix_ms bigint;
    earlier_attempts integer := 0;
    entry jsonb;
    reads ringfence.read_check;
    ignored boolean;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'a guarded write needs the isolation level READ COMMITTED' USING ERRCODE = 'RF500';
    END IF;
    superseded_by := ringfence.check_fence(claims, attempt.cluster, attempt.tenant, attempt.lease, attempt.fence,
        attempt.deadline_ms IS NOT NULL OR (attempt.document->>'alone')::boolean IS TRUE);
    ignored := pg_advisory_xact_lock(ringfence.lock_of_key(attempt.cluster, attempt.tenant, attempt.principal, attempt.key)) IS NULL;

    LOOP
        SELECT timeline, failover_unix_ms, has_several_clusters, has_protected_tables, version_floor, repeated_commits,
            EXISTS (SELECT FROM ringfence.operations
                WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key) AS has_key,
            EXISTS (SELECT FROM ringfence.operations WHERE cluster = attempt.cluster AND tenant = attempt.tenant
                AND resource = attempt.resource AND state IN ('running', 'unknown')) AS has_unresolved
        INTO past FROM ringfence.history WHERE is_only_row;
        IF past.timeline <> ringfence.timeline() AND NOT has_failed_over THEN
            PERFORM ringfence.notice_failover();
            has_failed_over := true;
            CONTINUE;
        END IF;
        now_unix_ms := ringfence.now_after(attempt.now_unix_ms);

        verdict := NULL;
        IF past.has_key OR past.has_several_clusters THEN
            SELECT * INTO verdict, earlier_attempts FROM ringfence.judge_retry(ringfence.document_of(attempt), now_unix_ms, past.has_several_clusters);
            EXIT WHEN verdict IS NOT NULL;
        END IF;

        entry := ringfence.entry_for(claims->'scopes', attempt.resource);
        IF has_options OR NOT ringfence.allows_freely(claims, entry, attempt.action) THEN
            verdict := ringfence.cover(ringfence.document_of(attempt));
            EXIT WHEN verdict ? 'error';
        END IF;

        IF superseded_by IS NOT NULL OR now_unix_ms >= (claims->>'exp')::float8 * 1000 + least(attempt.leeway_ms, 0) OR has_options
            OR has_failed_over OR coalesce((claims->>'iat')::float8, 0) * 1000 < past.failover_unix_ms + 5000
        THEN
            verdict := coalesce(ringfence.judge_lease(ringfence.document_of(attempt), superseded_by, now_unix_ms,
                past.failover_unix_ms IS NOT NULL), verdict);
            EXIT WHEN verdict ? 'error';
        END IF;

        IF past.has_unresolved OR past.has_several_clusters OR attempt.document->>'business_key' IS NOT NULL THEN
            verdict := coalesce(ringfence.judge_others(ringfence.document_of(attempt), now_unix_ms,
                past.has_several_clusters AND earlier_attempts = 0), verdict);
            EXIT WHEN verdict->>'verdict' <> 'permitted';
        END IF;

        IF attempt.key LIKE '%.undo' OR has_options OR attempt.undecided_route = ANY (past.repeated_commits) THEN
            verdict := coalesce(ringfence.judge_route(ringfence.document_of(attempt), past.repeated_commits), verdict);
            EXIT WHEN verdict ? 'error';
        END IF;

        IF verdict IS NOT NULL THEN
            verdict := ringfence.judge_approval(ringfence.document_of(attempt), verdict, now_unix_ms, past.has_protected_tables);
            EXIT WHEN verdict ? 'error';
        END IF;

        IF past.has_protected_tables THEN
            reads := CASE WHEN has_options OR claims @> '{"scopes": [{"m": "s"}]}'
                    OR ringfence.has_further_reads(attempt.positions, CASE WHEN attempt.compare THEN attempt.resource ELSE '' END)
                THEN ringfence.judge_reads(attempt, claims, earlier_attempts > 0) ELSE ringfence.check_reads(attempt) END;
            IF reads.rejection IS NOT NULL THEN
                verdict := reads.rejection;
                EXIT;
            END IF;
        END IF;

        IF NOT attempt.is_deferred THEN
            CONTINUE WHEN NOT ringfence.claim(ringfence.document_of(attempt), earlier_attempts + 1,
                jsonb_build_object('approval', verdict->'approval', 'deadline_unix_ms', now_unix_ms + attempt.deadline_ms), now_unix_ms);
        END IF;
        handle := ringfence.permit(attempt, claims, entry, verdict, reads, past.has_protected_tables,
            earlier_attempts + 1, now_unix_ms + attempt.deadline_ms, past.version_floor);
        verdict := ringfence.verdict_of(handle);
        RETURN;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.permit(
    attempt ringfence.attempt, claims jsonb, entry jsonb, further jsonb, reads ringfence.read_check, is_tracked boolean, begun integer,
    deadline_unix_ms bigint, version_floor bigint
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    verdict text := concat('{"verdict": "permitted", "needs_approval": false, "scope": ', entry->'s', ', "mode": "', entry->>'m', '", "begun": ', begun,
        ', "deadline_unix_ms": ' || coalesce(deadline_unix_ms::text, 'null') || CASE WHEN attempt.is_deferred THEN ', "record_deferred": true' ELSE '' END,
        ', "version_floor": ' || nullif(version_floor, 0)::text, CASE WHEN is_tracked THEN ', ' || ringfence.members_text(reads) END, '}');
    handle text;
    ignored boolean;
BEGIN
    IF further IS NOT NULL THEN
        verdict := verdict::jsonb || further;
    END IF;
    handle := ringfence.handle_of(attempt, verdict);
    ignored := ringfence.set_state('admitted', coalesce(ringfence.state('admitted') || E'\n', '') || attempt.resource) IS NULL;
    IF NOT is_tracked THEN
        RETURN handle;
    END IF;

    ignored := ringfence.open_write(attempt, claims, handle, reads.subject, reads.writer, reads.plain);
    IF further ? 'summary' THEN
        PERFORM ringfence.begin_summary(further->'needs_approval' = 'true');
    END IF;
    IF attempt.compare IS NOT TRUE THEN
        RETURN ringfence.handle_of(attempt, (verdict::jsonb - '{protected, version, subject, families, sum}'::text[])::text);
    END IF;
    RETURN handle;
END $$;

CREATE FUNCTION ringfence.enter_write(
    attempt ringfence.attempt, claims jsonb, spelling text, version bigint, OUT verdict jsonb, OUT handle text
) LANGUAGE plpgsql AS $$
DECLARE
    own_name text := attempt.cluster || ' ' || attempt.tenant || ' ' || attempt.resource;
    lock_prefix text := 'ringfence.resource ' || attempt.tenant || ' ';
    judged record;
    ignored boolean;
BEGIN
    IF ringfence.state('deferred') = own_name THEN
        verdict := ringfence.refusal('operation_in_progress', '{"left_ms": null}');
    ELSE
        judged := ringfence.run_stages(attempt, claims);
        verdict := judged.verdict;
        handle := judged.handle;
    END IF;
    IF handle IS NULL THEN
        handle := ringfence.handle_of(attempt, (verdict - '{headers, body}'::text[])::text);
        RETURN;
    END IF;

    ignored := pg_advisory_xact_lock(hashtextextended(lock_prefix || spelling, 0)) IS NULL;
    IF spelling <> attempt.resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended(lock_prefix || attempt.resource, 0)) IS NULL;
    END IF;
    IF attempt.is_deferred THEN
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := ringfence.set_state('deferred', own_name) IS NULL;
    END IF;
    IF version IS NOT NULL THEN
        IF NOT verdict ? 'protected' THEN
            verdict := verdict || jsonb_build_object('is_latest', ringfence.is_latest(attempt, version));
        END IF;
    END IF;
END $$;

CREATE FUNCTION ringfence.is_latest(attempt ringfence.attempt, version bigint) RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    highest bigint;
BEGIN
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND resource = attempt.resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN NOT FOUND OR coalesce(highest <= version, false);
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_so_far() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    admitted ringfence.plain_subject := ringfence.state('plain_subject')::ringfence.plain_subject;
BEGIN
    IF ringfence.open_key() IS NULL THEN
        RETURN;
    END IF;
    IF ringfence.may_have_altered_tables() OR ringfence.have_counts_risen(ringfence.state('counts')::bigint[]) THEN
        PERFORM ringfence.check_tables(ringfence.current_write()) WHERE ringfence.may_have_changed_others(coalesce(admitted.relations, '{}'));
    END IF;

    IF NOT (ringfence.has_changed_subject() OR ringfence.has_notes()) THEN
        RETURN;
    END IF;
    IF admitted.version IS NOT NULL THEN
        IF ringfence.undisturbed_items(admitted, is_final => false) IS NOT NULL THEN
            RETURN;
        END IF;
        PERFORM ringfence.note_plain_updates();
    END IF;
    PERFORM ringfence.check_notes_so_far();
END $$;

CREATE FUNCTION ringfence.check_notes_so_far() RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb;
    noted ringfence.noted_resource[];
    item ringfence.noted_resource;
    written ringfence.written_resource[] := '{}';
    existing text[] := '{}';
    needs_grant boolean := false;
    conflict jsonb;
    checks integer := ringfence.early_checks() + 1;
    ignored boolean;
BEGIN
    state := ringfence.current_write();
    noted := ringfence.noted_since(coalesce((state->>'early_checks')::integer, 0));
    FOREACH item IN ARRAY noted LOOP
        needs_grant := needs_grant OR item.needs_grant;
        written := written || (item.resource, item.family, item.is_new, item.sets_independent)::ringfence.written_resource;
        IF NOT item.is_new THEN
            existing := existing || item.resource;
        END IF;
    END LOOP;

    ignored := ringfence.reject(ringfence.check_shared(state->'attempt', is_admitted => true)) IS NULL;
    IF needs_grant THEN
        PERFORM ringfence.check_grant_so_far(state, noted);
    END IF;
    IF ringfence.checks_positions(state->'attempt') THEN
        ignored := ringfence.lock_early(existing) IS NULL;
        conflict := coalesce(ringfence.check_written(state, written), ringfence.check_same_body(state->'attempt', written));
    END IF;
    ignored := ringfence.reject_in_order(state, conflict,
        CASE WHEN ringfence.has_rules() THEN ringfence.check_rules(is_stopped => true) END) IS NULL;
    ignored := ringfence.check_version_so_far(state) IS NULL;

    ignored := concat(ringfence.set_state('early_checks', checks::text),
        ringfence.set_state('write', jsonb_set(ringfence.current_write(), '{early_checks}', to_jsonb(checks))::text)) IS NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.noted_since(checks integer) RETURNS ringfence.noted_resource[]
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    state jsonb := ringfence.current_write();
    known_new jsonb := coalesce(state->'created', '{}') || coalesce(state->'inserted', '{}');
BEGIN
    RETURN ARRAY(
        SELECT (resource, family, bool_or(needs_grant), CASE
                WHEN known_new ? resource THEN true
                WHEN ringfence.is_parentless(resource) THEN bool_or(added_rows > 0) AND NOT bool_or(removes_old_row)
                WHEN bool_or(is_parent AND removes_old_row) THEN false
                WHEN bool_or(is_parent AND added_rows = 0) AND NOT ringfence.has_added_row(resource, array_agg(table_number)) THEN false
                ELSE NOT ringfence.has_old_rows(resource, array_agg(table_number) FILTER (WHERE removes_old_row)) END,
            bool_or(sets_independent))::ringfence.noted_resource
        FROM ringfence.unchecked_changes JOIN ringfence.protected_tables ON number = table_number
        WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
            AND operation NOT IN ('RULES', 'HIDDEN', 'UNHIDDEN')
        GROUP BY resource, family ORDER BY resource);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lock_early(resources text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    locked text[] := coalesce(ringfence.state('early_locks'), '{}');
    resource text;
    ignored boolean;
BEGIN
    FOREACH resource IN ARRAY resources LOOP
        EXIT WHEN cardinality(locked) >= 64;
        CONTINUE WHEN resource = ANY (locked);
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
        locked := locked || resource;
    END LOOP;
    ignored := ringfence.set_state('early_locks', locked::text) IS NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.admit_personal_effect(of_resource text) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    subject text := (ringfence.find_rows(of_resource, needs_count => false)).stored_name;
BEGIN
    IF subject IS NULL THEN
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0));
    IF EXISTS (SELECT FROM ringfence.operations
        WHERE subject IN (resource, continuation->>'subject') AND state IN ('running', 'unknown') AND without_answer IS NULL
            AND principal <> ringfence.personal_principal())
    THEN
        PERFORM ringfence.reject(ringfence.refusal('operation_in_progress', jsonb_build_object('resource', subject, 'detail', format(
            'an agent''s external effect on %s has no outcome yet, so nothing was done; retry later, or ask the service''s owner to '
            'resolve it', subject))));
    END IF;
    PERFORM ringfence.append_change(subject);
END $$;

CREATE OR REPLACE FUNCTION ringfence.prepare_commit(attempt jsonb, made bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    state jsonb;
    result jsonb;
    weight integer := ringfence.earlier_weight();
BEGIN
    IF NOT ringfence.has_written() THEN
        RETURN NULL;
    END IF;
    PERFORM ringfence.run_deferred();

    IF ringfence.is_open(attempt) THEN
        result := ringfence.settle(attempt);
        state := ringfence.current_write();
        weight := weight + (ringfence.has_changed_subject())::integer;
    ELSIF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    RETURN ringfence.store_commit(ringfence.typed_attempt(attempt), (attempt->>'deadline_unix_ms')::bigint, made, result, weight)
        || jsonb_build_object('write', state, 'latest', CASE WHEN attempt->'compare' IS DISTINCT FROM 'true' THEN ringfence.latest_change(attempt) END);
END $$;

CREATE FUNCTION ringfence.store_commit(attempt ringfence.attempt, claimed_until bigint, made bigint, result jsonb, weight integer) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    deadline bigint := ringfence.now_after(attempt.now_unix_ms) + 30000;
    fields jsonb := CASE WHEN made IS NOT NULL THEN '[]' END;
    is_external boolean := attempt.deadline_ms IS NOT NULL;
    is_deferred boolean := ringfence.state('deferred') IS NOT NULL;
    is_stored boolean := false;
    ignored boolean;
BEGIN
    IF is_deferred THEN
        ignored := ringfence.abandon();
    END IF;
    IF is_deferred AND ringfence.state('continued_key') IS DISTINCT FROM attempt.key THEN
        INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, account,
            without_answer, deadline_unix_ms, changed_to, changed_fields)
        VALUES (attempt.cluster, attempt.tenant, attempt.principal, attempt.key, attempt.fingerprint, attempt.resource, attempt.action, attempt.run,
            attempt.lease, attempt.fence, attempt.account, 'partial', deadline, made, fields)
        ON CONFLICT DO NOTHING;
        is_stored := FOUND;
    END IF;

    IF NOT is_stored THEN
        UPDATE ringfence.operations SET without_answer = CASE WHEN is_external THEN without_answer ELSE 'partial' END,
            deadline_unix_ms = CASE WHEN is_external THEN deadline_unix_ms ELSE deadline END, changed_to = made, changed_fields = fields
        WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key
            AND state || '' IN ('running', 'unknown') AND (NOT is_external OR deadline_unix_ms = coalesce(claimed_until, deadline_unix_ms));
        IF NOT FOUND THEN
            PERFORM ringfence.reject_resolved();
        END IF;
    END IF;
    RETURN jsonb_build_object('key', attempt.key, 'result', result, 'weight', weight, 'ids', ringfence.earlier_ids() || txid_current(),
        'is_closed', ringfence.is_sealed(), 'deferred', attempt.cluster || ' ' || attempt.tenant || ' ' || attempt.resource,
        'admitted', ringfence.state('admitted'));
END $$;

CREATE FUNCTION ringfence.continue_write(earlier jsonb, handle text DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := nullif(earlier->'write', 'null');
    own_timeout text := current_setting('lock_timeout');
    attempt ringfence.attempt;
    ignored boolean;
BEGIN
    PERFORM ringfence.set_state('continued_key', earlier->>'key'), ringfence.set_state('earlier', (earlier - 'write')::text),
        ringfence.set_state('earlier_ids', translate(earlier->>'ids', '[]', '{}')),
        ringfence.set_state('admitted', coalesce(earlier->>'admitted', '')), ringfence.set_state('deferred', earlier->>'deferred');
    EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
    PERFORM set_config(name, '0', true) FROM unnest('{idle_in_transaction_session_timeout, transaction_timeout}'::text[]) AS name
    WHERE current_setting(name, true) <> '0';

    IF NOT earlier ? 'write' THEN
        attempt := ringfence.typed_attempt_of(handle);
        ignored := ringfence.open_write(attempt, coalesce(attempt.claims::jsonb, attempt.document->'grant'), handle, attempt.resource,
            earlier #>> '{result,written,writer}', NULL);
    ELSIF state IS NULL THEN
        RETURN;
    ELSE
        PERFORM ringfence.resume(state->'attempt', state->'verdict');
        PERFORM ringfence.set_state('write', (ringfence.current_write()
            || jsonb_strip_nulls(jsonb_build_object('created', state->'created', 'inserted', state->'inserted',
                'approved', state->'approved', 'passed_stops', state->'passed_stops')))::text);
    END IF;
    PERFORM ringfence.set_state('lock_timeout', own_timeout), set_config('lock_timeout', own_timeout, true);

    IF earlier->'is_closed' = 'true' THEN
        PERFORM ringfence.set_state('summary', 'closed');
    ELSIF state ? 'summary' THEN
        PERFORM ringfence.begin_summary(state #> '{summary,needs_approval}' = 'true');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.recheck(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    earlier jsonb := ringfence.state('earlier');
    claims jsonb := ringfence.expand_grant(attempt->'grant');
    superseded_by jsonb;
BEGIN
    PERFORM ringfence.note_repeated_commits(attempt->>'undecided_route');
    IF earlier->'is_closed' = 'true' THEN
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail',
            'the handler changes rows after its first commit, which the approved summary could not show; ask the service''s owner to '
            'declare the route `atomic`')));
    END IF;
    IF attempt->>'deadline_ms' IS NOT NULL THEN
        RETURN;
    END IF;

    superseded_by := ringfence.see(claims, coalesce((attempt->>'alone')::boolean, false));
    PERFORM ringfence.reject(ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by)))
    WHERE superseded_by IS NOT NULL;

    IF attempt->'compare' = 'true' THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || ringfence.subject(), 0));
        RETURN;
    END IF;

    PERFORM pg_advisory_xact_lock(hashtextextended(concat_ws(' ', 'ringfence.resource', claims->>'tenant', attempt->>'resource'), 0));
    IF ringfence.latest_change(attempt) IS DISTINCT FROM earlier->>'latest' THEN
        PERFORM ringfence.reject(ringfence.refusal('stale_version', jsonb_build_object('resource', attempt->'resource', 'detail',
            format('%s changed between two commits of the write', attempt->>'resource'))));
    END IF;
END $$;

CREATE FUNCTION ringfence.note_repeated_commits(route text) RETURNS boolean LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM FROM ringfence.history WHERE is_only_row AND route <> ALL (repeated_commits) FOR UPDATE SKIP LOCKED;
    IF FOUND THEN
        UPDATE ringfence.history SET repeated_commits = repeated_commits || route WHERE is_only_row;
    END IF;
    RETURN (SELECT route = ANY (repeated_commits) FROM ringfence.history WHERE is_only_row);
END $$;

CREATE OR REPLACE FUNCTION ringfence.retire_before(of_cluster text, of_tenant text, then_unix_ms bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    clusters text[] := of_cluster || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant) WHERE is_adopted);
    retired bigint;
BEGIN
    UPDATE ringfence.operations SET status = NULL, headers = NULL, body = NULL, without_answer = 'retired'
    WHERE cluster = ANY (clusters) AND tenant = of_tenant AND status IS NOT NULL AND ended_unix_ms < then_unix_ms;
    GET DIAGNOSTICS retired = ROW_COUNT;
    UPDATE ringfence.operations SET headers = NULL
    WHERE cluster = ANY (clusters) AND tenant = of_tenant AND status IS NULL AND headers IS NOT NULL AND ended_unix_ms < then_unix_ms;
    PERFORM ringfence.compact_all() FROM ringfence.history WHERE has_protected_tables;
    RETURN retired;
END $$;

CREATE FUNCTION ringfence.stored_topics(topic text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN topic = 'ringfence/receipts' THEN '{ringfence/receipts, ringfence/receipts/2}' ELSE ARRAY[topic] END
$$;

CREATE FUNCTION ringfence.claimed_key(message ringfence.outbox, until_unix_ms bigint) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN message.topic = 'ringfence/receipts' THEN split_part(message.key, ' ', 1) || coalesce(' ' || until_unix_ms::text, '') ELSE message.key END
$$;

CREATE FUNCTION ringfence.open_write(
    attempt ringfence.attempt, claims jsonb, handle text, subject text, writer text, plain ringfence.plain_subject
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    checks_positions boolean := attempt.check_positions IS NOT NULL AND attempt.deadline_ms IS NULL;
    is_plain boolean := plain.version IS NOT NULL AND attempt.is_deferred;
    depth text := '0';
    outer_write jsonb;
    lock_timeout_ms text := ringfence.set_state('lock_timeout', ringfence.yield_timeout_ms());
    ignored boolean;
BEGIN
    IF ringfence.is_guarded() THEN
        is_plain := false;
        outer_write := ringfence.suspend_write(attempt);
        IF outer_write IS NOT NULL THEN
            depth := (outer_write->>'depth')::integer + 1;
            writer := coalesce(nullif(outer_write->>'writer', ''), writer);
        END IF;
    END IF;

    IF claims ?| '{judges_rows, deletions}' THEN
        IF claims @> '{"judges_rows": true}' OR ringfence.row_rules(ringfence.document_of(attempt)) IS NOT NULL THEN
            ignored := ringfence.set_state('has_rules', 'on') IS NULL;
            is_plain := is_plain AND NOT ringfence.may_hold_edit(claims->'rules', attempt.resource);
        END IF;
    END IF;
    IF attempt.check_tables THEN
        ignored := ringfence.set_state('counts', ringfence.table_counts()) || ringfence.set_state('shapes', ringfence.remember_shapes()::text) IS NULL;
    END IF;

    ignored := num_nulls(ringfence.set_state('handle', handle), ringfence.set_state('depth', depth), ringfence.set_state('open_key', attempt.key),
        ringfence.set_state('subject', coalesce(subject, attempt.resource)), ringfence.set_state('run', attempt.run),
        ringfence.set_state('writer', coalesce(writer, '')), CASE WHEN checks_positions THEN ringfence.set_state('checks_positions', 'on') END,
        CASE WHEN is_plain THEN ringfence.set_state('plain_subject', plain::text) END,
        CASE WHEN checks_positions OR subject IS NOT NULL THEN set_config('lock_timeout', lock_timeout_ms, true) END) IS NULL;
    IF outer_write IS NOT NULL THEN
        PERFORM ringfence.set_state('write', (ringfence.current_write() || jsonb_build_object('outer', outer_write))::text);
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION ringfence.suspend_write(attempt ringfence.attempt) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    outer_write jsonb;
BEGIN
    PERFORM ringfence.note_plain_updates() WHERE ringfence.state('plain_subject') IS NOT NULL;
    IF ringfence.open_key() <> attempt.key THEN
        IF ringfence.has_summary() AND attempt.document->'summary' IS DISTINCT FROM 'true' THEN
            PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
                'a route with `summary` makes a write to %s, whose route has not promised that a rollback undoes it; '
                'ask the service''s owner to declare both alike', attempt.resource))));
        END IF;
        PERFORM ringfence.current_write();
        outer_write := ringfence.saved_write();
    ELSIF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM ringfence.set_state(name, '') FROM jsonb_object_keys(ringfence.saved_write()) AS name;
    RETURN outer_write;
END $$;

CREATE OR REPLACE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    typed ringfence.attempt := ringfence.typed_attempt(attempt);
BEGIN
    RETURN ringfence.open_write(typed, attempt->'grant', ringfence.handle_of(typed, coalesce(verdict, 'null')::text), verdict->>'subject',
        verdict->>'writer', NULL);
END $$;

CREATE OR REPLACE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.is_open(attempt) THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    RETURN ringfence.update_record(ringfence.typed_attempt(attempt), times, (attempt->>'deadline_unix_ms')::bigint, of_status, of_headers, of_body,
        of_state, made, fields, of_reference);
END $$;

CREATE FUNCTION ringfence.update_record(
    attempt ringfence.attempt, times integer, claimed_until bigint, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint,
    fields jsonb, of_reference text
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    is_continued boolean := ringfence.state('continued_key') = attempt.key;
    now_unix_ms bigint := ringfence.now_after(attempt.now_unix_ms);
    is_updated boolean;
    ignored boolean;
BEGIN
    IF is_continued AND NOT ringfence.is_guarded() THEN
        PERFORM ringfence.recheck(ringfence.document_of(attempt)) WHERE ringfence.has_written();
    END IF;

    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers ELSE ringfence.kept_headers(of_headers) END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN now_unix_ms END,
        continuation = CASE WHEN of_state = 'unknown' THEN continuation END
    WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key
        AND state || '' IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce(claimed_until, deadline_unix_ms);
    is_updated := FOUND;
    IF is_continued IS NOT TRUE THEN
        RETURN is_updated;
    END IF;

    IF NOT is_updated THEN
        PERFORM ringfence.reject_resolved() WHERE NOT EXISTS (SELECT FROM ringfence.operations WHERE cluster = attempt.cluster
            AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key AND state || '' IN ('running', 'unknown'));
    END IF;
    ignored := ringfence.abandon();
    ignored := ringfence.set_state('continued_key', '') IS NULL;
    RETURN is_updated;
END $$;

CREATE OR REPLACE FUNCTION ringfence.free(attempt jsonb, times integer DEFAULT NULL) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF ringfence.is_open(attempt) THEN
        PERFORM ringfence.end_write();
    END IF;
    DELETE FROM ringfence.operations
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
END $$;

CREATE FUNCTION ringfence.complete(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb,
    of_reference text DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.is_continued(attempt) THEN
        RETURN ringfence.finish(attempt, of_status, of_headers, of_body, of_state, of_reference, made => made, fields => fields);
    END IF;
    IF ringfence.is_open(attempt) THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    RETURN ringfence.insert_record(ringfence.typed_attempt(attempt), of_status, of_headers, of_body, of_state, made, fields, of_reference);
END $$;

CREATE FUNCTION ringfence.insert_record(
    attempt ringfence.attempt, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb, of_reference text
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    now_unix_ms bigint := ringfence.now_after(attempt.now_unix_ms);
BEGIN
    IF of_status IS NULL THEN
        of_headers := ringfence.kept_headers(of_headers);
    END IF;
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, state, status,
        headers, body, without_answer, ended_unix_ms, changed_to, changed_fields, account, reference)
    VALUES (attempt.cluster, attempt.tenant, attempt.principal, attempt.key, attempt.fingerprint, attempt.resource, attempt.action, attempt.run,
        attempt.lease, attempt.fence, of_state, of_status, of_headers, of_body, CASE WHEN of_status IS NULL THEN 'too_large' END, now_unix_ms,
        made, CASE WHEN made IS NOT NULL THEN fields END, attempt.account, of_reference);
    RETURN ringfence.abandon();
END $$;

CREATE OR REPLACE FUNCTION ringfence.abandon() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    unfinished refcursor := 'ringfence_unfinished';
BEGIN
    BEGIN
        CLOSE unfinished;
    EXCEPTION WHEN invalid_cursor_name THEN
        IF ringfence.state('deferred') IS NULL THEN
            RAISE 'the transaction that admitted the write has ended' USING ERRCODE = 'RF500';
        END IF;
    END;
    IF ringfence.open_key() IS NOT NULL THEN
        PERFORM ringfence.end_write() WHERE split_part(ringfence.state('deferred'), ' ', 3)
            = CASE WHEN ringfence.has_summary() THEN ringfence.current_write() #>> '{attempt,resource}' ELSE ringfence.subject() END;
    END IF;
    RETURN ringfence.set_state('deferred', '') = '';
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_unknown(attempt jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF ringfence.is_open(attempt) THEN
        PERFORM ringfence.end_write();
    END IF;
    IF ringfence.state('deferred') = concat_ws(' ', claims->>'iss', claims->>'tenant', attempt->>'resource') THEN
        PERFORM ringfence.abandon();
    END IF;

    PERFORM pg_advisory_xact_lock(ringfence.lock_of_key(claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key'));
    PERFORM ringfence.claim(attempt, 1, jsonb_build_object('approval', attempt #> '{approval,operation}'), ringfence.now_of(attempt));
    IF NOT ringfence.finish(attempt, NULL, of_state => 'unknown') THEN
        RETURN false;
    END IF;

    UPDATE ringfence.operations SET without_answer = 'rolled_back'
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = attempt->>'key';
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_parentless(
    table_number integer, operation text, old_resource text, new_resource text, independent text, old_name text, new_name text,
    is_single boolean, sets_only_keys boolean, changed text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_guarded boolean := ringfence.is_guarded();
    is_checked boolean := is_guarded AND ringfence.notes_all_rows();
    writer uuid := CASE WHEN is_guarded THEN ringfence.writer() END;
    is_moved boolean := old_name IS DISTINCT FROM new_name;
    needs_check boolean := is_checked AND old_name IS NOT NULL AND NOT (is_single AND ringfence.has_added_row(old_name, ARRAY[table_number]));
    is_edit boolean := needs_check AND new_resource IS NULL AND operation <> 'UNCHANGED';
BEGIN
    IF NOT is_checked OR operation = 'INSERT' OR coalesce(old_resource, new_resource) IS NOT NULL THEN
        PERFORM ringfence.record_row(table_number, operation, old_resource, new_resource, independent, changed);
    END IF;

    IF is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name, -is_moved::integer, independent, changed => changed);
    ELSIF old_name IS NOT NULL AND operation <> 'UNCHANGED' THEN
        PERFORM ringfence.append_change(old_name, nullif(independent = 'only', false), writer, changed);
    END IF;
    IF is_moved AND new_name IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name, NULL, writer, changed);
    END IF;
    IF old_resource IS NOT NULL THEN
        PERFORM ringfence.append_change(new_name || '.detached', NULL, writer, changed);
    END IF;

    IF is_checked AND is_single AND operation = 'INSERT' THEN
        PERFORM ringfence.record_change(table_number, operation, new_name, 1, is_only_noted => true);
    ELSIF needs_check AND NOT is_edit THEN
        PERFORM ringfence.record_change(table_number, operation, old_name || CASE WHEN sets_only_keys THEN '.detached' ELSE '' END, 0,
            independent, is_only_noted => true);
    END IF;
    IF is_guarded AND operation = 'INSERT' THEN
        PERFORM ringfence.note_for_rules(table_number, new_name, 1);
    END IF;
END $$;

CREATE FUNCTION ringfence.with_plain_reads(
    plain ringfence.plain_subject, attempt ringfence.attempt, claims jsonb, checked_reads text[], of_writer uuid
) RETURNS ringfence.plain_subject LANGUAGE plpgsql AS $$
DECLARE
    resources text[] := array_remove(checked_reads, attempt.resource);
    counted text[] := plain.names;
    own_timeout text := current_setting('lock_timeout');
    seen txid_snapshot;
    read_rows record;
    names text[];
    added_weight bigint;
    may_conflict boolean;
    ignored boolean;
BEGIN
    IF claims @> '{"scopes": [{"m": "s"}]}' OR claims ? 'groups' THEN
        resources := resources || ringfence.shared_scopes(ringfence.expand_grant(claims));
    END IF;
    IF (resources <> '{}') IS NOT TRUE THEN
        RETURN plain;
    END IF;

    seen := ringfence.oldest_snapshot(attempt.positions, resources, plain.epoch);
    IF seen IS NULL THEN
        RETURN NULL;
    END IF;
    ignored := set_config('lock_timeout', ringfence.shared_timeout_ms(), true) IS NULL;
    read_rows := ringfence.find_plain_reads(resources);
    ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
    IF read_rows.located IS NULL THEN
        RETURN NULL;
    END IF;

    names := resources || read_rows.families;
    SELECT sum(weight) FILTER (WHERE resource <> ALL (counted)),
        bool_or((txid_visible_in_snapshot(transaction_id, seen) OR newest_merged_id < txid_snapshot_xmin(seen)
            OR (writer = of_writer AND resource = ANY (resources))) IS NOT TRUE)
    INTO added_weight, may_conflict FROM ringfence.changes WHERE resource = ANY (names);
    IF may_conflict THEN
        RETURN NULL;
    END IF;
    RETURN (counted || names, plain.relations || read_rows.relations, plain.stamps || read_rows.stamps, plain.weight + coalesce(added_weight, 0),
        plain.version, plain.epoch, plain.restored_unix_ms, read_rows.located,
        CASE WHEN checked_reads IS NOT NULL THEN resources END)::ringfence.plain_subject;
END $$;

CREATE FUNCTION ringfence.oldest_snapshot(header text, resources text[], epoch text) RETURNS txid_snapshot LANGUAGE plpgsql STABLE AS $$
DECLARE
    own_id text := substr(epoch, 12, 4);
    oldest text COLLATE "C";
    newest text COLLATE "C";
    general text;
    are_valid boolean;
    are_direct boolean;
BEGIN
    SELECT min(read_position COLLATE "C"), max(read_position COLLATE "C"), bool_and(ringfence.has_position_lengths(read_position)),
        array_agg(resource) @> resources
    INTO oldest, newest, are_valid, are_direct
    FROM ringfence.direct_items(header) WHERE resource = ANY (resources) AND ringfence.is_of_database(read_position, own_id);

    IF are_direct IS NOT TRUE THEN
        general := (ringfence.positions_of(header, '', own_id)).known;
        are_valid := are_valid IS NOT FALSE AND general IS NOT NULL;
        oldest := least(oldest, general);
        newest := greatest(newest, general);
    END IF;
    RETURN CASE WHEN NOT are_valid THEN NULL WHEN newest = oldest OR ringfence.snapshot_of(newest, epoch) IS NOT NULL
        THEN ringfence.snapshot_of(oldest, epoch) END;
END $$;

CREATE FUNCTION ringfence.find_plain_reads(resources text[], OUT located text[], OUT families text[], OUT relations oid[], OUT stamps bigint[])
LANGUAGE plpgsql AS $$
DECLARE
    found_so_far text[] := '{}';
    name text;
    subtrees text[];
    listed record;
    tables record;
    found_rows record;
    has_row boolean;
BEGIN
    FOREACH name IN ARRAY resources LOOP
        subtrees := ringfence.covering(name) || '**'::text;
        has_row := NULL;
        FOR listed IN SELECT number, family, regexp_match(name, pattern) AS keys FROM ringfence.tables_matching(name, subtrees) LOOP
            CONTINUE WHEN listed.keys IS NULL;
            IF (listed.family = ANY (families)) IS NOT TRUE THEN
                IF ringfence.can_use_tables(name) IS NOT TRUE THEN
                    RETURN;
                END IF;
                tables := ringfence.tables_of(name);
                IF tables.relations IS NULL THEN
                    PERFORM ringfence.stamp_tables(name) WHERE tables.is_exact;
                    RETURN;
                END IF;
                families := families || tables.families;
                relations := relations || tables.relations;
                stamps := stamps || tables.stamps;
            END IF;

            EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', listed.number) INTO found_rows USING name, listed.keys;
            IF strpos(listed.keys::text, '/') > 0 OR found_rows.stored_name IS DISTINCT FROM (CASE WHEN found_rows.row_count > 0 THEN name END) THEN
                RETURN;
            END IF;
            has_row := has_row IS TRUE OR found_rows.row_count > 0;
            IF found_rows.row_count > 0 THEN
                found_so_far := found_so_far || ARRAY[[listed.number::text, name, listed.keys::text]];
            END IF;
        END LOOP;
        IF NOT has_row THEN
            RETURN;
        END IF;
    END LOOP;
    located := found_so_far;
END $$;

CREATE FUNCTION ringfence.lock_plain_reads(admitted ringfence.plain_subject, is_final boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    located text[];
    ignored boolean;
BEGIN
    ignored := set_config('lock_timeout', ringfence.shared_timeout_ms(), true) IS NULL;
    IF admitted.unlocked_rows <> '{}' THEN
        FOREACH located SLICE 1 IN ARRAY admitted.unlocked_rows LOOP
            EXECUTE format('SELECT ringfence.lock_%s($1, $2)', located[1]::integer) USING located[2], located[3]::text[];
        END LOOP;
        admitted.unlocked_rows := '{}';
        ignored := ringfence.set_state('plain_subject', admitted::text) IS NULL;
    END IF;
    IF is_final AND admitted.checked_reads IS NOT NULL THEN
        ignored := ringfence.lock_insertions(admitted.checked_reads) IS NULL;
    END IF;
    ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
END $$;

CREATE FUNCTION ringfence.may_hold_edit(rules jsonb, resource text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    rule jsonb;
BEGIN
    FOR place IN 0..coalesce(jsonb_array_length(rules), 0) - 1 LOOP
        rule := rules->place;
        IF rule->'apr' = 'true' AND starts_with(resource || '/', split_part(coalesce(rule->>'p', rule->>'s'), '*', 1)) THEN
            IF ringfence.matches_action(rule, 'edit') THEN
                RETURN true;
            END IF;
        END IF;
    END LOOP;
    RETURN false;
END $$;

CREATE FUNCTION ringfence.undisturbed_items(admitted ringfence.plain_subject, is_final boolean) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    names text[] := admitted.names;
    relation oid;
    place integer := 0;
    total bigint;
    items text[];
    restored bigint;
    stamp bigint;
    ignored boolean;
BEGIN
    FOREACH relation IN ARRAY admitted.relations LOOP
        place := place + 1;
        SELECT * INTO stamp FROM ringfence.stamp_of(relation);
        IF stamp IS DISTINCT FROM admitted.stamps[place] THEN
            RETURN NULL;
        END IF;
    END LOOP;
    IF admitted.unlocked_rows IS NOT NULL THEN
        ignored := ringfence.lock_plain_reads(admitted, is_final) IS NULL;
    END IF;

    SELECT sum(weight), min(changed) FILTER (WHERE transaction_id = own_id AND run IS NOT NULL),
        (SELECT restored_unix_ms FROM ringfence.history WHERE is_only_row)
    INTO total, items, restored FROM ringfence.changes WHERE resource = ANY (names);
    RETURN CASE WHEN total = admitted.weight + 1 AND restored IS NOT DISTINCT FROM admitted.restored_unix_ms THEN items END;
END $$;

CREATE FUNCTION ringfence.note_plain_updates() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.set_state('plain_subject', '');
    PERFORM ringfence.record_change(number::integer, 'UPDATE', ringfence.subject(), 0, is_only_noted => true)
    FROM jsonb_object_keys(ringfence.subject_rows()) AS number;
END $$;

CREATE FUNCTION ringfence.settle_plain(of_key text, before_commit boolean DEFAULT false) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    admitted ringfence.plain_subject := ringfence.state('plain_subject')::ringfence.plain_subject;
    subject text := ringfence.subject();
    items text[];
    version bigint;
    ignored boolean;
BEGIN
    IF admitted.version IS NULL OR ringfence.open_key() IS DISTINCT FROM of_key OR NOT ringfence.has_changed_subject() THEN
        RETURN NULL;
    END IF;

    IF before_commit THEN
        PERFORM FROM pg_trigger WHERE tgrelid = ANY (admitted.relations) AND tgdeferrable;
        IF FOUND THEN
            RETURN NULL;
        END IF;
    END IF;

    ignored := pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0)) IS NULL;
    items := ringfence.undisturbed_items(admitted, is_final => true);
    IF (cardinality(items) <= 128 AND ringfence.fits_receipt(subject)) IS NOT TRUE THEN
        RETURN NULL;
    END IF;
    IF ringfence.may_have_changed_others(admitted.relations) THEN
        IF before_commit OR ringfence.has_deferrable_triggers() THEN
            RETURN NULL;
        END IF;
        PERFORM ringfence.check_tables(ringfence.current_write());
    END IF;

    ignored := ringfence.set_state('plain_subject', ringfence.set_state('open_key', '')) IS NULL;
    version := admitted.version + 1;
    RETURN jsonb_build_object('protected', true, 'version', version, 'unchanged', false, 'changed', '["' || subject || '"]',
        'written', jsonb_build_object('writer', ringfence.writer(), 'transaction', admitted.epoch || '.' || to_hex(txid_current()),
            'changes', ARRAY[ringfence.describe_items(items)
                || jsonb_build_object('resource', subject, 'kind', 'edited', 'replaced_version', admitted.version::text, 'version', version::text)]));
END $$;

CREATE FUNCTION ringfence.compare_version(attempt ringfence.attempt, version_base bigint, seen txid_snapshot, of_writer uuid)
RETURNS ringfence.admitted_resource LANGUAGE plpgsql AS $$
DECLARE
    of_resource text := attempt.resource;
    expected jsonb := attempt.expected_versions;
    tables record := ringfence.tables_of(of_resource);
    names text[] := tables.families || of_resource;
    result ringfence.admitted_resource;
    first_running bigint := txid_snapshot_xmin(seen);
    total bigint;
    records bigint;
    may_conflict boolean;
    is_found boolean;
    own_timeout text;
    ignored boolean;
BEGIN
    IF tables.families IS NULL THEN
        RETURN result;
    END IF;
    IF tables.relations IS NULL THEN
        PERFORM ringfence.notice_layouts() WHERE tables.has_new_layout;
        PERFORM ringfence.stamp_tables(of_resource) WHERE tables.is_exact;
    END IF;

    ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || of_resource, 0)) IS NULL;
    SELECT sum(weight), count(*) FILTER (WHERE resource = of_resource),
        bool_or((txid_visible_in_snapshot(transaction_id, seen) OR newest_merged_id < first_running
            OR (resource = of_resource AND writer = of_writer)) IS NOT TRUE)
    INTO total, records, may_conflict FROM ringfence.changes WHERE resource = ANY (names);
    total := version_base + coalesce(total, 0);
    result := (NULL, of_resource, tables.families, total, total, may_conflict, tables.relations, tables.stamps)::ringfence.admitted_resource;

    IF expected IS NOT NULL THEN
        is_found := records > 0 AND expected ? total::text;
    ELSIF NOT tables.may_hide_rows AND attempt.deadline_ms IS NULL THEN
        is_found := strpos(attempt.positions, ',' || of_resource || ';' || total::text || '=') > 0;
    END IF;
    IF is_found IS NOT TRUE THEN
        own_timeout := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', ringfence.yield_timeout_ms(), true) IS NULL;
        SELECT stored_name, row_count > 0 INTO result.subject, is_found FROM ringfence.find_rows(of_resource, needs_count => false);
        ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
        IF NOT is_found AND records = 0 AND NOT tables.is_exact THEN
            RETURN NULL;
        END IF;
    END IF;

    IF result.subject <> of_resource THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || result.subject, 0));
        result.rejection := ringfence.lack_of_cover(ringfence.document_of(attempt), result.subject);
        IF result.rejection IS NOT NULL AND (is_found OR expected->>0 IS NOT NULL) THEN
            RETURN result;
        ELSIF result.rejection IS NOT NULL THEN
            result.rejection := NULL;
            result.subject := of_resource;
        END IF;
        SELECT total.version, total.records, true, NULL INTO result.sum, records, result.may_conflict, result.relations
        FROM ringfence.sum_changes(result.subject, tables.families) AS total;
    END IF;

    IF is_found THEN
        result.version := result.sum;
    ELSE
        result.version := CASE WHEN result.subject IS NOT NULL AND expected->>0 IS NOT NULL THEN result.sum END;
        result.subject := coalesce(result.subject, of_resource);
    END IF;
    IF expected IS NOT NULL THEN
        IF attempt.compare AND NOT (CASE WHEN result.version IS NULL THEN expected = '[]' ELSE expected ? result.version::text END) THEN
            result.rejection := ringfence.stale_version(of_resource, result.version, ringfence.document_of(attempt));
            RETURN result;
        END IF;
    END IF;

    IF records > 16 AND attempt.positions IS NULL THEN
        PERFORM ringfence.compact(result.subject, independent => is_independent) FROM ringfence.changes
        WHERE ringfence.writer() IS NULL AND resource = result.subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN result;
END $$;

CREATE FUNCTION ringfence.check_reads(attempt ringfence.attempt) RETURNS ringfence.read_check LANGUAGE plpgsql AS $$
DECLARE
    is_checked boolean := attempt.check_positions IS NOT NULL;
    is_effect boolean := is_checked AND attempt.deadline_ms IS NOT NULL;
    period record;
    sent record;
    seen txid_snapshot;
    own ringfence.admitted_resource;
    result ringfence.read_check;
BEGIN
    IF is_effect THEN
        PERFORM ringfence.wait_for_rows(ringfence.document_of(attempt));
    END IF;
    period := ringfence.current_period();
    sent := ringfence.positions_of(attempt.positions, attempt.resource, period.database_id);
    seen := ringfence.snapshot_of(sent.known, period.epoch);
    own := ringfence.compare_version(attempt, period.version_base, seen, sent.writer::uuid);
    result := (own.rejection, own.subject, own.families, own.version, own.sum, NULL, NULL, NULL)::ringfence.read_check;
    IF own.rejection IS NOT NULL THEN
        RETURN result;
    END IF;

    IF is_effect AND attempt.compare IS NOT TRUE THEN
        is_checked := own.subject IS NOT NULL AND attempt.positions IS NOT NULL;
        IF NOT is_checked AND own.version IS NOT NULL THEN
            RAISE 'an external effect on the protected resource % cannot be checked, because the service returns no read positions; '
                'declare the route `protected`, or set `positions` to false if the effect depends on no read', own.subject USING ERRCODE = 'RF500';
        END IF;
    END IF;

    IF is_checked THEN
        IF (attempt.is_deferred AND attempt.compare AND sent.is_valid AND seen IS NOT NULL AND own.version IS NOT NULL AND NOT own.may_conflict
            AND strpos(attempt.positions, ';0=') = 0 AND (sent.direct IS NOT NULL OR attempt.check_positions <> 'direct')) IS NOT TRUE
        THEN
            result.rejection := ringfence.lack_of_own_read(ringfence.document_of(attempt), ringfence.members_of(result), is_effect);
        END IF;
        IF own.relations IS NOT NULL AND own.version IS NOT NULL AND attempt.action <> 'create'
            AND (strpos(attempt.positions, ';body=') > 0) IS NOT TRUE
        THEN
            result.plain := (own.families || own.subject, own.relations, own.stamps, own.sum - period.version_base, own.version, period.epoch,
                period.restored_unix_ms, NULL, NULL)::ringfence.plain_subject;
        END IF;
    ELSIF attempt.positions IS NULL THEN
        RETURN result;
    END IF;

    IF ringfence.is_of_database(sent.general, period.database_id) IS NOT TRUE THEN
        sent.general := ringfence.read_position();
    END IF;
    IF own.subject <> attempt.resource THEN
        sent.direct := (ringfence.positions_of(attempt.positions, own.subject, period.database_id)).direct;
    END IF;
    IF sent.writer IS NULL THEN
        sent.writer := replace(gen_random_uuid()::text, '-', '');
    END IF;
    result.writer := sent.writer;
    result.response_position := sent.general || coalesce(',' || own.subject || '=' || sent.direct, '') || ',writer=' || sent.writer;
    RETURN result;
END $$;

CREATE FUNCTION ringfence.members_text(reads ringfence.read_check) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat('"tracked": true',
        ', "protected": true, "subject": ' || to_json(reads.subject)::text || ', "families": ' || to_json(reads.families)::text
            || ', "sum": ' || reads.sum::text || ', "version": ' || coalesce(reads.version::text, 'null'),
        ', "writer": "' || reads.writer || '", "snapshot": "' || txid_current_snapshot()::text || '"',
        ', "position": "' || reads.response_position || '"')
$$;

CREATE FUNCTION ringfence.members_of(reads ringfence.read_check) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN '{' || ringfence.members_text(reads) || '}';
END $$;

CREATE FUNCTION ringfence.lack_of_own_read(attempt jsonb, verdict jsonb, is_effect boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := verdict->>'subject';
    sent record := ringfence.parse_positions(attempt->>'positions');
    is_outdated boolean := strpos(',' || translate(attempt->>'positions', E' \t', ''), ',' || subject || ';0=') > 0;
    is_checked_read boolean := ringfence.has_checked_reads(attempt->>'positions') AND sent.direct ? subject;
    own ringfence.written_resource[];
BEGIN
    IF (CASE WHEN is_effect THEN attempt->'disregards_independent' = 'true' ELSE attempt->'compare' IS DISTINCT FROM 'true' END) THEN
        RAISE 'check_positions needs compare, and an external effect cannot disregard independent columns' USING ERRCODE = 'RF500';
    END IF;
    IF NOT sent.is_valid THEN
        RETURN ringfence.invalid_positions();
    END IF;
    IF subject IS NULL AND attempt #>> '{expected_versions,0}' IS NOT NULL THEN
        RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
            format('%s has no version; remove `If-Match`, and send `Ringfence-Read-Position`', attempt->>'resource')));
    END IF;

    attempt := ringfence.with_match(attempt, verdict, is_admitted => false);
    IF verdict->>'version' IS NOT NULL AND attempt->>'check_positions' = 'direct' AND sent.direct->>subject IS NULL
        AND NOT (attempt ? 'matched' AND sent.general = '{}')
    THEN
        RETURN ringfence.conflict_rejection('precondition_required', ARRAY[subject], 'this route needs a direct read of %s');
    END IF;

    IF (is_outdated OR is_checked_read
        OR CASE WHEN is_effect THEN subject IS NOT NULL ELSE verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' END) IS NOT TRUE
    THEN
        RETURN NULL;
    END IF;
    IF is_outdated THEN
        attempt := jsonb_set(attempt, '{positions}', to_jsonb(replace(attempt->>'positions', coalesce(sent.writer, ''), repeat('0', 32))));
    END IF;
    own := ARRAY(SELECT (subject, family, verdict->>'version' IS NULL, false)::ringfence.written_resource
        FROM jsonb_array_elements_text(verdict->'families') AS family);
    RETURN coalesce(ringfence.lack_of_read(attempt, own), CASE WHEN is_effect THEN ringfence.check_same_body(attempt, own, is_before_handler => true) END);
END $$;

CREATE OR REPLACE FUNCTION ringfence.note_written() RETURNS boolean
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    earlier jsonb;
    noted jsonb;
BEGIN
    IF NOT EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND depth = of_depth AND needs_grant) THEN
        RETURN false;
    END IF;

    earlier := coalesce(ringfence.current_write()->'noted', '{"count": 0, "rows": [], "ranges": []}');
    WITH by_table AS MATERIALIZED (
        SELECT resource, table_number, sum(added_rows) AS added_rows FROM ringfence.unchecked_changes
        WHERE transaction_id = own_id AND depth = of_depth AND needs_grant AND resource IS NOT NULL GROUP BY 1, 2),
    known AS (SELECT ARRAY(SELECT item->>'resource' FROM jsonb_array_elements(earlier->'rows') AS item) AS names),
    added AS MATERIALIZED (SELECT DISTINCT resource FROM by_table, known WHERE resource <> ALL (names)),
    listed AS (SELECT names || ARRAY(SELECT resource COLLATE "default" FROM added ORDER BY added.resource LIMIT 64) AS names FROM known)
    SELECT jsonb_build_object('count', (earlier->>'count')::bigint + (SELECT count(*) FROM added),
        'rows', earlier->'rows' || (SELECT coalesce(jsonb_agg(by_table), '[]') FROM by_table, listed WHERE resource = ANY (names)),
        'ranges', earlier->'ranges' || (SELECT coalesce(jsonb_agg(range), '[]') FROM (
            SELECT jsonb_build_array(min(resource), max(resource)) AS range FROM by_table
            GROUP BY table_number, split_part(resource, '/', 1) LIMIT 256) AS ranges))
    INTO noted;
    RETURN ringfence.set_state('write', jsonb_set(ringfence.current_write(), '{noted}', noted)::text) IS NOT NULL;
END $$;

CREATE OR REPLACE FUNCTION ringfence.written(state jsonb) RETURNS jsonb LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET jit = off AS $$
DECLARE
    max_bytes CONSTANT integer := 32768;
    earlier jsonb := nullif(ringfence.earlier_commit() #> '{result,written}', 'null');
    changes jsonb := coalesce(earlier->'changes', '[]');
    total bigint := coalesce((earlier->>'change_count')::bigint, jsonb_array_length(changes)) + coalesce((state #>> '{noted,count}')::bigint, 0);
    subject text := CASE WHEN ringfence.has_changed_subject() THEN ringfence.subject() END;
    subject_rows jsonb;
    item record;
    entry jsonb;
    result jsonb;
BEGIN
    IF subject IS NULL AND NOT state ? 'noted' THEN
        RETURN earlier;
    END IF;
    total := total + (subject IS NOT NULL)::integer;
    subject_rows := ringfence.subject_rows();

    IF earlier IS NULL AND NOT state ? 'noted' AND subject_rows <> '{}' AND ringfence.fits_receipt(subject) THEN
        entry := ringfence.written_entry(subject, translate(jsonb_path_query_array(subject_rows, '$.keyvalue().key')::text, '[]', '{}')::integer[],
            translate(jsonb_path_query_array(subject_rows, '$.keyvalue().value')::text, '[]', '{}')::bigint[]);
        IF pg_column_size(changes || entry) <= max_bytes THEN
            changes := changes || entry;
        END IF;
    ELSE
        FOR item IN
            SELECT resource, array_agg(table_number) AS table_numbers, array_agg(added_rows) AS added_rows FROM (
                SELECT * FROM jsonb_to_recordset(state #> '{noted,rows}') AS noted (resource text, table_number integer, added_rows bigint)
                UNION ALL SELECT subject, key::integer, value::bigint FROM jsonb_each_text(subject_rows)) AS by_table
            WHERE ringfence.fits_receipt(resource)
            GROUP BY resource ORDER BY resource IS DISTINCT FROM subject, resource COLLATE "C" LIMIT 64 - jsonb_array_length(changes)
        LOOP
            entry := ringfence.written_entry(item.resource, item.table_numbers, item.added_rows);
            EXIT WHEN pg_column_size(changes || entry) > max_bytes;
            changes := changes || entry;
        END LOOP;
    END IF;

    result := jsonb_strip_nulls(jsonb_build_object('changes', changes, 'writer', ringfence.writer(),
        'transaction', coalesce(earlier->>'transaction', ringfence.epoch() || '.' || to_hex(txid_current()))));
    IF total = jsonb_array_length(changes) THEN
        RETURN result;
    END IF;

    RETURN result || jsonb_build_object('change_count', total, 'change_scopes', ARRAY(
        SELECT DISTINCT scope COLLATE "C" FROM (
            SELECT ringfence.scope_of_range(range->>0, range->>1) FROM jsonb_array_elements(state #> '{noted,ranges}') AS range
            UNION ALL SELECT jsonb_array_elements_text(earlier->'change_scopes')
            UNION ALL SELECT ringfence.scope_of_range(resource, resource)
            FROM (SELECT subject UNION SELECT jsonb_array_elements(earlier->'changes')->>'resource') AS others (resource) WHERE resource IS NOT NULL
        ) AS scopes (scope) ORDER BY 1 LIMIT 64));
END $$;

CREATE OR REPLACE FUNCTION ringfence.settle_written(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN ringfence.is_open(attempt) THEN ringfence.settle(attempt)->'written' END;
END $$;

CREATE FUNCTION ringfence.changed_header(state jsonb, written jsonb) RETURNS text LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    names jsonb := coalesce(jsonb_path_query_array(written, '$.changes[*] ? (@.kind != "created").resource'), '[]');
    others jsonb := coalesce(state->'nested_changes', '[]') || coalesce((ringfence.earlier_commit() #>> '{result,changed}')::jsonb, '[]');
    is_partial boolean := coalesce(written ? 'change_count', false) OR others ? '*';
BEGIN
    IF others = '[]' AND NOT is_partial AND ringfence.earlier_commit() IS NULL AND octet_length(names::text) <= 1024 THEN
        RETURN names::text;
    END IF;

    RETURN ringfence.list_header((names || others) - ARRAY(SELECT jsonb_array_elements_text(ringfence.created_in(written))), is_partial);
END $$;

CREATE FUNCTION ringfence.created_header(state jsonb, written jsonb) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    names jsonb := ringfence.created_in(written) || coalesce(state->'nested_creations', '[]')
        || coalesce((ringfence.earlier_commit() #>> '{result,created_resources}')::jsonb, '[]');
    is_partial boolean := names ? '*' OR (coalesce(written ? 'change_count', false) AND ringfence.has_added_rows());
BEGIN
    IF names = '[]' AND NOT is_partial THEN
        RETURN NULL;
    END IF;
    RETURN ringfence.list_header(names, is_partial);
END $$;

CREATE FUNCTION ringfence.created_in(written jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(jsonb_path_query_array(written, '$.changes[*] ? (@.kind == "created").resource'), '[]')
$$;

CREATE FUNCTION ringfence.list_header(names jsonb, is_partial boolean) RETURNS text LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    RETURN (
        SELECT coalesce(jsonb_agg(name ORDER BY place) FILTER (WHERE bytes <= 1016), '[]')
            || CASE WHEN is_partial OR max(bytes) > 1016 THEN '["*"]'::jsonb ELSE '[]' END
        FROM (
            SELECT name, min(place) AS place, sum(octet_length(name) + 4) OVER (ORDER BY min(place)) AS bytes
            FROM jsonb_array_elements_text(names - '*') WITH ORDINALITY AS listed (name, place) GROUP BY name) AS sized)::text;
END $$;

CREATE FUNCTION ringfence.with_result(receipt jsonb, result jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    added jsonb := coalesce(nullif(result->'written', 'null'), '{}');
    etag text := '"' || (result->>'version') || '"';
BEGIN
    IF etag IS NOT NULL THEN
        added := added || jsonb_object(ARRAY['resulting_etag', etag]);
    ELSIF result->'protected' = 'true' THEN
        receipt := receipt - 'resulting_etag';
    END IF;
    RETURN receipt || added;
END $$;

CREATE FUNCTION ringfence.queue_receipt(of_cluster text, of_tenant text, receipt jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body) VALUES (of_cluster, of_tenant, 'ringfence/receipts/2', '', receipt);
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_change(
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
    IF NOT ringfence.is_guarded() THEN
        IF resource IS NOT NULL THEN
            ignored := ringfence.append_change(resource, changed => changed) IS NULL;
        END IF;
        RETURN;
    END IF;

    writer := ringfence.writer();
    IF ringfence.state('plain_subject') IS NOT NULL THEN
        IF operation = 'UPDATE' AND resource = ringfence.subject() AND added_rows = 0 AND independent IS NULL AND NOT is_only_noted THEN
            ignored := ringfence.record_subject(table_number, resource, 0, NULL, writer, changed) IS NULL;
            RETURN;
        END IF;
        PERFORM ringfence.note_plain_updates();
    END IF;

    needs_grant := operation <> 'UNCHANGED' AND NOT is_only_noted;
    IF needs_grant AND resource = ringfence.subject() THEN
        ignored := ringfence.record_subject(table_number, resource, added_rows, nullif(independent = 'only', false), writer, changed) IS NULL;
        IF NOT (ringfence.notes_all_rows() OR ringfence.has_rules()) THEN
            RETURN;
        END IF;
        needs_grant := false;
    ELSIF needs_grant AND resource IS NOT NULL THEN
        ignored := ringfence.append_change(resource, nullif(independent = 'only', false), writer, changed) IS NULL;
    END IF;

    IF resource IS NULL AND operation = 'INSERT' THEN
        PERFORM ringfence.reject_virtual_key(protected) FROM ringfence.protected_tables AS protected
        WHERE number = table_number AND current_setting('server_version_num')::integer >= 180000;
        RETURN;
    END IF;

    is_first := NOT ringfence.has_notes();
    IF is_first THEN
        SET CONSTRAINTS ringfence.covered DEFERRED;
        ignored := ringfence.set_state('has_unchecked', 'on') IS NULL;
    END IF;
    IF added_rows > 0 THEN
        ignored := ringfence.set_state('has_added', 'on') IS NULL;
    END IF;
    removes_old_row := added_rows < 0 AND pg_trigger_depth() = 1
        AND (NOT ringfence.has_added_rows() OR NOT ringfence.has_added_row(resource, ARRAY[table_number]));
    depth := ringfence.write_depth();
    earlier_checks := ringfence.early_checks();
    INSERT INTO ringfence.unchecked_changes
    VALUES (txid_current(), depth, table_number, resource, operation, added_rows, is_first, removes_old_row, needs_grant, independent IS NOT NULL,
        earlier_checks);

    IF needs_grant AND operation <> 'INSERT' AND NOT ringfence.has_summary() THEN
        ignored := ringfence.check_row(table_number, operation, resource) IS NULL;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_subject(
    table_number integer, subject text, added_rows integer, independent boolean, of_writer uuid, items text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject_rows jsonb := ringfence.subject_rows();
    ignored boolean;
BEGIN
    items := coalesce(items, '{unknown}');
    IF ringfence.has_changed_subject() THEN
        ignored := ringfence.add_subject_items(subject, items) IS NULL;
    END IF;

    IF NOT ringfence.has_changed_subject() THEN
        IF hashint8(txid_current()) & 15 = 0 THEN
            PERFORM ringfence.compact_once(subject, txid_current(), independent) WHERE of_writer IS NOT NULL;
        END IF;
        INSERT INTO ringfence.changes
        VALUES (subject, 1, txid_current(), DEFAULT, of_writer, independent, NULL, items, NULL, ringfence.current_run());
        ignored := concat(ringfence.set_state('subject_state', 'changed'),
            ringfence.set_state('subject_kind', CASE WHEN independent THEN 'independent' ELSE '' END)) IS NULL;
    ELSIF independent IS NULL AND ringfence.state('subject_kind') = 'independent' THEN
        UPDATE ringfence.changes SET is_independent = NULL WHERE resource = subject AND transaction_id = txid_current() AND newest_merged_id IS NULL;
        ignored := ringfence.set_state('subject_kind', '') IS NULL;
    END IF;

    IF added_rows <> 0 THEN
        ignored := ringfence.set_state('subject_state', 'resized') IS NULL;
    END IF;
    subject_rows := subject_rows || jsonb_build_object(table_number, coalesce((subject_rows->>table_number::text)::bigint, 0) + added_rows);
    ignored := ringfence.set_state('subject_rows', subject_rows::text) IS NULL;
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
        IF ringfence.state('last_insert') = date_part('epoch', statement_timestamp())::text THEN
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

CREATE OR REPLACE FUNCTION ringfence.note_for_rules(table_number integer, resource text, added_rows integer) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.has_rules() THEN
        PERFORM ringfence.record_change(table_number, 'RULES', resource, added_rows, is_only_noted => true);
    END IF;
END $$;

CREATE FUNCTION ringfence.note_hidden_row(table_number integer, old_resource text, new_resource text, hidden_rows integer) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF hidden_rows = 0 OR NOT ringfence.has_rules() THEN
        RETURN;
    ELSIF hidden_rows > 0 THEN
        PERFORM ringfence.record_change(table_number, 'HIDDEN', new_resource, 0, is_only_noted => true);
    ELSE
        PERFORM ringfence.record_change(table_number, 'UNHIDDEN', old_resource, 0, is_only_noted => true);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.reseed(claims jsonb, scopes text[] DEFAULT '{**}') RETURNS jsonb LANGUAGE plpgsql AS $$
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

CREATE OR REPLACE FUNCTION ringfence.lack_of_cover(attempt jsonb, of_resource text, alike text[] DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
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

CREATE FUNCTION ringfence.collection_of_insertion(of_resource text) RETURNS text LANGUAGE plpgsql STABLE SET jit = off AS $$
DECLARE
    items text[] := ringfence.own_items(of_resource);
BEGIN
    RETURN (SELECT min(ringfence.collection_of(of_resource, family))
        FROM ringfence.protected_tables, concat((parse_ident(table_name))[2]) AS label
        WHERE is_parent AND of_resource ~ pattern AND 'inserted ' || label = ANY (items) AND 'deleted ' || label <> ALL (items));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_changes() RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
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
    IF created IS NOT NULL AND attempt->'summary' = 'true' THEN
        PERFORM ringfence.postpone(attempt, alike, 'approval_required') FROM ringfence.alike_for(attempt, created) AS alike
        WHERE ringfence.cover(attempt || jsonb_build_object('resource', alike[1], 'covers', NULL))->'needs_approval' = 'true';
    END IF;
    ignored := ringfence.reject_in_order(state, conflict, by_rules) IS NULL;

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

CREATE OR REPLACE FUNCTION ringfence.check_at_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
SET enable_seqscan = off AS $$
DECLARE
    ignored boolean;
BEGIN
    IF EXISTS (SELECT FROM ringfence.unchecked_changes WHERE transaction_id = NEW.transaction_id) THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF ringfence.write_depth() = 0 THEN
        ignored := ringfence.set_state('has_unchecked', '') IS NULL;
    END IF;
    RETURN NULL;
END $$;
REVOKE EXECUTE ON FUNCTION ringfence.check_at_commit() FROM PUBLIC;

CREATE OR REPLACE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce(ringfence.settle_plain(attempt->>'key'), ringfence.settle_committed(attempt->>'key'), ringfence.settle_changes(attempt));
END $$;

CREATE FUNCTION ringfence.settle_committed(of_key text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF ringfence.state('continued_key') IS DISTINCT FROM of_key OR ringfence.has_written() THEN
        RETURN NULL;
    END IF;
    IF ringfence.is_guarded() AND ringfence.may_have_altered_tables() THEN
        PERFORM ringfence.check_shapes(ringfence.current_write());
    END IF;
    ignored := ringfence.end_write() IS NULL;
    RETURN ringfence.state('earlier')::jsonb->'result';
END $$;

CREATE FUNCTION ringfence.settle_changes(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    has_summary boolean := ringfence.has_summary();
    ignored boolean;
BEGIN
    IF ringfence.state('plain_subject') IS NOT NULL THEN
        PERFORM ringfence.note_plain_updates();
    END IF;
    IF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    IF has_summary THEN
        PERFORM ringfence.run_deferred();
    ELSIF attempt->'check_tables' = 'true' AND ringfence.write_depth() = 0 THEN
        ignored := ringfence.run_deferred(only_triggers => true) IS NULL;
    END IF;
    ignored := ringfence.reject(ringfence.check_shared(ringfence.current_write()->'attempt', is_admitted => true, is_final => true)) IS NULL;
    IF ringfence.has_notes() THEN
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
        ELSIF ringfence.has_changed_subject() OR ringfence.earlier_weight() > 0 THEN
            result := jsonb_build_object('protected', true, 'version', ringfence.own_version(ringfence.subject()));
        END IF;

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
    IF ringfence.writer() IS NOT NULL THEN
        result := result || jsonb_build_object('changed', ringfence.changed_header(state, nullif(result->'written', 'null')));
    END IF;
    result := result || jsonb_strip_nulls(jsonb_build_object('created_resources', ringfence.created_header(state, nullif(result->'written', 'null'))));
    ignored := ringfence.end_write() IS NULL;

    IF state ? 'outer' THEN
        state := ringfence.current_write();
        PERFORM ringfence.set_state('write', (state || jsonb_build_object(
            'nested_changes', coalesce(state->'nested_changes', '[]') || coalesce(result->>'changed', '[]')::jsonb,
            'nested_creations', coalesce(state->'nested_creations', '[]') || coalesce(result->>'created_resources', '[]')::jsonb))::text);
    END IF;
    RETURN result;
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_absence(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    subject text := ringfence.subject();
    is_changed boolean := ringfence.has_changed_subject();
    present record := ringfence.find_rows(subject);
    added bigint := ringfence.rows_added_to_subject(present.numbers);
    has_existed boolean;
BEGIN
    has_existed := CASE
        WHEN ringfence.earlier_weight() > 0 OR (NOT is_changed AND ringfence.is_continued(attempt)) THEN false
        WHEN NOT is_changed AND attempt->>'deadline_ms' IS NOT NULL THEN false
        WHEN present.stored_name <> subject THEN false
        WHEN present.row_count > coalesce(added, 0) THEN true
        WHEN added IS NOT NULL THEN added <= 0
        ELSE is_changed AND present.stored_name IS NOT NULL END;
    IF has_existed THEN
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            (ringfence.sum_changes(subject, (ringfence.tables_of(subject)).families)).version - is_changed::integer, attempt));
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.final_version(attempt jsonb, verdict jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := ringfence.subject();
    own_weight integer := (ringfence.has_changed_subject())::integer + ringfence.earlier_weight();
    families text[] := coalesce(translate(verdict->>'families', '[]', '{}')::text[], (ringfence.tables_of(subject)).families);
    committed bigint := (ringfence.sum_changes(subject, families)).version - own_weight;
    admitted bigint := coalesce((verdict->>'sum')::bigint, (verdict->>'version')::bigint, committed);
    is_present boolean := verdict->>'version' IS NOT NULL;
    present record;
    added bigint;
    is_checked boolean := own_weight > 0 AND attempt->>'expected_versions' IS NULL AND ringfence.checks_positions(attempt);
BEGIN
    IF ringfence.is_continued(attempt) THEN
        is_present := ringfence.earlier_commit() #>> '{result,version}' IS NOT NULL AND ringfence.earlier_commit() #> '{result,created}' IS NULL;
        IF NOT ringfence.has_changed_subject() THEN
            committed := admitted;
        END IF;
    END IF;

    IF committed <> admitted AND NOT is_checked AND (own_weight > 0 OR attempt->>'deadline_ms' IS NULL) THEN
        IF attempt->>'expected_versions' IS NULL THEN
            PERFORM ringfence.reject_changed_subject(attempt, ringfence.refusal('busy', jsonb_build_object('resource', subject,
                'detail', format('%s changed during the request; retry with the same key', subject))));
        END IF;
        PERFORM ringfence.reject_changed_subject(attempt, ringfence.stale_version(subject,
            CASE WHEN own_weight > 0 OR (ringfence.find_rows(subject, needs_count => false)).stored_name IS NOT NULL THEN committed END, attempt));
    END IF;

    IF ringfence.has_resized_subject() THEN
        present := ringfence.find_rows(subject, needs_count => false);
        added := coalesce(ringfence.rows_added_to_subject(present.numbers), 0);
        is_present := present.row_count > 0 OR added > 0 OR (is_present AND added = 0);
    END IF;
    RETURN jsonb_build_object('protected', true, 'version', CASE WHEN is_present THEN admitted + own_weight END, 'unchanged', own_weight = 0);
END $$;

CREATE FUNCTION ringfence.reject_changed_subject(attempt jsonb, verdict jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF attempt->>'deadline_ms' IS NULL AND NOT ringfence.is_continued(attempt) AND attempt->'preview' IS DISTINCT FROM 'true'
        AND NOT EXISTS (SELECT FROM ringfence.written_tables() AS written JOIN pg_trigger ON tgrelid = written.oid
            WHERE ringfence.is_row_trigger(tgname, tgtype))
    THEN
        verdict := verdict || '{"wrote_nothing": true}';
    END IF;
    PERFORM ringfence.reject(verdict);
END $$;

CREATE OR REPLACE FUNCTION ringfence.end_write() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF ringfence.state('plain_subject') IS NOT NULL THEN
        PERFORM ringfence.note_plain_updates();
    END IF;
    IF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    IF ringfence.has_summary() THEN
        PERFORM ringfence.end_summary(is_settled => false);
    END IF;
    ignored := ringfence.set_state('open_key', '') IS NULL;
    IF ringfence.write_depth() > 0 THEN
        PERFORM ringfence.set_state(key, value) FROM jsonb_each_text(ringfence.current_write()->'outer');
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.conclude(
    attempt jsonb, status integer, headers jsonb, body bytea, made bigint, fields jsonb, is_deferred boolean,
    reference text DEFAULT NULL, times integer DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    response record := ringfence.with_version(ringfence.settle(attempt), headers, made);
BEGIN
    RETURN response.result || jsonb_build_object('finished', CASE
        WHEN is_deferred THEN ringfence.complete(attempt, status, response.headers, body, 'succeeded', response.made, fields, reference)
        ELSE ringfence.finish(attempt, status, response.headers, body, 'succeeded', reference, times, response.made, fields) END);
END $$;

CREATE FUNCTION ringfence.with_version(INOUT result jsonb, INOUT headers jsonb, INOUT made bigint) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    added text[] := CASE WHEN result ? 'changed' THEN ARRAY[['ringfence-changed', result->>'changed']] END;
    version text := result->>'version';
    is_created boolean := result ? 'created';
BEGIN
    IF result ? 'created_resources' THEN
        added := added || ARRAY[['ringfence-created', result->>'created_resources']];
    END IF;
    IF is_created THEN
        IF made IS NOT NULL THEN
            result := '{"protected": false, "version": null}' || jsonb_strip_nulls(jsonb_build_object('created_resources', result->'created_resources'));
        ELSIF headers @? 'strict $[*] ? (@[0] like_regex "^ringfence-resource$" flag "i")' THEN
            headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^ringfence-resource$" flag "i"))');
            added := added || ARRAY[['ringfence-resource', result->>'created']];
        END IF;
    END IF;

    IF result @> '{"protected": true}' THEN
        made := CASE WHEN NOT is_created THEN version END;
        headers := jsonb_path_query_array(headers, 'strict $[*] ? (!(@[0] like_regex "^(etag|ringfence-version)$" flag "i"))');
        IF version IS NOT NULL THEN
            added := added || ARRAY[['etag', '"' || version || '"'], ['ringfence-version', version]];
        END IF;
    END IF;
    headers := headers || to_jsonb(coalesce(added, '{}'));
END $$;

CREATE OR REPLACE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.note_plain_updates() WHERE ringfence.state('plain_subject') IS NOT NULL;
    IF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM ringfence.set_state(name, '') FROM jsonb_object_keys(ringfence.saved_write()) AS name;
END $$;

CREATE FUNCTION ringfence.settle_if_open(attempt ringfence.attempt, handle text, has_succeeded boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.open_key() = attempt.key THEN
        IF has_succeeded THEN
            RETURN coalesce(ringfence.settle_committed(attempt.key), ringfence.settle_changes(ringfence.attempt_of(handle, attempt.now_unix_ms)));
        END IF;
        PERFORM ringfence.end_write();
    ELSIF has_succeeded AND attempt.deadline_ms IS NULL AND ringfence.verdict_of(handle) ? 'tracked' THEN
        PERFORM ringfence.current_write();
        RAISE 'the write with the key % is not the current one; end nested writes first', attempt.key USING ERRCODE = 'RF500';
    END IF;
    RETURN '{"protected": false, "version": null}';
END $$;

CREATE FUNCTION ringfence.judge_retry(attempt jsonb, now_unix_ms bigint, has_several_clusters boolean, OUT verdict jsonb, OUT earlier_attempts integer)
LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_principal text := attempt #>> '{grant,principal}';
    of_key text := attempt->>'key';
    retention_ms bigint := coalesce((attempt->>'retention_ms')::bigint, 86400000);
    same_key ringfence.operations;
BEGIN
    SELECT * INTO same_key FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND principal = of_principal AND key = of_key FOR UPDATE;
    earlier_attempts := coalesce(same_key.begun, 0);
    IF FOUND THEN
        verdict := ringfence.earlier(same_key, attempt, retention_ms, now_unix_ms);
    ELSIF has_several_clusters THEN
        verdict := ringfence.key_in_other_cluster(attempt, retention_ms, now_unix_ms);
    END IF;
END $$;

CREATE FUNCTION ringfence.judge_lease(attempt jsonb, superseded_by jsonb, now_unix_ms bigint, has_failed_over boolean) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF superseded_by IS NOT NULL THEN
        RETURN ringfence.refusal('stale_fence', jsonb_build_object('fence', claims->'fence', 'newer', superseded_by));
    END IF;
    IF coalesce(attempt->'leeway_ms', '5000') <> 'null'
        AND now_unix_ms >= (claims->>'exp')::numeric * 1000 + coalesce((attempt->>'leeway_ms')::bigint, 5000)
    THEN
        RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
    END IF;

    IF has_failed_over THEN
        IF NOT EXISTS (SELECT FROM ringfence.fence_holders
            WHERE fence = (claims->>'fence')::bigint AND cluster = claims->>'iss' AND tenant = claims->>'tenant')
        THEN
            RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease', 'failover', true, 'retry_after_ms',
                (SELECT greatest((failover_unix_ms + 5999) / 1000 * 1000 - ringfence.now_after(NULL), 0) FROM ringfence.history WHERE is_only_row)));
        END IF;
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.judge_others(attempt jsonb, now_unix_ms bigint, in_other_clusters boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_principal text := attempt #>> '{grant,principal}';
    of_key text := attempt->>'key';
    of_resource text := attempt->>'resource';
    other ringfence.operations;
    verdict jsonb;
BEGIN
    IF in_other_clusters THEN
        verdict := ringfence.resource_in_other_cluster(attempt, now_unix_ms);
        IF verdict IS NOT NULL THEN
            RETURN verdict;
        END IF;
    END IF;

    IF attempt->>'business_key' IS NOT NULL THEN
        SELECT * INTO other FROM ringfence.operations
        WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource
            AND action = attempt->>'action' AND business_key = attempt->>'business_key' AND outcome = 'created'
            AND state <> 'failed' AND (principal, key) <> (of_principal, of_key);
        IF other.key IS NOT NULL THEN
            IF other.state IN ('running', 'unknown') THEN
                RETURN ringfence.unresolved(other, now_unix_ms);
            ELSIF other.principal = ringfence.personal_principal() THEN
                RETURN ringfence.repeated_effect(other, now_unix_ms);
            ELSIF other.account <> attempt->>'account' THEN
                RETURN ringfence.refusal('fingerprint_conflict', '{"other_account": true}');
            END IF;
            verdict := ringfence.told(other, 'reused', 9000000000000000, now_unix_ms);
            IF verdict->>'verdict' = 'done' THEN
                PERFORM ringfence.claim(attempt, 1, NULL, now_unix_ms, other);
            END IF;
            RETURN verdict;
        END IF;
    END IF;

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
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.judge_route(attempt jsonb, repeated_commits text[]) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF right(attempt->>'key', 5) = '.undo' AND attempt->>'key' ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$' THEN
        RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('compensation', true, 'detail',
            'this key belongs to the compensation of a saga, which is no longer supported; check the resource, '
            'undo the step with a write under a new key, and resolve the saga'));
    END IF;
    IF attempt->>'undecided_route' = ANY (repeated_commits) THEN
        RETURN ringfence.lack_of_atomic(attempt->>'undecided_route');
    END IF;
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.judge_approval(attempt jsonb, verdict jsonb, now_unix_ms bigint, has_protected_tables boolean) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    is_external boolean := coalesce(attempt->>'deadline_ms', '') <> '';
    approval jsonb := attempt #> '{approval,operation}';
    rejection jsonb;
    protection jsonb;
BEGIN
    IF attempt->'summary' = 'true' THEN
        IF is_external OR attempt->'compare' IS DISTINCT FROM 'true' OR NOT has_protected_tables THEN
            RAISE 'a summary needs compare and a protected table, and cannot undo an external effect; call ringfence.protect, or remove summary'
                USING ERRCODE = 'RF500';
        END IF;
        RETURN coalesce(ringfence.lack_of_sealed_approval(attempt, now_unix_ms),
            verdict || jsonb_strip_nulls(jsonb_build_object('summary', true, 'approval', approval)));
    ELSIF ringfence.binds_resources(attempt) THEN
        RETURN coalesce(ringfence.lack_of_sealed_approval(attempt, now_unix_ms),
            verdict || jsonb_build_object('needs_approval', true, 'approval', approval));
    ELSIF (verdict->>'needs_approval')::boolean IS NOT TRUE THEN
        RETURN verdict;
    END IF;

    rejection := ringfence.lack_of_approval(attempt, now_unix_ms);
    IF rejection->>'error' = 'approval_required' AND has_protected_tables
        AND (attempt->'compare' = 'true' OR (is_external AND attempt->>'check_positions' IN ('true', 'rows')))
    THEN
        protection := (ringfence.check_reads(ringfence.typed_attempt(attempt))).rejection;
        protection := coalesce(protection, ringfence.check_shared(attempt, is_admitted => false));
        IF protection->>'error' IN ('stale_version', 'precondition_required', 'invalid_precondition') THEN
            RETURN protection;
        END IF;
    END IF;
    RETURN coalesce(rejection, verdict || jsonb_build_object('approval', approval));
END $$;

CREATE FUNCTION ringfence.judge_reads(attempt ringfence.attempt, claims jsonb, is_retry boolean) RETURNS ringfence.read_check LANGUAGE plpgsql AS $$
DECLARE
    document jsonb := attempt.document;
    has_summary boolean := document @> '{"summary": true}';
    needs_writer boolean := has_summary AND attempt.positions IS NULL AND NOT ringfence.checks_positions(document);
    checked_reads text[];
    reads ringfence.read_check;
    ignored boolean;
BEGIN
    IF ringfence.has_further_reads(attempt.positions, attempt.resource) THEN
        checked_reads := ringfence.checked_reads(attempt.positions);
        ignored := ringfence.queue_behind_readers(checked_reads, attempt.resource) IS NULL;
    END IF;

    IF needs_writer THEN
        attempt := ringfence.typed_attempt(document || '{"positions": ""}');
    END IF;
    reads := ringfence.check_reads(attempt);
    IF needs_writer THEN
        reads.response_position := NULL;
    END IF;

    IF (reads.plain).version IS NOT NULL AND reads.rejection IS NULL AND attempt.is_deferred AND has_summary IS NOT TRUE THEN
        reads.plain := ringfence.with_plain_reads(reads.plain, attempt, claims, checked_reads, reads.writer::uuid);
        IF (reads.plain).version IS NOT NULL THEN
            RETURN reads;
        END IF;
    END IF;
    reads.plain := NULL;

    document := ringfence.document_of(attempt);
    IF reads.rejection IS NULL THEN
        reads.rejection := ringfence.check_shared(document, is_admitted => false);
    END IF;
    IF is_retry AND reads.rejection ? 'detail' THEN
        reads.rejection := reads.rejection || jsonb_build_object('detail', (reads.rejection->>'detail')
            || '. An earlier request with this key may have had its effect, so keep the key when you send it again');
    END IF;
    IF reads.rejection IS NULL AND attempt.deadline_ms IS NOT NULL AND document @> '{"compare": true, "grant": {"judges_rows": true}}' THEN
        reads.rejection := ringfence.check_rules_before_effect(document, ringfence.members_of(reads));
    END IF;
    RETURN reads;
END $$;

CREATE FUNCTION ringfence.bulk_query(of_relation regclass, operation text, row_count bigint) RETURNS text LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    recorder record;
    key record;
    may_lack_key boolean;
    is_plain text := 'former IS NULL AND is_independent IS NULL';
BEGIN
    SELECT * INTO recorder FROM ringfence.installed_recorders() WHERE relation = of_relation;
    IF NOT ringfence.has_same_key(of_relation, recorder.number, recorder.family, recorder.columns) THEN
        RETURN NULL;
    END IF;
    key := ringfence.key_of(of_relation, recorder.family, recorder.columns);

    IF strpos(key.pattern, '(.+)') > 0 THEN
        is_plain := format('%s AND cardinality(string_to_array(resource, ''/'')) = %s', is_plain, cardinality(string_to_array(recorder.family, '/')));
    END IF;
    may_lack_key := EXISTS (SELECT FROM pg_attribute WHERE attrelid = of_relation AND attname = ANY (recorder.columns) AND NOT attnotnull);

    RETURN format($query$
        WITH changed_rows AS MATERIALIZED (%1$s),
        checked AS (SELECT NOT EXISTS (SELECT FROM changed_rows WHERE %7$L AND (resource IS NULL OR lacked_key)) AS has_keys),
        common AS (SELECT changed FROM changed_rows WHERE %2$L::bigint IS NOT NULL AND %3$s GROUP BY changed HAVING count(*) >= %2$L),
        others AS NOT MATERIALIZED (SELECT * FROM changed_rows WHERE (%2$L::bigint IS NOT NULL AND changed = (TABLE common) AND %3$s) IS NOT TRUE),
        inserted AS (
            INSERT INTO ringfence.changes (resource, is_independent, changed, weight, transaction_id, actor, changed_at)
            SELECT *, 1, %4$s, %5$L, (SELECT clock_timestamp())
            FROM (SELECT resource, is_independent, changed FROM others
                UNION ALL SELECT former, NULL, changed FROM changed_rows WHERE former IS NOT NULL) AS records
            WHERE (TABLE checked))
        SELECT has_keys, CASE WHEN has_keys THEN ARRAY[
            (SELECT ringfence.check_mark(resource) IS NULL FROM changed_rows LIMIT 1),
            (SELECT ringfence.append_change(%6$L, changed => changed) IS NULL FROM common),
            (SELECT count(ringfence.compact_superseded(resources, changed, is_independent)) > 0 FROM (
                SELECT array_agg(resource) AS resources, changed, is_independent
                FROM (SELECT * FROM others WHERE hashtextextended(resource, %4$s) & 3 = 0 LIMIT 1000000) AS share
                GROUP BY changed, is_independent) AS alike)] END
        FROM checked$query$,
        ringfence.changed_rows_query(of_relation, operation, key.old_name, key.new_name, recorder.ignore, recorder.independent),
        CASE operation WHEN 'UPDATE' THEN ringfence.nearly_all_rows(of_relation, recorder.number, row_count) END,
        is_plain, txid_current(), ringfence.actor(), recorder.family, may_lack_key);
END $$;

CREATE FUNCTION ringfence.changed_rows_query(relation regclass, operation text, old_name text, new_name text, ignore text[], independent text[])
RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    label text := (SELECT relname FROM pg_class WHERE oid = relation);
    one_side constant text := 'SELECT %s AS resource, %L::text[] AS changed, NULL::boolean AS is_independent, NULL::text AS former, '
        'false AS lacked_key FROM %s';
BEGIN
    IF operation = 'INSERT' THEN
        RETURN format(one_side, new_name, ARRAY['inserted ' || label], 'new_rows AS new');
    ELSIF operation = 'DELETE' THEN
        RETURN format(one_side, old_name, ARRAY['deleted ' || label], 'old_rows AS old');
    END IF;

    RETURN format($query$
        SELECT resource, changed, CASE WHEN %1$L::text[] <> '{}' AND former = resource AND changed <@ %1$L THEN true END AS is_independent,
            nullif(former, resource) AS former, former IS NULL AS lacked_key
        FROM (
            SELECT %2$s AS resource, %3$s AS former, %4$s AS changed
            FROM (SELECT row_number() OVER () AS "ringfence place", * FROM old_rows) AS old
            FULL JOIN (SELECT row_number() OVER () AS "ringfence place", * FROM new_rows) AS new USING ("ringfence place") OFFSET 0) AS pairs
        WHERE changed IS NOT NULL$query$,
        ARRAY(SELECT concat('updated ', label, '.', name) FROM unnest(independent) AS name),
        new_name, old_name, ringfence.changed_items_source(relation, ignore));
END $$;

CREATE FUNCTION ringfence.nearly_all_rows(relation regclass, table_number integer, row_count bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    all_rows bigint;
BEGIN
    IF row_count < 1000 OR current_setting('transaction_isolation') = 'serializable' OR row_security_active(relation)
        OR NOT has_table_privilege(relation, 'SELECT')
        OR NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = relation), 'USAGE')
        OR ARRAY[table_number] <> ARRAY(SELECT number FROM ringfence.protected_tables
            WHERE is_parent AND family = (SELECT family FROM ringfence.protected_tables WHERE number = table_number))
    THEN
        RETURN NULL;
    END IF;

    EXECUTE format('SELECT count(*) FROM (SELECT FROM ONLY %s LIMIT %s) AS counted', relation, row_count + row_count / 50) INTO all_rows;
    RETURN CASE WHEN all_rows * 0.99 <= row_count THEN greatest(ceil(all_rows * 0.99), 1000) END;
END $$;

CREATE FUNCTION ringfence.folded_name(of_name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT lower(regexp_replace(of_name COLLATE "C", '[^A-Za-z0-9]', '', 'g'))
$$;

CREATE OR REPLACE FUNCTION ringfence.reject_secret_key(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
    secret text := (
        SELECT min(attname::text) FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        WHERE attrelid = relation AND attname = ANY (columns) AND typcategory IN ('S', 'U')
            AND (ringfence.is_secret_key(relation, columns, attname) OR ringfence.is_secret_key(relation, columns, singular || attname)
                OR (attname = 'key' AND ringfence.is_secret_key(relation, columns, singular))));
BEGIN
    IF secret IS NOT NULL THEN
        RAISE 'cannot protect %: the column % has the name of a credential, which rejections would reveal to agents; '
            'use another unique column in the template', relation, secret USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.reject_table_of_secrets(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
BEGIN
    IF (singular ~ '^((auth|login|user|web)_?)?session$' OR ringfence.is_secret_key(relation, columns, singular))
        AND ringfence.is_parent(relation, columns)
        AND EXISTS (SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = relation AND attname = ANY (columns) AND typcategory = 'S')
    THEN
        RAISE 'cannot protect %: its key may be a credential, which rejections would reveal to agents; list the table in exclude, '
            'and if the key is public, call ringfence.protect for it', relation USING ERRCODE = 'RF400';
    END IF;
END $$;

CREATE FUNCTION ringfence.has_same_key(relation regclass, table_number integer, family text, columns text[]) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (columns <@ ringfence.columns_of(relation)) IS NOT TRUE THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM pg_proc, ringfence.key_of(relation, family, columns) AS key
        WHERE oid = to_regproc('ringfence.record_' || table_number) AND strpos(prosrc, ':= ' || key.new_name || ';') > 0);
EXCEPTION WHEN SQLSTATE 'RF400' THEN
    RETURN false;
END $$;

CREATE FUNCTION ringfence.recorder_source(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[], show text[], generated text[],
    soft_delete text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(ignore) COLLATE "C") AS listed (name));
    hide_independent text := (SELECT string_agg(format('BEGIN NEW.%1$I = OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(independent) COLLATE "C") AS listed (name));
    compare_whole text := CASE WHEN hide_ignored IS NOT NULL
        THEN 'IF ringfence.has_rules() THEN has_changed := NEW *<> OLD; END IF; ' END;
    classify text := $classify$
                IF operation = 'UPDATE' THEN
                    DECLARE
                        written record := NEW;
                    BEGIN
                        $classify$ || hide_independent || $classify$
                        independent := CASE WHEN NEW *= OLD THEN 'only' WHEN NEW *<> written THEN 'also' END;
                        NEW := written;
                    END;
                ELSIF operation = 'DELETE' THEN
                    independent := 'also';
                END IF;$classify$;
    read_row_key text := (
        SELECT 'BEGIN row_key := sha256(record_send(ROW(' || string_agg(format('old.%I', attname), ', ' ORDER BY attnum)
            || '))); EXCEPTION WHEN OTHERS THEN NULL; END;'
        FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::smallint[])[0:indnkeyatts - 1])
        WHERE indrelid = relation AND indisprimary HAVING bool_or(strpos(key.old_name, 'OLD.' || quote_ident(attname) || '::') = 0));
    read_hidden text := ringfence.soft_delete_source(soft_delete);
    record_one_row text := format($row$
        <<one_row>> DECLARE
            operation text := TG_OP;
            independent text;
            old_resource text;
            new_resource text;
            has_read_keys boolean;
            has_changed boolean;
            changed text[];%15$s
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    EXIT one_row WHEN NOT ringfence.notes_all_rows() AND ringfence.state('summary') IS NULL AND has_changed IS NULL;
                    operation := 'UNCHANGED';
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
                has_read_keys := true;
                /* names */
                IF operation = 'UPDATE' THEN
                    %13$s
                ELSE
                    changed := CASE operation WHEN 'INSERT' THEN ARRAY['inserted ' || %14$L] WHEN 'DELETE' THEN ARRAY['deleted ' || %14$L] END;
                END IF;
                /* end of names */
            EXCEPTION WHEN OTHERS THEN
                operation := CASE WHEN has_read_keys THEN operation ELSE 'ALTERED' END;
            END;%16$s
            IF old_resource = new_resource THEN
                IF NOT ringfence.is_guarded() THEN
                    %6$s
                    ignored := ringfence.append_change(new_resource%7$s, changed => changed) IS NULL;
                    EXIT one_row;
                ELSIF operation = 'UPDATE' AND ringfence.state('summary') IS NULL%17$s THEN
                    %8$s
                    ignored := ringfence.record_change(%1$s, operation, new_resource, 0, independent, changed => changed) IS NULL;
                    RETURN NULL;
                END IF;
            END IF;

            IF has_changed AND operation = 'UNCHANGED' THEN
                PERFORM ringfence.note_for_rules(%1$s, coalesce(new_resource, replace(%2$L, '{}', '~null.row')), 0);
            END IF;
            IF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSIF ringfence.state('summary') IS NOT NULL THEN
                DECLARE
                    new_place tid := NEW.ctid;
                    row_key bytea;
                    generated_columns text[] := %12$L;
                BEGIN
                    %8$s
                    %10$s
                    ignored := ringfence.note_row(%1$s, operation, TG_RELID, OLD.ctid, new_place, old_resource, new_resource,
                        OLD, NEW, independent IS NOT NULL, shown => %9$L, row_key => row_key%18$s) IS NULL;
                    %11$s
                END;
            ELSE
                %8$s
                %11$s
            END IF;
        END;$row$, table_number, family, key.old_name, key.new_name, compare_whole || hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END,
        CASE WHEN hide_independent IS NOT NULL THEN classify END,
        ARRAY(SELECT name FROM unnest(show) WITH ORDINALITY AS listed (name, ordinal) GROUP BY name ORDER BY min(ordinal)), read_row_key,
        ringfence.recording_source(relation, table_number, family, columns, read_hidden IS NOT NULL), generated, ringfence.comparison_source(relation),
        (SELECT relname FROM pg_class WHERE oid = relation),
        CASE WHEN read_hidden IS NOT NULL THEN ' hidden_rows integer := 0;' END, read_hidden,
        CASE WHEN read_hidden IS NOT NULL THEN ' AND hidden_rows = 0' END, CASE WHEN read_hidden IS NOT NULL THEN ', hidden_rows => hidden_rows' END);
BEGIN
    RETURN ringfence.statement_source(table_number, family, record_one_row);
END $$;

CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', generated text[] DEFAULT '{}', soft_delete text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.recorder_source(relation, table_number, family, columns, ignore, independent, show, generated, soft_delete);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

CREATE FUNCTION ringfence.recording_source(relation regclass, table_number integer, family text, columns text[], has_soft_delete boolean)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    note_hidden constant text := ' ignored := ringfence.note_hidden_row(%s, %s, %s, hidden_rows) IS NULL;';
    label text := (SELECT left(regexp_replace(relname, '[^A-Za-z0-9_]', '_', 'g'), 40) FROM pg_class WHERE oid = relation);
    primary_key text[] := ARRAY(SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = relation AND contype = 'p' ORDER BY attnum);
    read_primary_keys text;
BEGIN
    BEGIN
        read_primary_keys := 'old_key := ' || ringfence.keys_source(relation, primary_key, 'old') || '::text; '
            || 'new_key := ' || ringfence.keys_source(relation, primary_key, 'new') || '::text;';
    EXCEPTION WHEN SQLSTATE 'RF400' THEN
        read_primary_keys := NULL;
    END;

    RETURN format($source$
        IF (old_resource IS NOT NULL OR operation = 'INSERT') AND (new_resource IS NOT NULL OR operation = 'DELETE') THEN
            ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent, changed) IS NULL;%8$s
        ELSE
            DECLARE
                old_key text;
                new_key text;
                old_name text;
                new_name text;
            BEGIN
                BEGIN %4$s EXCEPTION WHEN OTHERS THEN NULL; END;
                old_name := CASE WHEN operation <> 'INSERT' THEN ringfence.parentless_resource(%2$L, %5$s, %3$L, old_key) END;
                new_name := CASE WHEN operation <> 'DELETE' THEN ringfence.parentless_resource(%2$L, %6$s, %3$L, new_key) END;
                IF operation = 'UPDATE' THEN
                    %7$s
                END IF;
                ignored := ringfence.record_parentless(%1$s, operation, old_resource, new_resource, independent, old_name, new_name,
                    old_key IS NOT NULL, CASE WHEN operation = 'UPDATE' THEN NEW *= OLD ELSE false END, changed) IS NULL;%9$s
            END;
        END IF;$source$, table_number, family, label, read_primary_keys,
        ringfence.keys_source(relation, columns, 'old'), ringfence.keys_source(relation, columns, 'new'),
        (SELECT string_agg(format('new.%1$I := old.%1$I;', name), ' ') FROM unnest(columns) AS name),
        CASE WHEN has_soft_delete THEN format(note_hidden, table_number, 'old_resource', 'new_resource') END,
        CASE WHEN has_soft_delete THEN format(note_hidden, table_number, 'coalesce(old_resource, old_name)', 'coalesce(new_resource, new_name)') END);
END $$;

CREATE OR REPLACE FUNCTION ringfence.refresh_columns(of_relation regclass) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    FOR recorder IN SELECT installed.* FROM ringfence.installed_recorders() AS installed JOIN pg_proc ON oid = to_regproc('ringfence.record_' || number)
        WHERE relation = of_relation AND strpos(prosrc, ringfence.comparison_source(of_relation)) = 0
    LOOP
        PERFORM ringfence.create_recorder(of_relation, recorder.number, recorder.family, recorder.columns,
            recorder.ignore, recorder.independent, recorder.show, recorder.generated, recorder.soft_delete);
        UPDATE ringfence.protected_tables SET columns_since = clock_timestamp() WHERE number = recorder.number;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.refresh_protections() RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
    key record;
    protected ringfence.protected_tables;
BEGIN
    INSERT INTO ringfence.protected_tables
    SELECT number, relation::text, format(replace(family, '{}', '{%s}'), VARIADIC columns), family,
        '^' || replace(regexp_replace(family, '([.+])', E'[\\1]', 'g'), '{}', '(.+)') || '$', ringfence.is_parent(relation, columns),
        coalesce(ringfence.layout_of(relation), '')
    FROM ringfence.installed_recorders() ON CONFLICT DO NOTHING;
    IF FOUND THEN
        UPDATE ringfence.history SET has_protected_tables = true;
    END IF;
    PERFORM ringfence.ensure_seal_key();

    FOR recorder IN SELECT * FROM ringfence.installed_recorders() ORDER BY number LOOP
        SELECT * INTO protected FROM ringfence.protected_tables WHERE number = recorder.number;
        BEGIN
            IF protected.table_name <> recorder.relation::text OR ringfence.layout_of(recorder.relation) IS NULL THEN
                PERFORM ringfence.reject_altered(protected.table_name);
            END IF;
            PERFORM ringfence.check_protectable(recorder.relation, protected.template, '{}');

            IF pg_has_role(recorder.owner, 'USAGE') THEN
                PERFORM ringfence.refresh_columns(recorder.relation);
                key := ringfence.key_of(recorder.relation, recorder.family, recorder.columns);
                UPDATE ringfence.protected_tables SET pattern = key.pattern WHERE number = recorder.number;
                PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, recorder.columns,
                    recorder.ignore, recorder.independent, recorder.show, recorder.generated, recorder.soft_delete);
                EXECUTE format('DROP FUNCTION IF EXISTS ringfence.find_%1$s, ringfence.lock_%1$s', recorder.number);
                PERFORM ringfence.create_locker(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.create_finder(recorder.relation, recorder.number, recorder.family, recorder.columns);
                PERFORM ringfence.transfer_functions(recorder.relation, recorder.number);
                PERFORM ringfence.warn_of_gaps(protected);
            ELSE
                PERFORM ringfence.protect(recorder.relation, protected.template,
                    ARRAY(SELECT unnest(recorder.ignore) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.independent) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT name FROM unnest(recorder.show) AS name WHERE name = ANY (ringfence.columns_of(recorder.relation))),
                    ARRAY(SELECT unnest(recorder.generated) INTERSECT SELECT unnest(ringfence.columns_of(recorder.relation))), recorder.soft_delete);
            END IF;
        EXCEPTION WHEN insufficient_privilege OR SQLSTATE 'RF400' OR SQLSTATE 'RF500' THEN
            RAISE WARNING 'the protection of % was not updated; call ringfence.protect for it again', recorder.relation USING DETAIL = SQLERRM;
        END;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.protect_schema(
    prefix text, parts text[] DEFAULT '{}', exclude text[] DEFAULT '{}', ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', schema text DEFAULT current_schema(), generated text[] DEFAULT '{}', soft_delete text[] DEFAULT '{}'
) RETURNS TABLE (table_name text, template text, is_changed boolean) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[];
    changed text[] := '{}';
    scripts text[];
    wanted record;
BEGIN
    IF num_nulls(prefix, parts, exclude, ignore, independent, show, schema, generated, soft_delete) > 0 OR prefix !~ '^[^{}]+$' THEN
        RAISE 'cannot protect the schema %: an argument is null, or the prefix is invalid; use a prefix such as shop', schema USING ERRCODE = 'RF400';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    tables := ringfence.tables_in(schema, exclude);
    PERFORM ringfence.check_columns(tables, parts || ignore || independent || show || generated || soft_delete), ringfence.check_own_keys(tables, parts);
    PERFORM ringfence.exclude(oid) FROM pg_class
    WHERE relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = schema) AND relname = ANY (exclude) AND relkind IN ('r', 'p');

    scripts := ARRAY(SELECT format('SELECT ringfence.unprotect(%L)', known.table_name)
        FROM ringfence.protected_tables AS known LEFT JOIN ringfence.installed_recorders() AS recorder USING (number)
        WHERE CASE WHEN (parse_ident(known.table_name))[1] <> schema THEN false
            WHEN relation IS NULL THEN to_regclass(known.table_name) IS NULL
            ELSE relation <> to_regclass(known.table_name) AND to_regclass(known.table_name) = ANY (tables) END);

    FOR wanted IN
        SELECT relation::regclass, ringfence.template_of(relation, prefix, parts, tables) AS template, ringfence.listed_columns(relation, ignore) AS ignore,
            ringfence.listed_columns(relation, independent) AS independent, ringfence.listed_columns(relation, show) AS show,
            ringfence.listed_columns(relation, generated) AS generated, ringfence.listed_columns(relation, soft_delete) AS soft_delete
        FROM unnest(tables) AS relation
    LOOP
        PERFORM ringfence.reject_table_of_secrets(wanted.relation, ringfence.template_columns(wanted.template));
        BEGIN
            IF ringfence.is_protected_as(wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated,
                wanted.soft_delete)
            THEN
                PERFORM ringfence.refresh_columns(wanted.relation);
                CONTINUE;
            END IF;
            PERFORM ringfence.check_protectable(wanted.relation, wanted.template, '{}');
            PERFORM ringfence.key_of(wanted.relation, '{}', ARRAY[name]) FROM unnest(ringfence.template_columns(wanted.template)) AS name;
        EXCEPTION WHEN SQLSTATE 'RF400' THEN
            RAISE '%, or list the table in exclude', SQLERRM USING ERRCODE = 'RF400';
        END;
        changed := changed || wanted.relation::text;
        scripts := scripts || format('SELECT ringfence.protect(%L, %L, %L, %L, %L, %L, %L)',
            wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated, wanted.soft_delete);
    END LOOP;

    PERFORM ringfence.set_state('defers_warnings', 'on');
    PERFORM ringfence.run_yielding('protect the schema ' || schema, scripts);
    PERFORM ringfence.set_state('defers_warnings', '');
    PERFORM ringfence.warn_of_gaps(known) FROM ringfence.protected_tables AS known WHERE known.table_name = ANY (changed);

    RETURN QUERY SELECT known.table_name, known.template, known.table_name = ANY (changed) FROM ringfence.protected_tables AS known
    WHERE known.table_name IN (SELECT unnest(tables)::regclass::text) ORDER BY known.table_name COLLATE "C";
END $$;

CREATE FUNCTION ringfence.is_protected_as(
    of_relation regclass, of_template text, of_ignore text[], of_independent text[], of_show text[], of_generated text[],
    of_soft_delete text[] DEFAULT '{}'
) RETURNS boolean LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    columns text[] := ringfence.template_columns(of_template);
    known ringfence.protected_tables;
BEGIN
    PERFORM ringfence.reject_secret_key(of_relation, columns);
    SELECT * INTO known FROM ringfence.protected_tables WHERE table_name = of_relation::text AND template = of_template;
    IF NOT FOUND OR NOT columns <@ ringfence.columns_of(of_relation) OR NOT ringfence.has_triggers(of_relation, known.number)
        OR ringfence.is_new_layout(known.layout, ringfence.layout_of(of_relation)) IS NOT FALSE
        OR known.is_parent <> ringfence.is_parent(of_relation, columns)
    THEN
        RETURN false;
    END IF;

    RETURN EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.record_' || known.number)
            AND ringfence.without_names(prosrc) = ringfence.without_names(
                ringfence.recorder_source(of_relation, known.number, known.family, columns, of_ignore, of_independent, of_show, of_generated, of_soft_delete))
            AND (pg_has_role(proowner, 'USAGE') OR strpos(prosrc, ringfence.comparison_source(of_relation)) > 0))
        AND EXISTS (SELECT FROM pg_proc WHERE oid = to_regproc('ringfence.find_' || known.number)
            AND prosrc = ringfence.finder_source(of_relation, known.family, columns) AND has_table_privilege(proowner, of_relation, 'SELECT'));
END $$;

CREATE FUNCTION ringfence.check_soft_delete(relation regclass, soft_delete text[], other_columns text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text;
    problem text;
BEGIN
    FOREACH name IN ARRAY coalesce(soft_delete, '{}') LOOP
        SELECT CASE
            WHEN name = ANY (other_columns) THEN 'is ignored, independent or in the template; remove it from there'
            WHEN attgenerated = 'v' THEN 'is virtual, so triggers cannot read it; name a stored column'
            WHEN typcategory <> 'B' AND (typcategory <> 'D' OR attnotnull) THEN 'must be a boolean, or a timestamp that can be null; name another column' END
        INTO problem FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = relation AND attname = name AND attnum > 0;

        IF problem IS NOT NULL OR NOT FOUND THEN
            RAISE 'cannot protect %: the column % in soft_delete %', relation, name, coalesce(problem, 'does not exist; name another column')
                USING ERRCODE = 'RF400';
        END IF;
    END LOOP;
END $$;

CREATE FUNCTION ringfence.protect(
    relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}', show text[] DEFAULT '{}',
    generated text[] DEFAULT '{}', soft_delete text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent, show, generated);
    PERFORM ringfence.check_soft_delete(relation, soft_delete, columns || ignore || independent);
    PERFORM ringfence.reject_secret_key(relation, columns);
    key := ringfence.key_of(relation, of_family, columns);
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    IF NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = of_family) THEN
        PERFORM ringfence.pause_guarded_writes();
    END IF;

    SELECT * INTO earlier FROM ringfence.protected_tables
    WHERE table_name <> relation::text AND family <> of_family AND (family ~ key.pattern OR of_family ~ pattern)
        AND cardinality(string_to_array(family, '/')) = cardinality(string_to_array(of_family, '/'));
    IF FOUND THEN
        RAISE 'cannot protect %: the template % overlaps % of %; use the same form or another prefix',
            relation, template, earlier.template, earlier.table_name USING ERRCODE = 'RF400';
    END IF;

    FOR earlier IN SELECT * FROM ringfence.protections_of(relation::text) LOOP
        IF earlier.template <> template AND ringfence.template_columns(earlier.template) <@ ringfence.columns_of(relation) THEN
            RAISE '% is already protected as %, and a table has one template; call ringfence.unprotect first', relation, earlier.template
                USING ERRCODE = 'RF400';
        END IF;
        IF earlier.family = of_family THEN
            table_number := earlier.number;
            PERFORM ringfence.uninstall(table_number);
        ELSE
            PERFORM ringfence.pause_guarded_writes();
            PERFORM ringfence.remove_protection(earlier);
        END IF;
    END LOOP;

    FOR earlier IN SELECT * FROM ringfence.protected_tables WHERE to_regproc('ringfence.record_' || number) IN (
        SELECT tgfoid FROM pg_partition_tree(relation) JOIN pg_trigger ON tgrelid = relid WHERE level > 0 AND tgname = 'ringfence_record')
    LOOP
        PERFORM ringfence.pause_guarded_writes();
        PERFORM ringfence.remove_protection(earlier);
    END LOOP;

    IF table_number IS NULL THEN
        SELECT coalesce(max(number), 0) + 1 INTO table_number FROM ringfence.protected_tables;
        WHILE to_regproc('ringfence.record_' || table_number) IS NOT NULL LOOP
            table_number := table_number + 1;
        END LOOP;
    END IF;
    PERFORM ringfence.create_recorder(relation, table_number, of_family, columns, ignore, independent, show, generated, soft_delete);
    PERFORM ringfence.create_finder(relation, table_number, of_family, columns);
    PERFORM ringfence.create_locker(relation, table_number, of_family, columns);
    PERFORM ringfence.create_triggers(relation, table_number);
    PERFORM ringfence.transfer_functions(relation, table_number);
    INSERT INTO ringfence.protected_tables
    VALUES (table_number, relation::text, template, of_family, key.pattern, ringfence.is_parent(relation, columns), ringfence.layout_of(relation));

    INSERT INTO ringfence.changes
    SELECT of_family, 1 + CASE WHEN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_family) THEN 0 ELSE unprotected_weight END,
        txid_current()
    FROM ringfence.history;
    UPDATE ringfence.history SET has_protected_tables = true WHERE NOT has_protected_tables;
    DELETE FROM ringfence.excluded_tables WHERE table_name = relation::text;
    PERFORM ringfence.ensure_seal_key();
    PERFORM ringfence.warn_of_gaps(protected) FROM ringfence.protected_tables AS protected
    WHERE number = table_number AND ringfence.state('defers_warnings') IS DISTINCT FROM 'on';
END $$;

CREATE OR REPLACE FUNCTION ringfence.warn_of_gaps(protected ringfence.protected_tables) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    relation regclass := protected.table_name;
    columns text[] := ringfence.template_columns(protected.template);
    names text;
BEGIN
    SELECT min(table_name) INTO names FROM ringfence.protected_tables
    WHERE family = protected.family AND number <> protected.number AND (parse_ident(table_name))[2] = (parse_ident(protected.table_name))[2];
    IF names IS NOT NULL THEN
        RAISE WARNING '% and % share the resources %; if each schema is a tenant, call ringfence.unprotect and name the tenant in the template, '
            'as in %', relation, names, protected.template, (parse_ident(protected.table_name))[1] || '/' || protected.template;
    END IF;

    WITH RECURSIVE reached (member, is_deleted) AS (
        SELECT relation::oid, true
        UNION
        SELECT conrelid, confdeltype = 'c' FROM pg_constraint JOIN reached ON confrelid = member
        WHERE is_deleted AND conparentid = 0 AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd')))
    SELECT string_agg(DISTINCT member::regclass::text, ', ') INTO names FROM reached
    WHERE NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND ringfence.is_row_trigger(tgname, tgtype))
        AND NOT ringfence.is_excluded(member);
    IF names IS NOT NULL THEN
        RAISE WARNING 'changes to % cascade to %, so the guard rejects them for agents; protect or exclude those tables', relation, names;
    END IF;

    IF NOT EXISTS (SELECT FROM ringfence.key_indexes(relation, columns) WHERE indpred IS NULL)
        AND NOT EXISTS (SELECT FROM ringfence.protected_tables WHERE family = protected.family AND is_parent)
        AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = relation AND contype = 'f'
            AND conkey @> ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = relation AND attname = ANY (columns)))
    THEN
        RAISE WARNING 'no index has the keys of all rows of %, so looking up a resource can scan the table; run CREATE INDEX ON % (%)',
            relation, relation, (SELECT string_agg(quote_ident(name), ', ') FROM unnest(columns) AS name);
    END IF;

    BEGIN
        PERFORM ringfence.reject_virtual_key(protected);
    EXCEPTION WHEN SQLSTATE 'RF500' THEN
        RAISE WARNING '%', SQLERRM;
    END;
END $$;

CREATE OR REPLACE FUNCTION ringfence.create_triggers(relation regclass, table_number integer) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_partitioned boolean := (SELECT relkind = 'p' FROM pg_class WHERE oid = relation);
    row_trigger text := 'ringfence_record' || CASE WHEN is_partitioned THEN '_' || table_number ELSE '' END;
    member regclass;
BEGIN
    PERFORM ringfence.run_yielding('protect ' || relation, ARRAY(
            SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
            WHERE tgrelid IN (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AND tgname IN ('ringfence_truncate', 'ringfence_yield'))
        || CASE WHEN ringfence.takes_statement_triggers(relation) THEN ringfence.statement_triggers_script(relation, table_number)
            ELSE format('CREATE TRIGGER %I AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION ringfence.record_%s()',
                row_trigger, relation, table_number) END);
    FOR member IN SELECT relation UNION SELECT relid FROM pg_partition_tree(relation) LOOP
        EXECUTE format($commands$
            CREATE TRIGGER %4$I AFTER TRUNCATE ON %1$s EXECUTE FUNCTION ringfence.record_%2$s();
            CREATE TRIGGER ringfence_yield BEFORE INSERT OR UPDATE OR DELETE ON %1$s EXECUTE FUNCTION ringfence.yield_to_people();
            ALTER TABLE %1$s ENABLE ALWAYS TRIGGER %3$I, ENABLE ALWAYS TRIGGER %4$I
            $commands$, member, table_number, row_trigger,
            CASE WHEN is_partitioned AND member = relation THEN 'ringfence_record' ELSE 'ringfence_truncate' END);
    END LOOP;
EXCEPTION WHEN object_in_use THEN
    RAISE 'cannot protect %: this transaction has deferred checks on it; run SET CONSTRAINTS ALL IMMEDIATE first', relation USING ERRCODE = 'RF400';
END $$;

CREATE FUNCTION ringfence.store_events(of_cluster text, of_tenant text, events jsonb, now_unix_ms bigint DEFAULT NULL) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    now_ms bigint := coalesce(now_unix_ms, ringfence.now_of('{}'));
BEGIN
    PERFORM ringfence.learn(of_cluster, of_tenant, events, now_ms);
    IF events @? '$[*].withdrawn' THEN
        PERFORM ringfence.withdraw(of_cluster, events, now_ms);
    END IF;
    RETURN ringfence.server_instance();
END $$;

CREATE FUNCTION ringfence.observe_grant(claims jsonb, only_new_incarnation boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF only_new_incarnation AND EXISTS (SELECT FROM ringfence.lives WHERE cluster = claims->>'iss' AND incarnation = claims->>'inc') THEN
        RETURN;
    END IF;
    PERFORM ringfence.observe(ringfence.expand_grant(claims));
END $$;

CREATE FUNCTION ringfence.maintain(of_cluster text, of_tenant text, retention_ms bigint, now_unix_ms bigint DEFAULT NULL) RETURNS bigint
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ringfence.retire_before(of_cluster, of_tenant, coalesce(now_unix_ms, ringfence.now_of('{}')) - retention_ms);
END $$;

CREATE FUNCTION ringfence.describe_database(
    of_cluster text DEFAULT NULL, of_tenant text DEFAULT NULL, with_families boolean DEFAULT false, with_command_key boolean DEFAULT false,
    OUT guard_id text, OUT instance text, OUT now_unix_ms bigint, OUT undecided jsonb, OUT families text[], OUT command_key text
) LANGUAGE plpgsql AS $$
BEGIN
    instance := ringfence.server_instance();
    now_unix_ms := ringfence.now_of('{}');
    IF has_table_privilege('ringfence.installation', 'SELECT') THEN
        guard_id := ringfence.guard_id();
    END IF;

    IF of_cluster IS NOT NULL THEN
        undecided := ringfence.undecided_clusters(of_cluster, of_tenant);
    END IF;
    IF with_families THEN
        families := ARRAY(SELECT DISTINCT family FROM ringfence.protected_tables WHERE number > 0 ORDER BY 1);
    END IF;
    IF with_command_key THEN
        command_key := ringfence.command_key();
    END IF;
END $$;

CREATE FUNCTION ringfence.edits_of(resource text)
RETURNS TABLE (changed_at timestamptz, actor text, run text, columns text[], inserted text[], deleted text[], is_whole_table boolean)
LANGUAGE plpgsql STABLE STRICT SET jit = off AS $$
#variable_conflict use_column
DECLARE
    families text[] := (ringfence.tables_of(resource)).families;
    name text := coalesce((ringfence.find_version(resource)).stored_name, resource);
BEGIN
    RETURN QUERY
    WITH items AS (
        SELECT DISTINCT part.*, record.resource <> name AS is_whole_table
        FROM ringfence.changes AS record, ringfence.newest_changes(ARRAY[record], NULL) AS part WHERE record.resource = ANY (families || name)),
    named AS (SELECT *, split_part(item, ' ', 1) AS verb, substr(item, strpos(item, ' ') + 1) AS object FROM items)
    SELECT nullif(max(changed_at), '-infinity'), actor, run, array_agg(DISTINCT object COLLATE "default") FILTER (WHERE verb = 'updated'),
        array_agg(DISTINCT object COLLATE "default") FILTER (WHERE verb = 'inserted'),
        array_agg(DISTINCT object COLLATE "default") FILTER (WHERE verb = 'deleted'), is_whole_table
    FROM named GROUP BY id, actor, run, is_whole_table ORDER BY max(changed_at) DESC, id DESC;
END $$;

CREATE OR REPLACE FUNCTION ringfence.claim_effect(of_continuation jsonb, of_deadline_unix_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := ringfence.current_write();
    attempt jsonb := state->'attempt';
    subject text := ringfence.subject();
    writer text := ringfence.writer();
    families jsonb := state #> '{verdict,families}';
    is_untouched boolean := NOT ringfence.has_changed_subject();
    result jsonb;
BEGIN
    PERFORM ringfence.wait_for_rows(attempt);

    IF is_untouched AND state #>> '{verdict,version}' IS NOT NULL THEN
        PERFORM ringfence.record_change(number, 'UPDATE', subject, 0)
        FROM (SELECT number FROM ringfence.protected_tables WHERE number > 0 AND families ? family ORDER BY is_parent DESC, number LIMIT 1) AS parent;
    ELSIF is_untouched AND families IS NOT NULL AND ringfence.checks_positions(attempt) THEN
        PERFORM ringfence.reject(ringfence.check_written(state,
            ARRAY(SELECT (subject, family, true, false)::ringfence.written_resource FROM jsonb_array_elements_text(families) AS family)));
    END IF;
    result := ringfence.settle(attempt);

    IF attempt ? 'record_deferred' THEN
        PERFORM ringfence.abandon(), ringfence.claim(attempt, 1, '{}', ringfence.now_of(attempt));
    END IF;
    UPDATE ringfence.operations SET deadline_unix_ms = of_deadline_unix_ms, continuation = of_continuation
        || jsonb_build_object('subject', coalesce(result->>'created', subject), 'writer', writer, 'result', result)
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key';

    IF current_setting('synchronous_commit') = 'off' THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.settle_effect(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    first_result jsonb := ringfence.state('earlier')::jsonb->'result';
    result jsonb := ringfence.settle(attempt || '{"deadline_ms": 1, "check_tables": true}');
    version bigint := (first_result->>'version')::bigint + (ringfence.has_changed_subject())::integer;
BEGIN
    IF ringfence.has_resized_subject() THEN
        version := CASE WHEN (ringfence.find_rows(ringfence.subject(), needs_count => false)).row_count > 0 THEN version END;
    END IF;
    RETURN first_result || jsonb_build_object('version', version, 'written', result->'written', 'changed', result->'changed')
        || jsonb_strip_nulls(jsonb_build_object('created_resources', result->'created_resources'));
END $$;

CREATE FUNCTION ringfence.claim_personal_effect(effect jsonb) RETURNS jsonb LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
DECLARE
    of_tenant text := effect->>'tenant';
    of_resource text := coalesce((ringfence.find_rows(effect->>'resource', needs_count => false)).stored_name, effect->>'resource');
    of_cluster text := coalesce(effect->>'cluster', (SELECT min(cluster) FROM ringfence.lives HAVING count(*) = 1), '');
    clusters text[] := ARRAY[of_cluster, ''] || ARRAY(SELECT other FROM ringfence.other_clusters(of_cluster, of_tenant));
    verdict jsonb := jsonb_build_object('verdict', 'permitted', 'resource', of_resource);
    now_unix_ms bigint := ringfence.now_of(effect);
    attempt jsonb;
    known ringfence.operations;
BEGIN
    IF coalesce(nullif(effect->>'key', ''), effect->>'business_key') IS NULL THEN
        PERFORM ringfence.admit_personal_effect(of_resource);
        RETURN verdict;
    END IF;

    attempt := jsonb_build_object('resource', of_resource, 'action', effect->'action', 'business_key', effect->'business_key',
        'key', encode(sha256(convert_to(concat_ws(' ', of_resource, effect->>'action',
            coalesce(nullif(effect->>'key', ''), gen_random_uuid()::text)), 'UTF8')), 'hex'),
        'fingerprint', 'sha256:' || encode(sha256(convert_to(ringfence.command_key() || (effect->>'request'), 'UTF8')), 'hex'),
        'deadline_ms', effect->'deadline_ms', 'deadline_unix_ms', now_unix_ms + (effect->>'deadline_ms')::bigint,
        'now_unix_ms', effect->'now_unix_ms', 'grant', jsonb_build_object('iss', of_cluster, 'tenant', of_tenant,
            'principal', ringfence.personal_principal(), 'sub', 'run_' || repeat('0', 26), 'lease', 'lse_' || repeat('0', 26), 'fence', 1));
    LOOP
        SELECT * INTO known FROM ringfence.operations
        WHERE cluster = ANY (clusters) AND tenant = of_tenant AND principal = ringfence.personal_principal() AND key = attempt->>'key';
        IF NOT FOUND THEN
            SELECT * INTO known FROM ringfence.operations
            WHERE cluster = ANY (clusters) AND tenant = of_tenant AND resource = of_resource AND action = effect->>'action'
                AND business_key = effect->>'business_key' AND outcome = 'created' AND state <> 'failed';
        END IF;
        EXIT WHEN FOUND;

        PERFORM ringfence.admit_personal_effect(of_resource);
        IF ringfence.claim(attempt, 1, attempt, now_unix_ms) THEN
            RETURN verdict || jsonb_build_object('attempt', attempt);
        END IF;
    END LOOP;

    verdict := CASE WHEN known.fingerprint = attempt->>'fingerprint' THEN ringfence.told(known,
        CASE WHEN known.key = attempt->>'key' THEN 'replayed' ELSE 'reused' END, (effect->>'retention_ms')::bigint, now_unix_ms) END;
    RETURN CASE WHEN verdict->>'verdict' = 'done' THEN verdict ELSE ringfence.repeated_effect(known, now_unix_ms) END;
END $$;

CREATE FUNCTION ringfence.end_personal_effect(verdict jsonb, of_status integer, of_headers jsonb, of_body bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := verdict->'attempt';
    subject text := (ringfence.find_rows(verdict->>'resource', needs_count => false)).stored_name;
BEGIN
    IF of_status BETWEEN 400 AND 499 THEN
        PERFORM ringfence.free(attempt) WHERE attempt IS NOT NULL;
        RETURN;
    END IF;

    PERFORM ringfence.finish(attempt, CASE WHEN of_status < 400 AND of_body IS NOT NULL THEN of_status END, of_headers, of_body,
        CASE WHEN of_status < 400 THEN 'succeeded' ELSE 'unknown' END) WHERE attempt IS NOT NULL;
    PERFORM ringfence.append_change(subject) WHERE subject IS NOT NULL;
END $$;

CREATE FUNCTION ringfence.fail_write(
    handle text, ending text DEFAULT 'rolled_back', receipt jsonb DEFAULT NULL, claims jsonb DEFAULT NULL,
    status integer DEFAULT NULL, headers jsonb DEFAULT NULL, body bytea DEFAULT NULL, reference text DEFAULT NULL,
    columns jsonb DEFAULT NULL, seen_version bigint DEFAULT NULL, repeats_commits boolean DEFAULT false, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := CASE WHEN handle IS NOT NULL THEN ringfence.attempt_of(handle, now_unix_ms) END;
    verdict jsonb := CASE WHEN handle IS NOT NULL THEN ringfence.verdict_of(handle) END;
    of_cluster text := coalesce(claims, attempt->'grant')->>'iss';
    of_tenant text := coalesce(claims, attempt->'grant')->>'tenant';
    is_recorded boolean := true;
    state text;
BEGIN
    IF claims IS NOT NULL THEN
        PERFORM ringfence.observe(ringfence.expand_grant(claims));
    ELSIF verdict ? 'failover' THEN
        PERFORM ringfence.notice_failover();
    END IF;

    CASE (CASE WHEN handle IS NULL THEN 'rolled_back' ELSE ending END)
    WHEN 'rolled_back' THEN
        NULL;
    WHEN 'freed' THEN
        is_recorded := CASE WHEN verdict ? 'record_deferred' THEN ringfence.abandon() ELSE ringfence.free(attempt, (verdict->>'begun')::integer) END;
    WHEN 'unexplained' THEN
        is_recorded := ringfence.record_unknown(attempt);
    WHEN 'committed' THEN
        state := ringfence.fail_committed(attempt, status, headers, body);
        is_recorded := coalesce(state = CASE WHEN status IS NULL THEN 'unknown' ELSE 'failed' END, false);
        PERFORM ringfence.note_repeated_commits(attempt->>'undecided_route') WHERE repeats_commits AND state IS NOT NULL;
    WHEN 'failed', 'unknown' THEN
        is_recorded := ringfence.finish(attempt, status, headers, body, ending, reference, (verdict->>'begun')::integer);
    END CASE;

    IF columns IS NOT NULL AND handle IS NOT NULL THEN
        PERFORM ringfence.note_failed_approval(attempt, columns);
    END IF;
    IF is_recorded OR ending = 'unexplained' THEN
        PERFORM ringfence.queue_receipt(of_cluster, of_tenant, receipt);
    END IF;
    RETURN jsonb_build_object('is_recorded', is_recorded, 'state', state, 'changed_fields',
        CASE WHEN seen_version IS NOT NULL THEN ringfence.changed_since(of_cluster, of_tenant, attempt->>'resource', seen_version) END);
END $$;

CREATE FUNCTION ringfence.look_up(
    claims jsonb, keys text[], responses boolean DEFAULT false, account text DEFAULT NULL,
    leeway_ms bigint DEFAULT 5000, retention_ms bigint DEFAULT 86400000, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    clock jsonb := jsonb_build_object('now_unix_ms', now_unix_ms);
BEGIN
    IF ringfence.now_of(clock) >= (claims->>'exp')::numeric * 1000 + leeway_ms THEN
        RETURN ringfence.refusal('grant_expired', jsonb_build_object('lease', claims->'lease'));
    END IF;

    claims := ringfence.expand_grant(claims);
    PERFORM ringfence.observe(claims);
    PERFORM set_config('synchronous_commit', 'on', true) FROM ringfence.installation WHERE current_setting('synchronous_commit') = 'off' FOR KEY SHARE;

    now_unix_ms := ringfence.now_of(clock);
    RETURN jsonb_build_object('fenced', claims @> '{"scopes": [{"m": "x"}]}', 'records', (
        SELECT coalesce(jsonb_object_agg(key, jsonb_build_object('state', ringfence.state_at(operation, now_unix_ms), 'status', status,
            'headers', CASE WHEN is_shown THEN headers END, 'body', CASE WHEN is_shown THEN replace(encode(body, 'base64'), E'\n', '') END)
            || jsonb_strip_nulls(jsonb_build_object('kept_headers', CASE WHEN is_shown THEN NULL WHEN may_see THEN ringfence.kept_headers(headers)
                ELSE nullif(jsonb_path_query_array(ringfence.kept_headers(headers), 'strict $[*] ? (@[0] like_regex "position$" flag "i")'), '[]') END))), '{}')
        FROM ringfence.operations AS operation,
            LATERAL (SELECT responses AND (operation.account <> look_up.account) IS NOT TRUE
                AND jsonb_path_query_array(claims, '$.scopes[*].s') ?| (ringfence.covering(resource) || resource) AS may_see) AS allowed,
            LATERAL (SELECT may_see AND status IS NOT NULL AND now_unix_ms < ended_unix_ms + retention_ms AS is_shown) AS checked
        WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal' AND key = ANY (keys)));
END $$;

CREATE FUNCTION ringfence.find_operations(
    cluster text, tenant text, principal text DEFAULT NULL, key text DEFAULT NULL, with_adopted boolean DEFAULT true,
    for_update boolean DEFAULT false, max_count integer DEFAULT 100, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    clusters text[] := cluster || ARRAY(SELECT known.other FROM ringfence.other_clusters(cluster, tenant) AS known WHERE with_adopted AND known.is_adopted);
    records ringfence.operations[];
BEGIN
    now_unix_ms := ringfence.now_of(jsonb_build_object('now_unix_ms', now_unix_ms));
    IF key IS NULL THEN
        records := ARRAY(SELECT stored FROM ringfence.operations AS stored
            WHERE stored.cluster = ANY (clusters) AND stored.tenant = tenant AND stored.state IN ('running', 'unknown')
                AND ringfence.state_at(stored, now_unix_ms) = 'unknown' ORDER BY stored.deadline_unix_ms LIMIT max_count);
    ELSE
        PERFORM FROM ringfence.operations AS stored
        WHERE for_update AND stored.cluster = ANY (clusters) AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key FOR UPDATE;
        records := ARRAY(SELECT stored FROM ringfence.operations AS stored
            WHERE stored.cluster = ANY (clusters) AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key
            ORDER BY stored.cluster <> cluster, stored.cluster LIMIT 1);
    END IF;

    RETURN to_jsonb(ARRAY(SELECT to_jsonb(stored) || jsonb_build_object('body', encode(stored.body, 'base64'),
        'current_state', ringfence.state_at(stored, now_unix_ms), 'left_ms', stored.deadline_unix_ms - now_unix_ms) FROM unnest(records) AS stored));
END $$;

CREATE FUNCTION ringfence.resolve_operation(
    cluster text, tenant text, principal text, key text, state text, status integer DEFAULT NULL, headers jsonb DEFAULT NULL,
    body bytea DEFAULT NULL, reference text DEFAULT NULL, receipt jsonb DEFAULT NULL, begun integer DEFAULT NULL,
    deadline_unix_ms bigint DEFAULT NULL, is_own_claim boolean DEFAULT false, journal text DEFAULT NULL, version bigint DEFAULT NULL,
    fields jsonb DEFAULT NULL, now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
#variable_conflict use_variable
DECLARE
    attempt jsonb := jsonb_build_object('key', key, 'now_unix_ms', now_unix_ms,
        'grant', jsonb_build_object('iss', cluster, 'tenant', tenant, 'principal', principal));
    known ringfence.operations;
BEGIN
    SELECT * INTO known FROM ringfence.operations AS stored
    WHERE stored.cluster = cluster AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key FOR UPDATE;
    IF NOT FOUND THEN
        RETURN ringfence.refusal('not_found');
    END IF;

    now_unix_ms := ringfence.now_of(attempt);
    IF NOT (ringfence.state_at(known, now_unix_ms) = 'unknown' OR (is_own_claim AND known.state = 'running') OR state = 'referred')
        OR known.begun <> begun OR coalesce(known.deadline_unix_ms, 0) <> deadline_unix_ms
    THEN
        RETURN ringfence.refusal('invalid_transition', jsonb_build_object('state', ringfence.state_at(known, now_unix_ms)));
    END IF;
    IF state = 'freed' AND NOT is_own_claim AND known.deadline_unix_ms > now_unix_ms THEN
        RETURN ringfence.refusal('operation_in_progress', jsonb_build_object('left_ms', known.deadline_unix_ms - now_unix_ms));
    END IF;

    IF state = 'freed' THEN
        PERFORM ringfence.free(attempt);
    ELSIF state IN ('running', 'referred') THEN
        UPDATE ringfence.operations AS stored SET reference = reference
        WHERE stored.cluster = cluster AND stored.tenant = tenant AND stored.principal = principal AND stored.key = key;
    ELSE
        PERFORM ringfence.finish(attempt, status, headers, body, state, reference, made => version, fields => fields);
    END IF;
    PERFORM ringfence.queue_receipt(coalesce(journal, cluster), tenant, receipt);
    RETURN NULL;
END $$;

CREATE FUNCTION ringfence.recent_writes(handle text, search text, version bigint, window_ms bigint, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := ringfence.attempt_of(handle, now_unix_ms);
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    own text := attempt->>'resource';
    folded text := translate(lower(own), '0+-._', '');
    since_unix_ms bigint := ringfence.now_of(attempt) - window_ms;
    writes ringfence.operations[];
BEGIN
    CASE search
    WHEN 'replacement' THEN
        writes := ARRAY(
            WITH indexed AS NOT MATERIALIZED (
                SELECT stored, changed_to, ended_unix_ms FROM ringfence.operations AS stored
                WHERE cluster = of_cluster AND tenant = of_tenant AND resource = own AND changed_fields IS NOT NULL AND ended_unix_ms >= since_unix_ms)
            SELECT stored FROM (
                SELECT * FROM indexed WHERE changed_to >= version UNION ALL SELECT * FROM indexed WHERE changed_to IS NULL
                ORDER BY ended_unix_ms DESC, changed_to DESC LIMIT 1) AS latest
            WHERE CASE WHEN changed_to IS NULL THEN version > 0 WHEN version > 0 THEN changed_to > version ELSE NOT EXISTS (
                SELECT FROM ringfence.operations AS later
                WHERE later.status IS NOT NULL AND later.ended_unix_ms >= latest.ended_unix_ms AND later.cluster = of_cluster AND later.tenant = of_tenant
                    AND later.resource = own AND later.changed_to IS NULL AND later.state = 'succeeded' AND later.outcome = 'created' OFFSET 0) END);
    WHEN 'spellings' THEN
        writes := ARRAY(SELECT stored FROM ringfence.operations AS stored
            WHERE cluster = of_cluster AND tenant = of_tenant AND status IS NOT NULL AND changed_to > version AND ended_unix_ms >= since_unix_ms
                AND resource <> own AND translate(lower(resource), '0+-._', '') = folded);
    WHEN 'latest', 'any_latest' THEN
        writes := ARRAY(
            WITH recent AS NOT MATERIALIZED (
                SELECT stored, resource, status, changed_to, changed_fields, ended_unix_ms FROM ringfence.operations AS stored
                WHERE cluster = of_cluster AND tenant = of_tenant AND state = 'succeeded' AND outcome = 'created' AND ended_unix_ms >= since_unix_ms)
            SELECT DISTINCT ON (resource) stored FROM (
                SELECT * FROM recent WHERE resource = own AND changed_fields IS NOT NULL AND changed_to >= version
                UNION ALL SELECT * FROM recent WHERE search = 'any_latest' AND status IS NOT NULL AND translate(lower(resource), '0+-._', '') = folded) AS listed
            ORDER BY resource, ended_unix_ms DESC, changed_to DESC);
    END CASE;

    RETURN to_jsonb(ARRAY(
        SELECT jsonb_build_object('resource', resource, 'principal', principal, 'key', key, 'made', changed_to::text) FROM unnest(writes)
        UNION ALL SELECT jsonb_build_object('resource', resource, 'principal', principal, 'key', key || ' ' || deadline_unix_ms) FROM ringfence.operations
        WHERE search IN ('latest', 'any_latest') AND cluster = of_cluster AND tenant = of_tenant AND resource = own AND changed_fields IS NOT NULL
            AND changed_to >= version AND state <> 'succeeded' AND deadline_unix_ms >= since_unix_ms
            AND (principal, key) <> (attempt #>> '{grant,principal}', attempt->>'key')));
END $$;

CREATE FUNCTION ringfence.inspect_write(
    question text, handle text DEFAULT NULL, resource text DEFAULT NULL, action text DEFAULT NULL, relation text DEFAULT NULL,
    now_unix_ms bigint DEFAULT NULL
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt jsonb := CASE WHEN handle IS NOT NULL THEN ringfence.attempt_of(handle, now_unix_ms) END;
BEGIN
    CASE question
    WHEN 'running_effects' THEN
        now_unix_ms := ringfence.now_of(attempt);
        RETURN to_jsonb(ARRAY(SELECT other.resource FROM ringfence.operations AS other
            WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND other.resource <> attempt->>'resource'
                AND state IN ('running', 'unknown') AND deadline_unix_ms > now_unix_ms));
    WHEN 'left_ms' THEN
        RETURN to_jsonb((attempt->>'deadline_unix_ms')::bigint - ringfence.now_of(attempt));
    WHEN 'inner_resource' THEN
        RETURN ringfence.lack_of_cover(attempt, resource);
    WHEN 'inner_action' THEN
        RETURN coalesce(ringfence.denial(attempt || jsonb_build_object('action', action), resource), (
            SELECT ringfence.refusal(coalesce(own->>'error', 'approval_required'), jsonb_build_object('scope', scope->>'s'))
            FROM ringfence.expand_grant(attempt->'grant') AS claims, jsonb_array_elements(claims->'scopes') AS scope,
                jsonb_build_object('grant', claims - 'rules', 'resource', scope->>'s', 'covers', NULL) AS whole_scope,
                ringfence.cover(attempt || whole_scope) AS enclosing,
                ringfence.cover(attempt || whole_scope || jsonb_build_object('action', action, 'further_actions', NULL)) AS own
            WHERE enclosing->>'verdict' = 'permitted' AND (own->>'verdict' = 'refused' OR own->'needs_approval' = 'true')
            ORDER BY scope->>'s' LIMIT 1));
    WHEN 'has_changes' THEN
        RETURN to_jsonb(ringfence.has_changed_subject() OR ringfence.has_notes());
    WHEN 'missed_changes' THEN
        RETURN to_jsonb(NOT EXISTS (SELECT FROM ringfence.written_tables()) AND EXISTS (SELECT FROM ringfence.changes
            WHERE changed_at >= transaction_timestamp() AND run IS NULL AND transaction_id IS DISTINCT FROM txid_current_if_assigned()));
    WHEN 'checks_rows' THEN
        RETURN to_jsonb(ringfence.notes_all_rows()
            AND EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass(relation) AND starts_with(tgname, 'ringfence_record')));
    END CASE;
END $$;

CREATE FUNCTION ringfence.hold_commit(resource text, holds boolean DEFAULT true) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF holds THEN
        SET CONSTRAINTS ringfence.unfinished DEFERRED;
        INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence)
        VALUES ('', '', '', txid_current() || ' ' || resource, '', resource, '', '', '', 0) ON CONFLICT DO NOTHING;
        RETURN true;
    END IF;
    DELETE FROM ringfence.operations
    WHERE cluster = '' AND tenant = '' AND principal = '' AND key = (SELECT txid_current() || ' ' || hold_commit.resource);
    RETURN FOUND;
END $$;

CREATE FUNCTION ringfence.post_messages(
    of_cluster text, of_tenant text, topics text[], keys text[], bodies text[], principals text[] DEFAULT NULL, operations text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body, principal, operation)
    SELECT of_cluster, of_tenant, topic, coalesce(key, ''), body, nullif(principal, ''), nullif(operation, '')
    FROM unnest(topics, keys, bodies, principals, operations) WITH ORDINALITY AS posted (topic, key, body, principal, operation, place) ORDER BY place;
END $$;

CREATE FUNCTION ringfence.claim_messages(
    of_cluster text, of_tenant text, of_topic text, of_claimant text, max_count integer, claim_ms bigint DEFAULT 60000,
    in_order boolean DEFAULT true, max_bytes bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL,
    OUT messages jsonb, OUT pending integer
) LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    topics text[] := ringfence.stored_topics(of_topic);
    now_ms bigint := coalesce(now_unix_ms, ringfence.now_of('{}'));
    oldest bigint[];
    chosen bigint[];
    first_blocked bigint;
BEGIN
    messages := '[]';
    SELECT count(*) INTO pending
    FROM (SELECT FROM ringfence.outbox WHERE cluster = of_cluster AND tenant = of_tenant AND topic = ANY (topics) LIMIT max_count) AS counted;
    IF pending = 0 THEN
        RETURN;
    END IF;

    oldest := ARRAY(
        SELECT number FROM unnest(topics) AS stored_topic, LATERAL (
            SELECT number FROM ringfence.outbox WHERE cluster = of_cluster AND tenant = of_tenant AND topic = stored_topic
                AND (in_order OR of_claimant IS NULL OR ringfence.is_claimable(outbox, of_claimant, now_ms))
            ORDER BY number LIMIT max_count) AS of_each
        ORDER BY number LIMIT max_count);
    IF max_bytes IS NOT NULL THEN
        oldest := ARRAY(
            SELECT number FROM (
                SELECT number, sum(octet_length(body)) OVER (ORDER BY number) - octet_length(body) AS earlier_bytes
                FROM ringfence.outbox WHERE number = ANY (oldest)) AS sized
            WHERE earlier_bytes < max_bytes);
    END IF;

    chosen := oldest;
    IF of_claimant IS NOT NULL THEN
        chosen := ARRAY(SELECT number FROM ringfence.outbox
            WHERE number = ANY (oldest) AND ringfence.is_claimable(outbox, of_claimant, now_ms) ORDER BY number FOR UPDATE SKIP LOCKED);
        IF in_order AND cardinality(chosen) < cardinality(oldest) THEN
            first_blocked := (SELECT min(number) FROM unnest(oldest) AS number WHERE number <> ALL (chosen));
            chosen := ARRAY(SELECT number FROM unnest(chosen) AS number WHERE number < first_blocked);
        END IF;
        UPDATE ringfence.outbox SET claimant = of_claimant, claimed_until_unix_ms = now_ms + claim_ms, key = ringfence.claimed_key(outbox, now_ms + claim_ms)
        WHERE number = ANY (chosen);
    END IF;

    SELECT coalesce(jsonb_agg(jsonb_build_object('number', number, 'topic', topic, 'key', ringfence.claimed_key(outbox, NULL), 'body', body,
        'principal', principal, 'operation', operation) ORDER BY number), '[]')
    INTO messages FROM ringfence.outbox WHERE number = ANY (chosen);
END $$;

CREATE FUNCTION ringfence.end_messages(of_claimant text, delivered bigint[], released bigint[] DEFAULT '{}', invalid bigint[] DEFAULT '{}')
RETURNS void LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM ringfence.outbox WHERE number = ANY (delivered) AND (of_claimant IS NULL OR claimant = of_claimant);
    IF cardinality(released || invalid) > 0 THEN
        UPDATE ringfence.outbox SET claimant = NULL, claimed_until_unix_ms = NULL, key = ringfence.claimed_key(outbox, NULL),
            topic = CASE WHEN number = ANY (invalid) THEN 'ringfence/receipts/invalid' ELSE topic END
        WHERE number = ANY (released || invalid) AND (of_claimant IS NULL OR claimant = of_claimant);
    END IF;
END $$;

CREATE FUNCTION ringfence.describe_tables(names text[] DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    IF names IS NULL THEN
        RETURN to_jsonb(ARRAY(
            SELECT jsonb_build_object('table_name', table_name, 'template', template, 'is_dropped',
                to_regclass(table_name) IS NULL AND number NOT IN (SELECT number FROM ringfence.installed_recorders()))
            FROM ringfence.protected_tables ORDER BY template, table_name));
    END IF;

    RETURN to_jsonb(ARRAY(
        WITH wanted AS (SELECT name, place, to_regclass(name) AS relation FROM unnest(names) WITH ORDINALITY AS listed (name, place)),
        installed AS MATERIALIZED (
            SELECT relation, jsonb_build_object('template', template, 'ignore', ignore, 'independent', independent, 'show', show,
                'generated', generated, 'soft_delete', soft_delete) AS options
            FROM ringfence.installed_recorders() JOIN ringfence.protected_tables USING (number)
            WHERE relation IN (SELECT relation FROM wanted) AND to_regclass(table_name) = relation AND ringfence.layout_of(relation) IS NOT NULL)
        SELECT jsonb_build_object('columns', columns,
            'is_table', EXISTS (SELECT FROM pg_class WHERE oid = wanted.relation AND relkind IN ('r', 'p')),
            'is_excluded', EXISTS (SELECT FROM ringfence.excluded_tables WHERE table_name = ringfence.name_of(wanted.relation)),
            'installed', (SELECT options FROM installed WHERE installed.relation = wanted.relation LIMIT 1),
            'entries', ARRAY(SELECT jsonb_build_object('table_name', table_name, 'template', template,
                'has_columns', ringfence.template_columns(template) <@ columns) FROM ringfence.protections_of(name)))
        FROM wanted, ringfence.columns_of(wanted.relation) AS columns ORDER BY place));
END $$;

CREATE FUNCTION ringfence.keep_protection(
    relation regclass, template text, ignore text[], independent text[], show text[], generated text[], soft_delete text[] DEFAULT '{}'
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT ringfence.is_protected_as(relation, template, ignore, independent, show, generated, soft_delete) THEN
        RETURN false;
    END IF;
    PERFORM ringfence.refresh_columns(relation);
    RETURN true;
END $$;

CREATE FUNCTION ringfence.begin_read(
    resource text DEFAULT NULL, is_direct boolean DEFAULT false, needs_position boolean DEFAULT true,
    OUT read_position text, OUT version bigint, OUT direct_header text, OUT families jsonb, OUT started text
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' AS $$
DECLARE
    subtrees text[];
BEGIN
    IF NOT needs_position THEN
        version := ringfence.version(resource);
    ELSIF resource IS NULL THEN
        read_position := ringfence.read_position();
        started := CASE WHEN is_direct THEN concat_ws(' ', read_position, txid_current_snapshot()) END;
    ELSE
        direct_header := ringfence.direct_read(resource);
        read_position := split_part(split_part(direct_header, ',', 1), '=', 2);
        version := nullif(split_part(split_part(direct_header, ';', 2), '=', 1), '');
    END IF;

    IF is_direct THEN
        subtrees := ringfence.covering(resource) || '**'::text;
        PERFORM FROM ringfence.tables_matching(resource, subtrees) OFFSET 1 LIMIT 1;
        IF FOUND OR resource IS NULL THEN
            families := ringfence.resource_tables(resource);
        ELSE
            families := '[]';
        END IF;
    END IF;
END $$;

CREATE FUNCTION ringfence.finish_read(resource text, started text, OUT version bigint, OUT direct_header text)
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    read_position text := split_part(started, ' ', 1);
    seen txid_snapshot := split_part(started, ' ', 2);
    present txid_snapshot := txid_current_snapshot();
    own_id bigint := txid_current_if_assigned();
    current_row record := ringfence.find_version(resource);
    name text := coalesce(current_row.stored_name, resource);
    names text[] := (ringfence.tables_of(name)).families || name;
    unseen_weight bigint;
BEGIN
    direct_header := name || '=' || read_position;
    IF starts_with(read_position, ringfence.epoch()) IS NOT TRUE THEN
        RETURN;
    END IF;

    SELECT coalesce(sum(weight), 0) INTO unseen_weight FROM ringfence.changes AS change
    WHERE change.resource = ANY (names) AND transaction_id >= txid_snapshot_xmin(seen) AND (newest_merged_id < txid_snapshot_xmin(seen)) IS NOT TRUE
        AND (transaction_id = own_id OR (NOT txid_visible_in_snapshot(transaction_id, seen) AND txid_visible_in_snapshot(transaction_id, present)));
    version := current_row.version - unseen_weight;
    IF unseen_weight = 0 THEN
        direct_header := concat_ws(',', direct_header, name || ';' || version || '=' || read_position);
    END IF;
END $$;

CREATE FUNCTION ringfence.begin_write(
    claims jsonb, key text, fingerprint text, resource text, action text, spelling text DEFAULT NULL, account text DEFAULT NULL,
    route text DEFAULT NULL, undecided_route text DEFAULT NULL, is_protected boolean DEFAULT NULL, check_statements boolean DEFAULT NULL,
    positions text DEFAULT NULL, check_positions text DEFAULT NULL, expected_versions text[] DEFAULT NULL, own_version bigint DEFAULT NULL,
    leeway_ms bigint DEFAULT 5000, retention_ms bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL,
    approval jsonb DEFAULT NULL, business_key text DEFAULT NULL, other_fingerprints text[] DEFAULT NULL, further_actions text[] DEFAULT NULL,
    covers text[] DEFAULT NULL, disregards_independent boolean DEFAULT NULL, atomic boolean DEFAULT NULL, summary boolean DEFAULT NULL,
    denied text DEFAULT NULL, preview boolean DEFAULT NULL, alone boolean DEFAULT NULL, deadline_ms bigint DEFAULT NULL,
    lookup boolean DEFAULT NULL, may_hold_rows boolean DEFAULT NULL,
    OUT verdict jsonb, OUT handle text
) LANGUAGE plpgsql AS $$
DECLARE
    attempt ringfence.attempt;
    entered record;
BEGIN
    IF claims ? 'groups' THEN
        claims := ringfence.expand_grant(claims);
    END IF;
    attempt := ROW(claims->>'iss', claims->>'tenant', claims->>'principal', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, claims::text,
        key, fingerprint, other_fingerprints, resource, action, account, route, undecided_route,
        is_protected, is_protected, check_statements, atomic, positions, check_positions, to_jsonb(expected_versions),
        leeway_ms, retention_ms, now_unix_ms, deadline_ms,
        ringfence.state('deferred') IS NULL AND deadline_ms IS NULL AND business_key IS NULL AND nullif(approval, 'null') IS NULL, NULL)::ringfence.attempt;
    IF num_nonnulls(approval, business_key, further_actions, covers, denied, deadline_ms) > 0
        OR disregards_independent OR summary OR preview OR alone OR lookup OR may_hold_rows
    THEN
        attempt := ringfence.typed_attempt(ringfence.document_of(attempt) || jsonb_strip_nulls(jsonb_build_object('approval', approval,
            'business_key', business_key, 'further_actions', further_actions, 'covers', covers, 'denied', denied, 'summary', summary,
            'disregards_independent', disregards_independent, 'preview', preview, 'alone', alone, 'lookup', lookup, 'may_hold_rows', may_hold_rows)));
    END IF;

    entered := ringfence.enter_write(attempt, claims, coalesce(spelling, resource), own_version);
    verdict := entered.verdict;
    handle := entered.handle;
END $$;

CREATE FUNCTION ringfence.checkpoint(checks_changes boolean DEFAULT true, retains_locks boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    IF retains_locks THEN
        PERFORM ringfence.retain_advisory_locks();
    END IF;
    IF checks_changes THEN
        ignored := ringfence.check_so_far() IS NULL;
    END IF;
END $$;

CREATE FUNCTION ringfence.commit_write(handle text, version bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    attempt ringfence.attempt := ringfence.typed_attempt_of(handle);
    result jsonb := ringfence.settle_plain(attempt.key, before_commit => true);
BEGIN
    IF result IS NULL THEN
        RETURN ringfence.prepare_commit(ringfence.attempt_of(handle, now_unix_ms), version);
    END IF;
    attempt.now_unix_ms := coalesce(now_unix_ms, attempt.now_unix_ms);
    RETURN ringfence.store_commit(attempt, NULL, version, result, 1);
END $$;

CREATE FUNCTION ringfence.resume_write(handle text, earlier jsonb DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF earlier IS NOT NULL THEN
        PERFORM ringfence.continue_write(earlier, handle);
    ELSIF ringfence.verdict_of(handle) ? 'tracked' THEN
        PERFORM ringfence.resume(ringfence.attempt_of(handle), ringfence.verdict_of(handle));
    END IF;
END $$;

CREATE FUNCTION ringfence.finish_write(
    handle text, status integer, headers jsonb, body bytea, receipt jsonb DEFAULT NULL, state text DEFAULT 'succeeded',
    reference text DEFAULT NULL, version bigint DEFAULT NULL, fields jsonb DEFAULT '[]', now_unix_ms bigint DEFAULT NULL,
    is_deletion boolean DEFAULT false
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    attempt ringfence.attempt := ringfence.typed_attempt_of(handle);
    result jsonb;
    response record;
    verdict jsonb;
    ignored boolean;
BEGIN
    attempt.now_unix_ms := coalesce(now_unix_ms, attempt.now_unix_ms);
    IF state = 'succeeded' THEN
        result := ringfence.settle_plain(attempt.key);
    END IF;
    IF result IS NULL THEN
        result := ringfence.settle_if_open(attempt, handle, state = 'succeeded');
    END IF;

    IF status IS NULL AND state = 'succeeded' THEN
        verdict := ringfence.verdict_of(handle);
        headers := coalesce(nullif(headers, 'null'), '[]');
        IF verdict ? 'position' AND NOT headers @> '[["ringfence-read-position"]]' THEN
            headers := headers || to_jsonb(ARRAY[['ringfence-read-position', verdict->>'position']]);
        END IF;
    END IF;
    response := ringfence.with_version(result, headers, version);
    IF attempt.is_deferred AND ringfence.state('continued_key') IS DISTINCT FROM attempt.key THEN
        ignored := ringfence.insert_record(attempt, status, response.headers, body, state, response.made, fields, reference);
    ELSE
        verdict := ringfence.verdict_of(handle);
        IF NOT ringfence.update_record(attempt, (verdict->>'begun')::integer, (verdict->>'deadline_unix_ms')::bigint, status, response.headers, body,
            state, response.made, fields, reference)
        THEN
            PERFORM ringfence.reject_resolved();
        END IF;
    END IF;
    IF is_deletion THEN
        UPDATE ringfence.operations SET changed_fields = '[]'
        WHERE cluster = attempt.cluster AND tenant = attempt.tenant AND principal = attempt.principal AND key = attempt.key;
    END IF;

    IF receipt IS NOT NULL THEN
        ignored := ringfence.queue_receipt(attempt.cluster, attempt.tenant, ringfence.with_result(receipt, response.result)) IS NULL;
    END IF;
    RETURN response.result;
END $$;

CREATE OR REPLACE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    attempt := jsonb_set(attempt, '{grant}', ringfence.expand_grant(attempt->'grant'));
    IF ringfence.state('deferred') IS NULL AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL THEN
        attempt := attempt || '{"record_deferred": true}';
    END IF;
    RETURN (ringfence.enter_write(ringfence.typed_attempt(attempt), attempt->'grant', spelling, version)).verdict;
END $$;

CREATE OR REPLACE FUNCTION ringfence.pass(
    of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text, of_key text,
    of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'call ringfence.judge' USING ERRCODE = 'RF001';
END $$;

CREATE OR REPLACE FUNCTION ringfence.judge_at_once(
    attempt text, of_cluster text, of_tenant text, of_life text, of_lease text, of_fence bigint, of_principal text,
    of_key text, of_resource text, locks text[], scopes text[], overlapping text[], shared_only text[], optimistic_only text[],
    low text[], high text[], modes text[], sent_with_begin boolean
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    has_no_timeout boolean := current_setting('lock_timeout') = '0';
    verdict jsonb;
BEGIN
    IF sent_with_begin AND ringfence.state('begun') IS DISTINCT FROM 'on' THEN
        RAISE 'the transaction was not begun' USING ERRCODE = 'no_active_sql_transaction';
    END IF;
    verdict := ringfence.judge(attempt::jsonb);
    IF has_no_timeout AND current_setting('lock_timeout') = '3s' THEN
        PERFORM set_config('lock_timeout', '1s', true);
    END IF;
    RETURN verdict;
END $$;

CREATE OR REPLACE FUNCTION ringfence.needs_full_check(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_resource text, known_timeline text
) RETURNS boolean LANGUAGE sql AS $$ SELECT true $$;

CREATE OR REPLACE FUNCTION ringfence.current_holder(
    of_cluster text, of_tenant text, of_incarnation text, of_lease text, of_fence bigint, scopes text[], overlapping text[]
) RETURNS SETOF boolean LANGUAGE sql STABLE AS $$ SELECT true WHERE false $$;

CREATE OR REPLACE FUNCTION ringfence.is_newer_below(of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[])
RETURNS boolean LANGUAGE sql AS $$ SELECT true $$;

CREATE OR REPLACE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    reads ringfence.read_check := ringfence.check_reads(ringfence.typed_attempt(attempt));
BEGIN
    RETURN coalesce(reads.rejection, ringfence.check_shared(attempt, is_admitted => false), ringfence.members_of(reads));
END $$;

CREATE OR REPLACE FUNCTION ringfence.now_of(attempt jsonb) RETURNS bigint LANGUAGE sql VOLATILE AS $$
    SELECT ringfence.now_after((attempt->>'now_unix_ms')::bigint)
$$;

CREATE FUNCTION ringfence.saved_write() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_object_agg(name, coalesce(ringfence.state(name), '')) FROM unnest(
        '{write, counts, shapes, depth, subject, subject_state, subject_rows, subject_kind, open_key, run, writer,'
        'checks_positions, summary, has_rules}'::text[]) AS name
$$;

CREATE FUNCTION ringfence.write_depth() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT ringfence.state('depth')::integer $$;

CREATE FUNCTION ringfence.actor() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce(left(ringfence.state('actor'), 128), nullif(current_setting('role'), 'none'), session_user)
$$;

CREATE FUNCTION ringfence.has_resized_subject() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT ringfence.state('subject_state') IS NOT DISTINCT FROM 'resized'
$$;

CREATE FUNCTION ringfence.subject_rows() RETURNS jsonb LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('subject_rows'), '{}')::jsonb $$;

CREATE FUNCTION ringfence.has_added_rows() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('has_added') IS NOT NULL $$;

CREATE FUNCTION ringfence.early_checks() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('early_checks')::integer, 0) $$;

CREATE FUNCTION ringfence.changed_rows() RETURNS bigint LANGUAGE sql STABLE AS $$ SELECT ringfence.state('changed_rows')::bigint $$;

CREATE OR REPLACE FUNCTION ringfence.is_continued(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(ringfence.state('continued_key') = attempt->>'key', false)
$$;

CREATE OR REPLACE FUNCTION ringfence.earlier_ids() RETURNS bigint[] LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('earlier_ids')::bigint[], '{}') $$;

CREATE FUNCTION ringfence.soft_delete_source(soft_delete text[]) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT format($source$
            IF ringfence.is_guarded() THEN
                DECLARE
                    soft_delete_columns text[] := %L;
                BEGIN
                    hidden_rows := (%s)::integer - (%s)::integer;
                EXCEPTION WHEN undefined_column THEN
                    RAISE 'the protected table %% has lost a column of soft_delete; call ringfence.protect for it again', TG_RELID::regclass
                        USING ERRCODE = 'RF500';
                END;
            END IF;$source$, array_agg(name ORDER BY name),
        string_agg(format('coalesce(new.%I::text, ''false'') <> ''false''', name), ' OR ' ORDER BY name),
        string_agg(format('coalesce(old.%I::text, ''false'') <> ''false''', name), ' OR ' ORDER BY name))
    FROM (SELECT DISTINCT unnest(soft_delete) COLLATE "C") AS listed (name) HAVING count(*) > 0
$$;

CREATE FUNCTION ringfence.is_open(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.open_key() = attempt->>'key' $$;

CREATE OR REPLACE FUNCTION ringfence.earlier_commit() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN ringfence.state('continued_key') = ringfence.open_key() THEN ringfence.state('earlier')::jsonb END
$$;

CREATE FUNCTION ringfence.takes_statement_triggers(relation regclass) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT relkind = 'r' AND has_function_privilege('public', 'ringfence.needs_row_trigger(text, regclass)', 'EXECUTE')
        AND has_function_privilege('public', 'ringfence.yield_to_people()', 'EXECUTE')
    FROM pg_class WHERE oid = relation
$$;

CREATE FUNCTION ringfence.statement_triggers_script(relation regclass, table_number integer) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format($commands$
        CREATE TRIGGER ringfence_record AFTER INSERT OR UPDATE OR DELETE ON %1$s
            FOR EACH ROW WHEN (ringfence.needs_row_trigger('ringfence.bulk_%2$s', %1$L)) EXECUTE FUNCTION ringfence.record_%2$s();
        CREATE TRIGGER ringfence_statement_insert AFTER INSERT ON %1$s REFERENCING NEW TABLE AS new_rows
            EXECUTE FUNCTION ringfence.record_%2$s('statement');
        CREATE TRIGGER ringfence_statement_update AFTER UPDATE ON %1$s REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows
            EXECUTE FUNCTION ringfence.record_%2$s('statement');
        CREATE TRIGGER ringfence_statement_delete AFTER DELETE ON %1$s REFERENCING OLD TABLE AS old_rows
            EXECUTE FUNCTION ringfence.record_%2$s('statement');
        ALTER TABLE %1$s ENABLE ALWAYS TRIGGER ringfence_record, ENABLE ALWAYS TRIGGER ringfence_statement_insert,
            ENABLE ALWAYS TRIGGER ringfence_statement_update, ENABLE ALWAYS TRIGGER ringfence_statement_delete
        $commands$, relation, table_number)
$$;

CREATE OR REPLACE FUNCTION ringfence.told(operation ringfence.operations, told_as text, retention_ms bigint, now_unix_ms bigint)
RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN operation.without_answer = 'too_large' THEN
            ringfence.refusal('answer_too_large',
                jsonb_strip_nulls(jsonb_build_object('state', operation.state, 'kept_headers', ringfence.kept_headers(operation.headers))))
        WHEN operation.status IS NULL OR operation.ended_unix_ms + retention_ms <= now_unix_ms THEN
            ringfence.refusal('key_retired', jsonb_build_object('state', operation.state))
        ELSE jsonb_build_object('verdict', 'done', 'outcome', told_as, 'state', operation.state,
            'status', operation.status, 'headers', operation.headers, 'body', encode(operation.body, 'base64')) END
$$;

CREATE FUNCTION ringfence.invalid_positions() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
        '`Ringfence-Read-Position` is invalid; send the values from the service''s responses, with at most 64 direct reads and 8,192 bytes'))
$$;

CREATE FUNCTION ringfence.lack_of_atomic(route text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the route %s commits more than once, so a rejection could leave half a write, and nothing was done; the service''s owner must set '
        'its option `atomic`: to true, which undoes all its commits together, or to false, which keeps them real. True is wrong if the '
        'handler has an effect outside the database, such as a payment or a mail', route)))
$$;

CREATE OR REPLACE FUNCTION ringfence.unresolved(operation ringfence.operations, now_unix_ms bigint) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN ringfence.state_at(operation, now_unix_ms) = 'unknown' THEN ringfence.refusal('outcome_unknown',
            jsonb_build_object('unknown', jsonb_build_array(operation.principal, operation.key), 'detail', format(
                '%s; the service''s owner must resolve the key `%s` of %s',
                CASE WHEN operation.without_answer = 'partial' THEN 'an earlier attempt committed a part of this write, and did not finish; '
                    'read its resources in a new run before you write again'
                ELSE 'an operation on this resource has an unknown outcome' END,
                operation.key, operation.principal)))
        ELSE ringfence.refusal('operation_in_progress',
            jsonb_build_object('left_ms', operation.deadline_unix_ms - now_unix_ms)) END
$$;

CREATE FUNCTION ringfence.repeated_effect(known ringfence.operations, now_unix_ms bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(
        CASE state WHEN 'running' THEN 'operation_in_progress' WHEN 'unknown' THEN 'outcome_unknown' ELSE 'fingerprint_conflict' END,
        jsonb_build_object('resource', known.resource, 'detail', format('an operation on %s with the same key %s', known.resource, CASE state
            WHEN 'running' THEN 'is in progress, so this request did nothing; retry later'
            WHEN 'unknown' THEN 'has an unknown outcome, so this request did nothing; ask the service''s owner to resolve it'
            ELSE 'has already run, so this request did nothing; read the resource to see its result' END)))
    FROM ringfence.state_at(known, now_unix_ms) AS state
$$;

CREATE OR REPLACE FUNCTION ringfence.comparison_source(relation regclass) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'changed := ' || ringfence.changed_items_source(relation, '{}') || ';'
$$;

CREATE OR REPLACE FUNCTION ringfence.edits_in(records ringfence.changes[], seen txid_snapshot, unseen_weight bigint) RETURNS jsonb LANGUAGE sql STABLE AS $$
    WITH items AS (
        SELECT *, row_number() OVER (ORDER BY changed_at DESC, item) AS place FROM ringfence.newest_changes(records, seen)
        WHERE later_weight < unseen_weight IS NOT FALSE AND (seen IS NOT NULL
            AND changed_at < (SELECT to_timestamp(restored_unix_ms / 1000.0) FROM ringfence.history WHERE is_only_row)) IS NOT TRUE),
    edits AS (
        SELECT row_number() OVER (ORDER BY min(place)) AS place, ringfence.describe_items(array_agg(item)) - 'is_incomplete'
            || jsonb_strip_nulls(jsonb_build_object('actor', actor, 'run', run,
                'at', to_char(max(changed_at) AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"'))) AS edit
        FROM items WHERE place <= 32 GROUP BY id, actor, run)
    SELECT jsonb_build_object('edits', coalesce(jsonb_agg(edit ORDER BY place) FILTER (WHERE place <= 8), '[]'), 'is_incomplete',
        count(*) NOT BETWEEN 1 AND 8 OR EXISTS (SELECT FROM items WHERE item = 'unknown' OR place > 32))
    FROM edits
$$;

CREATE FUNCTION ringfence.has_further_reads(header text, resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN ringfence.has_checked_reads(header)
        THEN replace(header, ',' || resource || '=', ',') ~ '(^|,)[^,;=]+=[0-9a-f]+[.]' ELSE false END
$$;

CREATE FUNCTION ringfence.conflict_rejection(error text, resources text[], problem text, attempt jsonb DEFAULT NULL) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal(error, jsonb_build_object('resource', resources[1], 'resources', resources[:64], 'detail',
        format(problem, CASE WHEN cardinality(resources) > 64 THEN 'more than 64 resources' ELSE array_to_string(resources, ', ') END) || CASE
            WHEN ringfence.has_checked_reads(attempt->>'positions') THEN '; read again, and check whether your change is still needed'
            WHEN cardinality(resources) > 64 THEN '; a write can have only 64 direct reads, so read and write inside `retry_on_conflict`, '
                'or split the write'
            WHEN ringfence.is_parentless(array_to_string(resources, ',')) THEN '; `~null` marks a row without a parent, which has no URL '
                'to read, so read and write inside `retry_on_conflict`, or in a new run'
            ELSE '; read each resource at its own URL, without a query, and check whether your change is still needed'
                || CASE error WHEN 'stale_version' THEN '; any other read counts only inside `retry_on_conflict`, or in a new run' ELSE '' END END))
$$;

CREATE OR REPLACE FUNCTION ringfence.epoch() RETURNS text LANGUAGE sql STABLE AS $$ SELECT (ringfence.current_period()).epoch $$;

CREATE FUNCTION ringfence.installed_recorders()
RETURNS TABLE (
    number integer, relation regclass, owner oid, family text, columns text[], ignore text[], independent text[], show text[], generated text[],
    soft_delete text[]
) LANGUAGE sql STABLE AS $$
    SELECT substring(proname FROM '[0-9]+$')::integer, tgrelid::regclass, proowner, substring(source FROM 'append_change[(]''([^'']+)'),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, '[ (]OLD[.]((?:"[^"]*")+|[a-z0-9_]+)[:)]', 'g') AS name),
        ARRAY(SELECT (parse_ident(name[1]))[1] FROM regexp_matches(source, ':= OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ARRAY(SELECT DISTINCT (parse_ident(name[1]))[1] FROM regexp_matches(source, ' = OLD[.]((?:"[^"]*")+|[a-z0-9_]+);', 'g') AS name),
        ringfence.array_after(source, 'shown => '), ringfence.array_after(source, 'generated_columns text[[][]] := '),
        ringfence.array_after(source, 'soft_delete_columns text[[][]] := ')
    FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid JOIN pg_class ON pg_class.oid = tgrelid,
        ringfence.without_names(prosrc) AS source
    WHERE tgname = 'ringfence_record' AND pronamespace = 'ringfence'::regnamespace AND NOT relispartition
$$;

CREATE FUNCTION ringfence.shared_timeout_ms() RETURNS text LANGUAGE sql AS $$
    SELECT CASE WHEN clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7
        THEN ringfence.yield_timeout_ms() ELSE '1' END
$$;

CREATE FUNCTION ringfence.is_excluded(relation oid) RETURNS boolean LANGUAGE sql STABLE AS $$
    WITH RECURSIVE tree (member) AS (SELECT relation UNION SELECT inhparent FROM tree JOIN pg_inherits ON inhrelid = member)
    SELECT EXISTS (SELECT FROM tree WHERE ringfence.name_of(member) IN (SELECT table_name FROM ringfence.excluded_tables))
$$;

CREATE FUNCTION ringfence.may_have_altered_tables() RETURNS boolean LANGUAGE sql AS $$
    SELECT current_setting('track_counts') = 'off' OR ringfence.replaced_rows('pg_class'::regclass) + ringfence.replaced_rows('pg_attribute'::regclass)
        + ringfence.replaced_rows('pg_inherits'::regclass) + ringfence.replaced_rows('pg_namespace'::regclass) > 0
$$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_scopes(unleased text[], written ringfence.written_resource[]) RETURNS jsonb LANGUAGE sql AS $$
    SELECT ringfence.refusal('out_of_scope', jsonb_build_object('resource', unleased[1], 'scopes', scopes[:64], 'detail',
        format('the write changes %s, which no scope of the grant covers; acquire a lease that includes %s',
            unleased[1] || CASE WHEN cardinality(unleased) > 1 THEN format(' and %s more', cardinality(unleased) - 1) ELSE '' END,
            array_to_string(scopes[:64], ', '))
        || CASE WHEN EXISTS (SELECT FROM unnest(written) WHERE is_new AND resource = ANY (unleased)) THEN ringfence.advice_on_insertions() ELSE '' END))
    FROM ringfence.scopes_for(unleased, written, 64) AS scopes
$$;

CREATE OR REPLACE FUNCTION ringfence.listed_rows(changes ringfence.row_change[]) RETURNS TABLE (place bigint, item ringfence.row_change, entry jsonb)
LANGUAGE sql STABLE AS $$
    SELECT row_number() OVER (ORDER BY ringfence.distance_of(changed, ringfence.subject()), NOT is_parent, ordinal) - 1,
        changed, ringfence.describe_row(changed, table_name)
    FROM unnest(changes) AS changed JOIN ringfence.protected_tables ON number = table_number WHERE change IS NOT NULL
$$;

CREATE OR REPLACE FUNCTION ringfence.record_commit(attempt jsonb, made bigint) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.store_commit(ringfence.typed_attempt(attempt), (attempt->>'deadline_unix_ms')::bigint, made, NULL, 0)
$$;

CREATE FUNCTION ringfence.close_route(undecided_route text) RETURNS boolean LANGUAGE sql AS $$
    SELECT ringfence.note_repeated_commits(undecided_route)
$$;

CREATE FUNCTION ringfence.is_claimable(message ringfence.outbox, of_claimant text, now_unix_ms bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN message.claimant <> of_claimant AND message.claimed_until_unix_ms > now_unix_ms THEN false
        WHEN message.topic <> 'ringfence/receipts' THEN true
        WHEN message.claimant = of_claimant AND message.key = ringfence.claimed_key(message, message.claimed_until_unix_ms) THEN true
        ELSE coalesce(substring(message.key FROM ' ([0-9]+)$')::bigint, 0) <= now_unix_ms END
$$;

CREATE OR REPLACE FUNCTION ringfence.end_continuation(attempt jsonb) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.abandon(), ringfence.set_state('continued_key', '')
$$;

CREATE FUNCTION ringfence.leave_write() RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.leave()
$$;

CREATE FUNCTION ringfence.statement_source(table_number integer, family text, record_one_row text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format($body$
        DECLARE
            rows_left bigint;
            old_cursor refcursor;
            new_cursor refcursor;
            ignored boolean;
        BEGIN
            IF ringfence.state(%3$L) IS NOT NULL THEN
                IF TG_NARGS = 0 THEN
                    IF TG_LEVEL = 'ROW' AND NOT ringfence.is_guarded() THEN
                        RETURN NULL;
                    END IF;
                ELSIF ringfence.is_guarded() THEN
                    IF ringfence.state(%3$L) = 'skipping' THEN
                        PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, 'ALTERED', NULL, 0),
                            ringfence.set_state(%3$L, 'recorded');
                    END IF;
                    RETURN NULL;
                ELSE
                    ignored := ringfence.set_state(%3$L, 'recorded') IS NULL;
                    IF TG_OP = 'DELETE' THEN
                        rows_left := (SELECT count(*) FROM old_rows);
                    ELSE
                        rows_left := (SELECT count(*) FROM new_rows);
                    END IF;

                    IF rows_left > 256 THEN
                        DECLARE
                            own_jit text := current_setting('jit');
                            own_merge text := current_setting('enable_mergejoin');
                            query text := ringfence.bulk_query(TG_RELID, TG_OP, rows_left);
                            is_recorded boolean;
                        BEGIN
                            IF query IS NOT NULL THEN
                                PERFORM set_config('jit', 'off', true), set_config('enable_mergejoin', 'off', true);
                                EXECUTE query INTO is_recorded;
                                PERFORM set_config('jit', own_jit, true), set_config('enable_mergejoin', own_merge, true);
                            END IF;
                            rows_left := CASE WHEN is_recorded THEN 0 ELSE rows_left END;
                        END;
                    END IF;
                    IF rows_left = 0 THEN
                        RETURN NULL;
                    END IF;

                    IF TG_OP <> 'INSERT' THEN
                        OPEN old_cursor NO SCROLL FOR SELECT * FROM old_rows;
                        FETCH old_cursor INTO OLD;
                    END IF;
                    IF TG_OP <> 'DELETE' THEN
                        OPEN new_cursor NO SCROLL FOR SELECT * FROM new_rows;
                        FETCH new_cursor INTO NEW;
                    END IF;
                END IF;
            ELSIF TG_NARGS > 0 THEN
                ignored := ringfence.set_state('counted_rows', '') IS NULL;
                RETURN NULL;
            END IF;

            LOOP
                %4$s
                IF rows_left IS NULL THEN
                    RETURN NULL;
                END IF;
                rows_left := rows_left - 1;
                IF old_cursor IS NOT NULL THEN
                    IF rows_left > 0 THEN FETCH old_cursor INTO OLD; ELSE CLOSE old_cursor; END IF;
                END IF;
                IF new_cursor IS NOT NULL THEN
                    IF rows_left > 0 THEN FETCH new_cursor INTO NEW; ELSE CLOSE new_cursor; END IF;
                END IF;
                EXIT WHEN rows_left = 0;
            END LOOP;
            RETURN NULL;
        END $body$, table_number, family, 'bulk_' || table_number, record_one_row)
$$;

CREATE OR REPLACE FUNCTION ringfence.is_credential_name(of_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT folded ~ ('(password([12]|again|confirm|confirmation|digest|repeat|salt)?|passwd|passphrase|secret|token(digest)?|'
            '(access|api|private|secret|session)key|(apikey|passwd|password|pwd?|secret|token)hash)$')
        AND folded !~ ('(backward|clientrequest|continuation|continue|cursor|delta|fencing|forward|idempotency|next|page|pagination|paging|'
            'prev|previous|resume|skip|start|starting|sync)token$')
    FROM ringfence.folded_name(of_name) AS folded
$$;

CREATE OR REPLACE FUNCTION ringfence.rows_added_to_subject(table_numbers integer[]) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT sum(value::integer) FROM jsonb_each_text(ringfence.subject_rows())
    WHERE key::integer = ANY (table_numbers)
$$;

CREATE OR REPLACE FUNCTION ringfence.describe_columns(changes ringfence.row_change[], of_table integer) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT ' (' || array_to_string(names[:5], ', ') || CASE
        WHEN cardinality(names) > 5 THEN ' and other columns'
        WHEN ringfence.changed_rows() > 500 THEN ' and possibly other columns' ELSE '' END || ')'
    FROM (SELECT ARRAY(SELECT DISTINCT unnest(changed_columns) COLLATE "C" FROM unnest(changes) WHERE table_number = of_table AND change = 'updated' ORDER BY 1))
        AS updated (names)
    WHERE names <> '{}'
$$;

CREATE OR REPLACE FUNCTION ringfence.can_ask_for_resources(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(attempt #> '{grant,judges_rows}' = 'true' AND attempt->'summary' IS DISTINCT FROM 'true' AND attempt->>'deadline_ms' IS NULL
        AND (attempt #>> '{approval,summary}' IS NULL OR ringfence.binds_resources(attempt))
        AND ringfence.is_open(attempt) AND ringfence.write_depth() = 0, false)
$$;

CREATE OR REPLACE FUNCTION ringfence.has_triggers(relation regclass, table_number integer) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT bool_and(CASE WHEN ringfence.takes_statement_triggers(relation) THEN 6 ELSE 3 END = (
        SELECT count(*) FROM pg_trigger WHERE tgrelid = member AND CASE tgname
            WHEN 'ringfence_yield' THEN tgenabled IN ('A', 'O')
            ELSE tgenabled = 'A' AND tgfoid = to_regproc('ringfence.record_' || table_number) END))
    FROM (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AS tree (member)
$$;

CREATE OR REPLACE FUNCTION ringfence.written_columns(changes ringfence.row_change[])
RETURNS TABLE (table_number integer, change text, name text, relation oid, column_number smallint, code text) LANGUAGE sql STABLE AS $$
    SELECT table_number, change, name, attrelid, attnum, concat(table_number, left(change, 1), attnum)
    FROM (SELECT DISTINCT table_number, change, jsonb_object_keys(new_digests) AS name FROM unnest(changes) WHERE change IS NOT NULL) AS written
    JOIN ringfence.installed_recorders() ON number = table_number JOIN pg_attribute ON attrelid = relation AND attname = name
$$;

CREATE OR REPLACE FUNCTION ringfence.seal_marks(changes ringfence.row_change[]) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'unbound=' || string_agg(place || ':' || marks, ',' ORDER BY place)
    FROM ringfence.listed_rows(changes) JOIN ringfence.protected_tables ON number = (item).table_number,
        LATERAL (SELECT concat_ws('.', CASE WHEN (item).change = 'inserted' AND (item).unbound && ringfence.template_columns(template) THEN 'r' END,
                string_agg((ordinality - 1)::text, '.' ORDER BY ordinality))
            FROM jsonb_array_elements(entry->'columns') WITH ORDINALITY WHERE value->>'name' = ANY ((item).unbound)) AS marked (marks)
    WHERE marks <> '' AND (item).change <> 'deleted'
$$;

CREATE FUNCTION ringfence.is_secret_key(of_relation regclass, of_columns text[], of_name text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN NOT ringfence.is_credential_name(of_name) THEN false
        WHEN folded !~ '(token|hash|digest|salt)$' OR folded ~ '(^|access|api|auth|bearer|invite|refresh|reset|session)token$' THEN true
        ELSE NOT EXISTS (SELECT FROM ringfence.installed_recorders() WHERE relation = of_relation AND columns @> of_columns) END
    FROM ringfence.folded_name(of_name) AS folded
$$;

CREATE OR REPLACE FUNCTION ringfence.bound_values(changes ringfence.row_change[], free text[])
RETURNS TABLE (row_index bigint, name text, value text, can_differ boolean, target bigint)
LANGUAGE sql STABLE SET enable_nestloop = off SET jit = off AS $$
    WITH RECURSIVE columns AS MATERIALIZED (SELECT *, code = ANY (free) AS is_free FROM ringfence.written_columns(changes)),
    written AS MATERIALIZED (
        SELECT row_index, change, name, digest, relation, column_number, coalesce(is_free AND digest IS NOT NULL, false) AS is_free
        FROM (SELECT ordinality AS row_index, table_number, change, key AS name, value AS digest
            FROM unnest(changes) WITH ORDINALITY, jsonb_each_text(new_digests) WHERE change IS NOT NULL) AS noted
        LEFT JOIN columns USING (table_number, change, name)),
    links AS MATERIALIZED (
        SELECT conrelid, own_number, confrelid, other_number FROM pg_constraint, unnest(conkey, confkey) AS pair (own_number, other_number)
        WHERE contype = 'f' AND conrelid IN (SELECT relation FROM columns)),
    copies (row_index, change, relation, column_number, digest, target) AS (
        SELECT NULL::bigint, change, relation, column_number, digest, min(row_index) FROM written
        WHERE is_free AND (relation, column_number) IN (SELECT confrelid, other_number FROM links)
        GROUP BY change, relation, column_number, digest HAVING count(*) = 1
        UNION
        SELECT own.row_index, own.change, own.relation, own.column_number, own.digest, other.target
        FROM copies AS other JOIN links ON (confrelid, other_number) = (other.relation, other.column_number)
        JOIN written AS own ON (own.relation, own.column_number, own.digest) = (conrelid, own_number, other.digest)
        WHERE other.change = 'inserted')
    SELECT row_index, name, CASE WHEN target IS NOT NULL THEN 'new row' WHEN is_free THEN 'free' ELSE digest END, is_free OR target IS NOT NULL, target
    FROM written LEFT JOIN (SELECT row_index, column_number, min(target) AS target FROM copies GROUP BY 1, 2) AS linked USING (row_index, column_number)
$$;

-- END GENERATED

-- The timeline gets its new form, unless the database may be a copy that the old form could not show. A copy from a template is newer than
-- its tables. A dump creates all tables before any index, and one that was restored elsewhere has another start time.
UPDATE ringfence.history SET timeline = replace(timeline, '@', concat('/', ringfence.database_identity(), '@'))
WHERE timeline ~ '^[^/]*/[^/]*$'
    AND (SELECT oid FROM pg_database WHERE datname = current_database()) < 'ringfence.history'::regclass::oid
    AND ('ringfence.lives_pkey'::regclass::oid < 'ringfence.operations'::regclass::oid
        OR split_part(timeline, '@', 2) = split_part(ringfence.timeline(), '@', 2));

-- Regenerates the recorders and adds the statement triggers, for the largest tables first. A table that this skips keeps working as it
-- is, until the next `protect` or `protect_schema`.
--
-- The recorders need no lock, but agents are waiting for the migration, so that part stops after 2 s. A table's lock lasts until the
-- commit, so the triggers come last, wait for each only briefly, and stop after 0.4 s. No row can change under that lock, so the new
-- triggers outdate no read.
DO $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    recorder record;
    current_recorders integer[] := '{}';
    deadline timestamptz;
BEGIN
    FOR recorder IN
        SELECT installed.* FROM ringfence.installed_recorders() AS installed JOIN ringfence.protected_tables USING (number)
        JOIN pg_class ON oid = relation
        WHERE pg_has_role(owner, 'USAGE') AND table_name = ringfence.name_of(relation) ORDER BY relpages DESC, number
    LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '2 s');
        EXIT WHEN clock_timestamp() > deadline;
        CONTINUE WHEN NOT ringfence.has_same_key(recorder.relation, recorder.number, recorder.family, recorder.columns);
        PERFORM ringfence.refresh_columns(recorder.relation);
        PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, recorder.columns,
            recorder.ignore, recorder.independent, recorder.show, recorder.generated);
        current_recorders := current_recorders || recorder.number;
    END LOOP;

    SET LOCAL lock_timeout = 50;
    deadline := NULL;
    FOR recorder IN
        SELECT number, relation FROM ringfence.installed_recorders() JOIN pg_class ON oid = relation
        WHERE number = ANY (current_recorders) AND ringfence.takes_statement_triggers(relation) ORDER BY relpages DESC, number
    LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '0.4 s');
        EXIT WHEN clock_timestamp() > deadline;
        BEGIN
            EXECUTE format('LOCK TABLE ONLY %s', recorder.relation);
            -- The next guarded write must still notice an earlier change of the layout.
            PERFORM FROM ringfence.protected_tables
            WHERE number = recorder.number AND NOT ringfence.is_new_layout(layout, ringfence.layout_of(recorder.relation));
            CONTINUE WHEN NOT FOUND;

            EXECUTE format('DROP TRIGGER ringfence_record ON %s;', recorder.relation)
                || ringfence.statement_triggers_script(recorder.relation, recorder.number);
            UPDATE ringfence.protected_tables SET layout = ringfence.layout_of(recorder.relation) WHERE number = recorder.number;
        EXCEPTION WHEN lock_not_available OR deadlock_detected OR object_in_use OR insufficient_privilege THEN
            NULL;
        END;
    END LOOP;
    PERFORM set_config('lock_timeout', own_timeout, true);
END $$;

INSERT INTO ringfence.migrations VALUES (26);
