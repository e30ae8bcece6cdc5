package holdfast

import (
	"context"
	"runtime"
	"time"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// maxFrameTimeout is how long a node may keep an operation before the client tries another node.
const maxFrameTimeout = 5 * time.Second

// sendFrames sends whatever waits whenever a frame may leave. No timer collects calls.
func (s *stream) sendFrames() {
	timer := time.NewTimer(time.Hour)
	timer.Stop()
	defer timer.Stop()
	var builder frameBuilder
	for {
		s.client.mu.Lock()
		request, delay := s.nextRequest(&builder)
		s.client.mu.Unlock()
		if request != nil {
			if s.rpc.Send(request) != nil {
				return // Recv has the reason.
			}
			continue
		}
		if delay > 0 {
			timer.Reset(delay)
		}
		select {
		case <-s.wakeSender:
		case <-timer.C:
		case <-s.link.ctx.Done():
			return
		}
		if delay > 0 {
			timer.Stop()
		}
		// Callers that were just answered may have their next calls ready. Fuller frames gain a tenth with 256 writers.
		runtime.Gosched()
	}
}

// frameBuilder holds the slices that one frame after another uses.
type frameBuilder struct {
	calls      []*call
	operations []*pb.Operation
}

// nextRequest returns what to send now. If that is nil, a delay above 0 says when to ask again.
func (s *stream) nextRequest(builder *frameBuilder) (request *pb.StreamRequest, delay time.Duration) {
	s.isSenderIdle = false
	if s.needsPing {
		s.needsPing = false
		return &pb.StreamRequest{Ping: true}, 0
	}
	for !s.queue.isEmpty() {
		now := time.Now()
		if s.window.isFull() {
			return nil, 0
		}
		if delay := s.window.delay(now, s.queue.size); delay > 0 {
			return nil, delay
		}
		builder.calls = s.queue.take(builder.calls[:0], s.window.isHalfFull())
		if len(builder.calls) == 0 {
			break
		}
		request = s.buildFrame(builder, now)
		clear(builder.calls)
		clear(builder.operations)
		if request != nil {
			return request, 0
		}
	}
	s.isSenderIdle = true
	return nil, 0
}

// buildFrame records the builder's calls as sent, and returns their frame. It is nil if all of them were too late.
func (s *stream) buildFrame(builder *frameBuilder, now time.Time) *pb.StreamRequest {
	c := s.client
	sent := &frame{sentAt: now, claims: c.session.claims}
	request := &pb.StreamRequest{
		Namespace:  c.config.Namespace,
		Operations: builder.operations[:0],
		Forward:    builder.calls[0].lane.forward,
		Token:      c.frameToken(builder.calls),
	}
	s.expectAnswer(now)
	timeout := time.Millisecond
	size := 0
	for _, k := range builder.calls {
		if k.isTooLate(now) {
			s.fail(k, interrupted(context.DeadlineExceeded, "while the call waited in the client"))
			continue
		}
		if k.isWrite {
			c.identify(k)
		} else {
			k.operation.Sequence = c.writes.nextSequence()
		}
		if k.isForDevice {
			k.prepareDeviceAttempt()
		}
		s.sent[k.operation.Sequence] = sentOperation{call: k, frame: sent, lane: k.lane}
		k.lane.unanswered++
		c.backpressure.setWaiting(k, false)
		s.liveness.allowFor(k.losses, now)
		timeout = max(timeout, k.deadline.Sub(now))
		size += k.size
		if k.trace.parent != "" && s.takesTraces && len(request.Traces) < maxFrameTraces {
			request.Traces = append(request.Traces, &pb.OperationTrace{
				Sequence: k.operation.Sequence, Traceparent: []byte(k.trace.parent), Tracestate: []byte(k.trace.state),
			})
		}
		request.Operations = append(request.Operations, &k.operation)
	}
	builder.operations = request.Operations
	sent.unanswered = len(request.Operations)
	if sent.unanswered == 0 {
		return nil
	}
	s.window.add(sent, size)
	request.TimeoutMs = uint32(min(timeout, maxFrameTimeout).Milliseconds())
	request.AnsweredBelow = c.writes.answeredBelow()
	return s.detach(request)
}

// frameToken returns the token for the reads of the level Session among the calls, or nil.
func (c *Client) frameToken(calls []*call) *pb.Token {
	var spans []span
	for _, k := range calls {
		if k.level == Session {
			spans = append(spans, k.reads)
		}
	}
	if spans == nil {
		return nil
	}
	token := c.session.token(spans...)
	if token == nil {
		for _, k := range calls {
			if k.level == Session {
				k.setLevel(Linearizable)
			}
		}
	}
	return token
}

// detach encodes a frame while the lock is held, because its callers may return and change their buffers as soon as it
// is released. The result has the same encoding, and refers to none of them.
func (s *stream) detach(request *pb.StreamRequest) *pb.StreamRequest {
	encoded, err := proto.Marshal(request)
	if err != nil {
		s.link.drop(invalid("a frame cannot be encoded: %v", err))
		return nil
	}
	detached := &pb.StreamRequest{}
	detached.ProtoReflect().SetUnknown(encoded)
	return detached
}
