"""The arithmetic of the aggregate functions in plain Python, for the events of one window."""

from __future__ import annotations

import math
import struct
import sys
from collections.abc import Sequence
from fractions import Fraction


def sum_floats(values: Sequence[float]) -> float:
    largest = max(map(abs, values), default=0)
    unit = 2.0 ** (max((math.frexp(largest)[1] - 1) // 62, -17) * 62)
    parts = [math.modf(value / unit) for value in values]
    high = sum(int(whole) for _, whole in parts)
    low = sum(int(fraction * 2**62) for fraction, _ in parts)
    return (float(high) + float(low) / 2**62) * unit


def sum_squares(values: Sequence[float]) -> float:
    return sum_floats([value * value for value in map(float, values) if 1e-150 <= abs(value) < 1e140])


def find_deviation(values: Sequence[float]) -> float | None:
    numbers = list(map(float, values))
    count = len(numbers)
    if count < 2:
        return None
    if all(isinstance(value, int) for value in values) and _cancels(numbers):
        center = (sum(values) + count // 2) // count
        excess = float(sum(values) - center * count)
        deviations = float(sum((value - center) ** 2 for value in values)) - excess * excess / count
        return math.sqrt(deviations / (count - 1))
    spread = max(numbers) - min(numbers)
    if spread == 0:
        return 0.0
    if not 1e-130 <= max(map(abs, numbers)) < 1e140:
        return None
    total = sum_floats(numbers)
    mean, squares = total / count, sum_squares(numbers)
    deviations = squares - total * mean
    if _cancels(numbers):
        distances = [Fraction(number) - Fraction(mean) for number in numbers]
        excess = float(sum(distances))
        deviations = float(sum(distance**2 for distance in distances)) - excess * excess / count
    deviations = max(deviations, spread * spread / 2)
    return math.sqrt(min(deviations, spread * spread * count / 4) / (count - 1))


def _cancels(numbers: Sequence[float]) -> bool:
    total, squares = sum_floats(numbers), sum_squares(numbers)
    return squares - total * (total / len(numbers)) < squares / 4096


def find_percentile(values: Sequence[float], p: float) -> float | None:
    for level in range(5):
        rounded = sorted(_round_to_bucket(value, level) for value in values)
        if 0 < len(set(rounded)) <= 256:
            neighbor = rounded[math.floor(p * (len(rounded) - 1))]
            return min(max(neighbor, float(min(values))), float(max(values))) + 0.0
    return None


def _round_to_bucket(value: float, level: int) -> float:
    if abs(value) < sys.float_info.min:
        return 0.0
    (bits,) = struct.unpack("Q", struct.pack("d", value))
    middle = (bits >> (46 + level) << level) + 2**level // 2
    return struct.unpack("d", struct.pack("Q", middle << 46))[0]


def sum_decayed(
    timed_values: Sequence[tuple[int, float]], now: int, half_life: int, epoch_half_lives: int
) -> float | None:
    def grow(time: int) -> float:
        phase = time % half_life / half_life * math.log(2)
        growth = 1.0
        for term in range(12, 0, -1):
            growth = 1 + phase / term * growth
        return growth

    if any(abs(value) >= 1e140 for _, value in timed_values):
        return None
    by_epoch: dict[int, list[float]] = {}
    for time, value in timed_values:
        epoch, doublings = divmod(time // half_life, epoch_half_lives)
        by_epoch.setdefault(epoch, []).append(value * (grow(time) * 2.0**doublings))
    total = 0.0
    for epoch, weighted in by_epoch.items():
        total += sum_floats(weighted) * 2.0 ** (epoch * epoch_half_lives - now // half_life)
    return total / grow(now) + 0.0
