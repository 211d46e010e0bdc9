-- Approvals that the cluster has withdrawn, kept until their statements have expired.
CREATE TABLE ringfence_withdrawals (
    cluster TEXT NOT NULL,
    approval TEXT NOT NULL,
    until_unix_ms INTEGER NOT NULL,
    PRIMARY KEY (cluster, approval)
) STRICT, WITHOUT ROWID;
CREATE INDEX ringfence_withdrawals_until ON ringfence_withdrawals (until_unix_ms);

INSERT INTO ringfence_migrations VALUES (6);
