package holdfast

import (
	"container/list"
	"crypto/rand"
	"time"
)

// writeLog gives out the sequences of the session, and knows which writes may still be retried.
type writeLog struct {
	sessionID    []byte
	lastSequence uint64
	open         *list.List // of *call, by ascending sequence
}

func newWriteLog() writeLog {
	sessionID := make([]byte, 16)
	rand.Read(sessionID)
	return writeLog{sessionID: sessionID, open: list.New()}
}

func (w *writeLog) nextSequence() uint64 {
	w.lastSequence++
	return w.lastSequence
}

// answeredBelow returns the lowest sequence whose record the shards must keep.
func (w *writeLog) answeredBelow() uint64 {
	if oldest := w.open.Front(); oldest != nil {
		return oldest.Value.(*call).operation.Sequence
	}
	return w.lastSequence + 1
}

// remove gives up the identity of a write. If it is sent again, it is another write.
func (w *writeLog) remove(k *call) {
	if k.logEntry != nil {
		w.open.Remove(k.logEntry)
		k.logEntry = nil
	}
}

// identify gives a write its sequence and time limit, unless an earlier attempt has done so.
func (c *Client) identify(k *call) {
	if k.logEntry != nil {
		return
	}
	k.operation.Sequence = c.writes.nextSequence()
	k.operation.NotAfterMs = c.clockOf(k.shard).at(k.deadline)
	k.origin = c.session.origin
	k.logEntry = c.writes.open.PushBack(k)
}

// clock estimates the time of a Raft group from one of its answers. The zero value is the local wall clock.
type clock struct {
	stampMs    uint64
	receivedAt time.Time
}

func (c clock) isKnown() bool { return c.stampMs != 0 }

// at returns the group's time at a local time, in ms since 1970.
func (c clock) at(local time.Time) uint64 {
	if !c.isKnown() {
		return uint64(local.UnixMilli())
	}
	return uint64(int64(c.stampMs) + local.Sub(c.receivedAt).Milliseconds())
}

func (c *Client) clockOf(of *shard) clock {
	if of != nil && of.clock.isKnown() {
		return of.clock
	}
	return c.clock
}

// setClock records the time that an answer has reported. The shard may be nil.
func (c *Client) setClock(of *shard, stampMs uint64, now time.Time) {
	if stampMs == 0 {
		return
	}
	c.clock = clock{stampMs: stampMs, receivedAt: now}
	if of != nil {
		of.clock = c.clock
	}
}
