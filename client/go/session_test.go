package holdfast

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func TestMarksKeepTheLatestOfEachPosition(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var actual marks
	var model [12]mark
	for round := range uint64(2000) {
		low := random.IntN(len(model))
		high := low + 1 + random.IntN(len(model)-low)
		where := span{start: []byte{byte(low)}, end: []byte{byte(high)}}
		added := mark{group: 1 + random.Uint64N(3), index: random.Uint64N(9), claim: round}
		upTo := round - min(round, random.Uint64N(4))
		isDrop := random.IntN(3) == 0
		if isDrop {
			actual.dropClaims(where, upTo)
		} else {
			actual.raise(where, added)
		}
		for position := low; position < high; position++ {
			if !isDrop {
				model[position] = model[position].merged(added)
			} else if model[position].claim <= upTo {
				model[position] = mark{}
			}
		}
		for position, want := range model {
			var got mark
			for _, found := range actual.overlapping(span{start: []byte{byte(position)}}) {
				got = found
			}
			equal(t, "the mark", got, want)
		}
	}
}

func TestASessionReadSendsOnlyWhatCoversItsKey(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		startPut(t.Context(), client, "z")
		cluster.next().answer(&pb.Answers{Token: groupEntry(2, 8)}, &pb.Result{})
		synctest.Wait()
		startGet(t.Context(), client, "a", Session)
		equalMessage(t, "the token", cluster.next().frame().Token, tokenWith())

		put := startPut(t.Context(), client, "a")
		failed := refusedResult(pb.Reason_REASON_CONDITION_FAILED)
		failed.Revision = 4
		cluster.next().answer(&pb.Answers{Token: groupEntry(1, 5)}, failed)
		equal(t, "the revision", put.fails(t, pb.Reason_REASON_CONDITION_FAILED, Refused).Details.Revision, 4)
		startGet(t.Context(), client, "a", Session)
		equalMessage(t, "the token", cluster.next().frame().Token, tokenWith(groupEntry(1, 5)))
	})
}

func TestTheTokenOfAFrameCoversAllItsReads(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 1, 2)
		client := cluster.connect(3)
		token := tokenWith(groupEntry(1, 5), groupEntry(2, 8))
		merge(t, client, token)
		for range maxUnheardFrames {
			startGet(t.Context(), client, "a", Any)
		}
		cluster.arrived()
		startGet(t.Context(), client, "a", Session)
		startGet(t.Context(), client, "z", Session)
		equalMessage(t, "the token", cluster.next().frame().Token, token)
	})
}

func TestWithAStaleMapASessionReadSendsTheWholeNamespace(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		startPut(t.Context(), client, "a")
		cluster.next().answer(&pb.Answers{Token: groupEntry(9, 1)}, &pb.Result{})
		synctest.Wait()
		startGet(t.Context(), client, "a", Session)
		equalMessage(t, "the token", cluster.next().frame().Token, tokenWith(groupEntry(9, 1)))
	})
}

func merge(t *testing.T, client *Client, token *pb.Token) {
	t.Helper()
	if err := client.MergeSessionToken(must(proto.Marshal(token))); err != nil {
		t.Fatal(err)
	}
}

func exported(client *Client) *pb.Token { return decodeToken(must(client.SessionToken())) }

func TestAFalseTokenCostsOneLinearizableRead(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		merge(t, client, tokenWith(groupEntry(1, 1e9)))
		equalMessage(t, "the exported token", exported(client), tokenWith(groupEntry(1, 1e9)))
		get := startGet(t.Context(), client, "a", Session)
		cluster.next().refuse(pb.Reason_REASON_LAGGING)
		retry := cluster.next()
		equal(t, "the level", retry.operation().GetGet().Level, pb.Level_LEVEL_UNSPECIFIED)
		retry.answer(&pb.Answers{Token: groupEntry(1, 5), Level: pb.Level_LEVEL_LINEARIZABLE}, &pb.Result{})
		get.succeeds(t)
		equalMessage(t, "the exported token", exported(client), tokenWith(groupEntry(1, 5)))
	})
}

func TestAnAnswerSettlesNoClaimThatCameAfterItsRead(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		get := startGet(t.Context(), client, "a", Linearizable)
		merge(t, client, tokenWith(groupEntry(1, 6)))
		cluster.next().answer(&pb.Answers{Token: groupEntry(1, 5), Level: pb.Level_LEVEL_LINEARIZABLE}, &pb.Result{})
		get.succeeds(t)
		equalMessage(t, "the exported token", exported(client), tokenWith(groupEntry(1, 6)))
	})
}

func TestATokenOfAnotherClusterFailsOneRead(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		merge(t, client, &pb.Token{ClusterId: "other", Entries: []*pb.TokenEntry{groupEntry(1, 6)}})
		startGet(t.Context(), client, "a", Session).fails(t, pb.Reason_REASON_BAD_TOKEN, Refused)
		startGet(t.Context(), client, "a", Session)
		equalMessage(t, "the token", cluster.next().frame().Token, tokenWith())
	})
}

func TestASessionReadIsNotOlderThanAWatchedEvent(t *testing.T) {
	for _, token := range []*pb.Token{tokenWith(groupEntry(1, 5)), nil} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			client := cluster.connect(1)
			go func() {
				for range client.Watch(t.Context(), "a") {
					client.Get(t.Context(), "a", Session)
				}
			}()
			cluster.next().send(&pb.WatchPrefixResponse{Events: []*pb.Event{{Key: []byte("a")}}, Token: token})
			read := cluster.next()
			equalMessage(t, "the token", read.frame().Token, token)
			equal(t, "being linearizable", read.operation().GetGet().Level == pb.Level_LEVEL_UNSPECIFIED, token == nil)
		})
	}
}
