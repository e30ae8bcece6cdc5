package holdfast

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

var callsOfEachKind = map[string]func(context.Context, *Client){
	"a put":         func(ctx context.Context, c *Client) { c.Put(ctx, "a", []byte("v")) },
	"a device read": func(ctx context.Context, c *Client) { c.GetDevice(ctx, "lamp", Linearizable) },
	"a device watch": func(ctx context.Context, c *Client) {
		for range c.WatchDevice(ctx, "lamp", DeviceWatch{}) {
		}
	},
}

// nodeAfterNoQuorum refuses the next request, and returns the node that gets the retry.
func (f *fakeCluster) nodeAfterNoQuorum() uint32 {
	request := f.next()
	if request.method == pb.Cache_Stream_FullMethodName {
		request.refuse(pb.Reason_REASON_NO_QUORUM)
	} else {
		details := refusedResult(pb.Reason_REASON_NO_QUORUM).Error
		request.end <- must(status.New(codes.Unavailable, "").WithDetails(details)).Err()
	}
	return f.next().node
}

func TestANodeWithoutAMajorityIsLeftBehindALoadBalancer(t *testing.T) {
	for name, call := range callsOfEachKind {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, cluster *fakeCluster) {
				cluster.change(blackHole)
				client := cluster.connect(balancer)
				time.Sleep(2 * time.Second)
				go call(t.Context(), client)
				equal(t, "the node of the retry", cluster.nodeAfterNoQuorum(), 2)
			})
		})
	}
}

func TestANewConnectionToALoadBalancerIsKept(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole)
		startPut(t.Context(), cluster.connect(balancer), "a")
		equal(t, "the node of the retry", cluster.nodeAfterNoQuorum(), 1)
	})
}

func TestTheConnectionToANodesOwnAddressIsKept(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 2, 3)
		client := cluster.connect(1)
		time.Sleep(2 * time.Second)
		cluster.change(blackHole, 1) // for new connections
		startPut(t.Context(), client, "a")
		equal(t, "the node of the retry", cluster.nodeAfterNoQuorum(), 1)
	})
}
