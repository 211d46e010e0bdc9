-- Notices more of the writes and restores that could lose an edit. `../schema/` explains the tables and functions.

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 26 $$;

-- END GENERATED

INSERT INTO ringfence.migrations VALUES (26);
