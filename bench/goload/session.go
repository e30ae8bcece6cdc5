package main

// Request ids as a service sends them: one session for the program, and increasing sequences.

import (
	"crypto/rand"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

const repeatsFor = time.Minute

type session struct {
	id    []byte
	clock time.Duration // that of the group minus ours
	lock  sync.Mutex
	last  uint64          // the highest sequence so far
	first uint64          // the lowest one that has not ended
	ended map[uint64]bool // those above it that have ended
}

// newSession learns the group's time from a get.
func newSession(conn *grpc.ClientConn) *session {
	answer, err := invoke(conn, holdfastGet, holdfastKey(0))
	check("asking for the group's time", err)
	stamp, _ := protowire.ConsumeVarint(field(answer, 1, 6))
	made := &session{id: make([]byte, 16), first: 1, ended: map[uint64]bool{}}
	made.clock = time.Until(time.UnixMilli(int64(stamp)))
	_, err = rand.Read(made.id)
	check("choosing a session", err)
	return made
}

// invoke sends a PutRequest with the next id. It never repeats one, so a failure ends its sequence too.
func (s *session) invoke(conn *grpc.ClientConn, method string, put []byte, options ...grpc.CallOption) ([]byte, error) {
	sequence, first := s.begin()
	defer s.end(sequence)
	notAfter := uint64(time.Now().Add(s.clock + repeatsFor).UnixMilli())
	id := part(5, part(1, s.id), number(2, sequence), number(3, notAfter), number(4, first))
	return invoke(conn, method, join(put, id), options...)
}

func (s *session) begin() (sequence, first uint64) {
	s.lock.Lock()
	defer s.lock.Unlock()
	s.last++
	return s.last, s.first
}

func (s *session) end(sequence uint64) {
	s.lock.Lock()
	defer s.lock.Unlock()
	for s.ended[sequence] = true; s.ended[s.first]; s.first++ {
		delete(s.ended, s.first)
	}
}
