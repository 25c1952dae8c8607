//! Parses `notices.yaml` and checks the rules that its schema cannot express: each channel has exactly one type and the
//! settings that it requires.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{
    DiagnosticSink, format_names,
    names::{CrossFileReferences, NamesInScope, YamlStringMode},
    schema_check::SchemaValidator,
};
use crate::{
    action::http::{HttpHeaders, check_headers},
    expression::{Expression, ExpressionScope, StringTemplate, render},
    notifications::{CHANNELS_MAX, CHAT_TEXT_FIELD, FIELDS, NotificationConfig},
    schema,
    time::TimeSpan,
    yaml::{YamlContent, YamlEntry, YamlNode},
};

/// The minimum of `alive.every`, the interval between heartbeats sent to a dead man's switch service.
const EVERY_MIN: TimeSpan = TimeSpan::from_secs(10);
const EVERY_MAX: TimeSpan = TimeSpan::from_secs(3600);

/// Headers that the coordinator adds to a webhook.
const WEBHOOK_HEADERS: [&str; 4] = ["proxy-authorization", "webhook-id", "webhook-signature", "webhook-timestamp"];

/// The channel types, each with its type-specific keys.
static CHANNEL_TYPES: [(&str, &[&str]); 3] = [
    ("webhook", &["form", "body", "headers", "secret", "old_secret"]),
    ("program", &[]),
    ("mail", &["via", "sender", "user", "password"]),
];

pub(super) fn read(
    root: &YamlNode,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) -> Option<NotificationConfig> {
    if !matches!(root.content, YamlContent::Map(_)) {
        faults.add(
            root.at,
            btn::NO_KIND,
            "the file is not a notification configuration",
            "start the file with notices: NAME",
        );
        return None;
    }
    let (schema, names) = (schema::notices_types(), NamesInScope::default());
    let strings = YamlStringMode::Templates { names: &names, uses: &mut *uses };
    let plain = without_bodies(root);
    let decoded =
        SchemaValidator { root: schema, strings, faults }.read(&plain, schema, "the notification file", root.at);
    reject_non_secret_expressions(&plain, faults);
    let channels = root.entries_under("channels");
    for body in channels.iter().filter_map(|channel| channel.node.get("body")) {
        check_body(body, uses, faults);
    }
    if channels.len() > CHANNELS_MAX {
        let message = format!("the file has {} channels, but the limit is {CHANNELS_MAX}", channels.len());
        faults.add(root.at, btn::LIMIT_EXCEEDED, message, "let one channel forward to the other recipients");
    }
    channels.iter().for_each(|channel| check_channel(channel, faults));
    check_alive(root, faults);
    check_console(root, faults);
    if !faults.list.is_empty() {
        return None;
    }
    let read = resolve_secret_references(&decoded, channels)
        .and_then(|filled| serde_json::from_value(filled).map_err(|error| error.to_string()));
    // Report the raw deserialization error only if the checks above found nothing, because their messages are better.
    read.map_err(|error| {
        faults.add(root.at, btn::WRONG_VALUE, format!("cannot parse the notification file: {error}"), "")
    })
    .ok()
}

/// Replaces each `${secret(..)}` template with a reference to the secret. Also copies each channel's `body` template,
/// which was removed for validation, back into the result. That template is not evaluated until a notification is sent.
fn resolve_secret_references(decoded: &Value, channels: &[YamlEntry]) -> Result<Value, String> {
    let rendered = render(decoded, &ExpressionScope::new(), &BTreeSet::new()).map_err(|error| error.to_string())?;
    let mut filled = rendered.value;
    for channel in channels {
        if let Some(body) = channel.node.get("body") {
            filled["channels"][&channel.key]["body"] = body.to_json();
        }
    }
    Ok(filled)
}

/// Returns a copy of the YAML tree without the channels' `body` templates. They are validated separately, because they
/// are evaluated only when a notification is sent.
fn without_bodies(root: &YamlNode) -> YamlNode {
    let mut plain = root.clone();
    if let YamlContent::Map(entries) = &mut plain.content {
        for channels in entries.iter_mut().filter(|entry| entry.key == "channels") {
            let YamlContent::Map(channels) = &mut channels.node.content else { continue };
            for channel in channels {
                if let YamlContent::Map(keys) = &mut channel.node.content {
                    keys.retain(|entry| entry.key != "body");
                }
            }
        }
    }
    plain
}

/// Checks that a webhook's `body` template references no variable other than `notice`.
fn check_body(body: &YamlNode, uses: &mut CrossFileReferences, faults: &mut DiagnosticSink<'_>) {
    let names = NamesInScope { known: BTreeSet::from(["notice".to_owned()]), ..NamesInScope::default() };
    check_templates(body, &names, uses, faults);
    reject_unknown_expressions(body, faults, &|expression| expression.references().iter().all(|root| root == "notice"));
    check_fields(body, faults);
    check_chat_text(body, faults);
}

/// Validates each value in a `body`. Unlike other untyped values, these may contain secrets.
fn check_templates(
    node: &YamlNode,
    names: &NamesInScope,
    uses: &mut CrossFileReferences,
    faults: &mut DiagnosticSink<'_>,
) {
    if !matches!(node.content, YamlContent::Scalar(_)) {
        for child in node.items().iter().chain(node.entries().iter().map(|entry| &entry.node)) {
            check_templates(child, names, uses, faults);
        }
        return;
    }
    let mut strings = YamlStringMode::Templates { names, uses };
    let has_secret = |text: &&str| StringTemplate::parse(text).is_ok_and(|parsed| parsed.secrets().next().is_some());
    if let Some(text) = node.text().filter(has_secret) {
        strings.check_template(text, node.at, "the value", true, faults);
    } else {
        SchemaValidator { root: &Value::Null, strings, faults }.read_any(node);
    }
}

/// Warns if the unquoted message is sent as `text`, the key that chat services interpret as markup.
fn check_chat_text(body: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(text) = body.get("text") else { return };
    let template = text.text().and_then(|text| StringTemplate::parse(text).ok());
    if template.iter().flat_map(StringTemplate::expressions).any(|used| used.source().trim() == "notice.says") {
        let message = "a chat service acts on mentions and links in ${notice.says}, which quotes operators and hosts";
        let remedy = "use ${notice.chat_text}, or ${string(notice.says)} if the receiver is not a chat";
        faults.warn(text.at, btn::MISLEADING_VALUE, message.to_owned(), remedy.to_owned());
    }
}

/// Warns if a `body` template uses an unknown notification field, which prevents that channel from sending. This is
/// only a warning. An error would invalidate a file that is already applied, and stop all of its channels.
fn check_fields(body: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    body.items().iter().for_each(|item| check_fields(item, faults));
    body.entries().iter().for_each(|entry| check_fields(&entry.node, faults));
    let template = body.text().and_then(|text| StringTemplate::parse(text).ok());
    let paths = template.iter().flat_map(StringTemplate::expressions).flat_map(Expression::required_paths);
    let known = [&FIELDS[..], &[CHAT_TEXT_FIELD]].concat();
    for path in paths {
        if let [root, field, ..] = path.as_slice()
            && root == "notice"
            && !known.contains(&field.as_str())
        {
            let message = format!("notifications have no field {field:?}, so this channel would never send anything");
            faults.warn(body.at, btn::UNKNOWN_NAME, message, format!("available fields: {}", format_names(&known)));
        }
    }
}

fn reject_non_secret_expressions(node: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    reject_unknown_expressions(node, faults, &|_| false);
}

/// Rejects template expressions that use a value which is not available when a notification is sent. `is_known` tests
/// each expression.
fn reject_unknown_expressions(
    node: &YamlNode,
    faults: &mut DiagnosticSink<'_>,
    is_known: &dyn Fn(&Expression) -> bool,
) {
    node.items().iter().for_each(|item| reject_unknown_expressions(item, faults, is_known));
    node.entries().iter().for_each(|entry| reject_unknown_expressions(&entry.node, faults, is_known));
    let template = node.text().filter(|text| text.contains("${")).and_then(|text| StringTemplate::parse(text).ok());
    if let Some(expression) = template.iter().flat_map(StringTemplate::expressions).find(|one| !is_known(one)) {
        let message = format!("{:?} is not available when a notification is sent", expression.source());
        let remedy = "a body can use notice, as in ${notice.says}; elsewhere use ${secret('NAME')} or a literal value";
        faults.add(node.at, btn::INVALID_EXPRESSION, message, remedy);
    }
}

fn check_channel(channel: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    let node = &channel.node;
    let has = |key: &str| node.entry(key).is_some();
    let types: Vec<&(&str, &[&str])> = CHANNEL_TYPES.iter().filter(|(channel_type, _)| has(channel_type)).collect();
    let [(channel_type, _)] = types.as_slice() else {
        let names: Vec<&str> = CHANNEL_TYPES.iter().map(|(channel_type, _)| *channel_type).collect();
        let message =
            format!("channel {:?} must have exactly one delivery method, but has {}", channel.key, types.len());
        faults.add(channel.at, btn::CONTRADICTION, message, format!("set one of {}", format_names(&names)));
        return;
    };
    for (other, keys) in CHANNEL_TYPES.iter().filter(|(other, _)| other != channel_type) {
        for entry in node.entries().iter().filter(|entry| keys.contains(&entry.key.as_str())) {
            let message = format!(
                "{:?} applies to {other} channels, but {:?} is a {channel_type} channel",
                entry.key, channel.key
            );
            faults.add(entry.at, btn::CONTRADICTION, message, "remove it");
        }
    }
    check_addresses(node, faults);
    check_form(channel, faults);
    check_webhook_headers(node, faults);
    check_mail(channel, faults);
    if let Some(quiet) = node.entry("quiet")
        && node.get("from").and_then(YamlNode::text) == Some("critical")
    {
        let message = format!(
            "\"quiet\" has no effect: channel {:?} receives only critical notifications, which ignore quiet hours",
            channel.key
        );
        faults.warn(quiet.at, btn::NO_EFFECT, message, "remove \"quiet\"".to_owned());
    }
}

fn check_webhook_headers(channel: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let is_opsgenie = channel.get("form").and_then(YamlNode::text) == Some("opsgenie");
    let mut valid = HttpHeaders::new();
    for header in channel.entries_under("headers") {
        let name = header.key.to_ascii_lowercase();
        valid.insert(header.key.clone(), header.node.text().unwrap_or_default().into());
        let problem = match WEBHOOK_HEADERS.contains(&name.as_str()) || (is_opsgenie && name == "authorization") {
            true => Some((format!("the header {:?} is set automatically", header.key), "remove it")),
            false => check_headers(&valid),
        };
        if let Some((message, remedy)) = problem {
            faults.add(header.at, btn::WRONG_VALUE, message, remedy);
            valid.remove(&header.key);
        }
    }
}

fn check_mail(channel: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    let Some(mail) = channel.node.entry("mail") else { return };
    let recipients = mail.node.items().iter().chain(channel.node.get("sender"));
    for (address, at) in recipients.filter_map(|node| Some((node.text()?, node.at))) {
        if !address.split_once('@').is_some_and(|(name, domain)| !name.is_empty() && !domain.is_empty()) {
            let message = format!("{address:?} is not a valid email address");
            faults.add(at, btn::WRONG_VALUE, message, "use an address such as ops@example.org");
        } else if address.contains([',', ';']) && address.matches('@').count() > 1 {
            let message =
                format!("{address:?} contains several addresses in one entry, so this channel cannot send email");
            faults.warn(
                at,
                btn::MISLEADING_VALUE,
                message,
                "use a list: [first@example.org, second@example.org]".to_owned(),
            );
        }
    }
    if mail.node.items().is_empty() && mail.node.text().is_none() {
        faults.add(mail.at, btn::MISSING_KEY, "\"mail\" has no recipients", "add a list such as [ops@example.org]");
    }
    match channel.node.get("via").and_then(|node| Some((node.text()?, node.at))) {
        None => {
            let message = format!("channel {:?} does not specify an SMTP server", channel.key);
            faults.add(mail.at, btn::MISSING_KEY, message, "add via: smtp.example.org:587");
        }
        Some((via, at)) if via.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_err()) => {
            faults.add(
                at,
                btn::WRONG_VALUE,
                format!("SMTP server {via:?} has no port"),
                "use HOST:PORT, such as smtp.example.org:587",
            );
        }
        Some((via, at)) if via.contains('/') => {
            let message = format!("{via:?} is not a valid SMTP server name, so this channel cannot send email");
            faults.warn(at, btn::MISLEADING_VALUE, message, "use HOST:PORT, such as smtp.example.org:587".to_owned());
        }
        Some(_) => {}
    }
    if channel.node.entry("user").is_some() != channel.node.entry("password").is_some() {
        let message = format!("channel {:?} sets only one of user and password", channel.key);
        faults.add(
            mail.at,
            btn::CONTRADICTION,
            message,
            "set both, or neither if the SMTP server needs no authentication",
        );
    }
}

fn check_alive(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some(alive) = root.get("alive") else { return };
    check_url(alive.get("url"), faults);
    let every = alive.get("every").and_then(|node| Some((node.text()?.parse::<TimeSpan>().ok()?, node.at)));
    if let Some((every, at)) = every.filter(|(every, _)| !(EVERY_MIN..=EVERY_MAX).contains(every)) {
        let remedy = format!("use {EVERY_MIN} to {EVERY_MAX}");
        faults.add(at, btn::WRONG_VALUE, format!("\"every\" is out of range: {every}"), remedy);
    }
}

fn check_form(channel: &YamlEntry, faults: &mut DiagnosticSink<'_>) {
    let Some(form) = channel.node.entry("form") else { return };
    if let Some(body) = channel.node.entry("body") {
        let message = format!("channel {:?} sets both \"form\" and \"body\"", channel.key);
        faults.add(body.at, btn::CONTRADICTION, message, "remove one of them");
    }
    let service = form.node.text().unwrap_or_default();
    if matches!(service, "pagerduty" | "opsgenie") && channel.node.entry("secret").is_none() {
        let message = format!("channel {:?} has no secret, but {service} requires an API key", channel.key);
        faults.add(form.at, btn::MISSING_KEY, message, "add secret: \"${secret('NAME')}\"");
    }
    if let Some(old) = channel.node.entry("old_secret").filter(|_| matches!(service, "pagerduty" | "opsgenie")) {
        let message = format!("\"old_secret\" has no effect: {service} uses a single key");
        faults.warn(old.at, btn::NO_EFFECT, message, "remove it".to_owned());
    }
    let from = channel.node.get("from").filter(|from| from.text() == Some("info"));
    if let Some(from) = from.filter(|_| matches!(service, "pagerduty" | "opsgenie")) {
        let message = format!("info notifications are never resolved, so {service} would keep them open");
        faults.add(from.at, btn::CONTRADICTION, message, "use warning or critical");
    }
}

/// The URL is inserted into chat markup and mails as it is.
fn check_console(root: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    let Some((url, at)) = root.get("console").and_then(|node| Some((node.text()?, node.at))) else { return };
    let host = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://")).unwrap_or_default();
    let host = host.strip_suffix('/').unwrap_or(host);
    if host.is_empty() || !host.chars().all(|c| c.is_ascii_alphanumeric() || "-.:[]".contains(c)) {
        let remedy = "write the value of \"baton web --url\", such as https://baton.example.org";
        faults.add(at, btn::WRONG_VALUE, format!("{url:?} is not the URL of a console"), remedy);
    }
}

fn check_url(node: Option<&YamlNode>, faults: &mut DiagnosticSink<'_>) {
    if let Some((url, at)) = node.and_then(|node| Some((node.text()?, node.at)))
        && !["http://", "https://", "${"].iter().any(|begin| url.starts_with(begin))
    {
        let message = format!("{url:?} is not an HTTP or HTTPS URL");
        faults.add(at, btn::WRONG_VALUE, message, "start it with https://");
    }
}

/// Validates the webhook URL and the program path before anything is sent.
fn check_addresses(node: &YamlNode, faults: &mut DiagnosticSink<'_>) {
    check_url(node.get("webhook"), faults);
    if let Some(program) = node.get("program")
        // Skip a `program` that is a string instead of a list. That error has already been reported.
        && program.text().is_none()
        && !program.items().first().and_then(YamlNode::text).is_some_and(|program| program.starts_with('/'))
    {
        let remedy = "use [/path/to/program, argument]";
        faults.add(program.at, btn::WRONG_VALUE, "\"program\" must start with an absolute path", remedy);
    }
}
