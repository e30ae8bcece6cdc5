package holdfast

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const maxTokenEntries = 1024

// session is what a read at the level Session must not fall behind.
type session struct {
	namespace span
	origin    origin

	seen      marks // the tokens of the client's own answers and watches
	claimed   marks // imported tokens, which may be false
	untracked marks // ranges of which the client has learned something without a token

	claims       uint64 // counts the additions to claimed and untracked
	claimsOrigin origin
	isRefuted    bool // an imported token was of another cluster, and no read has reported that yet

	newestSeen, newestClaimed uint64 // the highest groups in the namespace
	hasLeftNamespace          bool   // gRPC metadata has taken calls to another namespace
}

// restart follows a new cluster or incarnation, in which nothing has been seen.
func (s *session) restart(to origin) {
	if s.origin.isKnown() {
		s.seen = marks{}
		s.untracked = marks{}
		s.newestSeen = 0
	}
	if !s.claimed.isEmpty() && !s.claimsOrigin.fits(to) {
		s.isRefuted = !s.origin.isKnown()
		s.claimed = marks{}
	}
	s.origin = to
}

// see records the token of an answer.
func (s *session) see(entry *pb.TokenEntry) {
	if isDamaged(entry) {
		return
	}
	s.seen.raise(entrySpan(entry), entryMark(entry))
	if s.namespace.contains(entry.Start) {
		s.newestSeen = max(s.newestSeen, entry.Group)
	} else {
		s.hasLeftNamespace = true
	}
}

// seeWithoutToken makes the next read in a range linearizable.
func (s *session) seeWithoutToken(where span) {
	s.claims++
	s.untracked.raise(where, mark{group: 1, claim: s.claims})
}

// settle records a linearizable answer to a read that was sent after so many claims. Its token covers all of them that
// are true.
func (s *session) settle(entry *pb.TokenEntry, claims uint64) {
	if isDamaged(entry) {
		return
	}
	s.claimed.dropClaims(entrySpan(entry), claims)
	s.untracked.dropClaims(entrySpan(entry), claims)
}

// claim adds an imported token. It reports false if the session has already been in another cluster.
func (s *session) claim(token *pb.Token) bool {
	if len(token.Entries) == 0 {
		return true
	}
	from := tokenOrigin(token)
	if !s.claimed.isEmpty() && !s.claimsOrigin.fits(from) {
		return false
	}
	if s.origin.isKnown() && !s.origin.fits(from) {
		// Before the first answer a read reports this, whether or not a node was quick enough to say who it is.
		s.isRefuted = s.isRefuted || s.seen.isEmpty()
		return s.seen.isEmpty()
	}
	if s.claimed.isEmpty() {
		s.claimsOrigin = from
		s.newestClaimed = 0
	}
	s.claims++
	for _, entry := range token.Entries {
		s.claimed.raise(entrySpan(entry), mark{group: entry.Group, index: entry.Index, claim: s.claims})
		if s.namespace.contains(entry.Start) {
			s.newestClaimed = max(s.newestClaimed, entry.Group)
		}
	}
	return true
}

// newestGroup is the highest group of the namespace that the session has heard of.
func (s *session) newestGroup() uint64 {
	if s.claimed.isEmpty() {
		return s.newestSeen
	}
	return max(s.newestSeen, s.newestClaimed)
}

// token returns the token for reads in these spans, or nil if it has more entries than a node accepts.
func (s *session) token(spans ...span) *pb.Token {
	var needed marks
	for _, where := range spans {
		for covered, seen := range s.seen.overlapping(where) {
			needed.raise(covered, seen)
		}
		for covered, claimed := range s.claimed.overlapping(where) {
			needed.raise(covered, mark{group: claimed.group, index: claimed.index})
		}
	}
	entries := needed.entries()
	if len(entries) > maxTokenEntries {
		return nil
	}
	from := s.origin
	if !from.isKnown() && !s.claimed.isEmpty() {
		from = s.claimsOrigin
	}
	return &pb.Token{ClusterId: from.cluster, Incarnation: from.incarnation, Entries: entries}
}

func isDamaged(entry *pb.TokenEntry) bool {
	return entry.GetGroup() == 0 || bytes.Compare(entry.Start, entry.End) >= 0
}

func foreignTokenError() *Error {
	return refusal(pb.Reason_REASON_BAD_TOKEN, "MergeSessionToken got no token of this cluster")
}

// SessionToken returns what this client has read, written, watched and merged, for MergeSessionToken of a client in
// any language. It lacks what came without a token, such as the failed conditions of devices.
func (c *Client) SessionToken() ([]byte, error) {
	c.mu.Lock()
	token := c.session.token(everywhere)
	c.mu.Unlock()
	if token == nil {
		return nil, invalid("the session has used more than the 1024 shards that a token holds: read Linearizable")
	}
	if len(token.Entries) == 0 {
		return []byte{}, nil
	}
	return proto.Marshal(token)
}

// MergeSessionToken lets reads at the level Session see all that the token's client has seen. A token of another
// cluster is REASON_BAD_TOKEN: here, or in the next such read if no call has been answered yet. A token that claims
// more than has happened costs one slow read.
func (c *Client) MergeSessionToken(data []byte) error {
	token := &pb.Token{}
	isToken := proto.Unmarshal(data, token) == nil && (token.ClusterId != "" || len(data) == 0)
	if !isToken || slices.ContainsFunc(token.Entries, isDamaged) {
		return foreignTokenError()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.session.claim(token) {
		return foreignTokenError()
	}
	return nil
}
