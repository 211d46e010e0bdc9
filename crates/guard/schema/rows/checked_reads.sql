-- Resources that a write has read directly, under `reads=checked`
--
-- `shared_scopes.sql` checks them and locks their rows. No lease keeps other agents away from them, so this adds two kinds of locks.

-- Returns whether a header has `reads=checked`. No other valid item contains that text, because a position is hexadecimal.
CREATE FUNCTION ringfence.has_checked_reads(header text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (strpos(header, 'reads=checked') > 0) IS TRUE
$$;

-- Returns whether such a header may have a direct read of another resource than this one.
CREATE FUNCTION ringfence.has_further_reads(header text, resource text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN ringfence.has_checked_reads(header)
        THEN replace(header, ',' || resource || '=', ',') ~ '(^|,)[^,;=]+=[0-9a-f]+[.]' ELSE false END
$$;

-- Returns the direct reads in a header, of any database. It is much cheaper than `parse_positions`, because it does not validate them.
CREATE FUNCTION ringfence.direct_items(header text) RETURNS TABLE (resource text, read_position text) LANGUAGE sql IMMUTABLE AS $$
    SELECT ltrim(split_part(item, '=', 1), E' \t'), rtrim(split_part(item, '=', 2), E' \t')
    FROM unnest(string_to_array(header, ',')) AS item WHERE item LIKE '%=%.%' AND strpos(item, ';') = 0
$$;

-- Returns the resources of this database whose direct reads a header asks to check, in order. A header with more than 64 is invalid.
CREATE FUNCTION ringfence.checked_reads(header text) RETURNS text[] LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF NOT ringfence.has_checked_reads(header) THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT resource COLLATE "C" FROM ringfence.direct_items(header)
        WHERE ringfence.is_of_database(read_position, (SELECT database_id FROM ringfence.history WHERE is_only_row)) ORDER BY 1 LIMIT 64);
END $$;

-- Makes two writes take turns at their admission if one has read the resource of the other's route. Otherwise each could change its own
-- rows and then wait for those of the other, and both could time out. The order of `checked_reads` rules out a deadlock.
CREATE FUNCTION ringfence.queue_behind_readers(reads text[], own_resource text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    name text;
    ignored boolean;
BEGIN
    FOREACH name IN ARRAY reads LOOP
        ignored := CASE WHEN name = own_resource THEN pg_advisory_xact_lock(hashtextextended('ringfence.read ' || name, 0))
            ELSE pg_advisory_xact_lock_shared(hashtextextended('ringfence.read ' || name, 0)) END IS NULL;
    END LOOP;
END $$;

-- Does for new rows what a row lock does for old ones, at the end of a write. If two writes each insert into a resource that the other has
-- read, the second waits here for the commit of the first, and so sees its record. The resources share 256 locks, which limits the number
-- that a bulk insertion takes.
CREATE FUNCTION ringfence.lock_insertions(reads text[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    own_id bigint := txid_current();
    item record;
BEGIN
    FOR item IN
        SELECT hashtextextended('ringfence.insertions', hashtext(resource) & 255) AS lock_id, bool_or(has_gained) AS is_exclusive FROM (
            SELECT resource, false FROM unnest(reads) AS resource
            UNION ALL SELECT resource, true FROM ringfence.unchecked_changes WHERE transaction_id = own_id AND added_rows > 0
        ) AS used (resource, has_gained)
        WHERE resource IS NOT NULL GROUP BY 1 ORDER BY 1
    LOOP
        IF item.is_exclusive THEN
            PERFORM pg_advisory_xact_lock(item.lock_id);
        ELSE
            PERFORM pg_advisory_xact_lock_shared(item.lock_id);
        END IF;
    END LOOP;
END $$;
