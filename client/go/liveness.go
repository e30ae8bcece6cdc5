package holdfast

import "time"

const (
	pingAfter      = 200 * time.Millisecond
	pongWait       = 500 * time.Millisecond
	maxPongWait    = maxCallTime // so that a message may take as long as its call allows
	idlePingAfter  = 2 * time.Second
	idlePongWait   = 2 * time.Second  // longer, because all watches at the node then have to move
	keepAliveAfter = 10 * time.Second // on an unused stream
	lossesExpireIn = 10 * time.Second
	// bytesPerRoundTrip is the least that flow control lets a client send: half of a node's window.
	bytesPerRoundTrip = 128 << 10
)

// reliance is how much the client depends on a node at the moment.
type reliance int

const (
	unused   reliance = iota
	watched           // the node serves calls that may be silent for long
	awaiting          // the node owes answers
)

// liveness decides when a silent node gets a ping, and when it is given up. A node that answers pings is kept, however
// long its results take. It reads no clock.
type liveness struct {
	silentSince time.Time
	pingedAt    time.Time     // zero: no pong is due
	roundTrip   time.Duration // the latest, which includes the time in queues
	fastestTrip time.Duration
	losses      int // each doubles the wait
	lossesAt    time.Time
}

func (l *liveness) awaitsPong() bool { return !l.pingedAt.IsZero() }

// expect records that a node which owed nothing now owes an answer.
func (l *liveness) expect(now time.Time) {
	if !l.awaitsPong() {
		l.silentSince = now
	}
}

// hear records a message of the node.
func (l *liveness) hear(now time.Time, isPong bool) {
	if isPong && l.awaitsPong() {
		l.roundTrip = now.Sub(l.pingedAt)
		l.fastestTrip = min(l.fastestTrip, l.roundTrip)
	}
	l.silentSince = now
	l.pingedAt = time.Time{}
	if l.losses > 0 && now.Sub(l.lossesAt) > lossesExpireIn+l.wait() {
		l.losses = 0
	}
}

// allowFor lengthens the wait after so many streams were given up in a row. They may only have been slow.
func (l *liveness) allowFor(losses int, now time.Time) {
	if losses > 0 && losses >= l.losses {
		l.losses = losses
		l.lossesAt = now
	}
}

// excuse does not count a time in which this process did not run.
func (l *liveness) excuse(pause time.Duration) {
	if l.awaitsPong() {
		l.pingedAt = l.pingedAt.Add(pause)
	}
}

func (l *liveness) wait() time.Duration {
	return min(max(pongWait, 4*l.roundTrip)<<min(l.losses, 11), maxPongWait)
}

// startPing reports whether a ping must be sent now.
func (l *liveness) startPing(now time.Time, need reliance) bool {
	limit := [...]time.Duration{unused: keepAliveAfter, watched: idlePingAfter, awaiting: pingAfter}[need]
	if now.Sub(l.silentSince) < limit || l.awaitsPong() {
		return false
	}
	l.pingedAt = now
	return true
}

// isLost reports whether the node must be given up. A ping waits behind the bytes that the node has not read yet.
func (l *liveness) isLost(now time.Time, need reliance, unreadBytes int64) bool {
	wait := l.wait() + time.Duration(unreadBytes/bytesPerRoundTrip)*l.fastestTrip
	if need != awaiting {
		wait = max(wait, idlePongWait)
	}
	return l.awaitsPong() && now.Sub(l.pingedAt) >= wait
}
