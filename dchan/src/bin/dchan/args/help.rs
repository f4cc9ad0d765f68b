//! The examples and exit codes that `--help` prints below the options.

/// Appends the exit codes to a command's own text.
macro_rules! with_exit_codes {
    ($before:literal) => {
        concat!(
            $before,
            "\
Exit codes:
  0    success; for `send`, every message was acknowledged, apart from broadcasts to receivers that have left
  1    `send`: some messages were not acknowledged, or their outcome is unknown; the ledger has the counts
       `push`: some jobs were not enqueued
       `jobs`, `schedule`: the queue, job or schedule does not exist, or the change was refused
       `jobs --wait`: the job has ended in another way than done
       `founders`: the change was refused, or the cluster has no leader
       `top --once`, `top --json`: the cluster has a critical problem
       `recv`: a message could not be decoded, or (with --until-done or --file) not all messages arrived
  2    usage error, or an unusable certificate or data directory; a restart will fail in the same way
  3    startup failure: could not start the node, join the cluster, open the channel, run the command of
       `work` or `serve`, or create the certificates
  4    I/O error, such as a closed pipe, or the node stopped
       `push`: the queue failed or no keeper took the job; stderr lists the lines that were not enqueued
       `jobs`: a node or the queue is out of reach
  5    `call`: the server's command failed, or its handler returned an error
  6    `call`: the request was not executed, because no server exists or none became free in time
  7    `call`: the call timed out or the server was lost; the request may have been executed
       `push --replicated`: some jobs were not confirmed, and may be stored; stderr lists their lines
       `founders`: the change was not confirmed in time, and may still happen, or the queues have not moved yet
       --timeout: the command has not ended in time
  130  interrupted before the command was ready, or by a second signal

Ctrl-C, SIGTERM and closing the terminal start a graceful shutdown. A second Ctrl-C exits immediately.
Logs go to stderr. Use -v or RUST_LOG for more detail."
        )
    };
}

pub(super) const ALL: &str = with_exit_codes!(
    "\
Quick start, in three terminals on one machine:
  dchan node
  dchan recv lines
  seq 10 | dchan send lines

A job queue that the founders keep on disk, and a worker for it:
  seq 10 | dchan push numbers --replicated
  dchan work numbers -- echo got {}

`dchan help COMMAND` shows more examples. Write a TIME as 500ms, 30s, 5 min, 1.5h, 1h30m, 2d or 1w.

"
);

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
  ls *.png | dchan push pictures --replicated
  dchan work pictures -- convert {} -resize 50% small/{}
  jq '.orders[]' export.json | dchan push orders --replicated --json
  dchan push pictures --replicated --text < saved-on-windows.txt
  echo 17 | dchan push invoices --replicated --after 2h --unique 'invoice 17'
  echo 17 | dchan push invoices --replicated --id \"$uuid\" --remember 1d
  echo v7.mp4 | dchan push videos --replicated --group \"$tenant\" --priority high --expires-after 1h
  echo 17 | dchan push index --replicated --unique 'page 17' --replace --after 10s
  dchan push pictures --import < backup.jsonl

Use --replicated unless you have a reason not to. It gives the cluster one queue, which loses nothing when one of three
founders is lost. Without it, each keeper has its own queue of that name, on one disk. That is better only if pushes
must succeed while the founders have no majority, or if the jobs are too many or too large to store on every founder.

If a push fails, stderr lists the input lines that were not enqueued, and the lines whose outcome is unknown.

"
);

pub(super) const SCHEDULE: &str = with_exit_codes!(
    "\
Examples:
  echo sales | dchan schedule reports nightly --cron '0 3 * * *' --zone Europe/Berlin
  echo ping | dchan schedule checks health --every 30s
  dchan schedule
      lists all schedules, with their next times in UTC
  dchan schedule reports nightly --remove

A tick is skipped while the job of the previous one is waiting or running, unless --allow-overlap is given. Declaring a
name again replaces its timing, job and options.

"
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
  dchan jobs pictures --at-once 8 --at-once-per-group 2 --rate 10/s
  dchan jobs pictures --export > backup.jsonl
  dchan jobs pictures --replicate
      moves the jobs from the disks of single nodes into one replicated queue
  dchan jobs pcitures --delete
      deletes a queue that was created by a typo
  dchan jobs --forget 10.0.0.4:7001
      stops reporting the jobs of a node that will not return

A replicated queue is listed once. Any other row is the own queue of one node, whose jobs are lost with its disk:
see `dchan help push` for when that is the better choice.

If a node does not respond or rejects the request, or if the replicated queues have no leader, the command says so on
stderr and exits with code 4. The output then lacks those queues. If NAME is a replicated queue, a node that does not
respond only causes a warning.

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
  dchan work pictures --keep-running -- python3 thumbs.py

With --keep-running, the command reads one line for each job, and writes and flushes one line for it:
  {\"id\": ID, \"attempt\": 1, \"headers\": {}, \"job\": VALUE}
  {\"id\": ID, \"outcome\": \"done\"}, or \"fail\" or \"refuse\" with a \"reason\", or \"snooze\" with \"seconds\"
After the line {\"id\": ID, \"cancel\": true}, it has 5 s to answer for that job. If it ends, it is started again.

`{}` may be a whole argument or part of one, and the job is never split into several arguments. If a job can
begin with `-`, put `--` before `{}` (if the command supports it). `{}` inside a shell script would execute the
job as code, so `sh -c 'echo {}'` is rejected. dchan cannot detect this for every program, such as ssh or
`python3 -c`: have those programs read the job from stdin.

The command gets these environment variables:
  DCHAN_CHANNEL  the name of the channel
  DCHAN_ATTEMPT  the attempt number, starting at 1
  DCHAN_JOB_ID   the job's unique id, which is the same in every attempt; use it as an idempotency key

A `dchan` that the command starts finds the same cluster through the inherited DCHAN_* variables, but listens on its
own port. The command has no terminal, so it cannot prompt for a password.

On the first stop signal, the worker lets running commands finish. On a second signal, or if the worker is killed,
they receive SIGTERM, and SIGKILL 5 s later.

"
);

pub(super) const CALL: &str = with_exit_codes!(
    "\
Examples:
  echo hello | dchan call upper
  dchan call thumbnail --within 1m < photo.jpg > small.jpg
  dchan call uptime --all < /dev/null
  echo '{\"item\": \"tea\"}' | dchan call price --json

Without --json, a server written in Rust must take `bytes::Bytes` and return `Result<Bytes, String>`. With --json it
may use any types. With --all, the exit code is the highest exit code of the individual calls.

"
);

#[cfg(unix)]
pub(super) const SERVE: &str = with_exit_codes!(
    "\
Examples:
  dchan serve upper -- tr a-z A-Z
  dchan serve thumbnail --at-once 4 -- convert - -resize 200 jpg:-
  dchan serve greeting -- sh -c 'echo \"hello $1\"' sh {}
  dchan serve classify --keep-running -- python3 model.py

With --keep-running, the command reads one line for each call, and writes and flushes one line for it:
  {\"id\": ID, \"attempt\": 1, \"headers\": {}, \"job\": REQUEST}
  {\"id\": ID, \"outcome\": \"done\", \"answer\": VALUE}, or \"fail\" with a \"reason\"
After the line {\"id\": ID, \"cancel\": true}, it has 5 s to answer for that call. If it ends, it is started again.

`{}` may be a whole argument or part of one, and the request is never split into several arguments. If a request can
begin with `-`, put `--` before `{}` (if the command supports it). `{}` inside a shell script would execute the
request as code, so `sh -c 'echo {}'` is rejected. dchan cannot detect this for every program, such as ssh or
`python3 -c`: have those programs read the request from stdin.

The environment variable DCHAN_SERVICE holds the name of the service.

A `dchan` that the command starts finds the same cluster through the inherited DCHAN_* variables, but listens on its
own port. The command has no terminal, so it cannot prompt for a password.

The reply is sent when the command exits. Background processes that it started keep running. If they hold its stdout
open, they delay the reply by at least a second.

A command is terminated when its caller times out or cancels the call. On the first stop signal, the server accepts no
more calls and lets running commands finish. On a second signal, or if the server is killed, they receive SIGTERM, and
SIGKILL 5 s later.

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
      promotes a node that is already running; promote two nodes to grow from one founder to three
  dchan founders replace 10.0.0.1:7001 10.0.0.4:7001
      replaces a founder whose machine is lost or whose address has changed

A change is refused, with exit code 1, unless a majority of the old and of the new founders answers. Exit code 7 means
that the change may still happen. After a change, put the new list of founders into --peers on every node.

If the cluster has replicated queues, a new founder needs a data directory, and the command waits until the queues have
moved. Do not switch a removed founder off before it has exited with code 0, or `dchan founders` succeeds and no longer
names it.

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
  dchan certs issue --any-host
      makes certs/identity.pem, which all nodes can use with --identity
  dchan certs issue 10.0.0.1
      makes a certificate for one host, for --ca, --cert and --key

"
);
