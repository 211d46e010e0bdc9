-- Marking a transaction as that of a write to protected tables

-- Begins the state of a permitted write, which may be nested in another. `subject`, `writer` and `plain` are from `check_reads`.
CREATE FUNCTION ringfence.open_write(
    attempt ringfence.attempt, claims jsonb, handle text, subject text, writer text, plain ringfence.plain_subject
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    checks_positions boolean := attempt.check_positions IS NOT NULL AND attempt.deadline_ms IS NULL;
    -- Only a deferred record keeps the transaction from committing without `settle`.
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
        -- A handler may lock its rows before it changes one. Other routes keep their timeout until they change a protected table.
        CASE WHEN checks_positions OR subject IS NOT NULL THEN set_config('lock_timeout', lock_timeout_ms, true) END) IS NULL;
    IF outer_write IS NOT NULL THEN
        PERFORM ringfence.set_state('write', (ringfence.current_write() || jsonb_build_object('outer', outer_write))::text);
    END IF;
    RETURN true;
END $$;

-- Clears the state of the transaction's earlier write. If that is still open, and so encloses the attempt, this returns its settings.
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
        -- The saved settings lack `handle`, so `write` must have been built.
        PERFORM ringfence.current_write();
        outer_write := ringfence.saved_write();
    ELSIF ringfence.has_notes() THEN
        PERFORM ringfence.check_changes();
    END IF;
    PERFORM ringfence.set_state(name, '') FROM jsonb_object_keys(ringfence.saved_write()) AS name;
    RETURN outer_write;
END $$;

-- Opens a permitted attempt's write in a later transaction, such as the second one of an external effect.
CREATE FUNCTION ringfence.resume(attempt jsonb, verdict jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    typed ringfence.attempt := ringfence.typed_attempt(attempt);
BEGIN
    RETURN ringfence.open_write(typed, attempt->'grant', ringfence.handle_of(typed, coalesce(verdict, 'null')::text), verdict->>'subject',
        verdict->>'writer', NULL);
END $$;
