package holdfast

import (
	"container/list"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// maxCallTime keeps not_after_ms within the 10 minutes that nodes accept.
	maxCallTime = 9 * time.Minute
	// maxAnswerMargin bounds the time that a first attempt must have left.
	maxAnswerMargin = 500 * time.Millisecond
	// maxOperationBytes is above all that nodes accept, and below the size that would end the stream.
	maxOperationBytes = 3 << 20
)

// call is one call of the API, over all its attempts.
//
// The caller's goroutine owns it, except while it is on a stream: then Client.mu guards it.
type call struct {
	// operation travels on a stream. If the call has an exchange, only its identity is used.
	operation pb.Operation
	// exchange makes an attempt of a call that never takes a stream.
	exchange      func(*unaryAttempt) (*pb.Header, *Error)
	name          string // of an exchange, for telemetry
	key           []byte // decides the shard; nil: the call is about a range
	level         Level
	isWrite       bool
	isForDevice   bool
	unaryID       string // by which the unary attempts of a device's write count once
	deletedPrefix string // of a write without a key
	trace         traceHeaders

	size              int
	needsUnary        bool
	isUrgent          bool // no limit of the client applies, because other calls wait for this one
	endsIfLagging     bool
	hasOtherNamespace bool // its metadata may name one
	began             time.Time
	deadline          time.Time
	timer             *time.Timer // only if the context does not end at the deadline
	isWaiting         bool        // counted in the backlog

	logEntry *list.Element // the identity of a write
	origin   origin        // the cluster to which a write was last sent

	boundTo origin // of a later page: the cluster of the earlier ones

	// The current attempt.
	routedIn   origin
	shard      *shard
	reads      span // at the level Session
	route      route
	isUnary    bool
	stream     *stream
	lane       *lane
	queueEntry *list.Element
	done       chan struct{}
	result     *pb.Result
	servedAt   pb.Level
	failure    *Error

	retryState
}

func (k *call) setLevel(level Level) {
	k.level = level
	if k.exchange == nil && !k.isForDevice {
		k.operation.Kind = level.operation()
	}
}

// isTooLate reports whether a call has so little time left that sending it would likely turn a refusal into an unknown
// outcome.
func (k *call) isTooLate(now time.Time) bool {
	return !k.isInDoubt() && k.deadline.Sub(now) < min(k.deadline.Sub(k.began)/10, maxAnswerMargin)
}

func (k *call) expired() <-chan time.Time {
	if k.timer == nil {
		return nil
	}
	return k.timer.C
}

// do carries out a call.
func (c *Client) do(ctx context.Context, k *call) *Error {
	failure := c.telemetry.observe(ctx, k, c.makeAttempts)
	if k.isWrite && c.near != nil {
		c.near.applyWrite(ctx, k, failure == nil)
	}
	return failure
}

// makeAttempts returns when a call has succeeded or must fail.
func (c *Client) makeAttempts(ctx context.Context, k *call) *Error {
	k.began = time.Now()
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		deadline = k.began.Add(c.config.Timeout)
	}
	// A call that may take longer than maxCallTime starts over, unless it is a write that may have had an effect.
	for deadline.Sub(k.began) > maxCallTime {
		failure := c.doUntil(ctx, k, k.began.Add(maxCallTime))
		if failure == nil || failure.cause != context.DeadlineExceeded || k.isInDoubt() {
			return failure
		}
		k.began = time.Now()
	}
	return c.doUntil(ctx, k, deadline)
}

func (c *Client) doUntil(ctx context.Context, k *call, deadline time.Time) *Error {
	k.deadline = deadline
	if failure := c.prepare(ctx, k); failure != nil {
		return failure
	}
	defer c.releaseTimer(k)
	for {
		failure := c.attempt(ctx, k)
		if failure == nil {
			return nil
		}
		if failure = c.awaitRetry(ctx, k, failure); failure != nil {
			c.mu.Lock()
			c.finish(k, failure.Details != nil && failure.cause == nil)
			c.mu.Unlock()
			return failure
		}
	}
}

// prepare checks a call, starts its timer, and admits it.
func (c *Client) prepare(ctx context.Context, k *call) *Error {
	k.size = len(k.key) + approximateSize(&k.operation)
	if k.size > maxOperationBytes {
		return tooLarge(k.size)
	}
	k.needsUnary = k.exchange != nil
	k.readMetadata(ctx)
	if failure := c.backpressure.admit(k); failure != nil {
		return failure
	}
	if deadline, _ := ctx.Deadline(); !deadline.Equal(k.deadline) {
		k.timer = c.startTimer(k.deadline.Sub(k.began))
	}
	return nil
}

func (c *Client) startTimer(timeout time.Duration) *time.Timer {
	timer, isReused := c.timers.Get().(*time.Timer)
	if !isReused {
		return time.NewTimer(timeout)
	}
	timer.Reset(timeout)
	return timer
}

// approximateSize leaves out the key. It avoids proto.Size for single keys, where reflection would dominate a call's cost.
func approximateSize(operation *pb.Operation) int {
	const overhead = 64
	if txn := operation.GetTxn(); txn != nil {
		return overhead + proto.Size(txn)
	}
	if update := operation.GetUpdateDevice(); update != nil {
		return 2*overhead + len(update.Desired) + len(update.Reported) + len(update.Labels) + len(update.Row.GetDesired())
	}
	if sync := operation.GetSyncDevice(); sync != nil {
		return 2*overhead + len(sync.Reported) + len(sync.Since)
	}
	return overhead + len(operation.GetPut().GetValue())
}

func tooLarge(size int) *Error {
	return invalid("the request has about %d bytes, but a value or transaction may have only 1 MiB, and a key 1024 bytes", size)
}

func (c *Client) releaseTimer(k *call) {
	if k.timer != nil {
		k.timer.Stop()
		c.timers.Put(k.timer)
		k.timer = nil
	}
}

// attempt sends a call once. After a success the call is finished.
func (c *Client) attempt(ctx context.Context, k *call) *Error {
	k.failure = nil
	if err := ctx.Err(); err != nil {
		return interrupted(err, "while the call waited in the client")
	}
	c.mu.Lock()
	if failure := c.findRoute(ctx, k); failure != nil {
		c.mu.Unlock()
		return failure
	}
	s := k.route.link.stream
	if !k.mustKeepItsPath() {
		k.isUnary = k.needsUnary || s == nil
	}
	if k.isUnary {
		c.mu.Unlock()
		return c.attemptUnary(ctx, k)
	}
	if s == nil {
		c.mu.Unlock()
		return refusal(pb.Reason_REASON_STOPPED, "%s refuses the stream, which a write in doubt needs", k.route.link.address)
	}
	if k.done == nil {
		k.done = make(chan struct{}, 1)
	}
	s.enqueue(k, !k.route.isDirect)
	c.mu.Unlock()

	select {
	case <-k.done:
		return k.failure
	case <-ctx.Done():
		return c.abandon(k, ctx.Err())
	case <-k.expired():
		return c.abandon(k, context.DeadlineExceeded)
	}
}

// findRoute prepares the next attempt. It releases the lock while it waits for a link.
func (c *Client) findRoute(ctx context.Context, k *call) *Error {
	for len(c.links) == 0 {
		if failure := c.hopeless(); failure != nil {
			return failure
		}
		changed := c.linksChanged
		c.mu.Unlock()
		cause := c.await(ctx, k, changed)
		c.mu.Lock()
		if cause != nil {
			return c.unreachable(cause)
		}
	}
	if failure := c.checkOrigin(k); failure != nil {
		return failure
	}
	k.routedIn = c.session.origin
	c.locate(k)
	k.route = c.route(k)
	return nil
}

// checkOrigin returns an error if a call rests on something from another cluster.
func (c *Client) checkOrigin(k *call) *Error {
	if k.level == Session && c.session.isRefuted {
		c.session.isRefuted = false
		return foreignTokenError()
	}
	if k.boundTo.isForeignTo(c.session.origin) {
		k.isFinal = true
		return refusal(pb.Reason_REASON_STOPPED, "the cluster was replaced between two pages: start again")
	}
	if !k.origin.isForeignTo(c.session.origin) {
		return nil
	}
	if k.isInDoubt() {
		return k.endInDoubt()
	}
	c.writes.remove(k)
	return nil
}

// endInDoubt ends a write that only its former cluster could tell from a repetition.
func (k *call) endInDoubt() *Error {
	k.isFinal = true
	return refusal(pb.Reason_REASON_STOPPED, "the cluster was created again while the write was in doubt")
}

// locate finds the shard of a call, and what a read at the level Session must cover.
func (c *Client) locate(k *call) {
	var position []byte
	k.shard = nil
	if k.key != nil && !k.hasOtherNamespace {
		position = c.shards.position(k.key)
		k.shard = c.shards.locate(position)
	}
	if k.level != Session {
		return
	}
	k.reads = span{start: position}
	if !c.isPlaced(k) {
		k.reads = c.namespaceOf(k.hasOtherNamespace)
	}
	if c.session.untracked.overlaps(k.reads) {
		k.setLevel(Linearizable)
	}
}

// isPlaced reports whether the position of a call is certain. A map that lacks a newer group may be of a namespace that
// was created again, with other hashing.
func (c *Client) isPlaced(k *call) bool {
	return k.shard != nil && c.shards.newestGroup >= c.session.newestGroup() && !c.session.hasLeftNamespace
}

// namespaceOf returns the positions that a call may touch.
func (c *Client) namespaceOf(hasOtherNamespace bool) span {
	if hasOtherNamespace || c.session.hasLeftNamespace {
		return everywhere
	}
	return c.session.namespace
}

// await waits for an event, or until the client is closed. It returns the cause if the call's time ends first.
func (c *Client) await(ctx context.Context, k *call, event <-chan struct{}) error {
	select {
	case <-event:
	case <-c.lifetime.Done():
	case <-ctx.Done():
		return ctx.Err()
	case <-k.expired():
		return context.DeadlineExceeded
	}
	return nil
}

// abandon takes a call off its stream, unless the attempt has just ended. It takes the lock.
func (c *Client) abandon(k *call, cause error) *Error {
	c.mu.Lock()
	s := k.stream
	wasSent := s != nil && s.withdraw(k)
	c.mu.Unlock()
	switch {
	case s == nil:
		<-k.done
		return k.failure
	case wasSent:
		return interrupted(cause, "while the call waited for "+s.link.address).withOutcome(Unknown)
	}
	return interrupted(cause, "while the call waited in the client")
}

// finish releases what a call holds in the client.
func (c *Client) finish(k *call, isServed bool) {
	c.writes.remove(k)
	c.backpressure.setWaiting(k, false)
	if isServed {
		c.backpressure.served.Add(1)
	}
}
