package holdfast

import (
	"context"
	"testing"
	"time"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

func newTestCache(client *Client, hasWriteBehind bool) *Cache[int] {
	return must(NewCache[int](client, CacheConfig{Prefix: "a/", TTL: time.Minute, WriteBehind: hasWriteBehind}))
}

func loadOne(context.Context) (int, error) { return 1, nil }

// startMiss starts a read whose plain get finds nothing.
func (f *fakeCluster) startMiss(ctx context.Context, cache *Cache[int], load func(context.Context) (int, error)) pending {
	read := start(func() (int, error) { return cache.GetOrLoad(ctx, "k", load) })
	f.next().answer(&pb.Answers{}, &pb.Result{})
	return read
}

func (r *received) grantTicket() {
	r.reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_LOAD, Ticket: "ticket"})
}

func TestACallerThatLeavesDoesNotFailThoseWhoWaitForItsLoad(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := newTestCache(cluster.connect(1), false)
		ctx, cancel := context.WithCancel(t.Context())
		cluster.startMiss(ctx, cache, loadOne)
		cluster.next() // Its Load gets no answer.
		waiting := cluster.startMiss(t.Context(), cache, loadOne)
		time.Sleep(time.Millisecond)
		cancel()
		cluster.next().grantTicket()
		cluster.next().reply(&pb.FillResponse{Stored: true})
		waiting.succeeds(t)
	})
}

func TestALoaderThatAsksForItsOwnKeyFailsAndGivesUpItsClaim(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := newTestCache(cluster.connect(1), false)
		read := cluster.startMiss(t.Context(), cache, func(ctx context.Context) (int, error) {
			return cache.GetOrLoad(ctx, "k", loadOne)
		})
		cluster.next().grantTicket()
		cluster.next().answer(&pb.Answers{}, &pb.Result{})
		fill := cluster.next()
		equal(t, "give_up", fill.message.(*pb.FillRequest).GetGiveUp(), true)
		fill.reply(&pb.FillResponse{})
		read.fails(t, pb.Reason_REASON_INVALID, Refused)
	})
}

func TestAFormerPrimaryThatRefusesTheReadIsAMiss(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := newTestCache(cluster.connect(1), false)
		read := start(func() (int, error) { return cache.GetOrLoad(t.Context(), "k", loadOne) })
		cluster.next().refuse(pb.Reason_REASON_READ_ONLY)
		cluster.next().reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_LOAD, Header: &pb.Header{Level: pb.Level_LEVEL_ANY}})
		read.succeeds(t)
	})
}

func TestAMirrorCannotVouchForARowOfWriteBehind(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		read := cluster.startMiss(t.Context(), newTestCache(cluster.connect(1), true), loadOne)
		cluster.next().reply(&pb.LoadResponse{State: pb.LoadResponse_STATE_LOAD, Header: &pb.Header{Level: pb.Level_LEVEL_BOUNDED}})
		read.fails(t, pb.Reason_REASON_READ_ONLY, Refused)
	})
}

func TestOnlyTheFirstShardOfAFrozenClusterCostsAWait(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		cluster.change(frozen)
		began := time.Now()
		for _, prefix := range []string{"a/", "z/"} {
			must(must(NewCache[int](client, CacheConfig{Prefix: prefix, TTL: time.Minute})).GetOrLoad(t.Context(), "k", loadOne))
		}
		equal(t, "the virtual time", time.Since(began), defaultOutageTimeout)
	})
}

func TestALoaderDoesNotWaitForALoadThatNeedsItsSlot(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := must(NewCache[int](cluster.connect(1), CacheConfig{Prefix: "a/", TTL: time.Minute, MaxBypassLoads: 1}))
		cluster.change(frozen)
		var direct pending
		began := time.Now()
		must(cache.GetOrLoad(t.Context(), "outer", func(ctx context.Context) (int, error) {
			direct = start(func() (int, error) { return cache.GetOrLoad(t.Context(), "inner", loadOne) })
			return cache.GetOrLoad(ctx, "inner", loadOne)
		}))
		direct.succeeds(t)
		equal(t, "the virtual time", time.Since(began), defaultOutageTimeout)
	})
}
