package holdfast

import (
	"slices"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// origin identifies a cluster. The zero value means that it is not known yet.
type origin struct {
	cluster     string
	incarnation uint64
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

// shouldFollow reports whether the cluster at a peer has replaced the session's. Only endpoints count: from where the
// client runs, an address of the map may lead to any other cluster.
func (c *Client) shouldFollow(p *peer) bool {
	current := c.session.origin
	if !c.isEndpoint(p) {
		return false
	}
	isLater := p.origin.cluster == current.cluster && p.origin.incarnation > current.incarnation
	return !current.isKnown() || c.hasMostEndpoints(p.origin) || isLater && !c.hasMostEndpoints(current)
}

func (c *Client) hasMostEndpoints(cluster origin) bool {
	count := 0
	for _, each := range c.endpoints {
		if p := c.peers[each.address]; p != nil && p.origin == cluster {
			count++
		}
	}
	return 2*count > len(c.endpoints)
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
}
