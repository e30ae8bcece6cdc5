package holdfast

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func TestADeviceUpdateLeavesAFrozenNodeAndCountsOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.change(frozen, 1)
		update := start(func() (UpdatedDevice, error) {
			return client.UpdateDevice(t.Context(), "lamp", DeviceUpdate{Desired: map[string]int{"level": 8}}, IfVersion(0))
		})
		first := cluster.next().message.(*pb.DevicesUpdateRequest)
		equalMessage(t, "the request", first, &pb.DevicesUpdateRequest{
			Namespace: testNamespace, Device: "lamp", Desired: `{"level":8}`, IfVersion: new(uint32(0)),
			RequestId: first.RequestId, FirstAttempt: true, WithToken: true,
		})
		retry := cluster.next()
		second := retry.message.(*pb.DevicesUpdateRequest)
		equal(t, "using the frozen node", retry.node == 1, false)
		equal(t, "the request id", second.RequestId, first.RequestId)
		equal(t, "being marked as a retry", second.WaitedMs > 0 && !second.FirstAttempt, true)
		retry.reply(&pb.DevicesUpdateResponse{Token: encodeToken(tokenWith(groupEntry(1, 5)))})
		update.succeeds(t)

		go client.GetDevice(t.Context(), "lamp", Session)
		read := cluster.next().message.(*pb.DevicesGetRequest)
		equalMessage(t, "the token", decodeToken(read.Token), tokenWith(groupEntry(1, 5)))
	})
}

func TestASessionReadIsNotOlderThanAFailedCondition(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		update := start(func() (UpdatedDevice, error) {
			return client.UpdateDevice(t.Context(), "lamp", DeviceUpdate{Desired: struct{}{}}, IfVersion(1))
		})
		details := &pb.Error{Reason: pb.Reason_REASON_CONDITION_FAILED, Outcome: Refused}
		cluster.next().end <- must(status.New(codes.FailedPrecondition, "").WithDetails(details)).Err()
		update.fails(t, pb.Reason_REASON_CONDITION_FAILED, Refused)

		go client.GetDevice(t.Context(), "lamp", Session)
		equal(t, "the level", cluster.next().message.(*pb.DevicesGetRequest).Level, pb.DevicesGetRequest_LEVEL_UNSPECIFIED)
	})
}

func TestASessionReadIsNotOlderThanAWatchedDevice(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		go func() {
			for range client.WatchDevice(t.Context(), "lamp", DeviceWatch{}) {
				client.GetDevice(t.Context(), "lamp", Session)
			}
		}()
		token := tokenWith(groupEntry(1, 5))
		cluster.next().send(&pb.DevicesWatchResponse{Point: "one", Token: encodeToken(token)})
		equalMessage(t, "the token", decodeToken(cluster.next().message.(*pb.DevicesGetRequest).Token), token)
	})
}

func TestAPatchMustBeAnObject(t *testing.T) {
	for _, patch := range []any{`{"a": 1}`, []byte(`{"a": 1}`), []int{1}, func() {}} {
		if _, failure := encodePatch("Desired", patch); failure == nil {
			t.Errorf("a %T was accepted", patch)
		}
	}
}

func TestTheErrorAboutAPatchShowsItsJSON(t *testing.T) {
	_, failure := encodePatch("Desired", json.RawMessage("[1]"))
	equal(t, "showing the JSON in "+failure.Message, strings.Contains(failure.Message, "[1]"), true)
}

func TestARetriedDeviceDeleteSparesTheNextDocument(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		existed := make(chan bool)
		go func() { existed <- must(client.DeleteDevice(t.Context(), "lamp")) }()
		cluster.next().reply(&pb.DevicesGetResponse{Document: &pb.DeviceDocument{CreatedMs: 17}})
		cluster.next().breakOff()
		retry := cluster.next()
		equal(t, "created_ms", retry.message.(*pb.DevicesDeleteRequest).CreatedMs, 17)
		retry.reply(&pb.DevicesDeleteResponse{Deleted: false})
		equal(t, "the result", <-existed, true)
	})
}

func TestADeviceWatchNoticesAFrozenNodeAndResumes(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		points := make(chan string, 9)
		go func() {
			for change := range client.WatchDevice(t.Context(), "lamp", DeviceWatch{}) {
				points <- change.Point
			}
		}()
		first := cluster.next()
		first.send(&pb.DevicesWatchResponse{Point: "one", Full: true})
		equal(t, "the point", <-points, "one")
		time.Sleep(time.Minute)
		equal(t, "the calls while nothing changes", len(cluster.arrived()), 0)

		cluster.change(frozen, first.node)
		second := cluster.next()
		equal(t, "since", second.message.(*pb.DevicesWatchRequest).Since, "one")
		second.send(&pb.DevicesWatchResponse{Point: "one"})
		second.send(&pb.DevicesWatchResponse{Point: "two"})
		equal(t, "the point", <-points, "two")
	})
}

func takingDevices(n *fakeNode) { n.welcome.TakesDevices = true }

func TestDeviceCallsTravelInFramesAndReadTheirOwnWrites(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(takingDevices)
		client := cluster.connect(1)
		update := start(func() (UpdatedDevice, error) {
			return client.UpdateDevice(t.Context(), "lamp", DeviceUpdate{Desired: struct{}{}, RowVersion: new(uint64(4))})
		})
		sent := cluster.next()
		equal(t, "not_after_ms", sent.operation().NotAfterMs, 0)
		equalMessage(t, "the row", sent.operation().GetUpdateDevice().Row, &pb.DeviceRow{Version: new(uint64(4)), Desired: "{}"})
		sent.answer(&pb.Answers{Token: groupEntry(1, 5)}, &pb.Result{UpdateDevice: &pb.DevicesUpdateResponse{}})
		update.succeeds(t)

		go client.GetDesired(t.Context(), "lamp", Session)
		read := cluster.next()
		equalMessage(t, "the token", read.frame().Token, tokenWith(groupEntry(1, 5)))
		equalMessage(t, "the request", read.operation().GetGetDevice(), &pb.DevicesGetRequest{
			Device: "lamp", Level: pb.DevicesGetRequest_LEVEL_SESSION, View: pb.DevicesGetRequest_VIEW_DESIRED,
		})
	})
}

func TestADeviceUpdateKeepsItsRequestIDAtAnOlderNode(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(takingDevices, 1)
		client := cluster.connect(1)
		cluster.change(frozen, 1)
		go client.UpdateDevice(t.Context(), "lamp", DeviceUpdate{Desired: map[string]int{"level": 8}})

		first := cluster.next().operation().GetUpdateDevice()
		second := cluster.next().message.(*pb.DevicesUpdateRequest)
		equal(t, "the request id", second.RequestId, first.RequestId)
		equal(t, "being marked as a retry", first.FirstAttempt && second.WaitedMs > 0 && !second.FirstAttempt, true)
	})
}

func TestARetriedDeviceDeleteKeepsItsIdentityAndTrustsTheAnswer(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) {
			n.welcome.TakesDevices, n.welcome.WritesDevices, n.welcome.FeatureLevel = true, true, 8
		})
		client := cluster.connect(1)
		existed := make(chan bool)
		go func() { existed <- must(client.DeleteDevice(t.Context(), "lamp")) }()
		found := &pb.DevicesGetResponse{Document: &pb.DeviceDocument{CreatedMs: 17}}
		cluster.next().answer(&pb.Answers{}, &pb.Result{GetDevice: found})
		first := cluster.next()
		first.breakOff()
		retry := cluster.next()
		equal(t, "having a time limit", first.operation().NotAfterMs > 0, true)
		equalMessage(t, "the retry", retry.operation(), first.operation())
		retry.answer(&pb.Answers{}, &pb.Result{DeleteDevice: &pb.DevicesDeleteResponse{}})
		equal(t, "the result", <-existed, false)
	})
}

func TestADeviceDeleteTrustsTheAnswerOnceTheNodeHasAnnouncedTheUpgrade(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) {
			n.welcome.TakesDevices, n.welcome.WritesDevices, n.welcome.FeatureLevel = true, true, 8
		})
		cluster.change(func(n *fakeNode) { n.welcome.FeatureLevel = 7 }, 1)
		client := cluster.connect(1)
		existed := make(chan bool)
		go func() {
			must(client.UpdateDevice(t.Context(), "lamp", DeviceUpdate{Desired: map[string]int{"level": 8}}))
			existed <- must(client.DeleteDevice(t.Context(), "lamp"))
		}()
		update := cluster.next()
		cluster.change(func(n *fakeNode) { n.welcome.FeatureLevel = 8 })
		update.send(&pb.StreamResponse{Pong: true, FeatureLevel: 8})
		update.answer(&pb.Answers{}, &pb.Result{UpdateDevice: &pb.DevicesUpdateResponse{}})
		found := &pb.DevicesGetResponse{Document: &pb.DeviceDocument{CreatedMs: 17}}
		cluster.next().answer(&pb.Answers{}, &pb.Result{GetDevice: found})
		cluster.next().breakOff()
		cluster.next().answer(&pb.Answers{}, &pb.Result{DeleteDevice: &pb.DevicesDeleteResponse{}})
		equal(t, "the result", <-existed, false)
	})
}
