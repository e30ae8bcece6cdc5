package holdfast

import (
	"context"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	mapRefreshInterval = time.Second
	mapRefreshTimeout  = 5 * time.Second
)

func (c *Client) updateMap(from *pb.ShardMap) {
	c.shards.update(from, func(node uint32) bool { return c.linkTo(node) != nil })
	c.addPeers()
}

// refreshMap fetches the shard map whenever an answer has shown it to be stale. No call waits for that.
func (c *Client) refreshMap() {
	for {
		select {
		case <-c.mapIsStale:
			c.fetchMap()
			sleep(c.lifetime, mapRefreshInterval)
		case <-c.lifetime.Done():
			return
		}
	}
}

// fetchMap ignores failures, because the next misrouted call asks again.
func (c *Client) fetchMap() {
	c.mu.Lock()
	l := c.anyLink(nil)
	if l == nil || l.stream == nil {
		c.mu.Unlock()
		return
	}
	l.acquire(awaiting)
	c.mu.Unlock()
	defer l.release(awaiting, false)

	ctx, cancel := context.WithTimeout(l.ctx, mapRefreshTimeout)
	defer cancel()
	response, err := pb.NewPlacementClient(l.conn).GetMap(ctx, &pb.GetMapRequest{Namespace: c.config.namespace()})
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && !l.isRetired {
		c.updateMap(response.Map)
	}
}
