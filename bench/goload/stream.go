package main

// Gets over a bare Cache.Stream to each key's leader. This shows what the nodes can do, and is no client that users
// have: it follows no change of a leader, and ends the program if a stream breaks.

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"

	pb "holdfast.invalid/holdfast/holdfastv1"
)

const (
	framesUnderWayMax = 2 // to one node
	frameGetsMax      = 512
)

// streamClient sends its puts as the stub does.
type streamClient struct {
	stubClient
	leaders []*nodeStream // by place
}

// newStream learns each key's leader by a put.
func newStream() client {
	var nodes []*nodeStream
	for _, address := range addresses() {
		nodes = append(nodes, openStream(address))
	}
	made := streamClient{stubClient: connectStub(), leaders: make([]*nodeStream, len(keys))}
	forEach(len(keys), func(ctx context.Context, place int) error {
		answer, err := made.write(ctx, place)
		if err != nil {
			return err
		}
		leader := int(answer.GetHeader().GetNode())
		if leader < 1 || leader > len(nodes) {
			return fmt.Errorf("node %d has answered a put, but -endpoints has %d nodes", leader, len(nodes))
		}
		made.leaders[place] = nodes[leader-1]
		return nil
	})
	return made
}

func (c streamClient) get(ctx context.Context, place int) ([]byte, error) {
	get := &streamGet{key: []byte(keys[place]), result: make(chan *pb.Result, 1)}
	c.leaders[place].queue <- get
	select {
	case result := <-get.result:
		if result.Error != nil {
			return nil, errors.New(result.Error.String())
		}
		return result.Value, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type streamGet struct {
	key    []byte
	result chan *pb.Result
	frame  *sentFrame
}

type sentFrame struct{ unanswered int }

// nodeStream has no timer: whatever waits when a frame may leave goes into it.
type nodeStream struct {
	stream   pb.Cache_StreamClient
	queue    chan *streamGet
	underWay chan struct{} // an element for each frame with unanswered gets
	lock     sync.Mutex
	sent     map[uint64]*streamGet // by sequence
	sequence uint64
}

func openStream(address string) *nodeStream {
	stream, err := pb.NewCacheClient(dial(address, security())).Stream(withHeaders(context.Background()))
	check("opening a stream to "+address, err)
	hello := &pb.Hello{Session: []byte(rand.Text()[:16])}
	check("sending the hello", stream.Send(&pb.StreamRequest{Hello: hello}))
	_, err = stream.Recv()
	check("waiting for the welcome", err)
	made := &nodeStream{
		stream:   stream,
		queue:    make(chan *streamGet, 1<<16),
		underWay: make(chan struct{}, framesUnderWayMax),
		sent:     map[uint64]*streamGet{},
	}
	go made.send()
	go made.receive()
	return made
}

func (s *nodeStream) send() {
	for first := range s.queue {
		s.underWay <- struct{}{}
		gets := []*streamGet{first}
		for len(s.queue) > 0 && len(gets) < frameGetsMax {
			gets = append(gets, <-s.queue)
		}
		check("sending a frame", s.stream.Send(s.frameOf(gets)))
	}
}

// frameOf gives the gets their sequences, by which their results find them.
func (s *nodeStream) frameOf(gets []*streamGet) *pb.StreamRequest {
	s.lock.Lock()
	defer s.lock.Unlock()
	request := &pb.StreamRequest{Namespace: *namespace}
	frame := &sentFrame{unanswered: len(gets)}
	for _, get := range gets {
		s.sequence++
		s.sent[s.sequence] = get
		get.frame = frame
		operation := &pb.Operation{Sequence: s.sequence, Key: get.key, Kind: &pb.Operation_Get{Get: &pb.Get{}}}
		request.Operations = append(request.Operations, operation)
	}
	return request
}

func (s *nodeStream) receive() {
	for {
		response, err := s.stream.Recv()
		check("reading a stream", err)
		s.lock.Lock()
		for _, answers := range response.Answers {
			for _, result := range answers.Results {
				check("reading a stream", s.deliver(result))
			}
		}
		s.lock.Unlock()
	}
}

func (s *nodeStream) deliver(result *pb.Result) error {
	get, isSent := s.sent[result.Sequence]
	if !isSent {
		return fmt.Errorf("no get waits for this result: %v", result)
	}
	delete(s.sent, result.Sequence)
	get.frame.unanswered--
	if get.frame.unanswered == 0 {
		<-s.underWay
	}
	get.result <- result
	return nil
}
