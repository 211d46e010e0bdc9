-- Events from the cluster
--
-- A service that follows `/v1/fences?withdrawals=true` passes its items to these functions. A revoked lease or withdrawn approval is
-- then rejected before its signed token expires.

-- Records granted and ended leases, given as `[{"lease", "fence", "scopes": [{"s", "m"}], "ended", "end_fence"}]`. Each lease raises
-- the marks of its scopes. If it ended other than by a release, its exclusive marks rise to `end_fence`, which rejects its own grants.
-- Such a lease without an exclusive scope is kept in `ends` for two hours, which is longer than any grant is valid.
--
-- This takes none of the locks of a write, so a slow write delays no revocation. The next holder waits for that write instead.
CREATE FUNCTION ringfence.learn(of_cluster text, of_tenant text, events jsonb, now_unix_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    -- Other replicas of the service update the same rows, and the host of one may die in its transaction.
    IF current_setting('lock_timeout') = '0' THEN
        PERFORM set_config('lock_timeout', '3s', true);
    END IF;
    IF current_setting('idle_in_transaction_session_timeout') = '0' THEN
        PERFORM set_config('idle_in_transaction_session_timeout', '10s', true);
    END IF;
    -- The sooner a failover is noticed, the more leases have been renewed by the time of their next write.
    PERFORM ringfence.notice_failover(), ringfence.notice_start();
    INSERT INTO ringfence.marks AS mark (cluster, tenant, scope, exclusive, shared, optimistic, is_announced)
    SELECT of_cluster, of_tenant, s,
        coalesce(max(greatest(fence, CASE WHEN ended <> 'released' THEN end_fence END)) FILTER (WHERE m = 'x'), 0),
        coalesce(max(fence) FILTER (WHERE m = 's'), 0), coalesce(max(fence) FILTER (WHERE m = 'o'), 0), true
    FROM jsonb_to_recordset(events) AS event (fence bigint, scopes jsonb, ended text, end_fence bigint),
        jsonb_to_recordset(scopes) AS entry (s text, m text)
    GROUP BY s ORDER BY s
    ON CONFLICT (scope, cluster, tenant, is_announced) DO UPDATE SET exclusive = greatest(mark.exclusive, excluded.exclusive),
        shared = greatest(mark.shared, excluded.shared), optimistic = greatest(mark.optimistic, excluded.optimistic)
    WHERE excluded.exclusive > mark.exclusive OR excluded.shared > mark.shared OR excluded.optimistic > mark.optimistic;
    DELETE FROM ringfence.ends WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.ends AS known (cluster, lease, fence, until_unix_ms)
    SELECT of_cluster, event->>'lease', max((event->>'end_fence')::bigint), now_unix_ms + 2 * 3600000
    FROM jsonb_array_elements(events) AS event
    WHERE event->>'ended' <> 'released' AND event->>'end_fence' IS NOT NULL
        AND NOT EXISTS (SELECT FROM jsonb_array_elements(event->'scopes') AS scope WHERE scope->>'m' = 'x')
    GROUP BY event->>'lease' ORDER BY event->>'lease'
    ON CONFLICT (cluster, lease) DO UPDATE SET
        fence = excluded.fence, until_unix_ms = greatest(known.until_unix_ms, excluded.until_unix_ms);
END $$;

-- Records the items that have a `withdrawn` member, and deletes the withdrawals that are no longer needed.
CREATE FUNCTION ringfence.withdraw(of_cluster text, events jsonb, now_unix_ms bigint) RETURNS void LANGUAGE sql AS $$
    DELETE FROM ringfence.withdrawals WHERE until_unix_ms <= now_unix_ms;
    INSERT INTO ringfence.withdrawals (cluster, approval, until_unix_ms)
    SELECT of_cluster, withdrawn, until_unix_ms FROM jsonb_to_recordset(events) AS event (withdrawn text, until_unix_ms bigint)
    WHERE withdrawn IS NOT NULL ORDER BY withdrawn
    ON CONFLICT DO NOTHING;
$$;
