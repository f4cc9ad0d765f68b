#!/usr/bin/env bash
# Has written `directories/0.6.0`, with the `dchan` of release 0.6.0 as its argument. This file is never edited.
set -euo pipefail

dchan=$(realpath "$1")
[[ $("$dchan" --version) == "dchan 0.6.0"* ]]
cd "$(dirname "${BASH_SOURCE[0]}")/directories"
mkdir 0.6.0
cd 0.6.0

FOUNDERS=(one two three)
# The time for which the founders are stopped counts, so whatever must not be due yet takes this long.
AGES=182500d
export DCHAN_CLUSTER=kept DCHAN_PEERS=127.0.0.1:27060,127.0.0.1:27061,127.0.0.1:27062 DCHAN_LISTEN=127.0.0.1:0
export DCHAN_NAME=client

# The founders are not shut down, so their directories are what a crash leaves behind.
trap 'jobs -p | xargs kill -KILL' EXIT

id() {
    printf '%032x' "$1"
}

await() {
    until "$@"; do
        ((SECONDS < 300))
        sleep 0.2
    done
}

write_topic() {
    "$dchan" jobs "$1/stock" --subscribe "$1.order.*"
    "$dchan" jobs "$1/stock" --subscribe "$1.gone"
    "$dchan" jobs "$1/stock" --unsubscribe "$1.gone"
    "$dchan" jobs "$1/stats" --subscribe "$1.>" --may-miss
    "$dchan" jobs "$1/stats" --at-most 1

    "$dchan" publish "$1.order.placed" --id "$(id 1)" --group acme --priority high --header k=v <<<placed
    "$dchan" publish "$1.order.paid" --id "$(id 2)" --remember $AGES --group gone <<<paid
    "$dchan" jobs "$1/stock" --group gone --cancel all
    "$dchan" publish "$1.order.sent" --id "$(id 3)" --after $AGES <<<sent
}

# The ids of the three batches follow the second argument.
write_batches() {
    local open closed ended worker
    open=$(id $(($2 + 1)))
    closed=$(id $(($2 + 2)))
    ended=$(id $(($2 + 3)))

    "$dchan" push "$1/rows" --batch "$open" --after $AGES <<<late
    "$dchan" push "$1/rows" --batch "$ended" <<<good
    printf '%s\n' good good good bad bad |
        "$dchan" push "$1/rows" --batch "$closed" --ids "$closed" --remember $AGES --job-attempts 1
    "$dchan" push "$1/rows" --batch "$closed" --id "$(id 1)" <<<removed
    "$dchan" jobs "$1/rows" --cancel "$(id 1)"
    "$dchan" push "$1/last" --batch "$closed" <<<last

    # A batch that has ended is kept for as long as its follow-up.
    "$dchan" push "$1/summaries" --after-batch "$ended" <<<ended
    "$dchan" push "$1/summaries" --after-batch "$closed" <<<closed

    "$dchan" work "$1/rows" -- test {} = good &
    worker=$!
    "$dchan" batch "$ended" --wait
    await has_one_left "$closed"
    kill "$worker"
    wait "$worker"
}

has_one_left() {
    [[ $("$dchan" batch "$1" --json) == *'"unfinished": 1'* ]]
}

is_compacted() {
    [ -e "$1/replicated/copy/checkpoint" ] && [ -z "$(find "$1" -size +1000k)" ]
}

for at in 0 1 2; do
    "$dchan" node --listen "127.0.0.1:2706$at" --data "${FOUNDERS[at]}" --name "${FOUNDERS[at]}" &
done

write_topic checkpoint
write_batches checkpoint 10

# A founder writes a checkpoint when that frees enough space.
seq -f '%020000g' 100 | "$dchan" push filler --replicated
"$dchan" jobs filler --delete
for founder in "${FOUNDERS[@]}"; do
    await is_compacted "$founder"
done

write_topic log
write_batches log 20
"$dchan" backup backup
