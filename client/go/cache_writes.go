package holdfast

import (
	"context"
	"slices"
	"strings"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// mistakes are the refusals of an invalidation that no retry would mend.
var mistakes = []pb.Reason{pb.Reason_REASON_INVALID, pb.Reason_REASON_PERMISSION_DENIED, pb.Reason_REASON_UNKNOWN_NAMESPACE}

func (c *cacheCore) invalidate(ctx context.Context, what invalidation) error {
	if failure := checkCacheCall(ctx); failure != nil {
		return failure
	}
	defer c.detachFlights(what.key)
	client := c.client
	client.invalidations.running.Add(1)
	defer client.invalidations.running.Add(-1)
	// The database has changed, whether or not the caller still waits.
	ctx, cancel := outliving(ctx, client.config.OutageTimeout)
	defer cancel()
	failure := what.send(ctx, client).concealed()
	if failure == nil || slices.Contains(mistakes, failure.Reason) || client.isClosed() {
		return failure.orNil()
	}
	client.invalidations.add(client, what)
	failure = failure.withOutcome(Unknown)
	failure.Message = "the invalidation is not confirmed, and will be retried: " + failure.Message
	failure.cause = ErrInvalidationPending
	return failure
}

// detachFlights saves later callers the wait for a load that they could not use. An empty key stands for all.
func (c *cacheCore) detachFlights(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if key == "" {
		clear(c.flights)
	}
	delete(c.flights, key)
}

// writeBehind makes a write of which the cluster has the only copy, so it is refused if no job would store it.
func (c *cacheCore) writeBehind(ctx context.Context, k *call) error {
	client, key := c.client, string(k.key)
	if !c.config.WriteBehind {
		return invalid("Set and Remove need WriteBehind: without it, change the database and call Invalidate")
	}
	if failure := checkCacheCall(ctx); failure != nil {
		return failure
	}
	if len(key) > maxKeyBytes { // The job could not find the row of a shortened key.
		return invalid("the key has %d bytes with its prefix, but may have only %d", len(key), maxKeyBytes)
	}
	if !client.isStored(key) {
		// The client may not have connected yet. Without a job, this call fails with UNKNOWN_CONSUMER.
		request := &pb.ChangesWaitRequest{Namespace: client.config.Namespace, Key: k.key}
		check := &call{key: k.key, name: "wait"}
		check.exchange = func(a *unaryAttempt) (*pb.Header, *Error) {
			if client.isStored(key) {
				return nil, nil
			}
			return nil, a.invoke(pb.Changes_Wait_FullMethodName, request, &pb.ChangesWaitResponse{})
		}
		if failure := client.do(ctx, check); failure != nil {
			return failure.concealed()
		}
	}
	defer c.detachFlights(key)
	_, err := client.write(ctx, k)
	failure, _ := err.(*Error)
	return failure.concealed().orNil()
}

// isStored reports whether the nodes have announced a write-behind job for a key.
func (c *Client) isStored(key string) bool {
	return slices.ContainsFunc(c.stored.Load().GetPrefixes(), func(each *pb.StoredPrefix) bool {
		return each.Namespace == c.config.namespace() && strings.HasPrefix(key, string(each.Prefix))
	})
}

// setStored takes a node's list, which may be nil, unless it is older.
func (c *Client) setStored(stored *pb.StoredPrefixes) {
	if stored != nil && stored.Epoch >= c.stored.Load().GetEpoch() {
		c.stored.Store(stored)
	}
}
