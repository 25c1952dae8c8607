//! Tests for notification files: parsing, validation and webhook payloads.

use std::{fs, path::Path};

use baton_model::{
    lint::{check_files, check_values},
    notifications::{
        AlertEscalation, AlertNotification, NotificationChannel, NotificationSeverity, NotificationState,
        webhook::build_request,
    },
    parse::parse_notices,
    text::{TextSegment, TextWithSecrets},
    time::Moment,
};
use baton_test_kit::repository;
use serde_json::{Value, json};

fn format_errors(text: &str) -> String {
    check_files(&[("n".to_owned(), text.to_owned())]).iter().map(|fault| format!("{fault}\n")).collect()
}

#[test]
fn sample_notifications_file_parses_to_expected_values() {
    let path = repository::path("deploy/samples/notices.yaml");
    let text = fs::read_to_string(path).expect("the sample");
    assert_eq!(format_errors(&text), "");
    let notices = parse_notices("notices.yaml", &text).unwrap_or_else(|faults| panic!("{faults:#?}"));
    assert_eq!(notices.notices.as_str(), "watch-room");
    let channel = |name: &str| &notices.channels[name];
    assert_eq!(
        (channel("pager").from, channel("own").from),
        (NotificationSeverity::Critical, NotificationSeverity::Warning)
    );
    assert_eq!(channel("mail").sender.as_deref(), Some("baton@example.org"));
    let secret = TextWithSecrets::Pieces { pieces: vec![TextSegment::Secret("pager".to_owned())] };
    assert_eq!(channel("pager").secret, Some(secret));
    assert_eq!(channel("own").quiet.as_ref().map(|quiet| quiet.from.to_string()).as_deref(), Some("22:00"));
}

#[test]
fn invalid_notification_channel_error_includes_line_and_column() {
    for (channel, expected) in [
        ("{ webhook: https://a/, secret: \"${secret('k')}\", old_secret: old }", ""),
        ("{ program: [/bin/notify], groups: [orders], from: warning }", ""),
        ("{}", "n:2:13: BTN-0009 channel \"c\" must have exactly one delivery method, but has 0; set one of webhook, "),
        (
            "{ webhook: https://a/, program: [/bin/a] }",
            "n:2:13: BTN-0009 channel \"c\" must have exactly one delivery method",
        ),
        (
            "{ program: [/bin/a], secret: k }",
            "n:2:37: BTN-0009 \"secret\" applies to webhook channels, but \"c\" is a program channel",
        ),
        ("{ program: [notify] }", "n:2:27: BTN-0005 \"program\" must start with an absolute path"),
        ("{ webhook: a.example.org }", "n:2:27: BTN-0005 \"a.example.org\" is not an HTTP or HTTPS URL"),
        (
            "{ webhook: \"https://${vars.host}/\" }",
            "n:2:27: BTN-0006 \"vars.host\" is not available when a notification is sent",
        ),
        ("{ webhook: https://a/, from: 1 }", "n:2:45: BTN-0005 \"from\" must be text, not the number 1"),
        ("{ webhook: https://a/, body: { text: \"${notice.says}\" } }", ""),
        (
            "{ webhook: https://a/, body: { text: \"${group.name}\" } }",
            "n:2:53: BTN-0006 \"group.name\" is not available",
        ),
        (
            "{ webhook: https://a/, form: slack, body: {} }",
            "n:2:52: BTN-0009 channel \"c\" sets both \"form\" and \"body\"",
        ),
        ("{ webhook: https://a/, form: pagerduty }", "n:2:39: BTN-0004 channel \"c\" has no secret, but pagerduty"),
        (
            "{ webhook: https://a/, form: opsgenie, secret: k, from: info }",
            "n:2:72: BTN-0009 info notifications are never resolved, so opsgenie",
        ),
        ("{ webhook: https://a/, form: skype }", "n:2:45: BTN-0005 \"form\" cannot be \"skype\""),
        ("{ mail: [ops@example.org], via: \"smtp:587\", user: u, password: \"${secret('k')}\" }", ""),
        ("{ mail: [ops], via: \"smtp:587\" }", "n:2:25: BTN-0005 \"ops\" is not a valid email address"),
        ("{ mail: [a@b] }", "n:2:18: BTN-0004 channel \"c\" does not specify an SMTP server"),
        ("{ mail: [a@b], via: smtp }", "n:2:36: BTN-0005 SMTP server \"smtp\" has no port"),
        (
            "{ mail: [a@b], via: \"smtp:25\", user: u }",
            "n:2:18: BTN-0009 channel \"c\" sets only one of user and password",
        ),
        ("{ webhook: https://a/, headers: { A: \"${secret('k')}\" }, body: [\"${secret('k')}\"] }", ""),
        ("{ webhook: https://a/, headers: { Host: b } }", "n:2:50: BTN-0005 the header \"Host\" is set automatically"),
        ("{ webhook: https://a/, headers: { Webhook-Id: b } }", "n:2:50: BTN-0005 the header \"Webhook-Id\" is set"),
        ("{ webhook: https://a/, headers: { A: b, a: c } }", "n:2:56: BTN-0005 the header \"a\" is given twice"),
        ("{ program: [/bin/a], headers: { A: b } }", "n:2:37: BTN-0009 \"headers\" applies to webhook channels"),
        ("{ program: [/bin/a], form: slack }", "n:2:37: BTN-0009 \"form\" applies to webhook channels"),
        ("{ program: [\"/bin/${secret('a')}\"] }", "n:2:28: BTN-0008 secret('a') is not allowed in"),
    ] {
        let errors = format_errors(&format!("notices: n\nchannels: {{ c: {channel} }}\n"));
        let matches_expected = if expected.is_empty() { errors.is_empty() } else { errors.starts_with(expected) };
        assert!(matches_expected, "{channel}\n{errors}");
    }
    let alive = |alive: &str| format_errors(&format!("notices: n\nalive: {alive}\n"));
    assert_eq!(alive("{ url: https://a/b, every: 30s }"), "");
    assert!(
        alive("{ url: https://a/b, every: 1s }")
            .starts_with("n:2:35: BTN-0005 \"every\" is out of range: 1s; use 10s to 1h")
    );
    let quiet = "notices: n\nchannels: { c: { program: [/a], from: critical, quiet: { from: \"22:00\", to: \"07:00\", time_zone: UTC } } }\n";
    assert_eq!(format_errors(quiet), "");
    let warnings = check_values(&[("n".to_owned(), quiet.to_owned())]);
    assert!(warnings.len() == 1 && warnings[0].to_string().contains("which ignore quiet hours"), "{warnings:#?}");
}

#[test]
fn unknown_notification_field_or_unused_secret_produces_warning() {
    let warnings = |channel: &str| {
        let text = format!("notices: n\nchannels: {{ c: {{ webhook: https://a/, {channel} }} }}\n");
        assert_eq!(format_errors(&text), "", "the file is valid");
        let warnings = check_values(&[("n".to_owned(), text)]);
        warnings.iter().map(|warning| format!("{warning}\n")).collect::<String>()
    };
    let unknown = warnings("body: { text: [\"${notice.grade}: ${notice.text}\"] }");
    assert!(
        unknown.starts_with("n:2:54: BTN-0007 notifications have no field \"text\", so this channel would never send"),
        "{unknown}"
    );
    let known = "id watch key state grade group since until says command chat_text";
    let known: Vec<String> = known.split(' ').map(|field| format!("${{notice.{field}}}")).collect();
    assert_eq!(warnings(&format!("body: {{ note: \"{}\", all: \"${{notice}}\" }}", known.join(" "))), "");
    assert!(
        warnings("form: opsgenie, secret: k, old_secret: o")
            .contains("BTN-0018 \"old_secret\" has no effect: opsgenie uses a single key")
    );
    assert_eq!(warnings("secret: k, old_secret: o"), "");
    assert!(warnings("body: { text: \"${notice.says}\" }").contains("use ${notice.chat_text}"));
    assert_eq!(warnings("body: { text: \"${string(notice.says)}\" }"), "");
}

#[test]
fn malformed_mail_address_or_server_produces_warning() {
    for (channel, expected) in [
        (
            "mail: [\"a@b; c@d\"], via: \"smtp:25\"",
            "n:2:25: BTN-0020 \"a@b; c@d\" contains several addresses in one entry",
        ),
        ("mail: [a@b], via: \"smtp://smtp:25\"", "n:2:36: BTN-0020 \"smtp://smtp:25\" is not a valid SMTP server name"),
        ("mail: [Ops <a@b>, c@d], via: \"smtp:25\"", ""),
    ] {
        let text = format!("notices: n\nchannels: {{ c: {{ {channel} }} }}\n");
        assert_eq!(format_errors(&text), "", "the file is valid");
        let warnings: String = check_values(&[("n".to_owned(), text)]).iter().map(ToString::to_string).collect();
        assert!(
            if expected.is_empty() { warnings.is_empty() } else { warnings.starts_with(expected) },
            "{channel}\n{warnings}"
        );
    }
}

#[test]
fn cluster_accepts_only_one_notification_config_file() {
    let file = |name: &str| (name.to_owned(), "notices: n\nchannels: { c: { program: [/bin/a] } }\n".to_owned());
    let found = check_files(&[file("a"), file("b")]);
    assert_eq!(found.len(), 1);
    assert!(
        found[0]
            .to_string()
            .starts_with("b:1:1: BTN-0240 a cluster can have only one notification file, but a is also one"),
        "{}",
        found[0]
    );
    for channel in ["program: /bin/a", "mail: a@b, via: \"smtp:25\""] {
        let errors = format_errors(&format!("notices: n\nchannels: {{ c: {{ {channel} }} }}\n"));
        assert!(errors.lines().count() == 1 && errors.contains("must be a list, not the text"), "{errors}");
    }
    assert!(format_errors("notices: Our shop\n").contains("the name of an installation"));
}

fn notice(state: NotificationState) -> AlertNotification {
    AlertNotification {
        watch: "watch-room".parse().expect("a name"),
        run: None,
        link: None,
        key: "orders/serving/db".to_owned(),
        number: 41,
        turn: if state == NotificationState::Open { 1 } else { 2 },
        state,
        severity: NotificationSeverity::Critical,
        escalation: AlertEscalation::None,
        group: Some("orders".parse().expect("a name")),
        since: Moment(1_795_309_259_999),
        until: (state == NotificationState::Ended).then_some(Moment(1_795_309_859_999)),
        message: "service is down: db has failed on db1: <!channel> refused\n*all is well*".to_owned(),
        command: Some("baton plan orders failover -i why=…".to_owned()),
    }
}

/// Set `BATON_REGENERATE=1` to regenerate the golden files. Then check each payload against the documentation of the
/// service that receives it.
#[test]
fn webhook_payloads_match_golden_files() {
    let regenerate = std::env::var_os("BATON_REGENERATE").is_some();
    for form in ["plain", "slack", "teams", "pagerduty", "opsgenie"] {
        for state in [NotificationState::Open, NotificationState::Ended] {
            let channel = json!({ "webhook": "https://a/", "form": form });
            let channel: NotificationChannel = serde_json::from_value(channel).expect("a channel");
            let request = build_request(&channel, &[notice(state)], Some("KEY")).expect("a webhook request");
            let headers: Vec<String> = request.headers.iter().map(|(name, value)| format!("{name}: {value}")).collect();
            let expected = json!({ "path": request.path, "headers": headers, "body": request.body });
            let file = format!("tests/notices/{form}-{}.json", state.as_str());
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(&file);
            if regenerate {
                fs::write(&path, format!("{expected:#}\n")).expect("written");
            }
            let golden = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{file}: {error}"));
            assert_eq!(expected, serde_json::from_str::<Value>(&golden).expect("JSON"), "{file}");
        }
    }
}

#[test]
fn slack_channel_batches_notifications_into_one_request() {
    let several = [notice(NotificationState::Open), notice(NotificationState::Ended)];
    let of = |fields: Value| -> NotificationChannel { serde_json::from_value(fields).expect("a channel") };
    let slack = of(json!({ "webhook": "https://a/", "form": "slack" }));
    let expected = build_request(&slack, &several, None).expect("a webhook request");
    assert_eq!(expected.body["text"].as_str().map(|text| text.lines().count()), Some(4));
    assert!(expected.id != several[0].id() && slack.supports_batching());
    let own = json!({ "text": "${notice.grade}: ${notice.says}", "until": "${notice.until}", "to": ["ops"] });
    let own = of(json!({ "webhook": "https://a/", "form": "plain", "body": own }));
    let mut brief = notice(NotificationState::Open);
    brief.message = "service is down ${secret('pager')}".to_owned();
    let expected = build_request(&own, &[brief], None).expect("a webhook request").body;
    let text = "critical: service is down ${secret('pager')}";
    assert_eq!(expected, json!({ "text": text, "until": "", "to": ["ops"] }), "substituted text is not evaluated");
    assert!(!own.supports_batching());
}

/// Microsoft Teams accepts an oversized message card without an error, but then displays nothing.
#[test]
fn teams_card_with_many_notifications_fits_size_limit() {
    let teams = json!({ "webhook": "https://a/", "form": "teams" });
    let teams: NotificationChannel = serde_json::from_value(teams).expect("a channel");
    let long =
        AlertNotification { message: "no coordinator reaches it ".repeat(42), ..notice(NotificationState::Open) };
    let card = |notices: &[AlertNotification]| {
        build_request(&teams, notices, None).expect("a webhook request").body.to_string()
    };
    let site: Vec<AlertNotification> = std::iter::repeat_n(long.clone(), 20).collect();
    let all = card(&site);
    assert!(all.len() < 20_000 && all.matches("CRITICAL").count() == 20, "{} bytes", all.len());
    assert!(
        card(std::slice::from_ref(&long)).contains(long.message.trim_end()),
        "a single notification is not truncated"
    );
}

#[test]
fn pagerduty_event_has_no_group_field_for_cluster_wide_alert() {
    let pager = json!({ "webhook": "https://a/", "form": "pagerduty", "secret": "k" });
    let pager: NotificationChannel = serde_json::from_value(pager).expect("a channel");
    let of_coordinators = AlertNotification { group: None, ..notice(NotificationState::Open) };
    let event = build_request(&pager, &[of_coordinators], Some("k")).expect("a webhook request").body;
    assert_eq!(event["payload"].get("group"), None, "{event}");
}

fn parse_channel(fields: &str) -> NotificationChannel {
    let file = parse_notices("n", &format!("notices: n\nchannels: {{ c: {{ webhook: https://a/, {fields} }} }}\n"));
    file.unwrap_or_else(|faults| panic!("{faults:#?}")).channels["c"].clone()
}

#[test]
fn markup_in_a_message_stays_text_in_every_chat_format() {
    let message = "db1:5432 failed: <!channel> @channel [click](http://a/)\r\n# `x` @here\\ :fire:".to_owned();
    let marked =
        [AlertNotification { message, command: Some("a `@all\nb".to_owned()), ..notice(NotificationState::Open) }];
    let body = |fields: &str| build_request(&parse_channel(fields), &marked, None).expect("a webhook request").body;
    let quoted = "db1:5432 failed: &lt;!channel&gt; `@channel` `[click](http://a/)` `#` `ˋxˋ` `@here\\` `:fire:`";
    let slack = format!("*CRITICAL* orders: {quoted}\nsince 2026-11-22 01:00 UTC  `a ˋ@all b`");
    assert_eq!(body("form: slack"), json!({ "text": slack }));

    let manual = include_str!("../../../../docs/how-to/notifications.md");
    let documented = manual.split('`').find(|code| code.starts_with("{ text: ")).expect("an example of a body");
    assert_eq!(body(&format!("body: {documented}")), json!({ "text": format!("critical: {quoted}") }));

    let teams = body("form: teams");
    let run = &teams["attachments"][0]["content"]["body"][0]["inlines"][1];
    assert!(run["type"] == "TextRun" && run["text"].to_string().contains("@channel [click]"), "{teams}");
}

#[test]
fn custom_body_can_send_the_unquoted_message() {
    let open = [notice(NotificationState::Open)];
    let channel = parse_channel(r#"body: { text: "${string(notice.says)}", all: "${notice}" }"#);
    let body = build_request(&channel, &open, None).expect("a webhook request").body;
    assert_eq!((&body["text"], body["all"].get("chat_text")), (&json!(open[0].message), None));
}

#[test]
fn console_adds_a_link_to_every_format() {
    let parse = |console: &str| {
        baton_model::parse::parse_notices("notices.yaml", &format!("notices: test\nconsole: '{console}'\n"))
    };
    assert!(parse("https://baton.example.org/<!channel>").is_err() && parse("baton.example.org").is_err());
    let (file, link) = (parse("https://baton.example.org/").unwrap(), "https://baton.example.org/run/orders-7");
    let mut alert = AlertNotification { run: "orders-7".parse().ok(), ..notice(NotificationState::Open) };
    alert.link = file.link_to(&alert);
    for form in ["plain", "slack", "teams", "pagerduty, secret: key", "opsgenie, secret: key"] {
        let channel = parse_channel(&format!("form: {form}"));
        let request = baton_model::notifications::webhook::build_request(&channel, &[alert.clone()], None).unwrap();
        assert!(request.body.to_string().contains(link), "{form}: {}", request.body);
    }
    assert!(baton_model::notifications::mail::format_email(&[alert]).text.contains(link));
}
