//! The manual holds together: its links and citations lead somewhere, and its programs are compiled as they are shown.

mod page;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use page::Page;

/// The extensions of the files that may name a page, in a comment or in a message.
const SOURCES: &[&str] =
    &["css", "html", "js", "json", "md", "mjs", "proto", "py", "rs", "toml", "yml"];

/// The files that include pages as doctests.
const DOCTESTS: [&str; 2] = ["dchan/src/lib.rs", "tests/src/lib.rs"];

#[test]
fn links_and_anchors_exist() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for file in files(root(), &["md"]) {
        for link in Page::parse(&read(&file)).links {
            checked += 1;
            if !resolves(&file, &link) {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} links were found");
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// Outside a link, a path may begin at its file or at the workspace.
#[test]
fn pages_that_source_files_name_exist() {
    let mut checked = 0;
    let mut broken = Vec::new();
    for file in files(root(), SOURCES) {
        for path in named_pages(&read(&file)) {
            checked += 1;
            let from_root = resolves(&root().join("README.md"), path);
            if !from_root && !resolves(&file, path) {
                broken.push(format!("{}: {path}", file.display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} paths were found");
    assert!(broken.is_empty(), "missing pages or anchors:\n{}", broken.join("\n"));
}

#[test]
fn cited_rules_are_defined_once() {
    let mut defined = BTreeSet::new();
    for file in files(&root().join("docs/internals/protocol"), &["md"]) {
        for rule in Page::parse(&read(&file)).rules {
            assert!(!defined.contains(&rule), "{} defines `{rule}` again", file.display());
            defined.insert(rule);
        }
    }

    let mut checked = 0;
    let mut unknown = Vec::new();
    for file in files(root(), SOURCES) {
        for rule in cited_rules(&read(&file)) {
            checked += 1;
            if !defined.contains(rule) {
                unknown.push(format!("{}: {rule}", file.display()));
            }
        }
    }
    assert!(checked > 100, "only {checked} citations were found");
    assert!(unknown.is_empty(), "unknown rules:\n{}", unknown.join("\n"));
}

#[test]
fn a_citation_may_have_several_names_and_lines() {
    let comment = "// A `b-c` (rules `link-close`, `lane-close` and\n// `lane-acks`) and `d-e`. Rule `job-ids` has `f-g`.";
    assert_eq!(cited_rules(comment), ["link-close", "lane-close", "lane-acks", "job-ids"]);
}

#[test]
fn every_program_is_a_doctest_without_hidden_lines() {
    let doctests = DOCTESTS.map(|file| read(&root().join(file))).concat();
    for file in files(root(), &["md"]) {
        // The includes have forward slashes on Windows too.
        let name = file.strip_prefix(root()).unwrap().display().to_string().replace('\\', "/");
        for program in Page::parse(&read(&file)).programs {
            let include = format!("#[doc = include_str!(\"../../{name}\")]");
            assert!(doctests.contains(&include), "{} lacks {include}", DOCTESTS[0]);
            let fence = program.lines().next().unwrap();
            assert!(!fence.contains("ignore"), "{name} does not compile:\n{program}");
            let hides = program.lines().any(|line| line == "#" || line.starts_with("# "));
            assert!(!hides, "{name} has hidden lines:\n{program}");
        }
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

/// Returns the files with these extensions below `dir`, apart from hidden ones and build output.
fn files(dir: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        if name.starts_with('.') || name == "target" || path.join("CACHEDIR.TAG").exists() {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path, extensions));
        } else if extensions.iter().any(|it| path.extension() == Some(it.as_ref())) {
            found.push(path);
        }
    }
    found
}

/// Returns the relative paths of Markdown files in a text, with their anchors.
fn named_pages(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c));
    words.map(|word| word.trim_end_matches('.')).filter(|word| {
        let path = Path::new(word.split('#').next().unwrap());
        !path.has_root() && path.extension() == Some("md".as_ref())
    })
}

/// Returns the names in backticks that follow the word "rule" or "rules" in a text.
fn cited_rules(text: &str) -> Vec<&str> {
    let mut names = Vec::new();
    let mut is_in_citation = false;
    for word in text.split_whitespace() {
        let word = word.trim_start_matches('(');
        let quoted = word.strip_prefix('`').and_then(|rest| rest.split_once('`'));
        match (word, quoted) {
            ("rule" | "rules" | "Rule" | "Rules", _) => is_in_citation = true,
            // A citation goes on in the next line of its comment.
            ("and" | "//" | "///" | "//!", _) => {}
            (_, Some((name, punctuation))) if is_in_citation => {
                names.push(name);
                is_in_citation = matches!(punctuation, "" | ",");
            }
            _ => is_in_citation = false,
        }
    }
    names
}

/// Returns whether the target of a link in the file `from` exists, and has the link's anchor.
fn resolves(from: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() {
        from.into()
    } else {
        from.with_file_name(path)
    };
    let has_anchor = || Page::parse(&read(&target)).anchors.iter().any(|it| it == anchor);
    target.exists() && (anchor.is_empty() || has_anchor())
}
