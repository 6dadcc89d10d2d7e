"""Measures the speed of all systems row by row.

All clusters run at the same time and are measured in turn. The order changes in each round, so that
a slow period of the machine affects all systems. Therefore the ratios of one round are more
reliable than the speeds.
"""

import statistics
from collections.abc import Sequence
from contextlib import ExitStack

from benchmark import load
from benchmark.contenders import Contender, Etcd, Gateways, MetaStore, PySyncObj, Row, settle

ROWS = (
    Row("puts, 1 client", "put", 1, 1),
    Row("puts, 64 clients", "put", 64, 1),
    Row("puts, 64 clients x 16", "put", 64, 16),
    Row("gets, 1 client", "get", 1, 1),
    Row("gets, 64 clients", "get", 64, 1),
    Row("gets, 64 clients x 16", "get", 64, 16),
    Row(f"batches of {load.BATCH} puts, 16", "batch", 16, 1),
    Row(f"ranges of {load.RANGE:,}, 16", "range", 16, 1),
    Row("watch events, 100 watchers", "watch", 100, 1),
    Row("gRPC puts, 1 client", "put", 1, 1, is_grpc=True),
    Row("gRPC puts, 64 clients", "put", 64, 1, is_grpc=True),
    Row("gRPC puts, 64 clients x 16", "put", 64, 16, is_grpc=True),
    Row("gRPC gets, 64 clients", "get", 64, 1, is_grpc=True),
    Row("gRPC gets, 64 clients x 16", "get", 64, 16, is_grpc=True),
)
# Only for docs/benchmarks/.
MORE_ROWS = (
    Row("puts, 1,000 clients", "put", 1000, 1),
    Row("gets, 1,000 clients", "get", 1000, 1),
    Row("puts of 16 B, 64 clients", "put", 64, 1, value_bytes=16),
    Row("puts of 4 KiB, 64 clients", "put", 64, 1, value_bytes=4 << 10),
    Row("puts of 64 KiB, 16 clients", "put", 16, 1, value_bytes=64 << 10),
    Row("1 put in 10 requests, 64 clients", "mixed", 64, 1),
)
EARLIER = "earlier "  # before the name of a system that runs an earlier commit

type Samples = dict[str, list[float]]


def rows_with(text: str, *, with_more: bool) -> list[Row]:
    """Returns the rows whose name contains the text."""
    return [row for row in (ROWS + MORE_ROWS if with_more else ROWS) if text in row.name]


def all_contenders() -> list[Contender]:
    return [MetaStore("memory"), MetaStore("rocksdb"), Etcd(), Gateways(), PySyncObj()]


def measure(
    contenders: list[Contender], rows: Sequence[Row], rounds: int, seconds: float
) -> dict[str, Samples]:
    """Measures the rows and prints each of them. Returns the samples of each system, by row."""
    results: dict[str, Samples] = {}
    with ExitStack() as stack:
        for contender in contenders:
            stack.enter_context(contender)
        for row in rows:
            if row.needs_keys:
                for contender in contenders:
                    contender.fill(load.KEYS)
            samples = _measure(contenders, row, rounds, seconds)
            if samples:  # otherwise no system supports this row
                results[row.name] = samples
                print(_line(row.name, samples), flush=True)
    return results


def _measure(contenders: list[Contender], row: Row, rounds: int, seconds: float) -> Samples:
    samples: Samples = {}
    for number in range(rounds):
        turn = number % len(contenders)
        for contender in contenders[turn:] + contenders[:turn]:
            rate = contender.measure(row, seconds)
            if rate is not None:
                samples.setdefault(contender.name, []).append(rate)
                settle()
    return samples


def column_of(samples: Samples) -> str:
    """Returns the system of ours that is compared: the memory engine, or the gateway."""
    return "memory" if "memory" in samples else "gateway"


def ratio_or_none(samples: Samples, own: str, other: str) -> float | None:
    """Returns the median of the ratios of each round."""
    if own not in samples or other not in samples:
        return None
    return statistics.median(a / b for a, b in zip(samples[own], samples[other], strict=True))


def _line(name: str, samples: Samples) -> str:
    """Returns the speed of each system. The ratio in brackets is ours to the other system's."""
    own = column_of(samples)
    text = f"{name:28} {own:7} {statistics.median(samples[own]):>8,.0f}"
    for other in sorted(samples.keys() - {own}):
        ours = other.removeprefix(EARLIER) if other.startswith(EARLIER) else own
        ratio = ratio_or_none(samples, ours, other)
        text += f"   {other} {statistics.median(samples[other]):>8,.0f} ({ratio:.2f} x)"
    return text
