//! Converts an HTML page to plain text, with each icon replaced by its name.

/// Block-level tags, each of which starts a new line.
const BLOCKS: [&str; 24] = [
    "aside", "button", "dd", "details", "div", "dt", "form", "h1", "h2", "h3", "footer", "option", "text", "title",
    "header", "label", "li", "main", "p", "pre", "section", "summary", "td", "th",
];

/// Returns the text content of the `<main>` element.
pub fn extract_text(page: &str) -> String {
    let (_, main) = page.split_once("<main").expect("the page has a main element");
    let (main, _) = main.split_once("</main>").expect("the main element is closed");
    let mut text = String::new();
    for piece in main.split('<') {
        let (tag, content) = piece.split_once('>').unwrap_or(("", piece));
        let name = tag.trim_start_matches('/').split(' ').next().unwrap_or_default();
        if BLOCKS.contains(&name) {
            text.push('\n');
        }
        // Add a space before these inline elements, because the stylesheet displays them with a gap.
        if ["a", "code", "small", "span"].contains(&tag.split(' ').next().unwrap_or_default()) {
            text.push(' ');
        }
        if name == "use" && !tag.starts_with('/') {
            let icon = tag.split('"').nth(1).unwrap_or_default();
            text.push_str(&format!("[{}]", icon.trim_start_matches("#i-")));
        }
        text.push_str(content);
    }
    for (code, icon) in [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&amp;", "&")] {
        text = text.replace(code, icon);
    }
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

#[track_caller]
pub fn assert_contains(page: &str, expected: &[&str]) {
    let missing: Vec<_> = expected.iter().filter(|text| !page.contains(**text)).collect();
    assert!(missing.is_empty(), "no {missing:?} in\n{page}");
}
