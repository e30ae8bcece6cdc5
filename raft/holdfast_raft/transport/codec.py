"""Converts messages between nodes to bytes and back (proto/holdfast_raft/v1/peer.proto).

Each message is encoded as an envelope of its own. In protobuf, joined envelopes are one envelope with all
their messages. So a message is encoded once for all receivers, its size is known when it is queued, and
packing joins bytes.

Invariant: decode(join(encode(m) for m in messages)) returns the same messages in the same order.

The transport limits the size before it calls `decode`, and checks the sender's identity.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from google.protobuf.message import DecodeError

from holdfast_raft.transport import messages as m
from holdfast_raft.transport import round_codec
from holdfast_raft.transport.handshake_codec import WireError
from holdfast_raft.transport.messages import PeerMessage
from holdfast_raft.v1 import peer_pb2 as pb

_new = tuple.__new__
"""Makes a named tuple in half the time of its constructor."""

_PLAIN_KINDS: dict[str, type[Any]] = {
    "vote": m.Vote,
    "vote_reply": m.VoteReply,
    "pre_vote": m.PreVote,
    "pre_vote_reply": m.PreVoteReply,
    "term_notice": m.TermNotice,
    "timeout_now": m.TimeoutNow,
    "snapshot_chunk": m.SnapshotChunk,
    "snapshot_reply": m.SnapshotReply,
    "group_payload": m.GroupPayload,
    "replica_retired": m.ReplicaRetired,
    "replica_created": m.ReplicaCreated,
    "copy_pull": m.CopyPull,
    "copy_chunk": m.CopyChunk,
    "copy_refused": m.CopyRefused,
    "node_payload": m.NodePayload,
}
"""The messages whose fields have the same names in peer.proto.

The frequent messages have functions of their own, which are faster.
"""


# --- encoding ------------------------------------------------------------------------------


def encode(message: PeerMessage) -> bytes:
    """Encodes the message as an envelope of its own."""
    if type(message) is m.ReadRound or type(message) is m.ReadRoundReply:
        return round_codec.encode_round(message)
    envelope = pb.Envelope()
    wire = envelope.messages.add()
    if isinstance(message, m.RaftMessage):
        wire.group, wire.term, body = message
        _WRITERS[type(body)](wire, body)
    else:
        _WRITERS[type(message)](wire, message)
    return envelope.SerializeToString()


def _write_append(wire: pb.Message, body: m.Append) -> None:
    append = wire.append
    # Assigning a field, even to zero, makes the submessage present. Without fields it needs SetInParent.
    append.prev_index, append.prev_term, append.commit_index, entries = body
    add = append.entries.add
    for each in entries:
        entry = add()  # keywords take twice as long
        entry.term, entry.data = each


def _write_append_reply(wire: pb.Message, body: m.AppendReply) -> None:
    reply = wire.append_reply
    reply.matched, reply.index = body


def _write_match_notice(wire: Any, notice: m.MatchNotice) -> None:
    wire.match_notice.index = notice.index


def _write_hurry(wire: pb.Message, _: m.Hurry) -> None:
    wire.index_request.SetInParent()


def _write_heartbeats(wire: pb.Message, message: m.Heartbeats) -> None:
    beats = wire.heartbeats
    beats.sent_at_ns, beats.echo_ns, beats.wall_ms = message[:3]
    beats.groups.extend(message.groups)
    beats.terms.extend(message.terms)
    beats.commit_indexes.extend(message.commit_indexes)
    beats.quorum_ages_ms.extend(message.quorum_ages_ms)
    beats.leased.extend(message.leased)


def _write_appends(wire: pb.Message, message: m.Appends) -> None:
    appends = wire.appends
    appends.heads.extend(message.heads)
    appends.commands.extend(message.commands)


def _write_appends_reply(wire: pb.Message, message: m.AppendsReply) -> None:
    wire.appends_reply.rows.extend(message.rows)


def _write_commits(wire: pb.Message, message: m.Commits) -> None:
    beats = wire.heartbeats
    beats.only_commits, beats.wall_ms = True, message.wall_ms
    if message.groups:
        groups, terms, commit_indexes = zip(*message.groups, strict=True)
        beats.groups.extend(groups)
        beats.terms.extend(terms)
        beats.commit_indexes.extend(commit_indexes)
        beats.quorum_ages_ms.extend([0] * len(groups))


def _write_heartbeat_replies(wire: pb.Message, message: m.HeartbeatReplies) -> None:
    replies = wire.heartbeat_replies
    replies.echo_ns, replies.sent_at_ns, replies.wall_ms = message[:3]
    replies.promise_ms = message.promise_ms
    replies.reached_nodes = message.reached_nodes
    replies.is_unfit = message.is_unfit
    replies.groups.extend(message.accepted)
    for group, term in message.others:
        replies.others.add(group=group, term=term)


def _write_copy_entries(wire: pb.Message, body: m.CopyEntries) -> None:
    copy = wire.copy_entries
    copy.copy, copy.prev_index, copy.prev_term = body.copy, body.prev_index, body.prev_term
    copy.commit_index, copy.behind_bytes = body.commit_index, body.behind_bytes
    copy.has_leader = body.has_leader
    add = copy.entries.add
    for term, data in body.entries:
        add(term=term, data=data)


def _plain_writer(field: str) -> Callable[[pb.Message, Any], None]:
    def write(wire: pb.Message, body: Any) -> None:
        target = getattr(wire, field)
        target.SetInParent()
        for name, value in zip(body._fields, body, strict=True):
            setattr(target, name, value)

    return write


_WRITERS: dict[type, Callable[[pb.Message, Any], None]] = {
    **{kind: _plain_writer(field) for field, kind in _PLAIN_KINDS.items()},
    m.Append: _write_append,
    m.AppendReply: _write_append_reply,
    m.MatchNotice: _write_match_notice,
    m.Hurry: _write_hurry,
    m.CopyEntries: _write_copy_entries,
    m.Appends: _write_appends,
    m.AppendsReply: _write_appends_reply,
    m.Heartbeats: _write_heartbeats,
    m.HeartbeatReplies: _write_heartbeat_replies,
    m.Commits: _write_commits,
}


# --- decoding ------------------------------------------------------------------------------


def decode(data: bytes) -> list[PeerMessage]:
    """Decodes the messages of an envelope, in order.

    Raises:
        WireError: not an envelope, or it contains a hello or an unknown kind of message.
    """
    if read := round_codec.SMALL_READERS.get((data[: round_codec.HEAD_BYTES], len(data))):
        return [read(data[round_codec.HEAD_BYTES :])]
    try:
        envelope = pb.Envelope.FromString(data)
    except DecodeError as error:
        raise WireError(f"not an envelope: {error}") from None
    if envelope.HasField("hello"):
        raise WireError("a hello after the first message")
    decoded: list[PeerMessage] = []
    for wire in envelope.messages[:]:  # protobuf's lists are slow to iterate
        kind = wire.WhichOneof("kind")
        if kind is None:
            raise WireError("a kind of message that this version does not know")
        if kind in _NODE_READERS:
            decoded.append(_NODE_READERS[kind](getattr(wire, kind)))
        else:
            body = _GROUP_READERS[kind](getattr(wire, kind))
            decoded.append(_new(m.RaftMessage, (wire.group, wire.term, body)))
    return decoded


def _read_append(wire: pb.Append) -> m.Append:
    entries = tuple([(entry.term, entry.data) for entry in wire.entries[:]])
    return _new(m.Append, (wire.prev_index, wire.prev_term, wire.commit_index, entries))


def _read_copy_entries(wire: pb.CopyEntries) -> m.CopyEntries:
    entries = tuple([(entry.term, entry.data) for entry in wire.entries])
    return m.CopyEntries(
        wire.copy, wire.prev_index, wire.prev_term, entries, wire.commit_index, wire.behind_bytes,
        wire.has_leader,
    )  # fmt: skip


def _read_heartbeats(wire: pb.Heartbeats) -> m.Heartbeats | m.Commits:
    columns = wire.groups[:], wire.terms[:], wire.commit_indexes[:], wire.quorum_ages_ms[:]
    if len(set(map(len, columns))) != 1:
        raise WireError("heartbeats with columns of different lengths")
    if wire.only_commits:
        return m.Commits(wire.wall_ms, tuple(zip(*columns[:3], strict=True)))
    return m.Heartbeats(wire.sent_at_ns, wire.echo_ns, wire.wall_ms, *map(tuple, (*columns, wire.leased[:])))


def _read_appends(wire: pb.Appends) -> m.Appends:
    heads, commands = wire.heads[:], wire.commands[:]
    if len(heads) % 6 or sum(heads[5::6]) != len(commands):
        raise WireError("appends whose rows do not fit their entries")
    return _new(m.Appends, (heads, commands))


def _read_appends_reply(wire: pb.AppendsReply) -> m.AppendsReply:
    if len(rows := wire.rows[:]) % 4:
        raise WireError("a reply to appends with an incomplete row")
    return _new(m.AppendsReply, (rows,))


def _read_heartbeat_replies(wire: pb.HeartbeatReplies) -> m.HeartbeatReplies:
    others = tuple([(other.group, other.term) for other in wire.others[:]])
    times = wire.echo_ns, wire.sent_at_ns, wire.wall_ms
    accepted = tuple(wire.groups[:])
    return m.HeartbeatReplies(*times, accepted, others, wire.promise_ms, wire.reached_nodes, wire.is_unfit)


def _plain_reader(kind: type[Any]) -> Callable[[Any], Any]:
    return lambda wire: kind(*(getattr(wire, name) for name in kind._fields))


_NODE_READERS: dict[str, Callable[[Any], PeerMessage]] = {
    "appends": _read_appends,
    "appends_reply": _read_appends_reply,
    "heartbeats": _read_heartbeats,
    "heartbeat_replies": _read_heartbeat_replies,
    **round_codec.READERS,
    "node_payload": _plain_reader(m.NodePayload),
}

_GROUP_READERS: dict[str, Callable[[Any], m.MessageBody]] = {
    **{field: _plain_reader(kind) for field, kind in _PLAIN_KINDS.items() if field not in _NODE_READERS},
    "append": _read_append,
    "append_reply": lambda w: _new(m.AppendReply, (w.matched, w.index)),
    "match_notice": lambda w: m.MatchNotice(w.index),
    "index_request": lambda _: m.Hurry(),
    "copy_entries": _read_copy_entries,
}
