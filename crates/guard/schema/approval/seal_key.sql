-- The key of seals and of the credentials in a command

-- One row with the random key of the seals, from which `command_key` is also derived.
CREATE TABLE ringfence.seal_key (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    secret bytea NOT NULL
);
INSERT INTO ringfence.seal_key VALUES (true, uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid()));

-- Returns the HMAC-SHA-256 of RFC 2104, for a key of at most 64 bytes. PostgreSQL has it only in an extension.
CREATE FUNCTION ringfence.hmac(key bytea, message bytea) RETURNS bytea LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
    inner_pad bytea := decode(repeat('36', 64), 'hex');
    outer_pad bytea := decode(repeat('5c', 64), 'hex');
BEGIN
    FOR place IN 0..length(key) - 1 LOOP
        inner_pad := set_byte(inner_pad, place, get_byte(inner_pad, place) # get_byte(key, place));
        outer_pad := set_byte(outer_pad, place, get_byte(outer_pad, place) # get_byte(key, place));
    END LOOP;
    RETURN sha256(outer_pad || sha256(inner_pad || message));
END $$;

-- Creates the key of the seals, if the database has none. A dry run cannot, because it is rolled back.
CREATE FUNCTION ringfence.ensure_seal_key() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ringfence.seal_key VALUES (true, uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid())) ON CONFLICT DO NOTHING;
END $$;

-- Appends a MAC to the limits of a write. It does not bind the idempotency key, which a preview lacks.
CREATE FUNCTION ringfence.seal(attempt jsonb, digest text, limits text) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    key bytea := (SELECT secret FROM ringfence.seal_key WHERE is_only_row);
    message jsonb := jsonb_build_array('ringfence/summary/1', digest, limits, attempt->>'fingerprint', attempt #>> '{grant,iss}',
        attempt #>> '{grant,tenant}', attempt #>> '{grant,principal}', attempt->>'account', attempt->>'route');
BEGIN
    IF key IS NULL THEN
        RAISE 'the database has no key for summaries; run SELECT ringfence.refresh_protections()' USING ERRCODE = 'RF500';
    END IF;
    RETURN limits || ';' || left(encode(ringfence.hmac(key, convert_to(message::text, 'UTF8')), 'hex'), 32);
END $$;

-- Returns the key of those HMACs, in hexadecimal.
CREATE FUNCTION ringfence.command_key() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    key bytea := (SELECT secret FROM ringfence.seal_key WHERE is_only_row);
BEGIN
    IF key IS NULL THEN
        RAISE 'the database has no key for credentials; run SELECT ringfence.refresh_protections()' USING ERRCODE = 'RF500';
    END IF;
    RETURN encode(ringfence.hmac(key, 'ringfence/command/1'), 'hex');
END $$;
