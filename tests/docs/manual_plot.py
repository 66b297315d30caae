"""The plot of the comparison with other systems, which `tests/docs/manual.py` writes."""

from __future__ import annotations

import math
from html import escape

ROW, TOP, LEFT, WIDTH = 19, 46, 470, 910
TICKS = (0.25, 0.5, 1, 2, 4, 8, 16, 32)
STYLE = """
    svg { --paper: #fff; --ink: #1b2028; --grid: #d5dae2; --ahead: #2f5fd0; --behind: #c2571a; }
    @media (prefers-color-scheme: dark) {
      svg { --paper: #16191e; --ink: #e8ebf0; --grid: #39414d;
            --ahead: #7fa2f5; --behind: #f0a070; }
    }
    text { fill: var(--ink); } line { stroke: var(--grid); } .even { stroke: var(--ink); }
    .paper { fill: var(--paper); } .ahead { fill: var(--ahead); } .behind { fill: var(--behind); }
"""


def x_of(ratio: float) -> int:
    return round(LEFT + 50 * math.log2(ratio / TICKS[0]))


def text(x: int, y: int, anchor: str, words: str) -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(words)}</text>'


def plot(rows: list[dict[str, str]]) -> str:
    """Return an SVG with one bar for each row's ratio of throughput, on a logarithmic axis."""
    height, title = TOP + ROW * len(rows) + 10, "Throughput of txraft, times the other system's"
    parts = [
        (
            f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" '
            f'viewBox="0 0 {WIDTH} {height}" role="img" font-family="system-ui, sans-serif" '
            'font-size="13">'
        ),
        f"<title>{title}</title><style>{STYLE}</style>",
        f'<rect class="paper" width="{WIDTH}" height="{height}"/>',
        text(x_of(2), 16, "middle", title),
    ]
    for tick in TICKS:
        x, kind = x_of(tick), "even" if tick == 1 else "grid"
        parts.append(text(x, TOP - 10, "middle", f"{tick:g}"))
        parts.append(f'<line class="{kind}" x1="{x}" x2="{x}" y1="{TOP - 4}" y2="{height - 8}"/>')
    for number, row in enumerate(rows):
        y, ratio = TOP + ROW * number, float(row["rate"])
        left, right = sorted((x_of(1), x_of(ratio)))
        kind = "ahead" if ratio >= 1 else "behind"
        parts += [
            text(10, y + 12, "start", row["beside"]),
            text(120, y + 12, "start", row["what"]),
            f'<rect class="{kind}" x="{left}" y="{y + 1}" width="{right - left}" height="13"/>',
            text(right + 5, y + 12, "start", row["rate"]),
        ]
    return "\n".join([*parts, "</svg>\n"])
