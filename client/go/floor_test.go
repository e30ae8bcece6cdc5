package holdfast

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func belowTheFloor(n *fakeNode) { n.welcome.FeatureLevel = levelMin - 1 }

func TestAClusterBelowTheFloorIsRefusedUntilItIsFinalized(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(belowTheFloor)
		cluster.change(blackHole, 2)
		client := cluster.connect(1, 2)
		began := time.Now()
		failure := startPut(t.Context(), client, "a").fails(t, pb.Reason_REASON_INVALID, Refused)
		equal(t, "the message", failure.Message, checkLevel(addressOf(1), levelMin-1).Message)
		startDeviceWatch(t.Context(), client).fails(t, pb.Reason_REASON_INVALID, Refused)
		equal(t, "the code of a stub", status.Code(<-startStubPut(t.Context(), client)), codes.Unimplemented)
		equal(t, "the wait", time.Since(began), 0)
		equal(t, "the number of requests", len(cluster.arrived()), 0)

		cluster.change(func(n *fakeNode) { n.welcome.FeatureLevel = levelMin })
		time.Sleep(time.Second)
		put := startPut(t.Context(), client, "a")
		cluster.next().succeed()
		put.succeeds(t)
	})
}

func TestAStrayNodeBelowTheFloorFailsNoCall(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1, 2, 3)
		cluster.restart(func(n *fakeNode) { n.isDown = true }, 2, 3)
		cluster.change(belowTheFloor, 1)
		cluster.restart(otherCluster, 1)
		time.Sleep(time.Second)
		put := startPut(t.Context(), client, "a")
		cluster.change(func(n *fakeNode) { n.isDown = false }, 2)
		cluster.next().succeed()
		put.succeeds(t)
	})
}
