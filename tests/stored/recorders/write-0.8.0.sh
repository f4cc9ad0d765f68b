#!/usr/bin/env bash
# Has written `directories/0.8.0`. Its arguments are the `dchan` of release 0.8.0, the program `record-0.8.0.rs`, and
# the scenes to record, by default all.
set -euo pipefail

PROGRAM=$(realpath "$1")
record=$(realpath "$2")
shift 2
[ $# -gt 0 ] || set -- keeper program moving-keeper moving-own numbers torn segments copies two-homes founders
export PROGRAM
cd "$(dirname "${BASH_SOURCE[0]}")/../directories"
top=$PWD/0.8.0

ALONE=127.0.0.1:27083
scratch=$(mktemp -d)
trap 'jobs -p | xargs -r kill -KILL; rm -rf "$scratch"' EXIT
ulimit -c 0

client() {
    "$PROGRAM" "$@" --cluster kept --listen 127.0.0.1:0 --peers $ALONE
}

start_node() {
    "$PROGRAM" node --cluster kept --listen $ALONE --peers $ALONE --data "$scratch/node" &
    node=$!
}

stop_node() {
    kill "$node"
    wait "$node"
    rm -rf "$scratch/node"
}

# Prints what a new node finds in the directory of a local queue, if it does not go on with a move.
read_back() {
    local name
    name=$(basename "$1")
    mkdir -p "$scratch/node/queues"
    cp -r "$1" "$scratch/node/queues"
    rm -f "$scratch/node/queues/$name"/{moving,receipts}

    start_node
    client jobs "$name" --export
    stop_node
}

# Prints what the queue has once the release has finished the move itself.
finish_move() {
    cp -r node "$scratch/node"
    start_node
    client jobs mails --replicate >&2
    client jobs mails --export
    stop_node
}

# The deletion of a queue leads to a checkpoint, which must come before the queues that are to be only in the log.
write_patient_program() {
    cat >"$scratch/patient" <<END
#!/bin/sh -e
"$PROGRAM" "\$@"
while [ "\$3" = --delete ] && grep -q filler */replicated/copy/checkpoint; do
    sleep 0.2
done
END
    chmod +x "$scratch/patient"
}

# The rest of these directories shows nothing that the others do not.
keep_only_queues() {
    find node -mindepth 1 -maxdepth 1 ! -name queues -exec rm -r {} +
}

for scene; do
    directory=$top/local/$scene
    [ "$scene" != founders ] || directory=$top
    mkdir -p "$directory"
    cd "$directory"

    case $scene in
        founders)
            write_patient_program
            PROGRAM=$scratch/patient "$record" founders
            # These are empty, because an export leaves out a follow-up that waits for its batch.
            rm ./*-summaries.jsonl
            ;;
        keeper | program)
            "$record" "$scene"
            ;;
        moving-*)
            "$record" "$scene"
            "$PROGRAM" jobs mails --export --from node >founders.jsonl
            read_back node/queues/mails >disk.jsonl
            finish_move >finished.jsonl
            ;;
        numbers)
            "$record" numbers
            keep_only_queues
            ;;
        torn)
            "$record" torn || [ "$(kill -l $?)" = XFSZ ]
            keep_only_queues
            read_back node/queues/mails >mails.jsonl
            ;;
        segments)
            mkdir "$scratch/small"
            # shellcheck disable=SC2016 # The inner shell expands them.
            unshare --map-root-user --mount sh -ec \
                'mount -t tmpfs -o size=8m none "$1"; cd "$1"; "$0" segments; cp -r node "$2"' \
                "$record" "$scratch/small" "$directory"
            keep_only_queues
            read_back node/queues/mails >mails.jsonl
            ;;
        copies | two-homes)
            "$record" "$scene"
            for queue in node-*/queues/*; do
                read_back "$queue" >"${queue%%/*}-${queue##*/}.jsonl"
            done
            ;;
    esac
done
