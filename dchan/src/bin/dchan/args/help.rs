//! What `--help` says below the options.

/// The exit codes, below whatever a command has to say of itself.
macro_rules! with_exit_codes {
    ($before:literal) => {
        concat!(
            $before,
            "\
Exit codes:
  0    done; for `send`: every message was taken
  1    `send`: not every message was taken, or is known to be; the ledger says how many
       `push`: not every message is in the queue; `jobs`: there is no such queue or job
       `founders`: they have not changed
       `top --once` and `--json`: there is something to do now
       `recv`: a message could not be read; with --until-done or --file also: not everything came
  2    wrong usage, or a certificate or data directory that cannot be used: to start again does not help
  3    the node could not start or join, the channel could not be opened, the command of `work` or `serve`
       could not be started, or the certificates could not be made
  4    reading or writing failed, for instance a closed pipe; or the node stopped
  5    `call`: the server's command has failed, or its handler has returned an error
  6    `call`: the request has not run: there is no server, or none was free in time
  7    `call`: no answer came in time, or the server was lost: the request may have run
  130  stopped before it was ready, or at once

Ctrl-C, SIGTERM and a terminal that closes stop in good order; the second Ctrl-C stops at once.
Logs go to stderr: -v for more, or RUST_LOG."
        )
    };
}

pub(super) const ALL: &str = with_exit_codes!(
    "\
On one machine, in three terminals:
  dchan node
  dchan recv lines
  seq 10 | dchan send lines

`dchan help COMMAND` has more examples. A TIME is written as 500ms, 30s, 5 min, 1.5h, 1h30m, 2d or 1w.

"
);

pub(super) const NODE: &str = with_exit_codes!(
    "\
Examples:
  dchan node
      founds a cluster alone at 127.0.0.1:7001, where `recv` and `send` on this machine look for it
  dchan node --listen 127.0.0.1:0
      joins it

Without options the data directory is $XDG_STATE_HOME/dchan/CLUSTER or ~/.local/state/dchan/CLUSTER, so
that a restart goes on with the same cluster.

"
);

pub(super) const RECV: &str = with_exit_codes!(
    "\
Examples:
  dchan recv lines > copy
  dchan recv lines --until-done | sort
  dchan recv orders --headers
  dchan recv photos --file one.jpg two.jpg

"
);

pub(super) const TAP: &str = with_exit_codes!(
    "\
Examples:
  dchan tap orders
  dchan tap orders --headers --count 10

"
);

pub(super) const SEND: &str = with_exit_codes!(
    "\
Examples:
  seq 10 | dchan send lines
  find . -name '*.txt' -print0 | dchan send names --null
  dchan send photos --file *.jpg
  echo widget | dchan send orders --header shop=eu
  echo '{\"item\": \"tea\"}' | dchan send orders --json
  jq '.orders[]' export.json | dchan send orders --json
  dchan send names --text < saved-on-windows.txt
  echo debug | dchan send log-level --broadcast

"
);

pub(super) const PUSH: &str = with_exit_codes!(
    "\
Examples:
  ls *.png | dchan push pictures
  dchan work pictures -- convert {} -resize 50% small/{}
  jq '.orders[]' export.json | dchan push orders --json
  dchan push pictures --text < saved-on-windows.txt
  echo 17 | dchan push invoices --after 2h --unique 'invoice 17'

If not all jobs are pushed, stderr names the lines that are not in the queue, and those that may be.

"
);

pub(super) const JOBS: &str = with_exit_codes!(
    "\
Examples:
  dchan jobs
  dchan jobs pictures --state failed
  dchan jobs pictures --retry failed
  dchan jobs pictures --discard waiting
  dchan jobs pcitures --delete

A node that does not answer, or refuses, is named on stderr. The exit code is 4 then, and the output lacks its part.

"
);

#[cfg(unix)]
pub(super) const WORK: &str = with_exit_codes!(
    "\
Examples:
  seq 10 | dchan send numbers
  dchan work numbers -- echo got {}
  dchan work numbers -- sh -c 'echo \"$1, attempt $DCHAN_ATTEMPT\"' sh {}
  dchan work pictures --at-once 4 --time-limit 5m -- convert {} -resize 50% small/{}

`{}` is one argument or a part of one, whatever the job is. If a job may begin with `-`, then put `--` before it, if
the command knows that. A script that contains `{}` would run the job: `sh -c 'echo {}'` is refused. dchan does not
know the scripts of all programs, such as ssh or `python3 -c`: let these read the job from stdin.

The command also gets DCHAN_CHANNEL, DCHAN_ATTEMPT, which counts from 1, and DCHAN_JOB_ID, which is the same in each
attempt of a job and different for each job. A `dchan` in it finds the same cluster by the variables of this one, but
listens at another port. The command has no terminal to ask for a password.

When this is told to stop, commands finish. If it is told twice, or killed, they are ended: they have 5 s to clean up.

"
);

pub(super) const CALL: &str = with_exit_codes!(
    "\
Examples:
  echo hello | dchan call upper
  dchan call thumbnail --within 1m < photo.jpg > small.jpg
  dchan call uptime --all < /dev/null
  echo '{\"item\": \"tea\"}' | dchan call price --json

A server in Rust takes `bytes::Bytes` and returns `Result<Bytes, String>`, or with --json any type. With --all the exit code is the
highest of all answers.

"
);

#[cfg(unix)]
pub(super) const SERVE: &str = with_exit_codes!(
    "\
Examples:
  dchan serve upper -- tr a-z A-Z
  dchan serve thumbnail --at-once 4 -- convert - -resize 200 jpg:-
  dchan serve greeting -- sh -c 'echo \"hello $1\"' sh {}

`{}` is one argument or a part of one, whatever the request is. If a request may begin with `-`, then put `--` before
it, if the command knows that. A script that contains `{}` would run the request: `sh -c 'echo {}'` is refused. dchan
does not know the scripts of all programs, such as ssh or `python3 -c`: let these read the request from stdin.

The command also gets DCHAN_SERVICE, the name. A `dchan` in it finds the same cluster by the variables of this one,
but listens at another port. The command has no terminal to ask for a password.

The answer is sent when the command has ended. Processes that it leaves in the background go on, and delay the answer
by a second if they hold stdout.

A command is ended when its caller does not wait any more. When this is told to stop, it takes no more calls,
and commands finish. If it is told twice, or killed, they are ended: they have 5 s to clean up.

"
);

pub(super) const LIST: &str = with_exit_codes!(
    "\
Examples:
  dchan list
  dchan list --json | jq -r '.receivers[].channel'

"
);

pub(super) const FOUNDERS: &str = with_exit_codes!(
    "\
Examples:
  dchan founders
  dchan founders add 10.0.0.2:7001
      the node there runs already; one founder becomes three by two such commands
  dchan founders replace 10.0.0.1:7001 10.0.0.4:7001
      as when a machine is gone, or a founder has moved

Start nodes with the new list (--peers) from then on.

"
);

pub(super) const TOP: &str = with_exit_codes!(
    "\
Examples:
  dchan top
  dchan top --once
  dchan top --json | jq -r '.troubles[].what'

"
);

pub(super) const WEB: &str = with_exit_codes!(
    "\
Examples:
  dchan web
  dchan web --port 8080

"
);

pub(super) const CERTS: &str = with_exit_codes!(
    "\
Examples:
  dchan certs init
  dchan certs issue 10.0.0.1

"
);
