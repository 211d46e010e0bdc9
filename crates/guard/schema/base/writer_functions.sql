-- Functions that run with the privileges of whichever role changes a table or commits
--
-- That role may be unable to use this schema, so these read the settings of `state.sql` directly.

-- Makes the agent the victim of a deadlock with a person. It runs before each statement that changes a protected table, with the
-- writer's privileges, so it uses nothing in this schema.
--
-- PostgreSQL aborts the transaction that finds the cycle, and each looks once, after it has waited for `deadlock_timeout`. The agent
-- gives up after a tenth of that. A person who waits for a slow handler may look during even that short wait, so a slow handler yields
-- before it can close a cycle.
CREATE FUNCTION ringfence.yield_to_people() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ignored boolean;
BEGIN
    -- The Rust guard sees none of its handler's statements, and sets this for people and agents to have them noted here. The query is
    -- that of `retain_advisory_locks`, which a handler that has changed its role may not be able to call.
    IF current_setting('ringfence.statements', true) <> '' THEN
        ignored := set_config('ringfence.statements', 'write', true) IS NULL;
        PERFORM CASE
            WHEN objsubid = 1 AND mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock((classid::bigint << 32) | objid::bigint)
            WHEN objsubid = 1 THEN pg_try_advisory_xact_lock_shared((classid::bigint << 32) | objid::bigint)
            WHEN mode = 'ExclusiveLock' THEN pg_try_advisory_xact_lock(classid::integer, objid::integer)
            ELSE pg_try_advisory_xact_lock_shared(classid::integer, objid::integer) END
        FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid();
    END IF;

    IF coalesce(current_setting('ringfence.depth', true), '') = '' THEN
        -- An agent's statement on a second connection can wait for a row that its own request has locked, and never reach `check_mark`.
        IF current_setting('ringfence.passed', true) <> '' OR starts_with(current_setting('application_name'), 'ringfence:agent')
            OR starts_with(current_query(), '/*') OR octet_length(current_query()) > 8192
        THEN
            IF (CASE WHEN starts_with(current_setting('application_name'), 'ringfence:agent') THEN true
                WHEN current_setting('ringfence.passed', true) = date_part('epoch', statement_timestamp())::text THEN false
                ELSE left(current_query(), 4096) ~ '^(/[*]([^*]|[*](?!/))*[*]/[[:space:]]*)*/[*]ringfence:agent[*]/' END)
            THEN
                ignored := set_config('lock_timeout', ceil(1000 * date_part('epoch',
                    least(current_setting('deadlock_timeout')::interval, nullif(current_setting('lock_timeout'), '0')::interval)))::text, true) IS NULL;
            ELSIF current_setting('ringfence.passed', true) IS DISTINCT FROM date_part('epoch', statement_timestamp())::text THEN
                -- A script whose statements change no row does not reach `check_mark` either.
                IF octet_length(current_query()) > 8192 THEN
                    ignored := set_config('ringfence.passed', date_part('epoch', statement_timestamp())::text, false) IS NULL;
                END IF;
            END IF;
        END IF;
        RETURN NULL;
    END IF;

    IF TG_OP = 'INSERT' THEN
        ignored := set_config('ringfence.last_insert', date_part('epoch', statement_timestamp())::text, true) IS NULL;
    END IF;

    ignored := set_config('lock_timeout', current_setting('ringfence.lock_timeout'), true) IS NULL;
    IF clock_timestamp() - transaction_timestamp() < current_setting('deadlock_timeout')::interval * 0.7
        OR current_setting('ringfence.continued_key', true) <> ''
    THEN
        RETURN NULL;
    END IF;
    IF EXISTS (SELECT FROM pg_locks WHERE locktype = 'transactionid'
        GROUP BY transactionid::text HAVING bool_or(granted AND pid = pg_backend_pid()) AND bool_or(NOT granted))
    THEN
        RAISE 'another transaction is waiting for this slow guarded write; retry the write' USING ERRCODE = 'lock_not_available';
    END IF;
    RETURN NULL;
END $$;

-- The condition of an ordinary table's row trigger. It counts a person's rows, and leaves a large statement to the statement trigger,
-- as `protect/bulk_statements.sql` explains. `setting` is the full name of the table's setting `bulk_N`.
CREATE FUNCTION ringfence.needs_row_trigger(setting text, relation regclass) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    state text := current_setting(setting, true);
    counted text;
    is_first boolean;
    is_replica boolean;
    may_be_outdated boolean;
BEGIN
    IF state = 'skipping' THEN
        RETURN false;
    ELSIF current_setting('ringfence.depth', true) <> '' THEN
        RETURN true;
    END IF;
    counted := set_config('ringfence.counted_rows', concat(current_setting('ringfence.counted_rows', true), '.'), true);
    IF (state = 'recorded' OR octet_length(counted) > 256) IS NOT TRUE THEN
        RETURN true;
    END IF;
    counted := set_config('ringfence.counted_rows', '', true);

    -- An enclosing statement may rely on an earlier decision. So a later one considers only what this transaction can have altered, which
    -- PostgreSQL does not allow during a statement on the table.
    is_first := state IS DISTINCT FROM 'recorded';
    is_replica := current_setting('session_replication_role') = 'replica';
    -- An old snapshot shows the catalog as it was. A row that has been replaced since has an `xmax`.
    may_be_outdated := is_first AND current_setting('transaction_isolation') <> 'read committed';

    -- A logical subscriber fires no statement trigger, and nor does a change through a parent table. The transition tables of a parent
    -- include the rows of its children. They have no values for virtual columns.
    RETURN set_config(setting, CASE WHEN NOT (is_first AND is_replica)
        AND 3 = (SELECT count(*) FROM pg_catalog.pg_trigger WHERE tgrelid = relation AND starts_with(tgname, 'ringfence_statement_')
            AND (tgenabled = 'A' OR (tgenabled = 'O' AND NOT is_replica)) AND NOT (may_be_outdated AND xmax <> 0))
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_inherits WHERE inhrelid = relation OR (is_first AND inhparent = relation))
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_attribute
            WHERE attrelid = relation AND attnum > 0 AND (attgenerated = 'v' OR (may_be_outdated AND xmax <> 0)))
        THEN 'skipping' ELSE '' END, true) = '';
END $$;

-- An optional trigger function for a service's own tables. It rejects a change to a row unless this transaction has admitted a write
-- to the row's resource. Its arguments are the prefix of the resource ID and the column that has the rest:
--   CREATE TRIGGER guarded BEFORE UPDATE OR DELETE ON releases
--       FOR EACH ROW EXECUTE FUNCTION ringfence.refuse_unguarded('release', 'id');
-- It catches code that forgets the guard. It is not access control, because any session can set `ringfence.admitted`.
CREATE FUNCTION ringfence.refuse_unguarded() RETURNS trigger
LANGUAGE plpgsql AS $$
DECLARE
    resource text := TG_ARGV[0] || '/' || (to_jsonb(OLD)->>TG_ARGV[1]);
BEGIN
    IF resource = ANY (string_to_array(current_setting('ringfence.admitted', true), E'\n')) THEN
        RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
    END IF;
    RAISE 'precondition_required' USING ERRCODE = 'RF428',
        DETAIL = ringfence.refusal('precondition_required', jsonb_build_object('resource', resource))::text,
        HINT = 'call ringfence.admit in this transaction before the write';
END $$;

-- Fails the commit of a write whose record is still deferred.
CREATE FUNCTION ringfence.reject_commit() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE 'the write to % was admitted but not finished', split_part(current_setting('ringfence.deferred'), ' ', 3) USING ERRCODE = 'RF500';
END $$;
