-- Generating `find_N` and `lock_N`

-- Returns the source of `find_N`. A long segment ends in a hash, so only a scan can find its row. A part that is not
-- a value of its column's type names no row.
--
-- A null `resource` asks for any row instead of all, so partial indexes are tried first. Their columns may have been dropped since.
-- Under FORCE ROW LEVEL SECURITY, a policy can hide the row or fail for lack of a tenant. The name then comes from the parts.
CREATE FUNCTION ringfence.finder_source(relation regclass, family text, columns text[]) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    query text := format('SELECT count(*), min(%s) INTO row_count, stored_name FROM %s AS NEW WHERE %s', key.new_name, relation, key.condition);
    try_partial_indexes text := (
        SELECT string_agg(format('BEGIN %s AND (%s); IF row_count > 0 THEN RETURN; END IF; '
            'EXCEPTION WHEN lock_not_available THEN RAISE; WHEN OTHERS THEN NULL; END;', query, pg_get_expr(indpred, indrelid)), ' '
            ORDER BY pg_get_expr(indpred, indrelid) COLLATE "C")
        FROM ringfence.key_indexes(relation, columns) HAVING bool_and(indpred IS NOT NULL));
    body text := format($body$
        BEGIN
            IF $1 IS NULL THEN
                %4$s
            END IF;
            BEGIN
                IF strpos($1, '~~') > 0 THEN
                    SELECT count(*), min($1) INTO row_count, stored_name FROM %1$s AS NEW WHERE %2$s = $1;
                ELSE
                    %3$s;
                END IF;
            EXCEPTION WHEN data_exception OR undefined_object OR insufficient_privilege OR plpgsql_error THEN
                IF NOT row_security_active(%1$L::text) THEN
                    RAISE;
                END IF;
                row_count := 0;
            END;
            IF row_count = 0 AND row_security_active(%1$L::text) THEN
                stored_name := CASE WHEN strpos($1, '~~') > 0 THEN $1 ELSE %5$s END;
            END IF;
        EXCEPTION
            WHEN data_exception THEN
                row_count := 0;
            WHEN undefined_table OR undefined_column OR undefined_function OR undefined_object THEN
                PERFORM ringfence.reject_altered(%1$L);
        END $body$, relation, key.new_name, query, try_partial_indexes, key.parts_name);
BEGIN
    RETURN body;
END $$;

-- Creates `find_N(resource, parts)` for `find_rows`.
CREATE FUNCTION ringfence.create_finder(relation regclass, table_number integer, family text, columns text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.finder_source(relation, family, columns);
BEGIN
    -- If the key has no index, the callers' `enable_seqscan` makes the plan look expensive enough to compile.
    EXECUTE format('CREATE FUNCTION ringfence.find_%s(text, text[], OUT row_count bigint, OUT stored_name text) '
        'LANGUAGE plpgsql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, body);
END $$;

-- Returns the indexes that begin with a key column.
CREATE FUNCTION ringfence.key_indexes(relation regclass, columns text[]) RETURNS SETOF pg_index LANGUAGE sql STABLE AS $$
    SELECT pg_index.* FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
    WHERE indrelid = relation AND indisvalid AND attname = ANY (columns)
$$;

-- Creates `lock_N(resource, parts)`, which locks the rows that `find_N` has found. It runs with its owner's privileges, because a lock
-- needs the privilege to update, which a service may lack on a table that it only reads.
CREATE FUNCTION ringfence.create_locker(relation regclass, table_number integer, family text, columns text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.lock_%s(text, text[]) RETURNS void '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS %L', table_number, format($body$
        BEGIN
            IF strpos($1, '~~') > 0 THEN
                PERFORM FROM %1$s AS NEW WHERE %2$s = $1 FOR SHARE;
            ELSE
                PERFORM FROM %1$s AS NEW WHERE %3$s FOR SHARE;
            END IF;
        END $body$, relation, key.new_name, key.condition));
END $$;
