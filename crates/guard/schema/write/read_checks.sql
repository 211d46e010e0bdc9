-- The checks of a version and of read positions before the handler runs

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
    IF total.records > 16 AND attempt->>'positions' IS NULL AND ringfence.writer() IS NULL THEN
        PERFORM ringfence.compact(subject, independent => is_independent) FROM ringfence.changes
        WHERE changes.resource = subject GROUP BY is_independent HAVING count(*) > 8;
    END IF;
    RETURN jsonb_build_object('tracked', true, 'protected', true, 'version', version, 'subject', subject, 'families', tables.families,
        'sum', total.version);
END $$;

-- Calls `compare_version`, and checks the attempt's positions for its own resource. That keeps a stale write from its handler and its
-- approver, and covers an ORM that skips the UPDATE because a person has set the same value. Returns a rejection, or the members to
-- add to the verdict.
CREATE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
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

    -- The route of an effect need not be protected, and cannot know whether a protected table has its resource.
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
    -- This precedes the call of `epoch`, so that a reseed between the two voids `ringfence.subject_read`.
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
        -- The handler may change other resources again, as each save of an order does with the stock.
        is_outdated := strpos(',' || translate(attempt->>'positions', E' \t', ''), ',' || subject || ';0=') > 0;
        -- An effect has no later check, so this one also covers a resource that was deleted, and every action.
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

    -- The response must not advance the caller's position, because it shows nothing of the other resources that the caller has read.
    -- It has no version either, which would cover a change that this write has disregarded.
    -- A caller that has read only other databases gets its first position of this one.
    IF NOT ringfence.is_of_database(sent.general[1], database_id) THEN
        sent.general := '{}';
    END IF;
    sent.writer := coalesce(sent.writer, replace(gen_random_uuid()::text, '-', ''));
    RETURN coalesce(rejection, verdict || jsonb_build_object('writer', sent.writer, 'snapshot', txid_current_snapshot()::text,
        'position', concat_ws(',', coalesce(nullif(array_to_string(sent.general, ','), ''), ringfence.read_position()),
            subject || '=' || (sent.direct->>subject), 'writer=' || sent.writer)));
END $$;
