"""Finds the highest rate that a system sustains."""

from collections.abc import Callable

FIRST_RATE = 128_000
LOWEST_RATE = 1_000
HIGHEST_RATE = 4_096_000


def highest_rate(is_sustained: Callable[[int], bool], bisections: int) -> int:
    """Doubles or halves the rate until it has one that is sustained and one that is not, and then bisects between them.

    Three bisections leave a factor of 1.09. Returns 0 if no rate is sustained.
    """
    if is_sustained(FIRST_RATE):
        low = FIRST_RATE
        while low < HIGHEST_RATE and is_sustained(2 * low):
            low *= 2
    else:
        low = FIRST_RATE // 2
        while low >= LOWEST_RATE and not is_sustained(low):
            low //= 2
    if low < LOWEST_RATE:
        return 0

    high = 2 * low
    for _ in range(bisections):
        between = round((low * high) ** 0.5)
        if is_sustained(between):
            low = between
        else:
            high = between
    return low
