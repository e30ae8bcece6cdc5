package holdfast

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

// token has for each place the greatest (group, index) that the session has seen. A key's group ids only grow.
type token struct {
	sync.Mutex
	origin  *pb.Token   // has the cluster and its incarnation
	steps   []step      // ascending; each holds up to the next. At most two for each shard.
	assumed bool        // the origin is that of a merged token, and no node has confirmed it
	refuted atomic.Bool // a node has shown such a token to be of another cluster, and no read has reported that
}

type step struct {
	start []byte
	seen  [2]uint64
}

// cut returns the index of the step that starts at this place, and makes it if need be.
func (t *token) cut(place []byte) int {
	at, found := slices.BinarySearchFunc(t.steps, place, func(s step, p []byte) int { return bytes.Compare(s.start, p) })
	if !found {
		if t.steps = slices.Insert(t.steps, at, step{start: place}); at > 0 {
			t.steps[at].seen = t.steps[at-1].seen
		}
	}
	return at
}

// merge adds a token. One of another cluster starts a new session if a node has sent it, and is refused otherwise.
func (t *token) merge(other *pb.Token, fromNode bool) bool {
	t.Lock()
	defer t.Unlock()
	for _, entry := range other.GetEntries() {
		if !t.isOf(other) {
			if t.origin != nil && !fromNode {
				return false
			} else if t.origin != nil && t.assumed {
				t.refuted.Store(true)
			}
			t.origin, t.steps, t.assumed = other, nil, true
		}
		t.assumed = t.assumed && !fromNode
		low, high, seen := t.cut(entry.Start), t.cut(entry.End), [2]uint64{entry.Group, entry.Index}
		for i := low; i < high; i++ {
			if slices.Compare(seen[:], t.steps[i].seen[:]) > 0 {
				t.steps[i].seen = seen
			}
		}
		if high > low+1 { // shards were merged
			t.steps = slices.CompactFunc(t.steps, func(a, b step) bool { return a.seen == b.seen })
		}
	}
	return true
}

func (t *token) isOf(other *pb.Token) bool {
	return t.origin != nil && t.origin.ClusterId == other.ClusterId && t.origin.Incarnation == other.Incarnation
}

// forget drops a token that a node has refused, but not what the session has seen of a new cluster meanwhile.
func (t *token) forget(sent *pb.Token) {
	t.Lock()
	defer t.Unlock()
	if t.isOf(sent) {
		t.origin, t.steps = nil, nil
	}
}

// message is nil if there are more entries than a node takes. It then serves the read as Linearizable.
func (t *token) message() *pb.Token {
	t.Lock()
	defer t.Unlock()
	var all []*pb.TokenEntry
	for i, s := range t.steps {
		if s.seen[0] != 0 {
			all = append(all, &pb.TokenEntry{Start: s.start, End: t.steps[i+1].start, Group: s.seen[0], Index: s.seen[1]})
		}
	}
	if len(all) > 1024 {
		return nil
	}
	return &pb.Token{ClusterId: t.origin.GetClusterId(), Incarnation: t.origin.GetIncarnation(), Entries: all}
}

// SessionToken returns what this client has read and written, for MergeSessionToken of a client in any language.
func (c *Client) SessionToken() ([]byte, error) {
	if message := c.seen.message(); message != nil {
		return proto.Marshal(message)
	}
	return nil, invalid("the session has used more than the 1024 shards that a token holds: read Linearizable")
}

func badToken() *Error {
	return &Error{Reason: pb.Reason_REASON_BAD_TOKEN, Outcome: Refused, Message: "MergeSessionToken got no token of this cluster"}
}

// MergeSessionToken lets reads at the level Session see all that the token's client has seen. A token of another
// cluster is REASON_BAD_TOKEN: here, or in the next such read if no node has answered yet.
func (c *Client) MergeSessionToken(data []byte) error {
	other, damaged := &pb.Token{}, func(e *pb.TokenEntry) bool { return e.Group == 0 || bytes.Compare(e.Start, e.End) >= 0 }
	isToken := proto.Unmarshal(data, other) == nil && (other.ClusterId != "" || len(data) == 0)
	if !isToken || slices.ContainsFunc(other.Entries, damaged) || !c.seen.merge(other, false) {
		return badToken()
	}
	return nil
}
