-- Ends the sessions of a closed primary's clients, and reopens the server if the agent no longer can.
-- It must send nothing to the agent: a closed connection would end it.
DO $$
DECLARE
    agent_pid constant int := current_setting('baton.agent_pid');
    required_acks constant int := current_setting('baton.required_acks');
    closed_at timestamptz;
    ended int;
    has_old_sessions boolean;
    has_queries boolean;
    had_queries boolean := false;
    activity text;
    previous_activity text;
    has_new_xid boolean := false;
    changes text;
    changes_at_close text;
    is_busy boolean;
    quiet_rounds int := 0;
    rounds bigint := 0;
    test_commit pg_lsn;
BEGIN
    RAISE LOG 'Baton has closed this primary to clients until its standbys or the coordinators confirm its role'
        USING HINT = 'If the agent is down and no standby was promoted, clear synchronous_standby_names to reopen it.';

    -- Clients reconnect at once, so the server has to be read-only first.
    PERFORM pg_sleep(current_setting('baton.delay')::float8);
    closed_at := clock_timestamp();

    LOOP
        -- Each round needs a new view of the sessions.
        COMMIT;
        -- A write takes a transaction ID, or ends a prepared transaction.
        activity := age('3'::xid) || ' ' || (SELECT count(*) FROM pg_prepared_xacts);
        SELECT count(pg_terminate_backend(pid)), bool_or(query <> ''), bool_or(backend_start < closed_at)
            INTO ended, has_queries, has_old_sessions FROM {clients};

        -- Others take IDs too: a session that drops its temporary tables, a heartbeat, and a remaining autovacuum worker.
        is_busy := has_old_sessions OR EXISTS (
            SELECT FROM pg_stat_activity
            WHERE application_name = 'baton' AND backend_xid IS NOT NULL
                OR backend_type = 'autovacuum worker'
                    AND (query ~ 'ANALYZE' OR coalesce(xact_start > now() - interval '1s', true))
        );
        quiet_rounds := CASE WHEN is_busy THEN 0 ELSE quiet_rounds + 1 END;
        IF activity <> previous_activity AND (has_queries OR had_queries) AND quiet_rounds > 2 THEN
            has_new_xid := true;
        END IF;

        -- A read-only transaction can take an ID too, as with txid_current() or NOTIFY, but changes no row.
        IF has_new_xid OR changes_at_close IS NULL AND quiet_rounds = 2 THEN
            SELECT sum(tup_inserted + tup_updated + tup_deleted) || ' ' || (SELECT count(*) FROM pg_prepared_xacts)
                INTO changes FROM pg_stat_database;
            changes_at_close := coalesce(changes_at_close, changes);
        END IF;
        IF has_new_xid AND (changes <> changes_at_close OR NOT current_setting('track_counts')::bool) THEN
            PERFORM set_config('application_name', 'baton gate 1', false);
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

        -- A running statement sees no reload. An error without a name means that some files were not read.
        rounds := rounds + 1;
        IF test_commit IS NOT NULL AND rounds % 100 = 0 THEN
            EXIT WHEN NOT EXISTS (SELECT FROM pg_file_settings WHERE name IS NULL) AND '' = coalesce((
                SELECT setting FROM pg_file_settings WHERE lower(name) = 'synchronous_standby_names'
                ORDER BY seqno DESC LIMIT 1
            ), '');
        END IF;
        PERFORM pg_sleep(0.01);
    END LOOP;

    -- The lines are still there if the agent died while it closed the server. A function cannot run ALTER SYSTEM.
    IF position('baton.temporary' IN pg_read_binary_file('postgresql.auto.conf')) > 0 THEN
        -- Deletes each marker together with the line before it, if that line has the setting that it names.
        COPY (SELECT WHERE false) TO PROGRAM
            $sed$sed -i -E '$!N; /^([a-z_]+) = .*\nbaton.temporary = .\1.( #.*)?$/d; P; D' postgresql.auto.conf$sed$;
    END IF;
    PERFORM pg_reload_conf();
END
$$
