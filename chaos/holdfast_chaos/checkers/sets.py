"""Sets that only grow: acknowledged elements stay, and nothing else appears.

Promise: an acknowledged element is in the set exactly once, for ever. Rules:
- *lost*: it is in every LINEARIZABLE read that begins after its acknowledgement;
- *gone*: an element that a LINEARIZABLE read showed is in every later one;
- *never added*, *refused*, *from the future*: each element was added by a client, the addition was not
  refused, and it had begun before the read ended;
- *twice*: no read shows an element twice (a retry that was applied again).

What it cannot see: elements that were acknowledged after the last LINEARIZABLE read began. The run is VOID
then.

In the record: `add` of an element, and `read` of the list of all elements.
Source: docs/internals/chaos.md#what-is-judged; Jepsen's set-full.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

from holdfast_chaos.history.operation import Operation, text_of
from holdfast_chaos.history.record import Type
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(operations: Iterable[Operation]) -> CheckResult:
    """Checks that every set keeps its acknowledged elements and gains no others."""
    sets: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.f in ("add", "read"):
            sets.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    reads = missing = 0
    for key, own in sets.items():
        done = [o for o in own if o.f == "read" and o.is_ok]
        reads += len(done)
        last = max((o.start_ns for o in done if o.level == "LINEARIZABLE"), default=-1)
        missing += sum(o.f == "add" and o.is_ok and o.end_ns >= last for o in own)
        violations += _unexpected_elements(key, own, done)
        violations += _losses(key, own, done)
    # An element that no read could have missed proves nothing.
    unread = [Finding("no final read", f"no read covers {missing} of the acknowledged elements")] * (
        missing > 0
    )
    stats = {"sets": len(sets), "reads": reads}
    return conclude("set", violations=violations, missing=unread, stats=stats)


def _unexpected_elements(key: str, own: list[Operation], reads: list[Operation]) -> Iterator[Finding]:
    adds: dict[Any, list[Operation]] = {}
    for operation in own:
        if operation.f == "add":
            adds.setdefault(operation.argument, []).append(operation)
    fine: set[Any] = set()  # elements with a verified origin, which are valid in later reads too
    reported: set[tuple[str, Any]] = set()
    for read in sorted(reads, key=lambda read: read.end_ns):
        fresh = set(read.result) - fine
        odd = [(element, *_origin(read, adds.get(element, []))) for element in sorted(fresh, key=str)]
        if len(read.result) != len(set(read.result)):
            counts = Counter(read.result).items()
            odd += [
                (element, "twice", f"it is in the set {times} times")
                for element, times in counts
                if times > 1
            ]
        fine |= fresh - {element for element, rule, _ in odd if rule not in ("", "twice")}
        for element, rule, why in odd:
            if rule and (rule, element) not in reported:
                reported.add((rule, element))
                story = tuple(text_of(operation) for operation in (*adds.get(element, [])[:3], read))
                yield Finding(rule, f"{element!r} was read, but {why}", key, story)


def _origin(read: Operation, adds: list[Operation]) -> tuple[str, str]:
    """Returns the rule that an element of a read breaks and the reason, or two empty strings."""
    begun = [add for add in adds if add.outcome is not Type.FAIL]
    if not adds:
        return "never added", "no client added it"
    if not begun:
        return "refused", "its add was refused"
    if all(add.start_ns > read.end_ns for add in begun):
        return "from the future", "its addition had not begun yet"
    return "", ""


def _losses(key: str, own: list[Operation], reads: list[Operation]) -> Iterator[Finding]:
    """Finds elements that were acknowledged or read, but are missing from a later read."""
    strong = [read for read in reads if read.level == "LINEARIZABLE"]
    edges = [(o.start_ns, 0, i) for i, o in enumerate(strong)]
    sources = [o for o in own if (o.f == "add" and o.is_ok)] + strong
    edges += [(o.end_ns, 1, i) for i, o in enumerate(sources)]
    known: dict[Any, Operation] = {}
    for _, is_end, i in sorted(edges):
        if is_end:
            source = sources[i]
            shown = (source.argument,) if source.f == "add" else set(source.result).difference(known)
            for element in shown:
                known.setdefault(element, source)
            continue
        gone = known.keys() - set(strong[i].result)
        for element in sorted(gone, key=str):
            source = known.pop(element)  # reported once
            rule = "lost" if source.f == "add" else "gone"
            story = (text_of(source), text_of(strong[i]))
            yield Finding(rule, f"{element!r} was in the set, but a later read does not show it", key, story)
