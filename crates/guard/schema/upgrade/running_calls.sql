-- Functions that only a call from before a migration reaches
--
-- A write that waits for a migration's lock continues in the earlier bodies of its functions. A later migration can drop these.

-- Rejects the compensation of a saga, during migration 25.
CREATE FUNCTION ringfence.lack_of_step(attempt jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT ringfence.refusal('invalid_transition') WHERE attempt->>'key' ~ '^op_[0-9A-Z]{26}\.[1-9][0-9]*\.undo$'
$$;

-- Ends the earlier body of `pass`, during migration 26.
CREATE FUNCTION ringfence.needs_full_check(
    of_cluster text, of_tenant text, of_principal text, of_key text, of_resource text, known_timeline text
) RETURNS boolean LANGUAGE sql AS $$ SELECT true $$;

-- These two send the earlier bodies of `see` and `pass` to their full checks, during migration 26.
CREATE FUNCTION ringfence.current_holder(
    of_cluster text, of_tenant text, of_incarnation text, of_lease text, of_fence bigint, scopes text[], overlapping text[]
) RETURNS SETOF boolean LANGUAGE sql STABLE AS $$ SELECT true WHERE false $$;

CREATE FUNCTION ringfence.is_newer_below(of_cluster text, of_tenant text, of_fence bigint, low text[], high text[], modes text[])
RETURNS boolean LANGUAGE sql AS $$ SELECT true $$;

-- The earlier body of `judge` calls this, during migration 26.
CREATE FUNCTION ringfence.compare_reads(attempt jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    reads ringfence.read_check := ringfence.check_reads(ringfence.typed_attempt(attempt));
BEGIN
    RETURN coalesce(reads.rejection, ringfence.check_shared(attempt, is_admitted => false), ringfence.members_of(reads));
END $$;

-- The earlier bodies of `prepare_commit` and `finish` call these two, if a write's later transaction has waited for migration 26.
CREATE FUNCTION ringfence.record_commit(attempt jsonb, made bigint) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.store_commit(ringfence.typed_attempt(attempt), (attempt->>'deadline_unix_ms')::bigint, made, NULL, 0)
$$;

CREATE FUNCTION ringfence.end_continuation(attempt jsonb) RETURNS void LANGUAGE sql AS $$
    SELECT ringfence.abandon(), ringfence.set_state('continued_key', '')
$$;
