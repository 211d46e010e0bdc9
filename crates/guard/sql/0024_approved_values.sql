-- Holds an approved write to the rows and values of its summary. It rewrites no table, and keeps all versions.
-- `../schema/` explains the tables and functions.

-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.

CREATE OR REPLACE FUNCTION ringfence.last_step() RETURNS integer LANGUAGE sql STABLE AS $$ SELECT 24 $$;

-- END GENERATED

INSERT INTO ringfence.migrations VALUES (24);
