-- An agent's statements outside a guarded write
--
-- The triggers take a transaction without an admitted write for a person's. An agent could then change a protected row unchecked, through
-- an undeclared route or a helper with its own connection. So a guard tags each statement of an agent's request, in one of two ways:
--   - The comment `/*ringfence:agent*/` is among those that begin the query. A tracing library may put its own first.
--   - `application_name` starts with `ringfence:agent`. This is for a driver that cannot add a comment. A pooler carries that setting
--     from one server connection to the next, and would leave a custom one behind for a person's statement. An idle connection of
--     sqlx has `ringfence:agent?`, because a caller can take it without any hook of the guard.
--
-- `current_query` copies the whole text, which would make a long INSERT or a script of many transactions quadratic. So the setting
-- `ringfence.passed` holds the start time of the last query whose text was found to have no tag. For a long query, it outlasts the
-- transaction. No other query has that time, so a value that is left on a pooler's connection passes nothing.

-- Fails the change of a resource if its statement is tagged. `append_change` skips this call in a transaction with an admitted write and for
-- a person's ordinary statement, and `yield_to_people` repeats the conditions.
CREATE FUNCTION ringfence.check_mark(resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    started text := date_part('epoch', statement_timestamp());
    query text;
    ignored boolean;
BEGIN
    IF NOT starts_with(current_setting('application_name'), 'ringfence:agent') THEN
        IF ringfence.state('passed') = started THEN
            RETURN;
        END IF;
        query := current_query();
        IF (left(query, 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/') IS NOT TRUE THEN
            -- An ordinary statement clears what a long one has left, so that later ones skip this call again.
            ignored := CASE WHEN octet_length(query) > 8192 THEN ringfence.set_state('passed', started, outlasts_transaction => true)
                WHEN starts_with(query, '/*') THEN ringfence.set_state('passed', started)
                ELSE ringfence.set_state('passed', '', outlasts_transaction => true) END IS NULL;
            RETURN;
        END IF;
    END IF;

    IF starts_with(current_setting('application_name'), 'ringfence:agent?') THEN
        RAISE 'the guard cannot tell whether an agent is changing %, because the connection is from `try_acquire` or `try_begin`; '
            'use `acquire` or `begin`', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent';
    END IF;
    RAISE 'an agent''s request tried to change % outside a guarded write; declare the route, and make the change in its handler, '
        'with the guard''s transaction', resource USING ERRCODE = 'RF500', CONSTRAINT = 'ringfence_agent',
        HINT = 'If agents may change a column unchecked, such as the time of the last login, list it in `ignore`.';
END $$;
