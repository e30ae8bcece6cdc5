package holdfast

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/maypok86/otter/v2"
	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	defaultNearBytes = 64 << 20
	maxNearPrefixes  = 100
	maxKeyBytes      = 1024
	// nearEntryBytes is the memory around a key and its value.
	nearEntryBytes = 512
)

// NearCache lets Bounded reads of keys and devices be answered from the client's memory. A hit is never older than its
// bound, or than the client's own writes. Reads at other levels always go to the cluster.
type NearCache struct {
	// Prefixes select the keys and device names, "" for all. The client needs the permission to read each whole prefix.
	Prefixes []string
	// MaxBytes limits the memory. Default: 64 MiB.
	MaxBytes int64
	// ReceiveValues lets a change replace a held value instead of removing it, unless it has a TTL or is a device. The
	// client then receives every value that is written under the prefixes, so set it only if it holds most of them.
	ReceiveValues bool
}

// nearKey names one form in which a key can be read: as a value, or as a view of a device's document.
type nearKey struct {
	name string
	view pb.DevicesGetRequest_View
}

const asValue = pb.DevicesGetRequest_VIEW_UNSPECIFIED

// nearEntry is a result that was current at readAt. Only reportedIn changes.
type nearEntry struct {
	result     *pb.Result
	readAt     time.Time
	proof      *proof
	size       int
	reportedIn atomic.Int64
}

// nearCache holds the entries. docs/internals/caching.md explains its rules.
type nearCache struct {
	client       *Client
	watches      []*nearWatch
	entries      *otter.Cache[nearKey, *nearEntry]
	hits, misses atomic.Int64
	reports      hitReports

	// mu orders all changes of entries. Hits do not take it.
	mu sync.Mutex
	// reads has the running read of each key, unless a change has overlapped it.
	reads map[nearKey]*call
}

func newNearCache(c *Client, config NearCache) (*nearCache, error) {
	if count := len(config.Prefixes); count == 0 || count > maxNearPrefixes {
		return nil, invalid(`NearCache has %d prefixes, but needs 1 to %d; "" selects all keys`, count, maxNearPrefixes)
	}
	maxBytes := cmp.Or(config.MaxBytes, defaultNearBytes)
	if maxBytes < 4096 {
		return nil, invalid("NearCache.MaxBytes is %d, but must be at least 4096", maxBytes)
	}
	n := &nearCache{client: c, reads: map[nearKey]*call{}}
	for _, prefix := range slices.Sorted(slices.Values(config.Prefixes)) {
		if len(prefix) > maxKeyBytes {
			return nil, invalid("a prefix of NearCache has %d bytes, but a key may have only %d", len(prefix), maxKeyBytes)
		}
		if n.watchOf(prefix) == nil {
			n.watches = append(n.watches, &nearWatch{cache: n, prefix: prefix, withValues: config.ReceiveValues})
		}
	}
	n.entries = otter.Must(&otter.Options[nearKey, *nearEntry]{
		MaximumWeight: uint64(maxBytes),
		Weigher:       func(_ nearKey, entry *nearEntry) uint32 { return uint32(entry.size) },
	})
	return n, nil
}

func (n *nearCache) start() {
	for _, w := range n.watches {
		n.client.goroutines.Go(w.run)
	}
	n.client.goroutines.Go(func() { n.reports.run(n.client) })
}

// watchOf returns nil if no prefix has the key. The cache may be nil.
func (n *nearCache) watchOf(key string) *nearWatch {
	if n != nil {
		for _, w := range n.watches {
			if strings.HasPrefix(key, w.prefix) {
				return w
			}
		}
	}
	return nil
}

// serves reports whether a read goes through the near cache, which may be nil.
func (n *nearCache) serves(ctx context.Context, key string, level Level) bool {
	return level.hasValidBound() && n.watchOf(key) != nil && !actsForAnother(ctx) && ctx.Err() == nil
}

// hit returns nil unless the key has an entry that is proven to be within the bound. ttlMs is what remains of its TTL.
func (n *nearCache) hit(key nearKey, level Level) (result *pb.Result, ttlMs uint64) {
	// The proof is loaded first, because a later one may rest on the change that has removed this entry.
	proof := n.watchOf(key.name).proof.Load()
	provenAt, now := proof.time(), time.Now()
	if entry, isHeld := n.entries.GetIfPresent(key); isHeld && entry.proof == proof {
		held := elapsed(entry.readAt, now)
		heldMs, fullTTL := uint64(held.Milliseconds())+1, entry.result.TtlMs
		isFresh := min(held, elapsed(provenAt, now)) < time.Duration(level.boundMs)*time.Millisecond
		if isFresh && (fullTTL == 0 || heldMs < fullTTL) {
			n.hits.Add(1)
			n.reports.add(key, entry)
			return entry.result, fullTTL - min(heldMs, fullTTL)
		}
	}
	n.misses.Add(1)
	return nil, 0
}

// elapsed also counts the time in which the machine was suspended, which only the wall clock sees.
func elapsed(since, now time.Time) time.Duration {
	return max(now.Sub(since), now.Round(0).Sub(since))
}

// fetch makes a linearizable read after a miss, and keeps its result if nothing has overlapped it.
func (n *nearCache) fetch(ctx context.Context, key nearKey, level Level) (*call, *Error) {
	k := newReadCall(key, Linearizable)
	n.mu.Lock()
	proof := n.watchOf(key.name).proof.Load()
	if proof != nil && n.reads[key] == nil {
		n.reads[key] = k
	}
	n.mu.Unlock()

	sentAt := time.Now()
	failure := n.client.do(ctx, k)
	isOfMirror := k.servedAt > pb.Level_LEVEL_LINEARIZABLE || k.result.GetGetDevice().GetAgeMs() > 0

	n.mu.Lock()
	if n.reads[key] == k {
		delete(n.reads, key)
		if failure == nil && !isOfMirror {
			n.keep(key, k.result, sentAt, proof)
		}
	}
	n.mu.Unlock()
	if isOfMirror { // A watch proves nothing about the primary, so the node must check the bound.
		k = newReadCall(key, level)
		k.endsIfLagging = true
		failure = n.client.do(ctx, k)
	}
	return k, failure
}

// keep needs the lock.
func (n *nearCache) keep(key nearKey, result *pb.Result, readAt time.Time, proof *proof) {
	if awaitsValue(result.Value) {
		n.entries.Invalidate(key)
		return
	}
	entry := &nearEntry{result: result, readAt: readAt, proof: proof}
	entry.size = nearEntryBytes + len(key.name) + len(result.Value)
	if result.GetDevice != nil {
		entry.size += nearEntryBytes + proto.Size(result.GetDevice)
	}
	entry.reportedIn.Store(n.reports.round.Load())
	key.name = strings.Clone(key.name) // It may be a part of a large string.
	n.entries.Set(key, entry)
}

// overlap spoils the running reads of a name, and removes its documents, but not its settings if they stay the same. It
// returns the entry of its value, or nil. It needs the lock.
func (n *nearCache) overlap(name string, hasSameSettings bool) *nearEntry {
	if !hasSameSettings {
		n.drop(nearKey{name, pb.DevicesGetRequest_VIEW_DESIRED})
	}
	n.drop(nearKey{name, pb.DevicesGetRequest_VIEW_VALUES})
	delete(n.reads, nearKey{name: name})
	held, _ := n.entries.GetEntryQuietly(nearKey{name: name})
	return held.Value
}

// drop needs the lock.
func (n *nearCache) drop(key nearKey) {
	delete(n.reads, key)
	n.entries.Invalidate(key)
}

func (n *nearCache) applyEvent(event *pb.Event, hasValue bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	key := nearKey{name: string(event.Key)}
	held := n.overlap(key.name, event.SameSettings != nil)
	if held == nil || held.result.Revision >= event.Revision {
		return
	}
	// A missing key has no revision, so the event may be older than that read.
	if hasValue && event.Kind == pb.Event_KIND_PUT && event.DeadlineMs == 0 && held.result.Revision != 0 {
		n.keep(key, &pb.Result{Value: event.Value, Revision: event.Revision}, held.readAt, held.proof)
	} else {
		n.entries.Invalidate(key)
	}
}

// applyWrite is called when a write of this client has ended, before its caller learns of that.
func (n *nearCache) applyWrite(ctx context.Context, k *call, hasSucceeded bool) {
	txn, put := k.operation.GetTxn(), k.operation.GetPut()
	switch {
	case txn != nil:
		for _, step := range slices.Concat(txn.Then, txn.Otherwise) {
			n.forget(string(step.GetKey()))
		}
	case k.key == nil:
		n.forgetPrefix(k.deletedPrefix)
	case put != nil && put.TtlMs == 0 && hasSucceeded && !actsForAnother(ctx):
		n.applyPut(string(k.key), put.Value, k.result.Revision)
	case hasSucceeded && k.result.GetUpdateDevice().GetDesiredRevision() != 0:
		n.applyReport(string(k.key), k.result.UpdateDevice.DesiredRevision)
	default:
		n.forget(string(k.key))
	}
}

// applyReport removes all that is held of a device, except settings with the revision that the report has found.
func (n *nearCache) applyReport(name string, desiredRevision uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	held, isHeld := n.entries.GetEntryQuietly(nearKey{name, pb.DevicesGetRequest_VIEW_DESIRED})
	n.overlap(name, isHeld && held.Value.result.GetGetDevice().GetDocument().GetDesired().GetRevision() == desiredRevision)
	n.entries.Invalidate(nearKey{name: name})
}

// applyPut replaces an older value. That it is still held shows that the watch has reported no later change.
func (n *nearCache) applyPut(name string, value []byte, revision uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if held := n.overlap(name, false); held != nil && held.result.Revision != 0 && held.result.Revision < revision {
		n.keep(nearKey{name: name}, &pb.Result{Value: bytes.Clone(value), Revision: revision}, held.readAt, held.proof)
	} else if held != nil && (held.result.Revision != revision || !bytes.Equal(held.result.Value, value)) {
		n.entries.Invalidate(nearKey{name: name})
	}
}

// forget removes all that is held of a key. The cache may be nil.
func (n *nearCache) forget(name string) {
	if n.watchOf(name) != nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.overlap(name, false)
		n.entries.Invalidate(nearKey{name: name})
	}
}

func (n *nearCache) forgetPrefix(prefix string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for key := range n.reads {
		if strings.HasPrefix(key.name, prefix) {
			delete(n.reads, key)
		}
	}
	for key := range n.entries.Keys() {
		if strings.HasPrefix(key.name, prefix) {
			n.entries.Invalidate(key)
		}
	}
}
