package holdfast

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// provenMillisecond allows for a node's clock that runs faster than ours by 0.1 %, the most that two slewing NTP
	// daemons cause.
	provenMillisecond = 999 * time.Microsecond
	// A call is replaced after maxCallAge, so that this allowance stays small. If its proofs are older than
	// usualProofAge, it is replaced after minCallAge, because it may have arrived late, or its node may be behind.
	minCallAge    = 5 * time.Second
	maxCallAge    = time.Minute
	usualProofAge = 750 * time.Millisecond

	minWatchPause = 100 * time.Millisecond
	maxWatchPause = 5 * time.Second
)

// proof stands for a run of changes without a gap. It vouches for the entries that were read during that run.
type proof struct {
	provenAt atomic.Pointer[time.Time]
}

// time returns until when all acknowledged changes have been applied. The proof may be nil.
func (p *proof) time() time.Time {
	if p == nil || p.provenAt.Load() == nil {
		return time.Time{}
	}
	return *p.provenAt.Load()
}

// nearWatch applies the changes of one prefix to the near cache.
type nearWatch struct {
	cache      *nearCache
	prefix     string
	withValues bool
	proof      atomic.Pointer[proof] // nil: no watch is in place
}

func (w *nearWatch) run() {
	c := w.cache.client
	for failures := 0; ; failures++ {
		began := time.Now()
		failure := w.follow()
		w.reset()
		if time.Since(began) > maxCallAge {
			failures = 0
		}
		if failures == 0 && !c.isClosed() {
			c.logger().Warn("holdfast: the near cache is not used until its watch starts again", "prefix", w.prefix, "error", failure.concealed())
		}
		if !sleep(c.lifetime, backoff(failures, minWatchPause, maxWatchPause)) {
			return
		}
	}
}

// reset empties the prefix, and keeps nothing until a new watch is in place.
func (w *nearWatch) reset() {
	w.proof.Store(nil)
	w.cache.forgetPrefix(w.prefix)
}

// follow watches from now on, until there is a gap or a refusal.
func (w *nearWatch) follow() *Error {
	c, current := w.cache.client, &proof{}
	request := &pb.WatchPrefixRequest{
		Namespace: c.config.Namespace, Prefix: []byte(w.prefix), KeysOnly: !w.withValues, WithProofs: true,
	}
	var sentAt time.Time
	var cluster origin
	calls := &watch[pb.WatchPrefixResponse]{client: c, maxSilence: prefixWatchSilence, maxPause: maxRetryPause}
	calls.progress = func(Changes) progress { return caughtUp }
	calls.open = func(ctx context.Context, conn *grpc.ClientConn) (grpc.ServerStreamingClient[pb.WatchPrefixResponse], error) {
		sentAt, cluster = time.Now(), c.currentOrigin()
		return pb.NewWatchClient(conn).WatchPrefix(ctx, request, grpc.WaitForReady(false))
	}
	calls.deliver = func(changes Changes) bool {
		if request.Point == nil {
			w.begin(current, cluster)
		}
		request.Point = changes.Point
		for _, event := range changes.Events {
			w.cache.applyEvent(event, w.withValues)
		}
		now, provenAt := time.Now(), sentAt.Add(time.Duration(changes.ProvenMs)*provenMillisecond)
		if elapsed(provenAt, now) < 0 { // The clocks have drifted apart by more than the allowance.
			return false
		}
		if changes.ProvenMs != 0 {
			current.provenAt.Store(&provenAt)
		}
		age := elapsed(sentAt, now)
		return age < minCallAge || age < maxCallAge && elapsed(current.time(), now) < usualProofAge
	}
	for {
		if failure := calls.run(c.lifetime); failure != nil {
			return failure
		}
		if w.proof.Load() != current {
			return refusal(pb.Reason_REASON_STOPPED, "the cluster was replaced")
		}
	}
}

// begin lets reads be kept from now on, unless the client has left the watch's cluster meanwhile.
func (w *nearWatch) begin(current *proof, cluster origin) {
	c := w.cache.client
	c.mu.Lock()
	defer c.mu.Unlock()
	if cluster == c.session.origin {
		w.proof.Store(current)
	}
}
