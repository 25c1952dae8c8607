-- Ends the sessions of a closed primary's clients, and reopens the server if the agent no longer can.
-- It must send nothing to the agent: a closed connection would end it.
DO $$
DECLARE
    agent_pid constant int := current_setting('baton.agent_pid');
    required_acks constant int := current_setting('baton.required_acks');
    closed_at timestamptz;
    ended int;
    has_queries boolean;
    had_queries boolean := false;
    activity text;
    previous_activity text;
    writes int := 0;
    test_commit pg_lsn;
BEGIN
    -- Clients reconnect at once, so the server has to be read-only first.
    PERFORM pg_sleep(current_setting('baton.delay')::float8);
    closed_at := clock_timestamp();

    LOOP
        -- Each round needs a new view of the sessions.
        COMMIT;
        SELECT count(pg_terminate_backend(pid)), coalesce(bool_or(backend_start > closed_at AND query <> ''), false)
            INTO ended, has_queries FROM {clients};

        -- A write takes a transaction ID, or ends a prepared transaction. ANALYZE takes one too, but has no client.
        activity := age('3'::xid) || ' ' || (SELECT count(*) FROM pg_prepared_xacts);
        IF activity <> previous_activity AND (has_queries OR had_queries) AND writes < 100 THEN
            writes := writes + 1;
            PERFORM set_config('application_name', 'baton gate ' || writes, false);
        END IF;
        previous_activity := activity;
        had_queries := has_queries;

        IF test_commit IS NULL AND NOT EXISTS (
            SELECT FROM pg_stat_activity WHERE pid = agent_pid AND state_change > clock_timestamp() - interval '1s'
        ) THEN
            test_commit := pg_logical_emit_message(true, 'baton', ''::text);
            previous_activity := NULL;
        END IF;
        EXIT WHEN required_acks <= (
            SELECT count(*) FROM pg_stat_replication
            WHERE sync_priority > 0 AND flush_lsn BETWEEN test_commit AND pg_current_wal_flush_lsn()
        );
        PERFORM pg_sleep(0.01);
    END LOOP;

    -- The line is still there if the agent died while it closed the server. A function cannot run ALTER SYSTEM.
    IF position('# Baton removes this line' IN pg_read_binary_file('postgresql.auto.conf')) > 0 THEN
        COPY (SELECT WHERE false) TO PROGRAM 'sed -i "/# Baton removes this line/d" postgresql.auto.conf';
    END IF;
    PERFORM pg_reload_conf();
END
$$
