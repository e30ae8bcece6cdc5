package holdfast

import (
	"bytes"
	"context"
	"slices"
	"sync"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// What get-or-load stores in a key. See docs/internals/formats.md#cached-values.
const (
	reservedPrefix  = "\x00holdfast:"
	loadingMarker   = reservedPrefix + "loading"
	unclaimedMarker = reservedPrefix + "unclaimed"
	absentMarker    = reservedPrefix + "absent"
	escapedPrefix   = reservedPrefix + "value:"

	maxHiddenMarkers = 10_000
)

func awaitsValue(value []byte) bool {
	return string(value) == loadingMarker || string(value) == unclaimedMarker
}

func isMarker(value []byte) bool { return awaitsValue(value) || string(value) == absentMarker }

func isReserved(value []byte) bool { return bytes.HasPrefix(value, []byte(reservedPrefix)) }

// hiddenMarkers remembers the keys that the client has reported as missing although they held a marker. A conditional
// write deletes such a marker first, because a loop of get and compare-and-set would otherwise never end.
type hiddenMarkers struct {
	mu   sync.Mutex
	keys map[string]bool
}

// hide reports whether a value is a marker.
func (h *hiddenMarkers) hide(key string, value []byte) bool {
	if !isMarker(value) {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.keys == nil || len(h.keys) >= maxHiddenMarkers {
		h.keys = map[string]bool{}
	}
	h.keys[key] = true
	return true
}

// pop reports whether a marker of the key was hidden.
func (h *hiddenMarkers) pop(key string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	wasHidden := h.keys[key]
	delete(h.keys, key)
	return wasHidden
}

// hideInEvents turns the write of a marker into a delete, and leaves markers out of a snapshot.
func (h *hiddenMarkers) hideInEvents(events []*pb.Event) []*pb.Event {
	return slices.DeleteFunc(events, func(event *pb.Event) bool {
		if !h.hide(string(event.Key), event.Value) {
			return false
		}
		wasInSnapshot := event.Kind == pb.Event_KIND_SNAPSHOT
		event.Kind, event.Value, event.DeadlineMs = pb.Event_KIND_DELETED, nil, 0
		return wasInSnapshot
	})
}

// deleteHiddenMarkers prepares a write whose result depends on whether its keys exist.
func (c *Client) deleteHiddenMarkers(ctx context.Context, operation *pb.Operation) *Error {
	for _, key := range testedKeys(operation) {
		if !c.markers.pop(key) {
			continue
		}
		read := newGetCall(key, Linearizable)
		failure := c.do(ctx, read)
		if failure == nil && isMarker(read.result.Value) {
			failure = c.do(ctx, newDeleteCall(key, &pb.Delete{IfRevision: &read.result.Revision}))
		}
		if failure != nil && failure.Reason != pb.Reason_REASON_CONDITION_FAILED {
			return failure.withOutcome(Refused)
		}
	}
	return nil
}

func testedKeys(operation *pb.Operation) (keys []string) {
	if testsItsKey(operation) {
		return []string{string(operation.Key)}
	}
	txn := operation.GetTxn()
	for _, compare := range txn.GetCompares() {
		keys = append(keys, string(compare.GetKey()))
	}
	for _, step := range slices.Concat(txn.GetThen(), txn.GetOtherwise()) {
		if testsItsKey(step) {
			keys = append(keys, string(step.Key))
		}
	}
	return keys
}

// keyWrite is an operation, or a step of a transaction.
type keyWrite interface {
	GetPut() *pb.Put
	GetDelete() *pb.Delete
	GetIncrement() *pb.Increment
	GetTouch() *pb.Touch
}

func testsItsKey(write keyWrite) bool {
	if put := write.GetPut(); put != nil {
		return put.IfAbsent || put.IfPresent || put.IfRevision != nil
	}
	if options := write.GetDelete(); options != nil {
		return options.IfRevision != nil
	}
	return write.GetIncrement() != nil || write.GetTouch() != nil
}
