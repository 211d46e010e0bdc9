-- The guard's tables. Everything of it is in the schema `ringfence`; nothing else is touched.
-- Texts are compared bytewise ("C"), so that what is below a scope is one range of the index.
CREATE SCHEMA IF NOT EXISTS ringfence;

-- The number of the last step that was taken: one row.
CREATE TABLE ringfence.schema_version (version integer NOT NULL);
INSERT INTO ringfence.schema_version VALUES (1);

-- The greatest fence seen at a scope under each mode; 0: never. Never lowered, never deleted. The rows are also what
-- writers lock.
CREATE TABLE ringfence.marks (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    scope text COLLATE "C" NOT NULL,
    exclusive bigint NOT NULL DEFAULT 0 CHECK (exclusive BETWEEN 0 AND 9007199254740991),
    shared bigint NOT NULL DEFAULT 0 CHECK (shared BETWEEN 0 AND 9007199254740991),
    optimistic bigint NOT NULL DEFAULT 0 CHECK (optimistic BETWEEN 0 AND 9007199254740991),
    -- The scope first: several of them are found by the index alone, whatever plan is made.
    PRIMARY KEY (scope, cluster, tenant)
);

-- The latest life of a cluster, and a fence that was granted in it.
CREATE TABLE ringfence.lives (
    cluster text COLLATE "C" PRIMARY KEY,
    incarnation text NOT NULL,
    witness bigint NOT NULL CHECK (witness BETWEEN 1 AND 9007199254740991)
);

-- Leases that are over and that no mark refuses: the fence that the end took, and until when it is worth knowing.
CREATE TABLE ringfence.ends (
    cluster text COLLATE "C" NOT NULL,
    lease text COLLATE "C" NOT NULL,
    fence bigint NOT NULL CHECK (fence BETWEEN 1 AND 9007199254740991),
    until_unix_ms bigint NOT NULL,
    PRIMARY KEY (cluster, lease)
);
CREATE INDEX ends_until ON ringfence.ends (until_unix_ms);

-- What was asked under a key, who is at it, and what came of it. Deleted only where an operation had no effect.
-- No CHECK guards it: PostgreSQL reads each of them anew for each row, which took half of the time that a row takes. The
-- functions write nothing else than what is said here, and who reads a row refuses what it does not know.
CREATE TABLE ringfence.operations (
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    principal text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    fingerprint text NOT NULL,
    resource text COLLATE "C" NOT NULL,
    action text COLLATE "C" NOT NULL,
    business_key text COLLATE "C",
    -- running, succeeded, failed, canceled or unknown
    state text NOT NULL DEFAULT 'running',
    -- created or reused
    outcome text NOT NULL DEFAULT 'created',
    run text NOT NULL,
    lease text NOT NULL,
    fence bigint NOT NULL,
    begun integer NOT NULL DEFAULT 1,
    deadline_unix_ms bigint,
    approval text COLLATE "C",
    reference text,
    -- The answer: all three, or none and why: too_large or retired.
    status integer,
    headers jsonb,
    body bytea,
    without_answer text,
    ended_unix_ms bigint,
    -- The version that it made, where its answer said so, and a JSON array with the names of the fields that it changed, where
    -- the service named them.
    changed_to bigint,
    changed_fields jsonb,
    PRIMARY KEY (cluster, tenant, principal, key)
);
-- One operation holds a business key; one that failed, or only found it taken, does not.
CREATE UNIQUE INDEX operations_business ON ringfence.operations (cluster, tenant, resource, action, business_key)
    WHERE business_key IS NOT NULL AND outcome = 'created' AND state <> 'failed';
CREATE INDEX operations_unresolved ON ringfence.operations (cluster, tenant, resource)
    WHERE state IN ('running', 'unknown');
-- An approval serves one operation, once, and of one with steps each step.
CREATE UNIQUE INDEX operations_approval ON ringfence.operations (cluster, tenant, approval, key)
    WHERE approval IS NOT NULL;
CREATE INDEX operations_changes ON ringfence.operations (cluster, tenant, resource, changed_to)
    WHERE changed_fields IS NOT NULL;
CREATE INDEX operations_ended ON ringfence.operations (ended_unix_ms) WHERE status IS NOT NULL;
