package holdfast

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	avoidFor = 5 * time.Second
	// rebalanceAfter is the least age of a stream that is replaced in the hope of another node.
	rebalanceAfter = 2 * time.Second

	healthCheckMethod   = "/grpc.health.v1.Health/Check"
	healthCheckInterval = 2 * time.Second
	healthCheckTimeout  = 15 * time.Second
)

// link is one connection to a node. A node that was given up gets a new one, because a load balancer may then choose
// another node.
type link struct {
	client  *Client
	address string
	conn    *grpc.ClientConn

	// ctx ends when the link is dropped. That ends the package's own calls on it, but not those of generated stubs.
	ctx    context.Context
	cancel context.CancelFunc

	stream       *stream // nil: the node has refused it, so the link has only unary calls
	failure      *Error  // why the link was dropped
	avoidedUntil time.Time
	isRetired    bool
	retired      chan struct{} // closed when the link takes no new calls
	watchers     int           // gRPC calls that may be silent for long
	awaited      int           // unary gRPC calls
	timedCalls   int           // calls of generated stubs that have a deadline
}

func (c *Client) newLink(address string, conn *grpc.ClientConn) *link {
	l := &link{client: c, address: address, conn: conn, retired: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancel(c.lifetime)
	c.goroutines.Go(l.closeWhenUnused)
	return l
}

// publish lets the link take calls.
func (l *link) publish() {
	c := l.client
	if !l.isRetired && !slices.Contains(c.links, l) {
		c.links = append(c.links, l)
		c.goroutines.Go(l.retireWithConnection)
	}
	c.notifyLinksChanged()
}

// retireWithConnection retires the link when its connection takes no more calls. After a proxy's GOAWAY the stream
// would still work, but no other call would.
func (l *link) retireWithConnection() {
	l.awaitState()
	if !l.conn.WaitForStateChange(l.ctx, connectivity.Ready) {
		return
	}
	l.client.mu.Lock()
	defer l.client.mu.Unlock()
	why := refusal(pb.Reason_REASON_STOPPED, "the connection to %s was closed", l.address)
	if l.stream == nil {
		l.drop(why)
	} else {
		l.retire(why)
	}
}

// awaitState waits until the state of a connection shows the outcome of its first call. gRPC lets that call go ahead
// before it changes the state.
func (l *link) awaitState() { l.conn.WaitForStateChange(l.ctx, connectivity.Connecting) }

// retire lets the calls that were sent finish. All others go elsewhere.
func (l *link) retire(why *Error) {
	if l.isRetired {
		return
	}
	l.isRetired = true
	close(l.retired)
	l.client.links = slices.DeleteFunc(l.client.links, func(other *link) bool { return other == l })
	if l.stream != nil {
		l.stream.failQueued(why)
	}
}

// drop fails all attempts on the link.
func (l *link) drop(why *Error) {
	if l.failure != nil {
		return
	}
	if l.client.isClosed() {
		why = closedError()
	}
	l.failure = why
	l.retire(why)
	l.cancel()
	if l.stream != nil {
		l.stream.failSent(why)
	}
}

// avoid makes the link the last choice for calls that any node can serve.
func (l *link) avoid(now time.Time) { l.avoidedUntil = now.Add(avoidFor) }

// rebalanceIfCutOff retires the link if its node is the only one and lacks a majority. A load balancer may lead to a
// better node, but only with a new connection.
func (l *link) rebalanceIfCutOff(failure *Error) {
	c, s := l.client, l.stream
	if failure.Reason != pb.Reason_REASON_NO_QUORUM || s == nil || time.Since(s.openedAt) < rebalanceAfter {
		return
	}
	isOtherNode := func(other *link) bool { return other.stream != nil && other.stream.node != s.node }
	if !slices.ContainsFunc(c.links, isOtherNode) && c.shards.addressOf(s.node) != s.name {
		l.retire(refusal(pb.Reason_REASON_STOPPED, "the node at %s has no majority", l.address))
	}
}

// acquire keeps the connection open for a gRPC call beside the stream, and has the node watched meanwhile.
func (l *link) acquire(need reliance) {
	if need == watched {
		l.watchers++
		return
	}
	if l.stream != nil {
		l.stream.expectAnswer(time.Now())
	}
	l.awaited++
}

// release ends an acquire. It takes the lock.
func (l *link) release(need reliance, hasNodeFailed bool) {
	l.client.mu.Lock()
	defer l.client.mu.Unlock()
	if need == watched {
		l.watchers--
	} else {
		l.awaited--
	}
	if hasNodeFailed {
		l.avoid(time.Now())
	}
}

// bind returns a context that also ends when the link is dropped.
func (l *link) bind(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(l.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// explain converts the error of a gRPC call with a bound context. It takes the lock.
func (l *link) explain(err error) *Error {
	failure := rpcError(l.address, err)
	l.client.mu.Lock()
	defer l.client.mu.Unlock()
	if failure.Details == nil && l.failure != nil {
		return l.failure.withOutcome(Unknown)
	}
	return failure
}

// closeWhenUnused closes the connection of a dropped link once the calls of generated stubs have ended. Nobody would
// retry them, so a silent node is awaited for as long as one of them has a deadline.
func (l *link) closeWhenUnused() {
	defer l.conn.Close()
	<-l.ctx.Done()
	isSilent := false
	for l.isNeeded(isSilent) && sleep(l.client.lifetime, healthCheckInterval) {
		isSilent = l.isNeeded(false) && l.isSilent()
	}
}

// isNeeded reports whether a call still waits for the connection. It takes the lock.
func (l *link) isNeeded(isSilent bool) bool {
	l.client.mu.Lock()
	defer l.client.mu.Unlock()
	return l.timedCalls > 0 || !isSilent && l.watchers+l.awaited > 0
}

// isSilent reports whether a health check gets no answer at all. gRPC's keepalive cannot do this job, because it would
// end the calls with a deadline too.
func (l *link) isSilent() bool {
	ctx, cancel := context.WithTimeout(l.client.lifetime, max(healthCheckTimeout, l.client.config.Timeout))
	defer cancel()
	err := l.conn.Invoke(ctx, healthCheckMethod, &emptypb.Empty{}, &emptypb.Empty{}, grpc.WaitForReady(false))
	return status.Code(err) == codes.DeadlineExceeded
}
