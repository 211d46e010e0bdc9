-- The names of this database

-- Returns the value of `Ringfence-Guard`. Its first half outlasts a restart or a failover, but not a copy by a dump or a template. The
-- second tells a physical copy from its original, because no two servers start in the same microsecond.
CREATE FUNCTION ringfence.guard_id() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    origin bytea := (SELECT oidsend(oid) FROM pg_database WHERE datname = current_database())
        || coalesce((SELECT timestamptz_send(server_start) FROM ringfence.installation), '');
BEGIN
    RETURN concat('db.', left(encode(sha256(origin), 'hex'), 16), '.',
        left(encode(sha256(origin || timestamptz_send(pg_postmaster_start_time())), 'hex'), 16));
END $$;

-- Returns a value that changes when the server starts, or when another server or a restored copy takes the database's place.
CREATE FUNCTION ringfence.server_instance() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT concat(extract(epoch FROM pg_postmaster_start_time()), '/', 'ringfence.marks'::regclass::oid)
$$;
