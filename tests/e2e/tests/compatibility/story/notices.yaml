# A channel's program runs in its coordinator's folder.
notices: recorded
console: https://baton.example.org
channels:
  # Receives everything.
  journal:
    program: [/bin/sh, -c, 'line=$(cat); printf "%s\n" "$line" >> ../journal.jsonl']
    from: info
  # Is down while the release is recorded, so its notifications are still pending.
  pager:
    program: [/bin/sh, -c, 'test -e ../pager.up || exit 1; line=$(cat); printf "%s\n" "$line" >> ../pager.jsonl']
    groups: [stall]
  # These never receive anything, because no group has this name.
  chat: { webhook: "http://127.55.1.250:8080/chat", form: slack, from: critical, groups: [archive] }
  hook:
    webhook: "http://127.55.1.250:8080/hook"
    headers: { X-Team: archive }
    body: { text: "${notice.chat_text}" }
    groups: [archive]
  mail:
    mail: [ops@example.org]
    via: 127.55.1.250:2525
    groups: [archive]
    quiet: { from: "18:00", to: "08:00", time_zone: Europe/Berlin }
