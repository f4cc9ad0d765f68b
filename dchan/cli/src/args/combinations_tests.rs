//! Goes through all pairs of options of each command that changes something.
//!
//! A command line must be refused, or else all its options that get no warning must belong to one *form* of the command.

use std::{collections::BTreeSet, ffi::OsString};

use clap::CommandFactory;

use super::node_options;
use crate::args::{Args, Command};

/// The commands that change neither a queue nor the founders by their options, and overwrite no file but their output.
const OTHER_COMMANDS: [&str; 12] = [
    "node",
    "work",
    "top",
    "web",
    "send",
    "recv",
    "tap",
    "call",
    "serve",
    "list",
    "certs",
    "completions",
];

/// The words that stand for others in [`FORMS`]. `--peers` represents all options of a node, which apply together.
const ABBREVIATIONS: [(&str, &str); 8] = [
    ("STATE", "--state=failed --state=waiting"),
    (
        "SELECT",
        "--group=g --reason=r --contains=c --batch=ID --older-than=1h --newer-than=2h --failed-for=1h --retrying \
         --scheduled",
    ),
    ("PUSH", "--attempts=2 --header=a=b INPUT HTTP NODE"),
    ("JOB", "--replicated --priority=low --group=g --retry-after=1s"),
    ("INPUT", "--json --text --null --file=f"),
    ("HTTP", "--http=a:1 --http-behind-proxy --http-connections=1 --http-only=read"),
    ("NODE", "--peers=a:1 --timeout=1s"),
    ("ID", "00000000000000000000000000000007"),
];

/// Each form has the words that choose it, and the further options that it honours. Add an option only to the forms
/// whose code reads it.
const FORMS: &[(&str, &str)] = &[
    ("jobs", "--json NODE"),
    ("jobs q", "STATE SELECT --count=20 --json NODE"),
    (
        "jobs q --dry-run",
        "--export --retry=failed --run-now=all --discard=failed --discard=waiting --discard=all --cancel=all \
         STATE SELECT --json NODE",
    ),
    ("jobs q ID", "--json NODE"),
    ("jobs q --retry=failed", "--state=failed SELECT NODE"),
    ("jobs q --retry=ID", "NODE"),
    ("jobs q --run-now=all", "SELECT NODE"),
    ("jobs q --run-now=ID", "NODE"),
    ("jobs q --discard=failed", "--state=failed SELECT NODE"),
    ("jobs q --discard=waiting", "--state=waiting SELECT NODE"),
    ("jobs q --discard=all", "STATE SELECT NODE"),
    ("jobs q --discard=ID", "NODE"),
    ("jobs q --cancel=all --state=failed", "STATE SELECT NODE"),
    ("jobs q --cancel=all --state=waiting", "STATE SELECT NODE"),
    ("jobs q --cancel=all --group=g", "STATE SELECT NODE"),
    ("jobs q --cancel=all --reason=r", "STATE SELECT NODE"),
    ("jobs q --cancel=all --contains=c", "STATE SELECT NODE"),
    ("jobs q --cancel=all --batch=ID", "STATE SELECT NODE"),
    ("jobs q --cancel=all --older-than=1h", "STATE SELECT NODE"),
    ("jobs q --cancel=all --newer-than=2h", "STATE SELECT NODE"),
    ("jobs q --cancel=all --failed-for=1h", "STATE SELECT NODE"),
    ("jobs q --cancel=all --retrying", "STATE SELECT NODE"),
    ("jobs q --cancel=all --scheduled", "STATE SELECT NODE"),
    ("jobs q --cancel=ID", "NODE"),
    ("jobs q --wait=ID", "NODE"),
    ("jobs q --subscribe=t", "--may-miss NODE"),
    ("jobs q --unsubscribe=t", "NODE"),
    ("jobs q --delete", "NODE"),
    ("jobs q --pause", "NODE"),
    ("jobs q --resume", "NODE"),
    ("jobs q --replicate", "NODE"),
    ("jobs q --export", "STATE SELECT NODE"),
    ("jobs --from=d", "--timeout=1s"),
    ("jobs q --export --from=d", "STATE SELECT --timeout=1s"),
    (
        "jobs q",
        "--at-once=1 --at-once-per-group=1 --rate=1/s --rate-per-group=1/s --at-most=1 --attempts=2 \
         --clear-limits NODE",
    ),
    ("push q", ANY_PUSH),
    ("push q --unique=k --replace", ANY_PUSH),
    ("push q --unique=k --until-begun", ANY_PUSH),
    ("push q --after-batch=ID", "--even-if-incomplete --wait-for-room JOB PUSH"),
    (
        "push q --import",
        "--replicated --revive --remember=1h --attempts=2 --wait-for-room HTTP NODE",
    ),
    (
        "publish t",
        "--after=1s --priority=low --group=g --expires-after=1h --id=ID --ids=ID --remember=1h --header=a=b \
         --wait-for-room INPUT HTTP NODE",
    ),
    ("schedule", "--json NODE"),
    ("schedule q", "--json NODE"),
    ("schedule q s --every=1s", "--allow-overlap --priority=low --group=g --json --text NODE"),
    (
        "schedule q s --cron=0_3_*_*_*",
        "--zone=UTC --allow-overlap --priority=low --group=g --json --text NODE",
    ),
    ("schedule q --retain=s", "NODE"),
    ("schedule q s --remove", "NODE"),
    ("schedule q s --pause", "NODE"),
    ("schedule q s --resume", "NODE"),
    ("schedule q s --run-now", "NODE"),
    ("batch ID", "--wait --json NODE"),
    ("batch ID --forget", "NODE"),
    ("batch --forget-all", "NODE"),
    ("founders", "--within=1s --peers=a:1"),
    ("founders add a:1", "--force --without-data-dir --within=1s --peers=a:1"),
    ("founders replace a:1 a:2", "--force --without-data-dir --within=1s --peers=a:1"),
    ("founders remove a:1", "--force --within=1s --peers=a:1"),
    ("outbox", "--url=u --table=t --poll=1s HTTP --peers=a:1"),
    ("outbox --schema", "--table=t"),
    ("backup f", "NODE"),
    ("restore f", "--queue=q NODE"),
    ("restore f --check", "--queue=q --timeout=1s"),
    ("restore --resume", "NODE"),
    ("recover --data=d", "--yes"),
    ("recover --data=d --dry-run", ""),
    ("salvage d", ""),
];

const ANY_PUSH: &str = "--after=1s --at=2030-01-01T00:00:00Z --unique=k --expires-after=1h --id=ID \
    --ids=ID --batch=ID --remember=1h --wait-for-room JOB PUSH";

struct Form {
    required: Vec<String>,
    optional: Vec<String>,
}

impl Form {
    fn all_of(command: &str) -> Vec<Self> {
        let mut forms = Vec::new();
        for (required, optional) in FORMS {
            let form = Self { required: words(required), optional: words(optional) };
            if form.required[0] == command {
                forms.push(form);
            }
        }
        forms
    }

    fn honours(&self, line: &[String]) -> bool {
        self.required.iter().all(|word| line.contains(word))
            && line
                .iter()
                .all(|word| self.required.contains(word) || self.optional.contains(word))
    }
}

/// Expands the abbreviations, and splits the text. An underscore stands for a space within a word.
fn words(text: &str) -> Vec<String> {
    let mut text = text.to_owned();
    for (short, long) in ABBREVIATIONS {
        text = text.replace(short, long);
    }
    text.split_whitespace().map(|word| word.replace('_', " ")).collect()
}

/// Returns the name of an option, or `None` for any other word.
fn option_name(word: &str) -> Option<&str> {
    word.strip_prefix("--")?.split('=').next()
}

fn options_of(forms: &[Form]) -> BTreeSet<&String> {
    let words = forms.iter().flat_map(|form| form.required.iter().chain(&form.optional));
    words.filter(|word| option_name(word).is_some()).collect()
}

/// Returns each pair of options after each list of positional arguments, and each form with each further option.
fn lines_of(forms: &[Form]) -> BTreeSet<Vec<String>> {
    let options = Vec::from_iter(options_of(forms).into_iter().cloned());

    let mut lines = BTreeSet::new();
    for form in forms {
        let mut positional = form.required.clone();
        positional.retain(|word| option_name(word).is_none());

        for (at, first) in options.iter().enumerate() {
            lines.insert([form.required.clone(), vec![first.clone()]].concat());
            for second in &options[at + 1..] {
                lines.insert([positional.clone(), vec![first.clone(), second.clone()]].concat());
            }
        }
    }
    lines
}

/// Returns the warnings for a command line, or `None` if it is refused.
fn warnings_for(program: &mut clap::Command, line: &[String]) -> Option<Vec<String>> {
    let mut given = vec![OsString::from("dchan")];
    given.extend(line.iter().map(OsString::from));
    Args::try_read(program, &given).ok().map(|args| args.warnings)
}

#[test]
fn each_command_and_option_is_classified() {
    let node = node_options();
    for command in Args::command().get_subcommands() {
        let name = command.get_name();
        if OTHER_COMMANDS.contains(&name) {
            continue;
        }

        let forms = Form::all_of(name);
        assert!(!forms.is_empty(), "`dchan {name}` has no form");
        let mut known: Vec<_> =
            options_of(&forms).into_iter().filter_map(|word| option_name(word)).collect();
        if known.contains(&"peers") {
            known.extend(node.get_arguments().filter_map(clap::Arg::get_long));
        }

        for option in command.get_arguments().filter_map(clap::Arg::get_long) {
            assert!(known.contains(&option), "no form of `dchan {name}` has --{option}");
        }
    }
}

#[test]
fn no_option_is_ignored_in_silence() {
    let mut program = Args::command();
    let mut ignoring = Vec::new();

    for command in Args::command().get_subcommands() {
        let forms = Form::all_of(command.get_name());
        for form in &forms {
            assert_eq!(
                warnings_for(&mut program, &form.required),
                Some(vec![]),
                "{:?}",
                form.required
            );
        }

        // An option with an invalid value would be refused in all pairs, and so escape the test.
        let mut never_accepted = options_of(&forms);
        for mut line in lines_of(&forms) {
            let Some(warnings) = warnings_for(&mut program, &line) else {
                continue;
            };
            for warning in warnings {
                let warned = warning.split(' ').next();
                line.retain(|word| word.split('=').next() != warned);
            }

            never_accepted.retain(|option| !line.contains(option));
            if !forms.iter().any(|form| form.honours(&line)) {
                ignoring.push(line.join(" "));
            }
        }
        assert!(never_accepted.is_empty(), "{}: {never_accepted:?}", command.get_name());
    }

    assert!(ignoring.is_empty(), "no form honours all of these options: {ignoring:#?}");
}

#[test]
fn a_requirement_that_clap_waives_gets_a_warning() {
    let mut program = Args::command();
    for (line, expected) in [
        ("send c --no-tree --at-least-once", "--no-tree has no effect without --broadcast"),
        ("call s --null --idempotent", "--null has no effect without --all or --stream"),
        ("list --insecure --cert=c --key=k", "--cert has no effect with --insecure"),
    ] {
        assert_eq!(warnings_for(&mut program, &words(line)).unwrap()[0], expected);
    }
}

#[test]
fn a_state_or_a_group_alone_needs_no_scan() {
    let mut program = Args::command();
    for options in [
        "--state=failed --group=g",
        "--state=failed --export",
        "--state=failed --group=g --retry=failed",
        "--state=waiting --discard=waiting",
        "--discard=all",
        "--group=g --cancel=all",
    ] {
        let line = words(&format!("dchan jobs q {options}"));
        let given: Vec<_> = line.iter().map(OsString::from).collect();
        let command = Args::try_read(&mut program, &given).unwrap().command;
        assert!(matches!(command, Command::Jobs(args) if !args.needs_scan()), "{options}");
    }
}
