-- Conflicts between a write's rows and its read positions, which `positions.sql` explains

-- Builds the rejection for a protected resource that is at another version than expected.
CREATE FUNCTION ringfence.stale_version(resource text, version bigint, attempt jsonb DEFAULT NULL) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.explain_version(ringfence.refusal('stale_version', jsonb_build_object('protected', true, 'resource', resource, 'version', version,
        'detail', format('%s %s, which the request did not expect; read it again, and check whether your change is still needed',
            resource, coalesce('is at version "' || version || '"', 'does not exist')))), attempt)
$$;

-- Adds `matched` to an attempt whose `If-Match` has passed the admission: the `resource`, its admitted `version`, and the `present` one
-- without the write's own change. `lack_of_read` takes that for a read if there is no position.
CREATE FUNCTION ringfence.with_match(attempt jsonb, verdict jsonb, is_admitted boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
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

-- A resource in which a write has inserted, updated or deleted a row. `is_new` means that it had no row before.
CREATE TYPE ringfence.written_resource AS (resource text COLLATE "C", family text COLLATE "C", is_new boolean, sets_independent boolean);

-- Checks the rows that the triggers have noted for the current write. Returns a rejection, or null.
CREATE FUNCTION ringfence.check_positions() RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    state jsonb := ringfence.current_write();
    own_id bigint := txid_current();
    of_depth integer := ringfence.write_depth();
    -- A deferred trigger can change a new resource again, after the note of its insertion is gone.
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

-- Returns a rejection unless the positions of a write allow it to change these resources. `state` is its `current_write()`.
CREATE FUNCTION ringfence.check_written(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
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

    -- The admission has checked the positions for the subject, and its version shows that nobody else has changed it since.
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

-- Makes two agents that change different rows of one resource take turns, so that the second sees the record of the first. PostgreSQL
-- has room for few locks, so a large write leaves out the resources that have only one row, whose row lock does the same. If many
-- remain, it takes one lock that excludes all other checked writes.
CREATE FUNCTION ringfence.lock_resources(written ringfence.written_resource[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    single_rows text[] := '{}';
    resources text[];
    name text;
    ignored boolean;
BEGIN
    IF cardinality(written) > 64 THEN
        single_rows := ARRAY(SELECT family FROM ringfence.protected_tables WHERE number > 0 GROUP BY family HAVING count(*) = 1 AND bool_and(is_parent));
    END IF;
    IF cardinality(written) = 1 AND NOT (written[1]).is_new THEN
        resources := ARRAY[(written[1]).resource];
    ELSE
        resources := ARRAY(SELECT DISTINCT resource FROM unnest(written) WHERE NOT is_new AND family <> ALL (single_rows) ORDER BY resource);
    END IF;

    IF cardinality(resources) > 64 THEN
        PERFORM ringfence.lock_all_resources();
    ELSIF cardinality(resources) > 0 THEN
        ignored := pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0)) IS NULL;
        FOREACH name IN ARRAY resources LOOP
            ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || name, 0)) IS NULL;
        END LOOP;
    END IF;
END $$;

-- Waits for the other large writes, because giving up would repeat a long handler only to meet them again. The short timeout of an agent
-- is not needed here: the holders are agents, which do not wait long for a person.
CREATE FUNCTION ringfence.lock_all_resources() RETURNS void LANGUAGE plpgsql SET lock_timeout = '10s' AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subjects', 0));
END $$;

-- Does the work of `lack_of_read` for a write that is declared to leave the independent columns alone, and rejects it if it has not.
CREATE FUNCTION ringfence.check_independent(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    changed text := (SELECT min(resource) FROM unnest(written) WHERE sets_independent AND NOT is_new);
BEGIN
    IF changed IS NULL THEN
        RETURN ringfence.lack_of_read(state->'attempt', written);
    END IF;

    -- A handler that saves whole rows puts back the quantity that it has loaded. A retry loads it again, and keeps its approval.
    IF ringfence.has_unseen_change(changed, (state #>> '{verdict,snapshot}')::txid_snapshot, NULL, false) THEN
        RETURN ringfence.refusal('busy', jsonb_build_object('resource', changed,
            'detail', format('%s changed during the request; retry with the same key', changed)));
    END IF;

    -- Middleware can have loaded the row before the admission. Only without any conflict is the declaration certainly wrong.
    RETURN coalesce(ringfence.lack_of_read(state->'attempt', written), ringfence.refusal('action_not_permitted', jsonb_build_object(
        'resource', changed, 'detail', format('the write changes an independent column of %s, but its route declares that this command '
            'does not; change that column in another write, or ask the service''s owner to correct the route', changed))));
END $$;

-- Returns the start of a conflict's message. A position from another epoch conflicts even if nothing has changed.
CREATE FUNCTION ringfence.describe_change(header text, resources text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
BEGIN
    IF NOT ringfence.is_of_database(sent.general[1], (SELECT database_id FROM ringfence.history WHERE is_only_row)) THEN
        RETURN '%s is in a database from which the caller has no position, so it may have changed';
    ELSIF EXISTS (SELECT FROM unnest(resources) AS resource WHERE NOT starts_with(coalesce(sent.direct->>resource, sent.general[1]), epoch)) THEN
        RETURN '%s may have changed, because the database restarted or was replaced';
    END IF;
    RETURN '%s changed';
END $$;

-- Returns a rejection unless the caller has seen the present state of these resources, and had seen it when it requested its approval.
--
-- Beside a position, `If-Match` excuses nothing, because a tool may just have fetched an ETag whose content its model has not seen.
CREATE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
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
    -- An approval that names no version would also fit a write that has read a change from during the wait.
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

-- Returns the resources that conflict with the positions in a header. It stops at 65, which is more than a caller can read directly.
CREATE FUNCTION ringfence.find_conflicts(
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
            -- The position is foreign, so the caller may have read anything that has ever existed.
            conflicts := ringfence.has_existed(item);
        ELSE
            -- A record of the whole family spares an unused ID, because the caller cannot read one that the server has yet to choose.
            conflicts := ringfence.has_unseen_change(item.resource, snapshot, sent.writer::uuid, disregards_independent AND NOT item.sets_independent)
                OR (ringfence.has_unseen_change(item.family, snapshot, NULL, false) AND ringfence.has_existed(item));

            -- Most writes have no conflict, and are spared the versions.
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

-- Spares a bulk write most of its checks. It returns the resources that have a direct read, or for which `has_unseen_change` could find
-- a record, also of their family.
CREATE FUNCTION ringfence.may_conflict(written ringfence.written_resource[], general txid_snapshot, direct jsonb) RETURNS ringfence.written_resource[]
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(general);
    names text[] := ARRAY(SELECT resource FROM unnest(written) UNION ALL SELECT DISTINCT family FROM unnest(written));
    suspects jsonb;
BEGIN
    SELECT coalesce(jsonb_object_agg(resource, true), '{}') || coalesce(direct, '{}') INTO suspects FROM ringfence.changes
    WHERE resource = ANY (names) AND transaction_id >= first_running
        AND (transaction_id IS DISTINCT FROM own_id OR newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0);
    RETURN ARRAY(SELECT item FROM unnest(written) AS item WHERE suspects <> '{}' AND suspects ?| ARRAY[resource, family]);
END $$;

-- Returns whether a resource is at a version, apart from the changes of this transaction's writes. A sum or a new layout that this
-- transaction has recorded counts, because it stands for the changes of other transactions.
CREATE FUNCTION ringfence.is_at_version(item ringfence.written_resource, version text) RETURNS boolean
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

    -- If another template hides the row's own, the version does not count a `TRUNCATE` of its table.
    families := (ringfence.tables_of(item.resource)).families;
    IF (item.family = ANY (families)) IS NOT TRUE THEN
        RETURN false;
    END IF;

    own_weight := (SELECT coalesce(sum(weight), 0) FROM ringfence.changes
        WHERE resource = item.resource AND transaction_id = ANY (ringfence.earlier_ids() || own_id) AND writer = own_writer AND newest_merged_id IS NULL);
    RETURN ((ringfence.sum_changes(item.resource, families)).version - own_weight)::text = version;
END $$;

-- Returns whether a resource had a row or a change record before this transaction.
CREATE FUNCTION ringfence.has_existed(item ringfence.written_resource) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN NOT item.is_new OR EXISTS (
        SELECT FROM ringfence.changes WHERE resource = item.resource AND transaction_id IS DISTINCT FROM txid_current_if_assigned()
            AND transaction_id <> ALL (ringfence.earlier_ids()));
END $$;

-- Returns whether another writer has made a change to a resource, or to a family, that a snapshot does not see.
CREATE FUNCTION ringfence.has_unseen_change(of_resource text, snapshot txid_snapshot, of_writer uuid, disregards_independent boolean)
RETURNS boolean LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    first_running bigint := txid_snapshot_xmin(snapshot);
    present txid_snapshot := txid_current_snapshot();
BEGIN
    RETURN EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id >= first_running AND CASE
        WHEN txid_visible_in_snapshot(transaction_id, snapshot) OR newest_merged_id < first_running THEN false
        WHEN writer = of_writer OR (is_independent AND disregards_independent) THEN false
        -- This transaction can stand for others, if it has compacted their records before its admission or has noticed a new layout.
        WHEN transaction_id = own_id OR transaction_id = ANY (ringfence.earlier_ids()) THEN newest_merged_id IS NOT NULL OR strpos(resource, '{') > 0
        -- A record that was restored from another server can have an ID that this one has not reached.
        ELSE txid_visible_in_snapshot(transaction_id, present) END);
END $$;

-- Builds a rejection that names the resources to read. They replace `%s` in `problem`.
--
-- Only a direct read refreshes the position of a resource. Another service may have its URL, so no guard can tell that there is none.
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

CREATE FUNCTION ringfence.invalid_positions() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('invalid_precondition', jsonb_build_object('detail',
        '`Ringfence-Read-Position` is invalid; send the values from the service''s responses, with at most 64 direct reads and 8,192 bytes'))
$$;
