package holdfast

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// maxNodeWait is short, so that a node which waits for another caller's load is not taken for a frozen one.
	maxNodeWait   = 100 * time.Millisecond
	renewInterval = time.Second
)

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
		askedAt, response := time.Now(), &pb.LoadResponse{}
		l.isBypassed = l.isBypassed || client.invalidations.covers(l.key)
		failure := c.askCluster(ctx, l, func(ctx context.Context) *Error {
			return client.callForKey(ctx, "load", pb.Cache_Load_FullMethodName, l.key, request, response)
		})
		if failure == nil && response.State == pb.LoadResponse_STATE_WAIT && response.Revision != awaitedClaim {
			awaitedClaim = response.Revision
			l.awaited++
		}
		switch waited := time.Since(l.began); {
		case failure != nil && failure.Reason == pb.Reason_REASON_WRONG_TYPE && !c.hasWriteBehind(l.key):
			c.warn("a value is not cached", failure)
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
			c.warn("a cached value cannot be decoded, so it is loaded again", err)
			request.RejectedRevision = response.Revision
		case response.State == pb.LoadResponse_STATE_ROW_IS_BEHIND:
			if waited > client.config.Timeout {
				return nil, time.Now(), refusal(pb.Reason_REASON_DEADLINE, "%q cannot be loaded: %s", l.key, response.Reason)
			}
		case response.Header.GetLevel() > pb.Level_LEVEL_LINEARIZABLE && c.hasWriteBehind(l.key):
			return nil, time.Now(), refusal(pb.Reason_REASON_READ_ONLY, "only the primary knows whether the row of %q lacks a write", l.key)
		case response.State == pb.LoadResponse_STATE_WAIT && waited < maxLoadWait && l.awaited <= maxAwaitedLoads:
		case response.Ticket == "":
			c.warn("values are not cached", response.Reason)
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

func (c *cacheCore) loadAndFill(
	ctx context.Context, l *lookup, ticket string, askedAt time.Time,
) (data []byte, currentAt time.Time, err error) {
	key := c.client.keyMessage([]byte(l.key))
	request := &pb.FillRequest{Key: key, Ticket: ticket, Result: &pb.FillRequest_GiveUp{GiveUp: true}}
	loading, stopRenewing := context.WithCancel(c.client.lifetime)
	go c.renew(loading, l.key, &pb.FillRequest{Key: key, Ticket: ticket, Result: &pb.FillRequest_Renew{Renew: true}})
	defer func() { // also after a panic
		defer stopRenewing()
		// A stored value shows that no invalidation was confirmed before it was sent.
		if sentAt := time.Now(); c.fill(ctx, l.key, request) {
			currentAt = sentAt
		}
	}()

	data, err = c.runLoader(ctx, l)
	switch {
	case c.client.invalidations.covers(l.key): // The row may be old.
	case errors.Is(err, ErrNotFound) && c.config.AbsentTTL > 0:
		request.Result, request.TtlMs = &pb.FillRequest_Absent{Absent: true}, uint64(c.config.AbsentTTL.Milliseconds())
	case len(data) > maxValueBytes:
		c.warn("a value is not cached", "it has more than 1 MiB")
	case err == nil:
		request.Result, request.TtlMs = &pb.FillRequest_Value{Value: data}, uint64(c.config.TTL.Milliseconds())
		request.Jitter = c.config.Jitter
	}
	return data, askedAt, err
}

func (c *cacheCore) renew(loading context.Context, key string, request *pb.FillRequest) {
	for sleep(loading, renewInterval) {
		response := &pb.FillResponse{}
		failure := c.client.callForKey(loading, "fill", pb.Cache_Fill_FullMethodName, key, request, response)
		if failure == nil && !response.Stored {
			return
		}
	}
}

// fill reports whether the result was stored. The call outlives its caller, because others wait for it.
func (c *cacheCore) fill(ctx context.Context, key string, request *pb.FillRequest) bool {
	client, response := c.client, &pb.FillResponse{}
	ended := make(chan *Error, 1)
	go func() {
		failure := client.callForKey(context.WithoutCancel(ctx), "fill", pb.Cache_Fill_FullMethodName, key, request, response)
		client.near.forget(key)
		if failure != nil && !failure.isTransient() {
			c.warn("a value is not cached", failure)
		}
		ended <- failure
	}()
	failure := client.outages.guard(ctx, key, forWrite, func(ctx context.Context) *Error {
		select {
		case failure := <-ended:
			return failure
		case <-ctx.Done():
			return interrupted(ctx.Err(), "while the value was being stored")
		}
	})
	return failure == nil && response.Stored
}

type withHeader interface {
	proto.Message
	GetHeader() *pb.Header
}

// callForKey makes a unary call that is safe to retry, at the leader of a key.
func (c *Client) callForKey(ctx context.Context, name, method, key string, request proto.Message, response withHeader) *Error {
	k := &call{key: []byte(key), name: name, isUrgent: method == pb.Cache_Fill_FullMethodName}
	k.exchange = func(a *unaryAttempt) (*pb.Header, *Error) {
		failure := a.invoke(method, request, response)
		return response.GetHeader(), failure
	}
	return c.do(ctx, k)
}
