package holdfast

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// The outcomes of a failed call, over all its attempts.
const (
	Refused = pb.Outcome_OUTCOME_REFUSED // nothing happened, now or later
	Unknown = pb.Outcome_OUTCOME_UNKNOWN // it may have happened, also in part
)

// Error is the type of all errors of this package. It wraps the error of a context that has ended.
type Error struct {
	Reason  pb.Reason
	Outcome pb.Outcome
	Message string
	Details *pb.Error // what a node answered, such as the present revision; nil: none did
	cause   error
}

func (e *Error) Error() string {
	return fmt.Sprintf("holdfast: %v, %v: %s", e.Reason, e.Outcome, e.Message)
}
func (e *Error) Unwrap() error { return e.cause }

func invalid(format string, values ...any) *Error {
	return &Error{Reason: pb.Reason_REASON_INVALID, Outcome: Refused, Message: fmt.Sprintf(format, values...)}
}

func answered(why *pb.Error) *Error { return &Error{why.Reason, why.Outcome, why.Message, why, nil} }

// explain converts an error of gRPC.
func (c *Client) explain(err error) *Error {
	state := status.Convert(err)
	for _, detail := range state.Details() {
		if why, ok := detail.(*pb.Error); ok {
			return answered(why)
		}
	}
	reason := cmp.Or(reasons[state.Code()], pb.Reason_REASON_STOPPED)
	return &Error{Reason: reason, Outcome: Unknown, Message: c.config.Endpoints + ": " + state.Message()}
}

var reasons = map[codes.Code]pb.Reason{
	codes.DeadlineExceeded: pb.Reason_REASON_DEADLINE, codes.Unimplemented: pb.Reason_REASON_INVALID,
	codes.Unauthenticated: pb.Reason_REASON_UNAUTHENTICATED, codes.PermissionDenied: pb.Reason_REASON_PERMISSION_DENIED,
}

var transient = []pb.Reason{
	pb.Reason_REASON_NOT_LEADER, pb.Reason_REASON_WRONG_SHARD, pb.Reason_REASON_BUSY, pb.Reason_REASON_LAGGING,
	pb.Reason_REASON_NO_QUORUM, pb.Reason_REASON_DEADLINE, pb.Reason_REASON_STOPPED, pb.Reason_REASON_LEADERSHIP_LOST,
	pb.Reason_REASON_DISK_FULL, // its leader hands over to another node
}

func elapsedMs() int64 { return time.Since(started).Milliseconds() }

func sleep(ctx context.Context, pause time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	<-ctx.Done()
}

// pause waits for the next attempt. False: there will be none.
func (c *Client) pause(ctx context.Context, failure *Error, attempt int, end time.Time) bool {
	wait := time.Duration(max(5<<min(attempt, 5), failure.Details.GetRetryAfterMs())) * time.Millisecond
	if !slices.Contains(transient, failure.Reason) || c.open.Err() != nil {
		return false
	}
	sleep(ctx, min(wait+rand.N(wait/2), time.Until(end)))
	if failure.cause = ctx.Err(); time.Until(end) <= 0 {
		failure.cause = context.DeadlineExceeded
	}
	return failure.cause == nil
}

// call is a call of the service Cache, over all its attempts.
type call struct {
	method            string
	request, response proto.Message
	rows              func() *pb.Error // takes the rows of a response, and leaves in the request those to repeat
	err               error            // of the arguments
	begun             bool             // an earlier page has taken effect
	end               time.Time
	doubts            int // attempts that may have had an effect
}

// repeat makes attempts, each with a short deadline because a node may be frozen. It grows, for calls that are slow.
func (c *Client) repeat(ctx context.Context, k *call) (reported *Error) {
	if size := proto.Size(k.request); size > 4<<20 {
		return invalid("the request has %d bytes, but a value or transaction may have only 1 MiB, and a key 1024 bytes", size)
	}
	for attempt, patience := 0, time.Second; ; attempt++ {
		var node peer.Peer // stays empty if nothing was sent
		var failure *Error
		short, cancel := context.WithTimeout(ctx, min(patience, time.Until(k.end)))
		err := c.conn.Invoke(short, "/holdfast.v1.Cache/"+k.method, k.request, k.response, grpc.WaitForReady(true), grpc.Peer(&node))
		cancel()
		if err != nil {
			failure = c.explain(err)
		} else if why := c.accept(k); why != nil {
			failure = answered(why)
		} else {
			return nil
		}
		if err == nil { // other rows have succeeded
			k.doubts++
		}
		if node.Addr != nil && failure.Outcome != Refused {
			k.doubts++
		}
		if node.Addr != nil && failure.Reason == pb.Reason_REASON_DEADLINE {
			patience += patience / 2
		}
		if reported == nil || reported.Details == nil || failure.Reason != pb.Reason_REASON_DEADLINE {
			reported = failure
		}
		if !c.pause(ctx, failure, attempt, k.end) {
			reported.Outcome, reported.cause = Refused, failure.cause
			return reported
		}
	}
}

func (c *Client) accept(k *call) *pb.Error {
	stamped, _ := k.response.(interface{ GetStampMs() uint64 })
	if response, ok := k.response.(interface{ GetHeader() *pb.Header }); ok {
		stamped = response.GetHeader()
		c.seen.merge(response.GetHeader().GetToken(), true)
	}
	if stamp := stamped.GetStampMs(); stamp != 0 {
		c.startedMs.Store(int64(stamp) - elapsedMs())
	}
	if k.rows == nil {
		return nil
	}
	return k.rows()
}

// deadline is at most 9 minutes away, because a request id may last 10.
func (c *Client) deadline(ctx context.Context) time.Time {
	timeout := c.config.Timeout
	if end, ok := ctx.Deadline(); ok {
		timeout = time.Until(end)
	}
	return time.Now().Add(min(timeout, 9*time.Minute))
}

func (c *Client) read(ctx context.Context, k *call, seen *pb.Token) error {
	if seen != nil && c.seen.refuted.Swap(false) {
		return badToken()
	}
	k.end = c.deadline(ctx)
	if failure := c.repeat(ctx, k); failure != nil {
		if seen != nil && failure.Reason == pb.Reason_REASON_BAD_TOKEN {
			c.seen.forget(seen)
		}
		return failure
	}
	return nil
}

// write makes a call under a request id, which it stores in the request through `id`.
func (c *Client) write(ctx context.Context, k *call, key *pb.Key, id **pb.RequestId) error {
	k.end, k.doubts = c.deadline(ctx), 0
	askTime := func() *Error {
		return c.repeat(ctx, &call{method: "GetTime", request: &pb.GetTimeRequest{Key: key}, response: &pb.GetTimeResponse{}, end: k.end})
	}
	if k.err != nil {
		return k.err
	} else if c.startedMs.Load() == 0 {
		if failure := askTime(); failure != nil {
			return failure
		}
	}
	sentMs := elapsedMs()
	failure := c.once(ctx, k, id)
	if failure != nil {
		// The estimate of the time is wrong after a suspension. A write that was late when it was sent had no effect.
		early := k.doubts == 0 && strings.HasSuffix(failure.Details.GetField(), "not_after_ms")
		late := k.doubts <= 1 && failure.Reason == pb.Reason_REASON_TOO_LATE
		if (early || late) && askTime() == nil && (early || int64((*id).NotAfterMs) < c.startedMs.Load()+sentMs) {
			k.doubts = 0
			failure = c.once(ctx, k, id)
		}
	}
	if failure == nil {
		return nil
	}
	if k.begun || k.doubts > 0 { // also after a failed condition: an earlier attempt may still arrive
		failure.Outcome = Unknown
	}
	return failure
}

// once repeats a write under one new request id.
func (c *Client) once(ctx context.Context, k *call, id **pb.RequestId) *Error {
	many, _ := k.request.(*pb.PutManyRequest)
	notAfterMs := uint64(c.startedMs.Load() + k.end.Sub(started).Milliseconds())
	c.lock.Lock()
	sequence := c.sequence + 1
	c.sequence, c.waiting = sequence+uint64(len(many.GetRows())), append(c.waiting, sequence)
	*id = &pb.RequestId{Session: c.session[:], Sequence: sequence, NotAfterMs: notAfterMs, AnsweredBelow: c.waiting[0]}
	c.lock.Unlock()
	failure := c.repeat(ctx, k)
	c.lock.Lock()
	defer c.lock.Unlock()
	at, _ := slices.BinarySearch(c.waiting, sequence)
	c.waiting = slices.Delete(c.waiting, at, at+1)
	return failure
}
