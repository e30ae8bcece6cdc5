package holdfast

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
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

// endsClaim answers the next request, which must be a Fill, and reports whether it has given up.
func (f *fakeCluster) endsClaim() (hasGivenUp bool) {
	fill := f.next()
	fill.reply(&pb.FillResponse{})
	return fill.message.(*pb.FillRequest).GetGiveUp()
}

func startClose(client *Client) pending {
	return start(func() (any, error) {
		client.Close()
		return nil, nil
	})
}

func TestTheLoadersCallerGetsItsResultAndOnlyAPlainAbsenceIsCached(t *testing.T) {
	for _, each := range []struct {
		value    int
		err      error
		isCached bool
	}{
		{0, ErrNotFound, true},
		{0, fmt.Errorf("deleted: %w", ErrNotFound), false},
		{0, errors.Join(ErrNotFound, context.Canceled), false},
		{7, ErrNotFound, false},
		{7, errors.New("partial"), false},
	} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			cache, value := newTestCache(cluster.connect(1), false), 0
			read := start(func() (_ any, err error) {
				value, err = cache.GetOrLoad(t.Context(), "k", func(context.Context) (int, error) { return each.value, each.err })
				return nil, err
			})
			cluster.next().answer(&pb.Answers{}, &pb.Result{})
			cluster.next().grantTicket()
			equal(t, fmt.Sprint(each, " is cached"), !cluster.endsClaim(), each.isCached)
			equal(t, "the error", <-read, each.err)
			equal(t, "the value", value, each.value)
		})
	}
}

func TestAValueThatComesWithAnErrorIsNotShared(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := newTestCache(cluster.connect(1), false)
		cluster.startMiss(t.Context(), cache, func(context.Context) (int, error) { return 7, ErrNotFound })
		load := cluster.next()
		waiting := cluster.startMiss(t.Context(), cache, loadOne)
		time.Sleep(time.Millisecond)
		load.grantTicket()
		cluster.next().reply(&pb.FillResponse{Stored: true})
		cluster.next().grantTicket()
		cluster.endsClaim()
		waiting.succeeds(t)
	})
}

func TestATicketThatArrivesAfterItsCallerHasLeftIsGivenBack(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		ctx, cancel := context.WithCancel(t.Context())
		read, load := cluster.startMiss(ctx, newTestCache(client, false), loadOne), cluster.next()
		cancel()
		read.fails(t, pb.Reason_REASON_STOPPED, Refused)
		startClose(client)
		load.grantTicket()
		equal(t, "give_up", cluster.endsClaim(), true)
	})
}

func TestCloseGivesUpTheClaimOfARunningLoader(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client, rows := cluster.connect(1), make(chan int)
		defer close(rows)
		cluster.startMiss(t.Context(), newTestCache(client, false), func(context.Context) (int, error) { return <-rows, nil })
		cluster.next().grantTicket()
		synctest.Wait()
		startClose(client)
		equal(t, "give_up", cluster.endsClaim(), true)
	})
}

func TestCloseWaitsForTheFillOfACallerThatHasLeft(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		client := cluster.connect(1)
		ctx, cancel := context.WithCancel(t.Context())
		read := cluster.startMiss(ctx, newTestCache(client, false), loadOne)
		cluster.next().grantTicket()
		fill := cluster.next()
		cancel()
		read.succeeds(t)
		startClose(client)
		fill.breakOff()
		equal(t, "give_up", cluster.endsClaim(), false)
	})
}

func startInvalidation(ctx context.Context, cache *Cache[int]) pending {
	return start(func() (any, error) { return nil, cache.Invalidate(ctx, "k") })
}

func TestAnInvalidationOutlastsAnElection(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := newTestCache(cluster.connect(1), false)
		first := startInvalidation(t.Context(), cache)
		cluster.next().succeed()
		first.succeeds(t)
		invalidation := startInvalidation(t.Context(), cache)
		for began := time.Now(); time.Since(began) < 3*time.Second; {
			cluster.next().refuse(pb.Reason_REASON_NO_QUORUM)
		}
		cluster.next().succeed()
		invalidation.succeeds(t)
	})
}

func TestAnUnconfirmedInvalidationIsPendingSoonerIfItsCallerHasLeft(t *testing.T) {
	left, cancel := context.WithCancel(t.Context())
	cancel()
	for ctx, wait := range map[context.Context]time.Duration{context.Background(): defaultTimeout, left: defaultOutageTimeout} {
		inCluster(t, func(t *testing.T, cluster *fakeCluster) {
			client, began := cluster.connect(1), time.Now()
			err := <-startInvalidation(ctx, newTestCache(client, false))
			equal(t, "it is pending", errors.Is(err, ErrInvalidationPending), true)
			equal(t, "the virtual time", time.Since(began), wait)
			equal(t, "it is retried", client.invalidations.covers("a/k"), true)
		})
	}
}

func TestSetRefusesAValueThatWouldReachTheTableChanged(t *testing.T) {
	inCluster(t, func(t *testing.T, cluster *fakeCluster) {
		cache := must(NewCache[secret](cluster.connect(1), CacheConfig{Prefix: "a/", TTL: time.Minute, WriteBehind: true}))
		cache.client.setStored(&pb.StoredPrefixes{Prefixes: []*pb.StoredPrefix{{Namespace: testNamespace}}})
		start(func() (any, error) { return nil, cache.Set(t.Context(), "k", secret{"key"}) }).fails(t, pb.Reason_REASON_INVALID, Refused)
	})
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
