-- What is to be sent because of a write. Taken out once it was; what is not reported as sent is sent again.
CREATE TABLE ringfence.outbox (
    number bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    cluster text COLLATE "C" NOT NULL,
    tenant text COLLATE "C" NOT NULL,
    topic text COLLATE "C" NOT NULL,
    key text NOT NULL,
    body text NOT NULL,
    -- The operation that it goes out for: whose, and its key.
    principal text COLLATE "C",
    operation text COLLATE "C"
);
CREATE INDEX outbox_topic ON ringfence.outbox (cluster, tenant, topic, number);

UPDATE ringfence.schema_version SET version = 4;
