package holdfast

import (
	"context"
	"time"

	"google.golang.org/grpc"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	checkInterval     = 50 * time.Millisecond
	idleCheckInterval = time.Second
)

// stream is the call Cache.Stream on a link. It has three goroutines: sendFrames, receiveAnswers and monitor.
//
// A call on a stream is either in its queue or among the sent ones. Whoever takes it out signals its channel done,
// unless the caller itself withdraws it.
type stream struct {
	client      *Client
	link        *link
	rpc         pb.Cache_StreamClient
	welcome     *pb.Welcome // until the stream is in use
	name        string      // of the endpoint
	openedAt    time.Time
	node        uint32
	origin      origin
	takesTraces bool
	apiToken    string // with which it was opened

	queue  queue
	window window
	sent   map[uint64]sentOperation // by sequence

	liveness  liveness
	needsPing bool
	wasSilent bool // it was given up for that
	isActive  bool // an answer was expected since the last check

	wakeSender    chan struct{}
	isSenderIdle  bool // it waits for calls, not for room in the window
	wakeMonitor   chan struct{}
	isMonitorIdle bool
}

// sentOperation is an operation without a result. It takes up room at the node even if its caller has left.
type sentOperation struct {
	call  *call // nil: the caller has left
	frame *frame
	lane  *lane
}

// openStream connects, and waits for the node's welcome. Each of the two steps has the timeout. name is the address for messages.
func openStream(l *link, name string, timeout time.Duration) (*stream, *Error) {
	s := &stream{
		client:      l.client,
		link:        l,
		name:        name,
		openedAt:    time.Now(),
		apiToken:    l.client.dialer.apiToken.get(),
		sent:        map[uint64]sentOperation{},
		wakeSender:  make(chan struct{}, 1),
		wakeMonitor: make(chan struct{}, 1),
	}
	ctx, cancel := context.WithCancel(l.ctx)
	timer := time.AfterFunc(timeout, cancel)
	var err error
	s.rpc, err = pb.NewCacheClient(l.conn).Stream(ctx, grpc.WaitForReady(false), grpc.MaxCallRecvMsgSize(maxResponseBytes))
	if err == nil && timer.Stop() {
		timer.Reset(timeout)
		err = s.greet()
	}
	if !timer.Stop() {
		return nil, refusal(pb.Reason_REASON_DEADLINE, "%s has not answered within %v", name, timeout)
	}
	if err != nil {
		cancel()
		return nil, streamError(name, err)
	}
	return s, nil
}

func (s *stream) greet() error {
	sentAt := time.Now()
	// If this fails, Recv has the reason.
	_ = s.rpc.Send(&pb.StreamRequest{Hello: &pb.Hello{Session: s.client.writes.sessionID, Client: "holdfast-go"}})
	for s.welcome == nil {
		response, err := s.rpc.Recv()
		if err != nil {
			return err
		}
		s.welcome = response.Welcome
	}
	s.node = s.welcome.Node
	s.origin = welcomeOrigin(s.welcome)
	s.takesTraces = s.welcome.TakesTraces
	s.window.limit = int(s.welcome.FramesInFlightMax)
	roundTrip := time.Since(sentAt)
	s.liveness = liveness{silentSince: time.Now(), roundTrip: roundTrip, fastestTrip: roundTrip}
	return nil
}

// streamError converts the error that has ended a stream. It is no answer to any operation, so each is retried.
func streamError(address string, err error) *Error {
	failure := rpcError(address, err)
	if failure.Details != nil {
		return refusal(pb.Reason_REASON_STOPPED, "%s: %s", address, failure.Message)
	}
	return refusal(pb.Reason_REASON_STOPPED, "%s", failure.Message)
}

// enqueue starts an attempt.
func (s *stream) enqueue(k *call, forward bool) {
	key := laneKey{forward: forward}
	if k.shard != nil {
		key.group = k.shard.group
	}
	k.stream = s
	s.queue.add(k, key)
	if s.isSenderIdle || s.queue.size == s.window.callsWanted() {
		s.isSenderIdle = false
		signal(s.wakeSender)
	}
}

// withdraw ends an attempt whose caller leaves, and reports whether it was sent. The call is not read afterwards.
func (s *stream) withdraw(k *call) (wasSent bool) {
	k.stream = nil
	if k.queueEntry != nil {
		s.queue.remove(k)
		return false
	}
	abandoned := s.sent[k.operation.Sequence]
	abandoned.call = nil
	s.sent[k.operation.Sequence] = abandoned
	return true
}

// fail ends an attempt that has no result.
func (s *stream) fail(k *call, why *Error) {
	k.stream = nil
	k.failure = why
	s.client.backpressure.setWaiting(k, true)
	signal(k.done)
}

func (s *stream) failQueued(why *Error) {
	for !s.queue.isEmpty() {
		for _, k := range s.queue.take(nil, false) {
			s.fail(k, why)
		}
	}
}

func (s *stream) failSent(why *Error) {
	inDoubt := why.withOutcome(Unknown)
	for _, operation := range s.sent {
		if k := operation.call; k != nil {
			if s.wasSilent {
				k.losses++
			}
			s.fail(k, inDoubt)
		}
	}
	clear(s.sent)
}

func (s *stream) reliance() reliance {
	switch {
	case len(s.sent) > 0 || s.link.awaited > 0:
		return awaiting
	case s.link.watchers > 0:
		return watched
	}
	return unused
}

// expectAnswer is called before something is sent that the node must answer.
func (s *stream) expectAnswer(now time.Time) {
	if s.reliance() != awaiting {
		s.liveness.expect(now)
	}
	s.isActive = true
	if s.isMonitorIdle {
		s.isMonitorIdle = false
		signal(s.wakeMonitor)
	}
}

// monitor checks the stream often while it is in use, and otherwise once a second.
func (s *stream) monitor() {
	interval := checkInterval
	timer := time.NewTimer(interval)
	defer timer.Stop()
	for {
		dueAt := time.Now().Add(interval)
		timer.Reset(interval)
		select {
		case <-timer.C:
		case <-s.wakeMonitor:
		case <-s.link.ctx.Done():
			return
		}
		apiToken := s.client.dialer.apiToken.get()

		s.client.mu.Lock()
		now := time.Now()
		s.liveness.excuse(max(now.Sub(dueAt), 0))
		s.check(now, apiToken)
		s.isMonitorIdle = !s.isActive && s.reliance() != awaiting && !s.liveness.awaitsPong()
		s.isActive = false
		interval = checkInterval
		if s.isMonitorIdle {
			interval = idleCheckInterval
			s.queue.prune()
		}
		s.client.mu.Unlock()
	}
}

func (s *stream) check(now time.Time, apiToken string) {
	l := s.link
	need := s.reliance()
	switch {
	case l.isRetired && need != awaiting:
		l.drop(refusal(pb.Reason_REASON_STOPPED, "the connection to %s was replaced", l.address))
	case s.liveness.isLost(now, need, s.window.unreadBytes()):
		s.wasSilent = true
		silence := now.Sub(s.liveness.silentSince).Round(time.Millisecond)
		l.drop(refusal(pb.Reason_REASON_DEADLINE, "%s has been silent for %v", l.address, silence))
	case s.liveness.startPing(now, need):
		s.needsPing = true
		signal(s.wakeSender)
	case apiToken != s.apiToken:
		l.retire(refusal(pb.Reason_REASON_STOPPED, "the API token was replaced"))
	}
}
