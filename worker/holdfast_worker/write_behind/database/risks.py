"""Reports the risks in a table's schema, and rejects the table unless the job accepts them."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast_worker.connections import Unusable
from holdfast_worker.write_behind.database.dialect import Traits
from holdfast_worker.write_behind.mapping import RISKS, Mapping


def check(mapping: Mapping, traits: Traits, endangered: Sequence[str]) -> list[str]:
    """Raises Unusable if the table has a risk that the job has not accepted.

    For a job that predates these checks, it returns a warning for each risk instead. `endangered` names the
    tables of jobs that its statements may change through foreign keys.
    """
    removes, is_old = not mapping.only_updates, mapping.accepts is None
    causes = {
        "soft-deletes": removes and traits.soft_deletes and "turns a DELETE into an UPDATE",
        "hidden-rows": removes and traits.hides_rows and "has policies that may hide rows from the worker",
        "inheritance": traits.has_heirs and "has tables that inherit from it",
        # Other jobs refuse these at the write.
        "cascades": is_old and removes and endangered and f"cascades into {', '.join(endangered)}",
        "spreading-triggers": is_old and traits.interferes and "has triggers, rules or policies",
    }
    messages = {
        risk: f"table {mapping.label} {cause}, so {RISKS[risk]}" for risk, cause in causes.items() if cause
    }
    if refused := [risk for risk in messages if not mapping.allows(risk)]:
        options = " ".join(f"--accept {risk}" for risk in refused)
        raise Unusable(
            f"{'; '.join(messages[risk] for risk in refused)}. Change that, or give the job {options}"
        )
    return [f"{text} (risk {risk})" for risk, text in messages.items()] if is_old else []
