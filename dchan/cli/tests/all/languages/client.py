"""client.py FUNCTION NAME VALUE OPTIONS: prints each result of the function as JSON. `client.mjs` does the same.

The function `leave` breaks out of a stream after its first item, and `hoard` stops reading there. Both then wait for the
end of stdin.
"""

import dataclasses
import json
import sys

import dchan


def show(result):
    print(json.dumps(result, default=dataclasses.asdict), flush=True)


def pause():
    print("it pauses", file=sys.stderr)
    sys.stdin.read()


function, name = sys.argv[1:3]
value, options = map(json.loads, sys.argv[3:])
try:
    if function in ("push", "publish", "call"):
        show(getattr(dchan, function)(name, value, **options))
    else:
        for item in dchan.stream(name, value, **options):
            if function == "leave":
                break
            if function == "hoard":
                pause()
            show(item)
        if function == "leave":
            pause()
except Exception as error:
    print(f"the status is {getattr(error, 'status', None)}", file=sys.stderr)
    raise
