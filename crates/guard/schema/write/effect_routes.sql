-- The check of a person's effect. `api/effects.sql` explains effect routes.

-- Runs before the handler of a person's effect. It records a change of the resource, so that an agent which has read it earlier does not
-- repeat the effect. Raises a rejection while an agent's effect on it has no outcome, because the person could repeat that one.
CREATE FUNCTION ringfence.admit_personal_effect(of_resource text) RETURNS void LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
    subject text := (ringfence.find_rows(of_resource, needs_count => false)).stored_name;
BEGIN
    IF subject IS NULL THEN
        RETURN;
    END IF;

    -- An agent holds this lock from its admission until its claim has committed.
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
