-- Generating the trigger function `record_N`

-- Returns SQL expressions for the resource of the rows `OLD` and `NEW`, a condition that finds the rows `NEW` of the parts in
-- `$2`, the pattern that extracts those parts, and an expression for the resource that a row with those parts would have.
-- It accepts only types in which equal values have one text in every session.
CREATE FUNCTION ringfence.key_of(
    relation regclass, family text, columns text[],
    OUT old_name text, OUT new_name text, OUT condition text, OUT pattern text, OUT parts_name text
) LANGUAGE plpgsql AS $$
DECLARE
    literals text[] := string_to_array(family, '{}');
    escaped text[] := string_to_array(replace(replace(family, '.', '[.]'), '+', '[+]'), '{}');
    attribute pg_attribute;
    key_type pg_type;
    modifier integer;
    as_text text;
    part text;
    needs_escaping boolean := length(family) > 90;
BEGIN
    old_name := quote_literal(literals[1]);
    new_name := old_name;
    parts_name := old_name;
    pattern := '^' || escaped[1];
    FOR ordinal IN 1..cardinality(columns) LOOP
        SELECT * INTO attribute FROM pg_attribute WHERE attrelid = relation AND attname = columns[ordinal];
        SELECT * INTO key_type FROM pg_type WHERE oid = attribute.atttypid;
        modifier := attribute.atttypmod;
        WHILE key_type.typtype = 'd' LOOP
            modifier := key_type.typtypmod;
            SELECT * INTO key_type FROM pg_type WHERE oid = key_type.typbasetype;
        END LOOP;

        as_text := CASE
            WHEN key_type.typname IN ('int2', 'int4', 'int8', 'uuid', 'text', 'varchar', 'bpchar') OR key_type.typtype = 'e'
                OR (key_type.typname = 'numeric' AND modifier >= 0) THEN '%s::text'
            WHEN key_type.typname = 'citext' THEN 'lower(%s::text)'
            WHEN key_type.typname = 'date' THEN '(to_jsonb(%s) ->> 0)' END;
        IF as_text IS NULL OR EXISTS (SELECT FROM pg_collation WHERE oid = attribute.attcollation AND NOT collisdeterministic) THEN
            RAISE 'cannot protect %: a value of the column % (%) can have several spellings; use an integer, UUID, date or exact text column',
                relation, columns[ordinal], key_type.oid::regtype USING ERRCODE = 'RF400';
        END IF;

        needs_escaping := needs_escaping OR key_type.typname NOT IN ('int2', 'int4', 'int8', 'uuid');
        as_text := ' || ' || as_text || ' COLLATE "C" || %L';
        part := format('(ringfence.unescape($2[%s]))[1]::%s', ordinal, CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'bigint'
            ELSE format_type(key_type.oid, CASE key_type.typname WHEN 'numeric' THEN modifier ELSE -1 END) END);
        parts_name := parts_name || format(as_text, part, literals[ordinal + 1]);
        old_name := old_name || format(as_text, 'OLD.' || quote_ident(columns[ordinal]), literals[ordinal + 1]);
        new_name := new_name || format(as_text, 'NEW.' || quote_ident(columns[ordinal]), literals[ordinal + 1]);
        condition := concat_ws(' AND ', condition, format('NEW.%I%s OPERATOR(%s.=) ANY (%s::%s.%I[])', columns[ordinal],
            -- A domain over an enum has no operators.
            CASE key_type.typtype WHEN 'e' THEN '::' || key_type.oid::regtype END,
            CASE key_type.typname WHEN 'citext' THEN key_type.typnamespace::regnamespace::text ELSE 'pg_catalog' END,
            -- A resource ID has lost the slash at the end of a name.
            format(CASE WHEN key_type.typcategory = 'S' AND ordinal = cardinality(columns) AND literals[ordinal + 1] = ''
                THEN '(ringfence.unescape($2[%1$s]) || ringfence.unescape($2[%1$s] || ''/''))' ELSE 'ringfence.unescape($2[%s])' END, ordinal),
            key_type.typnamespace::regnamespace,
            -- The column may be widened later.
            CASE WHEN key_type.typname IN ('int2', 'int4') THEN 'int8' ELSE key_type.typname END));
        pattern := pattern || CASE key_type.typcategory WHEN 'S' THEN '(.+)' ELSE '([^/]+)' END || escaped[ordinal + 1];
    END LOOP;
    pattern := pattern || '$';

    IF needs_escaping THEN
        old_name := format('ringfence.resource_id(%s)', old_name);
        new_name := format('ringfence.resource_id(%s)', new_name);
        parts_name := format('ringfence.resource_id(%s)', parts_name);
    END IF;
END $$;

-- Returns whether a table's present columns still spell its resources as its recorder does.
CREATE FUNCTION ringfence.has_same_key(relation regclass, table_number integer, family text, columns text[]) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF (columns <@ ringfence.columns_of(relation)) IS NOT TRUE THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM pg_proc, ringfence.key_of(relation, family, columns) AS key
        WHERE oid = to_regproc('ringfence.record_' || table_number) AND strpos(prosrc, ':= ' || key.new_name || ';') > 0);
EXCEPTION WHEN SQLSTATE 'RF400' THEN
    RETURN false;
END $$;

-- Returns the source of `record_N`. Its blocks write nothing, so they use no transaction ID. They keep a later migration from
-- rejecting people: an ignored column that is gone is skipped, and a row whose key cannot be read advances the whole family.
-- The keys and the columns are read in one block, because each block adds a subtransaction to every row.
-- `*=` compares the stored bytes, which also works for types without equality, such as `json`. `installed_recorders` reads the
-- arguments back from this source, and tells the ignored columns from the independent ones by their assignment operators.
-- `generated_columns` is there only for that function, which skips the names between the two comments.
--
-- The two common updates, of a person and of an agent, return as early as they can. Each expression that they reach costs every transaction.
CREATE FUNCTION ringfence.recorder_source(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[], show text[], generated text[],
    soft_delete text[]
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    key record := ringfence.key_of(relation, family, columns);
    hide_ignored text := (SELECT string_agg(format('BEGIN NEW.%1$I := OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(ignore) COLLATE "C") AS listed (name));
    hide_independent text := (SELECT string_agg(format('BEGIN NEW.%1$I = OLD.%1$I; EXCEPTION WHEN OTHERS THEN NULL; END;', name), ' ' ORDER BY name)
        FROM (SELECT DISTINCT unnest(independent) COLLATE "C") AS listed (name));
    -- The rules also apply to an update of only ignored columns, so this compares the row before they are hidden.
    compare_whole text := CASE WHEN hide_ignored IS NOT NULL
        THEN 'IF ringfence.has_rules() THEN has_changed := NEW *<> OLD; END IF; ' END;
    -- A person's update needs only the first comparison, and so skips this copy of the row.
    classify text := $classify$
                IF operation = 'UPDATE' THEN
                    DECLARE
                        written record := NEW;
                    BEGIN
                        $classify$ || hide_independent || $classify$
                        independent := CASE WHEN NEW *= OLD THEN 'only' WHEN NEW *<> written THEN 'also' END;
                        NEW := written;
                    END;
                ELSIF operation = 'DELETE' THEN
                    independent := 'also';
                END IF;$classify$;
    -- A seal needs the primary key of a row unless its resource has that. The lowercase `old` hides it from `installed_recorders`.
    read_row_key text := (
        SELECT 'BEGIN row_key := sha256(record_send(ROW(' || string_agg(format('old.%I', attname), ', ' ORDER BY attnum)
            || '))); EXCEPTION WHEN OTHERS THEN NULL; END;'
        FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY ((indkey::smallint[])[0:indnkeyatts - 1])
        WHERE indrelid = relation AND indisprimary HAVING bool_or(strpos(key.old_name, 'OLD.' || quote_ident(attname) || '::') = 0));
    read_hidden text := ringfence.soft_delete_source(soft_delete);
    record_one_row text := format($row$
        <<one_row>> DECLARE
            operation text := TG_OP;
            independent text;
            old_resource text;
            new_resource text;
            has_read_keys boolean;
            has_changed boolean;
            changed text[];%15$s
        BEGIN
            IF operation = 'UPDATE' THEN
                %5$s
                IF NEW *= OLD THEN
                    EXIT one_row WHEN NOT ringfence.notes_all_rows() AND ringfence.state('summary') IS NULL AND has_changed IS NULL;
                    operation := 'UNCHANGED';
                END IF;
            END IF;
            BEGIN
                old_resource := %3$s;
                new_resource := %4$s;
                has_read_keys := true;
                /* names */
                IF operation = 'UPDATE' THEN
                    %13$s
                ELSE
                    changed := CASE operation WHEN 'INSERT' THEN ARRAY['inserted ' || %14$L] WHEN 'DELETE' THEN ARRAY['deleted ' || %14$L] END;
                END IF;
                /* end of names */
            EXCEPTION WHEN OTHERS THEN
                operation := CASE WHEN has_read_keys THEN operation ELSE 'ALTERED' END;
            END;%16$s
            IF old_resource = new_resource THEN
                IF NOT ringfence.is_guarded() THEN
                    %6$s
                    ignored := ringfence.append_change(new_resource%7$s, changed => changed) IS NULL;
                    EXIT one_row;
                ELSIF operation = 'UPDATE' AND ringfence.state('summary') IS NULL%17$s THEN
                    %8$s
                    ignored := ringfence.record_change(%1$s, operation, new_resource, 0, independent, changed => changed) IS NULL;
                    RETURN NULL;
                END IF;
            END IF;

            IF has_changed AND operation = 'UNCHANGED' THEN
                PERFORM ringfence.note_for_rules(%1$s, coalesce(new_resource, replace(%2$L, '{}', '~null.row')), 0);
            END IF;
            IF operation IN ('TRUNCATE', 'ALTERED') THEN
                PERFORM ringfence.append_change(%2$L), ringfence.record_change(%1$s, operation, NULL, 0);
            ELSIF ringfence.state('summary') IS NOT NULL THEN
                DECLARE
                    new_place tid := NEW.ctid;
                    row_key bytea;
                    generated_columns text[] := %12$L;
                BEGIN
                    %8$s
                    %10$s
                    ignored := ringfence.note_row(%1$s, operation, TG_RELID, OLD.ctid, new_place, old_resource, new_resource,
                        OLD, NEW, independent IS NOT NULL, shown => %9$L, row_key => row_key%18$s) IS NULL;
                    %11$s
                END;
            ELSE
                %8$s
                %11$s
            END IF;
        END;$row$, table_number, family, key.old_name, key.new_name, compare_whole || hide_ignored, hide_independent,
        CASE WHEN hide_independent IS NOT NULL THEN ', CASE WHEN NEW *= OLD THEN true END' END,
        CASE WHEN hide_independent IS NOT NULL THEN classify END,
        ARRAY(SELECT name FROM unnest(show) WITH ORDINALITY AS listed (name, ordinal) GROUP BY name ORDER BY min(ordinal)), read_row_key,
        ringfence.recording_source(relation, table_number, family, columns, read_hidden IS NOT NULL), generated, ringfence.comparison_source(relation),
        (SELECT relname FROM pg_class WHERE oid = relation),
        CASE WHEN read_hidden IS NOT NULL THEN ' hidden_rows integer := 0;' END, read_hidden,
        CASE WHEN read_hidden IS NOT NULL THEN ' AND hidden_rows = 0' END, CASE WHEN read_hidden IS NOT NULL THEN ', hidden_rows => hidden_rows' END);
BEGIN
    RETURN ringfence.statement_source(table_number, family, record_one_row);
END $$;

-- Creates the trigger function `record_N`.
CREATE FUNCTION ringfence.create_recorder(
    relation regclass, table_number integer, family text, columns text[], ignore text[], independent text[] DEFAULT '{}',
    show text[] DEFAULT '{}', generated text[] DEFAULT '{}', soft_delete text[] DEFAULT '{}'
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    body text := ringfence.recorder_source(relation, table_number, family, columns, ignore, independent, show, generated, soft_delete);
BEGIN
    EXECUTE format('CREATE OR REPLACE FUNCTION ringfence.record_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L', table_number, body);
    -- The table's owner needs the privilege to add a partition.
    EXECUTE format('REVOKE EXECUTE ON FUNCTION ringfence.record_%1$s FROM PUBLIC; GRANT EXECUTE ON FUNCTION ringfence.record_%1$s TO %2$s',
        table_number, (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
END $$;

-- Returns a SQL expression for an array with the escaped values of these columns in the row `old` or `new`. Those names are in lowercase,
-- which hides them from `installed_recorders`.
CREATE FUNCTION ringfence.keys_source(relation regclass, columns text[], of_row text) RETURNS text LANGUAGE sql AS $$
    SELECT 'ARRAY[' || string_agg(regexp_replace((ringfence.key_of(relation, '{}', ARRAY[name])).old_name, 'OLD[.]', of_row || '.'), ', '
        ORDER BY place) || ']'
    FROM unnest(columns) WITH ORDINALITY AS listed (name, place)
$$;

-- Returns the statement with which `record_N` ends. If a migration has renamed the primary key, the rows share one resource.
CREATE FUNCTION ringfence.recording_source(relation regclass, table_number integer, family text, columns text[], has_soft_delete boolean)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    note_hidden constant text := ' ignored := ringfence.note_hidden_row(%s, %s, %s, hidden_rows) IS NULL;';
    label text := (SELECT left(regexp_replace(relname, '[^A-Za-z0-9_]', '_', 'g'), 40) FROM pg_class WHERE oid = relation);
    primary_key text[] := ARRAY(SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = ANY (conkey)
        WHERE conrelid = relation AND contype = 'p' ORDER BY attnum);
    read_primary_keys text;
BEGIN
    BEGIN
        read_primary_keys := 'old_key := ' || ringfence.keys_source(relation, primary_key, 'old') || '::text; '
            || 'new_key := ' || ringfence.keys_source(relation, primary_key, 'new') || '::text;';
    EXCEPTION WHEN SQLSTATE 'RF400' THEN
        read_primary_keys := NULL;
    END;

    RETURN format($source$
        IF (old_resource IS NOT NULL OR operation = 'INSERT') AND (new_resource IS NOT NULL OR operation = 'DELETE') THEN
            ignored := ringfence.record_row(%1$s, operation, old_resource, new_resource, independent, changed) IS NULL;%8$s
        ELSE
            DECLARE
                old_key text;
                new_key text;
                old_name text;
                new_name text;
            BEGIN
                BEGIN %4$s EXCEPTION WHEN OTHERS THEN NULL; END;
                old_name := CASE WHEN operation <> 'INSERT' THEN ringfence.parentless_resource(%2$L, %5$s, %3$L, old_key) END;
                new_name := CASE WHEN operation <> 'DELETE' THEN ringfence.parentless_resource(%2$L, %6$s, %3$L, new_key) END;
                IF operation = 'UPDATE' THEN
                    %7$s
                END IF;
                ignored := ringfence.record_parentless(%1$s, operation, old_resource, new_resource, independent, old_name, new_name,
                    old_key IS NOT NULL, CASE WHEN operation = 'UPDATE' THEN NEW *= OLD ELSE false END, changed) IS NULL;%9$s
            END;
        END IF;$source$, table_number, family, label, read_primary_keys,
        ringfence.keys_source(relation, columns, 'old'), ringfence.keys_source(relation, columns, 'new'),
        (SELECT string_agg(format('new.%1$I := old.%1$I;', name), ' ') FROM unnest(columns) AS name),
        CASE WHEN has_soft_delete THEN format(note_hidden, table_number, 'old_resource', 'new_resource') END,
        CASE WHEN has_soft_delete THEN format(note_hidden, table_number, 'coalesce(old_resource, old_name)', 'coalesce(new_resource, new_name)') END);
END $$;

-- Makes a table's recorder compare its present columns. Unlike `protect`, it neither locks the table nor outdates the reads of it.
CREATE FUNCTION ringfence.refresh_columns(of_relation regclass) RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    recorder record;
BEGIN
    PERFORM pg_advisory_xact_lock(hashtext('ringfence.schema_version'));
    FOR recorder IN SELECT installed.* FROM ringfence.installed_recorders() AS installed JOIN pg_proc ON oid = to_regproc('ringfence.record_' || number)
        WHERE relation = of_relation AND strpos(prosrc, ringfence.comparison_source(of_relation)) = 0
    LOOP
        PERFORM ringfence.create_recorder(of_relation, recorder.number, recorder.family, recorder.columns,
            recorder.ignore, recorder.independent, recorder.show, recorder.generated, recorder.soft_delete);
        UPDATE ringfence.protected_tables SET columns_since = clock_timestamp() WHERE number = recorder.number;
    END LOOP;
END $$;
