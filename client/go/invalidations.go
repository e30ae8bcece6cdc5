package holdfast

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// maxPendingKeys bounds the memory. Beyond it, a cache's whole prefix is invalidated instead.
	maxPendingKeys      = 100_000
	invalidationsAtOnce = 1000
	pauseInOutage       = 50 * time.Millisecond
	pauseAfterRefusal   = 2 * time.Second
)

// invalidation deletes one key of a cache, or all of them if the key is empty.
type invalidation struct {
	prefix, key string
}

func (what invalidation) send(ctx context.Context, c *Client) *Error {
	if what.key != "" {
		return c.do(ctx, newDeleteCall(what.key, &pb.Delete{}))
	}
	_, _, err := c.DeletePrefix(ctx, what.prefix)
	failure, _ := err.(*Error)
	return failure
}

// resend fails quickly in an outage, so that a shard which is down does not hold up the retries for the others.
func (what invalidation) resend(c *Client) *Error {
	// Deleting a prefix may take long, so a quick delete first finds out whether there is an outage.
	quick := invalidation{key: cmp.Or(what.key, what.prefix)}
	failure := c.outages.guard(c.lifetime, quick.key, forWrite, func(ctx context.Context) *Error { return quick.send(ctx, c) })
	if failure != nil || what.key != "" {
		return failure
	}
	return what.send(c.lifetime, c)
}

// invalidations retries those that have failed, for all caches of a client. Until then, their keys are bypassed.
type invalidations struct {
	keys, prefixes retryQueue   // apart, so that a slow prefix holds up no key
	running        atomic.Int64 // first attempts
}

// drain waits until all invalidations are confirmed, or the context ends.
func (p *invalidations) drain(ctx context.Context) {
	for (p.running.Load() > 0 || p.count() > 0) && sleep(ctx, silenceTick) {
	}
}

func (p *invalidations) covers(key string) bool {
	return p.keys.has(invalidation{key: key}) || p.prefixes.hasPrefixOf(key)
}

func (p *invalidations) count() int { return p.keys.count() + p.prefixes.count() }

func (p *invalidations) add(c *Client, what invalidation) {
	if what.key == "" || p.keys.count() >= maxPendingKeys {
		p.prefixes.add(c, invalidation{prefix: what.prefix})
	} else {
		p.keys.add(c, invalidation{key: what.key})
	}
}

type retryQueue struct {
	mu sync.RWMutex
	// pending has the number of each one's latest failure, which only a later delete settles. nil: no retry runs.
	pending    map[invalidation]uint64
	lastNumber uint64
}

func (q *retryQueue) has(what invalidation) bool {
	q.mu.RLock()
	defer q.mu.RUnlock()
	return q.pending[what] != 0
}

func (q *retryQueue) hasPrefixOf(key string) bool {
	q.mu.RLock()
	defer q.mu.RUnlock()
	for what := range q.pending {
		if strings.HasPrefix(key, what.prefix) {
			return true
		}
	}
	return false
}

func (q *retryQueue) count() int {
	q.mu.RLock()
	defer q.mu.RUnlock()
	return len(q.pending)
}

func (q *retryQueue) add(c *Client, what invalidation) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pending == nil {
		q.pending = map[invalidation]uint64{}
		go q.retry(c)
	}
	q.lastNumber++
	q.pending[what] = q.lastNumber
}

func (q *retryQueue) retry(c *Client) {
	for batch, number := q.nextBatch(); batch != nil && !c.isClosed(); batch, number = q.nextBatch() {
		err := cmp.Or(inParallel(len(batch), func(i int) error {
			failure := batch[i].resend(c)
			if failure == nil {
				q.settle(batch[i], number)
			}
			return failure.orNil()
		})...)
		if failure, hasFailed := err.(*Error); hasFailed && failure.isTransient() {
			sleep(c.lifetime, pauseInOutage)
		} else if hasFailed {
			c.logger().Warn("holdfast: a pending invalidation was refused, and will be retried", "error", failure.concealed())
			sleep(c.lifetime, pauseAfterRefusal)
		}
	}
}

// nextBatch picks at random, so that a shard which stays down does not hold up the others. It returns nil when done.
func (q *retryQueue) nextBatch() (batch []invalidation, lastNumber uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for what := range q.pending {
		if batch = append(batch, what); len(batch) == invalidationsAtOnce {
			break
		}
	}
	if batch == nil {
		q.pending = nil
	}
	return batch, q.lastNumber
}

func (q *retryQueue) settle(what invalidation, lastNumber uint64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pending[what] <= lastNumber {
		delete(q.pending, what)
	}
}
