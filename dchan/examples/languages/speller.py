from collections.abc import Iterator

import dchan


def spell(request: dchan.Job) -> Iterator[str]:
    try:
        yield from request.value
    finally:
        print("the stream is over")  # This also runs if the caller leaves.


dchan.work(spell)
