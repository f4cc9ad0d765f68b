//! The examples and exit codes that `--help` prints below the options.

/// Appends the exit codes to the help text of a command that runs a node.
///
/// All arguments after the text are optional. `1:` says what that code means for this command, `3:` and `4:` add to the
/// common meanings of those codes, and `higher:` lists further codes.
macro_rules! with_exit_codes {
    (
        $before:literal
        $(, 1: $incomplete:literal)?
        $(, 3: $start:literal)?
        $(, 4: $broken:literal)?
        $(, higher: [$($code:literal: $meaning:literal),+ $(,)?])?
    ) => {
        concat!(
            $before,
            "Exit codes:\n",
            "  0    success\n",
            $("  1    ", $incomplete, "\n",)?
            "  2    usage error, or an unusable certificate or data directory; a restart will fail in the same way\n",
            "  3    the node could not start or join the cluster", $(", or ", $start,)? "\n",
            "  4    I/O error, or the node stopped", $(", or ", $broken,)? "\n",
            $($("  ", $code, "    ", $meaning, "\n",)+)?
            "  130  interrupted before the command was ready, or by a second signal"
        )
    };
}

pub(super) const ALL: &str = "\
Run durable jobs on one machine, with each line in its own terminal:
  dchan node
  seq 10 | dchan push numbers
  dchan work numbers -- echo got {}
  dchan top

Stream lines from one process to another:
  dchan recv lines
  seq 10 | dchan send lines

For a cluster on other machines, set DCHAN_PEERS and DCHAN_IDENTITY. Write a TIME as 500ms, 30s, 1h30m, 2d or 1w.
Ctrl-C, SIGTERM and closing the terminal start a graceful shutdown, and a second signal cuts it short.
Logs go to stderr. Use -v or RUST_LOG for more detail.

Exit codes: 0 is success and 2 a usage error. `dchan help COMMAND` lists the others, and has more examples.";

pub(super) const NODE: &str = with_exit_codes!(
    "\
Examples:
  dchan node
      starts a single-node cluster on 127.0.0.1:7001, which the other commands join by default
  dchan node --listen 127.0.0.1:0
      starts another node that joins this cluster
  dchan node --identity identity.pem --peers 10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001 --data data
      starts a founder with mutual TLS on each of these three machines; see `dchan help certs`

Without options, the data directory is $XDG_STATE_HOME/dchan/CLUSTER or ~/.local/state/dchan/CLUSTER, so the
cluster and its queues survive a restart.

"
);

pub(super) const BACKUP: &str = with_exit_codes!(
    "\
Examples:
  dchan backup queues.backup
  dchan backup - | gzip > queues.backup.gz

",
    1: "the founders have refused, for example because the cluster has no queues",
    4: "the queues have no leader",
    higher: [7: "--timeout has passed"]
);

pub(super) const RESTORE: &str = with_exit_codes!(
    "\
Examples:
  dchan restore queues.backup
  dchan restore queues.backup --queue mails
  gunzip < queues.backup.gz | dchan restore - --check
  dchan restore --resume

",
    1: "nothing has changed: the file is no whole backup or lacks a --queue, a queue has jobs, or no restore can be resumed",
    4: "the restore is unfinished: repeat it",
    higher: [7: "--timeout has passed: repeat the command"]
);

pub(super) const RECV: &str = with_exit_codes!(
    "\
Examples:
  dchan recv lines > copy
  dchan recv lines --until-done | sort
  dchan recv orders --headers
  dchan recv chat --subject 'room.*' --headers
  dchan recv photos --file one.jpg two.jpg

",
    1: "a message could not be decoded, broadcasts were missed, or (with --until-done or --file) not all messages arrived",
    3: "the channel could not be opened"
);

pub(super) const TAP: &str = with_exit_codes!(
    "\
Examples:
  dchan tap orders
  dchan tap orders --headers --count 10

",
    1: "a message could not be decoded",
    3: "the channel could not be opened"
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
  echo hello | dchan send chat --broadcast --subject room.42

",
    1: "some messages were not sent or not acknowledged, apart from broadcasts to receivers that have left, or with --subject",
    3: "the channel could not be opened",
    higher: [7: "the --timeout has passed"]
);

pub(super) const PUSH: &str = with_exit_codes!(
    "\
Examples:
  ls *.png | dchan push pictures
  dchan work pictures -- convert {} -resize 50% small/{}
  jq '.orders[]' export.json | dchan push orders --json
  dchan push pictures --text < saved-on-windows.txt
  echo 17 | dchan push invoices --after 2h --unique 'invoice 17'
  echo 17 | dchan push invoices --id \"$uuid\"
  echo v7.mp4 | dchan push videos --group \"$tenant\" --priority high --expires-after 1h
  echo 17 | dchan push index --unique 'page 17' --replace --after 10s
  echo 17 | dchan push index --unique 'page 17' --until-begun
  dchan push rows --wait-for-room < rows.txt
  dchan push rows --ids \"$uuid\" --batch \"$uuid\" < rows.txt
  dchan push pictures --import < pictures.jsonl

The founders store the queue in their data directories, and a majority of them must be running. With three founders, the
loss of one of them loses no job.

If a push fails, stderr lists the input lines that were not enqueued, and the lines whose outcome is unknown.

",
    1: "some jobs were not enqueued",
    3: "the queue could not be opened, as when a founder has no data directory",
    4: "the queue could not store a job",
    higher: [7: "the queue has not confirmed some jobs and may have them, or the --timeout has passed"]
);

pub(super) const PUBLISH: &str = with_exit_codes!(
    "\
Examples:
  dchan jobs stock --subscribe 'order.*'
  echo '{\"id\": 17}' | dchan publish order.placed --json
  dchan publish order.placed --json --ids \"$uuid\" --remember 1d < orders.jsonl
      is safe to repeat for a day

If a publish fails, stderr lists the input lines that were not published, and the lines whose outcome is unknown.

",
    1: "some events were invalid or too large, or a signal has ended their wait for room",
    4: "an event was refused, for example because a subscriber is full",
    higher: [7: "some events are not confirmed and may be published, or the --timeout has passed"]
);

pub(super) const OUTBOX: &str = with_exit_codes!(
    "\
Examples:
  export DCHAN_OUTBOX_URL=postgres://shop@localhost/shop
  dchan outbox --schema | psql \"$DCHAN_OUTBOX_URL\"
  psql \"$DCHAN_OUTBOX_URL\" -c \"INSERT INTO dchan_outbox (queue, job) VALUES ('numbers', '17')\"
  dchan outbox

"
);

pub(super) const BATCH: &str = with_exit_codes!(
    "\
Examples:
  uuid=$(uuidgen)
  dchan push rows --ids \"$uuid\" --batch \"$uuid\" < rows.txt
  echo \"$uuid\" | dchan push summaries --after-batch \"$uuid\"
  dchan batch \"$uuid\" --wait
  dchan batch \"$uuid\" --json | jq .failed

",
    1: "the batch does not exist, --forget was refused, or (with --wait) a member has failed or was removed",
    4: "the queues have no leader",
    higher: [7: "the --timeout has passed"]
);

pub(super) const SCHEDULE: &str = with_exit_codes!(
    "\
Examples:
  echo sales | dchan schedule reports nightly --cron '0 3 * * *' --zone Europe/Berlin
  echo ping | dchan schedule checks health --every 30s
  dchan schedule
      lists all schedules, with their next times in UTC
  dchan schedule reports nightly --remove
  dchan schedule reports --retain nightly --retain weekly
      removes all other schedules of that queue

A tick is skipped while the job of the previous one is waiting or running, unless --allow-overlap is given. Declaring a
name again replaces its timing, job and options.

",
    1: "the queue or schedule does not exist, or the change was refused",
    3: "the queue could not be opened",
    4: "the queues have no leader",
    higher: [7: "the --timeout has passed"]
);

pub(super) const JOBS: &str = with_exit_codes!(
    "\
Examples:
  dchan jobs
  dchan jobs pictures --state failed
  dchan jobs pictures --retry failed
  dchan jobs pictures --discard waiting
  dchan jobs pictures --cancel \"$id\"
  dchan jobs pictures --group acme --cancel all
  dchan jobs pictures --contains 4711
  dchan jobs pictures --retrying --run-now all
  dchan jobs pictures --older-than 30d --discard failed --dry-run
  dchan jobs pictures --at-once 8 --at-once-per-group 2 --rate 10/s
  dchan jobs pictures --at-most 1000000 --attempts 25
  dchan jobs stock --subscribe 'order.*'
  dchan jobs pictures --export > pictures.jsonl
  dchan jobs pictures --export --from queues.backup --contains 4711
  dchan jobs pcitures --delete
      deletes a queue that was created by a typo, with its jobs: let a worker finish those first

The options that select jobs apply to a list, --export, --retry, --run-now, --discard and --cancel. All that are given
must hold. A change leaves out the jobs that are pushed after it has begun, and is safe to repeat. If no job matches,
the command names one that nearly does.

",
    1: "the queue or job does not exist, the request was refused, or the job of --wait did not succeed",
    4: "the queues have no leader, a deletion was refused, or an export or a change is incomplete",
    higher: [7: "the --timeout has passed"]
);

#[cfg(unix)]
pub(super) const WORK: &str = with_exit_codes!(
    "\
Examples:
  seq 10 | dchan push numbers
  dchan work numbers -- echo got {}
  dchan work numbers -- sh -c 'echo \"$1, attempt $DCHAN_ATTEMPT\"' sh {}
  dchan work pictures --at-once 4 --time-limit 5m -- convert {} -resize 50% small/{}
  dchan work pictures --keep-running -- python3 thumbs.py

With --keep-running, the command reads one line for each job, and writes and flushes one line for it:
  {\"id\": ID, \"attempt\": 1, \"idempotency_key\": KEY, \"headers\": {}, \"job\": VALUE}, with a \"topic\" if it was published
  {\"id\": ID, \"outcome\": \"done\"}, or \"fail\" or \"refuse\" with a \"reason\", or \"snooze\" with \"seconds\"
After the line {\"id\": ID, \"cancel\": true}, it has 5 s to answer for that job. If it ends, it is started again.
It finds DCHAN_KEEP_RUNNING=1 in its environment. The node is ready once the command has run for 1 s.
A command that writes such a line without --keep-running ends dchan with exit code 2, and its job is handed back.

`{}` may be a whole argument or part of one, and the job is never split into several arguments. A job fails at once
if it would change the command: if it is blank, begins with `-` where no `--` comes before `{}`, or would leave the
directory in `DIR/{}`. A command with `{}` in its code, as in `sh -c 'echo {}'` or `python3 -c`, is refused. dchan knows
only common shells and interpreters: have any other read the job from stdin.

On Linux, stdin is a file that holds the whole job. Elsewhere, or beyond `ulimit -f`, it is a pipe, which is cut short
if the worker is killed. The command inherits a limit of at least 256 open files plus three for each of --at-once.

The command gets these environment variables:
  DCHAN_CHANNEL          the name of the channel
  DCHAN_ATTEMPT          the attempt number, starting at 1
  DCHAN_JOB_ID           the id by which the queue knows the job; the jobs of one event share it
  DCHAN_IDEMPOTENCY_KEY  the same in every attempt, but not for two subscribers; use it to recognise repeated work
  DCHAN_TOPIC            the topic of a published job; empty for any other job

A `dchan` that the command starts finds the same cluster through the inherited DCHAN_* variables, but listens on its
own port. The command has no terminal, so it cannot prompt for a password.

On the first stop signal, the worker lets running commands finish. On a second signal, or if the worker is killed,
they receive SIGTERM, and SIGKILL 5 s later. So does the command of a job that is cancelled.

",
    3: "COMMAND cannot be run"
);

pub(super) const CALL: &str = with_exit_codes!(
    "\
Examples:
  echo hello | dchan call upper
  dchan call thumbnail --within 1m < photo.jpg > small.jpg
  dchan call uptime --all < /dev/null
  echo '{\"item\": \"tea\"}' | dchan call price --json
  echo 'a poem' | dchan call infer --stream --item-within 5s

Without --json, a server written in Rust must take `bytes::Bytes` and return `Result<Bytes, String>`. With --json it
may use any types. With --all, the exit code is the highest exit code of the individual calls.

With --stream, items may have any type: texts and bytes are printed unchanged, and other values as JSON. A stream that is
cut ends with an error after the items that have arrived. Closing stdout, as `head` does, cancels it with exit code 4.
A stream whose items are not read waits, and fails after 60 s.

",
    higher: [
        5: "the server's command failed, or its handler returned an error",
        6: "the request was not executed, because no server exists, none became free in time, or it is of another kind",
        7: "the call or an item timed out, the server was lost, or its handler panicked; the request may have been executed",
    ]
);

#[cfg(unix)]
pub(super) const SERVE: &str = with_exit_codes!(
    "\
Examples:
  dchan serve upper -- tr a-z A-Z
  dchan serve thumbnail --at-once 4 -- convert - -resize 200 jpg:-
  dchan serve greeting -- sh -c 'echo \"hello $1\"' sh {}
  dchan serve classify --keep-running -- python3 model.py
  dchan serve log --stream --at-once 8 -- tail -f app.log

With --keep-running, the command reads one line for each call, and writes and flushes one line for it:
  {\"id\": ID, \"attempt\": 1, \"headers\": {}, \"job\": REQUEST}
  {\"id\": ID, \"outcome\": \"done\", \"answer\": VALUE}, or \"fail\" with a \"reason\"
After the line {\"id\": ID, \"cancel\": true}, it has 5 s to answer for that call. If it ends, it is started again.
It finds DCHAN_KEEP_RUNNING=1 in its environment. The node is ready once the command has run for 1 s.
A command that writes such a line without --keep-running ends dchan with exit code 2, and its call fails.

With --stream, the command finds DCHAN_STREAM=1, and must flush each line. Its writes block while the caller does not read.
With --keep-running too, each call has \"stream\": true, and the command writes its items before an outcome without \"answer\":
  {\"id\": ID, \"more\": N} on stdin allows N further items
  {\"id\": ID, \"item\": VALUE} on stdout is one of them

`{}` may be a whole argument or part of one, and the request is never split into several arguments. A request fails at once
if it would change the command: if it is blank, begins with `-` where no `--` comes before `{}`, or would leave the
directory in `DIR/{}`. A command with `{}` in its code, as in `sh -c 'echo {}'` or `python3 -c`, is refused. dchan knows
only common shells and interpreters: have any other read the request from stdin.

The environment variable DCHAN_SERVICE holds the name of the service.

A `dchan` that the command starts finds the same cluster through the inherited DCHAN_* variables, but listens on its
own port. The command has no terminal, so it cannot prompt for a password.

The reply is sent when the command exits. Background processes that it started keep running. If they hold its stdout
open, they delay the reply by at least a second, and a stream goes on until they close it.

A command is terminated when its caller times out or cancels the call. On the first stop signal, the server accepts no
more calls and lets running commands finish, for which a stream has 8 s. On a second signal, or if the server is killed,
they receive SIGTERM, and SIGKILL 5 s later. The call of a terminated command fails, whatever it exits with.

",
    3: "COMMAND cannot be run"
);

pub(super) const LIST: &str = with_exit_codes!(
    "\
Examples:
  dchan list
  dchan list --json | jq -r '.receivers[].channel'

",
    higher: [7: "the --timeout has passed"]
);

pub(super) const FOUNDERS: &str = with_exit_codes!(
    "\
Examples:
  dchan founders
  dchan founders add 10.0.0.2:7001
      promotes a node that is already running; promote two nodes to grow from one founder to three
  dchan founders replace 10.0.0.1:7001 10.0.0.4:7001
      replaces a founder whose machine is lost or whose address has changed

A change is refused, with exit code 1, unless a majority of the old and of the new founders answers. Exit code 7 means
that the change may still happen. After a change, put the new list of founders into --peers on every node.

If the cluster has queues, a new founder needs a data directory, and the command waits until the queues have moved. Do
not switch a removed founder off before it has exited with code 0, or `dchan founders` succeeds and no longer names it.

",
    1: "the change was refused, or the cluster has no leader",
    higher: [7: "the change was not confirmed in time and may still happen, or the queues have not moved yet"]
);

pub(super) const TOP: &str = with_exit_codes!(
    "\
Examples:
  dchan top
  dchan top --once
  dchan top --json | jq -r '.troubles[].what'

",
    1: "with --once or --json: the cluster has a critical problem"
);

pub(super) const WEB: &str = with_exit_codes!(
    "\
Examples:
  dchan web
  dchan web --port 8080

"
);

pub(super) const CERTS: &str = "\
Examples:
  dchan certs init
  dchan certs issue --any-host
      makes certs/identity.pem, which all nodes can use with --identity
  dchan certs issue 10.0.0.1
      makes a certificate for one host, for --ca, --cert and --key
  dchan certs issue --viewer
      makes a certificate with which a browser sees the dashboard, and changes nothing

Exit codes:
  0    success
  2    usage error
  3    the certificates could not be created";
