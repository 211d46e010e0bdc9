-- The first part of migration 19. `migrate` applies it ahead of all pending migrations, which it then runs through this function.
-- `../schema/` explains it.

CREATE OR REPLACE FUNCTION ringfence.run_yielding(task text, scripts text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    own_timeout text := current_setting('lock_timeout');
    time_limit interval := coalesce(nullif(own_timeout, '0'), '2 min');
    deadline timestamptz := clock_timestamp() + time_limit;
    wait_ms integer := 50;
    script text;
BEGIN
    LOOP
        BEGIN
            PERFORM set_config('lock_timeout', least(wait_ms, ceil(1000 * date_part('epoch', time_limit)))::text, true);
            FOREACH script IN ARRAY scripts LOOP
                EXECUTE script;
            END LOOP;
            PERFORM set_config('lock_timeout', own_timeout, true);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF clock_timestamp() >= deadline THEN
                RAISE 'cannot %: other transactions have kept a table in use for %; end the long ones in pg_stat_activity, and try again, '
                    'or set a longer lock_timeout', task, time_limit USING ERRCODE = 'lock_not_available';
            END IF;
        END;

        IF EXISTS (SELECT FROM pg_locks WHERE NOT granted AND locktype <> 'advisory' AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) THEN
            wait_ms := 2000;
        ELSE
            PERFORM pg_sleep_for(least(interval '4 ms' * wait_ms, '1 s', deadline - clock_timestamp()));
            wait_ms := least(wait_ms + 50, 2000);
        END IF;
    END LOOP;
END $$;
