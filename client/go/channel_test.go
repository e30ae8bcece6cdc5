package holdfast

import (
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func TestOnlyAnAbsentNamespaceIsFilledIn(t *testing.T) {
	name := &pb.Key_KeyText{KeyText: "k"}
	for given, want := range map[proto.Message]proto.Message{
		&pb.GetRequest{Key: &pb.Key{Name: name}}:         &pb.GetRequest{Key: &pb.Key{Namespace: "shop", Name: name}},
		&pb.GetRequest{Key: &pb.Key{Namespace: "x"}}:     &pb.GetRequest{Key: &pb.Key{Namespace: "x"}},
		&pb.DeleteRequest{PrefixText: new("p")}:          &pb.DeleteRequest{Key: &pb.Key{Namespace: "shop"}, PrefixText: new("p")},
		&pb.StreamRequest{TimeoutMs: 1}:                  &pb.StreamRequest{Namespace: "shop", TimeoutMs: 1},
		&pb.RolloutsListRequest{}:                        &pb.RolloutsListRequest{Namespace: "shop"},
		&pb.RolloutsListRequest{AllNamespaces: true}:     &pb.RolloutsListRequest{AllNamespaces: true},
		&pb.WatchRequest{Act: &pb.WatchRequest_Cancel{}}: &pb.WatchRequest{Act: &pb.WatchRequest_Cancel{}},
		&pb.WatchRequest{Act: &pb.WatchRequest_Start{Start: &pb.WatchStart{}}}: &pb.WatchRequest{
			Act: &pb.WatchRequest_Start{Start: &pb.WatchStart{Namespace: "shop"}},
		},
	} {
		before := proto.Clone(given)
		equalMessage(t, "the request", withNamespace(given, "shop").(proto.Message), want)
		equalMessage(t, "the caller's message", given, before)
	}
}

func TestTheNamespaceIsLeftOutWhereAbsentMeansSomethingElse(t *testing.T) {
	conn := channel{client: &Client{config: Config{Namespace: "shop"}}}
	named := metadata.AppendToOutgoingContext(t.Context(), "Holdfast-Namespace", "x")
	equal(t, "that of Changes", conn.namespaceFor(t.Context(), pb.Changes_Take_FullMethodName), "shop")
	equal(t, "that of Placement", conn.namespaceFor(t.Context(), pb.Placement_GetMap_FullMethodName), "")
	equal(t, "that with metadata", conn.namespaceFor(named, pb.Cache_Get_FullMethodName), "")
}

func TestAStreamingCallOfAStubGetsTheNamespace(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		must(pb.NewDevicesClient(cluster.connect(1).Conn()).Watch(t.Context(), &pb.DevicesWatchRequest{}))
		equal(t, "the namespace", cluster.next().message.(*pb.DevicesWatchRequest).Namespace, testNamespace)
	})
}

func TestStubsAvoidASilentNode(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		stub := pb.NewDevicesClient(cluster.connect(1).Conn())
		go stub.Get(t.Context(), &pb.DevicesGetRequest{})
		first := cluster.next()
		equal(t, "the namespace", first.message.(*pb.DevicesGetRequest).Namespace, testNamespace)
		cluster.change(frozen, first.node)
		time.Sleep(time.Second)
		for range 6 {
			go stub.Get(t.Context(), &pb.DevicesGetRequest{})
			equal(t, "using the silent node", cluster.next().node == first.node, false)
		}
		equal(t, "the state of the first call", first.call.Context().Err(), nil)
	})
}
