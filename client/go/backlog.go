package holdfast

import (
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	freeBacklog = 4096 // so many calls may wait, whatever the rate
	maxBacklog  = 250_000
	rateWindow  = 2 * time.Second
)

// backlog counts the calls that wait in the client, and refuses new ones that would wait in vain.
//
// It measures the rate only during a congestion. At other times that would be the callers' rate, not the cluster's.
type backlog struct {
	waiting int

	congestedSince time.Time
	congestedAt    time.Time // when a new call last found the backlog long
	measuredSince  time.Time
	served         int // since measuredSince
}

// admit returns an error if a call with so much time had better not wait.
func (b *backlog) admit(now time.Time, timeout time.Duration) *Error {
	if b.waiting < freeBacklog {
		return nil
	}
	b.noteCongestion(now)
	// The first moments of a burst say little, because the client may still be connecting.
	isMeasured := now.Sub(b.congestedSince) > timeout/20
	servable := float64(b.served) * (timeout / 2).Seconds() / now.Sub(b.measuredSince).Seconds()
	if b.waiting >= maxBacklog || isMeasured && float64(b.waiting) > servable {
		return refusal(pb.Reason_REASON_BUSY,
			"%d calls wait in this client, more than the cluster serves in time: make fewer calls, or allow more time", b.waiting)
	}
	return nil
}

func (b *backlog) noteCongestion(now time.Time) {
	if now.Sub(b.congestedAt) > rateWindow {
		b.congestedSince = now
		b.measuredSince = now
		b.served = 0
	}
	b.congestedAt = now
	if measured := now.Sub(b.measuredSince); measured > rateWindow {
		b.measuredSince = now.Add(-measured / 2)
		b.served /= 2
	}
}

// setWaiting records whether a call waits in the client.
func (b *backlog) setWaiting(k *call, isWaiting bool) {
	switch {
	case isWaiting && !k.isWaiting:
		b.waiting++
	case !isWaiting && k.isWaiting:
		b.waiting--
	}
	k.isWaiting = isWaiting
}
