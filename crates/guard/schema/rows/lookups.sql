-- Finding and locking the rows of a resource

-- Looks a resource up in the tables that decide whether it exists. Returns their numbers, the number of its rows, and its ID as the
-- triggers spell it, which is `note/7` for `note/07` in an integer column. An ID without rows means that row-level security may hide
-- some. Without `needs_count`, the number only shows whether there is a row.
CREATE FUNCTION ringfence.find_rows(
    resource text, needs_count boolean DEFAULT true, OUT numbers integer[], OUT row_count bigint, OUT stored_name text
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    subtrees text[] := ringfence.covering(resource) || '**'::text;
    protected ringfence.protected_tables;
    keys text[];
    families_with_parent text[] := '{}';
    is_hashed boolean := strpos(resource, '~~') > 0;
    readings text[];
    found_rows record;
BEGIN
    row_count := 0;
    FOR protected IN
        SELECT * FROM ringfence.tables_matching(resource, subtrees) ORDER BY is_parent DESC, number
    LOOP
        CONTINUE WHEN NOT protected.is_parent AND protected.family = ANY (families_with_parent);
        keys := regexp_match(resource, protected.pattern);
        CONTINUE WHEN keys IS NULL;
        IF protected.is_parent THEN
            families_with_parent := families_with_parent || protected.family;
        END IF;

        numbers := numbers || protected.number;
        readings := ARRAY[keys];
        IF cardinality(keys) > 1 AND strpos(array_to_string(keys, ''), '/') > 0 AND NOT is_hashed THEN
            readings := coalesce(ringfence.split_keys(resource, protected.family), readings);
        END IF;

        FOREACH keys SLICE 1 IN ARRAY readings LOOP
            EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows
            USING CASE WHEN needs_count OR is_hashed THEN resource END, keys;
            IF row_count = 0 THEN
                stored_name := coalesce(found_rows.stored_name, stored_name);
            END IF;
            row_count := row_count + found_rows.row_count;
        END LOOP;
    END LOOP;
END $$;

-- Returns each way to divide a resource ID among the keys of a family, as the rows of an array. In `file/{}/{}`, `file/a/b/c` has the
-- keys `a` and `b/c`, or `a/b` and `c`. Returns null for more segments than an ID can have, which limits the work.
CREATE FUNCTION ringfence.split_keys(resource text, family text) RETURNS text[] LANGUAGE plpgsql IMMUTABLE SET jit = off AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
BEGIN
    RETURN (
        WITH RECURSIVE split (keys, rest) AS (
            SELECT '{}'::text[] COLLATE "C", substr(resource, length(literals[1]) + 1) COLLATE "C"
            WHERE cardinality(string_to_array(resource, '/')) <= 16
            UNION ALL
            SELECT keys || left(rest, size), substr(rest, size + 1 + length(literals[cardinality(keys) + 2]))
            FROM split, generate_series(1, length(rest)) AS size
            WHERE starts_with(substr(rest, size + 1), literals[cardinality(keys) + 2]))
        SELECT array_agg(keys) FROM split WHERE rest = '' AND cardinality(keys) = cardinality(literals) - 1);
END $$;

-- Waits for the open changes of an effect's resource, which no position shows yet. A person may be in the middle of the same refund. With
-- `may_hold_rows`, the request has another open transaction that has written or locked a row, so it could be waiting for itself.
CREATE FUNCTION ringfence.wait_for_rows(attempt jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    tables record := ringfence.tables_of(attempt->>'resource');
BEGIN
    IF tables.families IS NULL OR attempt->'may_hold_rows' = 'true' THEN
        RETURN;
    END IF;
    IF tables.has_new_layout THEN
        PERFORM ringfence.notice_layouts();
    END IF;

    PERFORM set_config('lock_timeout', ringfence.yield_timeout_ms(), true);
    PERFORM ringfence.lock_rows(attempt->>'resource', family) FROM unnest(tables.families) AS family;
    PERFORM set_config('lock_timeout', own_timeout, true);
END $$;

-- Locks the rows of a resource in all tables of a family. Catching the errors of a lookup here would take a subtransaction for each lock,
-- so `find_N` goes first.
CREATE FUNCTION ringfence.lock_rows(resource text, of_family text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    protected ringfence.protected_tables;
    keys text[];
    readings text[];
    row_count bigint;
BEGIN
    FOR protected IN SELECT * FROM ringfence.protected_tables WHERE number > 0 AND family = of_family AND resource ~ pattern ORDER BY is_parent DESC, number LOOP
        IF to_regproc('ringfence.lock_' || protected.number) IS NULL THEN
            PERFORM ringfence.reject_altered(protected.table_name);
        END IF;
        readings := ARRAY[regexp_match(resource, protected.pattern)];
        IF cardinality(readings) > 1 AND strpos(resource, '~~') = 0 THEN
            readings := coalesce(ringfence.split_keys(resource, of_family), readings);
        END IF;

        FOREACH keys SLICE 1 IN ARRAY readings LOOP
            EXECUTE format('SELECT row_count FROM ringfence.find_%s($1, $2)', protected.number) INTO row_count USING resource, keys;
            IF row_count > 0 THEN
                EXECUTE format('SELECT ringfence.lock_%s($1, $2)', protected.number) USING resource, keys;
            END IF;
        END LOOP;
    END LOOP;
END $$;
