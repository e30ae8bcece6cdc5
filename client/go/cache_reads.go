package holdfast

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// maxLoadWait is how long a caller waits for the load of another before it starts its own.
	maxLoadWait = 30 * time.Second
	// maxAwaitedLoads keeps callers from taking turns if loads keep ending without a value.
	maxAwaitedLoads = 2
)

// cacheCore is the part of a Cache that works on bytes and whole keys.
type cacheCore struct {
	client      *Client
	config      CacheConfig
	telemetry   cacheTelemetry
	bypassSlots chan struct{}

	valueWarning, absenceWarning sync.Once

	mu       sync.Mutex
	flights  map[string]*flight
	warnedAt time.Time
}

func newCacheCore(client *Client, config CacheConfig) *cacheCore {
	return &cacheCore{
		client:      client,
		config:      config,
		telemetry:   client.telemetry.ofCache(config.Prefix),
		bypassSlots: make(chan struct{}, config.MaxBypassLoads),
		flights:     map[string]*flight{},
	}
}

// lookup is one call of GetOrLoad.
type lookup struct {
	key    string
	decode func([]byte) error                    // sets the caller's value
	load   func(context.Context) ([]byte, error) // does so too

	began         time.Time
	isBypassed    bool
	isUncacheable bool // Its loader has returned something that nobody else may have.
	awaited       int  // how many loads of others it has met
}

// flight resolves a miss for all callers of its key in this process.
type flight struct {
	began    time.Time
	done     chan struct{}
	isNested bool // inside another load, so it needs no slot

	data          []byte
	err           error
	isUncacheable bool
	// currentAt is when the result is known to have been current. A later caller may have followed an invalidation, so it
	// must not use the result. Zero: nobody else may use it.
	currentAt time.Time
}

func checkCacheCall(ctx context.Context) *Error {
	if actsForAnother(ctx) {
		return invalid("a Cache shares values among its callers, so the context must not have the outgoing metadata %s or"+
			" authorization: use one client for each namespace and user", namespaceHeader)
	}
	return nil
}

func (c *cacheCore) getOrLoad(ctx context.Context, l *lookup) (err error) {
	if failure := checkCacheCall(ctx); failure != nil {
		return failure
	}
	l.isBypassed = c.client.invalidations.covers(l.key)
	// Inside a loader, a stale hit would be cached again for a whole TTL.
	if c.config.MaxStaleness != 0 && !l.isBypassed && enclosingLoads(ctx) == nil {
		held, _ := c.client.near.hit(nearKey{name: l.key}, Bounded(c.config.MaxStaleness))
		if isHit, err := l.accept(held); isHit {
			c.telemetry.count(ctx, cacheHit)
			return err
		}
	}

	ctx, span := c.telemetry.start(ctx, "get_or_load")
	result := cacheError
	defer func() { c.telemetry.end(ctx, span, result, err) }()
	l.began = time.Now()
	stored, failure := c.read(ctx, l)
	if failure != nil {
		return failure
	}
	if isHit, err := l.accept(stored); isHit {
		result = cacheHit
		return err
	}
	result, err = cacheMiss, c.resolveMiss(ctx, l)
	if l.isBypassed {
		result = cacheBypass
	}
	return err
}

// accept takes what a plain get has found, which may be nil. It leaves all other formats to the node.
func (l *lookup) accept(stored *pb.Result) (isHit bool, _ error) {
	if string(stored.GetValue()) == absentMarker {
		return true, ErrNotFound
	}
	return stored.GetRevision() != 0 && !isReserved(stored.Value) && l.decode(stored.Value) == nil, nil
}

// read returns nil if the cluster has no answer that can be used.
func (c *cacheCore) read(ctx context.Context, l *lookup) (stored *pb.Result, _ *Error) {
	failure := c.askCluster(ctx, l, func(ctx context.Context) (failure *Error) {
		var k *call
		if c.config.MaxStaleness != 0 {
			k, failure = c.client.near.fetch(ctx, nearKey{name: l.key}, Bounded(c.config.MaxStaleness))
		} else {
			k = newGetCall(l.key, Linearizable)
			failure = c.client.do(ctx, k)
		}
		// No invalidation reaches a former primary. It refuses the read, or in 0.7.0 answers at the level ANY.
		if failure != nil && failure.Reason == pb.Reason_REASON_READ_ONLY {
			return nil
		}
		if failure == nil && k.servedAt != pb.Level_LEVEL_ANY {
			stored = k.result
		}
		return failure
	})
	return stored, failure
}

// askCluster makes a call for a lookup, or marks the lookup as bypassed if there is an outage.
func (c *cacheCore) askCluster(ctx context.Context, l *lookup, ask func(context.Context) *Error) *Error {
	client := c.client
	if !l.isBypassed && !c.hasWriteBehind(l.key) {
		failure := client.outages.guard(ctx, l.key, forRead, ask)
		if failure == nil || !client.isOutage(ctx, failure) {
			return failure.concealed()
		}
		l.isBypassed = true
		c.warn("reads bypass the cache", l.key, failure.concealed())
	}
	if !c.hasWriteBehind(l.key) {
		return nil
	}
	l.isBypassed = false
	if client.invalidations.covers(l.key) {
		if failure := client.do(ctx, newDeleteCall(l.key, &pb.Delete{})); failure != nil {
			return failure.concealed()
		}
	}
	return ask(ctx).concealed()
}

func (c *cacheCore) hasWriteBehind(key string) bool {
	return c.config.WriteBehind || c.client.isStored(key)
}

// resolveMiss leads a flight or waits for one. The second flight that a caller meets began after it, and so suits it.
func (c *cacheCore) resolveMiss(ctx context.Context, l *lookup) error {
	if slices.Contains(enclosingLoads(ctx), c.nameOf(l.key)) {
		return invalid("the loader of %s asks for its own key", c.logged(l.key))
	}
	for {
		f, isNew := c.join(l.key, enclosingLoads(ctx) != nil)
		if isNew {
			return c.lead(ctx, l, f)
		}
		if l.awaited++; l.awaited > maxAwaitedLoads {
			return c.lead(ctx, l, &flight{done: make(chan struct{})})
		}
		trace.SpanFromContext(ctx).AddEvent("waiting for another caller's load")
		select {
		case <-ctx.Done():
			return interrupted(ctx.Err(), "while another caller was loading the key")
		case <-time.After(maxLoadWait - time.Since(f.began)):
		case <-f.done:
			if f.isUncacheable {
				l.awaited = maxAwaitedLoads // The next value would be no better.
			} else if f.currentAt.After(l.began) && (f.err != nil || l.decode(f.data) == nil) {
				return f.err
			}
		}
	}
}

// join never lets a nested caller wait for a flight that may need the slot which this caller holds.
func (c *cacheCore) join(key string, isNested bool) (_ *flight, isNew bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.flights[key]; f != nil && time.Since(f.began) < maxLoadWait && (f.isNested || !isNested) {
		return f, false
	}
	c.flights[key] = &flight{began: time.Now(), done: make(chan struct{}), isNested: isNested}
	return c.flights[key], true
}

// lead runs a flight. If its caller leaves or panics, one of the waiting callers starts the next.
func (c *cacheCore) lead(ctx context.Context, l *lookup, f *flight) error {
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.flights[l.key] == f {
			delete(c.flights, l.key)
		}
		close(f.done)
	}()
	f.data, f.currentAt, f.err = c.loadThroughNode(ctx, l)
	f.isUncacheable = l.isUncacheable
	// Nodes and drivers give up shortly before the deadline, which is this caller's alone.
	deadline, hasDeadline := ctx.Deadline()
	hasLeft := ctx.Err() != nil || hasDeadline && time.Until(deadline) < deadline.Sub(l.began)/5
	if f.err != nil && f.err != ErrNotFound && hasLeft {
		f.currentAt = time.Time{}
	}
	return f.err
}

func (c *cacheCore) logged(key string) string { return loggedKey(c.config.Prefix, key) }

// warn logs at most once a minute. The reason must have no key and no value.
func (c *cacheCore) warn(message, key string, reason any) {
	c.mu.Lock()
	isDue := time.Since(c.warnedAt) > time.Minute
	if isDue {
		c.warnedAt = time.Now()
	}
	c.mu.Unlock()
	if isDue {
		c.log(message, key, reason)
	}
}

func (c *cacheCore) log(message, key string, reason any) {
	c.client.logger().Warn("holdfast: "+message, "prefix", c.config.Prefix, "key", c.logged(key), "reason", reason)
}
