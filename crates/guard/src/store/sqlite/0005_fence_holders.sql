-- `ringfence_schema` stays at 4 while 0.1.0 guards can use the tables. This table lists the compatible steps after it.
CREATE TABLE ringfence_migrations (step INTEGER PRIMARY KEY) STRICT;

-- The first lease that presented each fencing token.
CREATE TABLE ringfence_fence_holders (
    cluster TEXT NOT NULL,
    tenant TEXT NOT NULL,
    fence INTEGER NOT NULL,
    lease TEXT NOT NULL,
    PRIMARY KEY (cluster, tenant, fence)
) STRICT, WITHOUT ROWID;

INSERT INTO ringfence_migrations VALUES (5);
