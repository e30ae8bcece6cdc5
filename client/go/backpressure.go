package holdfast

import (
	"sync"
	"sync/atomic"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	freeBacklog = 4096 // so many calls may wait, whatever the rate
	maxBacklog  = 250_000
	rateWindow  = 2 * time.Second
	// assumedBytesPerSecond stands for the cluster's rate until that is known. A call counts with callBytes more.
	assumedBytesPerSecond = 50 << 20
	callBytes             = 1 << 10

	backlogMessage = "more calls wait in this client than the cluster serves in time: make fewer calls, or allow more time"
)

// backpressure counts the calls that wait in the client, and refuses new ones that would wait in vain. It does not need
// Client.mu, so a flood of refusals does not hold up the calls that are being served.
//
// It measures the rate only during a congestion. At other times that would be the callers' rate, not the cluster's.
type backpressure struct {
	waiting     atomic.Int64
	served      atomic.Int64 // since measuredSince
	isCongested atomic.Bool

	mu             sync.Mutex
	congestedSince time.Time
	congestedAt    time.Time // when a new call last found the backlog long
	measuredSince  time.Time
}

// admit counts a new call as waiting, or refuses it.
func (b *backpressure) admit(k *call) *Error {
	isQuiet := b.waiting.Load() < freeBacklog && !b.isCongested.Load()
	if !isQuiet && !k.isUrgent && !b.hasRoom(time.Now(), k.deadline.Sub(k.began), k.size) {
		return &Error{Reason: pb.Reason_REASON_BUSY, Outcome: Refused, Message: backlogMessage}
	}
	b.setWaiting(k, true)
	return nil
}

// hasRoom reports whether a call with this timeout and size would wait for at most half of it.
func (b *backpressure) hasRoom(now time.Time, timeout time.Duration, size int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	waiting := b.waiting.Load()
	if waiting < freeBacklog {
		if now.Sub(b.congestedAt) > rateWindow {
			b.isCongested.Store(false)
		}
		return true
	}
	b.noteCongestion(now)
	rate := float64(b.served.Load()) / now.Sub(b.measuredSince).Seconds()
	// The beginning of a burst says little: the client may still be connecting, and new goroutines take the CPU.
	if now.Sub(b.congestedSince) <= timeout/4 {
		rate = assumedBytesPerSecond / float64(callBytes+size)
	}
	return waiting < maxBacklog && float64(waiting) <= rate*(timeout/2).Seconds()
}

func (b *backpressure) noteCongestion(now time.Time) {
	if !b.isCongested.Swap(true) {
		b.congestedSince = now
		b.measuredSince = now
		b.served.Store(0)
	}
	b.congestedAt = now
	if measured := now.Sub(b.measuredSince); measured > rateWindow {
		b.measuredSince = now.Add(-measured / 2)
		b.served.Add(-b.served.Load() / 2)
	}
}

// setWaiting records whether a call waits in the client.
func (b *backpressure) setWaiting(k *call, isWaiting bool) {
	switch {
	case isWaiting && !k.isWaiting:
		b.waiting.Add(1)
	case !isWaiting && k.isWaiting:
		b.waiting.Add(-1)
	}
	k.isWaiting = isWaiting
}
