//! Reads the fenced code blocks of a manual page, so that tests use its commands and files as printed.

use baton_test_kit::repository;

/// A fenced code block of the manual.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManualCodeBlock {
    /// The `##` heading above the block. Empty in the page's introduction.
    pub section: String,
    pub language: String,
    pub text: String,
}

impl ManualCodeBlock {
    /// The machines named in a first line such as `# On db1 and db2`. Empty for the operator's machine.
    pub fn machines(&self) -> Vec<&str> {
        let names = self.text.lines().next().and_then(|line| line.strip_prefix("# On "));
        names.map(|names| names.split(" and ").collect()).unwrap_or_default()
    }

    /// The file named in a first line such as `# shop.yaml`.
    pub fn file_name(&self) -> Option<&str> {
        self.text.lines().next()?.strip_prefix("# ").filter(|name| name.ends_with(".yaml"))
    }

    /// The lines of a shell block, with continuation lines joined and comment lines removed.
    pub fn commands(&self) -> Vec<String> {
        self.text.replace("\\\n", "").lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }
}

/// Returns the text of a page, given by its path in `docs/`.
pub fn read_page(page: &str) -> String {
    repository::read(format!("docs/{page}"))
}

/// Returns the code blocks of a page that are not indented, in order.
pub fn read_code_blocks(page: &str) -> Vec<ManualCodeBlock> {
    let text = read_page(page);
    let (mut lines, mut section, mut blocks) = (text.lines(), "", Vec::new());
    while let Some(line) = lines.next() {
        if let Some(heading) = line.strip_prefix("## ") {
            section = heading;
        } else if let Some(language) = line.strip_prefix("```") {
            let text = lines.by_ref().take_while(|line| *line != "```").flat_map(|line| [line, "\n"]).collect();
            blocks.push(ManualCodeBlock { section: section.to_owned(), language: language.to_owned(), text });
        }
    }
    assert!(!blocks.is_empty(), "{page} has no code blocks");
    blocks
}
