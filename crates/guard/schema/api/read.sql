-- A read

-- Returns all that a read needs before it loads a row. One statement takes the values, so that a version from before a failover cannot get
-- a position from after it.
--   read_position   The position, unless `needs_position` is false, as for a read that only gets an ETag. That also works on a standby.
--   version         The version of `resource`, or null if it certainly has no row.
--   direct_header   With both, the header for a direct read of `resource`.
--   families        With `is_direct`, the result of `resource_tables`. `resource` is null if only the response will name it.
-- The call fails if no protected table has `resource`. A guard then repeats it without one, so that the read still gets a position.
CREATE FUNCTION ringfence.begin_read(
    resource text DEFAULT NULL, is_direct boolean DEFAULT false, needs_position boolean DEFAULT true,
    OUT read_position text, OUT version bigint, OUT direct_header text, OUT families jsonb
) LANGUAGE plpgsql STABLE SET plan_cache_mode = 'force_generic_plan' AS $$
DECLARE
    subtrees text[];
BEGIN
    IF NOT needs_position THEN
        version := ringfence.version(resource);
    ELSIF resource IS NULL THEN
        read_position := ringfence.read_position();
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
