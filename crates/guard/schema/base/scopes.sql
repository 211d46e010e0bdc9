-- Resource IDs and scopes

-- Returns the scope of the resources that two scopes share, or null if there are none. In all three, `*` stands for one segment.
CREATE FUNCTION ringfence.intersection(one text, another text) RETURNS text LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    ones text[] := string_to_array(ringfence.resource_of(one), '/');
    others text[] := string_to_array(ringfence.resource_of(another), '/');
    is_one_subtree boolean := right(one, 3) = '/**';
    is_another_subtree boolean := right(another, 3) = '/**';
    shared text[] := '{}';
BEGIN
    IF (cardinality(ones) < cardinality(others) AND NOT is_one_subtree) OR (cardinality(others) < cardinality(ones) AND NOT is_another_subtree) THEN
        RETURN NULL;
    END IF;
    FOR place IN 1..greatest(cardinality(ones), cardinality(others)) LOOP
        IF nullif(ones[place], '*') <> nullif(others[place], '*') THEN
            RETURN NULL;
        END IF;
        shared := shared || coalesce(nullif(ones[place], '*'), others[place], '*');
    END LOOP;
    RETURN array_to_string(shared, '/') || CASE WHEN is_one_subtree AND is_another_subtree THEN '/**' ELSE '' END;
END $$;

-- Returns whether a rule's `p`, a scope in which `*` stands for one segment, covers the resource. Returns null without a pattern.
CREATE FUNCTION ringfence.pattern_covers(pattern text, resource text) RETURNS boolean
LANGUAGE sql IMMUTABLE STRICT AS $$
    SELECT bool_and(CASE
        WHEN wanted IS NULL OR wanted = '**' THEN right(pattern, 3) = '/**'
        ELSE segment IS NOT NULL AND wanted IN ('*', segment) END)
    FROM unnest(string_to_array(pattern, '/'), string_to_array(resource, '/')) AS pair (wanted, segment)
$$;

-- Converts the claims of a compact grant, which groups scopes under a common prefix, into one entry per scope. Returns other
-- claims unchanged.
CREATE FUNCTION ringfence.expand_grant(claims jsonb) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    IF claims ? 'scopes' AND NOT claims ? 'groups' THEN
        RETURN claims;
    END IF;
    RETURN (
        SELECT jsonb_set(claims - 'groups', '{scopes}', (claims->'scopes') || coalesce(
            jsonb_agg((parent - 'n') || jsonb_build_object('s', concat_ws('/', parent->>'s', nullif(name, '')))), '[]'))
        FROM jsonb_array_elements(claims->'groups') AS parent, jsonb_array_elements_text(parent->'n') AS name);
END $$;

-- Returns whether a scope is the one by which the attempts of an optimistic job supersede each other.
CREATE FUNCTION ringfence.is_private(scope text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT scope COLLATE "C" ~ '^ringfence-job/[0-9]+$'
$$;

-- Returns the top-level subtrees that contain the scopes. A private scope stays as it is, because its subtree has those of all jobs.
CREATE FUNCTION ringfence.top_level_scopes(scopes text[]) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT DISTINCT CASE WHEN ringfence.is_private(name) THEN name ELSE split_part(name, '/', 1) || '/**' END
        FROM unnest(scopes) AS name)
$$;

-- Returns the subtrees that cover a resource: `a/**` and `a/b/**` for `a/b`.
CREATE FUNCTION ringfence.covering(resource text) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE STRICT PARALLEL SAFE AS $$
DECLARE
    above text := '';
    segment text;
    scopes text[] := '{}';
BEGIN
    FOREACH segment IN ARRAY string_to_array(resource, '/') LOOP
        above := above || segment || '/';
        scopes := scopes || (above || '**');
    END LOOP;
    RETURN scopes;
END $$;

-- Returns the resource of a scope: `a/b` for both `a/b` and `a/b/**`.
CREATE FUNCTION ringfence.resource_of(scope text) RETURNS text
LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $$
    SELECT CASE WHEN right(scope, 3) = '/**' THEN left(scope, -3) ELSE scope END
$$;

-- Converts a name to a resource ID, as docs/reference/resource-ids.md describes. An ID that is too long for any route is truncated to
-- fit into an index.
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

-- Returns the values of a key column that may have become this part of a resource ID.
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

-- Returns whether a resource is a row without a parent.
CREATE FUNCTION ringfence.is_parentless(resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT strpos(resource, '~null.') > 0
$$;
