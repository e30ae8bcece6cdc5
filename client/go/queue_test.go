package holdfast

import (
	"testing"
	"time"
)

func TestAFrameIsBoundedAndShardsTakeTurns(t *testing.T) {
	var q queue
	for range 2 * maxFrameOperations {
		q.add(&call{size: 1}, laneKey{group: 1})
	}
	large := &call{size: maxFrameBytes + 1}
	q.add(large, laneKey{group: 2})
	forwarded := &call{size: 1}
	q.add(forwarded, laneKey{group: 2, forward: true})

	equal(t, "the size of the first frame", len(q.take(nil, false)), maxFrameOperations)
	for _, want := range []*call{large, forwarded} {
		taken := q.take(nil, false)
		equal(t, "the size of the frame", len(taken), 1)
		equal(t, "its call", taken[0], want)
	}
	equal(t, "the size of the last frame", len(q.take(nil, false)), maxFrameOperations)
	equal(t, "being empty", q.isEmpty(), true)
}

func TestTheBacklogRefusesOnlyCallsThatWouldWaitInVain(t *testing.T) {
	began := time.Now()
	var b backpressure
	b.waiting.Store(20_000)
	isAdmitted := func(after, timeout time.Duration) bool { return b.hasRoom(began.Add(after), timeout, 100) }
	equal(t, "admitting a burst", isAdmitted(0, 30*time.Second), true)
	equal(t, "admitting it while connecting", isAdmitted(time.Second, 30*time.Second), true)
	equal(t, "admitting it while its start slows the client", isAdmitted(time.Second, 5*time.Second), true)
	equal(t, "admitting a burst of large values", b.hasRoom(began.Add(time.Second), 5*time.Second, 100_000), false)
	b.served.Store(4000)
	equal(t, "admitting a patient call", isAdmitted(2*time.Second, 30*time.Second), true)
	equal(t, "admitting a hurried call", isAdmitted(2*time.Second, 5*time.Second), false)
	equal(t, "admitting after a pause of the callers", isAdmitted(5*time.Second, 5*time.Second), false)
	b.waiting.Store(maxBacklog)
	equal(t, "admitting beyond the bound", isAdmitted(5*time.Second, time.Hour), false)
	b.waiting.Store(freeBacklog - 1)
	equal(t, "admitting into a short backlog", isAdmitted(5*time.Second, time.Millisecond), true)
}

func TestAPauseOfTheProcessBlamesNoNode(t *testing.T) {
	now := time.Now()
	var l liveness
	equal(t, "pinging", l.startPing(now, awaiting), true)
	l.excuse(time.Minute)
	equal(t, "giving up after the pause", l.isLost(now.Add(time.Minute), awaiting, 0), false)
	equal(t, "giving up later", l.isLost(now.Add(time.Minute+pongWait), awaiting, 0), true)
}
