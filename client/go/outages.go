package holdfast

import (
	"context"
	"strings"
	"sync"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	defaultOutageTimeout = 300 * time.Millisecond
	// silenceTick measures silence. A late tick counts for two at most, because a stalled process hears no answer.
	silenceTick   = 20 * time.Millisecond
	throttleGrace = 750 * time.Millisecond
	probeTimeout  = time.Second
	probePause    = 50 * time.Millisecond
	// headStart keeps reads away after a longer outage, while other processes retry their invalidations.
	headStart = 500 * time.Millisecond
)

// outages is a circuit breaker for each shard, shared by all caches of a client. A shard is down when it has answered
// none of their calls for Config.OutageTimeout. One that is only slow or throttled is not: its load would move to the
// database.
type outages struct {
	client *Client

	mu             sync.Mutex
	breakers       map[uint64]*breaker // by group; 0 while there is no shard map
	downCount      int
	successes      uint64 // counts the answers of all shards
	silentAt       uint64 // successes when the shard that went down last fell silent
	isTicking      bool
	throttledUntil time.Time
}

type breaker struct {
	key       string // any key of the shard
	waiting   map[context.Context]context.CancelFunc
	silence   time.Duration
	silentAt  uint64
	isDown    bool
	readsFrom time.Time
}

// purpose says whether a call must wait for the end of the head start.
type purpose bool

const forRead, forWrite purpose = true, false

func outageError() *Error {
	return refusal(pb.Reason_REASON_DEADLINE, "the key's shard does not answer")
}

func (e *Error) isOfRateLimit() bool {
	return e.Reason == pb.Reason_REASON_BUSY && strings.HasPrefix(e.Details.GetField(), "limits.")
}

// isOutage reports whether the caller should go on without the cache.
func (c *Client) isOutage(ctx context.Context, failure *Error) bool {
	return failure.isTransient() && !failure.isOfRateLimit() && ctx.Err() == nil && !c.isClosed()
}

// throttle records that a rate limit explains the silence for some time.
func (o *outages) throttle(duration time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if until := time.Now().Add(duration + throttleGrace); until.After(o.throttledUntil) {
		o.throttledUntil = until
	}
}

func (o *outages) wasThrottledWithin(period time.Duration) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return time.Since(o.throttledUntil) < period
}

// guard runs a call, and cancels it when the key's shard is down.
func (o *outages) guard(ctx context.Context, key string, need purpose, run func(context.Context) *Error) *Error {
	guarded, cancel := context.WithCancel(ctx)
	defer cancel()
	b := o.enter(guarded, cancel, key, need)
	if b == nil {
		return outageError()
	}
	failure := run(guarded)
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(b.waiting, guarded)
	if failure == nil || !failure.isTransient() {
		b.silence = 0
		o.successes++
	} else if guarded.Err() != nil && ctx.Err() == nil {
		return outageError().withOutcome(failure.Outcome)
	}
	return failure
}

// enter returns nil if the shard is down.
func (o *outages) enter(guarded context.Context, cancel context.CancelFunc, key string, need purpose) *breaker {
	group := o.client.groupOf(key)
	o.mu.Lock()
	defer o.mu.Unlock()
	b := o.breakers[group]
	if b == nil {
		b = &breaker{waiting: map[context.Context]context.CancelFunc{}}
		o.breakers[group] = b
	}
	// If nothing has answered since another shard fell silent, the probe finds out about this one, and no caller waits.
	if !b.isDown && o.downCount > 0 && o.successes == o.silentAt {
		b.key, b.silentAt = key, o.successes
		o.open(b)
	}
	isInHeadStart := need == forRead && time.Now().Before(b.readsFrom)
	if b.isDown || isInHeadStart {
		return nil
	}
	b.key, b.waiting[guarded] = key, cancel
	if !o.isTicking {
		o.isTicking = true
		go func() {
			for last := time.Now(); sleep(o.client.lifetime, silenceTick) && o.tick(time.Since(last)); {
				last = time.Now()
			}
		}()
	}
	return b
}

// tick reports whether any call still waits.
func (o *outages) tick(passed time.Duration) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	isThrottled := time.Now().Before(o.throttledUntil)
	o.isTicking = false
	for group, b := range o.breakers {
		switch {
		case b.isDown, len(b.waiting) == 0 && time.Now().Before(b.readsFrom):
		case len(b.waiting) > 0:
			o.isTicking = true
			if b.silence == 0 {
				b.silentAt = o.successes
			}
			if b.silence += min(passed, 2*silenceTick); isThrottled {
				b.silence = 0
			} else if b.silence >= o.client.config.OutageTimeout {
				o.open(b)
			}
		case b.silence == 0: // Otherwise it adds up over callers with short deadlines.
			delete(o.breakers, group)
		}
	}
	return o.isTicking
}

func (o *outages) open(b *breaker) {
	b.isDown = true
	o.downCount++
	o.silentAt = b.silentAt
	for _, cancel := range b.waiting {
		cancel()
	}
	go o.probe(b, o.downCount == 1)
}

// probe closes the breaker when its shard answers again.
func (o *outages) probe(b *breaker, isFirst bool) {
	c, began := o.client, time.Now()
	if isFirst {
		c.logger().Warn("holdfast: a shard does not answer, so caches bypass it", "timeout", c.config.OutageTimeout)
	}
	for {
		ctx, cancel := context.WithTimeout(c.lifetime, probeTimeout)
		failure := c.do(ctx, newGetCall(b.key, Linearizable))
		cancel()
		if failure == nil || !c.isOutage(c.lifetime, failure) || !sleep(c.lifetime, probePause) {
			break
		}
	}
	o.mu.Lock()
	b.isDown, b.silence = false, 0
	o.downCount--
	o.successes++
	isLast := o.downCount == 0
	if time.Since(began) > headStart {
		b.readsFrom = time.Now().Add(headStart)
	}
	o.mu.Unlock()
	if isLast && !c.isClosed() {
		c.logger().Info("holdfast: all shards answer again")
	}
}

// groupOf takes the lock.
func (c *Client) groupOf(key string) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if of := c.shards.locate(c.shards.position([]byte(key))); of != nil {
		return of.group
	}
	return 0
}
