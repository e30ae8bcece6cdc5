"""`holdfast txn`: runs a transaction that is described in JSON, atomically and within one shard."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import click
from holdfast._shared.text_files import read_text

from holdfast_cli.commands import EXIT_ERROR, Options, dry_run_option, note, subcommand
from holdfast_cli.data import dry_runs, json_document, txn_spec
from holdfast_cli.data.client import call_cluster, client_options
from holdfast_cli.output import bytes_field, print_json

if TYPE_CHECKING:
    from holdfast import Step
    from holdfast.types import StepResult

    from holdfast_cli.data.txn_spec import Transaction

EXAMPLES = """
# Write a key if it still has revision 42, otherwise read it
$ echo '{"compares":  [{"key": "device/17", "revision": 42}],
         "then":      [{"put": {"key": "device/17", "value": "on", "ttl": "1h"}}],
         "otherwise": [{"get": {"key": "device/17"}}]}' | holdfast txn -

# Check the transaction in a file, then run it
$ holdfast txn swap.json --dry-run
$ holdfast txn swap.json
"""


def register(root: click.Group) -> None:
    subcommand(root, "txn", EXAMPLES)(txn)


@click.argument("spec", type=click.File("rb"))
@dry_run_option
@client_options
def txn(
    options: Options, spec: BinaryIO, dry_run: bool, namespace: str, session_file: Path | None
) -> None:  # fmt: skip
    """Runs a transaction described in a JSON file.

    If all `compares` in the file SPEC (- reads stdin) are true, the steps in `then` run. If not, the steps in
    `otherwise` run. The results are printed as JSON, and the exit code is 1 if a compare was false.

    The transaction is atomic, so all its keys must lie in one shard. A shard can be split at any time, and
    only the keys of one unit are guaranteed to stay together (see `holdfast namespace create --unit`).

    \b
    A compare has a key and either revision (0: no such key) or exists.
    A step is one of
      get        key
      put        key, value, ttl, previous; if_revision, if_absent or if_present
      delete     key, if_revision, previous
      increment  key, by, initial, minimum, maximum, ttl
      touch      key, ttl

    Binary keys and values are written base64:..., or in key_b64 and value_b64. A value that is not a string
    is stored as JSON.
    """  # noqa: D301 click keeps the line breaks after \b
    transaction = _read(spec)
    if dry_run:
        dry_runs.check_if_reachable(
            options, namespace, lambda client: dry_runs.try_transaction(options, client, transaction)
        )
        print_json(txn_spec.describe(transaction))
        note("dry run: nothing was changed")
        return
    result = call_cluster(
        options, namespace, session_file, lambda client: client.txn(*transaction), writes=True
    )
    done = transaction.then if result.succeeded else transaction.otherwise
    results = [
        _result_fields(step, step_result) for step, step_result in zip(done, result.results, strict=False)
    ]
    print_json({"succeeded": result.succeeded, "revision": result.revision, "results": results})
    if not result.succeeded:
        click.get_current_context().exit(EXIT_ERROR)


def _read(spec: BinaryIO) -> Transaction:
    """Reads a transaction from a file, or raises click.UsageError with the line of the mistake."""
    name = str(getattr(spec, "name", "<stdin>")).strip("<>")
    try:
        text = read_text(spec)
        document = json_document.read_json(text)
    except ValueError as error:
        raise click.UsageError(f"{name}: {error}") from None
    try:
        return txn_spec.parse(document)
    except txn_spec.SpecError as error:
        position = json_document.position_of(text, error.path)
        raise click.UsageError(f"{name}: {position}: {error}") from None


def _result_fields(step: Step, step_result: StepResult) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "step": step.kind,
        **bytes_field("key", step.key),
        "revision": step_result.revision,
    }
    if step.kind == "get":
        return {**fields, **bytes_field("value", step_result.value), "ttl_ms": step_result.ttl_ms}
    if step.return_previous:
        fields |= bytes_field("previous", step_result.value)
    if step.kind == "increment":
        fields["value"] = step_result.number
    if step.kind == "delete":
        fields["deleted"] = step_result.deleted
    return fields
