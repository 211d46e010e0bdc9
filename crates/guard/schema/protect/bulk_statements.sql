-- Recording a person's large statement at once
--
-- A row trigger costs several times as much as the change of its row. A query of a statement trigger's transition tables costs less for
-- each row, but more for each statement. So an ordinary table has both, and the setting `bulk_N` says which of them records:
--   1. The row trigger's condition, `needs_row_trigger`, counts a person's rows. After a small statement, the row trigger records them,
--      and the statement trigger only resets the count.
--   2. After 256 rows, the condition checks that the statement trigger is going to fire, and from then on it skips rows.
--      The row trigger passes over those that are already queued, and the statement trigger records all.
--   3. That lasts for the person's transaction, because no trigger can tell whether an enclosing statement has skipped rows too.
--
-- If a cascade or another trigger reaches step 2 while the row trigger is at work, both record some rows, whose versions then rise by 2.
-- An agent's rows always fire the row trigger, and so do those of a table whose statement triggers are missing or disabled.

-- Returns whether `protect` gives a table statement triggers. A trigger's condition runs with the writer's privileges. If an owner
-- withholds the functions of this schema from PUBLIC, it would therefore reject people.
CREATE FUNCTION ringfence.takes_statement_triggers(relation regclass) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT relkind = 'r' AND has_function_privilege('public', 'ringfence.needs_row_trigger(text, regclass)', 'EXECUTE')
        AND has_function_privilege('public', 'ringfence.yield_to_people()', 'EXECUTE')
    FROM pg_class WHERE oid = relation
$$;

-- Returns the commands that create the row trigger and the statement triggers of such a table. A trigger with transition tables can have
-- only one event. Its argument tells `record_N` which kind has fired.
CREATE FUNCTION ringfence.statement_triggers_script(relation regclass, table_number integer) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format($commands$
        CREATE TRIGGER ringfence_record AFTER INSERT OR UPDATE OR DELETE ON %1$s
            FOR EACH ROW WHEN (ringfence.needs_row_trigger('ringfence.bulk_%2$s', %1$L)) EXECUTE FUNCTION ringfence.record_%2$s();
        CREATE TRIGGER ringfence_statement_insert AFTER INSERT ON %1$s REFERENCING NEW TABLE AS new_rows
            EXECUTE FUNCTION ringfence.record_%2$s('statement');
        CREATE TRIGGER ringfence_statement_update AFTER UPDATE ON %1$s REFERENCING OLD TABLE AS old_rows NEW TABLE AS new_rows
            EXECUTE FUNCTION ringfence.record_%2$s('statement');
        CREATE TRIGGER ringfence_statement_delete AFTER DELETE ON %1$s REFERENCING OLD TABLE AS old_rows
            EXECUTE FUNCTION ringfence.record_%2$s('statement');
        ALTER TABLE %1$s ENABLE ALWAYS TRIGGER ringfence_record, ENABLE ALWAYS TRIGGER ringfence_statement_insert,
            ENABLE ALWAYS TRIGGER ringfence_statement_update, ENABLE ALWAYS TRIGGER ringfence_statement_delete
        $commands$, relation, table_number)
$$;

-- Returns the source of `record_N` around the block that records one row. Only the trigger's own function can read the transition tables.
--
-- The rows of a small statement, and any that `bulk_query` cannot record, go through that block one by one. PostgreSQL fills the two
-- transition tables in the same order. A wrong pair would not hide a change either, because both of its resources would count as changed.
CREATE FUNCTION ringfence.statement_source(table_number integer, family text, record_one_row text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT format($body$
        DECLARE
            rows_left bigint;
            old_cursor refcursor;
            new_cursor refcursor;
            ignored boolean;
        BEGIN
            IF ringfence.state(%3$L) IS NOT NULL THEN
                IF TG_NARGS = 0 THEN
                    IF TG_LEVEL = 'ROW' AND NOT ringfence.is_guarded() THEN
                        RETURN NULL;
                    END IF;
                ELSIF ringfence.is_guarded() THEN
                    IF ringfence.state(%3$L) = 'skipping' THEN
                        -- The write was admitted during the statement, so its skipped rows cannot be checked.
                        PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, 'ALTERED', NULL, 0),
                            ringfence.set_state(%3$L, 'recorded');
                    END IF;
                    RETURN NULL;
                ELSE
                    ignored := ringfence.set_state(%3$L, 'recorded') IS NULL;
                    IF TG_OP = 'DELETE' THEN
                        rows_left := (SELECT count(*) FROM old_rows);
                    ELSE
                        rows_left := (SELECT count(*) FROM new_rows);
                    END IF;

                    IF rows_left > 256 THEN
                        DECLARE
                            own_jit text := current_setting('jit');
                            own_merge text := current_setting('enable_mergejoin');
                            query text := ringfence.bulk_query(TG_RELID, TG_OP, rows_left);
                            is_recorded boolean;
                        BEGIN
                            IF query IS NOT NULL THEN
                                PERFORM set_config('jit', 'off', true), set_config('enable_mergejoin', 'off', true);
                                EXECUTE query INTO is_recorded;
                                PERFORM set_config('jit', own_jit, true), set_config('enable_mergejoin', own_merge, true);
                            END IF;
                            rows_left := CASE WHEN is_recorded THEN 0 ELSE rows_left END;
                        END;
                    END IF;
                    IF rows_left = 0 THEN
                        RETURN NULL;
                    END IF;

                    IF TG_OP <> 'INSERT' THEN
                        OPEN old_cursor NO SCROLL FOR SELECT * FROM old_rows;
                        FETCH old_cursor INTO OLD;
                    END IF;
                    IF TG_OP <> 'DELETE' THEN
                        OPEN new_cursor NO SCROLL FOR SELECT * FROM new_rows;
                        FETCH new_cursor INTO NEW;
                    END IF;
                END IF;
            ELSIF TG_NARGS > 0 THEN
                ignored := ringfence.set_state('counted_rows', '') IS NULL;
                RETURN NULL;
            END IF;

            LOOP
                %4$s
                IF rows_left IS NULL THEN
                    RETURN NULL;
                END IF;
                rows_left := rows_left - 1;
                IF old_cursor IS NOT NULL THEN
                    IF rows_left > 0 THEN FETCH old_cursor INTO OLD; ELSE CLOSE old_cursor; END IF;
                END IF;
                IF new_cursor IS NOT NULL THEN
                    IF rows_left > 0 THEN FETCH new_cursor INTO NEW; ELSE CLOSE new_cursor; END IF;
                END IF;
                EXIT WHEN rows_left = 0;
            END LOOP;
            RETURN NULL;
        END $body$, table_number, family, 'bulk_' || table_number, record_one_row)
$$;

-- Returns a query that records all rows of a statement, and returns true. If a row has a null key, it records none and returns false.
-- The result is null if a migration has changed the key.
--
-- The query is built for each statement, so it fits the table's present columns. It also compacts one resource in 4, so that a
-- resource has about 5 records however often such statements change it.
CREATE FUNCTION ringfence.bulk_query(of_relation regclass, operation text, row_count bigint) RETURNS text LANGUAGE plpgsql SET jit = off AS $$
DECLARE
    recorder record;
    key record;
    may_lack_key boolean;
    is_plain text := 'former IS NULL AND is_independent IS NULL';
BEGIN
    SELECT * INTO recorder FROM ringfence.installed_recorders() WHERE relation = of_relation;
    IF NOT ringfence.has_same_key(of_relation, recorder.number, recorder.family, recorder.columns) THEN
        RETURN NULL;
    END IF;
    key := ringfence.key_of(of_relation, recorder.family, recorder.columns);

    -- A key with a slash can give its resource to another family, whose versions do not count the records of this one.
    IF strpos(key.pattern, '(.+)') > 0 THEN
        is_plain := format('%s AND cardinality(string_to_array(resource, ''/'')) = %s', is_plain, cardinality(string_to_array(recorder.family, '/')));
    END IF;
    may_lack_key := EXISTS (SELECT FROM pg_attribute WHERE attrelid = of_relation AND attname = ANY (recorder.columns) AND NOT attnotnull);

    -- `common` has the items of the family's record, if there is to be one.
    RETURN format($query$
        WITH changed_rows AS MATERIALIZED (%1$s),
        checked AS (SELECT NOT EXISTS (SELECT FROM changed_rows WHERE %7$L AND (resource IS NULL OR lacked_key)) AS has_keys),
        common AS (SELECT changed FROM changed_rows WHERE %2$L::bigint IS NOT NULL AND %3$s GROUP BY changed HAVING count(*) >= %2$L),
        others AS NOT MATERIALIZED (SELECT * FROM changed_rows WHERE (%2$L::bigint IS NOT NULL AND changed = (TABLE common) AND %3$s) IS NOT TRUE),
        inserted AS (
            INSERT INTO ringfence.changes (resource, is_independent, changed, weight, transaction_id, actor, changed_at)
            SELECT *, 1, %4$s, %5$L, (SELECT clock_timestamp())
            FROM (SELECT resource, is_independent, changed FROM others
                UNION ALL SELECT former, NULL, changed FROM changed_rows WHERE former IS NOT NULL) AS records
            WHERE (TABLE checked))
        SELECT has_keys, CASE WHEN has_keys THEN ARRAY[
            (SELECT ringfence.check_mark(resource) IS NULL FROM changed_rows LIMIT 1),
            (SELECT ringfence.append_change(%6$L, changed => changed) IS NULL FROM common),
            (SELECT count(ringfence.compact_superseded(resources, changed, is_independent)) > 0 FROM (
                SELECT array_agg(resource) AS resources, changed, is_independent
                FROM (SELECT * FROM others WHERE hashtextextended(resource, %4$s) & 3 = 0 LIMIT 1000000) AS share
                GROUP BY changed, is_independent) AS alike)] END
        FROM checked$query$,
        ringfence.changed_rows_query(of_relation, operation, key.old_name, key.new_name, recorder.ignore, recorder.independent),
        CASE operation WHEN 'UPDATE' THEN ringfence.nearly_all_rows(of_relation, recorder.number, row_count) END,
        is_plain, txid_current(), ringfence.actor(), recorder.family, may_lack_key);
END $$;

-- Returns a query of the transition tables, with these columns for each changed row:
--   resource, changed, is_independent   As in its change record.
--   former, lacked_key                  Its earlier resource if it has moved, and whether it had a null key before.
CREATE FUNCTION ringfence.changed_rows_query(relation regclass, operation text, old_name text, new_name text, ignore text[], independent text[])
RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    label text := (SELECT relname FROM pg_class WHERE oid = relation);
    one_side constant text := 'SELECT %s AS resource, %L::text[] AS changed, NULL::boolean AS is_independent, NULL::text AS former, '
        'false AS lacked_key FROM %s';
BEGIN
    IF operation = 'INSERT' THEN
        RETURN format(one_side, new_name, ARRAY['inserted ' || label], 'new_rows AS new');
    ELSIF operation = 'DELETE' THEN
        RETURN format(one_side, old_name, ARRAY['deleted ' || label], 'old_rows AS old');
    END IF;

    -- PostgreSQL cannot estimate this join. A full one cannot become a nested loop, and `record_N` rules out sorting and compiling it.
    RETURN format($query$
        SELECT resource, changed, CASE WHEN %1$L::text[] <> '{}' AND former = resource AND changed <@ %1$L THEN true END AS is_independent,
            nullif(former, resource) AS former, former IS NULL AS lacked_key
        FROM (
            SELECT %2$s AS resource, %3$s AS former, %4$s AS changed
            FROM (SELECT row_number() OVER () AS "ringfence place", * FROM old_rows) AS old
            FULL JOIN (SELECT row_number() OVER () AS "ringfence place", * FROM new_rows) AS new USING ("ringfence place") OFFSET 0) AS pairs
        WHERE changed IS NOT NULL$query$,
        ARRAY(SELECT concat('updated ', label, '.', name) FROM unnest(independent) AS name),
        new_name, old_name, ringfence.changed_items_source(relation, ignore));
END $$;

-- Returns the number of rows that must have changed in the same columns for one record of the whole family to replace theirs, or null if
-- an update of `row_count` rows cannot have that many. Such a record also outdates the reads of all other resources of the family, so it
-- needs 99% of them. Each row of a family's only parent table is one resource.
CREATE FUNCTION ringfence.nearly_all_rows(relation regclass, table_number integer, row_count bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    all_rows bigint;
BEGIN
    -- Under SERIALIZABLE, counting the rows could make this transaction or another one fail.
    IF row_count < 1000 OR current_setting('transaction_isolation') = 'serializable' OR row_security_active(relation)
        OR NOT has_table_privilege(relation, 'SELECT')
        OR NOT has_schema_privilege((SELECT relnamespace FROM pg_class WHERE oid = relation), 'USAGE')
        OR ARRAY[table_number] <> ARRAY(SELECT number FROM ringfence.protected_tables
            WHERE is_parent AND family = (SELECT family FROM ringfence.protected_tables WHERE number = table_number))
    THEN
        RETURN NULL;
    END IF;

    EXECUTE format('SELECT count(*) FROM (SELECT FROM ONLY %s LIMIT %s) AS counted', relation, row_count + row_count / 50) INTO all_rows;
    RETURN CASE WHEN all_rows * 0.99 <= row_count THEN greatest(ceil(all_rows * 0.99), 1000) END;
END $$;
