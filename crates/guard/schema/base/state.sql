-- The transaction's state
--
-- The state is in settings named `ringfence.NAME`. They last for the transaction, and a rollback to a savepoint restores them together
-- with the rows. An empty setting counts as unset. PostgreSQL inlines the SQL functions here, so a call costs no more than its expression.
--
-- The current write, from `open_write`:
--   handle             Its attempt and its verdict, in the form of `handle_of`.
--   counts, shapes     The results of `table_counts` and `remember_shapes` before the handler, if the attempt has `check_tables`.
--   write              JSON: those three, and what the checks have established so far. `current_write` builds it when a check needs it.
--   depth              The number of enclosing writes. Unset in a person's transaction.
--   open_key           The idempotency key, until the write has ended. Later changes are checked at the commit.
--   subject            The resource that was admitted, as the triggers spell it.
--   run, writer        The run and the writer ID for its change records.
--   checks_positions   `on` if the triggers must note every row, also one of the subject or one that keeps its values.
--   has_rules          `on` if they must note the rows of the subject, and changes of ignored columns.
--   lock_timeout       The timeout that `yield_to_people` applies.
--   plain_subject      Set while the write has only updated its subject. `write/plain_updates.sql` explains it.
--
-- Its changes, from the triggers:
--   subject_state      `changed`, or `resized` if the subject has gained or lost a row.
--   subject_rows       JSON: for the number of each table in which the subject has changed, the rows gained minus the rows lost.
--   subject_kind       `independent` while only independent columns of the subject have changed.
--   has_unchecked      `on` if there are notes that `check_changes` has yet to take.
--   has_added          `on` once a noted resource has gained a row. It spares a bulk deletion the search for such rows.
--   last_insert        The start time of the client's last statement that has begun an INSERT.
--   early_checks       The number of calls of `check_so_far`, and in `early_locks`, an array of the resources that they have locked.
--
-- A write with a summary:
--   summary            `on` during the write, and `closed` after one with a seal, when no protected row may change any more.
--   changed_rows       The number of changes that the triggers have noted.
--   lost_rows          The deleted rows minus the inserted ones. It stays at 51, when a summary can no longer list its rows.
--   noted_kinds        The tables and operations of which a note has the shown values, as in ` 3DELETE 4INSERT`.
--
-- A transaction after a handler's own commit:
--   continued_key      The idempotency key, until the write has ended.
--   earlier            JSON: the result of the last `prepare_commit`.
--   earlier_ids        An array of the write's committed transactions, whose changes do not conflict with its later ones.
--
-- Any transaction:
--   admitted           The admitted resources, one on each line.
--   deferred           `CLUSTER TENANT RESOURCE` of the write whose record has yet to be inserted.
--   lacks_room         `on` once the lock table has had no room for a large grant.
--   appended           Counts the first change records, and with `has_compacted` limits the work of compaction.
--   counted_rows       A dot for each row of a person's statement.
--   bulk_N             Set once a statement on table N has had many: `skipping` while rows await its statement trigger, then `recorded`.
--   passed             The start time of the last query that was found to have no agent's tag. It can outlast the transaction.
--   counted_tables     The connection's list for `table_counts`. It outlasts the transaction.
--   scanned_table      The argument of `shapes_or_rows`, during one fetch from the cursor `shapes`.
--   defers_warnings    `on` while `protect_schema` calls `protect`.
--
-- Set by a service:
--   actor              The name that an application gives to a person. Without one, that is the database role.
--   statements         From the Rust guard, for `yield_to_people`. That of the previous release also sets `begun`, for `judge_at_once`.

-- Returns a setting, or null if it is unset. A setting that several files read has its own typed function below.
CREATE FUNCTION ringfence.state(name text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.' || name, true), '')
$$;

-- Changes a setting, and returns its value.
CREATE FUNCTION ringfence.set_state(name text, value text, outlasts_transaction boolean DEFAULT false) RETURNS text LANGUAGE sql AS $$
    SELECT set_config('ringfence.' || name, value, NOT outlasts_transaction)
$$;

-- Returns the `attempt` and the `verdict` of the current write, with these members as they apply:
--   outer                    The settings of the enclosing write, from `saved_write`.
--   created, inserted        The new resources, as the checks of the grant and of the positions have found them.
--   counters, shapes         The state of the unprotected tables before the handler.
--   early_checks             That setting after the last check of this write.
--   approved, passed_stops   The results of `change_key` that an approval has passed, and the number of its digests that have matched.
--   summary                  The `position`, whether the route itself `needs_approval`, and `earlier_rows`, the number of changes that
--                            enclosing writes had made. Without an approval that the route needs, also `earlier_tables`, the result of
--                            `written_tables` from before the handler.
--   noted, nested_changes    The changed resources, for the receipt and the response.
--   nested_creations         The resources that nested writes have created.
CREATE FUNCTION ringfence.current_write() RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    IF NOT ringfence.is_guarded() THEN
        RAISE 'this transaction has no admitted write; a handler must not end its transaction or run RESET ALL' USING ERRCODE = 'RF500';
    END IF;
    IF ringfence.state('write') IS NOT NULL THEN
        RETURN ringfence.state('write');
    END IF;

    RETURN ringfence.set_state('write', (
        jsonb_build_object('attempt', ringfence.attempt_of(ringfence.state('handle')), 'verdict', ringfence.verdict_of(ringfence.state('handle')))
        || CASE WHEN ringfence.state('shapes') IS NULL THEN '{}' ELSE jsonb_build_object('shapes', ringfence.state('shapes'), 'counters', (
            SELECT coalesce(jsonb_object_agg(counts[place][1], counts[place][2]), '{}')
            FROM CAST(ringfence.state('counts') AS bigint[]) AS counts, generate_subscripts(counts, 1) AS place)) END)::text);
END $$;

-- Returns the settings of the current write, which a nested one replaces.
CREATE FUNCTION ringfence.saved_write() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_object_agg(name, coalesce(ringfence.state(name), '')) FROM unnest(
        '{write, counts, shapes, depth, subject, subject_state, subject_rows, subject_kind, open_key, run, writer,'
        'checks_positions, summary, has_rules}'::text[]) AS name
$$;

CREATE FUNCTION ringfence.is_guarded() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.depth', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.write_depth() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT ringfence.state('depth')::integer $$;

CREATE FUNCTION ringfence.open_key() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.open_key', true), '')
$$;

-- Returns whether the attempt is the current write, and has not ended. Returns null if no write is open.
CREATE FUNCTION ringfence.is_open(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.open_key() = attempt->>'key' $$;

CREATE FUNCTION ringfence.subject() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.subject', true), '')
$$;

CREATE FUNCTION ringfence.current_run() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.run', true), '')
$$;

-- Returns the name of the person who is writing. In a recorder, `current_user` is the function's owner.
CREATE FUNCTION ringfence.actor() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce(left(ringfence.state('actor'), 128), nullif(current_setting('role'), 'none'), session_user)
$$;

-- Returns the writer ID as a header spells it.
CREATE FUNCTION ringfence.writer() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT nullif(current_setting('ringfence.writer', true), '')
$$;

CREATE FUNCTION ringfence.notes_all_rows() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.checks_positions', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_rules() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.has_rules', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_changed_subject() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.subject_state', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_resized_subject() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT ringfence.state('subject_state') IS NOT DISTINCT FROM 'resized'
$$;

CREATE FUNCTION ringfence.subject_rows() RETURNS jsonb LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('subject_rows'), '{}')::jsonb $$;

CREATE FUNCTION ringfence.has_notes() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT (current_setting('ringfence.has_unchecked', true) <> '') IS TRUE
$$;

CREATE FUNCTION ringfence.has_added_rows() RETURNS boolean LANGUAGE sql STABLE AS $$ SELECT ringfence.state('has_added') IS NOT NULL $$;

CREATE FUNCTION ringfence.early_checks() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('early_checks')::integer, 0) $$;

CREATE FUNCTION ringfence.has_summary() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('ringfence.summary', true) IS NOT DISTINCT FROM 'on'
$$;

CREATE FUNCTION ringfence.is_sealed() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('ringfence.summary', true) IS NOT DISTINCT FROM 'closed'
$$;

CREATE FUNCTION ringfence.changed_rows() RETURNS bigint LANGUAGE sql STABLE AS $$ SELECT ringfence.state('changed_rows')::bigint $$;

-- Returns whether this transaction continues the attempt's write.
CREATE FUNCTION ringfence.is_continued(attempt jsonb) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(ringfence.state('continued_key') = attempt->>'key', false)
$$;

CREATE FUNCTION ringfence.earlier_ids() RETURNS bigint[] LANGUAGE sql STABLE AS $$ SELECT coalesce(ringfence.state('earlier_ids')::bigint[], '{}') $$;

-- Returns the setting `earlier`, or null if the current write has not committed. A nested write never has.
CREATE FUNCTION ringfence.earlier_commit() RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN ringfence.state('continued_key') = ringfence.open_key() THEN ringfence.state('earlier')::jsonb END
$$;

-- Returns how far the current write's commits have advanced the version of its subject.
CREATE FUNCTION ringfence.earlier_weight() RETURNS integer LANGUAGE sql STABLE AS $$
    SELECT coalesce((ringfence.earlier_commit()->>'weight')::integer, 0)
$$;
