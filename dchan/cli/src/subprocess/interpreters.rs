//! Detects a placeholder in the code that a well-known interpreter takes from its arguments, as in `python3 -c`.

use std::{ffi::OsString, os::unix::ffi::OsStrExt, path::Path};

use super::placeholder::contains_job;

const READ_STDIN: &str = "let the script read it from stdin";

/// After these, a word is no program with arguments, as in `rsync -e ssh` and `docker run --name node`.
const OPTIONS_WITH_A_NAME: [&str; 3] = ["-e", "--name", "--rsh"];

const INTERPRETERS: [Interpreter; 12] = [
    Interpreter {
        names: &["env"],
        code_options: &["-S", "--split-string"],
        other_options: &["-C", "-u"],
        operands: Operands::EndOptions,
        advice: "leave out -S, and give each word as an argument of its own",
    },
    Interpreter {
        names: &["python", "pypy"],
        code_options: &["-c"],
        other_options: &["-W", "-X"],
        operands: Operands::EndOptions,
        advice: "give it to the script as an argument: -c '… sys.argv[-1] …' -- {}",
    },
    Interpreter {
        names: &["perl", "ruby"],
        code_options: &["-e", "-E"],
        other_options: &["-F", "-I", "-M", "-i", "-m", "-r"],
        operands: Operands::EndOptions,
        advice: "give it to the script as an argument, which it finds in ARGV: -e '…' -- {}",
    },
    Interpreter {
        names: &["node", "nodejs", "bun"],
        code_options: &["-e", "-p", "--eval", "--print"],
        other_options: &["-r", "--import", "--input-type", "--require"],
        operands: Operands::EndOptions,
        advice: "give it to the script as an argument: -e '… process.argv[1] …' -- {}",
    },
    Interpreter {
        names: &["php"],
        code_options: &["-r"],
        other_options: &["-c", "-d"],
        operands: Operands::EndOptions,
        advice: "give it to the script as an argument: -r '… $argv[1] …' -- {}",
    },
    Interpreter {
        names: &["julia", "lua", "luajit", "osascript", "Rscript"],
        code_options: &["-e", "--eval"],
        other_options: &["-l"],
        operands: Operands::EndOptions,
        advice: READ_STDIN,
    },
    Interpreter {
        names: &["psql"],
        code_options: &["-c", "--command"],
        other_options: &["-U", "-d", "-f", "-h", "-p", "-v"],
        operands: Operands::Data,
        advice: "give it to a file of SQL as a variable, which is :'job' there: -v job={} -f FILE",
    },
    Interpreter {
        names: &["mariadb", "mysql"],
        code_options: &["-e", "--execute"],
        other_options: &["-D", "-h", "-p", "-u"],
        operands: Operands::Data,
        advice: "write a program that reads it from stdin, and binds it as a parameter",
    },
    Interpreter {
        names: &["awk", "gawk", "mawk", "jq"],
        code_options: &[],
        other_options: &["-F", "-v"],
        operands: Operands::FirstIsCode,
        advice: READ_STDIN,
    },
    Interpreter {
        names: &["sed"],
        code_options: &["-e", "--expression"],
        other_options: &[],
        operands: Operands::FirstIsCode,
        advice: READ_STDIN,
    },
    Interpreter {
        names: &["sqlite"],
        code_options: &[],
        other_options: &[],
        operands: Operands::CodeAfterFirst,
        advice: "write a program that reads it from stdin, and binds it as a parameter",
    },
    Interpreter {
        names: &["ssh"],
        code_options: &[],
        other_options: &["-F", "-J", "-i", "-l", "-o", "-p"],
        operands: Operands::CodeAfterFirst,
        advice: "a shell runs all that follows the host, so let the remote command read it from stdin",
    },
];

/// Programs that take code from their arguments in the same way.
pub(super) struct Interpreter {
    /// Without a version at their end.
    names: &'static [&'static str],
    /// The options whose value is code.
    code_options: &'static [&'static str],
    /// The other options that have a value, which is then no operand.
    other_options: &'static [&'static str],
    operands: Operands,
    /// How the code can get the job safely.
    pub(super) advice: &'static str,
}

/// What the arguments are that are no options.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operands {
    /// The first ends the options. The rest are the arguments of the script.
    EndOptions,
    /// They are data, and options may follow them.
    Data,
    /// The first is the code, unless an option gives that, or its file with `-f`.
    FirstIsCode,
    /// The first is where the code runs, and the rest is the code.
    CodeAfterFirst,
}

/// Returns the interpreter that would run jobs as a part of its code, with its name. It may come after programs such as `env`.
pub(super) fn find_interpreter(words: &[OsString]) -> Option<(&'static str, &'static Interpreter)> {
    words.iter().enumerate().find_map(|(at, word)| {
        if at > 0 && OPTIONS_WITH_A_NAME.iter().any(|option| words[at - 1] == *option) {
            return None;
        }

        let file = Path::new(word).file_name()?.to_str()?;
        let file = file.trim_end_matches(|last: char| last.is_ascii_digit() || last == '.');

        INTERPRETERS.iter().find_map(|interpreter| {
            let name = interpreter.names.iter().find(|name| **name == file)?;
            interpreter.has_job_in_code(&words[at + 1..]).then_some((*name, interpreter))
        })
    })
}

impl Interpreter {
    fn has_job_in_code(&self, args: &[OsString]) -> bool {
        let mut args = args.iter().peekable();
        let mut has_code = false;

        while let Some(arg) = args.next() {
            if !is_option(arg) {
                match self.operands {
                    Operands::EndOptions => return false,
                    Operands::CodeAfterFirst => return args.any(|code| contains_job(code)),
                    Operands::FirstIsCode if !has_code && contains_job(arg) => return true,
                    Operands::FirstIsCode | Operands::Data => has_code = true,
                }
                continue;
            }

            if arg == "--" && self.operands == Operands::EndOptions {
                return false;
            }
            has_code |= arg == "-f";

            let Some((option, is_value_attached)) = self.option_with_value(arg.as_bytes()) else {
                continue;
            };
            let value = if is_value_attached {
                Some(arg)
            } else {
                args.next_if(|next| !is_option(next))
            };
            if self.code_options.contains(&option) {
                has_code = true;
                if value.is_some_and(|code| contains_job(code)) {
                    return true;
                }
            }
        }

        false
    }

    /// Finds the option with a value in an argument such as `-ne`, `-cCODE` or `--eval=CODE`. Also returns whether the
    /// value is in this argument.
    fn option_with_value(&self, arg: &[u8]) -> Option<(&'static str, bool)> {
        let find = |name: &[u8]| {
            let mut options = self.code_options.iter().chain(self.other_options);
            options.find(|option| option.as_bytes() == name).copied()
        };

        if arg.starts_with(b"--") {
            let name = arg.split(|byte| *byte == b'=').next()?;
            return Some((find(name)?, name.len() < arg.len()));
        }

        // In Node's `-pe`, the second letter is an option too, and not the code.
        let letters = if arg == b"-pe" { b"e" } else { &arg[1..] };
        letters.iter().enumerate().find_map(|(at, letter)| {
            let is_value_attached = at + 1 < letters.len();
            Some((find(&[b'-', *letter])?, is_value_attached))
        })
    }
}

fn is_option(arg: &OsString) -> bool {
    arg.as_bytes().starts_with(b"-")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(command: &str) -> Option<&'static str> {
        let words: Vec<OsString> = command.split(' ').map(OsString::from).collect();
        find_interpreter(&words).map(|(name, _)| name)
    }

    #[test]
    fn a_job_in_code_is_found() {
        for (command, name) in [
            ("python3 -c print('{}')", "python"),
            ("env A=b /usr/bin/python3.14 -X dev -uc f({})", "python"),
            ("python -cf({})", "python"),
            ("perl -MFile::Basename -i -pe s/a/{}/ file", "perl"),
            ("ruby -r json -e 1 -e {}", "ruby"),
            ("node --eval=f({})", "node"),
            ("node -pe f({})", "node"),
            ("node -p -e f({})", "node"),
            ("php8.4 -r f({});", "php"),
            ("psql shop -c select({})", "psql"),
            ("mysql -u me shop -e select({})", "mysql"),
            ("awk -F , -v a=1 /{}/ file", "awk"),
            ("jq -r .{} file", "jq"),
            ("sed -i s/a/{}/ file", "sed"),
            ("sed -e p -e /{}/d file", "sed"),
            ("sqlite3 shop.db select({})", "sqlite"),
            ("ssh -p 22 host rm {}", "ssh"),
        ] {
            assert_eq!(found(command), Some(name), "{command}");
        }
    }

    #[test]
    fn a_job_that_is_an_argument_of_the_code_is_not() {
        for command in [
            "python3 -c f(sys.argv[1]) {}",
            "python3 -c f(sys.argv[1]) -- {}",
            "python3 tool.py -c {}",
            "python3 -m tool -c {}",
            "perl -MFile::Basename tool.pl {}",
            "node tool.js -e {}",
            "psql -v job={} -f tool.sql",
            "awk -v job={} 1 file",
            "awk -f tool.awk {}",
            "awk 1 {}",
            "jq --arg job {} .[$job] file",
            "sed -i s/a/b/ {}",
            "sed -e p {}",
            "sqlite3 {} vacuum",
            "ssh -i key {} uptime",
            "cp {} node",
            "rsync -e ssh -a host:/a {}",
        ] {
            assert_eq!(found(command), None, "{command}");
        }
    }
}
