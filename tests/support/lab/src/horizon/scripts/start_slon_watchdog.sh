#!/bin/sh
# Starts slon_watchdog in the background. One at a time: two starts at once are one start.
. '@ROOT@/etc/appliance.sh'
PIDFILE="$ROOT/run/slon_watchdog.pid"
DOG="$ROOT/usr/local/desktone/scripts/slon_watchdog"
exec 9>"$ROOT/run/slon_watchdog.lock"
flock 9
if runs "$(cat "$PIDFILE" 2>/dev/null)" "$DOG"; then
    echo "slon_watchdog is already running"
    exit 0
fi
setsid "$DOG" </dev/null >>"$ROOT/var/log/slon_watchdog.log" 2>&1 9>&- &
echo $! >"$PIDFILE"
register $! slon_watchdog
# Until it has become slon_watchdog, a second start would not see it.
tries=50
until runs "$(cat "$PIDFILE")" "$DOG" || [ "$tries" -eq 0 ]; do
    sleep 0.02
    tries=$((tries - 1))
done
note slon_watchdog start
