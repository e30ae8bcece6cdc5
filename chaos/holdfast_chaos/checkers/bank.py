"""Bank accounts: transfers are atomic, and no money appears or disappears.

Promise: all accounts of a bank are in one shard, so a transaction changes two of them in one step, and a page
of a scan shows all of them at one moment. Rules:
- *total*: the sum of all accounts never changes, at any consistency level it is read;
- *accounts*: a read shows exactly the accounts of the bank;
- *overdrawn*: no balance is negative, unless the workload allows it;
- *balance*: in a LINEARIZABLE read each balance fits the transfers: all acknowledged ones are included, those
  that overlap the read or have an unknown outcome may be.

What it cannot see: two errors that cancel each other in the bounds of *balance*.

In the record: `transfer` of `{"from": a, "to": b, "amount": n}` and `read` of `{account: balance}`. The
header's settings `accounts` and `balance` name the accounts and the initial balance of each.
Source: Jepsen's bank workload; docs/internals/chaos.md#what-is-judged.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from holdfast_chaos.checkers.counter import Sums
from holdfast_chaos.history.operation import Operation, text_of
from holdfast_chaos.verdict import CheckResult, Finding, conclude


def check(
    operations: Iterable[Operation], accounts: Sequence[str], balance: int, *, overdraft: bool = False
) -> CheckResult:
    """Checks the balances in every read of every bank. Each key is one bank.

    Args:
        operations: The operations of a record.
        accounts: The names of the accounts, which are the same in every bank.
        balance: The initial balance of each account.
        overdraft: Whether a balance may be negative.
    """
    banks: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.f in ("transfer", "read"):
            banks.setdefault(operation.key or "", []).append(operation)
    violations: list[Finding] = []
    reads = 0
    for key, own in banks.items():
        sums = {account: Sums(_moves(own, account)) for account in accounts}
        for read in own:
            if read.f == "read" and read.is_ok:
                reads += 1
                violations += _check_read(key, read, sums, balance, overdraft=overdraft)
    return conclude("bank", violations=violations, stats={"banks": len(banks), "reads": reads})


def _moves(operations: Iterable[Operation], account: str) -> Iterator[tuple[Operation, int]]:
    for operation in operations:
        if operation.f == "transfer":
            amount = int(operation.argument["amount"])
            if operation.argument["from"] == account:
                yield operation, -amount
            if operation.argument["to"] == account:
                yield operation, amount


def _check_read(
    key: str, read: Operation, sums: dict[str, Sums], balance: int, *, overdraft: bool
) -> Iterator[Finding]:
    held: dict[str, int] = read.result
    story = (text_of(read),)
    if set(held) != set(sums):
        odd = ", ".join(sorted(set(held) ^ set(sums)))
        yield Finding(
            "accounts", f"the read must show exactly the bank's accounts; different: {odd}", key, story
        )
        return
    total, wanted = sum(held.values()), balance * len(sums)
    if total != wanted:
        yield Finding("total", f"the balances add up to {total} instead of {wanted}", key, story)
    for account, moved in sums.items():
        amount = held[account]
        if amount < 0 and not overdraft:
            yield Finding("overdrawn", f"{account} has a negative balance, {amount}", key, story)
        if read.level == "LINEARIZABLE":
            least, most = moved.bounds(read.start_ns, read.end_ns)
            if not least <= amount - balance <= most:
                message = (
                    f"{account} holds {amount}; the transfers allow {balance + least} to {balance + most}"
                )
                yield Finding("balance", message, key, story)
