-- Run after step 1. A published table without a primary key cannot be updated unless it has a replica identity.
ALTER TABLE ringfence.schema_version REPLICA IDENTITY FULL;
