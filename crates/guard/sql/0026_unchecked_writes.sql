-- Notices more of the writes and restores that could lose an edit. `../schema/` explains the tables and functions.

ALTER TABLE ringfence.history ADD COLUMN repeated_commits text[] NOT NULL DEFAULT '{}';

-- Lets a lease on a subtree skip the older marks. People's writes do not use this table. An operator may have built the index concurrently.
CREATE INDEX IF NOT EXISTS marks_by_fence ON ringfence.marks
    ((cluster || ' ' || tenant || ' ' || split_part(scope, '/', 1)), greatest(exclusive, shared, optimistic));

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

DROP FUNCTION ringfence.overlapping;
DROP FUNCTION ringfence.is_over;
DROP FUNCTION ringfence.complete;
DROP FUNCTION ringfence.insert_record;
DROP FUNCTION ringfence.track_passed;
DROP FUNCTION ringfence.is_truncated;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 26 $$;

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
    RETURN ringfence.state('write');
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

CREATE FUNCTION ringfence.database_identity() RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    database_oid text := (SELECT oid FROM pg_database WHERE datname = current_database());
BEGIN
    RETURN concat(database_oid, '/', (pg_control_system()).system_identifier);
EXCEPTION WHEN OTHERS THEN
    RETURN database_oid;
END $$;

CREATE OR REPLACE FUNCTION ringfence.timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN CASE WHEN NOT pg_is_in_recovery()
        THEN concat(ringfence.server_timeline(), '/', 'ringfence.history'::regclass::oid, '/', ringfence.database_identity(), '@',
            (1000 * date_part('epoch', pg_postmaster_start_time()))::bigint) END;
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
        marks := ringfence.overlapping(of_cluster, of_tenant, entry.s, of_fence);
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

CREATE OR REPLACE FUNCTION ringfence.is_newer_below(
    of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM unnest(low, high, modes) AS below (low, high, mode), ringfence.newer_below(of_cluster, of_tenant, of_fence, below.low, below.high)
        WHERE exclusive > of_fence OR (shared > of_fence AND mode <> 's') OR (optimistic > of_fence AND mode <> 'o'));
END $$;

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
        SELECT jsonb_object_agg(item, jsonb_build_array(part.id, part.changed_at, actor, run, later_weight))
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
        WHERE transaction_id = own_id AND depth = of_depth AND resource IS NOT NULL AND operation <> 'RULES' GROUP BY resource, family);
    IF has_added THEN
        PERFORM ringfence.set_state('write', jsonb_set(state, '{inserted}', inserted || jsonb_object_agg(resource, true))::text)
        FROM unnest(written) WHERE is_new HAVING count(*) > 0;
    END IF;

    ignored := ringfence.lock_resources(written) IS NULL;
    RETURN ringfence.check_written(state, written);
END $$;

CREATE FUNCTION ringfence.may_have_missed(header text, written ringfence.written_resource[]) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    known text[] := ringfence.state('subject_read');
    subject text := known[2];
    snapshot txid_snapshot := known[3];
    of_writer uuid := known[4];
    known_restore bigint := known[5];
    item ringfence.written_resource := written[1];
BEGIN
    IF (cardinality(written) = 1 AND header = known[1] AND item.resource = subject AND snapshot IS NOT NULL) IS NOT TRUE THEN
        RETURN true;
    END IF;
    RETURN NOT EXISTS (SELECT FROM ringfence.history WHERE is_only_row AND restored_unix_ms IS NOT DISTINCT FROM known_restore)
        OR EXISTS (SELECT FROM ringfence.changes
            WHERE resource = ANY (ARRAY[subject, item.family]) AND transaction_id >= txid_snapshot_xmin(snapshot)
                AND NOT txid_visible_in_snapshot(transaction_id, snapshot) AND (resource = subject AND writer = of_writer) IS NOT TRUE);
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean;
    result record;
    matched text;
    has_changed boolean;
BEGIN
    IF attempt->>'approval' IS NULL AND NOT ringfence.may_have_missed(attempt->>'positions', written) THEN
        RETURN NULL;
    END IF;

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
                ringfence.describe_change(attempt->>'positions', result.resources) || ' after the read on which this write is based'),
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
                    || ' after the read on which the approval is based, so the write needs a new approval'),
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

CREATE FUNCTION ringfence.position_for(resource text, general text[], direct jsonb) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(direct->>resource, CASE WHEN cardinality(general) = 1 THEN general[1] END)
$$;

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
    ELSIF NOT EXISTS (SELECT FROM pg_constraint WHERE condeferrable AND connamespace <> 'ringfence'::regnamespace) THEN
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
        WITH RECURSIVE tree (id, member, depth) AS (
            SELECT oid, oid, 0 FROM pg_class
            WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND relnamespace <> 'ringfence'::regnamespace
                AND (ringfence.replaced_rows('pg_namespace'::regclass) > 0 OR oid = ANY (ARRAY(SELECT relation FROM pg_locks
                    WHERE locktype = 'relation' AND pid = pg_backend_pid() AND mode = 'AccessExclusiveLock')))
            UNION ALL
            SELECT id, inhparent, depth + 1 FROM tree JOIN pg_inherits ON inhrelid = member JOIN pg_class ON oid = member WHERE relispartition),
        named AS (
            SELECT id, array_agg(format('%I.%I', nspname, relname) ORDER BY depth) AS names,
                bool_or(EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e')) AS is_of_extension
            FROM tree JOIN pg_class ON pg_class.oid = member JOIN pg_namespace ON pg_namespace.oid = relnamespace GROUP BY id)
        SELECT jsonb_object_agg(id, jsonb_build_object('tree', names,
            'is_protected', EXISTS (SELECT FROM pg_trigger WHERE tgrelid = id AND ringfence.is_row_trigger(tgname, tgtype)),
            'shape', jsonb_build_object('name', names[1], 'file', relfilenode, 'parents', ARRAY(SELECT inhparent FROM pg_inherits WHERE inhrelid = id),
                'columns', (SELECT jsonb_object_agg(attname, attnum) FROM pg_attribute WHERE attrelid = id AND NOT attisdropped))))
        FROM named JOIN pg_class ON oid = id WHERE NOT is_of_extension);
END $$;

CREATE FUNCTION ringfence.remember_shapes() RETURNS refcursor LANGUAGE plpgsql AS $$
DECLARE
    shapes refcursor;
BEGIN
    OPEN shapes SCROLL FOR SELECT ringfence.table_shapes();
    RETURN shapes;
END $$;

CREATE FUNCTION ringfence.check_shapes(state jsonb) RETURNS void LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    shapes refcursor := state->>'shapes';
    earlier jsonb;
    present jsonb;
    replaced jsonb;
BEGIN
    IF shapes IS NULL OR (current_setting('track_counts')::boolean
        AND ringfence.replaced_rows('pg_class'::regclass) + ringfence.replaced_rows('pg_attribute'::regclass)
            + ringfence.replaced_rows('pg_inherits'::regclass) + ringfence.replaced_rows('pg_namespace'::regclass) = 0)
    THEN
        RETURN;
    END IF;

    FETCH FIRST FROM shapes INTO earlier;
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
    name text;
    ignored boolean;
BEGIN
    IF NOT state ? 'counters' THEN
        RETURN;
    END IF;
    ignored := ringfence.check_shapes(state) IS NULL;

    FOR written IN SELECT * FROM ringfence.written_tables() WHERE relkind = 'r' AND relpersistence <> 't' ORDER BY oid LOOP
        CONTINUE WHEN EXISTS (SELECT FROM pg_trigger WHERE tgrelid = written.oid AND ringfence.is_row_trigger(tgname, tgtype));
        CONTINUE WHEN counts_rows AND ringfence.replaced_rows(written.oid) <= coalesce((state->'counters'->>written.oid::text)::bigint, 0);
        CONTINUE WHEN EXISTS (SELECT FROM (SELECT written.oid UNION SELECT relid FROM pg_partition_ancestors(written.oid)) AS tree (member)
            WHERE ringfence.name_of(member) IN (SELECT table_name FROM ringfence.excluded_tables)
                OR EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = member AND deptype = 'e'));

        name := ringfence.name_of(coalesce(pg_partition_root(written.oid), written.oid));
        IF NOT counts_rows THEN
            RAISE 'the guard cannot tell how the write changes %, which is not protected; turn track_counts on, or protect or exclude that table',
                name USING ERRCODE = 'RF500';
        END IF;
        PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
            'the write updates or deletes rows of %s, which is not protected, so it could overwrite an edit; the service''s owner must protect '
            'that table, or run SELECT ringfence.exclude(%1$L) if agents may change it unchecked', name))));
    END LOOP;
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

CREATE OR REPLACE FUNCTION ringfence.note_row(
    table_number integer, operation text, relation oid, old_place tid, new_place tid, old_resource text, new_resource text,
    old_row anyelement, new_row anyelement, sets_independent boolean, shown text[], row_key bytea DEFAULT NULL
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
        is_changed, sets_independent, shown, changed_columns, old_values, new_values, row_key, new_digests);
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
                bool_and(operation = 'RULES') AS is_ignored
            FROM ringfence.unchecked_changes
            WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL
                AND (needs_grant OR operation = 'RULES' OR (resource = subject AND operation <> 'UNCHANGED'))
            GROUP BY resource, table_number),
        noted AS (
            SELECT resource, min(family) AS family, coalesce(min(number) FILTER (WHERE decides), min(parent_number)) AS table_number,
                coalesce(sum(added_rows) FILTER (WHERE decides), 0) AS added, bool_or(decides AND has_added) AS has_added,
                bool_and(parents = 1) OR ringfence.is_parentless(resource) AS has_one_row, bool_and(is_ignored) AS is_ignored,
                array_remove(ARRAY[CASE WHEN bool_or(added_rows > 0) THEN 'create' END, CASE WHEN bool_or(added_rows < 0) THEN 'delete' END], NULL)
                    AS part_actions
            FROM by_table JOIN tables USING (number), LATERAL (SELECT is_parent OR parents = 0 OR ringfence.is_parentless(resource)) AS role (decides)
            GROUP BY resource),
        judged AS MATERIALIZED (
            SELECT *, CASE
                WHEN added > 0 THEN CASE WHEN has_one_row THEN 'create' WHEN (ringfence.find_rows(resource)).row_count <= added THEN 'create' ELSE 'edit' END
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

CREATE OR REPLACE FUNCTION ringfence.judge(attempt jsonb) RETURNS jsonb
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

        IF right(of_key, 5) = '.undo' AND of_key ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$' THEN
            RETURN ringfence.refusal('action_not_permitted', jsonb_build_object('compensation', true, 'detail',
                'this key belongs to the compensation of a saga, which is no longer supported; check the resource, '
                'undo the step with a write under a new key, and resolve the saga'));
        END IF;

        IF attempt->>'undecided_route' = ANY (past.repeated_commits) THEN
            RETURN ringfence.lack_of_atomic(attempt->>'undecided_route');
        END IF;

        IF has_summary THEN
            IF is_external OR attempt->'compare' IS DISTINCT FROM 'true' OR NOT past.has_protected_tables THEN
                RAISE 'a summary needs compare and a protected table, and cannot undo an external effect; call ringfence.protect, or remove summary'
                    USING ERRCODE = 'RF500';
            END IF;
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

        IF past.has_protected_tables THEN
            protection := CASE WHEN has_summary AND attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)
                THEN ringfence.compare_reads(attempt || '{"positions": ""}') - 'position' ELSE ringfence.compare_reads(attempt) END;
            IF protection->>'verdict' = 'refused' THEN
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
        IF (CASE WHEN attempt ? 'record_deferred' THEN true
            ELSE ringfence.claim(attempt, (verdict->>'begun')::integer, verdict, now_unix_ms) END)
        THEN
            ignored := ringfence.set_state('admitted',
                concat_ws(E'\n', ringfence.state('admitted'), of_resource)) IS NULL;
            IF past.has_protected_tables THEN
                ignored := ringfence.resume(attempt, protection);
            END IF;
            IF has_summary THEN
                PERFORM ringfence.begin_summary(verdict->'needs_approval' = 'true');
            END IF;
            RETURN verdict;
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION ringfence.enter(attempt jsonb, spelling text, version bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    of_cluster text := attempt #>> '{grant,iss}';
    of_tenant text := attempt #>> '{grant,tenant}';
    of_resource text := attempt->>'resource';
    enclosing text := ringfence.state('deferred');
    deferral jsonb := CASE WHEN enclosing IS NULL AND coalesce(attempt->>'deadline_ms', attempt->>'business_key', attempt->>'approval') IS NULL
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
        EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
        ignored := ringfence.set_state('deferred', concat_ws(' ', of_cluster, of_tenant, of_resource)) IS NULL;
    END IF;
    IF version IS NULL OR verdict ? 'protected' THEN
        RETURN verdict || deferral;
    END IF;
    SELECT changed_to INTO highest FROM ringfence.operations
    WHERE cluster = of_cluster AND tenant = of_tenant AND resource = of_resource AND changed_fields IS NOT NULL
    ORDER BY changed_to DESC LIMIT 1;
    RETURN verdict || deferral || jsonb_build_object('is_latest', NOT FOUND OR coalesce(highest <= version, false));
END $$;

CREATE OR REPLACE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := jsonb_build_object('attempt', attempt, 'verdict', verdict);
    depth integer := 0;
    writer text := verdict->>'writer';
    lock_timeout_ms text := ringfence.set_state('lock_timeout', ringfence.yield_timeout_ms());
    ignored boolean;
BEGIN
    IF ringfence.open_key() <> attempt->>'key' THEN
        IF ringfence.has_summary() AND attempt->'summary' IS DISTINCT FROM 'true' THEN
            PERFORM ringfence.reject(ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
                'a route with `summary` makes a write to %s, whose route has not promised that a rollback undoes it; '
                'ask the service''s owner to declare both alike', attempt->>'resource'))));
        END IF;
        depth := ringfence.write_depth() + 1;
        state := state || jsonb_build_object('outer', ringfence.saved_write());
        writer := coalesce(ringfence.writer(), writer);
    ELSIF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;

    IF attempt->'check_tables' = 'true' THEN
        state := state || jsonb_build_object('counters', ringfence.table_counters(), 'shapes', ringfence.remember_shapes());
    END IF;

    ignored := ringfence.set_state('has_rules', CASE WHEN ringfence.row_rules(attempt) IS NULL THEN '' ELSE 'on' END) IS NULL;
    ignored := concat(ringfence.set_state('write', state::text), ringfence.set_state('depth', depth::text),
        ringfence.set_state('subject', coalesce(verdict->>'subject', attempt->>'resource')),
        ringfence.set_state('subject_state', ''), ringfence.set_state('subject_rows', '{}'),
        ringfence.set_state('run', attempt #>> '{grant,sub}'),
        ringfence.set_state('open_key', attempt->>'key'), ringfence.set_state('writer', coalesce(writer, '')),
        ringfence.set_state('summary', ''), ringfence.set_state('checks_positions', CASE WHEN ringfence.checks_positions(attempt) THEN 'on' ELSE '' END)) IS NULL;

    IF verdict->'protected' = 'true' OR ringfence.checks_positions(attempt) THEN
        ignored := set_config('lock_timeout', lock_timeout_ms, true) IS NULL;
    END IF;
    RETURN true;
END $$;

CREATE FUNCTION ringfence.attempt_of(handle text, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    parts jsonb := handle;
BEGIN
    RETURN (parts->'attempt') || jsonb_strip_nulls(jsonb_build_object('deadline_unix_ms', parts #> '{verdict,deadline_unix_ms}', 'now_unix_ms', now_unix_ms));
END $$;

CREATE FUNCTION ringfence.verdict_of(handle text) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$ SELECT handle::jsonb->'verdict' $$;

CREATE OR REPLACE FUNCTION ringfence.check_so_far() RETURNS void LANGUAGE plpgsql SET jit = off AS $$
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
    IF ringfence.open_key() IS NOT NULL THEN
        ignored := ringfence.check_tables(ringfence.current_write()) IS NULL;
    END IF;

    IF ringfence.open_key() IS NULL
        OR NOT (ringfence.has_changed_subject() OR ringfence.has_notes())
    THEN
        RETURN;
    END IF;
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
        conflict := ringfence.check_written(state, written);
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
        WHERE transaction_id = own_id AND depth = of_depth AND earlier_checks >= checks AND resource IS NOT NULL AND operation <> 'RULES'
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
    IF NOT EXISTS (SELECT FROM ringfence.written_tables()) THEN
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
    PERFORM ringfence.record_commit(attempt, made);

    RETURN jsonb_build_object('key', attempt->'key', 'write', state, 'result', result, 'weight', weight,
        'ids', ringfence.earlier_ids() || txid_current(), 'is_closed', ringfence.is_sealed(),
        'latest', CASE WHEN attempt->'compare' IS DISTINCT FROM 'true' THEN ringfence.latest_change(attempt) END,
        'deferred', concat_ws(' ', attempt #>> '{grant,iss}', attempt #>> '{grant,tenant}', attempt->>'resource'),
        'admitted', ringfence.state('admitted'));
END $$;

CREATE OR REPLACE FUNCTION ringfence.record_commit(attempt jsonb, made bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    now_unix_ms bigint := ringfence.now_of(attempt);
    is_external boolean := attempt->>'deadline_ms' IS NOT NULL;
BEGIN
    IF ringfence.state('deferred') IS NOT NULL THEN
        PERFORM ringfence.abandon();
        PERFORM ringfence.claim(attempt, 1, '{}', now_unix_ms) WHERE NOT ringfence.is_continued(attempt);
    END IF;

    UPDATE ringfence.operations SET without_answer = CASE WHEN is_external THEN without_answer ELSE 'partial' END,
        deadline_unix_ms = CASE WHEN is_external THEN deadline_unix_ms ELSE now_unix_ms + 30000 END,
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN '[]'::jsonb END
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown')
        AND (NOT is_external OR deadline_unix_ms = coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms));
    IF NOT FOUND THEN
        PERFORM ringfence.reject_resolved();
    END IF;
END $$;

CREATE OR REPLACE FUNCTION ringfence.continue_write(earlier jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    state jsonb := nullif(earlier->'write', 'null');
    own_timeout text := current_setting('lock_timeout');
BEGIN
    PERFORM ringfence.set_state('continued_key', earlier->>'key'), ringfence.set_state('earlier', (earlier - 'write')::text),
        ringfence.set_state('earlier_ids', translate(earlier->>'ids', '[]', '{}')),
        ringfence.set_state('admitted', coalesce(earlier->>'admitted', '')), ringfence.set_state('deferred', earlier->>'deferred');
    EXECUTE 'DECLARE ringfence_unfinished NO SCROLL CURSOR WITH HOLD FOR SELECT ringfence.reject_commit()';
    IF state IS NULL THEN
        RETURN;
    END IF;

    PERFORM ringfence.resume(state->'attempt', state->'verdict');
    PERFORM ringfence.set_state('write', (ringfence.current_write()
        || jsonb_strip_nulls(jsonb_build_object('created', state->'created', 'inserted', state->'inserted',
            'approved', state->'approved', 'passed_stops', state->'passed_stops')))::text);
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

CREATE OR REPLACE FUNCTION ringfence.end_continuation(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT ringfence.is_guarded() AND EXISTS (SELECT FROM ringfence.written_tables()) THEN
        PERFORM ringfence.recheck(attempt);
    END IF;
    PERFORM FROM ringfence.operations
    WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}' AND principal = attempt #>> '{grant,principal}'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown') FOR UPDATE;
    IF NOT FOUND THEN
        PERFORM ringfence.reject_resolved();
    END IF;
    PERFORM ringfence.abandon(), ringfence.set_state('continued_key', '');
END $$;

CREATE FUNCTION ringfence.stored_topics(topic text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN topic = 'ringfence/receipts' THEN '{ringfence/receipts, ringfence/receipts/2}' ELSE ARRAY[topic] END
$$;

CREATE FUNCTION ringfence.claimed_key(message ringfence.outbox, until_unix_ms bigint) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN message.topic = 'ringfence/receipts' THEN split_part(message.key, ' ', 1) || coalesce(' ' || until_unix_ms::text, '') ELSE message.key END
$$;

CREATE OR REPLACE FUNCTION ringfence.finish(
    attempt jsonb, of_status integer, of_headers jsonb DEFAULT '[]', of_body bytea DEFAULT '',
    of_state text DEFAULT 'succeeded', of_reference text DEFAULT NULL, times integer DEFAULT NULL,
    made bigint DEFAULT NULL, fields jsonb DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    IF ringfence.is_open(attempt) THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    IF ringfence.is_continued(attempt) THEN
        PERFORM ringfence.end_continuation(attempt);
    END IF;
    UPDATE ringfence.operations SET state = of_state, reference = coalesce(of_reference, reference),
        changed_to = made, changed_fields = CASE WHEN made IS NOT NULL THEN fields END,
        status = of_status, headers = CASE WHEN of_status IS NOT NULL THEN of_headers END,
        body = CASE WHEN of_status IS NOT NULL THEN of_body END,
        without_answer = CASE WHEN of_status IS NULL AND of_state <> 'unknown' THEN 'too_large' END,
        ended_unix_ms = CASE WHEN of_state <> 'unknown' THEN ringfence.now_of(attempt) END,
        continuation = CASE WHEN of_state = 'unknown' THEN continuation END
    WHERE cluster = claims->>'iss' AND tenant = claims->>'tenant' AND principal = claims->>'principal'
        AND key = attempt->>'key' AND state || '' IN ('running', 'unknown') AND begun = coalesce(times, begun)
        AND deadline_unix_ms IS NOT DISTINCT FROM coalesce((attempt->>'deadline_unix_ms')::bigint, deadline_unix_ms);
    RETURN FOUND;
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
DECLARE
    ignored boolean;
BEGIN
    IF ringfence.is_continued(attempt) THEN
        RETURN ringfence.finish(attempt, of_status, of_headers, of_body, of_state, of_reference, made => made, fields => fields);
    END IF;
    IF ringfence.is_open(attempt) THEN
        PERFORM CASE of_state WHEN 'succeeded' THEN ringfence.settle(attempt) IS NULL ELSE ringfence.end_write() IS NULL END;
    END IF;
    ignored := ringfence.insert_record(attempt, of_status, of_headers, of_body, of_state, made, fields, of_reference);
    RETURN ringfence.abandon();
END $$;

CREATE FUNCTION ringfence.insert_record(
    attempt jsonb, of_status integer, of_headers jsonb, of_body bytea, of_state text, made bigint, fields jsonb,
    of_reference text DEFAULT NULL
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    claims jsonb := attempt->'grant';
BEGIN
    INSERT INTO ringfence.operations (cluster, tenant, principal, key, fingerprint, resource, action, run, lease, fence, state, status,
        headers, body, without_answer, ended_unix_ms, changed_to, changed_fields, account, reference)
    VALUES (claims->>'iss', claims->>'tenant', claims->>'principal', attempt->>'key', attempt->>'fingerprint', attempt->>'resource',
        attempt->>'action', claims->>'sub', claims->>'lease', (claims->>'fence')::bigint, of_state, of_status, of_headers, of_body,
        CASE WHEN of_status IS NULL THEN 'too_large' END, ringfence.now_of(attempt), made, CASE WHEN made IS NOT NULL THEN fields END,
        attempt->>'account', of_reference);
    RETURN true;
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
    IF ringfence.open_key() IS NOT NULL AND split_part(ringfence.state('deferred'), ' ', 3) = (CASE
        WHEN ringfence.has_summary() THEN ringfence.current_write() #>> '{attempt,resource}'
        ELSE ringfence.subject() END)
    THEN
        PERFORM ringfence.end_write();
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

CREATE OR REPLACE FUNCTION ringfence.compare_version(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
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

    ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || resource, 0)) IS NULL;
    total := ringfence.sum_changes(resource, tables.families);
    IF total.records = 0 OR NOT coalesce(expected ? total.version::text, false) THEN
        own_timeout := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', ringfence.yield_timeout_ms(), true) IS NULL;
        SELECT stored_name, row_count > 0 INTO subject, is_found FROM ringfence.find_rows(resource, needs_count => false);
        ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
    END IF;
    IF NOT is_found AND total.records = 0 AND NOT tables.is_exact THEN
        RETURN '{"tracked": true}';
    END IF;

    IF subject <> resource THEN
        ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || subject, 0)) IS NULL;
        rejection := ringfence.lack_of_cover(attempt, subject);
        IF rejection IS NOT NULL AND (is_found OR expected->>0 IS NOT NULL) THEN
            RETURN rejection;
        ELSIF rejection IS NOT NULL THEN
            subject := resource;
        END IF;
        total := ringfence.sum_changes(subject, tables.families);
    END IF;

    version := CASE WHEN is_found OR (subject IS NOT NULL AND expected->>0 IS NOT NULL) THEN total.version END;
    IF attempt->'compare' = 'true' AND NOT (CASE WHEN version IS NULL THEN expected = '[]' ELSE expected ? version::text END) THEN
        RETURN ringfence.stale_version(resource, version, attempt);
    END IF;
    subject := coalesce(subject, resource);
    IF total.records > 16 AND attempt->>'positions' IS NULL AND ringfence.writer() IS NULL THEN
        PERFORM ringfence.compact(subject, independent => is_independent) FROM ringfence.changes
        WHERE changes.resource = subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
END $$;

CREATE OR REPLACE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    is_checked boolean := coalesce(attempt->>'check_positions', 'false') <> 'false';
    is_effect boolean := is_checked AND attempt->>'deadline_ms' IS NOT NULL;
    verdict jsonb;
    subject text;
    sent record;
    own ringfence.written_resource[];
    is_outdated boolean;
    database_id text;
    restored_unix_ms bigint;
    rejection jsonb;
    ignored boolean;
BEGIN
    IF is_effect THEN
        PERFORM ringfence.wait_for_rows(attempt);
    END IF;
    verdict := ringfence.compare_version(attempt);
    subject := verdict->>'subject';
    IF verdict->>'verdict' = 'refused' THEN
        RETURN verdict;
    END IF;

    IF is_effect AND attempt->'compare' IS DISTINCT FROM 'true' THEN
        is_checked := subject IS NOT NULL AND attempt->>'positions' IS NOT NULL;
        IF NOT is_checked AND verdict->>'version' IS NOT NULL THEN
            RAISE 'an external effect on the protected resource % cannot be checked, because the service returns no read positions; '
                'declare the route `protected`, or set `positions` to false if the effect depends on no read', subject USING ERRCODE = 'RF500';
        END IF;
    END IF;
    IF attempt->>'positions' IS NULL AND NOT is_checked THEN
        RETURN coalesce(ringfence.check_shared(attempt, is_admitted => false), verdict);
    END IF;
    sent := ringfence.parse_positions(attempt->>'positions');
    SELECT history.database_id, history.restored_unix_ms INTO database_id, restored_unix_ms FROM ringfence.history WHERE is_only_row;

    IF is_checked THEN
        IF (CASE WHEN is_effect THEN attempt->'disregards_independent' = 'true' ELSE attempt->'compare' IS DISTINCT FROM 'true' END) THEN
            RAISE 'check_positions needs compare, and an external effect cannot disregard independent columns' USING ERRCODE = 'RF500';
        END IF;
        IF NOT sent.is_valid THEN
            RETURN ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
                '`Ringfence-Read-Position` is invalid; send the values from the service''s responses, with at most 64 direct reads and 8,192 bytes'));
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
        is_outdated := strpos(',' || translate(attempt->>'positions', E' \t', ''), ',' || subject || ';0=') > 0;
        IF is_outdated OR (CASE WHEN is_effect THEN subject IS NOT NULL ELSE verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' END) THEN
            FOR place IN 0..jsonb_array_length(verdict->'families') - 1 LOOP
                own := own || (subject, verdict->'families'->>place, verdict->>'version' IS NULL, false)::ringfence.written_resource;
            END LOOP;
            ignored := ringfence.set_state('subject_read', ARRAY[attempt->>'positions', subject,
                ringfence.snapshot_of(ringfence.position_for(subject, sent.general, sent.direct), ringfence.epoch())::text,
                sent.writer, restored_unix_ms::text]::text) IS NULL;
            rejection := ringfence.lack_of_read(CASE WHEN is_outdated
                THEN jsonb_set(attempt, '{positions}', to_jsonb(replace(attempt->>'positions', coalesce(sent.writer, ''), repeat('0', 32))))
                ELSE attempt END, own);
        END IF;
    END IF;

    rejection := coalesce(rejection, ringfence.check_shared(attempt, is_admitted => false));

    IF NOT ringfence.is_of_database(sent.general[1], database_id) THEN
        sent.general := '{}';
    END IF;
    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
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

    RETURN (
        SELECT coalesce(jsonb_agg(name ORDER BY place) FILTER (WHERE bytes <= 1016), '[]')
            || CASE WHEN is_partial OR max(bytes) > 1016 THEN '["*"]'::jsonb ELSE '[]' END
        FROM (
            SELECT name, min(place) AS place, sum(octet_length(name) + 4) OVER (ORDER BY min(place)) AS bytes
            FROM jsonb_array_elements_text((names || others) - '*') WITH ORDINALITY AS listed (name, place)
            WHERE NOT coalesce(written->'changes' @> jsonb_build_array(jsonb_build_object('resource', name, 'kind', 'created')), false)
            GROUP BY name) AS sized)::text;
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

CREATE OR REPLACE FUNCTION ringfence.settle(attempt jsonb) RETURNS jsonb
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    state jsonb;
    result jsonb := '{"protected": false, "version": null}';
    created text;
    has_summary boolean := ringfence.has_summary();
    ignored boolean;
BEGIN
    IF ringfence.is_continued(attempt) THEN
        IF NOT EXISTS (SELECT FROM ringfence.written_tables()) THEN
            PERFORM ringfence.check_shapes(ringfence.state('write')::jsonb);
            PERFORM ringfence.end_write();
            RETURN ringfence.state('earlier')::jsonb->'result';
        END IF;
        PERFORM ringfence.recheck(attempt);
    END IF;
    IF has_summary THEN
        PERFORM ringfence.run_deferred();
    ELSIF attempt->'check_tables' = 'true' AND ringfence.write_depth() = 0 THEN
        ignored := ringfence.run_deferred(only_triggers => true) IS NULL;
    END IF;
    ignored := ringfence.reject(ringfence.check_shared(ringfence.current_write()->'attempt', is_admitted => true)) IS NULL;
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
    ignored := ringfence.end_write() IS NULL;

    IF state ? 'outer' AND result ? 'changed' THEN
        state := ringfence.current_write();
        PERFORM ringfence.set_state('write', jsonb_set(state, '{nested_changes}',
            coalesce(state->'nested_changes', '[]') || (result->>'changed')::jsonb)::text);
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
    result jsonb := ringfence.settle(attempt);
    is_finished boolean;
BEGIN
    IF result ? 'changed' THEN
        headers := headers || jsonb_build_array(ARRAY['ringfence-changed', result->>'changed']);
    END IF;
    IF result ? 'created' AND made IS NOT NULL THEN
        result := '{"protected": false, "version": null}';
    END IF;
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
        WHEN true THEN ringfence.complete(attempt, status, headers, body, 'succeeded', made, fields, reference)
        WHEN false THEN ringfence.finish(attempt, status, headers, body, 'succeeded', reference, times, made, fields)
        ELSE ringfence.insert_record(attempt, status, headers, body, 'succeeded', made, fields) END;
    RETURN result || jsonb_build_object('finished', is_finished);
END $$;

CREATE OR REPLACE FUNCTION ringfence.leave() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM ringfence.set_state(name, '') FROM jsonb_object_keys(ringfence.saved_write()) AS name;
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

CREATE OR REPLACE FUNCTION ringfence.recorder_source(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[], show text[], generated text[]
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
    record_one_row text := format($row$
        <<one_row>> DECLARE
            operation text := TG_OP;
            independent text;
            old_resource text;
            new_resource text;
            has_read_keys boolean;
            has_changed boolean;
            changed text[];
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
            END;
            IF old_resource = new_resource THEN
                IF NOT ringfence.is_guarded() THEN
                    %6$s
                    ignored := ringfence.append_change(new_resource%7$s, changed => changed) IS NULL;
                    EXIT one_row;
                ELSIF operation = 'UPDATE' AND ringfence.state('summary') IS NULL THEN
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
                        OLD, NEW, independent IS NOT NULL, shown => %9$L, row_key => row_key) IS NULL;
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
        ringfence.recording_source(relation, table_number, family, columns), generated, ringfence.comparison_source(relation),
        (SELECT relname FROM pg_class WHERE oid = relation));
BEGIN
    RETURN ringfence.statement_source(table_number, family, record_one_row);
END $$;

CREATE OR REPLACE FUNCTION ringfence.protect_schema(
    prefix text, parts text[] DEFAULT '{}', exclude text[] DEFAULT '{}', ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', schema text DEFAULT current_schema(), generated text[] DEFAULT '{}'
) RETURNS TABLE (table_name text, template text, is_changed boolean) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    tables oid[];
    changed text[] := '{}';
    scripts text[];
    wanted record;
BEGIN
    IF num_nulls(prefix, parts, exclude, ignore, independent, show, schema, generated) > 0 OR prefix !~ '^[^{}]+$' THEN
        RAISE 'cannot protect the schema %: an argument is null, or the prefix is invalid; use a prefix such as shop', schema USING ERRCODE = 'RF400';
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    tables := ringfence.tables_in(schema, exclude);
    PERFORM ringfence.check_columns(tables, parts || ignore || independent || show || generated), ringfence.check_own_keys(tables, parts);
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
            ringfence.listed_columns(relation, generated) AS generated
        FROM unnest(tables) AS relation
    LOOP
        PERFORM ringfence.reject_table_of_secrets(wanted.relation, ringfence.template_columns(wanted.template));
        BEGIN
            IF ringfence.is_protected_as(wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated) THEN
                PERFORM ringfence.refresh_columns(wanted.relation);
                CONTINUE;
            END IF;
            PERFORM ringfence.check_protectable(wanted.relation, wanted.template, '{}');
            PERFORM ringfence.key_of(wanted.relation, '{}', ARRAY[name]) FROM unnest(ringfence.template_columns(wanted.template)) AS name;
        EXCEPTION WHEN SQLSTATE 'RF400' THEN
            RAISE '%, or list the table in exclude', SQLERRM USING ERRCODE = 'RF400';
        END;
        changed := changed || wanted.relation::text;
        scripts := scripts || format('SELECT ringfence.protect(%L, %L, %L, %L, %L, %L)',
            wanted.relation, wanted.template, wanted.ignore, wanted.independent, wanted.show, wanted.generated);
    END LOOP;

    PERFORM ringfence.set_state('defers_warnings', 'on');
    PERFORM ringfence.run_yielding('protect the schema ' || schema, scripts);
    PERFORM ringfence.set_state('defers_warnings', '');
    PERFORM ringfence.warn_of_gaps(known) FROM ringfence.protected_tables AS known WHERE known.table_name = ANY (changed);

    RETURN QUERY SELECT known.table_name, known.template, known.table_name = ANY (changed) FROM ringfence.protected_tables AS known
    WHERE known.table_name IN (SELECT unnest(tables)::regclass::text) ORDER BY known.table_name COLLATE "C";
END $$;

CREATE OR REPLACE FUNCTION ringfence.protect(
    relation regclass, template text, ignore text[] DEFAULT '{}', independent text[] DEFAULT '{}', show text[] DEFAULT '{}',
    generated text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    of_family text := regexp_replace(template, '[{][^{}]+[}]', '{}', 'g');
    columns text[] := ringfence.template_columns(template);
    key record;
    earlier ringfence.protected_tables;
    table_number integer;
BEGIN
    PERFORM ringfence.check_protectable(relation, template, ignore, independent, show, generated);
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
    PERFORM ringfence.create_recorder(relation, table_number, of_family, columns, ignore, independent, show, generated);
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
    RETURN first_result || jsonb_build_object('version', version, 'written', result->'written', 'changed', result->'changed');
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
            'headers', CASE WHEN is_shown THEN headers END, 'body', CASE WHEN is_shown THEN replace(encode(body, 'base64'), E'\n', '') END)), '{}')
        FROM ringfence.operations AS operation, LATERAL (
            SELECT responses AND status IS NOT NULL AND now_unix_ms < ended_unix_ms + retention_ms AND (operation.account <> look_up.account) IS NOT TRUE
                AND jsonb_path_query_array(claims, '$.scopes[*].s') ?| (ringfence.covering(resource) || resource) AS is_shown) AS checked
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
                'generated', generated) AS options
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

CREATE FUNCTION ringfence.keep_protection(relation regclass, template text, ignore text[], independent text[], show text[], generated text[])
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT ringfence.is_protected_as(relation, template, ignore, independent, show, generated) THEN
        RETURN false;
    END IF;
    PERFORM ringfence.refresh_columns(relation);
    RETURN true;
END $$;

CREATE FUNCTION ringfence.begin_read(
    resource text DEFAULT NULL, is_direct boolean DEFAULT false, needs_position boolean DEFAULT true,
    OUT read_position text, OUT version bigint, OUT direct_header text, OUT families jsonb
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' AS $$
BEGIN
    IF NOT needs_position THEN
        version := ringfence.version(resource);
    ELSIF resource IS NULL THEN
        read_position := ringfence.read_position();
    ELSE
        direct_header := ringfence.direct_read(resource);
        read_position := split_part(split_part(direct_header, ',', 1), '=', 2);
        version := nullif(split_part(split_part(direct_header, ';', 2), '=', 1), '');
    END IF;

    IF is_direct THEN
        PERFORM FROM ringfence.protected_tables WHERE resource IS NULL OR resource LIKE replace(family, '{}', '%') OFFSET 1 LIMIT 1;
        IF FOUND THEN
            families := ringfence.resource_tables(resource);
        ELSE
            families := '[]';
        END IF;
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
    attempt jsonb := jsonb_build_object('grant', claims, 'key', key, 'fingerprint', fingerprint, 'resource', resource, 'action', action,
        'leeway_ms', leeway_ms) || jsonb_strip_nulls(jsonb_build_object('account', account, 'route', route, 'undecided_route', undecided_route,
        'compare', is_protected, 'check_tables', is_protected, 'check_statements', check_statements, 'positions', positions,
        'check_positions', check_positions, 'expected_versions', expected_versions, 'retention_ms', retention_ms, 'now_unix_ms', now_unix_ms,
        'approval', approval, 'business_key', business_key, 'other_fingerprints', other_fingerprints, 'further_actions', further_actions,
        'covers', covers, 'disregards_independent', disregards_independent, 'atomic', atomic, 'summary', summary, 'denied', denied,
        'preview', preview, 'alone', alone, 'deadline_ms', deadline_ms, 'lookup', lookup, 'may_hold_rows', may_hold_rows));
BEGIN
    verdict := ringfence.enter(attempt, coalesce(spelling, resource), own_version);
    handle := jsonb_build_object('attempt', attempt, 'verdict', verdict - '{body, headers}'::text[]);
END $$;

CREATE FUNCTION ringfence.checkpoint(checks_changes boolean DEFAULT true, retains_locks boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF retains_locks THEN
        PERFORM ringfence.retain_advisory_locks();
    END IF;
    IF checks_changes THEN
        PERFORM ringfence.check_so_far();
    END IF;
END $$;

CREATE FUNCTION ringfence.commit_write(handle text, version bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL) RETURNS jsonb
LANGUAGE plpgsql AS $$
BEGIN
    RETURN ringfence.prepare_commit(ringfence.attempt_of(handle, now_unix_ms), version);
END $$;

CREATE FUNCTION ringfence.resume_write(handle text, earlier jsonb DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF earlier IS NOT NULL THEN
        PERFORM ringfence.continue_write(earlier);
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
    attempt jsonb := ringfence.attempt_of(handle, now_unix_ms);
    verdict jsonb := ringfence.verdict_of(handle);
    is_deferred boolean := verdict ? 'record_deferred';
    times integer := verdict->>'begun';
    result jsonb := '{"protected": false, "version": null}';
BEGIN
    IF state = 'succeeded' AND ringfence.is_open(attempt) THEN
        result := ringfence.conclude(attempt, status, headers, body, version, fields, is_deferred, reference, times);
    ELSIF state = 'succeeded' AND verdict ? 'tracked' AND attempt->>'deadline_ms' IS NULL THEN
        RAISE 'this transaction has no admitted write; a handler must not end its transaction or run RESET ALL' USING ERRCODE = 'RF500';
    ELSE
        result := result || jsonb_build_object('finished', CASE
            WHEN is_deferred THEN ringfence.complete(attempt, status, headers, body, state, version, fields, reference)
            ELSE ringfence.finish(attempt, status, headers, body, state, reference, times, version, fields) END);
    END IF;
    IF result->'finished' = 'false' THEN
        PERFORM ringfence.reject_resolved();
    END IF;
    IF is_deletion THEN
        UPDATE ringfence.operations SET changed_fields = '[]' WHERE cluster = attempt #>> '{grant,iss}' AND tenant = attempt #>> '{grant,tenant}'
            AND principal = attempt #>> '{grant,principal}' AND key = attempt->>'key';
    END IF;

    IF result->'protected' = 'true' THEN
        receipt := (receipt - 'resulting_etag') || jsonb_strip_nulls(jsonb_build_object('resulting_etag', '"' || (result->>'version') || '"'));
    END IF;
    PERFORM ringfence.queue_receipt(attempt #>> '{grant,iss}', attempt #>> '{grant,tenant}', receipt || coalesce(nullif(result->'written', 'null'), '{}'));
    RETURN result;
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

CREATE FUNCTION ringfence.saved_write() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_object_agg(name, coalesce(ringfence.state(name), '')) FROM unnest(
        '{write, depth, subject, subject_state, subject_rows, subject_kind, open_key, run, writer, checks_positions, summary, has_rules}'::text[]) AS name
$$;

CREATE FUNCTION ringfence.is_guarded() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('depth') IS NOT NULL $$;

CREATE FUNCTION ringfence.write_depth() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT ringfence.state('depth')::integer $$;

CREATE FUNCTION ringfence.open_key() RETURNS text LANGUAGE sql STABLE AS $$ SELECT ringfence.state('open_key') $$;

CREATE FUNCTION ringfence.subject() RETURNS text LANGUAGE sql STABLE AS $$ SELECT ringfence.state('subject') $$;

CREATE FUNCTION ringfence.current_run() RETURNS text LANGUAGE sql STABLE AS $$ SELECT ringfence.state('run') $$;

CREATE FUNCTION ringfence.actor() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce(left(ringfence.state('actor'), 128), nullif(current_setting('role'), 'none'), session_user)
$$;

CREATE FUNCTION ringfence.writer() RETURNS text LANGUAGE sql STABLE AS $$ SELECT ringfence.state('writer') $$;

CREATE FUNCTION ringfence.notes_all_rows() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('checks_positions') IS NOT NULL $$;

CREATE FUNCTION ringfence.has_rules() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('has_rules') IS NOT NULL $$;

CREATE FUNCTION ringfence.has_changed_subject() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('subject_state') IS NOT NULL $$;

CREATE FUNCTION ringfence.has_resized_subject() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT ringfence.state('subject_state') IS NOT DISTINCT FROM 'resized'
$$;

CREATE FUNCTION ringfence.subject_rows() RETURNS jsonb LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('subject_rows'), '{}')::jsonb $$;

CREATE FUNCTION ringfence.has_notes() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('has_unchecked') IS NOT NULL $$;

CREATE FUNCTION ringfence.has_added_rows() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('has_added') IS NOT NULL $$;

CREATE FUNCTION ringfence.early_checks() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('early_checks')::integer, 0) $$;

CREATE FUNCTION ringfence.has_summary() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('summary') IS NOT DISTINCT FROM 'on' $$;

CREATE FUNCTION ringfence.is_sealed() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('summary') IS NOT DISTINCT FROM 'closed' $$;

CREATE FUNCTION ringfence.changed_rows() RETURNS bigint LANGUAGE sql STABLE AS $$ SELECT ringfence.state('changed_rows')::bigint $$;

CREATE OR REPLACE FUNCTION ringfence.is_continued(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(ringfence.state('continued_key') = attempt->>'key', false)
$$;

CREATE OR REPLACE FUNCTION ringfence.earlier_ids() RETURNS bigint[] LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('earlier_ids')::bigint[], '{}') $$;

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

CREATE FUNCTION ringfence.lack_of_atomic(route text) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('action_not_permitted', jsonb_build_object('detail', format(
        'the route %s commits more than once, so a rejection could leave half a write, and nothing was done; the service''s owner must set '
        'its option `atomic`: to true, which undoes all its commits together, or to false, which keeps them real. True is wrong if the '
        'handler has an effect outside the database, such as a payment or a mail', route)))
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

CREATE FUNCTION ringfence.leave_write() RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.leave()
$$;

CREATE OR REPLACE FUNCTION ringfence.is_credential_name(of_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT folded ~ ('(password([12]|again|confirm|confirmation|digest|repeat|salt)?|passwd|passphrase|secret|token(digest)?|'
            '(access|api|private|secret|session)key|(apikey|passwd|password|pwd?|secret|token)hash)$')
        AND folded !~ ('(backward|clientrequest|continuation|continue|cursor|delta|fencing|forward|idempotency|next|page|pagination|paging|'
            'prev|previous|resume|skip|start|starting|sync)token$')
    FROM ringfence.folded_name(of_name) AS folded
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

CREATE FUNCTION ringfence.is_open(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.open_key() = attempt->>'key' $$;

CREATE OR REPLACE FUNCTION ringfence.earlier_commit() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN ringfence.state('continued_key') = ringfence.open_key() THEN ringfence.state('earlier')::jsonb END
$$;

CREATE OR REPLACE FUNCTION ringfence.listed_rows(changes ringfence.row_change[]) RETURNS TABLE (place bigint, item ringfence.row_change, entry jsonb)
LANGUAGE sql STABLE AS $$
    SELECT row_number() OVER (ORDER BY ringfence.distance_of(changed, ringfence.subject()), NOT is_parent, ordinal) - 1,
        changed, ringfence.describe_row(changed, table_name)
    FROM unnest(changes) AS changed JOIN ringfence.protected_tables ON number = table_number WHERE change IS NOT NULL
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

CREATE OR REPLACE FUNCTION ringfence.has_triggers(relation regclass, table_number integer) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT bool_and(CASE WHEN ringfence.takes_statement_triggers(relation) THEN 6 ELSE 3 END = (
        SELECT count(*) FROM pg_trigger WHERE tgrelid = member AND CASE tgname
            WHEN 'ringfence_yield' THEN tgenabled IN ('A', 'O')
            ELSE tgenabled = 'A' AND tgfoid = to_regproc('ringfence.record_' || table_number) END))
    FROM (SELECT relation UNION SELECT relid FROM pg_partition_tree(relation)) AS tree (member)
$$;

CREATE FUNCTION ringfence.is_secret_key(of_relation regclass, of_columns text[], of_name text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN NOT ringfence.is_credential_name(of_name) THEN false
        WHEN folded !~ '(token|hash|digest|salt)$' OR folded ~ '(^|access|api|auth|bearer|invite|refresh|reset|session)token$' THEN true
        ELSE NOT EXISTS (SELECT FROM ringfence.installed_recorders() WHERE relation = of_relation AND columns @> of_columns) END
    FROM ringfence.folded_name(of_name) AS folded
$$;

CREATE OR REPLACE FUNCTION ringfence.can_ask_for_resources(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(attempt #> '{grant,judges_rows}' = 'true' AND attempt->'summary' IS DISTINCT FROM 'true' AND attempt->>'deadline_ms' IS NULL
        AND (attempt #>> '{approval,summary}' IS NULL OR ringfence.binds_resources(attempt))
        AND ringfence.is_open(attempt) AND ringfence.write_depth() = 0, false)
$$;

-- END GENERATED

-- The timeline gets its new form, unless the database may be a copy that the old form could not show. A copy from a template is newer than
-- its tables. A dump creates all tables before any index, and one that was restored elsewhere has another start time.
UPDATE ringfence.history SET timeline = replace(timeline, '@', concat('/', ringfence.database_identity(), '@'))
WHERE timeline ~ '^[^/]*/[^/]*$'
    AND (SELECT oid FROM pg_database WHERE datname = current_database()) < 'ringfence.history'::regclass::oid
    AND ('ringfence.lives_pkey'::regclass::oid < 'ringfence.operations'::regclass::oid
        OR split_part(timeline, '@', 2) = split_part(ringfence.timeline(), '@', 2));

-- Regenerates each table's recorder, which locks no table, and then adds the statement triggers. A table's lock lasts until the commit, so
-- this comes last, waits for each only briefly, and stops after 0.4 s. A table that it skips keeps working as it is, until the next
-- `protect` or `protect_schema`. No row can change under that lock, so the new triggers outdate no read.
DO $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    recorder record;
    current_recorders integer[] := '{}';
    deadline timestamptz;
BEGIN
    FOR recorder IN
        SELECT installed.* FROM ringfence.installed_recorders() AS installed JOIN ringfence.protected_tables USING (number)
        WHERE pg_has_role(owner, 'USAGE') AND table_name = ringfence.name_of(relation) ORDER BY number
    LOOP
        CONTINUE WHEN NOT ringfence.has_same_key(recorder.relation, recorder.number, recorder.family, recorder.columns);
        PERFORM ringfence.refresh_columns(recorder.relation);
        PERFORM ringfence.create_recorder(recorder.relation, recorder.number, recorder.family, recorder.columns,
            recorder.ignore, recorder.independent, recorder.show, recorder.generated);
        current_recorders := current_recorders || recorder.number;
    END LOOP;

    SET LOCAL lock_timeout = 50;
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
