package holdfast

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func TestACallGoesToTheLeaderThatAnswersName(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(3)
		put := startPut(t.Context(), client, "a")
		first := cluster.next()
		equal(t, "the node", first.node, 1)
		equal(t, "the namespace", first.frame().Namespace, testNamespace)
		equal(t, "forward", first.frame().Forward, false)
		first.refuse(pb.Reason_REASON_NOT_LEADER)

		second := cluster.next()
		equal(t, "the same node", second.node == 1, false)
		equal(t, "forward", second.frame().Forward, true)
		second.answer(&pb.Answers{Token: groupEntry(1, 5), Leader: 3}, &pb.Result{})
		put.succeeds(t)

		startPut(t.Context(), client, "a")
		equal(t, "the new leader", cluster.next().node, 3)
	})
}

func TestOneReachableAddressIsEnough(t *testing.T) {
	otherCluster := func(n *fakeNode) { n.welcome.ClusterId = "other" }
	laterNamesake := func(n *fakeNode) { n.welcome.Incarnation = 99 }
	for _, obstacle := range []func(*fakeNode){blackHole, otherCluster, laterNamesake} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			cluster.change(obstacle, 1, 2)
			startPut(t.Context(), cluster.connect(3), "a")
			arrived := cluster.arrived()
			equal(t, "the number of frames", len(arrived), 1)
			equal(t, "the node", arrived[0].node, 3)
			equal(t, "forward", arrived[0].frame().Forward, true)
		})
	}
}

// The expected bytes are from the encoder that nodes use for unary calls.
func TestOperationsAreEncodedCanonically(t *testing.T) {
	ctx, second := context.Background(), TTL(time.Second)
	txn := Txn{
		If:   []Compare{Exists("k", false), HasRevision("k", 0)},
		Then: []Op{OpPut("k", []byte("v"))},
		Else: []Op{OpGet("k")},
	}
	for want, write := range map[string]func(*Client){
		"080112016b18c8ab3d4a0a0a017610e80718002801": func(c *Client) {
			c.Put(ctx, "k", []byte("v"), IfExists(true), IfRevision(0), second)
		},
		"080112016b18c8ab3d4a00":     func(c *Client) { c.Put(ctx, "k", []byte{}) },
		"080112016b18c8ab3d52020800": func(c *Client) { c.Delete(ctx, "k", IfRevision(0)) },
		"080112016b18c8ab3d6a020800": func(c *Client) { c.Touch(ctx, "k", Forever) },
		"080112016b18c8ab3d621408ffffffffffffffffff0110021800200928e807": func(c *Client) {
			c.Increment(ctx, "k", -1, second, Maximum(9), Minimum(0), Initial(2))
		},
		"080118c8ab3d7a1f0a050a016b18000a050a016b100012080a016b1a030a01761a050a016b1200": func(c *Client) { c.Txn(ctx, txn) },
	} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			go write(cluster.connect(1))
			equal(t, "the operation", hex.EncodeToString(must(proto.Marshal(cluster.next().operation()))), want)
		})
	}
}

func TestAWriteWithALostAnswerIsRetriedUnchanged(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(frozen, 3)
		put := startPut(t.Context(), cluster.connect(1), "a")
		first := cluster.next()
		cluster.change(frozen, 1)
		second := cluster.next()
		equal(t, "the node", second.node, 2)
		equalMessage(t, "the retry", second.operation(), first.operation())
		second.refuse(pb.Reason_REASON_CONDITION_FAILED)
		put.fails(t, pb.Reason_REASON_CONDITION_FAILED, Unknown)
	})
}

func TestARetryWithAnotherTokenIsAUnaryCallWithTheSameIdentity(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		put := startPut(t.Context(), cluster.connect(1), "a")
		first := cluster.next()
		first.refuse(pb.Reason_REASON_UNAUTHENTICATED)
		second := cluster.next()
		id := second.message.(*pb.PutRequest).RequestId
		equal(t, "the sequence", id.Sequence, first.operation().Sequence)
		equal(t, "not_after_ms", id.NotAfterMs, first.operation().NotAfterMs)
		second.reply(&pb.PutResponse{})
		put.succeeds(t)
	})
}

func TestUnaryCallsAreBounded(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(3)
		for range maxUnaryCalls + 10 {
			go client.Get(withOwnToken(t), "a")
		}
		equal(t, "the number of calls", len(cluster.arrived()), maxUnaryCalls)
	})
}

func TestAnsweredBelowWaitsForAWriteThatWasOvertaken(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		startPut(t.Context(), client, "a")
		slow := cluster.next()
		for range 2 {
			startPut(t.Context(), client, "z")
			fast := cluster.next()
			equal(t, "answered_below", fast.frame().AnsweredBelow, slow.operation().Sequence)
			fast.succeed()
		}
		overtaking := startPut(metadata.AppendToOutgoingContext(t.Context(), "authorization", "given"), client, "z")
		unary := cluster.next()
		id := unary.message.(*pb.PutRequest).RequestId
		equal(t, "answered_below of a unary call", id.AnsweredBelow, slow.operation().Sequence)
		unary.reply(&pb.PutResponse{})
		overtaking.succeeds(t)

		slow.succeed()
		synctest.Wait()
		startPut(t.Context(), client, "z")
		last := cluster.next()
		equal(t, "answered_below", last.frame().AnsweredBelow, last.operation().Sequence)
	})
}

func TestCallsShareAFrameWhileTwoFramesAreUnheard(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		for range 10 {
			startPut(t.Context(), client, "a")
		}
		frames := cluster.arrived()
		equal(t, "the number of frames", len(frames), 2)
		frames[0].succeed()
		equal(t, "the size of the next frame", len(cluster.arrived()[0].frame().Operations), 8)
	})
}

func TestTheFrameBehindALargeOneLeavesWhenItIsAsLarge(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		for range maxUnheardFrames + largeFrameCalls {
			startPut(t.Context(), client, "a")
		}
		for _, small := range cluster.arrived() {
			small.succeed()
		}
		cluster.arrived()
		for range largeFrameCalls - 1 {
			startPut(t.Context(), client, "a")
		}
		equal(t, "the number of early frames", len(cluster.arrived()), 0)
		startPut(t.Context(), client, "a")
		equal(t, "the size of the frame", len(cluster.arrived()[0].frame().Operations), largeFrameCalls)
	})
}

func TestAStuckShardHoldsUpNoOther(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 1, 2)
		client := cluster.connect(3)
		for range 100 {
			startPut(t.Context(), client, "a")
			time.Sleep(minFramePatience)
		}
		equal(t, "the frames of the stuck shard", len(cluster.arrived()), 32)
		put := startPut(t.Context(), client, "z")
		other := cluster.next()
		equal(t, "the size of the frame", len(other.frame().Operations), 1)
		other.succeed()
		put.succeeds(t)
	})
}

func TestAnInterruptedWriteIsUnknownOnlyIfItWasSent(t *testing.T) {
	for _, byClose := range []bool{false, true} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			client := cluster.connect(1)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			sent := startPut(ctx, client, "a")
			startPut(ctx, client, "b")
			queued := startPut(ctx, client, "c")
			frames := cluster.arrived()
			if byClose {
				client.Close()
			} else {
				cancel()
			}
			sent.fails(t, pb.Reason_REASON_STOPPED, Unknown)
			failure := queued.fails(t, pb.Reason_REASON_STOPPED, Refused)
			equal(t, "wrapping the context's error", errors.Is(failure, context.Canceled), !byClose)
			frames[0].succeed()
			time.Sleep(time.Minute)
			equal(t, "the number of later frames", len(cluster.arrived()), 0)
		})
	}
}

func TestACallReportsItsMostTellingFailure(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		put := startPut(t.Context(), cluster.connect(1), "a")
		cluster.next().refuse(pb.Reason_REASON_NO_QUORUM)
		failure := put.fails(t, pb.Reason_REASON_NO_QUORUM, Unknown)
		equal(t, "wrapping the deadline", errors.Is(failure, context.DeadlineExceeded), true)
	})
}

func TestACallThatHasUsedMostOfItsTimeIsNotSent(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) { n.welcome.FramesInFlightMax = 2 })
		client := cluster.connect(1)
		startPut(t.Context(), client, "a")
		first := cluster.next()
		late := startPut(t.Context(), client, "b")
		time.Sleep(defaultTimeout * 95 / 100)
		first.succeed()
		late.fails(t, pb.Reason_REASON_DEADLINE, Refused)
	})
}

func TestACallBehindALongBacklogIsRefusedAtOnce(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) { n.welcome.FramesInFlightMax = 2 })
		client := cluster.connect(1)
		startPut(t.Context(), client, "a")
		for range freeBacklog {
			go client.Get(t.Context(), "a")
		}
		synctest.Wait()
		startPut(t.Context(), client, "a") // It finds the congestion, which is measured from now on.
		time.Sleep(2 * time.Second)
		startPut(t.Context(), client, "a").fails(t, pb.Reason_REASON_BUSY, Refused)
	})
}

func TestAWrongClockIsCorrectedUnlessTheWriteIsInDoubt(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		const laterMs = 9 * testStampMs
		put := startPut(t.Context(), cluster.connect(1), "a")
		cluster.next().answer(&pb.Answers{StampMs: laterMs}, refusedResult(pb.Reason_REASON_TOO_LATE))
		second := cluster.next()
		equal(t, "not_after_ms", second.operation().NotAfterMs, laterMs+5000)
		second.breakOff()
		cluster.next().refuse(pb.Reason_REASON_TOO_LATE)
		put.fails(t, pb.Reason_REASON_TOO_LATE, Unknown)
	})
}

func TestALateUnaryWriteGetsANewIdentityOnlyIfTheNodeRulesOutAnEffect(t *testing.T) {
	for _, field := range []string{"request_id.not_after_ms", ""} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "makes it unary")
			put := startPut(ctx, cluster.connect(1), "a")
			cluster.next().fail(&pb.Error{Reason: pb.Reason_REASON_TOO_LATE, Outcome: Unknown, Field: field})
			cluster.next().reply(&pb.GetTimeResponse{StampMs: 9 * testStampMs})
			if field == "" {
				put.fails(t, pb.Reason_REASON_TOO_LATE, Unknown)
				return
			}
			cluster.next().reply(&pb.PutResponse{})
			put.succeeds(t)
		})
	}
}

func TestAWriteInDoubtIsNotRetriedInANewIncarnation(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(blackHole, 2, 3)
		client := cluster.connect(1)
		put := startPut(t.Context(), client, "a")
		cluster.change(func(n *fakeNode) { n.welcome.Incarnation++ })
		cluster.next().breakOff()
		put.fails(t, pb.Reason_REASON_STOPPED, Unknown)

		put = startPut(t.Context(), client, "a")
		cluster.next().succeed()
		put.succeeds(t)
	})
}

func TestAfterGoodbyeTheStreamIsReadButGetsNoCalls(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		put := startPut(t.Context(), client, "a")
		first := cluster.next()
		cluster.change(blackHole, 1)
		first.send(&pb.StreamResponse{Goodbye: true})
		time.Sleep(time.Second)
		startPut(t.Context(), client, "a")
		equal(t, "using the same node", cluster.next().node == 1, false)
		first.succeed()
		put.succeeds(t)
	})
}

func TestANodeThatAnswersPingsIsKept(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		put := startPut(t.Context(), cluster.connect(1), "a")
		first := cluster.next()
		time.Sleep(4 * time.Second)
		equal(t, "the number of retries", len(cluster.arrived()), 0)
		first.succeed()
		put.succeeds(t)
	})
}

func TestACallThatSilencesEachNodeGetsMoreTime(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.change(frozen)
		get := startGet(t.Context(), client, "a", Linearizable)
		cluster.next()
		cluster.next()
		third := cluster.next()
		time.Sleep(3 * pongWait)
		third.succeed()
		get.succeeds(t)
	})
}

func TestAFarNodeGetsTimeToReadALargeFrame(t *testing.T) {
	const roundTrip = 600 * time.Millisecond
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) { n.roundTrip = roundTrip })
		client := cluster.connect(1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		put := start(func() (uint64, error) { return client.Put(ctx, "a", make([]byte, 1<<20)) })
		large := cluster.next()
		cluster.change(frozen, 1) // The ping waits behind the frame.
		time.Sleep(8 * roundTrip)
		equal(t, "the number of retries", len(cluster.arrived()), 0)
		large.succeed()
		put.succeeds(t)

		startPut(ctx, client, "a")
		cluster.next()
		time.Sleep(5 * roundTrip)
		equal(t, "the number of retries of a small frame", len(cluster.arrived()), 1)
	})
}

func TestTheWaitForAPongDoublesWithEachLoss(t *testing.T) {
	for losses, ms := range []time.Duration{500, 1000, 2000, 4000, 8000, 16000, 32000, 64000} {
		l := liveness{roundTrip: time.Millisecond}
		l.allowFor(losses, time.Time{})
		equal(t, "the wait", l.wait(), ms*time.Millisecond)
	}
}

func TestACallThatRunsOutOfTimeSaysWhyItWasRetried(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		get := startGet(t.Context(), cluster.connect(1), "a", Linearizable)
		cluster.next().breakOff()
		failure := get.fails(t, pb.Reason_REASON_DEADLINE, Refused)
		equal(t, "naming the cause in "+failure.Message, strings.Contains(failure.Message, "the connection broke"), true)
	})
}

func TestMetadataWithAMeaningMakesACallUnary(t *testing.T) {
	for _, name := range []string{"authorization", "holdfast-namespace"} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			startGet(metadata.AppendToOutgoingContext(t.Context(), name, "given"), cluster.connect(1), "a", Linearizable)
			sent := metadata.ValueFromIncomingContext(cluster.next().call.Context(), name)
			equal(t, name, strings.Join(sent, ","), "given")
		})
	}
}

func TestCallsAreUnaryWhileTheStreamIsRefused(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cluster.change(func(n *fakeNode) { n.refusal = status.Error(codes.Unauthenticated, "no token") })
		client := cluster.connect(1)
		get := startGet(t.Context(), client, "a", Linearizable)
		cluster.next().reply(&pb.GetResponse{})
		get.succeeds(t)

		cluster.change(func(n *fakeNode) { n.refusal = nil })
		time.Sleep(10 * time.Second)
		startGet(t.Context(), client, "a", Linearizable)
		equal(t, "the method", cluster.next().method, pb.Cache_Stream_FullMethodName)
	})
}

func TestPutManyIsUnknownIfOnlySomeKeysAreRefused(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		put := start(func() (any, error) { return nil, client.PutMany(t.Context(), map[string][]byte{"a": nil, "z": nil}) })
		frames := cluster.arrived()
		frames[0].succeed()
		frames[1].refuse(pb.Reason_REASON_PERMISSION_DENIED)
		put.fails(t, pb.Reason_REASON_PERMISSION_DENIED, Unknown)
	})
}

func TestGetManyKeepsTheOrderOfItsKeysOverWindows(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		var keys []string
		for i := range firstWindowKeys + 10 {
			keys = append(keys, fmt.Sprint(i))
		}
		var items []*Item
		get := start(func() (_ any, err error) {
			items, err = client.GetMany(t.Context(), keys)
			return nil, err
		})
		for frames := cluster.arrived(); frames != nil; frames = cluster.arrived() {
			for _, each := range frames {
				answers := &pb.Answers{}
				for _, operation := range each.frame().Operations {
					answers.Results = append(answers.Results, &pb.Result{Sequence: operation.Sequence, Revision: 1, Value: operation.Key})
				}
				each.send(&pb.StreamResponse{Answers: []*pb.Answers{answers}})
			}
		}
		get.succeeds(t)
		for i, key := range keys {
			equal(t, "the value", string(items[i].Value), key)
		}
	})
}

func TestCallsThatHaveEndedLeaveNothingBehind(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		served := startPut(t.Context(), client, "a")
		cluster.next().succeed()
		served.succeeds(t)
		refused := startPut(t.Context(), client, "a")
		cluster.next().refuse(pb.Reason_REASON_INVALID)
		refused.fails(t, pb.Reason_REASON_INVALID, Refused)
		startPut(t.Context(), client, "a").fails(t, pb.Reason_REASON_DEADLINE, Unknown)

		equal(t, "the backlog", client.backpressure.waiting.Load(), 0)
		startPut(t.Context(), client, "z")
		last := cluster.arrived()[1]
		equal(t, "answered_below", last.frame().AnsweredBelow, last.operation().Sequence)
	})
}
