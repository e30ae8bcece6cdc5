package holdfast

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	renewInterval = time.Second
	// releaseTime is how long a Load outlives its caller, and how long Close waits for claims to end.
	releaseTime = time.Second
)

// claims lets Close end the claims of a client, for which other processes would wait until they expire.
type claims struct {
	count      atomic.Int64 // includes the Load calls that may bring one
	closing    context.Context
	beginClose context.CancelFunc
}

// release gives up the claims of running loaders, and waits until the nodes know.
func (all *claims) release(ctx context.Context) {
	all.beginClose()
	ctx, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	for all.count.Load() > 0 && sleep(ctx, silenceTick) {
	}
}

// outliving returns a context that ends some time after its parent, and has no deadline.
func outliving(parent context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(parent))
	stop := context.AfterFunc(parent, func() {
		sleep(ctx, grace)
		cancel()
	})
	return ctx, func() {
		stop()
		cancel()
	}
}

// callLoad returns when its context ends, but the call goes on: a ticket that is on its way must be given back.
func (c *cacheCore) callLoad(ctx context.Context, key string, request *pb.LoadRequest) (*pb.LoadResponse, *Error) {
	client, response, ended := c.client, &pb.LoadResponse{}, make(chan *Error)
	if client.claims.closing.Err() != nil {
		return nil, closedError()
	}
	if err := ctx.Err(); err != nil {
		return nil, interrupted(err, "while the call waited in the client")
	}
	client.claims.count.Add(1)
	go func() {
		defer client.claims.count.Add(-1)
		calling, cancel := outliving(ctx, releaseTime)
		defer cancel()
		if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
			calling, cancel = context.WithDeadline(calling, deadline.Add(releaseTime))
			defer cancel()
		}
		failure := client.callForKey(calling, "load", pb.Cache_Load_FullMethodName, key, request, response)
		select {
		case ended <- failure:
		case <-ctx.Done():
			if failure == nil && response.State == pb.LoadResponse_STATE_LOAD && response.Ticket != "" {
				c.hold(ctx, key, response.Ticket).end(givingUp())
			}
		}
	}()
	select {
	case failure := <-ended:
		return response, failure
	case <-ctx.Done():
		return nil, interrupted(ctx.Err(), "while the call waited for its turn to load")
	}
}

// claim is the right to load a key. It is renewed until its one Fill, which outlives the caller because others wait.
type claim struct {
	cache       *cacheCore
	ctx         context.Context
	key, ticket string

	ending   sync.Once
	ended    chan struct{}
	failure  *Error
	isStored bool
}

func givingUp() *pb.FillRequest {
	return &pb.FillRequest{Result: &pb.FillRequest_GiveUp{GiveUp: true}}
}

func (c *cacheCore) hold(ctx context.Context, key, ticket string) *claim {
	held := &claim{cache: c, ctx: context.WithoutCancel(ctx), key: key, ticket: ticket, ended: make(chan struct{})}
	c.client.claims.count.Add(1)
	go held.renew()
	return held
}

// renew runs until the claim has ended, or ends it when the client closes.
func (h *claim) renew() {
	closing := h.cache.client.claims.closing
	for isValid := true; ; {
		select {
		case <-h.ended:
			return
		case <-closing.Done():
			h.end(givingUp())
			return
		case <-time.After(renewInterval):
		}
		if isValid {
			isRenewed, failure := h.fill(closing, &pb.FillRequest{Result: &pb.FillRequest_Renew{Renew: true}})
			isValid = isRenewed || failure != nil
		}
	}
}

// end sends the result in the background, unless the claim has one already.
func (h *claim) end(result *pb.FillRequest) {
	h.ending.Do(func() {
		go func() {
			client := h.cache.client
			defer client.claims.count.Add(-1)
			defer close(h.ended)
			h.isStored, h.failure = h.fill(h.ctx, result)
			client.near.forget(h.key)
			if h.failure != nil && !h.failure.isTransient() {
				h.cache.warn("a value is not cached", h.key, h.failure.concealed())
			}
		}()
	})
}

// awaitEnd reports whether the result was stored.
func (h *claim) awaitEnd(ctx context.Context) bool {
	failure := h.cache.client.outages.guard(ctx, h.key, forWrite, func(ctx context.Context) *Error {
		select {
		case <-h.ended:
			return h.failure
		case <-ctx.Done():
			return interrupted(ctx.Err(), "while the value was being stored")
		}
	})
	return failure == nil && h.isStored
}

func (h *claim) fill(ctx context.Context, request *pb.FillRequest) (isStored bool, _ *Error) {
	client, response := h.cache.client, &pb.FillResponse{}
	request.Key, request.Ticket = client.keyMessage([]byte(h.key)), h.ticket
	failure := client.callForKey(ctx, "fill", pb.Cache_Fill_FullMethodName, h.key, request, response)
	return response.Stored, failure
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
