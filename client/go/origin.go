package holdfast

import (
	"cmp"
	"slices"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// goneAfter is how long a cluster must be out of reach before it is no longer assumed to be restarting.
const goneAfter = time.Minute

// origin identifies a cluster. The zero value means that it is not known yet.
type origin struct {
	cluster     string
	incarnation uint64
}

func welcomeOrigin(welcome *pb.Welcome) origin {
	return origin{cluster: welcome.ClusterId, incarnation: welcome.Incarnation}
}

func tokenOrigin(token *pb.Token) origin {
	return origin{cluster: token.GetClusterId(), incarnation: token.GetIncarnation()}
}

func (o origin) isKnown() bool { return o.cluster != "" }

func (o origin) isForeignTo(other origin) bool { return o.isKnown() && o != other }

// fits is equality, except that an incarnation of 0 is not checked.
func (o origin) fits(other origin) bool {
	isUnchecked := o.incarnation == 0 || other.incarnation == 0
	return o.cluster == other.cluster && (isUnchecked || o.incarnation == other.incarnation)
}

// clusterToFollow returns the cluster that has replaced the client's own, or the zero value if the client stays. All
// clients share this rule, which docs/internals/clients.md explains.
//
// The lists have the cluster at each endpoint, and at each address of the shard map. A zero value means that no node
// answers there. silence is how long the client has had no connection to its own cluster.
func clusterToFollow(own origin, endpoints, learned []origin, silence time.Duration) origin {
	others, inMap := tally(endpoints), tally(learned)
	remaining := max(others[own], inMap[own])
	delete(others, own)
	hasReplacedOwn := func(other origin) bool {
		hasMostEndpoints := 2*others[other] > len(endpoints)
		switch {
		case others[other] <= remaining:
			return false
		case other.cluster != own.cluster:
			return hasMostEndpoints || len(others) == 1 && silence >= goneAfter
		case other.incarnation > own.incarnation:
			return true
		}
		return hasMostEndpoints && 2*inMap[other] > len(learned)
	}
	var best origin
	for other, count := range others {
		if hasReplacedOwn(other) && cmp.Or(cmp.Compare(count, others[best]), cmp.Compare(other.incarnation, best.incarnation)) > 0 {
			best = other
		}
	}
	return best
}

// clusterOfName returns the cluster for which a name counts, given the cluster at each of its addresses.
func clusterOfName(own origin, addresses []origin) origin {
	found := tally(addresses)
	switch {
	case found[own] > 0:
		return own
	case len(found) == 1:
		return addresses[slices.IndexFunc(addresses, origin.isKnown)]
	}
	return origin{}
}

// tally counts how often each known cluster occurs.
func tally(clusters []origin) map[origin]int {
	counts := map[origin]int{}
	for _, cluster := range clusters {
		if cluster.isKnown() {
			counts[cluster]++
		}
	}
	return counts
}

// shouldFollow reports whether the cluster at a peer is the client's first, or has replaced the session's.
func (c *Client) shouldFollow(p *peer) bool {
	own := c.session.origin
	if !own.isKnown() {
		return c.isEndpoint(p)
	}
	byName := map[string][]origin{}
	for _, each := range c.endpoints {
		byName[each.name] = append(byName[each.name], c.clusterAt(each.address))
	}
	var endpoints, learned []origin
	for _, addresses := range byName {
		endpoints = append(endpoints, clusterOfName(own, addresses))
	}
	for _, address := range c.shards.addresses() {
		learned = append(learned, c.clusterAt(address))
	}
	var silence time.Duration
	if !c.hasStream() {
		silence = time.Since(c.disconnectedAt)
	}
	return c.isEndpoint(p) && clusterToFollow(own, endpoints, learned, silence) == p.origin
}

// clusterAt returns what the last attempt to connect has found. An untried address counts for the session's cluster.
func (c *Client) clusterAt(address string) origin {
	if p := c.peers[address]; p != nil && p.wasTried {
		return p.origin
	}
	return c.session.origin
}

// currentOrigin takes the lock.
func (c *Client) currentOrigin() origin {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.session.origin
}

// follow leaves all that the client knew of its former cluster.
func (c *Client) follow(cluster origin) {
	for _, l := range slices.Clone(c.links) {
		if l.stream != nil {
			l.drop(refusal(pb.Reason_REASON_STOPPED, "the cluster at %s was replaced", l.address))
		}
	}
	c.session.restart(cluster)
	c.shards = newShardMap(c.shards.namespace)
	c.clock = clock{}
	c.stored.Store(nil)
	if c.near != nil {
		for _, w := range c.near.watches {
			w.reset()
		}
	}
}
