-- 22. An agent's statements outside a guarded write
--
-- The triggers take a transaction without an admitted write for a person's. An agent could then change a protected row unchecked, through
-- an undeclared route or a helper with its own connection. So a guard marks each statement of an agent's request, in one of two ways:
--   - The comment `/*ringfence:agent*/` is among those that begin the query. A tracing library may put its own first.
--   - `application_name` starts with `ringfence:agent`. This is for a driver that cannot add a comment. A pooler carries that setting
--     from one server connection to the next, and would leave a custom one behind for a person's statement. An idle connection of
--     sqlx has `ringfence:agent?`, because a caller can take it without any hook of the guard.
--
-- `current_query` copies the whole text, which would make a long INSERT quadratic. So the local setting `ringfence.passed` holds the start
-- time of the last statement that `check_mark` has passed.

-- Fails the change of a resource if its statement is marked and its transaction has no admitted write. `append_change` skips this call for
-- a person's ordinary statement, and `yield_to_people` repeats the conditions.
CREATE FUNCTION ringfence.check_mark(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started text := date_part('epoch', statement_timestamp());
    ignored boolean;
BEGIN
    IF current_setting('ringfence.passed', true) = started THEN
        RETURN;
    END IF;
    IF current_setting('ringfence.depth', true) <> '' OR (starts_with(current_setting('application_name'), 'ringfence:agent')
        OR left(current_query(), 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/') IS NOT TRUE
    THEN
        ignored := set_config('ringfence.passed', started, true) IS NULL;
        RETURN;
    END IF;

    IF starts_with(current_setting('application_name'), 'ringfence:agent?') THEN
        RAISE 'the guard cannot tell whether an agent is changing %, because the connection is from `try_acquire` or `try_begin`; '
            'use `acquire` or `begin`', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent';
    END IF;
    RAISE 'an agent''s request tried to change % outside a guarded write; declare the route, and make the change in its handler, '
        'with the guard''s transaction', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent',
        HINT = 'If agents may change a column unchecked, such as the time of the last login, list it in `ignore`.';
END $$;
