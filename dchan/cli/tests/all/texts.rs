//! Users' texts in logs, tables and JSON: what is escaped, and that what is shown finds its job.

use std::process::Stdio;

use dchan::JobId;
use serde_json::json;

use crate::{
    process::until,
    replicated::{each, json, ok, one, run, work},
};

const ID: JobId = JobId(7);
/// Hindi with combining marks, Persian with a non-joiner, and emoji with a joiner and a variation selector.
const SCRIPTS: &str = "हिंदी_می\u{200c}خواهم_👩\u{200d}🚀_❤\u{fe0f}";

/// A text, and how it is shown.
struct Sample {
    text: &'static str,
    in_lines: &'static str,
    in_table: &'static str,
    in_json: &'static str,
}

#[test]
fn scripts_and_emoji_are_shown_as_they_are_and_find_their_job() {
    check(&Sample { text: SCRIPTS, in_lines: SCRIPTS, in_table: SCRIPTS, in_json: SCRIPTS });
}

#[test]
fn invisible_characters_are_shown_as_escapes_that_find_their_job() {
    check(&Sample {
        text: "say\"hi\"\u{202e}\u{200f}\x1b[2J\u{9b}\u{200b}\x08C:\\new",
        in_lines: r#"say"hi"\u{202e}\u{200f}\u{1b}[2J\u{9b}\u{200b}\u{8}C:\new"#,
        in_table: r#"say"hi"\u{202e}\u{200f}\u{1b}[2J\u{9b}\u{200b}\u{8}C:\\new"#,
        in_json: r#"say\"hi\"\u202e\u200f\u001b[2J\u009b\u200b\bC:\\new"#,
    });
}

/// Lets a job fail that has the text as its content and as its reason. Then looks at it, and searches for what it sees.
fn check(&Sample { text, in_lines, in_table, in_json }: &Sample) {
    let (cluster, _node) = one();
    ok(&cluster, &format!("push q --id {ID}"), &format!("{text}\n"));
    let letters: String = text.chars().filter(|char| char.is_alphanumeric()).collect();
    ok(&cluster, "push q --after 1h", &format!("{letters}\n"));

    let answer = json!({"id": ID.to_string(), "outcome": "refuse", "reason": text}).to_string();
    let script = "while read -r job; do printf '%s\\n' \"$0\"; done";
    let args = ["q", "--keep-running", "--", "sh", "-c", script, &answer];
    let worker = work(&cluster, &args, Stdio::null());
    until("the worker logs it", || worker.stderr().contains(&format!("is refused: {in_lines}\n")));
    until("it has failed", || json(&cluster, "jobs --json")[0]["failed"] == 1);

    for (command, shown) in
        [("jobs q", in_table), (&format!("jobs q {ID}"), in_lines), ("jobs q --json", in_json)]
    {
        let out = run(&cluster, command, "").out;
        assert_eq!(out.matches(shown).count(), 2, "{command}: {out}");
    }
    // An export has the content in Base64.
    let export = ok(&cluster, "jobs q --export", "").out;
    assert!(export.contains(&format!(r#""reason":"{in_json}""#)), "{export}");

    for pasted in [text, in_lines, in_table, in_json] {
        for option in ["--contains", "--reason"] {
            let found = json(&cluster, &format!("jobs q {option} {pasted} --json"));
            assert_eq!(each(&found, "text"), json!([text]), "{option} {pasted}");
            assert_eq!(each(&found, "reason"), json!([text]), "{option} {pasted}");
        }
    }
}

#[test]
fn names_in_other_scripts_are_whole_in_errors_and_in_the_fields_of_the_log() {
    let (cluster, node) = one();
    let missing = run(&cluster, &format!("jobs {SCRIPTS} --contains a --discard all"), "");
    assert!(missing.code != 0 && missing.err.contains(SCRIPTS), "{missing:?}");

    ok(&cluster, &format!("push {SCRIPTS} --group {SCRIPTS}"), "a\n");
    ok(&cluster, &format!("jobs {SCRIPTS} --group {SCRIPTS} --contains a --discard all"), "");
    until("the leader logs it", || node.stderr().contains(&format!("queue=\"{SCRIPTS}\" jobs=1")));
    assert!(!node.stderr().contains(r"\u{"), "{}", node.stderr());
}

#[test]
fn a_cut_text_finds_its_job_and_the_columns_line_up() {
    let (cluster, _node) = one();
    let long = "👩\u{200d}🚀".repeat(20);
    ok(&cluster, "push q --group 漢字漢字", &format!("{long}\n"));
    ok(&cluster, "push q --group हिंदी", "other\n");

    // The groups take eight and four columns.
    let table = ok(&cluster, "jobs q", "").out;
    assert!(table.contains("  漢字漢字  0 ") && table.contains("  हिंदी      0 "), "{table}");

    let cut = "👩\u{200d}🚀".repeat(7) + "…";
    assert!(table.contains(&format!("'{cut}'")), "{table}");
    let found = json(&cluster, &format!("jobs q --contains {cut} --json"));
    assert_eq!(each(&found, "group"), json!(["漢字漢字"]));
}

#[test]
fn a_group_that_is_pasted_with_its_escapes_gets_the_argument_that_selects_it() {
    let (cluster, _node) = one();
    for (group, in_table, argument) in
        [(r"CORP\ann", r"CORP\\ann", r"'CORP\ann'"), ("acme\r", r"acme\r", r"$'acme\r'")]
    {
        ok(&cluster, &format!("push q --group {group}"), "a\n");
        let pasted = run(&cluster, &format!("jobs q --group {in_table}"), "");
        assert!(pasted.err.contains(&format!("it has --group={argument}\n")), "{pasted:?}");
    }
}

#[test]
fn a_name_with_a_space_at_its_end_has_quotes() {
    let (cluster, _node) = one();
    ok(&cluster, "push mails", "a\n");
    ok(&cluster, "push mails\u{a0}", "a\n");

    for command in ["jobs", "list", "top --once"] {
        until(command, || {
            let out = run(&cluster, command, "").out;
            out.contains("'mails\u{a0}' ") && out.contains("mails  ")
        });
    }
}
