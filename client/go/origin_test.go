package holdfast

import (
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func otherCluster(n *fakeNode) { n.welcome.ClusterId = "other" }

// restart breaks the connections of these nodes, which come back changed.
func (f *fakeCluster) restart(alter func(*fakeNode), ids ...uint32) {
	f.change(func(n *fakeNode) {
		alter(n)
		go n.server.Stop()
		n.listen(f.t)
	}, ids...)
	synctest.Wait()
}

func TestNoCallFollowsAReconnectToAnotherCluster(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.change(func(n *fakeNode) { // As when a proxy reloads: the old connection stays for its stream.
			otherCluster(n)
			go n.server.GracefulStop()
			n.listen(t)
		}, 2)
		synctest.Wait()
		for range 6 {
			startStubPut(t.Context(), client)
			equal(t, "using the other cluster", cluster.next().node == 2, false)
		}
	})
}

func TestGRPCCannotReconnectByItself(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		conn := must(cluster.connect(1).dialer.dial(endpoint{address: addressOf(2)}))
		defer conn.Close()
		call := func() error {
			_, err := pb.NewPlacementClient(conn).GetMap(t.Context(), &pb.GetMapRequest{})
			return err
		}
		equal(t, "the code on the first connection", status.Code(call()), codes.Unimplemented)
		cluster.restart(otherCluster, 2)
		equal(t, "needing a new connection", neededNewConnection(call()), true)
	})
}

func TestAStrayNodeAtTheOnlyEndpointIsNotFollowed(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.restart(otherCluster, 1)
		time.Sleep(goneAfter + time.Second)
		equal(t, "the cluster", client.currentOrigin().cluster, "test")
	})
}

func TestASmallerClusterIsFollowedAfterAMinute(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1, 2, 3)
		cluster.restart(func(n *fakeNode) { n.isDown = true }, 2, 3)
		cluster.restart(otherCluster, 1)
		time.Sleep(59 * time.Second)
		equal(t, "the cluster at first", client.currentOrigin().cluster, "test")
		time.Sleep(2 * time.Second)
		equal(t, "the cluster", client.currentOrigin().cluster, "other")
	})
}

func TestADeviceUpdateInDoubtIsNotRetriedInANewCluster(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 2, 3)
		client := cluster.connect(1)
		update := start(func() (UpdatedDevice, error) {
			return client.UpdateDevice(t.Context(), "lamp", DeviceUpdate{Desired: map[string]any{"on": true}})
		})
		cluster.next()
		cluster.restart(otherCluster)
		update.fails(t, pb.Reason_REASON_STOPPED, Unknown)
		equal(t, "the number of retries", len(cluster.arrived()), 0)
	})
}

func TestAWriteInDoubtAsksANodeWithoutAStreamForItsCluster(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 2, 3)
		put := startPut(t.Context(), cluster.connect(1), "a")
		cluster.next()
		cluster.restart(refusingStreams)
		question := cluster.next()
		equal(t, "the method", question.method, pb.Cache_Get_FullMethodName)
		question.reply(&pb.GetResponse{Header: &pb.Header{Token: &pb.Token{ClusterId: "other"}}})
		put.fails(t, pb.Reason_REASON_STOPPED, Unknown)
	})
}

func TestAWaitingStubCallIsNotSentToANewCluster(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1, 2, 3)
		cluster.restart(func(n *fakeNode) {
			n.welcome.Incarnation++
			n.roundTrip = 100 * time.Millisecond
		})
		put := start(func() (*pb.PutResponse, error) {
			return pb.NewCacheClient(client.Conn()).Put(within(t, time.Minute), &pb.PutRequest{}, grpc.WaitForReady(true))
		})
		equal(t, "the code", status.Code(<-put), codes.Unavailable)
		equal(t, "the number of requests", len(cluster.arrived()), 0)
	})
}

func TestPagesDoNotContinueInANewCluster(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 2, 3)
		client := cluster.connect(1)
		scan := start(func() (*Item, error) {
			for item, err := range client.Scan(t.Context(), "k") {
				return item, err
			}
			return nil, nil
		})
		cluster.next().reply(&pb.ScanResponse{Page: &pb.ScanPage{Next: []byte("k5")}})
		cluster.next()
		deletion := start(func() (uint64, error) {
			deleted, _, err := client.DeletePrefix(t.Context(), "k")
			return deleted, err
		})
		cluster.next().reply(&pb.DeleteResponse{Deleted: 1, More: true})
		cluster.next().fail(&pb.Error{Reason: pb.Reason_REASON_BUSY, Outcome: Refused, RetryAfterMs: 1000})
		synctest.Wait()
		cluster.restart(otherCluster)
		scan.fails(t, pb.Reason_REASON_STOPPED, Refused)
		deletion.fails(t, pb.Reason_REASON_STOPPED, Unknown)
		equal(t, "the number of requests", len(cluster.arrived()), 0)
	})
}
