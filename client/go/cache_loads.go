package holdfast

import (
	"context"
	"slices"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// maxNodeWait is short, so that a node which waits for another caller's load is not taken for a frozen one.
const maxNodeWait = 100 * time.Millisecond

// noTicket stands in for the node's own reason, which may cite the database's error and with it the row.
const noTicket = "the user may not write the key, the namespace is full or a mirror, or write-behind has failed for the key"

// loadingKeys is the context key of the keys whose loaders enclose a call.
type loadingKeys struct{}

func enclosingLoads(ctx context.Context) []string {
	keys, _ := ctx.Value(loadingKeys{}).([]string)
	return keys
}

func (c *cacheCore) nameOf(key string) string { return c.client.config.namespace() + "\x00" + key }

// loadThroughNode calls Load until the key has a value or this caller must load it. It returns the fields of a flight.
func (c *cacheCore) loadThroughNode(ctx context.Context, l *lookup) (data []byte, currentAt time.Time, _ error) {
	client := c.client
	wait := min(maxNodeWait, client.config.OutageTimeout/3)
	request := &pb.LoadRequest{Key: client.keyMessage([]byte(l.key)), WaitMs: new(uint32(wait.Milliseconds()))}
	var awaitedClaim uint64
	for {
		askedAt := time.Now()
		var response *pb.LoadResponse
		l.isBypassed = l.isBypassed || client.invalidations.covers(l.key)
		failure := c.askCluster(ctx, l, func(ctx context.Context) (failure *Error) {
			response, failure = c.callLoad(ctx, l.key, request)
			return failure
		})
		if failure == nil && response.GetState() == pb.LoadResponse_STATE_WAIT && response.Revision != awaitedClaim {
			awaitedClaim = response.Revision
			l.awaited++
		}
		switch waited := time.Since(l.began); {
		case failure != nil && failure.Reason == pb.Reason_REASON_WRONG_TYPE && !c.hasWriteBehind(l.key):
			c.warn("a value is not cached", l.key, failure)
			return c.loadWithoutTicket(ctx, l, askedAt)
		case failure != nil:
			return nil, time.Now(), failure
		case l.isBypassed:
			return c.loadWithoutTicket(ctx, l, askedAt)
		case response.State == pb.LoadResponse_STATE_ABSENT:
			return nil, askedAt, ErrNotFound
		case response.State == pb.LoadResponse_STATE_VALUE:
			err := l.decode(response.Value)
			if err == nil {
				return response.Value, askedAt, nil
			}
			c.warn("a cached value cannot be decoded, so it is loaded again", l.key, err)
			request.RejectedRevision = response.Revision
		case response.State == pb.LoadResponse_STATE_ROW_IS_BEHIND:
			if waited > client.config.Timeout {
				return nil, time.Now(), refusal(pb.Reason_REASON_DEADLINE, "%s cannot be loaded: %s", c.logged(l.key), withoutQuotes(response.Reason))
			}
		case response.Header.GetLevel() > pb.Level_LEVEL_LINEARIZABLE && c.hasWriteBehind(l.key):
			return nil, time.Now(), refusal(pb.Reason_REASON_READ_ONLY, "only the primary knows whether the row of %s lacks a write", c.logged(l.key))
		case response.State == pb.LoadResponse_STATE_WAIT && waited < maxLoadWait && l.awaited <= maxAwaitedLoads:
		case response.Ticket == "":
			c.warn("values are not cached", l.key, noTicket)
			return c.loadWithoutTicket(ctx, l, askedAt)
		default:
			return c.loadAndFill(ctx, l, response.Ticket, askedAt)
		}
	}
}

// loadWithoutTicket waits for a slot, unless it is inside another load, which may hold the last one.
func (c *cacheCore) loadWithoutTicket(ctx context.Context, l *lookup, askedAt time.Time) ([]byte, time.Time, error) {
	l.isBypassed = true
	if enclosingLoads(ctx) == nil {
		select {
		case c.bypassSlots <- struct{}{}:
			defer func() { <-c.bypassSlots }()
		case <-ctx.Done():
			return nil, time.Time{}, interrupted(ctx.Err(), "while the load waited for others: see MaxBypassLoads")
		case <-time.After(maxLoadWait):
			return nil, time.Now(), refusal(pb.Reason_REASON_BUSY, "the load waited %v for others: see MaxBypassLoads", maxLoadWait)
		}
	}
	if !c.hasWriteBehind(l.key) {
		askedAt = time.Now()
	}
	data, err := c.runLoader(ctx, l)
	return data, askedAt, err
}

func (c *cacheCore) runLoader(ctx context.Context, l *lookup) (_ []byte, err error) {
	began := time.Now()
	ctx, span := c.telemetry.start(ctx, "loader")
	defer func() { c.telemetry.endLoad(ctx, span, began, err) }()
	return l.load(context.WithValue(ctx, loadingKeys{}, append(slices.Clip(enclosingLoads(ctx)), c.nameOf(l.key))))
}

// loadAndFill keeps the claim while the loader runs, even if the caller has left. Otherwise a load that takes longer than
// its callers wait would never be cached.
func (c *cacheCore) loadAndFill(
	ctx context.Context, l *lookup, ticket string, askedAt time.Time,
) (data []byte, currentAt time.Time, err error) {
	held, result := c.hold(ctx, l.key, ticket), givingUp()
	defer func() { // also after a panic
		sentAt := time.Now()
		held.end(result)
		// A stored value shows that no invalidation was confirmed before it was sent.
		if held.awaitEnd(ctx) {
			currentAt = sentAt
		}
	}()

	data, err = c.runLoader(ctx, l)
	switch {
	case l.isUncacheable:
	case c.client.invalidations.covers(l.key): // The row may be old.
	case err == ErrNotFound && c.config.AbsentTTL > 0:
		result.Result, result.TtlMs = &pb.FillRequest_Absent{Absent: true}, uint64(c.config.AbsentTTL.Milliseconds())
	case len(data) > maxValueBytes:
		c.warn("a value is not cached", l.key, "it has more than 1 MiB")
	case err == nil:
		result.Result, result.TtlMs = &pb.FillRequest_Value{Value: data}, uint64(c.config.TTL.Milliseconds())
		result.Jitter = c.config.Jitter
	}
	return data, askedAt, err
}
