-- The outbox
--
-- A process claims the oldest messages of a topic, delivers them outside any transaction, and ends them. If it dies, its claims expire,
-- so each message is delivered at least once.
--
-- The topic `ringfence/receipts` stands for all receipts. Each claimed one has the topic under which it is stored:
--   ringfence/receipts/2   JSON for `POST /v1/audit`. A guard posts under this topic.
--   ringfence/receipts     A signed token from an earlier release.

-- Adds messages in the order of the arrays. `principals` and `operations` name the writes that have posted them, and may have empty strings.
CREATE FUNCTION ringfence.post_messages(
    of_cluster text, of_tenant text, topics text[], keys text[], bodies text[], principals text[] DEFAULT NULL, operations text[] DEFAULT NULL
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO ringfence.outbox (cluster, tenant, topic, key, body, principal, operation)
    SELECT of_cluster, of_tenant, topic, coalesce(key, ''), body, nullif(principal, ''), nullif(operation, '')
    FROM unnest(topics, keys, bodies, principals, operations) WITH ORDINALITY AS posted (topic, key, body, principal, operation, place) ORDER BY place;
END $$;

-- Claims a topic's oldest messages for `claim_ms`. `of_claimant` is a random ID of the process, which gets its own claims again at once.
-- Without one, the messages are only listed.
--   in_order    Stops at a message that another process has claimed, so that none overtakes it. Receipts do not need that.
--   max_bytes   Stops once the bodies have reached this size, so they can exceed it by one message.
-- The results are:
--   messages    `[{"number", "topic", "key", "body", "principal", "operation"}]`, oldest first.
--   pending     The number of the topic's messages, whether claimed or not, up to `max_count`. A guard may rest once it is 0. Until then
--               it asks again, because the process that has claimed a message may have died.
CREATE FUNCTION ringfence.claim_messages(
    of_cluster text, of_tenant text, of_topic text, of_claimant text, max_count integer, claim_ms bigint DEFAULT 60000,
    in_order boolean DEFAULT true, max_bytes bigint DEFAULT NULL, now_unix_ms bigint DEFAULT NULL,
    OUT messages jsonb, OUT pending integer
) LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    topics text[] := ringfence.stored_topics(of_topic);
    now_ms bigint := coalesce(now_unix_ms, ringfence.now_of('{}'));
    oldest bigint[];
    chosen bigint[];
    first_blocked bigint;
BEGIN
    messages := '[]';
    SELECT count(*) INTO pending
    FROM (SELECT FROM ringfence.outbox WHERE cluster = of_cluster AND tenant = of_tenant AND topic = ANY (topics) LIMIT max_count) AS counted;
    IF pending = 0 THEN
        RETURN;
    END IF;

    oldest := ARRAY(
        SELECT number FROM unnest(topics) AS stored_topic, LATERAL (
            SELECT number FROM ringfence.outbox WHERE cluster = of_cluster AND tenant = of_tenant AND topic = stored_topic
                AND (in_order OR of_claimant IS NULL OR ringfence.is_claimable(outbox, of_claimant, now_ms))
            ORDER BY number LIMIT max_count) AS of_each
        ORDER BY number LIMIT max_count);
    IF max_bytes IS NOT NULL THEN
        oldest := ARRAY(
            SELECT number FROM (
                SELECT number, sum(octet_length(body)) OVER (ORDER BY number) - octet_length(body) AS earlier_bytes
                FROM ringfence.outbox WHERE number = ANY (oldest)) AS sized
            WHERE earlier_bytes < max_bytes);
    END IF;

    chosen := oldest;
    IF of_claimant IS NOT NULL THEN
        -- Another process may have claimed a message since the query above, or be about to.
        chosen := ARRAY(SELECT number FROM ringfence.outbox
            WHERE number = ANY (oldest) AND ringfence.is_claimable(outbox, of_claimant, now_ms) ORDER BY number FOR UPDATE SKIP LOCKED);
        IF in_order AND cardinality(chosen) < cardinality(oldest) THEN
            first_blocked := (SELECT min(number) FROM unnest(oldest) AS number WHERE number <> ALL (chosen));
            chosen := ARRAY(SELECT number FROM unnest(chosen) AS number WHERE number < first_blocked);
        END IF;
        UPDATE ringfence.outbox SET claimant = of_claimant, claimed_until_unix_ms = now_ms + claim_ms, key = ringfence.claimed_key(outbox, now_ms + claim_ms)
        WHERE number = ANY (chosen);
    END IF;

    SELECT coalesce(jsonb_agg(jsonb_build_object('number', number, 'topic', topic, 'key', ringfence.claimed_key(outbox, NULL), 'body', body,
        'principal', principal, 'operation', operation) ORDER BY number), '[]')
    INTO messages FROM ringfence.outbox WHERE number = ANY (chosen);
END $$;

-- Deletes the `delivered` messages, and lets any process claim the `released` ones. `invalid` receipts move to the topic
-- `ringfence/receipts/invalid`, because they would be sent forever.
--
-- After a restore, a number can belong to another message. So only those that `of_claimant` has claimed change, unless that is null.
CREATE FUNCTION ringfence.end_messages(of_claimant text, delivered bigint[], released bigint[] DEFAULT '{}', invalid bigint[] DEFAULT '{}')
RETURNS void LANGUAGE plpgsql SET plan_cache_mode = 'force_generic_plan' SET enable_seqscan = off AS $$
BEGIN
    DELETE FROM ringfence.outbox WHERE number = ANY (delivered) AND (of_claimant IS NULL OR claimant = of_claimant);
    IF cardinality(released || invalid) > 0 THEN
        UPDATE ringfence.outbox SET claimant = NULL, claimed_until_unix_ms = NULL, key = ringfence.claimed_key(outbox, NULL),
            topic = CASE WHEN number = ANY (invalid) THEN 'ringfence/receipts/invalid' ELSE topic END
        WHERE number = ANY (released || invalid) AND (of_claimant IS NULL OR claimant = of_claimant);
    END IF;
END $$;
