-- Lets the version of a direct read, or `If-Match` in a request without positions, excuse a conflict. It changes only functions.
-- `../schema/` explains them.

CREATE FUNCTION ringfence.direct_read(resource text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    read_position text := ringfence.read_position();
BEGIN
    RETURN concat_ws(',', resource || '=' || read_position, resource || ';' || ringfence.version(resource) || '=' || read_position);
END $$;

CREATE OR REPLACE FUNCTION ringfence.position_items(header text) RETURNS TABLE (kind text, resource text, value text, ordinal bigint)
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
            WHEN item ~ '^writer=[0-9a-f]{32}$' THEN 'writer'
            WHEN item !~ '^([A-Za-z0-9._:@+~/-]+(;[0-9]{1,19})?=)?[0-9a-f]{20}[.][0-9a-f]{13}(-[0-9a-f]{1,8}){0,8}$' THEN NULL
            WHEN strpos(item, ';') > 0 THEN 'version'
            WHEN strpos(item, '=') > 0 THEN 'direct'
            ELSE 'general' END,
        split_part(item, '=', 1), substr(item, strpos(item, '=') + 1), ordinal
    FROM unnest(string_to_array(header, ',')) WITH ORDINALITY AS items (padded, ordinal), btrim(padded COLLATE "C", E' \t') AS item
    WHERE item <> ''
$$;

CREATE OR REPLACE FUNCTION ringfence.parse_positions(header text, OUT general text[], OUT direct jsonb, OUT writer text, OUT is_valid boolean)
LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    IF octet_length(header) > 8192 THEN
        is_valid := false;
        RETURN;
    END IF;

    WITH items AS (SELECT kind, resource, value COLLATE "C" AS value, ordinal FROM ringfence.position_items(header))
    SELECT
        ARRAY(SELECT min(value) FROM items WHERE kind = (SELECT max(kind) FROM items WHERE kind IN ('general', 'direct'))
            GROUP BY split_part(value, '.', 1) ORDER BY 1 LIMIT 2),
        (SELECT jsonb_object_agg(resource, value ORDER BY value DESC) FROM items WHERE kind = 'direct'),
        (SELECT value FROM items WHERE kind = 'writer' ORDER BY ordinal LIMIT 1),
        (SELECT count(*) = count(kind) AND count(*) FILTER (WHERE kind = 'direct') <= 64 FROM items)
    INTO general, direct, writer, is_valid;
END $$;

CREATE FUNCTION ringfence.read_versions(header text, direct jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
BEGIN
    RETURN (SELECT coalesce(jsonb_object_agg(name, version), '{}') FROM (
        SELECT name, min(version) AS version
        FROM ringfence.position_items(header), split_part(resource, ';', 1) AS name, split_part(resource, ';', 2) AS version
        WHERE kind = 'version' GROUP BY name HAVING min(version) = max(version) AND bool_or(value = direct->>name)) AS agreed);
END $$;

CREATE FUNCTION ringfence.with_match(attempt jsonb, verdict jsonb, is_admitted boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    present bigint := verdict->>'version';
BEGIN
    IF present IS NULL OR attempt #>> '{expected_versions,0}' IS NULL THEN
        RETURN attempt - 'matched';
    END IF;

    IF is_admitted THEN
        present := (ringfence.sum_changes(verdict->>'subject', ARRAY(SELECT jsonb_array_elements_text(verdict->'families')))).version
            - (current_setting('ringfence.subject_state') <> '')::integer;
    END IF;
    RETURN attempt || jsonb_build_object('matched',
        jsonb_build_object('resource', verdict->'subject', 'version', verdict->'version', 'present', present));
END $$;

CREATE OR REPLACE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    verdict jsonb := ringfence.compare_version(attempt);
    subject text := verdict->>'subject';
    sent record;
    rejection jsonb;
BEGIN
    IF verdict->>'verdict' = 'refused' OR (attempt->>'positions' IS NULL AND NOT ringfence.checks_positions(attempt)) THEN
        RETURN verdict;
    END IF;
    sent := ringfence.parse_positions(attempt->>'positions');

    IF ringfence.checks_positions(attempt) THEN
        IF attempt->>'deadline_ms' IS NOT NULL OR attempt->'compare' IS DISTINCT FROM 'true' THEN
            RAISE 'check_positions needs compare, and cannot undo an external effect; use versions on such a route' USING ERRCODE = 'RF500';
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
        IF verdict->>'version' IS NOT NULL AND attempt->>'action' <> 'create' THEN
            rejection := ringfence.lack_of_read(attempt, (
                SELECT array_agg((subject, family, false, false)::ringfence.written_resource)
                FROM jsonb_array_elements_text(verdict->'families') AS family));
        END IF;
    END IF;

    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
END $$;

CREATE OR REPLACE FUNCTION ringfence.check_written(state jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql SET jit = off AS $$
BEGIN
    IF (SELECT bool_or((ringfence.tables_of(example)).has_new_layout)
        FROM (SELECT min(resource) AS example FROM unnest(written) GROUP BY family) AS families)
    THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    state := jsonb_set(state, '{attempt}', ringfence.with_match(state->'attempt', state->'verdict', is_admitted => true));
    IF state #> '{attempt,disregards_independent}' = 'true' THEN
        RETURN ringfence.check_independent(state, written);
    END IF;
    RETURN ringfence.lack_of_read(state->'attempt', written);
END $$;

CREATE FUNCTION ringfence.describe_change(header text, resources text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    sent record := ringfence.parse_positions(header);
    epoch text := ringfence.epoch();
BEGIN
    IF EXISTS (SELECT FROM unnest(resources) AS resource WHERE NOT starts_with(coalesce(sent.direct->>resource, sent.general[1]), epoch)) THEN
        RETURN '%s may have changed, because the database restarted or was replaced';
    END IF;
    RETURN '%s changed';
END $$;

CREATE OR REPLACE FUNCTION ringfence.lack_of_read(attempt jsonb, written ringfence.written_resource[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    disregards boolean := coalesce(attempt->'disregards_independent' = 'true', false);
    result record := ringfence.find_conflicts(attempt->>'positions', written, disregards);
    matched text := attempt #>> '{matched,resource}';
    has_changed boolean := attempt #> '{matched,present}' <> attempt #> '{matched,version}';
BEGIN
    IF NOT result.has_position AND matched = ANY (result.resources) THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources <> '{}' AND NOT result.has_position THEN
        RETURN ringfence.conflict_rejection('precondition_required', result.resources,
            'the write changes %s, but has no `Ringfence-Read-Position` from a read');
    ELSIF result.resources <> '{}' THEN
        RETURN ringfence.conflict_rejection('stale_version', result.resources,
            ringfence.describe_change(attempt->>'positions', result.resources) || ' after the read on which this write is based');
    ELSIF attempt->>'approval' IS NULL THEN
        RETURN NULL;
    END IF;

    result := ringfence.find_conflicts(attempt #>> '{approval,read_positions}', written, disregards);
    IF NOT result.has_position AND matched = ANY (result.resources)
        AND trim('"' FROM attempt #>> '{approval,expected_version}') = attempt #>> '{matched,version}'
    THEN
        IF has_changed THEN
            RETURN ringfence.stale_version(matched, (attempt #>> '{matched,present}')::bigint);
        END IF;
        result.resources := array_remove(result.resources, matched);
    END IF;

    IF result.resources = '{}' THEN
        RETURN NULL;
    ELSIF result.has_position THEN
        RETURN ringfence.conflict_rejection('stale_version', result.resources,
            ringfence.describe_change(attempt #>> '{approval,read_positions}', result.resources)
                || ' after the read on which the approval is based, so the write needs a new approval');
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
    general txid_snapshot := CASE WHEN cardinality(sent.general) = 1 THEN ringfence.snapshot_of(sent.general[1], epoch) END;
    snapshot txid_snapshot;
    item ringfence.written_resource;
    conflicts boolean;
    versions jsonb;
BEGIN
    resources := '{}';
    has_position := coalesce(sent.general <> '{}', false);
    FOR item IN SELECT DISTINCT * FROM unnest(written) ORDER BY resource LOOP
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

CREATE FUNCTION ringfence.is_at_version(item ringfence.written_resource, version text) RETURNS boolean
LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    own_id bigint := txid_current_if_assigned();
    own_writer uuid := nullif(current_setting('ringfence.writer', true), '');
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
        WHERE resource = item.resource AND transaction_id = own_id AND writer = own_writer);
    RETURN ((ringfence.sum_changes(item.resource, families)).version - own_weight)::text = version;
END $$;

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 22 $$;
INSERT INTO ringfence.migrations VALUES (22);
