package holdfast

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/connectivity"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	// A client with the default timeout has time for a second connection, in case a proxy leads the first to a frozen node.
	firstConnectTimeout = 2500 * time.Millisecond
	minConnectTimeout   = time.Second
	maxConnectTimeout   = 16 * time.Second // less than gRPC's own limit, whose error would look like a refusal

	minReconnectPause  = 25 * time.Millisecond
	maxEndpointPause   = 400 * time.Millisecond
	maxMapAddressPause = 4 * time.Second // it may be out of reach for good
	stableAfter        = time.Second     // a link that lasts so long resets the backoff
)

// peer is an address that the client stays connected to: an endpoint, or a node of the shard map.
type peer struct {
	endpoint
	failure        *Error // of the last attempt to connect; nil if that succeeded
	hasTLSMismatch bool
	isSilent       bool // the failure is a timeout
	wasTried       bool
	origin         origin // what the last attempt has found; not known if it got no welcome
	losses         int    // streams given up for silence, in a row
	connectTimeout time.Duration
}

// setEndpoints takes the lock.
func (c *Client) setEndpoints(endpoints []endpoint) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endpoints = endpoints
	c.addPeers()
}

func (c *Client) isEndpoint(p *peer) bool {
	return slices.ContainsFunc(c.endpoints, func(each endpoint) bool { return each.address == p.address })
}

// wantedEndpoints returns the endpoints, and the nodes of the map that have no stream.
func (c *Client) wantedEndpoints() map[string]endpoint {
	wanted := map[string]endpoint{}
	for _, each := range c.shards.shards {
		for _, replica := range each.replicas {
			if replica.Address != "" && c.linkTo(replica.Node) == nil {
				wanted[replica.Address] = endpoint{address: replica.Address, name: replica.Address}
			}
		}
	}
	for _, each := range c.endpoints {
		wanted[each.address] = each
	}
	return wanted
}

func (c *Client) addPeers() {
	if c.isClosed() {
		return
	}
	for address, wanted := range c.wantedEndpoints() {
		if c.peers[address] == nil {
			added := &peer{endpoint: wanted, connectTimeout: firstConnectTimeout}
			c.peers[address] = added
			c.goroutines.Go(func() { c.keepConnected(added) })
		}
	}
}

// keepConnected connects again and again, until the address is no longer wanted.
func (c *Client) keepConnected(p *peer) {
	for failures := 0; ; failures++ {
		if c.connect(p) > stableAfter {
			failures = 0
		}
		c.mu.Lock()
		_, isWanted := c.wantedEndpoints()[p.address]
		if !isWanted {
			delete(c.peers, p.address)
		}
		maxPause := maxMapAddressPause
		if c.isEndpoint(p) {
			maxPause = maxEndpointPause
		}
		c.mu.Unlock()
		if !isWanted || !sleep(c.lifetime, backoff(failures, minReconnectPause, maxPause)) {
			return
		}
	}
}

// connect makes one link, and returns when that takes no more calls. The result is how long its stream was in use.
func (c *Client) connect(p *peer) time.Duration {
	conn, err := c.dialer.dial(p.endpoint)
	if err != nil {
		c.noteConnectFailure(p, rpcError(p.name, err))
		return 0
	}
	l := c.newLink(p.address, conn)
	if failure := c.establish(p, l); failure != nil {
		c.mu.Lock()
		l.drop(failure)
		c.mu.Unlock()
		c.noteConnectFailure(p, failure)
		return 0
	}
	began := time.Now()
	c.logger().Debug("holdfast: connected", "address", p.name)
	<-l.retired
	c.logger().Debug("holdfast: disconnected", "address", p.name)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.disconnectedAt = time.Now()
	p.losses = 0
	if l.stream.wasSilent {
		p.losses = l.stream.liveness.losses + 1
	}
	return time.Since(began)
}

// establish opens the stream of a link.
//
// While an endpoint refuses the stream, the link takes unary calls: they may bring credentials of their own, or be for
// a cluster that waits for its restore. Otherwise they get the node's reason.
func (c *Client) establish(p *peer, l *link) *Error {
	for attempt := 0; ; attempt++ {
		began := time.Now()
		opened, failure := openStream(l, p.name, p.connectTimeout)
		if failure == nil {
			// A load balancer may pass the next connection to a frozen node, so do not wait much longer than needed.
			p.connectTimeout = min(max(4*time.Since(began), minConnectTimeout), maxConnectTimeout)
			return c.admit(p, opened)
		}
		isSilent := failure.Reason == pb.Reason_REASON_DEADLINE
		if !isSilent {
			l.awaitState()
		}
		c.mu.Lock()
		p.wasTried = true
		p.origin = origin{}
		isRefused := !isSilent && c.isEndpoint(p) && l.conn.GetState() == connectivity.Ready
		if isRefused {
			p.failure = nil
			l.publish()
		} else if isSilent {
			p.connectTimeout = min(2*p.connectTimeout, maxConnectTimeout)
		}
		c.mu.Unlock()
		if !isRefused || !sleep(l.ctx, backoff(attempt, minReconnectPause, maxMapAddressPause)) {
			return failure
		}
	}
}

// admit puts a new stream to use, unless its node is of another cluster or that is too old. It takes the lock.
func (c *Client) admit(p *peer, s *stream) *Error {
	c.mu.Lock()
	defer c.mu.Unlock()
	welcome := s.welcome
	p.wasTried = true
	p.origin = s.origin
	isOtherCluster := p.origin != c.session.origin
	if isOtherCluster && !c.shouldFollow(p) {
		return refusal(pb.Reason_REASON_STOPPED, "%s belongs to cluster %q (incarnation %d), not to %q (%d)", p.name,
			p.origin.cluster, p.origin.incarnation, c.session.origin.cluster, c.session.origin.incarnation)
	}
	if failure := checkLevel(p.name, welcome.FeatureLevel); failure != nil {
		return failure
	}
	if isOtherCluster {
		c.follow(p.origin)
	}
	now := time.Now()
	p.failure = nil
	p.hasTLSMismatch = false
	c.hasConnected = true
	s.liveness.allowFor(p.losses, now)
	s.link.stream = s
	s.link.avoidedUntil = time.Time{}
	s.link.publish()
	c.updateMap(welcome.Map)
	c.setStored(welcome.Stored)
	for _, stamp := range welcome.Stamps {
		c.setClock(c.shards.byGroup[stamp.Group], stamp.StampMs, now)
	}
	s.welcome = nil
	c.goroutines.Go(s.sendFrames)
	c.goroutines.Go(s.receiveAnswers)
	c.goroutines.Go(s.monitor)
	return nil
}

// noteConnectFailure takes the lock.
func (c *Client) noteConnectFailure(p *peer, failure *Error) {
	mismatch := c.dialer.tlsMismatch(c.lifetime, p.endpoint, failure)
	c.logger().Debug("holdfast: cannot connect", "address", p.name, "error", failure.concealed())
	c.mu.Lock()
	defer c.mu.Unlock()
	isSilent := failure.Reason == pb.Reason_REASON_DEADLINE
	isNews := p.failure == nil || p.isSilent != isSilent || p.hasTLSMismatch != (mismatch != nil) || failure.isTooOld
	p.failure = failure
	p.isSilent = isSilent
	p.hasTLSMismatch = mismatch != nil
	if mismatch != nil {
		p.failure = mismatch
	}
	if isNews {
		c.notifyLinksChanged()
	}
}

func (c *Client) notifyLinksChanged() {
	close(c.linksChanged)
	c.linksChanged = make(chan struct{})
}

// allEndpoints reports whether something holds for the peer of every endpoint.
func (c *Client) allEndpoints(holds func(*peer) bool) bool {
	return !slices.ContainsFunc(c.endpoints, func(each endpoint) bool {
		p := c.peers[each.address]
		return p == nil || !holds(p)
	})
}

// hopeless returns an error if waiting for a link is of no use, and otherwise nil.
func (c *Client) hopeless() *Error {
	if c.isClosed() {
		return closedError()
	}
	if !c.hasConnected && c.allEndpoints(func(p *peer) bool { return p.hasTLSMismatch }) {
		return invalid("%s", c.describeEndpoints())
	}
	for _, each := range c.endpoints {
		if p := c.peers[each.address]; p != nil && p.failure != nil && p.failure.isTooOld {
			return p.failure
		}
	}
	return nil
}

// describeEndpoints says why there is no link.
func (c *Client) describeEndpoints() string {
	var states []string
	for _, each := range c.endpoints {
		if p := c.peers[each.address]; p != nil && p.failure != nil {
			states = append(states, p.failure.Message)
		} else {
			states = append(states, each.name+" has not answered yet")
		}
	}
	return strings.Join(states, "; ")
}
