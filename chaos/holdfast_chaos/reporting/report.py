"""Renders a record and its check results as one self-contained HTML page, without any I/O.

The page shows the verdicts with their evidence; throughput, latency, faults and leaders over one time axis; a
drawing of the operations in each violation; the cost of each fault; and the command that repeats the run.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from html import escape
from typing import Any, Final

from holdfast_chaos.history.operation import FOREVER, Ending, Operation, notes, pair
from holdfast_chaos.history.record import Record
from holdfast_chaos.reporting import drawing
from holdfast_chaos.reporting.drawing import LEFT, RIGHT, WIDTH, Scale, across
from holdfast_chaos.reporting.timeline import Timeline, timeline_of
from holdfast_chaos.reporting.wording import MEANINGS, rule_of, time_spent
from holdfast_chaos.verdict import CheckResult, Finding, Verdict, overall

DRAWN_MAX: Final = 6
"""The maximum number of findings that get a drawing. The others are still listed."""
_LINE: Final = re.compile(r"^line (\d+): ")
_ENDINGS: Final = {
    Ending.OK: "It succeeded.",
    Ending.CONDITION_NOT_MET: "A normal answer: a conditional write, such as a compare-and-set, found another"
    " state than it expected, and changed nothing.",
    Ending.FAILED: "The client got an error, and the operation had no effect.",
    Ending.UNKNOWN: "An answer was lost, so the write may have taken effect, even if its retry was refused."
    " The checkers allow for both.",
}
_SETTINGS: Final = {
    "clients": "clients (--clients)",
    "hands": "operations in flight per client (--in-flight)",
    "rate": "requests per second (--rate)",
    "seconds": "planned seconds of load (--time)",
    "program": "Python arguments that run a node (--program)",
    "rate_min": "answered operations per second, at least (--rate-min)",
    "operations_min": "answered operations in all, at least (--operations-min)",
    "recovery_ms": "ms from healing to the first success, at most (--recovery-ms)",
    "p99_ms": "p99 latency in ms while a majority is up, at most (--p99-ms)",
    "no_errors": "a failed call breaks a rule (--no-errors)",
    "leases": "read leases (--leases)",
}
"""The labels of the settings that a user chooses.

The header's other settings are constants for the checkers.
"""
_CHART_KEY: Final = (
    "Shaded: a fault is active. Each Raft group replicates one shard, or the cluster's metadata;"
    " the number in its bar is the node that leads it."
)
_FAULTS_KEY: Final = (
    "A fault is healed when it is undone and its nodes are ready again. It counts only if the harness saw its"
    " effect. 1>2 is the link from node 1 to node 2, and 0 stands for the clients."
)
_FINDINGS_KEY: Final = (
    "A process is a sequence of one client's operations, and a line is that of record.jsonl."
    " [a, b] is the time from request to reply, and @7 means revision 7."
)
_STYLE: Final = """
:root { --ink:#1c2430; --soft:#66707f; --rule:#d9dee6; --paper:#fff; --panel:#f6f8fa; --ok:#2f7d5b;
  --bad:#b3261e; --doubt:#a86400; --void:#5b6472; --a:#2b6cb0; --b:#c2571a; --c:#6b4fa0; --d:#2a8a8a;
  --e:#8a6d1d; --fault:#f3dcd9; }
@media (prefers-color-scheme: dark) { :root { --ink:#e6e9ee; --soft:#9aa5b4; --rule:#343c48; --paper:#14181e;
  --panel:#1c222b; --ok:#5fbf93; --bad:#ff8a80; --doubt:#f0b35a; --void:#a3adba; --a:#76b0ee; --b:#f09a63;
  --c:#b39be6; --d:#67c7c7; --e:#d3b45c; --fault:#3a2827; } }
body { margin:0 auto; max-width:1160px; padding:24px 16px 64px; color:var(--ink); background:var(--paper);
  font:15px/1.5 system-ui, sans-serif; }
h1 { font-size:1.5rem; margin:.2em 0; } h2 { font-size:1.1rem; margin:2em 0 .5em; }
.verdict { display:inline-block; padding:.1em .6em; border-radius:.3em; color:var(--paper); font-weight:600; }
.valid { background:var(--ok); } .invalid { background:var(--bad); } .unknown { background:var(--doubt); }
.void { background:var(--void); } .slow { background:var(--a); }
.soft { color:var(--soft); } code, pre { font:13px/1.45 ui-monospace, monospace; }
pre { background:var(--panel); padding:10px 12px; overflow-x:auto; border-radius:6px; }
pre.command { white-space:pre-wrap; } td.word { white-space:nowrap; }
.wide { overflow-x:auto; } table { border-collapse:collapse; width:100%; font-size:14px; }
th, td { text-align:left; padding:4px 10px 4px 0; border-bottom:1px solid var(--rule); vertical-align:top; }
td.n, th.n { text-align:right; font-variant-numeric:tabular-nums; }
svg { width:100%; min-width:760px; height:auto; font:11px system-ui, sans-serif; }
svg text { fill:var(--ink); } svg text.soft { fill:var(--soft); } svg .grid { stroke:var(--rule); }
svg .fault { fill:var(--fault); } svg .bar { fill:var(--bad); opacity:.75; }
svg .ok { fill:var(--a); opacity:.35; } svg .fails { stroke:var(--bad); stroke-width:1.2; }
svg .p50 { stroke:var(--a); stroke-width:1.5; } svg .p99 { stroke:var(--b); stroke-width:1.5; }
svg .n1 { fill:var(--a); opacity:.6; } svg .n2 { fill:var(--b); opacity:.6; }
svg .n3 { fill:var(--c); opacity:.6; }
svg .n4 { fill:var(--d); opacity:.6; } svg .n0 { fill:var(--e); opacity:.6; }
svg .write { fill:var(--b); opacity:.45; } svg .read { fill:var(--a); opacity:.45; }
svg .open { fill:var(--doubt); opacity:.4; }
"""


def page(record: Record, results: Iterable[CheckResult]) -> str:
    """Renders the report of a run as HTML."""
    results = tuple(results)
    operations = pair(record.events)
    timeline = timeline_of(operations, notes(record.events))
    header, verdict = record.header, overall(results)
    title = f"{header.workload} on {header.nodes} nodes: {verdict}"
    subtitle = f"{', '.join(header.nemeses) or 'no faults'}; seed {header.seed}; version {header.version};"
    subtitle += f" {timeline.seconds:.0f} s, {len(operations)} operations."
    parts = [
        f"<h1>{escape(header.workload)} on {header.nodes} nodes {_badge(verdict)}</h1>",
        f'<p>{MEANINGS[verdict]} <span class="soft">{escape(subtitle)}</span></p>',
        "<h2>Verdicts</h2>",
        _verdicts(results),
        "<h2>Over time</h2>",
        f'<div class="wide">{_over_time(timeline)}</div>',
        _caption(f"{_CHART_KEY} {time_spent(record)}"),
        *_violations(results, operations),
        *_by_fault(results),
        "<h2>Results of all operations</h2>",
        _answers(operations),
        "<h2>Repeat this run</h2>",
        f'<pre class="command">{escape(header.command)}</pre>',
        "<h2>Settings</h2>",
        _settings(header.settings),
    ]
    body = "\n".join(parts)
    return (
        f'<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n<title>{escape(title)}</title>\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<style>{_STYLE}</style>\n</head>\n<body>\n{body}\n</body>\n</html>\n"
    )


def _badge(verdict: Verdict) -> str:
    return f'<span class="verdict {verdict}">{verdict}</span>'


def _caption(text: str) -> str:
    return f'<p class="soft">{escape(text)}</p>'


def _verdicts(results: Sequence[CheckResult]) -> str:
    rows = [
        f"<tr><td>{escape(j.checker)}</td><td>{_badge(j.verdict)}</td>"
        f"<td>{escape(rule_of(j.checker))}<br><span class='soft'>{escape(j.checked)}</span></td></tr>"
        for j in results
    ]
    heads = "<tr><th>checker</th><th>verdict</th><th>rule, and what was checked</th></tr>"
    return f"<table>{heads}{''.join(rows)}</table>"


# ---- over time ----


def _over_time(timeline: Timeline) -> str:
    """Draws throughput, latency, faults and leaders on one time axis, shading the faults."""
    x = across(timeline.seconds)
    groups = sorted({led.group for led in timeline.leader_terms})
    names = list(dict.fromkeys(fault.name for fault in timeline.faults))
    rate_y, latency_y = 20, 190
    faults_y = latency_y + 150
    leaders_y = faults_y + 16 * len(names) + 30
    height = leaders_y + 18 * len(groups) + 30
    chunks = [
        drawing.box(
            x(f.begin_ns / 1e9), rate_y, x(f.healed_ns / 1e9) - x(f.begin_ns / 1e9), 290, "fault", f.name
        )
        for f in timeline.faults
    ]
    chunks += _rates(timeline, x, rate_y)
    chunks += _latencies(timeline, x, latency_y)
    chunks.append(drawing.text(0, faults_y - 8, "faults", "soft"))
    for row, name in enumerate(names):
        y = faults_y + 16 * row
        chunks += _bars(timeline, x, name, y)
    chunks.append(drawing.text(0, leaders_y - 8, "leaders", "soft"))
    for row, group in enumerate(groups):
        y = leaders_y + 18 * row
        chunks.append(drawing.text(LEFT - 6, y + 11, f"group {group}", "soft", "end"))
        for led in timeline.leader_terms:
            if led.group == group:
                tip = f"node {led.node} led group {group} in term {led.term} from {led.begin_s:.2f} s"
                wide = x(led.end_s) - x(led.begin_s)
                chunks.append(drawing.box(x(led.begin_s), y, wide, 14, f"n{led.node % 5}", tip))
                if wide > 12:
                    chunks.append(drawing.text(x(led.begin_s) + 3, y + 11, str(led.node)))
    for at in drawing.ticks(timeline.seconds, 10):
        chunks.append(drawing.text(x(at), height - 6, f"{at:g} s", "soft", "middle"))
    return drawing.figure(height, "throughput, latency, faults and leaders over time", chunks)


def _rates(timeline: Timeline, x: Scale, top: float) -> Iterator[str]:
    most = max((max(b.answered, b.failed_or_unknown) for b in timeline.bins), default=1.0) or 1.0
    y = Scale(0.0, most, top + 130, top + 10)
    yield drawing.text(0, top + 4, "operations/s", "soft")
    for at in drawing.ticks(most):
        yield drawing.line(LEFT, y(at), WIDTH - RIGHT, y(at))
        yield drawing.text(LEFT - 6, y(at) + 4, f"{at:g}", "soft", "end")
    middle = timeline.bin_s / 2
    yield drawing.area([(x(b.begin_s + middle), y(b.answered)) for b in timeline.bins], y(0), "ok")
    fails = [(x(b.begin_s + middle), y(b.failed_or_unknown)) for b in timeline.bins]
    yield drawing.path(fails, "fails")
    key = "area: answered (ok or condition not met); line: failed or unknown"
    yield drawing.text(WIDTH - RIGHT, top + 4, key, "soft", "end")


def _latencies(timeline: Timeline, x: Scale, top: float) -> Iterator[str]:
    """Draws the p50 and p99 latencies.

    The scale is logarithmic, because an election takes a thousand times longer than a read.
    """
    worst = max((b.p99 for b in timeline.bins if b.p99), default=10.0)
    last = math.ceil(math.log10(max(worst, 10.0)))
    y = Scale(-1.0, last, top + 120, top + 20)
    yield drawing.text(0, top + 4, "latency, ms", "soft")
    for power in range(-1, last + 1):
        yield drawing.line(LEFT, y(power), WIDTH - RIGHT, y(power))
        yield drawing.text(LEFT - 6, y(power) + 4, f"{10.0**power:g}", "soft", "end")
    for kind in ("p50", "p99"):
        points = [
            None if value is None else (x(b.begin_s + timeline.bin_s / 2), y(math.log10(max(value, 0.1))))
            for b in timeline.bins
            for value in (getattr(b, kind),)
        ]
        yield drawing.path(points, kind)
    yield drawing.text(WIDTH - RIGHT, top + 4, "lower line: p50; upper: p99", "soft", "end")


def _bars(timeline: Timeline, x: Scale, name: str, y: float) -> Iterator[str]:
    own = [fault for fault in timeline.faults if fault.name == name]
    for fault in own:
        begin, end = fault.begin_ns / 1e9, fault.healed_ns / 1e9
        tip = f"{name}, {begin:.2f} to {end:.2f} s"
        yield drawing.box(x(begin), y, x(end) - x(begin), 11, "bar", tip)
    yield drawing.text(x(own[-1].healed_ns / 1e9) + 5, y + 10, name)


# ---- violations ----


def _violations(results: Sequence[CheckResult], operations: Sequence[Operation]) -> Iterator[str]:
    findings = [(result, finding) for result in results for finding in result.findings]
    if not findings:
        return
    findings.sort(key=lambda each: each[1].verdict is not Verdict.INVALID)
    yield "<h2>Findings</h2>"
    if any(finding.story for _, finding in findings):
        yield _caption(_FINDINGS_KEY)
    by_line = {operation.invoke.line: operation for operation in operations}
    for at, (result, finding) in enumerate(findings):
        where = escape(f"{finding.key}: {finding.message}" if finding.key else finding.message)
        title = escape(f"{result.checker}, {finding.rule}")
        yield f"<p>{_badge(finding.verdict)} <b>{title}</b>: {where}</p>"
        shown = _operations_of(finding, by_line)
        if shown and at < DRAWN_MAX:
            yield f'<div class="wide">{_drawn(shown)}</div>'
        if finding.story:
            yield f"<pre>{escape(chr(10).join(finding.story))}</pre>"


def _operations_of(finding: Finding, by_line: Mapping[int, Operation]) -> list[Operation]:
    """Returns the operations that a finding's story mentions by line number."""
    lines = [int(match[1]) for line in finding.story if (match := _LINE.match(line))]
    return [by_line[line] for line in dict.fromkeys(lines) if line in by_line]


def _drawn(shown: Sequence[Operation]) -> str:
    """Draws one row per process, with a box from each invoke to its reply.

    Unknown outcomes extend to the edge.
    """
    rows = list(dict.fromkeys(o.invoke.process for o in sorted(shown, key=lambda o: o.start_ns)))
    first = min(o.start_ns for o in shown)
    ends = [o.end_ns for o in shown if o.end_ns != FOREVER]
    last = max([*ends, *(o.start_ns for o in shown)])
    x = Scale(first, last + (last - first) / 20 + 1, LEFT + 20, WIDTH - RIGHT)
    chunks = []
    for row, process in enumerate(rows):
        y = 8 + 34 * row
        chunks.append(drawing.line(LEFT, y + 11, WIDTH - RIGHT, y + 11))
        chunks.append(drawing.text(0, y + 15, f"process {process}", "soft"))
        for o in shown:
            if o.invoke.process != process:
                continue
            is_open = o.end_ns == FOREVER
            kind = "open" if is_open else "write" if o.is_write else "read"
            end = WIDTH - RIGHT if is_open else x(o.end_ns)
            chunks.append(drawing.box(x(o.start_ns), y, end - x(o.start_ns), 22, kind, _short(o)))
            is_late = x(o.start_ns) > WIDTH * 0.8
            at = (x(o.start_ns) - 4, "end") if is_late else (x(o.start_ns) + 4, "start")
            chunks.append(drawing.text(at[0], y + 15, _short(o), anchor=at[1]))
    y = 8 + 34 * len(rows)
    chunks += [
        drawing.text(x(first), y + 10, f"{first / 1e6:.3f} ms", "soft"),
        drawing.text(x(last), y + 10, f"{last / 1e6:.3f} ms", "soft", "end"),
    ]
    return drawing.figure(y + 18, "operations, from request to reply", chunks)


def _short(operation: Operation) -> str:
    """Returns a short label for an operation's box."""
    given = "" if operation.argument is None else f" {operation.argument}"
    answer = operation.ending.value
    if operation.is_ok and not operation.is_write:
        answer = "nothing" if operation.result is None else str(operation.result)
    at = "" if operation.revision is None else f" @{operation.revision}"
    return f"{operation.f}{given} → {answer}{at}"[:70]


# ---- the rest ----


def _by_fault(results: Sequence[CheckResult]) -> Iterator[str]:
    rows: list[dict[str, Any]] = [row for j in results for row in j.figures.get("by_fault", ())]
    if not rows:
        return
    names = ("began_ms", "lasted_ms", "without_write_ms", "recovery_ms", "operations", "p99_ms")
    titles = "start, s|duration, s|longest time without a write, ms|first write after healing, ms|operations"
    titles += "|p99 outside of elections, ms"
    heads = "".join(f'<th class="n">{head}</th>' for head in titles.split("|"))
    heads = f"<th>fault</th>{heads}<th>observed effect</th>"
    yield f'<h2>What each fault cost</h2>\n<div class="wide"><table><tr>{heads}</tr>'
    for row in rows:
        values = [row[name] for name in names]
        cells = [f'<td class="n">{value / 1000:.1f}</td>' for value in values[:2]]
        cells += [f'<td class="n">{"none" if value is None else f"{value:.0f}"}</td>' for value in values[2:]]
        cells.append(f"<td>{escape(row['evidence']) if row['proofs'] else 'none'}</td>")
        yield f"<tr><td class='word'>{escape(str(row['name']))}</td>{''.join(cells)}</tr>"
    yield "</table></div>"
    yield _caption(_FAULTS_KEY)


def _answers(operations: Sequence[Operation]) -> str:
    """Renders an HTML table that counts operations by kind and outcome, with a legend."""
    ends = Counter(
        (o.f, o.ending, "" if o.ending is Ending.CONDITION_NOT_MET else o.error or "") for o in operations
    )
    rows = "".join(
        f'<tr>{"".join(f"<td>{escape(word)}</td>" for word in words)}<td class="n">{count}</td></tr>'
        for words, count in sorted(ends.items())
    )
    heads = "<tr><th>operation</th><th>outcome</th><th>last error</th><th class='n'>count</th></tr>"
    seen = {ending for _, ending, _ in ends}
    key = "<br>".join(f"<b>{ending}</b>: {escape(_ENDINGS[ending])}" for ending in Ending if ending in seen)
    return f'<table>{heads}{rows}</table>\n<p class="soft">{key}</p>'


def _settings(settings: Mapping[str, Any]) -> str:
    values = {**settings, **settings.get("demands", {})}
    rows = "".join(
        f"<tr><td>{escape(label)}</td><td><code>{escape(_setting_text(values[name]))}</code></td></tr>"
        for name, label in _SETTINGS.items()
        if name in values
    )
    return f"<table>{rows}</table>"


def _setting_text(value: Any) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "not checked" if value is None else str(value).removesuffix(".0")
