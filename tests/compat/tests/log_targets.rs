//! Users filter logs by target, so a released line keeps its target when its code moves.
//!
//! The sources are read as text, as rustfmt lays them out. Modules named `tests` or `*_tests` are left out.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const MACROS: [&str; 5] = ["trace!(", "debug!(", "info!(", "warn!(", "error!("];

/// A log line. Its message is the format string as written.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    target: String,
    message: String,
}

/// A source file of a crate.
struct Source {
    module: String,
    text: String,
}

/// Lists the files beneath `dir`, without hidden ones and build output.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a readable directory") {
        let entry = entry.expect("a readable entry");
        let name = entry.file_name();
        if name == "target" || name.to_string_lossy().starts_with('.') {
            continue;
        }
        let path = entry.path();
        found.extend(if path.is_dir() { files(&path) } else { vec![path] });
    }
    found
}

/// Returns the module path of `file`, which is relative to the `src` of `package`.
fn module_of(package: &str, file: &Path) -> String {
    let file = file.with_extension("");
    let parts: Vec<_> = file.iter().map(|part| part.to_string_lossy()).collect();
    let path = parts.join("::");
    let path = path.strip_prefix("bin::").map_or(format!("{package}::{path}"), String::from);
    let module = ["::lib", "::main", "::mod"].iter().find_map(|end| path.strip_suffix(end));
    module.unwrap_or(&path).replace('-', "_")
}

/// Returns the log lines of all published packages.
fn published_lines() -> BTreeSet<Line> {
    let mut lines = BTreeSet::new();
    for path in files(Path::new(ROOT)).iter().filter(|path| path.ends_with("Cargo.toml")) {
        let manifest = fs::read_to_string(path).expect("a readable manifest");
        if !manifest.contains("[package]") || manifest.contains("\npublish = false") {
            continue;
        }
        let package = string_after(&manifest, "\nname =").expect("a package name");
        let src = path.with_file_name("src");
        let mut sources = Vec::new();
        for file in files(&src).iter().filter(|file| file.extension() == Some("rs".as_ref())) {
            let module = module_of(package, file.strip_prefix(&src).expect("a file in src"));
            let text = fs::read_to_string(file).expect("a readable source");
            sources.push(Source { module, text });
        }
        lines.extend(scan(&sources));
    }
    lines
}

/// Returns the string literal that directly follows `start`. It must have no escaped quotes.
fn string_after<'a>(text: &'a str, start: &str) -> Option<&'a str> {
    text.split_once(start)?.1.trim_start().strip_prefix('"')?.split('"').next()
}

/// Returns the log lines in the sources of one package.
fn scan(sources: &[Source]) -> BTreeSet<Line> {
    let mut lines = BTreeSet::new();
    for source in sources {
        let mut modules: Vec<_> = source.module.split("::").collect();
        let mut module_ends = Vec::new();
        let mut rest = source.text.as_str();
        while let Some((row, next)) = rest.split_once('\n') {
            let code = row.trim();
            let indent = &row[..row.len() - row.trim_start().len()];
            let is_comment = code.starts_with("//");
            let is_test = modules.iter().any(|name| *name == "tests" || name.ends_with("_tests"));
            let call = MACROS.iter().find_map(|name| Some(row.find(name)? + name.len()));
            if let [.., "mod", name, "{"] = code.split(' ').collect::<Vec<_>>()[..] {
                modules.push(name);
                module_ends.push(format!("{indent}}}"));
            } else if module_ends.pop_if(|end| end == row.trim_end()).is_some() {
                modules.pop();
            } else if let Some(start) = call.filter(|_| !is_comment && !is_test) {
                let arguments = arguments(&rest[start..]);
                let pinned = arguments.iter().find_map(|text| text.strip_prefix("target: "));
                let target = pinned.map_or(modules.join("::"), |name| resolve(name, sources));
                let message = arguments.iter().find(|text| text.starts_with('"'));
                lines.insert(Line { target, message: message.cloned().unwrap_or_default() });
            }
            rest = next;
        }
    }
    lines
}

/// Splits the text after the opening parenthesis of a call into its arguments, each on one line.
fn arguments(text: &str) -> Vec<String> {
    let mut arguments = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    let mut is_in_string = false;
    let mut chars = text.char_indices();
    while let Some((at, char)) = chars.next() {
        match char {
            '\\' => _ = chars.next(),
            '"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth > 0 => depth -= 1,
            ',' | ')' if depth == 0 => {
                let rows = text[start..at].lines().map(|row| row.trim().trim_end_matches('\\'));
                arguments.push(rows.filter(|row| !row.starts_with("//")).collect());
                start = at + 1;
                if char == ')' {
                    break;
                }
            }
            _ => {}
        }
    }
    arguments
}

/// Returns the value of a `target:` argument, which is a literal or a constant of the package.
fn resolve(target: &str, sources: &[Source]) -> String {
    if target.starts_with('"') {
        return target.trim_matches('"').to_owned();
    }
    let mut path = target.rsplit("::");
    let definition = format!("const {}: &str =", path.next().unwrap_or(target));
    let module = path.next().filter(|name| !["crate", "super"].contains(name)).unwrap_or("");
    let homes = sources.iter().filter(|source| source.module.ends_with(module));
    let values: BTreeSet<_> =
        homes.filter_map(|home| string_after(&home.text, &definition)).collect();
    assert!(values.len() == 1, "expected one value for `target: {target}`, found {values:?}");
    values.into_iter().collect()
}

/// Describes each target and message of `record` that `lines` do not keep.
fn drift(record: &str, lines: &BTreeSet<Line>) -> Vec<String> {
    let mut faults = Vec::new();
    let mut target = "";
    for row in record.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
        if let Some(message) = row.strip_prefix("  ") {
            let same = lines.iter().filter(|line| line.message == message);
            let found: Vec<_> = same.map(|line| line.target.as_str()).collect();
            if !found.is_empty() && !found.contains(&target) {
                faults.push(format!("{message} moved from {target} to {}", found.join(", ")));
            }
        } else {
            target = row;
            if !lines.iter().any(|line| line.target == target) {
                faults.push(format!("{target} has no line"));
            }
        }
    }
    faults
}

#[test]
fn released_lines_keep_their_targets() {
    let records =
        [include_str!("../log-targets-0.4.0.txt"), include_str!("../log-targets-0.5.0.txt")];
    let faults = drift(&records.concat(), &published_lines());
    assert!(faults.is_empty(), "give these lines a `target:`\n{}", faults.join("\n"));
}

#[test]
fn the_lines_of_0_6_keep_their_targets() {
    let faults = drift(include_str!("../log-targets-0.6.0.txt"), &published_lines());
    assert!(faults.is_empty(), "give these lines a `target:`\n{}", faults.join("\n"));
}

#[test]
fn the_lines_of_0_7_keep_their_targets() {
    let faults = drift(include_str!("../log-targets-0.7.0.txt"), &published_lines());
    assert!(faults.is_empty(), "give these lines a `target:`\n{}", faults.join("\n"));
}

#[test]
fn a_moved_line_is_noticed_unless_its_target_is_pinned() {
    let record = "a_b::old\n  \"stays\"\n  \"moves, (far)\"\n  \"is removed\"\n";
    let check = |file: &str, text: &str| {
        let source = |file: &str, text: &str| Source {
            module: module_of("a-b", Path::new(file)),
            text: format!("{text}\n"),
        };
        let targets = source("targets.rs", r#"const OLD: &str = "a_b::old";"#);
        let old = source("old/mod.rs", r#"info!(why = f("x", 1), "stays");"#);
        drift(record, &scan(&[targets, old, source(file, text)]))
    };
    let call = "tracing::warn!(\n    %peer,\n    \"moves, \\\n     (far)\"\n);";
    let moved = |to: &str| [format!("\"moves, (far)\" moved from a_b::old to {to}")];
    assert_eq!(check("new.rs", call), moved("a_b::new"));
    assert_eq!(check("bin/c/main.rs", call), moved("c"));
    assert_eq!(check("lib.rs", &format!("mod inner {{\n{call}\n}}")), moved("a_b::inner"));
    assert_eq!(check("lib.rs", &format!("mod tests {{\n{call}\n}}\n{call}")), moved("a_b"));
    assert!(check("new.rs", &call.replace("%peer", "target: targets::OLD")).is_empty());
    assert!(check("new.rs", &call.replace("%peer", "target: \"a_b::old\"")).is_empty());
    assert!(check("new.rs", r#"/// warn!("is removed");"#).is_empty());
    assert_eq!(drift(record, &BTreeSet::new()), ["a_b::old has no line"]);
}

#[test]
#[ignore = "prints the present lines, to record those of a release"]
fn print_record() {
    let mut target = String::new();
    for line in published_lines() {
        if line.target != target {
            target = line.target;
            println!("{target}");
        }
        println!("  {}", line.message);
    }
}
