#!/usr/bin/env bash
# Has written `directories/0.7.0`, with the `dchan` of release 0.7.0 as its argument. This file is never edited.
#
# That release has no new format. It writes selections and `until_begun` as steps of the earlier ones, which one
# founder is enough to show.
set -euo pipefail

dchan=$(realpath "$1")
[[ $("$dchan" --version) == "dchan 0.7.0"* ]]
cd "$(dirname "${BASH_SOURCE[0]}")/directories"
mkdir 0.7.0
cd 0.7.0

# The time for which the founder is stopped counts, so whatever must not be due yet takes this long.
AGES=182500d
export DCHAN_CLUSTER=kept DCHAN_PEERS=127.0.0.1:27070 DCHAN_LISTEN=127.0.0.1:0 DCHAN_NAME=client

# The founder is not shut down, so its directory is what a crash leaves behind.
trap 'jobs -p | xargs kill -KILL' EXIT

await() {
    until "$@"; do
        ((SECONDS < 300))
        sleep 0.2
    done
}

write_selections() {
    local worker
    printf '%s\n' failed retried | "$dchan" push "$1/rows" --replicated --job-attempts 1
    "$dchan" work "$1/rows" -- false &
    worker=$!
    await have_both_failed "$1/rows"
    kill "$worker"
    wait "$worker"

    printf '%s\n' delayed ready discarded cancelled | "$dchan" push "$1/rows" --replicated --after $AGES
    "$dchan" jobs "$1/rows" --contains retried --retry failed
    "$dchan" jobs "$1/rows" --contains ready --run-now all
    "$dchan" jobs "$1/rows" --contains discarded --discard all
    "$dchan" jobs "$1/rows" --contains cancelled --cancel all
}

have_both_failed() {
    [[ $("$dchan" jobs "$1" --state failed --dry-run --json) == *'"count": 2'* ]]
}

# A job that can expire is replaced, and one that cannot is kept.
write_keys() {
    local push=("$dchan" push "$1/keys" --replicated --until-begun)
    "${push[@]}" --unique a <<<kept
    "${push[@]}" --unique a <<<skipped
    "${push[@]}" --unique b --expires-after $AGES <<<replaced
    "${push[@]}" --unique b <<<replacement
}

is_compacted() {
    [ -e one/replicated/copy/checkpoint ] && [ -z "$(find one -size +1000k)" ]
}

"$dchan" node --listen "$DCHAN_PEERS" --data one --name one &

write_selections checkpoint
write_keys checkpoint

# A founder writes a checkpoint when that frees enough space.
seq -f '%020000g' 100 | "$dchan" push filler --replicated
"$dchan" jobs filler --delete
await is_compacted

write_selections log
write_keys log
"$dchan" push device --local <<<local
"$dchan" backup backup
