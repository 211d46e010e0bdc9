-- Adds the change records from which protected tables get their versions. `../schema.sql` explains the tables and functions.

-- A write in progress may have read either table and need the other, so the migration first waits for all of them.
DO $$ BEGIN PERFORM pg_advisory_xact_lock(hashtextextended(cluster, 0)) FROM ringfence.lives ORDER BY cluster; END $$;
ALTER TABLE ringfence.operations ADD account text, ADD is_unchanged boolean;
ALTER TABLE ringfence.history ADD has_protected_tables boolean NOT NULL DEFAULT false, ADD unprotected_weight bigint NOT NULL DEFAULT 0;

CREATE TABLE ringfence.protected_tables (
    number integer PRIMARY KEY,
    table_name text NOT NULL,
    template text NOT NULL,
    family text COLLATE "C" NOT NULL,
    pattern text NOT NULL,
    is_parent boolean NOT NULL,
    layout text NOT NULL
);

CREATE TABLE ringfence.changes (
    resource text COLLATE "C" NOT NULL,
    weight bigint NOT NULL,
    transaction_id bigint NOT NULL
);
CREATE INDEX changes_resource ON ringfence.changes (resource, transaction_id);
ALTER TABLE ringfence.changes REPLICA IDENTITY FULL;

CREATE FUNCTION ringfence.version(resource text) RETURNS bigint
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    tables record := ringfence.tables_of(resource);
    stored_name text;
BEGIN
    IF tables.families IS NULL THEN
        RAISE 'no protected table has the resource %; call ringfence.protect with a template that matches it', resource USING ERRCODE = 'RF500';
    END IF;
    stored_name := (ringfence.find_rows(resource)).stored_name;
    RETURN CASE WHEN stored_name IS NOT NULL THEN (ringfence.sum_changes(stored_name, tables.families)).version END;
END $$;

CREATE FUNCTION ringfence.sum_changes(of_resource text, families text[], OUT version bigint, OUT records bigint)
LANGUAGE plpgsql STABLE SET enable_bitmapscan = off AS $$
BEGIN
    SELECT coalesce(sum(weight), 0) + (SELECT 10000000000 + version_floor * 1024 FROM ringfence.history WHERE is_only_row),
        count(*) FILTER (WHERE resource = of_resource)
    INTO version, records FROM ringfence.changes WHERE resource = ANY (families || of_resource);
END $$;

CREATE FUNCTION ringfence.tables_of(resource text, OUT families text[], OUT is_exact boolean, OUT has_new_layout boolean)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    layout text;
    inexact_families text[];
BEGIN
    has_new_layout := false;
    FOR protected IN SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') LOOP
        CONTINUE WHEN resource !~ protected.pattern;
        layout := ringfence.layout_of(to_regclass(protected.table_name));
        IF layout IS NULL THEN
            PERFORM ringfence.reject_altered(protected.table_name);
        END IF;
        IF cardinality(string_to_array(resource, '/')) = cardinality(string_to_array(protected.family, '/')) THEN
            families := families || protected.family;
        ELSE
            inexact_families := inexact_families || protected.family;
        END IF;
        has_new_layout := has_new_layout OR layout <> protected.layout;
    END LOOP;
    is_exact := families IS NOT NULL;
    families := coalesce(families, inexact_families);
END $$;

CREATE FUNCTION ringfence.reject_altered(table_name text) RETURNS void LANGUAGE plpgsql STABLE AS $$
BEGIN
    RAISE 'the protected table % has lost its name, a key column or a trigger; call ringfence.protect for it again, or ringfence.unprotect',
        table_name USING ERRCODE = 'RF500';
END $$;

CREATE FUNCTION ringfence.layout_of(relation regclass) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    PERFORM FROM pg_trigger WHERE tgrelid = relation AND tgname = 'ringfence_record' AND tgenabled = 'A'
        AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = relation);
    IF FOUND THEN
        RETURN '';
    END IF;

    RETURN (
        WITH RECURSIVE tree (member) AS (SELECT relation::oid UNION ALL SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member)
        SELECT CASE WHEN bool_and(coalesce(recorder.tgenabled IN ('A', 'O'), false)) THEN
            hashtextextended(string_agg(concat_ws(' ', member, recorder.xmin,
                CASE WHEN NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = member AND tgname = 'ringfence_truncate')
                THEN pg_relation_filenode(member) END), ' ' ORDER BY member), 0)::text END
        FROM tree LEFT JOIN pg_trigger AS recorder ON tgrelid = member AND tgname = 'ringfence_record');
END $$;

CREATE FUNCTION ringfence.notice_layouts() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH changed AS (
        UPDATE ringfence.protected_tables SET layout = ringfence.layout_of(to_regclass(table_name))
        WHERE number > 0 AND CASE WHEN has_schema_privilege(to_regnamespace(quote_ident((parse_ident(table_name))[1])), 'USAGE')
            THEN layout <> ringfence.layout_of(to_regclass(table_name)) END
        RETURNING family)
    INSERT INTO ringfence.changes SELECT family, 1, txid_current() FROM changed;
END $$;

CREATE FUNCTION ringfence.find_rows(resource text, OUT numbers integer[], OUT row_count bigint, OUT stored_name text)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    protected ringfence.protected_tables;
    keys text[];
    families_with_parent text[] := '{}';
    found_rows record;
BEGIN
    row_count := 0;
    FOR protected IN
        SELECT * FROM ringfence.protected_tables WHERE number > 0 AND resource LIKE replace(family, '{}', '%') ORDER BY is_parent DESC
    LOOP
        CONTINUE WHEN NOT protected.is_parent AND protected.family = ANY (families_with_parent);
        keys := regexp_match(resource, protected.pattern);
        CONTINUE WHEN keys IS NULL;
        IF protected.is_parent THEN
            families_with_parent := families_with_parent || protected.family;
        END IF;

        EXECUTE format('SELECT * FROM ringfence.find_%s($1, $2)', protected.number) INTO found_rows USING resource, keys;
        numbers := numbers || protected.number;
        row_count := row_count + found_rows.row_count;
        stored_name := coalesce(stored_name, found_rows.stored_name);
    END LOOP;
END $$;

CREATE FUNCTION ringfence.resource_id(name text) RETURNS text LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    segment text;
    bytes bytea;
    segments text[] := '{}';
BEGIN
    IF octet_length(name) <= 128 AND name COLLATE "C" !~ '[^A-Za-z0-9._:@+/-]|^[./]|/[./]|/$' THEN
        RETURN name;
    END IF;
    IF current_setting('server_encoding') = 'UTF8' THEN
        name := pg_catalog.normalize(name, 'NFC');
    END IF;

    FOREACH segment IN ARRAY string_to_array(btrim(regexp_replace(name, '^([.]/)+', ''), '/'), '/') LOOP
        bytes := convert_to(segment, 'UTF8');
        SELECT coalesce(string_agg(CASE
            WHEN chr(least(byte, 127)) COLLATE "C" ~ '[A-Za-z0-9._:@+-]' AND segment NOT IN ('.', '..') THEN chr(byte)
            ELSE '~' || lpad(to_hex(byte), 2, '0') END, '' ORDER BY ordinal), '~')
        INTO segment FROM generate_series(0, length(bytes) - 1) AS ordinal, get_byte(bytes, ordinal) AS byte;
        IF length(segment) > 128 THEN
            segment := left(segment, 94) || '~~' || left(encode(sha256(convert_to(segment, 'UTF8')), 'hex'), 32);
        END IF;
        segments := segments || segment;
    END LOOP;
    RETURN left(array_to_string(segments, '/'), 513);
END $$;

CREATE FUNCTION ringfence.unescape(part text) RETURNS text[] LANGUAGE plpgsql STABLE STRICT AS $$
DECLARE
    key text;
BEGIN
    IF strpos(part, '~') = 0 THEN
        RETURN ARRAY[part];
    END IF;
    SELECT convert_from(string_agg(coalesce(decode(piece[1], 'hex'), convert_to(piece[2], 'UTF8')), ''::bytea ORDER BY ordinal), 'UTF8')
    INTO key FROM regexp_matches(regexp_replace(part, '(^|/)~(?=/|$)', E'\\1', 'g'), '~([0-9a-f]{2})|(.)', 'g')
        WITH ORDINALITY AS pieces (piece, ordinal);
    RETURN ARRAY[coalesce(key, ''), CASE WHEN current_setting('server_encoding') = 'UTF8' THEN pg_catalog.normalize(key, 'NFD') END];
END $$;

CREATE FUNCTION ringfence.append_change(of_resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_id bigint := txid_current();
    ignored boolean;
BEGIN
    IF hashint8(own_id) & 15 = 0 AND current_setting('transaction_isolation') <> 'serializable' THEN
        ignored := ringfence.compact_once(of_resource, own_id) IS NULL;
    END IF;
    INSERT INTO ringfence.changes VALUES (of_resource, 1, own_id);
END $$;

CREATE FUNCTION ringfence.compact_once(of_resource text, own_id bigint) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    IF EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource AND transaction_id = own_id)
        OR NOT EXISTS (SELECT FROM ringfence.changes WHERE resource = of_resource OFFSET 7)
    THEN
        RETURN;
    END IF;
    IF current_setting('transaction_isolation') = 'read committed' THEN
        PERFORM ringfence.compact(of_resource, 1000);
        RETURN;
    END IF;

    IF current_setting('ringfence.has_compacted', true) = 'on' THEN
        RETURN;
    END IF;
    PERFORM set_config('ringfence.has_compacted', 'on', true);
    BEGIN
        PERFORM ringfence.compact(of_resource, 1000);
    EXCEPTION WHEN serialization_failure THEN
        RETURN;
    END;
END $$;

CREATE FUNCTION ringfence.compact(of_resource text, max_records integer DEFAULT NULL) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    WITH merged AS (
        DELETE FROM ringfence.changes WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM ringfence.changes WHERE resource = of_resource LIMIT max_records FOR UPDATE SKIP LOCKED))
        RETURNING weight)
    INSERT INTO ringfence.changes SELECT of_resource, sum(weight), txid_current() FROM merged HAVING count(*) > 0;
END $$;

CREATE FUNCTION ringfence.compact_all() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    crowded text;
    deadline timestamptz;
BEGIN
    FOR crowded IN SELECT resource FROM ringfence.changes GROUP BY resource HAVING count(*) > 8 ORDER BY count(*) DESC LOOP
        deadline := coalesce(deadline, clock_timestamp() + interval '2 s');
        PERFORM ringfence.compact(crowded);
        EXIT WHEN clock_timestamp() > deadline;
    END LOOP;
END $$;

DO $$ BEGIN PERFORM ringfence.copy_privileges('ringfence.operations', 'ringfence.protected_tables'); END $$;
DO $$ BEGIN PERFORM ringfence.copy_privileges('ringfence.operations', 'ringfence.changes'); END $$;

INSERT INTO ringfence.migrations VALUES (12);
