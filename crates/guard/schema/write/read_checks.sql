-- The checks of a version and of read positions before the handler runs

-- The state of an attempt's resource at its admission. `rejection` is set if that ends the write. `subject` is the resource as the triggers
-- spell it, and null if no protected table has it. `version` is null if it has no row, and `sum` is the version that it would have.
-- `may_conflict` is false if the read's snapshot has seen all change records of other writers.
CREATE TYPE ringfence.admitted_resource AS (
    rejection jsonb, subject text, families text[], version bigint, sum bigint, may_conflict boolean, relations oid[], stamps bigint[]
);

-- Locks the resource of an admitted attempt, and compares the version that the attempt expects, if it has `compare`.
-- `seen` and `of_writer` are from its positions, and `version_base` is that of `current_period`.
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

    -- Two agents that change different rows of one resource share no row lock, so they take turns here.
    ignored := pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || of_resource, 0)) IS NULL;
    SELECT sum(weight), count(*) FILTER (WHERE resource = of_resource),
        bool_or((txid_visible_in_snapshot(transaction_id, seen) OR newest_merged_id < first_running
            OR (resource = of_resource AND writer = of_writer)) IS NOT TRUE)
    INTO total, records, may_conflict FROM ringfence.changes WHERE resource = ANY (names);
    total := version_base + coalesce(total, 0);
    result := (NULL, of_resource, tables.families, total, total, may_conflict, tables.relations, tables.stamps)::ringfence.admitted_resource;

    -- A deletion advances the version, so most writes need no lookup. A record proves the spelling of the resource, and so does a direct read.
    IF expected IS NOT NULL THEN
        is_found := records > 0 AND expected ? total::text;
    ELSIF NOT tables.may_hide_rows AND attempt.deadline_ms IS NULL THEN
        is_found := strpos(attempt.positions, ',' || of_resource || ';' || total::text || '=') > 0;
    END IF;
    IF is_found IS NOT TRUE THEN
        -- A migration may have locked the table, and go on to wait for this write.
        own_timeout := current_setting('lock_timeout');
        ignored := set_config('lock_timeout', ringfence.yield_timeout_ms(), true) IS NULL;
        SELECT stored_name, row_count > 0 INTO result.subject, is_found FROM ringfence.find_rows(of_resource, needs_count => false);
        ignored := set_config('lock_timeout', own_timeout, true) IS NULL;
        IF NOT is_found AND records = 0 AND NOT tables.is_exact THEN
            RETURN NULL;
        END IF;
    END IF;

    -- A lease on `note/07` does not exclude the holder of `note/7`.
    IF result.subject <> of_resource THEN
        PERFORM pg_advisory_xact_lock(hashtextextended('ringfence.subject ' || result.subject, 0));
        result.rejection := ringfence.lack_of_cover(ringfence.document_of(attempt), result.subject);
        IF result.rejection IS NOT NULL AND (is_found OR expected->>0 IS NOT NULL) THEN
            RETURN result;
        ELSIF result.rejection IS NOT NULL THEN
            -- The write may still create the resource. If it changes a hidden row instead, `check_changes` rejects it.
            result.rejection := NULL;
            result.subject := of_resource;
        END IF;
        SELECT total.version, total.records, true, NULL INTO result.sum, records, result.may_conflict, result.relations
        FROM ringfence.sum_changes(result.subject, tables.families) AS total;
    END IF;

    -- If the row may be hidden, the request's expectation stands. The sum disproves a wrong version, and `check_absence` a wrong absence.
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

    -- A write with a writer ID compacts in `record_subject` instead, where no sum can make it conflict.
    IF records > 16 AND attempt.positions IS NULL THEN
        PERFORM ringfence.compact(result.subject, independent => is_independent) FROM ringfence.changes
        WHERE ringfence.writer() IS NULL AND resource = result.subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN result;
END $$;

-- The result of `check_reads`. The first fields are those of `admitted_resource`. If the attempt has positions, `response_position` is the
-- header for its response. `plain` is set if they have been checked for an existing resource.
CREATE TYPE ringfence.read_check AS (
    rejection jsonb, subject text, families text[], version bigint, sum bigint, writer text, response_position text,
    plain ringfence.plain_subject
);

-- Checks the attempt's version and positions for its own resource. That keeps a stale write from its handler and its approver, and
-- covers an ORM that skips the UPDATE because a person has set the same value.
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

    -- The route of an effect need not be protected, and cannot know whether a protected table has its resource.
    IF is_effect AND attempt.compare IS NOT TRUE THEN
        is_checked := own.subject IS NOT NULL AND attempt.positions IS NOT NULL;
        IF NOT is_checked AND own.version IS NOT NULL THEN
            RAISE 'an external effect on the protected resource % cannot be checked, because the service returns no read positions; '
                'declare the route `protected`, or set `positions` to false if the effect depends on no read', own.subject USING ERRCODE = 'RF500';
        END IF;
    END IF;

    IF is_checked THEN
        -- Most writes have a valid position for an existing resource, which has seen all of its changes. Only a deferred one has no
        -- approval, whose positions count too.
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

    -- The response must not advance the caller's position, because it shows nothing of the other resources that the caller has read.
    -- It has no version either, which would cover a change that this write has disregarded.
    -- A caller that has read only other databases gets its first position of this one.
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

-- Returns the members that a `read_check` adds to a verdict: `tracked`, and for a resource of a protected table `protected`, `version`, and
-- what `settle` needs to compare again. A write with a writer ID also gets that, its `snapshot`, and the `position` for its response.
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

-- Returns a rejection unless the attempt's positions allow a write to its own resource, which `verdict` describes.
CREATE FUNCTION ringfence.lack_of_own_read(attempt jsonb, verdict jsonb, is_effect boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    subject text := verdict->>'subject';
    sent record := ringfence.parse_positions(attempt->>'positions');
    -- The handler may change other resources again, as each save of an order does with the stock.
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

    -- An effect has no later check, so this one also covers a resource that was deleted, and every action.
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
