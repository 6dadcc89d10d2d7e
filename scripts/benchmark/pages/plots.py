"""Draws the pictures of docs/benchmarks/ from stored results."""

import statistics
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import matplotlib as mpl
from benchmark import comparison
from benchmark.comparison import Samples
from benchmark.pages.tables import number
from benchmark.programs import rows as programs
from matplotlib.figure import Figure
from matplotlib.patches import Patch

BLUE, ORANGE, GREEN, RED = "#2a6f97", "#e09f3e", "#8fc9a3", "#d1495b"
DARK_GREY, LIGHT_GREY, LIGHT_BLUE = "#6c757d", "#ced4da", "#a9cce3"
STYLE = {
    "svg.hashsalt": "metastore",  # the same results give the same file
    "svg.fonttype": "none",
    "font.sans-serif": ["DejaVu Sans", "Verdana", "sans-serif"],
    "axes.spines.top": False,
    "axes.spines.right": False,
}


def draw(results: Mapping[str, Any], folder: Path) -> None:
    with mpl.rc_context(STYLE):
        pictures = {
            "ratios.svg": _ratios(results["speed"]["rows"]),
            "programs.svg": _programs(results["programs"]["rows"]),
            "failover.svg": _failover(results["programs"]["rows"][programs.CRASH]),
        }
        for name, figure in pictures.items():
            figure.savefig(folder / name, metadata={"Date": None, "Creator": None})


def _ratios(rows: Mapping[str, Samples]) -> Figure:
    """Draws one bar for each ratio to etcd."""
    names = [name for name, samples in rows.items() if "etcd" in samples]
    figure = Figure(figsize=(8, 0.36 * len(names) + 1.2), layout="constrained")
    axes = figure.subplots()
    for offset, systems, color, label in (
        (-0.2, ("memory", "gateway"), BLUE, "memory engine"),
        (0.2, ("rocksdb",), ORANGE, "RocksDB"),
    ):
        ratios = [
            next((r for s in systems if (r := comparison.ratio_or_none(rows[name], s, "etcd"))), 0)
            for name in names
        ]
        places = [place + offset for place in range(len(names))]
        axes.barh(places, ratios, 0.38, color=color, label=label)
    axes.axvline(1, color="black", linewidth=1)
    axes.set_yticks(range(len(names)), names)
    axes.invert_yaxis()
    axes.set_xlabel("speed, etcd = 1")
    axes.legend(loc="lower right")
    return figure


def _programs(rows: Mapping[str, Samples]) -> Figure:
    """Draws the rates in the left column and the delays in the right one."""
    columns = (
        [name for name in rows if not name.endswith("ms")],
        [name for name in rows if name.endswith("ms")],
    )
    colors = {
        (True, "yes"): (BLUE, "MetaStore, three nodes"),
        (False, "yes"): (DARK_GREY, "others, three nodes"),
        (True, "no"): (LIGHT_BLUE, "MetaStore, one node"),
        (False, "no"): (LIGHT_GREY, "others, one server"),
    }
    count = max(map(len, columns))
    figure = Figure(figsize=(10, 2 * count), layout="constrained")
    grid = figure.add_gridspec(count, 2)
    for column, names in enumerate(columns):
        for place, name in enumerate(names):
            axes = figure.add_subplot(grid[place, column])
            peers = [peer for peer in programs.PEERS if peer.name in rows[name]]
            medians = [statistics.median(rows[name][peer.name]) for peer in peers]
            bars = axes.barh(
                [peer.name.replace("`", "") for peer in peers],
                medians,
                color=[colors[peer.module == "metastore", peer.replicates][0] for peer in peers],
            )
            axes.bar_label(bars, list(map(number, medians)), padding=3, fontsize=9)
            axes.set_title(name, fontsize=10, fontweight="bold", loc="right" if column else "left")
            axes.set(xticks=[], xlim=(0, max(medians) * 1.2), ylim=(len(peers) - 0.5, -0.5))
            axes.tick_params(length=0, labelsize=9)
            axes.spines["bottom"].set_visible(False)
    handles = [Patch(color=color, label=label) for color, label in colors.values()]
    figure.legend(handles=handles, loc="outside lower center", ncols=4, frameon=False)
    figure.suptitle("Left: longer is better. Right: shorter is better.", fontsize=10)
    return figure


def _failover(samples: Samples) -> Figure:
    """Draws a timeline for each system, with the median pause of its writes."""
    pauses_ms: dict[str, float] = {}
    for peer in sorted(samples, key=lambda peer: statistics.median(samples[peer])):
        system = peer.partition(",")[0]  # with its best library, as in the table of the README
        pauses_ms.setdefault(system, statistics.median(samples[peer]))
    end_ms = max(pauses_ms.values()) * 1.25
    start_ms = -end_ms / 8
    figure = Figure(figsize=(8, 2.5), layout="constrained")
    axes = figure.subplots()
    for lane, pause_ms in enumerate(pauses_ms.values()):
        axes.barh(lane, end_ms - start_ms, 0.6, start_ms, color=GREEN)
        bar = axes.barh(lane, pause_ms, 0.6, color=RED)
        axes.bar_label(bar, [f"{number(pause_ms)} ms"], padding=5, fontweight="bold")
    axes.axvline(0, color="black", linewidth=1)
    axes.set_yticks(range(len(pauses_ms)), pauses_ms, fontsize=11)
    axes.set(xlim=(start_ms, end_ms), ylim=(len(pauses_ms) - 0.5, -0.5))
    axes.set_xticks([tick for tick in axes.get_xticks() if 0 <= tick < end_ms])
    axes.set_xlabel("milliseconds after kill -9 of the leader")
    axes.tick_params(axis="y", length=0)
    axes.spines["left"].set_visible(False)
    handles = [Patch(color=GREEN, label="a program writes"), Patch(color=RED, label="it waits")]
    figure.legend(handles=handles, loc="outside upper right", ncols=2, frameon=False)
    return figure
