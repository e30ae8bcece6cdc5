"""Planted bugs of the queues of changes. The simulator's profiles `queues` and `readers` find them."""

from __future__ import annotations

from tests.planted.planting import Bug, Edit

_QUEUE = "holdfast_node.cache.queues.change_queue"
_CONSUMING = "holdfast_node.cache.queues.consuming"
_RULE = "docs/internals/queues.md"

QUEUE_BUGS = (
    Bug(
        "queue-not-cut",
        "Both targets of a split get the whole queue of their source.",
        _RULE,
        "A split while changes are queued.",
        (Edit(_QUEUE, "self.records.cut(*span)", "self.records.cut(*EVERYWHERE)"),),
    ),
    Bug(
        "queue-not-joined",
        "The target of a merge gets only the queue of its first source.",
        _RULE,
        "A merge while changes are queued in the second source.",
        (
            Edit(
                _QUEUE,
                "        self.records = self.records.joined(",
                "        self.records = self.records if self.records.key_count else self.records.joined(",
            ),
        ),
    ),
    Bug(
        "queue-not-in-snapshot",
        "A state that is restored from a snapshot has its consumers, but not their queued changes.",
        _RULE,
        "A replica starts from a snapshot, or receives one, while changes are queued.",
        (
            Edit(
                "holdfast_node.cache.encoding.snapshot",
                "if part.discarded else queue.records",
                "if part.discarded else Pages()",
            ),
        ),
    ),
    Bug(
        "confirm-without-revision",
        "A confirmation removes all changes of its range, also those that came after the page.",
        _RULE,
        "A key is written between a page and its confirmation.",
        (
            Edit(
                _QUEUE,
                "_remove_up_to(self.records, span, revision)",
                "_remove_up_to(self.records, span, 2**63)",
            ),
        ),
    ),
    Bug(
        "evicted-value-dropped",
        "An eviction takes the key's write out of the queue of a consumer that stores.",
        _RULE,
        "A key is evicted before its write is taken.",
        (
            Edit(
                _QUEUE,
                "        if consumer.stores:\n",
                "        if consumer.stores:\n"
                "            from holdfast_node.cache.keyspace.history import EVICTED\n"
                "            [self.records.remove(each[1]) for each in changes if each[0] == EVICTED]\n",
            ),
        ),
    ),
    Bug(
        "last-value-not-passed",
        "An expiry or eviction replaces a queued write without keeping its value.",
        _RULE,
        "A key expires or is evicted before a consumer that does not store has taken its write.",
        (Edit(_QUEUE, "if kind == DELETED or before is None or", "if kind or before is None or"),),
    ),
    Bug(
        "old-receipt-marks-copy",
        "A receipt from before a queue started over marks its range as copied.",
        _RULE,
        "A queue overflows between a page and its confirmation.",
        (Edit(_QUEUE, "revision >= self.copy_revision\n", "revision >= min(0, self.copy_revision)\n"),),
    ),
    Bug(
        "late-refusal-hides-write",
        "A refusal sets a key's change aside, even if that is newer than the page.",
        _RULE,
        "A key is written between a page and the confirmation that refuses it.",
        (
            Edit(
                _CONSUMING,
                "space.pages, refusals, page.revision,",
                "space.pages, refusals, space.revision,",
            ),
        ),
    ),
    Bug(
        "retry-confirms-later-refusals",
        "The receipt of a page of refused changes also removes those that were set aside after the page.",
        _RULE,
        "Such a receipt is used late or twice.",
        (
            Edit(
                _QUEUE,
                "_remove_up_to(self.refused, span, revision)",
                "_remove_up_to(self.refused, span, 2**63)",
            ),
        ),
    ),
    Bug(
        "wait-ends-at-older-page",
        "A confirmation ends the waits for a key that has changed again, whatever their revisions.",
        _RULE,
        "A key is written between a page and its confirmation.",
        (Edit(_QUEUE, "refusal if page_revision >= revision and", "refusal if page_revision >= 0 and"),),
    ),
    Bug(
        "wait-ends-at-skipping-page",
        "A page that has skipped a refused key ends the wait for it, once the key has been written again.",
        _RULE,
        "A key is set aside when a page is taken, and is written before that page is confirmed.",
        (Edit(_QUEUE, "stores and revision >= self.replaced_revision:", "stores and revision >= 0:"),),
    ),
    Bug(
        "fill-over-refused-row",
        "A cached value is accepted for a key whose write is set aside.",
        _RULE,
        "The database refuses a row, and `Cached` misses its key.",
        (Edit(_CONSUMING, "if queue.refusal_of(step.key):", "if queue.refusal_of(b''):"),),
    ),
    Bug(
        "transaction-hides-write",
        "A transaction may write a key and then delete it or put a cached value.",
        _RULE,
        "Such a transaction: the write is acknowledged, but never queued.",
        (
            Edit(
                _CONSUMING, "_hidden_write(queue.consumer, steps)", "_hidden_write(queue.consumer, steps[:1])"
            ),
        ),
    ),
)

READER_BUGS = (
    Bug(
        "removal-swallowed",
        "A write replaces a queued removal without a mark.",
        _RULE,
        "A key is removed and written between two pages.",
        (Edit(_QUEUE, "if record[0] & _GONE:", "if record[0] & 0:"),),
    ),
    Bug(
        "refusal-ends-marks",
        "A confirmation ends the marks of a key that it refuses.",
        _RULE,
        "A marked key is written between a page and the confirmation that refuses it.",
        (Edit(_QUEUE, "elif key not in refusals:", "elif key not in ():"),),
    ),
    Bug(
        "marks-not-joined",
        "A merge loses the marks of its sources.",
        _RULE,
        "A merge while a marked write is queued.",
        (Edit(_QUEUE, "self.marks.joined(following.marks)", "type(self.marks)()"),),
    ),
    Bug(
        "restart-not-marked",
        "The increment of an absent key has no mark.",
        _RULE,
        "A counter is stored, evicted and incremented.",
        (
            Edit(
                "holdfast_node.cache.queues.counting",
                "counts.append(Count(queue, step.key, start, 0, premise))",
                "counts.extend(())",
            ),
        ),
    ),
    Bug(
        "leases-not-cut",
        "The targets of a split have no leases.",
        _RULE,
        "The second reader asks first after a split.",
        (Edit(_QUEUE, "self.leases.cut(span)", "type(self.leases)()"),),
    ),
    Bug(
        "former-reader-confirms",
        "A reader confirms a page although it has lost the lease.",
        _RULE,
        "A receipt is used after another reader has taken over.",
        (Edit(_CONSUMING, "if page.reader and is_of_page and", "if False and is_of_page and"),),
    ),
)
