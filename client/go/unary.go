package holdfast

import (
	"context"
	"time"

	"google.golang.org/grpc"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	maxUnaryCalls = 256
	// firstUnaryTimeout leaves a node that is cut off from the others. It grows, for calls that are just slow.
	firstUnaryTimeout = time.Second
)

// unaryAttempt is an attempt as a gRPC call of its own, which the node takes to the right shard.
type unaryAttempt struct {
	client  *Client
	call    *call
	link    *link
	ctx     context.Context
	timeout time.Duration
	token   *pb.Token // for a read at the level Session
	claims  uint64    // session.claims when it began
	// mayCrossOver: it repeats a write in doubt, on a link whose node has not named its cluster.
	mayCrossOver bool
}

// attemptUnary makes an attempt on the call's route.
func (c *Client) attemptUnary(ctx context.Context, k *call) *Error {
	if !k.isUrgent {
		select {
		case c.unarySlots <- struct{}{}:
			defer func() { <-c.unarySlots }()
		case <-ctx.Done():
			return interrupted(ctx.Err(), "while the call waited in the client")
		case <-k.expired():
			return interrupted(context.DeadlineExceeded, "while the call waited in the client")
		}
	}
	a, failure := c.beginUnary(ctx, k)
	if failure != nil {
		return failure
	}
	var cancel context.CancelFunc
	a.ctx, cancel = a.link.bind(outgoingContext(ctx, k.trace))
	defer cancel()

	header, failure := a.exchange()
	if failure != nil && failure.Details == nil && ctx.Err() != nil {
		failure = interrupted(ctx.Err(), "while the call waited for "+a.link.address).withOutcome(failure.Outcome)
	}
	a.link.release(awaiting, failure != nil && failure.cause == nil && failure.blamesNode())
	a.end(header, failure)
	return failure
}

func (a *unaryAttempt) exchange() (*pb.Header, *Error) {
	if a.mayCrossOver {
		if failure := a.checkCluster(); failure != nil {
			return nil, failure
		}
	}
	if a.call.exchange != nil {
		return a.call.exchange(a)
	}
	if a.call.isForDevice {
		return a.sendDeviceOperation()
	}
	return a.sendOperation()
}

// checkCluster reads any key, because the token of the answer names the node's cluster.
func (a *unaryAttempt) checkCluster() *Error {
	request := &pb.GetRequest{Key: a.client.keyMessage([]byte("-")), Get: Any.operation().Get}
	response := &pb.GetResponse{}
	if failure := a.invoke(pb.Cache_Get_FullMethodName, request, response); failure != nil {
		return failure
	}
	if !tokenOrigin(response.GetHeader().GetToken()).fits(a.call.origin) {
		return a.call.endInDoubt()
	}
	return nil
}

// beginUnary takes the lock. It routes the call again, because that may have waited long for its slot.
func (c *Client) beginUnary(ctx context.Context, k *call) (*unaryAttempt, *Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if failure := c.findRoute(ctx, k); failure != nil {
		return nil, failure
	}
	a := &unaryAttempt{client: c, call: k, link: k.route.link, claims: c.session.claims}
	now := time.Now()
	if k.isTooLate(now) {
		return nil, interrupted(context.DeadlineExceeded, "while the call waited in the client")
	}
	if k.key != nil && !k.route.isDirect {
		signal(c.mapIsStale) // The answer will name no leader.
	}
	k.route.isDirect = false
	if k.level == Session {
		if a.token = c.session.token(k.reads); a.token == nil {
			k.setLevel(Linearizable)
		}
	}
	if k.isWrite {
		a.mayCrossOver = a.link.stream == nil && k.isInDoubt() && k.origin.isKnown()
		k.origin = c.session.origin
	}
	a.timeout = firstUnaryTimeout
	if s := a.link.stream; s != nil {
		a.timeout += 4 * s.liveness.roundTrip
		s.liveness.allowFor(k.losses, now)
	}
	a.timeout <<= min(k.timeouts, 10)
	a.link.acquire(awaiting)
	c.backpressure.setWaiting(k, false)
	return a, nil
}

// end records what an attempt has shown. It takes the lock.
func (a *unaryAttempt) end(header *pb.Header, failure *Error) {
	c, k := a.client, a.call
	c.mu.Lock()
	defer c.mu.Unlock()
	if failure != nil {
		c.backpressure.setWaiting(k, true)
		a.link.rebalanceIfCutOff(failure)
		if s := a.link.stream; s != nil && s.wasSilent {
			k.losses++
		}
		if failure.Reason == pb.Reason_REASON_CONDITION_FAILED || failure.Reason == pb.Reason_REASON_WRONG_TYPE {
			a.seeWithoutToken()
		}
		return
	}
	if header.GetToken() == nil {
		a.seeWithoutToken()
	} else if c.seeToken(header.Token) && !k.isWrite && header.Level == pb.Level_LEVEL_LINEARIZABLE {
		for _, entry := range header.Token.Entries {
			c.session.settle(entry, a.claims)
		}
	}
	k.servedAt = header.GetLevel()
	c.setClock(k.shard, header.GetStampMs(), time.Now())
	c.finish(k, true)
}

func (a *unaryAttempt) seeWithoutToken() {
	c := a.client
	if c.isPlaced(a.call) {
		c.session.seeWithoutToken(a.call.shard.span)
	} else {
		c.session.seeWithoutToken(c.namespaceOf(a.call.hasOtherNamespace))
	}
}

// seeToken records the token of a unary call or a watch, and reports whether it is of the session's cluster.
func (c *Client) seeToken(token *pb.Token) bool {
	if from := tokenOrigin(token); !from.fits(c.session.origin) {
		if !from.isKnown() || c.hasStream() {
			return false
		}
		c.follow(from)
	}
	for _, entry := range token.Entries {
		c.session.see(entry)
	}
	return true
}

// invoke makes a gRPC call. Its failure is Refused if nothing was sent.
func (a *unaryAttempt) invoke(method string, request, response proto.Message) *Error {
	ctx, cancel := context.WithTimeout(a.ctx, min(a.timeout, time.Until(a.call.deadline)))
	defer cancel()
	var reached grpcpeer.Peer
	err := a.link.conn.Invoke(ctx, method, request, response, grpc.WaitForReady(false), grpc.Peer(&reached))
	if err == nil {
		return nil
	}
	failure := a.link.explain(err)
	if reached.Addr == nil {
		failure.Outcome = Refused
	} else if failure.Reason == pb.Reason_REASON_DEADLINE {
		a.call.timeouts++
	}
	return failure
}

// invokeWrite is invoke for a write with an identity, which it stores in the request through id.
func (a *unaryAttempt) invokeWrite(method string, request, response proto.Message, id **pb.RequestId) *Error {
	c, k := a.client, a.call
	c.mu.Lock()
	knowsTime := c.clock.isKnown()
	c.mu.Unlock()
	if !knowsTime {
		if failure := a.askTime(); failure != nil {
			return failure.withOutcome(Refused)
		}
	}
	c.mu.Lock()
	c.identify(k)
	*id = &pb.RequestId{
		Session:       c.writes.sessionID,
		Sequence:      k.operation.Sequence,
		NotAfterMs:    k.operation.NotAfterMs,
		AnsweredBelow: c.writes.answeredBelow(),
	}
	c.mu.Unlock()

	failure := a.invoke(method, request, response)
	if failure != nil && hasWrongTime(failure) {
		// TOO_LATE is always unknown, because of earlier calls. The node names the field if this call had no effect.
		hadNoEffect := failure.Reason == pb.Reason_REASON_TOO_LATE && failure.Details.GetField() != ""
		if failed := a.askTime(); failed == nil && hadNoEffect {
			failure.Outcome = Refused
		}
	}
	return failure
}

// askTime corrects the clock of the call's shard.
func (a *unaryAttempt) askTime() *Error {
	c := a.client
	response := &pb.GetTimeResponse{}
	request := &pb.GetTimeRequest{Key: c.keyMessage(a.call.key)}
	if failure := a.invoke(pb.Cache_GetTime_FullMethodName, request, response); failure != nil {
		return failure
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.setClock(a.call.shard, response.StampMs, time.Now())
	return nil
}

// keyMessage has only the namespace if the key is nil.
func (c *Client) keyMessage(key []byte) *pb.Key {
	message := &pb.Key{Namespace: c.config.Namespace}
	if key != nil {
		message.Name = &pb.Key_Key{Key: key}
	}
	return message
}

// sendOperation makes the unary call that a node turns into the same operation, byte for byte.
func (a *unaryAttempt) sendOperation() (header *pb.Header, failure *Error) {
	k := a.call
	key := a.client.keyMessage(k.key)
	switch kind := k.operation.Kind.(type) {
	case *pb.Operation_Get:
		request := &pb.GetRequest{Key: key, Get: kind.Get, Token: a.token}
		response := &pb.GetResponse{}
		failure = a.invoke(pb.Cache_Get_FullMethodName, request, response)
		item := response.Item
		k.result = &pb.Result{Value: item.GetValue(), Revision: item.GetRevision(), TtlMs: item.GetTtlMs()}
		header = response.Header
	case *pb.Operation_Put:
		request := &pb.PutRequest{Key: key, Put: kind.Put}
		response := &pb.PutResponse{}
		failure = a.invokeWrite(pb.Cache_Put_FullMethodName, request, response, &request.RequestId)
		k.result = &pb.Result{Revision: response.Revision}
		header = response.Header
	case *pb.Operation_Delete:
		request := &pb.DeleteRequest{Key: key, Delete: kind.Delete}
		response := &pb.DeleteResponse{}
		failure = a.invokeWrite(pb.Cache_Delete_FullMethodName, request, response, &request.RequestId)
		k.result = &pb.Result{Deleted: response.Deleted}
		header = response.Header
	case *pb.Operation_Increment:
		request := &pb.IncrementRequest{Key: key, Increment: kind.Increment}
		response := &pb.IncrementResponse{}
		failure = a.invokeWrite(pb.Cache_Increment_FullMethodName, request, response, &request.RequestId)
		k.result = &pb.Result{Number: response.Number}
		header = response.Header
	case *pb.Operation_Touch:
		request := &pb.TouchRequest{Key: key, Touch: kind.Touch}
		response := &pb.TouchResponse{}
		failure = a.invokeWrite(pb.Cache_Touch_FullMethodName, request, response, &request.RequestId)
		k.result = &pb.Result{Revision: response.Revision}
		header = response.Header
	case *pb.Operation_Txn:
		request := &pb.TxnRequest{Namespace: key.Namespace, Txn: kind.Txn}
		response := &pb.TxnResponse{}
		failure = a.invokeWrite(pb.Cache_Txn_FullMethodName, request, response, &request.RequestId)
		k.result = &pb.Result{Txn: response.Result}
		header = response.Header
	}
	return header, failure
}
