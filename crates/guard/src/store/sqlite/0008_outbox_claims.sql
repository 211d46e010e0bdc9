-- The guard that is delivering a message, and the time at which another may take over.
ALTER TABLE ringfence_outbox ADD claimant TEXT;
ALTER TABLE ringfence_outbox ADD claimed_until_unix_ms INTEGER;

INSERT INTO ringfence_migrations VALUES (8);
