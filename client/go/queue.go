package holdfast

import (
	"container/list"
	"maps"
	"math"
	"slices"
	"time"
)

const (
	maxFrameOperations = 512
	maxFrameBytes      = 1 << 20
	maxUnheardFrames   = 2
	largeFrameCalls    = 8
	minFramePatience   = 10 * time.Millisecond
)

// lane has the calls that wait for one shard at one node.
type lane struct {
	forward    bool
	calls      list.List // of *call
	unanswered int       // operations that were sent
	isListed   bool      // in queue.ready
}

type laneKey struct {
	group   uint64 // 0: not known
	forward bool
}

// queue has the calls that wait for a frame of one stream. Shards take turns.
type queue struct {
	lanes map[laneKey]*lane
	ready []*lane // those that may have calls
	size  int     // of all lanes
}

func (q *queue) isEmpty() bool { return len(q.ready) == 0 }

func (q *queue) add(k *call, key laneKey) {
	target := q.lanes[key]
	if target == nil {
		if q.lanes == nil {
			q.lanes = map[laneKey]*lane{}
		}
		target = &lane{forward: key.forward}
		q.lanes[key] = target
	}
	if !target.isListed {
		target.isListed = true
		q.ready = append(q.ready, target)
	}
	q.size++
	k.lane = target
	k.queueEntry = target.calls.PushBack(k)
}

func (q *queue) remove(k *call) {
	q.size--
	k.lane.calls.Remove(k.queueEntry)
	k.queueEntry = nil
}

// take removes the calls of the next frame, and appends them to an empty slice. They are all forwarded, or none is.
// With idleOnly it passes over the shards that have unanswered operations.
func (q *queue) take(taken []*call, idleOnly bool) []*call {
	var unfinished *lane
	size := 0
	isFull := false
	remaining := q.ready[:0]
	for _, each := range q.ready {
		before := len(taken)
		isOtherKind := before > 0 && each.forward != taken[0].lane.forward
		isHeldBack := idleOnly && each.unanswered > 0
		for each.calls.Len() > 0 && !isFull && !isOtherKind && !isHeldBack {
			next := each.calls.Front().Value.(*call)
			isFull = len(taken) == maxFrameOperations || len(taken) > 0 && size+next.size > maxFrameBytes
			if !isFull {
				q.remove(next)
				taken = append(taken, next)
				size += next.size
			}
		}
		switch {
		case each.calls.Len() == 0:
			each.isListed = false
		case len(taken) > before:
			unfinished = each
		default:
			remaining = append(remaining, each)
		}
	}
	if unfinished != nil {
		remaining = append(remaining, unfinished)
	}
	q.ready = remaining
	return taken
}

// prune forgets unused lanes, whose shards may no longer exist.
func (q *queue) prune() {
	maps.DeleteFunc(q.lanes, func(_ laneKey, each *lane) bool { return !each.isListed && each.unanswered == 0 })
}

// frame is a request with operations that the node has not answered completely.
type frame struct {
	sentAt     time.Time
	unanswered int
	end        int64  // window.sentBytes with this frame
	isHeard    bool   // it has a result
	claims     uint64 // session.claims when it was sent
}

// window decides when a frame may leave. A lone call never waits, and frames grow with the load.
type window struct {
	limit     int      // of the open frames
	open      int      // frames with unanswered operations
	unheard   []*frame // frames without any result that still count, oldest first
	usualWait time.Duration
	sentBytes int64
	readBytes int64 // up to the end of the latest frame that has a result
}

// callsWanted returns how many calls let the next frame leave. Behind a large frame, a small one would use up the
// window, and cost the node almost as much.
func (w *window) callsWanted() int {
	switch {
	case len(w.unheard) >= maxUnheardFrames:
		return math.MaxInt
	case len(w.unheard) > 0 && w.unheard[0].unanswered >= largeFrameCalls:
		return w.unheard[0].unanswered
	}
	return 0
}

// delay returns how long the queued calls must wait, unless a result arrives first or more calls join them.
func (w *window) delay(now time.Time, queued int) time.Duration {
	if queued >= w.callsWanted() {
		return 0
	}
	patience := max(3*w.usualWait, minFramePatience)
	if left := patience - now.Sub(w.unheard[0].sentAt); left > 0 {
		return left
	}
	w.unheard = slices.Delete(w.unheard, 0, 1) // Its shards are stuck, and must not hold up others.
	return 0
}

// isFull keeps one place free, because a node with a full window reads no pings.
func (w *window) isFull() bool { return w.open >= max(w.limit-1, 1) }

func (w *window) isHalfFull() bool { return 2*w.open >= w.limit }

// unreadBytes returns how much may still be on its way to the node.
func (w *window) unreadBytes() int64 { return w.sentBytes - w.readBytes }

func (w *window) add(sent *frame, size int) {
	w.sentBytes += int64(size)
	sent.end = w.sentBytes
	w.open++
	w.unheard = append(w.unheard, sent)
}

// answer records one result of a frame.
func (w *window) answer(of *frame, now time.Time) {
	of.unanswered--
	if of.unanswered == 0 {
		w.open--
	}
	if of.isHeard {
		return
	}
	of.isHeard = true
	w.readBytes = max(w.readBytes, of.end)
	// A frame that was stuck for seconds must not make the next stuck frame count for long.
	waited := min(now.Sub(of.sentAt), max(4*w.usualWait, minFramePatience))
	w.usualWait += (waited - w.usualWait) / 8
	if index := slices.Index(w.unheard, of); index >= 0 {
		w.unheard = slices.Delete(w.unheard, index, index+1)
	}
}
