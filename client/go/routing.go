package holdfast

import (
	"context"
	"slices"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// route is where an attempt goes.
type route struct {
	link *link
	// isDirect: the node is expected to serve the shard itself. Otherwise it has to forward the attempt.
	isDirect bool
}

// route chooses the node for the next attempt of a call. Its link is nil if there is none.
func (c *Client) route(k *call) route {
	if k.shard != nil && k.failedAt == nil {
		if k.level.isServedByFollowers() {
			now := time.Now()
			hasReplica := func(l *link) bool { return l.stream != nil && k.shard.hasReplicaOn(l.stream.node) }
			if l := c.nextLink(func(l *link) bool { return hasReplica(l) && !l.avoidedUntil.After(now) }); l != nil {
				return route{link: l, isDirect: true}
			}
		}
		if l := c.linkTo(k.shard.leader); l != nil {
			return route{link: l, isDirect: true}
		}
	}
	return route{link: c.anyLink(k.failedAt)}
}

// linkTo returns the link with a stream to a node, or nil.
func (c *Client) linkTo(node uint32) *link {
	for _, l := range c.links {
		if l.stream != nil && l.stream.node == node {
			return l
		}
	}
	return nil
}

// anyLink returns the best link for a call that every node can serve, or nil. failed is the last one that it has tried.
func (c *Client) anyLink(failed *link) *link {
	now := time.Now()
	preferences := [...]func(*link) bool{
		func(l *link) bool { return l.stream != nil && l != failed && !l.avoidedUntil.After(now) },
		func(l *link) bool { return l.stream != nil && l != failed },
		func(l *link) bool { return l.stream != nil },
		func(l *link) bool { return l != failed },
		func(*link) bool { return true },
	}
	for _, isSuitable := range preferences {
		if l := c.nextLink(isSuitable); l != nil {
			return l
		}
	}
	return nil
}

// nextLink takes the suitable links in turn.
func (c *Client) nextLink(isSuitable func(*link) bool) *link {
	for range c.links {
		c.turn = (c.turn + 1) % len(c.links)
		if l := c.links[c.turn]; isSuitable(l) {
			return l
		}
	}
	return nil
}

// acquireAnyLink waits for a link, which the caller must release. With failFast it does not wait once all endpoints
// have refused. It takes the lock.
func (c *Client) acquireAnyLink(ctx context.Context, failed *link, need reliance, failFast bool) (*link, *Error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		if l := c.anyLink(failed); l != nil && !c.isClosed() {
			l.acquire(need)
			return l, nil
		}
		if failure := c.hopeless(); failure != nil {
			return nil, failure
		}
		if ctx.Err() != nil {
			return nil, c.unreachable(ctx.Err())
		}
		if failFast && c.allEndpoints(func(p *peer) bool { return p.failure != nil && !p.isSilent }) {
			return nil, c.unreachable(nil)
		}
		changed := c.linksChanged
		c.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		case <-c.lifetime.Done():
		}
		c.mu.Lock()
	}
}

// unreachable is the error of a call that has waited for a link in vain.
func (c *Client) unreachable(cause error) *Error {
	if cause == nil {
		return refusal(pb.Reason_REASON_STOPPED, "no node can be reached: %s", c.describeEndpoints())
	}
	return interrupted(cause, "while no node could be reached: "+c.describeEndpoints())
}

func (c *Client) hasStream() bool {
	return slices.ContainsFunc(c.links, func(l *link) bool { return l.stream != nil })
}
