"""The messages between nodes, as plain values.

`codec.py` converts them to the format in proto/holdfast_raft/v1/peer.proto. The simulator passes them on
without encoding. Indexes and terms are those of Raft, and the name of a time ends with its unit.
"""

from __future__ import annotations

from typing import NamedTuple


class Append(NamedTuple):
    """A leader's request to append `entries`, each a (term, data), after (prev_index, prev_term)."""

    prev_index: int
    prev_term: int
    commit_index: int
    entries: tuple[tuple[int, bytes], ...]


class AppendReply(NamedTuple):
    """The reply to an Append.

    If `matched` is true, everything up to `index` is durable at the sender. Otherwise the leader must send
    from index + 1.
    """

    matched: bool
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used


class Vote(NamedTuple):
    """Asks for a vote in the message's term.

    `transfer` means that the current leader has asked the sender to take over.
    """

    last_index: int
    last_term: int
    transfer: bool


class VoteReply(NamedTuple):
    """The answer to a Vote in the message's term."""

    granted: bool


class PreVote(NamedTuple):
    """Asks whether the receiver would vote for the sender in next_term. Changes nothing at the receiver."""

    next_term: int
    last_index: int
    last_term: int


class PreVoteReply(NamedTuple):
    """The answer to a PreVote. The message's term is the voter's."""

    next_term: int
    granted: bool


class TermNotice(NamedTuple):
    """Tells the receiver that its term is too low. The message carries the current term."""


class TimeoutNow(NamedTuple):
    """The leader asks the receiver to start an election immediately."""


class SnapshotChunk(NamedTuple):
    """Chunk `number` (from 0) of the snapshot at (index, snapshot_term)."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    snapshot_term: int
    commit_index: int
    number: int
    data: bytes
    last: bool


class SnapshotReply(NamedTuple):
    """Acknowledges a snapshot's chunks up to `number`.

    Attributes:
        installed: Whether the complete snapshot is durable.
        refused: Whether the leader must restart the transfer.
    """

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    number: int
    installed: bool
    refused: bool


class Hurry(NamedTuple):
    """Asks the leader for prompt commit indexes, because somebody waits for the follower's state."""


class GroupPayload(NamedTuple):
    """Data for the owner of the receiving replica. Raft does not interpret it."""

    data: bytes


class ReplicaRetired(NamedTuple):
    """Reports that the sender has retired its replica of the group."""


class MatchNotice(NamedTuple):
    """Tells a follower the `index` that it acknowledged in this term, so it can detect lost entries."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used


class ReplicaCreated(NamedTuple):
    """Reports that the sender's replica now exists, so that it can count towards a majority."""


class CopyPull(NamedTuple):
    """Requests more data for a copy of the group. The sender need not be a member.

    The reply is a CopyChunk, CopyEntries or CopyRefused.

    Attributes:
        copy: The group that the copy will become, which identifies the copy.
        number, crc: Zeros request what follows (index, term): entries, or the first chunk of a snapshot if
            the log no longer holds them. Other values request chunk `number` of the snapshot at (index, term)
            with this CRC.
        bytes_max: The size limit for the entries.
    """

    copy: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    number: int
    crc: int
    bytes_max: int


class CopyChunk(NamedTuple):
    """Chunk `number` (from 0) of the snapshot at (index, snapshot_term) with this CRC.

    `behind_bytes` estimates how much is missing up to the sender's `commit_index`.
    """

    copy: int
    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    snapshot_term: int
    crc: int
    number: int
    data: bytes
    last: bool
    commit_index: int
    behind_bytes: int


class CopyEntries(NamedTuple):
    """The committed entries that follow (prev_index, prev_term), as in Append. There may be none.

    `has_leader` means that the sender leads or follows a leader, so its commit index is current.
    """

    copy: int
    prev_index: int
    prev_term: int
    entries: tuple[tuple[int, bytes], ...]
    commit_index: int
    behind_bytes: int
    has_leader: bool


class CopyRefused(NamedTuple):
    """Refuses a CopyPull. The copy should ask another node."""

    copy: int
    why: str


MessageBody = (
    Append
    | AppendReply
    | Vote
    | VoteReply
    | PreVote
    | PreVoteReply
    | TermNotice
    | MatchNotice
    | TimeoutNow
    | SnapshotChunk
    | SnapshotReply
    | Hurry
    | GroupPayload
    | ReplicaRetired
    | ReplicaCreated
    | CopyPull
    | CopyChunk
    | CopyEntries
    | CopyRefused
)


class RaftMessage(NamedTuple):
    """A message of one group, with the sender's term at the time when it was created."""

    group: int
    term: int
    body: MessageBody


class Heartbeat(NamedTuple):
    """The part of a Heartbeats message for one group; see peer.proto."""

    group: int
    term: int
    commit_index: int
    quorum_age_ms: int


class Heartbeats(NamedTuple):
    """A message with the heartbeats of all groups that the sender leads, one tuple per field.

    `leased` lists the groups that ask for a promise (consensus/reads/leases.py).
    """

    sent_at_ns: int
    echo_ns: int
    wall_ms: int
    groups: tuple[int, ...]
    terms: tuple[int, ...] = ()
    commit_indexes: tuple[int, ...] = ()
    quorum_ages_ms: tuple[int, ...] = ()
    leased: tuple[int, ...] = ()


class HeartbeatReplies(NamedTuple):
    """The reply to Heartbeats. peer.proto describes all fields.

    Attributes:
        accepted: The groups that follow the leader.
        others: The other groups with their higher term, or with term 0 if there is no such replica.
        promise_ms: The length of the promise to the accepted groups that asked for one.
    """

    echo_ns: int
    sent_at_ns: int
    wall_ms: int
    accepted: tuple[int, ...]
    others: tuple[tuple[int, int], ...]
    promise_ms: int = 0
    reached_nodes: int = 0
    is_unfit: bool = False


class Appends(NamedTuple):
    """A message that batches the appends of several groups (peer.proto). It must not change once sent."""

    heads: list[int]
    commands: list[bytes]


class AppendsReply(NamedTuple):
    """A positive AppendReply for each of several groups; see peer.proto."""

    rows: list[int]


def append_of(
    group: int, term: int, prev_index: int, prev_term: int, commit_index: int, commands: list[bytes]
) -> RaftMessage:
    """Returns the Append message that is equivalent to a row of Appends."""
    entries = tuple([(term, command) for command in commands])
    return RaftMessage(group, term, Append(prev_index, prev_term, commit_index, entries))


def append_reply_of(group: int, term: int, index: int) -> RaftMessage:
    """Returns the AppendReply message that is equivalent to a row of AppendsReply."""
    return RaftMessage(group, term, AppendReply(matched=True, index=index))


class Commits(NamedTuple):
    """A one-way message with the commit indexes that no append has carried, as (group, term, index)."""

    wall_ms: int
    groups: tuple[tuple[int, int, int], ...]


class ReadRound(NamedTuple):
    """Asks for the proofs that linearizable reads need. Each row is a group and the sender's term in it.

    Attributes:
        nonce: higher than that of any earlier round of the sending process.
        led: the groups that the sender leads. The receiver confirms those in which it has the same term.
        followed: the groups that the receiver leads. It answers with their commit indexes.
    """

    nonce: int
    led: list[int]
    followed: list[int]


class ReadRoundReply(NamedTuple):
    """The reply to some or all rows of a ReadRound.

    Attributes:
        confirmed: The led groups in which the sender has the requested term.
        others: Rows of group and term for the other led groups. The term is 0 if there is no such replica.
        indexes: Rows of group, term and commit index for followed groups. The index is 0 if the sender does
            not lead.
    """

    nonce: int
    confirmed: list[int]
    others: list[int]
    indexes: list[int]


class NodePayload(NamedTuple):
    """Data for the owner of the receiving node. Raft does not interpret it."""

    data: bytes


NodeMessage = (
    Appends
    | AppendsReply
    | Heartbeats
    | HeartbeatReplies
    | Commits
    | ReadRound
    | ReadRoundReply
    | NodePayload
)
PeerMessage = RaftMessage | NodeMessage
