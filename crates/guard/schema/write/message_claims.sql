-- Claims on outbox messages
--
-- A claim keeps other processes from delivering a message too, without holding a connection. The previous release queues signed receipts
-- under `ringfence/receipts`. Its Rust guard claims those in `claimant`, and its other guards append a deadline to `key`. So a claim of such
-- a receipt respects both forms, and sets both.

-- Returns the topics under which the messages of a topic are stored.
CREATE FUNCTION ringfence.stored_topics(topic text) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN topic = 'ringfence/receipts' THEN '{ringfence/receipts, ringfence/receipts/2}' ELSE ARRAY[topic] END
$$;

-- Returns a message's key with the deadline of a claim, or without any if that is null.
CREATE FUNCTION ringfence.claimed_key(message ringfence.outbox, until_unix_ms bigint) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN message.topic = 'ringfence/receipts' THEN split_part(message.key, ' ', 1) || coalesce(' ' || until_unix_ms::text, '') ELSE message.key END
$$;

-- Returns whether no other process has a claim on a message.
CREATE FUNCTION ringfence.is_claimable(message ringfence.outbox, of_claimant text, now_unix_ms bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN message.claimant <> of_claimant AND message.claimed_until_unix_ms > now_unix_ms THEN false
        WHEN message.topic <> 'ringfence/receipts' THEN true
        WHEN message.claimant = of_claimant AND message.key = ringfence.claimed_key(message, message.claimed_until_unix_ms) THEN true
        ELSE coalesce(substring(message.key FROM ' ([0-9]+)$')::bigint, 0) <= now_unix_ms END
$$;
