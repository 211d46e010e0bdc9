-- Credentials in tables
--
-- A resource's name is not secret: rejections and summaries give it to an agent that has never read the row. So it must not contain
-- a session token or an API key. A command is not secret either, so a guard replaces each credential in it with an HMAC.

-- Returns whether a column or a JSON member has the name of a credential, such as `password`, `apiKey` or `github_token`, unlike `page_token`.
-- Every guard has this list, and sdk/vectors/credentials.json keeps them equal.
CREATE FUNCTION ringfence.is_credential_name(of_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT folded ~ ('(password([12]|again|confirm|confirmation|digest|repeat|salt)?|passwd|passphrase|secret|token(digest)?|'
            '(access|api|private|secret|session)key|(apikey|passwd|password|pwd?|secret|token)hash)$')
        AND folded !~ ('(backward|clientrequest|continuation|continue|cursor|delta|fencing|forward|idempotency|next|page|pagination|paging|'
            'prev|previous|resume|skip|start|starting|sync)token$')
    FROM ringfence.folded_name(of_name) AS folded
$$;

CREATE FUNCTION ringfence.folded_name(of_name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT lower(regexp_replace(of_name COLLATE "C", '[^A-Za-z0-9]', '', 'g'))
$$;

-- Returns whether a name rules out `columns` as a table's key. 0.2.0 knew no hashes and only a few tokens. A table that it has protected
-- keeps its key, because leases and rules name those resources.
CREATE FUNCTION ringfence.is_secret_key(of_relation regclass, of_columns text[], of_name text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN NOT ringfence.is_credential_name(of_name) THEN false
        WHEN folded !~ '(token|hash|digest|salt)$' OR folded ~ '(^|access|api|auth|bearer|invite|refresh|reset|session)token$' THEN true
        ELSE NOT EXISTS (SELECT FROM ringfence.installed_recorders() WHERE relation = of_relation AND columns @> of_columns) END
    FROM ringfence.folded_name(of_name) AS folded
$$;

-- Fails if a column of a template is named as a credential, alone or together with its table, as `api_keys.key` is.
CREATE FUNCTION ringfence.reject_secret_key(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
    secret text := (
        SELECT min(attname::text) FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        -- These categories have text and UUIDs.
        WHERE attrelid = relation AND attname = ANY (columns) AND typcategory IN ('S', 'U')
            AND (ringfence.is_secret_key(relation, columns, attname) OR ringfence.is_secret_key(relation, columns, singular || attname)
                OR (attname = 'key' AND ringfence.is_secret_key(relation, columns, singular))));
BEGIN
    IF secret IS NOT NULL THEN
        RAISE 'cannot protect %: the column % has the name of a credential, which rejections would reveal to agents; '
            'use another unique column in the template', relation, secret USING ERRCODE = 'RF400';
    END IF;
END $$;

-- Fails if a table of sessions or credentials has a text key. Many libraries call their token `id` or `sid`, but such a key can also be
-- public. So only `protect_schema` calls this, and the owner can still choose that key with `protect`.
CREATE FUNCTION ringfence.reject_table_of_secrets(relation regclass, columns text[]) RETURNS void LANGUAGE plpgsql STABLE AS $$
DECLARE
    singular text := (SELECT regexp_replace(lower(relname), 's$', '') FROM pg_class WHERE oid = relation);
BEGIN
    IF (singular ~ '^((auth|login|user|web)_?)?session$' OR ringfence.is_secret_key(relation, columns, singular))
        AND ringfence.is_parent(relation, columns)
        AND EXISTS (SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
            WHERE attrelid = relation AND attname = ANY (columns) AND typcategory = 'S')
    THEN
        RAISE 'cannot protect %: its key may be a credential, which rejections would reveal to agents; list the table in exclude, '
            'and if the key is public, call ringfence.protect for it', relation USING ERRCODE = 'RF400';
    END IF;
END $$;
