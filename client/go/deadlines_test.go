package holdfast

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func within(t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return ctx
}

func startStubPut(ctx context.Context, c *Client) pending {
	return start(func() (*pb.PutResponse, error) { return pb.NewCacheClient(c.Conn()).Put(ctx, &pb.PutRequest{}) })
}

// startDeviceWatch ends with the first change.
func startDeviceWatch(ctx context.Context, c *Client) pending {
	return start(func() (change DeviceChange, err error) {
		for change, err = range c.WatchDevice(ctx, "lamp", DeviceWatch{}) {
			break
		}
		return change, err
	})
}

func TestAStubCallIsSentOnceAndAwaitedThroughAStall(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.change(stalledFor(40 * time.Second))
		put := startStubPut(within(t, time.Minute), client)
		time.Sleep(40 * time.Second)
		cluster.next().reply(&pb.PutResponse{})
		put.succeeds(t)
	})
}

func TestAStubCallWaitsForItsFirstConnectionThroughAStall(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(stalledFor(40 * time.Second))
		put := startStubPut(within(t, time.Minute), cluster.connect(1))
		time.Sleep(40 * time.Second)
		cluster.next().reply(&pb.PutResponse{})
		put.succeeds(t)
	})
}

func TestAStubCallFailsAtOnceIfAllEndpointsRefuse(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) { n.isDown = true })
		equal(t, "the code", status.Code(<-startStubPut(within(t, time.Minute), cluster.connect(1))), codes.Unavailable)
	})
}

func TestAStubCallWithoutADeadlineOutlastsAPauseButNotADeadNode(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		put := startStubPut(t.Context(), cluster.connect(1))
		cluster.change(stalledFor(5 * time.Second))
		time.Sleep(time.Minute)
		equal(t, "the number of results after a pause", len(put), 0)
		cluster.change(stalledFor(time.Hour))
		time.Sleep(30 * time.Second)
		equal(t, "the number of results", len(put), 1)
		equal(t, "the code", status.Code(<-put), codes.Unavailable)
	})
}

func TestAStubCallWithoutADeadlineGetsTheTimeoutOfTheClient(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(stalledFor(10 * time.Second))
		client := cluster.connect(1)
		equal(t, "the code without a connection", status.Code(<-startStubPut(t.Context(), client)), codes.Unavailable)

		time.Sleep(10 * time.Second)
		client.config.Timeout = time.Minute
		cluster.change(stalledFor(40 * time.Second))
		put := startStubPut(t.Context(), client)
		time.Sleep(40 * time.Second)
		cluster.next().reply(&pb.PutResponse{})
		put.succeeds(t)
	})
}

func TestAnIdleClientNoticesADeadNode(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.change(stalledFor(time.Hour), 1, 2)
		time.Sleep(16 * time.Second)
		for range 3 {
			startStubPut(t.Context(), client)
			equal(t, "the node", cluster.next().node, 3)
		}
	})
}

func TestAWriteIsSentAfterAStallThatEndsShortlyBeforeItsDeadline(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(stalledFor(40 * time.Second))
		put := startPut(within(t, 42*time.Second), cluster.connect(1), "a")
		time.Sleep(40 * time.Second)
		cluster.next().succeed()
		put.succeeds(t)
	})
}

func TestACallWaitsLongerThanAWriteMayBeInDoubt(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(stalledFor(20 * time.Minute))
		put := startPut(within(t, time.Hour), cluster.connect(1), "a")
		time.Sleep(20 * time.Minute)
		cluster.next().succeed()
		put.succeeds(t)
	})
}

func TestAFirstCallGetsPastAFrozenNodeBehindALoadBalancer(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole)
		cluster.change(stalledFor(time.Hour), 1)
		put := startPut(t.Context(), cluster.connect(balancer), "a")
		cluster.next().succeed()
		put.succeeds(t)
	})
}

func TestAWatchWaitsForItsFirstResponseUntilTheDeadlineOfItsContext(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		watch := startDeviceWatch(within(t, time.Minute), cluster.connect(1))
		for range 3 {
			cluster.next()
		}
		patient := cluster.next()
		time.Sleep(12 * time.Second)
		patient.send(&pb.DevicesWatchResponse{Point: "one"})
		watch.succeeds(t)
	})
}
