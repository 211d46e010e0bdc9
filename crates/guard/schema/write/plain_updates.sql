-- A write that only updates its own resource
--
-- Most writes do no more than that, and nobody disturbs them. The admission has then checked everything that concerns the resource, and
-- the later checks have nothing to judge for as long as its version has risen only by the write's own change. PostgreSQL sets up every
-- expression that a transaction reaches, so asking that one question is much cheaper than running the checks.
--
-- `check_reads` describes such a subject, and the setting `plain_subject` keeps that. Meanwhile the triggers take no notes of its updates.
-- Any other change or any doubt calls `note_plain_updates`, which makes up for the notes, and leaves the write to the ordinary checks.

-- `names` has the subject and its families, and `weight` is the sum of their change records at the admission. The next members are from
-- `tables_of` and `current_period`. `plain_reads.sql` adds the resources that the write has only read, and sets the last two members.
CREATE TYPE ringfence.plain_subject AS (
    names text[], relations oid[], stamps bigint[], weight bigint, version bigint, epoch text, restored_unix_ms bigint,
    unlocked_rows text[], checked_reads text[]
);

-- Returns whether a rule of a grant may hold an edit of a resource.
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

-- Returns the items of the change record of a plain write that has updated its subject, if no other writer has changed that or its reads
-- since the admission, with or without a trigger. Otherwise returns null. `is_final` means that the commit follows.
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

-- Ends the plain state of the current write, and notes the updates that it has made so far.
CREATE FUNCTION ringfence.note_plain_updates() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM ringfence.set_state('plain_subject', '');
    PERFORM ringfence.record_change(number::integer, 'UPDATE', ringfence.subject(), 0, is_only_noted => true)
    FROM jsonb_object_keys(ringfence.subject_rows()) AS number;
END $$;

-- Ends a plain write in which there is nothing to judge, and returns the result of `settle`. Returns null for any other write.
-- `before_commit` also leaves out one that may have deferred constraints to run.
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

    -- As in `lock_resources`, a large write has either committed before the question, or waits for this one.
    ignored := pg_advisory_xact_lock_shared(hashtextextended('ringfence.subjects', 0)) IS NULL;
    items := ringfence.undisturbed_items(admitted, is_final => true);
    -- A receipt has no room for many more columns.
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
