//! The parts of a Markdown page that the tests look at.

#[derive(Debug, Default)]
pub(super) struct Page {
    /// The anchors of its headings, as GitHub makes them.
    pub(super) anchors: Vec<String>,
    /// The names of the protocol's rules that it defines, each by a heading of the third level in backticks.
    pub(super) rules: Vec<String>,
    /// The targets of its links and pictures, except those on the web.
    pub(super) links: Vec<String>,
    /// Its blocks of Rust, each from its opening fence on.
    pub(super) programs: Vec<String>,
}

impl Page {
    pub(super) fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut lines = text.lines().map(str::trim);
        while let Some(line) = lines.next() {
            if let Some(language) = line.strip_prefix("```") {
                let code: Vec<_> = lines.by_ref().take_while(|line| *line != "```").collect();
                if language.starts_with("rust") {
                    page.programs.push(format!("{line}\n{}", code.join("\n")));
                }
                continue;
            }
            if line.starts_with('#') {
                page.add_heading(line.trim_start_matches('#').trim());
            }
            if let Some(name) = line.strip_prefix("### `").and_then(|rest| rest.strip_suffix('`')) {
                page.rules.push(name.into());
            }
            let inline = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            let definition = line.strip_prefix('[').and_then(|rest| rest.split("]: ").nth(1));
            let local = inline.chain(definition).filter(|target| !target.contains("://"));
            page.links.extend(local.map(String::from));
        }
        page
    }

    fn add_heading(&mut self, heading: &str) {
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || "-_".contains(c));
        let mut anchor = name.clone();
        let mut repeats = 0;
        while self.anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
        self.anchors.push(anchor);
    }
}

#[test]
fn code_has_no_headings_or_links() {
    let page = Page::parse(
        "# To `0.5`, now\n[a](b#c) ![d](e) [f](https://g)\n```rust\n# h[0](i)\n```\n## To 0.5 now\n[j]: k",
    );
    assert_eq!(page.anchors, ["to-05-now", "to-05-now-1"]);
    assert_eq!(page.links, ["b#c", "e", "k"]);
    assert_eq!(page.programs, ["```rust\n# h[0](i)"]);
}
