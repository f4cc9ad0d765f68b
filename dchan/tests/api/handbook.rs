//! The reference says what the code does: `docs/metrics.md`, and the comments on settings.

use std::collections::BTreeMap;

use dchan::Node;

const METRICS: &str = include_str!("../../../docs/metrics.md");
const ATTACKS: &str = include_str!("../../../docs/internals/attacks.md");

/// The settings that have comments with defaults, by the beginning of their name.
const SETTINGS: [(&str, &str); 2] = [
    ("config", include_str!("../../../dchan-core/src/config.rs")),
    ("raft", include_str!("../../../dchan-raft/src/config.rs")),
];

/// What is printed of a builder, flat: `config.times.heartbeat` and `250ms`.
fn defaults() -> BTreeMap<String, String> {
    let printed = format!("{:#?}", Node::builder("127.0.0.1:0"));
    let (mut path, mut values) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for line in printed.lines().skip(1) {
        let line = line.trim().trim_end_matches(',');
        let (name, value) = line.split_once(": ").unwrap_or(("", line));
        if value.ends_with(['{', '(']) {
            path.push(name);
        } else if matches!(value, "}" | ")") {
            path.pop();
        } else {
            let name = path.iter().copied().chain((!name.is_empty()).then_some(name));
            let name = name.collect::<Vec<_>>().join(".").trim_end_matches('.').to_owned();
            values.entry(name).or_default().push(value.to_owned());
        }
    }
    values.into_iter().map(|(name, values)| (name, values.join(", "))).collect()
}

/// The comment on a field. `name`: `heartbeat`, or `times.heartbeat` for a field of `Times`.
fn comment(source: &str, name: &str) -> String {
    let (of, field) = name.split_once('.').unwrap_or(("config", name));
    let source = source.split("pub struct ").find(|part| {
        part.split_whitespace()
            .next()
            .is_some_and(|name| name.to_lowercase().ends_with(of))
    });
    let fields = source.unwrap().split("\n}").next().unwrap();
    let (before, _) = fields.split_once(&format!("    pub {field}: ")).unwrap();
    let lines = before.lines().rev().take_while(|line| line.trim().starts_with("///"));
    let lines: Vec<&str> = lines.map(|line| line.trim().trim_start_matches("/// ")).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join(" ")
}

/// The ways to write a value that code prints as `250ms` or `65536`.
fn written(value: &str) -> Vec<String> {
    if let Some((first, second)) = value.split_once(", ") {
        return vec![format!("{} and {}", written(first)[0], written(second)[0])];
    }
    let Ok(number) = value.parse::<u64>() else {
        let unit = value.find(|c: char| c.is_alphabetic()).unwrap();
        return vec![format!("{} {}", &value[..unit], &value[unit..])];
    };
    let thousands = if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", number / 1000, number % 1000)
    };
    vec![thousands, format!("{} KiB", number >> 10), format!("{} MiB", number >> 20)]
}

#[test]
fn the_comment_on_each_setting_has_its_default() {
    let is_number = |value: &str| value.starts_with(|c: char| c.is_ascii_digit());
    let mut checked = 0;
    for (name, value) in defaults() {
        let Some((of, field)) = name.split_once('.') else {
            continue;
        };
        let Some((_, source)) = SETTINGS.iter().find(|(name, _)| *name == of) else {
            continue;
        };
        // Seeds are random.
        if is_number(&value) && field != "seed" {
            let comment = comment(source, field);
            let says = |value: &String| comment.contains(&format!("Default {value}"));
            assert!(written(&value).iter().any(says), "{name} is {value} by default: {comment}");
            checked += 1;
        }
    }
    assert!(checked > 20, "{checked} settings");
}

#[tokio::test]
async fn every_metric_is_listed_with_its_help_text() {
    let node = Node::builder("127.0.0.1:0").start().await.unwrap();
    let text = node.metrics().to_prometheus();
    node.shutdown().await.unwrap();
    let help = text.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
    let help = help.map(|(name, help)| format!("| `{name}` | {} |", help.trim_end_matches('.')));
    let listed = METRICS.lines().filter(|line| line.starts_with("| `dchan_"));
    let (help, listed): (Vec<String>, Vec<&str>) = (help.collect(), listed.collect());
    assert!(help == listed, "docs/metrics.md should have these rows:\n{}", help.join("\n"));
}

#[test]
fn every_kind_of_breach_is_listed() {
    let table = ATTACKS.split_once("\n| kind |").expect("the table").1;
    let names = table.lines().skip(2).map_while(|line| line.strip_prefix("| `"));
    let listed: Vec<&str> = names.filter_map(|rest| rest.split('`').next()).collect();
    let kinds: Vec<&str> = dchan::Breach::ALL.iter().map(|kind| kind.name()).collect();
    assert_eq!(listed, kinds);
}
