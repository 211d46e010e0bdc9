-- The guard that is delivering a message, and the time at which another may take over.
ALTER TABLE ringfence_outbox ADD claimant TEXT;
ALTER TABLE ringfence_outbox ADD claimed_until_unix_ms INTEGER;

-- The random key under which the credentials in a command are concealed.
CREATE TABLE ringfence_command_key (secret BLOB NOT NULL);
INSERT INTO ringfence_command_key VALUES (randomblob(32));

INSERT INTO ringfence_migrations VALUES (8);
