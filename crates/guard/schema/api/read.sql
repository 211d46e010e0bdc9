-- A read

-- Returns all that a read needs before it loads a row. One statement takes the values, so that a version from before a failover cannot get
-- a position from after it.
--   read_position   The position, unless `needs_position` is false, as for a read that only gets an ETag. That also works on a standby.
--   version         The version of `resource`, or null if it certainly has no row.
--   direct_header   With both, the header for a direct read of `resource`.
--   families        With `is_direct`, the result of `resource_tables`. `resource` is null if only the response will name it.
--   started         For such a read, the argument of `finish_read`.
-- The call fails if no protected table has `resource`. A guard then repeats it without one, so that the read still gets a position.
CREATE FUNCTION ringfence.begin_read(
    resource text DEFAULT NULL, is_direct boolean DEFAULT false, needs_position boolean DEFAULT true,
    OUT read_position text, OUT version bigint, OUT direct_header text, OUT families jsonb, OUT started text
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' AS $$
DECLARE
    subtrees text[];
BEGIN
    IF NOT needs_position THEN
        version := ringfence.version(resource);
    ELSIF resource IS NULL THEN
        read_position := ringfence.read_position();
        started := CASE WHEN is_direct THEN concat_ws(' ', read_position, txid_current_snapshot()) END;
    ELSE
        -- The header is `RESOURCE=POSITION`, followed by `,RESOURCE;VERSION=POSITION` if there is a version.
        direct_header := ringfence.direct_read(resource);
        read_position := split_part(split_part(direct_header, ',', 1), '=', 2);
        version := nullif(split_part(split_part(direct_header, ';', 2), '=', 1), '');
    END IF;

    IF is_direct THEN
        -- Most resources have one table, which this finds out without compiling a pattern.
        subtrees := ringfence.covering(resource) || '**'::text;
        PERFORM FROM ringfence.tables_matching(resource, subtrees) OFFSET 1 LIMIT 1;
        IF FOUND OR resource IS NULL THEN
            families := ringfence.resource_tables(resource);
        ELSE
            families := '[]';
        END IF;
    END IF;
END $$;

-- Returns the `version` and the `direct_header` of a direct read whose response has named its resource. Fails as `begin_read` does.
--
-- The version leaves out the changes since `begin_read`, which the response may not show. It then matches no later `If-Match`, and the
-- header omits it. It is null if the resource has no row, or if the database has restarted meanwhile.
CREATE FUNCTION ringfence.finish_read(resource text, started text, OUT version bigint, OUT direct_header text)
LANGUAGE plpgsql STABLE STRICT SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
DECLARE
    read_position text := split_part(started, ' ', 1);
    seen txid_snapshot := split_part(started, ' ', 2);
    present txid_snapshot := txid_current_snapshot();
    own_id bigint := txid_current_if_assigned();
    current_row record := ringfence.find_version(resource);
    name text := coalesce(current_row.stored_name, resource);
    names text[] := (ringfence.tables_of(name)).families || name;
    unseen_weight bigint;
BEGIN
    direct_header := name || '=' || read_position;
    IF starts_with(read_position, ringfence.epoch()) IS NOT TRUE THEN
        RETURN;
    END IF;

    -- The records are those of `has_unseen_change`, and those of this transaction.
    SELECT coalesce(sum(weight), 0) INTO unseen_weight FROM ringfence.changes AS change
    WHERE change.resource = ANY (names) AND transaction_id >= txid_snapshot_xmin(seen) AND (newest_merged_id < txid_snapshot_xmin(seen)) IS NOT TRUE
        AND (transaction_id = own_id OR (NOT txid_visible_in_snapshot(transaction_id, seen) AND txid_visible_in_snapshot(transaction_id, present)));
    version := current_row.version - unseen_weight;
    IF unseen_weight = 0 THEN
        direct_header := concat_ws(',', direct_header, name || ';' || version || '=' || read_position);
    END IF;
END $$;
