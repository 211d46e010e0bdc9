-- Rejections, and the clock

-- Raises a `refused` verdict as the error that `admit` describes. Does nothing for null.
CREATE FUNCTION ringfence.reject(verdict jsonb) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    RAISE '%', verdict->>'error' USING DETAIL = verdict::text, ERRCODE = 'RF' || CASE verdict->>'error'
        WHEN 'out_of_scope' THEN '403' WHEN 'action_not_permitted' THEN '403'
        WHEN 'stale_version' THEN '412' WHEN 'fingerprint_conflict' THEN '422' WHEN 'answer_too_large' THEN '422' WHEN 'key_retired' THEN '422'
        WHEN 'invalid_precondition' THEN '400' WHEN 'precondition_required' THEN '428' WHEN 'busy' THEN '503' ELSE '409' END;
END $$;

-- Builds a `refused` verdict from an error code and further members.
CREATE FUNCTION ringfence.refusal(error text, more jsonb DEFAULT '{}') RETURNS jsonb
LANGUAGE sql IMMUTABLE AS $$ SELECT jsonb_build_object('verdict', 'refused', 'error', error) || more $$;

-- Returns the current time: the caller's own if it has sent that, and otherwise the server's.
CREATE FUNCTION ringfence.now_after(sent_unix_ms bigint) RETURNS bigint LANGUAGE sql VOLATILE AS $$
    -- The caller read its clock before this statement started, so add the time since then, such as a wait for locks.
    SELECT coalesce(sent_unix_ms + (date_part('epoch', clock_timestamp() - statement_timestamp()) * 1000)::bigint,
        (date_part('epoch', clock_timestamp()) * 1000)::bigint)
$$;

-- Returns that time for an attempt.
CREATE FUNCTION ringfence.now_of(attempt jsonb) RETURNS bigint LANGUAGE sql VOLATILE AS $$
    SELECT ringfence.now_after((attempt->>'now_unix_ms')::bigint)
$$;
